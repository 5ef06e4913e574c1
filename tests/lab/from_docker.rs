//! A project that ran with Docker Compose gets its data. All settings but the API's address are the defaults.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

use crate::alone::says;
use crate::applying::MAKE_IMAGE;

const PROJECT: &str = "
name: ext
x-base: &base { image: shell, entrypoint: [sleep, infinity], stop_signal: SIGKILL }
services:
  db: { <<: *base, volumes: [orders:/orders, fresh:/fresh] }
  web: { <<: *base, volumes: [cache:/cache], x-godwit: { site: s2 } }
volumes:
  orders: { external: true, name: '${ORDERS:-orders}' }
  unused: { external: true }
  cache: { name: '${CACHE:-ext_cache}' }
  fresh:
";

const VOLUMES: &str = "docker volume create orders; docker volume create ext_cache; cd /var/lib/docker/volumes
    docker volume create -o type=tmpfs -o device=tmpfs mounted
    seq 500000 >ext_cache/_data/x; cd orders/_data; echo 42 >x; ln x hard; ln -s x soft; mkfifo pipe; chown -R 70:71 .; chmod 700 .
    docker run -d --name composed --network none -v ext_cache:/cache shell sleep infinity";

#[test]
fn docker_volumes_are_copied_once_and_a_missing_external_one_is_refused() -> Result<()> {
    let mesh =
        Mesh::joined_in_lab(&[], &[Settings::default().with("api_listen", "127.0.0.1:4180"), Settings::default()])?;
    let site = mesh.node(1);
    let check = |script: &str, expected: &str| says(site, script, expected).map(drop);
    site.put("/tmp/compose.yaml", PROJECT.as_bytes())?;
    check(&format!("{MAKE_IMAGE}; {VOLUMES}"), "")?;
    says(mesh.node(2), "docker volume create far", "")?;
    for apply in ["godwit apply --dry-run", "godwit apply"] {
        check(&format!("! ORDERS=misspelt {apply}"), "`misspelt`: it is external, and exists nowhere")?;
        check(&format!("! {apply}"), "is in use by composed")?;
    }
    check("! CACHE=mounted godwit apply", "is a mount")?;
    check("! CACHE=far godwit apply", "Docker has a volume of that name at s2")?;
    check("godwit apply --dry-run --leave-volumes", "ext_cache begins empty")?;
    check("docker kill composed; docker wait composed; godwit apply --dry-run", "ext_cache would be copied")?;
    check("godwit tenant add acme; ! godwit apply --tenant acme", "exists nowhere")?;
    site.post("/v1/users", r#"{"name": "ana", "role": "deployer"}"#)?;
    let token = site.post("/v1/tokens", r#"{"label": "test", "user": "ana"}"#)?;
    check(
        &format!("! GODWIT_API_TOKEN={} godwit --api http://127.0.0.1:4180 apply", token["secret"]),
        "only an admin",
    )?;
    check("godwit --json volume list | tr -d ' \n'", r#""volumes":[]"#)?;

    check("godwit apply", "pipe is left out")?;
    check("godwit exec ext-db -- stat -c %u:%g:%a:%h /orders /orders/x", "70:71:700:2 70:71:644:2")?;
    check("godwit exec ext-db cat /orders/soft; godwit exec ext-web -- tail -n1 /cache/x", "42 500000")?;
    check("godwit exec ext-db -- sh -c 'echo 43 >/orders/x'; godwit down; godwit volume list", "ext_fresh")?;
    check("godwit down --volumes; godwit apply", "ext_cache begins empty")?;
    check("godwit exec ext-web -- sh -c 'echo /cache/*'; godwit exec ext-db cat /orders/x", "/cache/* 43")?;
    check("cd /var/lib/docker/volumes; cat orders/_data/x; tail -n1 ext_cache/_data/x", "42 500000")?;

    check("godwit down; echo 44 >/var/lib/docker/volumes/orders/_data/x; ! godwit apply", "has used its own since")?;
    check("godwit volume rm orders; godwit apply; godwit exec ext-db -- sh -c 'echo is $(cat /orders/x)'", "is 44")?;
    a_running_project_is_rehearsed_and_taken_over_or_given_back(site)?;
    every_mount_comes_in_whole(site)?;
    a_stale_tag_undoes_no_release(&mesh)
}

/// As Compose runs it: `db` has a port, and writes to a volume and a bound path when it is stopped.
const RUNNING: &str = r#"mkdir -p live/files; cd live; label=com.docker.compose
    docker run -d --name live-db-1 -l $label.project=live -l $label.service=db -p 1883:1883 -v live_data:/data -v $PWD/files:/files \
        shell sh -c 'trap "echo last >/data/x; echo words >/files/x; exit" TERM; while sleep 0.1; do :; done'"#;

/// `db` fails at its first start.
const LIVE: &str = "
x-godwit: { copy_paths: true }
services:
  db:
    image: shell
    entrypoint: [sh, -c, '[ -e /second ] || { echo too early; : >/second; exit 1; }; exec sleep infinity']
    restart: ${RESTART:-no}
    stop_signal: SIGKILL
    ports: ['1883:1883']
    volumes: [data:/data, ./files:/files]
volumes: { data: }
";

fn a_running_project_is_rehearsed_and_taken_over_or_given_back(site: &Node) -> Result<()> {
    let check = |script: &str, expected: &str| says(site, &format!("cd live; {script}"), expected);
    let in_docker = |expected: &str| check("echo [$(docker ps --filter name=live-db-1 --format {{.State}})]", expected);
    says(site, RUNNING, "")?;
    site.put("/tmp/live/compose.yaml", LIVE.as_bytes())?;
    check("! sed /copy_paths/d compose.yaml | godwit apply -f - --from-docker", "./files (service db)")?;
    let said = check("godwit apply --dry-run", "Docker's volume live_data would be copied")?;
    ensure!(said.contains("Docker runs live-db-1") && said.contains("./files would be copied"), "{said}");
    check("! godwit apply", "apply the file with `--from-docker`")?;
    in_docker("[running]")?;

    let other = "echo 'services: { web: { image: shell } }' >other.yaml; ! godwit apply -f other.yaml --from-docker";
    check(other, "no active service of the file replaces")?;

    let said = check("! godwit apply --from-docker", "runs in Docker again")?;
    ensure!(said.contains("live-db | too early") && site.container("live-db").is_err(), "{said}");
    in_docker("[running]")?;
    check("! godwit apply --from-docker", "godwit volume rm")?;
    let advice = said.split('`').find(|code| code.starts_with("godwit volume rm") && code.contains("live_data"));
    check(advice.with_context(|| said.clone())?, "")?;

    check(
        "rm files/x /var/lib/docker/volumes/live_data/_data/x; RESTART=always godwit apply --from-docker",
        "live-db created",
    )?;
    check("godwit exec live-db cat /data/x /files/x", "last words")?;
    in_docker("[]")?;
    check("sed /copy_paths/d compose.yaml | RESTART=always godwit apply -f -", "live-db unchanged").map(drop)
}

/// `db` has a volume from its image, and `web` one without a name in each of two replicas. `job` has ended.
const UNNAMED: &str = r#"mkdir whole; cd whole; label=com.docker.compose; echo hush >key; chown 70:71 key; chmod 600 key
    docker export $(docker create shell true) | docker import -c 'VOLUME /db' - declaring
    run() { service=$1 number=$2; shift 2; docker run -d --name whole-$service-$number --network none --stop-signal KILL \
        -l $label.project=whole -l $label.service=$service -l $label.container-number=$number "$@"; }
    run db 1 declaring sh -c '[ -e /db/x ] || echo rows >/db/x; echo 1 >/etc/own; exec sleep infinity'
    for n in 1 2; do run web $n -v /data shell sh -c "echo replica $n >/data/x; exec sleep infinity"; done
    run job 1 -v /out shell sh -c 'echo result >/out/x'; docker wait whole-job-1
    run db 9 -l $label.oneoff=True shell sleep infinity
    echo 1 >marked; acl=$(printf 'user::rw-\nuser:10:r--\ngroup::---\nmask::r--\nother::---')
    tar --format=pax --pax-option="SCHILY.xattr.user.mark:=kept,SCHILY.acl.access:=$acl" -c marked |
        tar --xattrs --acls -xpC $(docker inspect -f '{{(index .Mounts 0).Source}}' whole-db-1)"#;

const WHOLE: &str = "
x-base: &base { image: shell, entrypoint: [sleep, infinity], stop_signal: SIGKILL }
services:
  db: { <<: *base, image: declaring, secrets: [key], healthcheck: { test: '${HEALTHY:-true}', retries: 999 } }
  web: { <<: *base, volumes: [/data], scale: '${N:-2}' }
  job: { <<: *base, volumes: [/out] }
secrets: { key: { file: key } }
";

fn every_mount_comes_in_whole(site: &Node) -> Result<()> {
    let check = |script: &str, expected: &str| says(site, &format!("cd whole; {script}"), expected);
    says(site, UNNAMED, "")?;
    site.put("/tmp/whole/compose.yaml", WHOLE.as_bytes())?;
    check("! godwit apply -p misspelt --from-docker", "has no container of a project with that name")?;
    check("! godwit apply --from-docker", "still runs whole-db-9")?;
    check("docker rm -f whole-db-9; ! godwit apply --from-docker", "would lack: /etc/own")?;
    check("docker stop whole-db-1 whole-web-1 whole-web-2; ! godwit apply", "would lack: /etc/own")?;
    check("docker start whole-db-1 whole-web-1 whole-web-2", "")?;
    let apply = "godwit apply --from-docker --leave-files";
    check(&format!("! N=1 {apply}"), "whole-web-2 at /data: the file has fewer replicas")?;

    let interrupted = format!(
        "HEALTHY=false {apply} 2>log & until grep -q -e creating -e error log; do sleep 0.1; done
        kill -INT $!; wait $! || cat log; echo [$(docker ps -q --filter label=com.docker.compose.project=whole | wc -l)]"
    );
    let said = check(&interrupted, "[3]")?;
    ensure!(said.contains("runs in Docker again") && site.container("whole-db").is_err(), "{said}");
    let advice = said.split('`').find(|code| code.starts_with("godwit volume rm"));
    check(&format!("{}; {apply}", advice.with_context(|| said.clone())?), "")?;
    let cat = "for at in db:/db web:/data web-2:/data job:/out; do godwit exec whole-${at%:*} cat ${at#*:}/x; done";
    check(cat, "rows replica 1 replica 2 result")?;
    check("godwit exec whole-db -- stat -c %u:%g:%a /run/secrets/key", "70:71:600")?;
    let names = "tar --xattrs -c back | grep -ao -e user.mark=kept -e system.posix_acl_access | sort";
    check(&format!("godwit cp -a whole-db:/db/marked back; {names}"), "system.posix_acl_access user.mark=kept")?;
    check("godwit apply", "whole-db unchanged").map(drop)
}

/// The trial of the second image lasts until the file `/state/ok` exists.
const RELEASED: &str = "
name: tag
services:
  app:
    image: app
    entrypoint: [sleep, infinity]
    stop_signal: SIGKILL
    volumes: [/state]
    healthcheck: { test: 'test -e /v1 || test -e /state/ok', retries: 999 }
";

/// Both sites have the first image under the name, and only s1 gets the second. A copy during that release is refused.
fn a_stale_tag_undoes_no_release(mesh: &Mesh) -> Result<()> {
    let (first, second) = (mesh.node(1), mesh.node(2));
    let build = |version: u8| {
        format!(
            "id=$(docker run -d --network none shell sh -c 'echo v{version} >/version; : >/v{version}'); docker wait $id; docker commit $id app"
        )
    };
    says(first, &format!("{}; godwit deploy --site s2 --name carrier --entrypoint sleep app infinity", build(1)), "")?;
    says(second, "docker tag $(docker inspect -f {{.Image}} $(docker ps -q --filter name=carrier)) app", "")?;
    [first, second].iter().try_for_each(|site| site.put("/tmp/tag.yaml", RELEASED.as_bytes()))?;
    let (apply, version) = ("godwit apply -f tag.yaml", "godwit exec tag-app cat /version");
    let release = format!(
        "{apply}; {}; {apply} & until {version} | grep v2; do sleep 0.2; done
        ! godwit cp tag.yaml tag-app:/; godwit exec tag-app -- sh -c ': >/state/ok'; wait $!",
        build(2)
    );
    says(first, &release, "tag-app is being updated")?;
    mesh.until("s2 knows of the release", LONG, |_| says(second, "godwit history tag-app", "2 current"))?;
    says(second, apply, "tag-app unchanged")?;
    says(second, "! godwit update tag-app --image app", "is older than the image that runs")?;
    says(second, &format!("{apply} --force-recreate; {version}"), "v2")?;
    says(second, &format!("{apply} --dry-run"), "is older than the image that runs").map(drop)
}
