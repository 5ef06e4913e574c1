//! A project that ran with Docker Compose gets its data. All settings but the API's address are the defaults.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;

use crate::alone::says;
use crate::applying::MAKE_IMAGE;
use crate::shared::{Scenario, all_pass, chosen};

/// Each has projects of its own, which stay.
pub const SCENARIOS: &[Scenario] = &[
    // First, while the mesh has no volume.
    ("named", docker_volumes_are_copied_once_and_a_missing_external_one_is_refused),
    ("bound", a_running_project_is_rehearsed_and_taken_over_or_given_back),
    ("anonymous", a_volume_without_a_name_brings_its_data),
    ("mounts", every_mount_comes_in_whole),
    ("cp", no_file_is_copied_into_a_container_during_its_update),
    ("tag", a_stale_tag_undoes_no_release),
    ("order", a_change_of_depends_on_alone_is_stored),
];

#[test]
fn a_project_comes_in_whole_and_keeps_its_release() -> Result<()> {
    let chosen = chosen(SCENARIOS)?;
    if chosen.is_empty() {
        return Ok(());
    }
    let mesh =
        Mesh::joined_in_lab(&[], &[Settings::default().with("api_listen", "127.0.0.1:4180"), Settings::default()])?;
    says(mesh.node(1), &format!("{MAKE_IMAGE}; godwit tenant add acme"), "")?;
    all_pass(chosen.into_iter().map(|(name, scenario)| scenario(&mesh).with_context(|| format!("scenario {name}"))))
}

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

fn docker_volumes_are_copied_once_and_a_missing_external_one_is_refused(mesh: &Mesh) -> Result<()> {
    let site = mesh.node(1);
    let check = |script: &str, expected: &str| says(site, script, expected).map(drop);
    site.put("/tmp/compose.yaml", PROJECT.as_bytes())?;
    check(VOLUMES, "")?;
    says(mesh.node(2), "docker volume create far", "")?;
    for apply in ["godwit apply --dry-run", "godwit apply"] {
        check(&format!("! ORDERS=misspelt {apply}"), "`misspelt`: it is external, and exists nowhere")?;
        check(&format!("! {apply}"), "is in use by composed")?;
    }
    check("! CACHE=mounted godwit apply", "is a mount")?;
    check("! CACHE=far godwit apply", "Docker has a volume of that name at s2")?;
    check("godwit apply --dry-run --leave-volumes", "ext_cache begins empty")?;
    check("docker kill composed; docker wait composed; godwit apply --dry-run", "ext_cache would be copied")?;
    check("! godwit apply --tenant acme", "godwit volume import orders --tenant acme")?;
    check("! godwit apply --tenant acme --leave-volumes", "exists nowhere")?;
    site.post("/v1/users", r#"{"name": "ana", "role": "deployer"}"#)?;
    let token = site.post("/v1/tokens", r#"{"label": "test", "user": "ana"}"#)?;
    check(
        &format!("! GODWIT_API_TOKEN={} godwit --api http://127.0.0.1:4180 apply", token["secret"]),
        "only an admin",
    )?;
    check("godwit --json volume list | tr -d ' \n'", r#""volumes":[]"#)?;

    check("godwit apply", "orders was copied")?;
    let times = "stat -c %n:%F:%.9Y . x soft pipe";
    let original = says(site, &format!("cd /var/lib/docker/volumes/orders/_data; {times}"), "pipe:fifo")?;
    check(&format!("godwit exec ext-db -- sh -c 'cd /orders; {times}'"), &original)?;
    check("godwit exec ext-db -- stat -c %u:%g:%a:%h /orders /orders/x", "70:71:700:2 70:71:644:2")?;
    check("godwit exec ext-db cat /orders/soft; godwit exec ext-web -- tail -n1 /cache/x", "42 500000")?;
    check("godwit exec ext-db -- sh -c 'echo 43 >/orders/x'; godwit down; godwit volume list", "ext_fresh")?;
    check("godwit down --volumes; godwit apply", "ext_cache begins empty")?;
    check("godwit exec ext-web -- sh -c 'echo /cache/*'; godwit exec ext-db cat /orders/x", "/cache/* 43")?;
    check("cd /var/lib/docker/volumes; cat orders/_data/x; tail -n1 ext_cache/_data/x", "42 500000")?;

    check("godwit down; echo 44 >/var/lib/docker/volumes/orders/_data/x; ! godwit apply", "has used its own since")?;
    check("godwit volume rm orders; godwit apply; godwit exec ext-db -- sh -c 'echo is $(cat /orders/x)'", "is 44")
}

/// As Compose runs it: `db` has a port, and writes to a volume and a bound path when it is stopped.
const RUNNING: &str = r#"mkdir -p live/files; cd live; label=com.docker.compose
    docker run -d --restart always --name live-db-1 -l $label.project=live -l $label.service=db -p 1883:1883 -v live_data:/data -v $PWD/files:/files \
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

fn a_running_project_is_rehearsed_and_taken_over_or_given_back(mesh: &Mesh) -> Result<()> {
    let site = mesh.node(1);
    let check = |script: &str, expected: &str| says(site, &format!("cd live; {script}"), expected);
    let in_docker = |expected: &str| check("echo [$(docker ps --filter name=live-db-1 --format {{.State}})]", expected);
    says(site, RUNNING, "")?;
    site.put("/tmp/live/compose.yaml", LIVE.as_bytes())?;
    check("! sed /copy_paths/d compose.yaml | RESTART=always godwit apply -f - --from-docker", "./files (service db)")?;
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
    check("docker inspect -f {{.HostConfig.RestartPolicy.Name}} live-db-1", "unless-stopped")?;
    check("sed /copy_paths/d compose.yaml | RESTART=always godwit apply -f -", "live-db unchanged").map(drop)
}

fn a_volume_without_a_name_brings_its_data(mesh: &Mesh) -> Result<()> {
    let script = "label=com.docker.compose; docker run -d --stop-signal KILL --name lone-db-1 --network none -v /data \
            -l io.godwit.mesh=committed -l $label.project=lone -l $label.service=db shell sh -c 'echo rows >/data/x; exec sleep infinity'
        echo 'services: { db: { image: shell, entrypoint: [sleep, infinity], volumes: [/data] } }' >lone.yaml
        godwit apply -p lone -f lone.yaml --from-docker; godwit exec lone-db cat /data/x";
    says(mesh.node(1), script, "rows").map(drop)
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

fn every_mount_comes_in_whole(mesh: &Mesh) -> Result<()> {
    let site = mesh.node(1);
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
    let of_tenant = "! echo 'services: { job: { image: shell } }' | godwit apply -p whole -f - --tenant acme";
    check(of_tenant, "it is copied neither for a tenant")?;
    let trusted = "tar --format=pax --pax-option=SCHILY.xattr.trusted.mark:=1 -c --transform s/marked/odd/ marked |
        tar --xattrs --xattrs-include='*' -xC $v";
    for (make, refusal) in
        [(trusted, "odd: the attribute trusted.mark cannot"), ("mknod $v/odd c 0 0", "odd: a device")]
    {
        let volume = "v=$(docker inspect -f '{{(index .Mounts 0).Source}}' whole-web-2)";
        let said = check(&format!("{volume}; {make}; ! {apply}; rm $v/odd"), refusal)?;
        ensure!(!said.contains("stopping"), "{said}");
    }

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

/// A script that gives the name to a new image, which has the files `/version` and `/vN`.
fn build(name: &str, version: u8) -> String {
    let run = format!("docker run -d --network none shell sh -c 'echo v{version} >/version; : >/v{version}'");
    format!("id=$({run}); docker wait $id; docker commit $id {name}")
}

/// The trial of the second image lasts until the file `/state/ok` exists.
const ON_TRIAL: &str = "
name: trial
services:
  app:
    image: tried
    entrypoint: [sleep, infinity]
    stop_signal: SIGKILL
    volumes: [/state]
    healthcheck: { test: 'test -e /v1 || test -e /state/ok', retries: 999 }
";

fn no_file_is_copied_into_a_container_during_its_update(mesh: &Mesh) -> Result<()> {
    mesh.node(1).put("/tmp/trial.yaml", ON_TRIAL.as_bytes())?;
    let (first, second, apply) = (build("tried", 1), build("tried", 2), "godwit apply -f trial.yaml");
    let release = format!(
        "{first}; {apply}; {second}; {apply} & until godwit exec trial-app cat /version | grep v2; do sleep 0.2; done
        ! godwit cp trial.yaml trial-app:/; godwit exec trial-app -- sh -c ': >/state/ok'; wait $!"
    );
    says(mesh.node(1), &release, "trial-app is being updated").map(drop)
}

const RELEASED: &str = "
name: tag
services:
  app: { image: app, entrypoint: [sleep, infinity], stop_signal: SIGKILL }
";

/// The first revision runs the second image, which only s1 has. After that, s2 gives the name to the first image.
fn a_stale_tag_undoes_no_release(mesh: &Mesh) -> Result<()> {
    let (first, second) = (mesh.node(1), mesh.node(2));
    let (apply, version, sleeps) =
        ("godwit apply -f tag.yaml", "godwit exec tag-app cat /version", "--entrypoint sleep app infinity");
    [first, second].iter().try_for_each(|site| site.put("/tmp/tag.yaml", RELEASED.as_bytes()))?;
    says(first, &format!("{}; godwit deploy --site s2 --name carrier {sleeps}", build("app", 1)), "")?;
    says(first, &format!("{}; {apply}", build("app", 2)), "tag-app created s1")?;
    mesh.until("s2 knows of the release", LONG, |_| says(second, version, "v2"))?;
    says(second, "docker tag $(docker inspect -f {{.Image}} $(docker ps -q --filter name=carrier)) app", "")?;
    says(second, &format!("{apply}; {version}"), "v2")?;
    says(second, "! godwit update tag-app --image app", "is older than the image that runs")?;
    says(second, &format!("{apply} --force-recreate; {version}"), "v2")?;
    says(second, &format!("{apply} --dry-run"), "is older than the image that runs")?;

    says(first, &format!("godwit deploy --name pool --replicas 2 {sleeps}"), "")?;
    mesh.until("s2 knows of the fleet", LONG, |_| says(second, "godwit fleets", "pool"))?;
    says(second, "! godwit update pool --image app", "is older than the image that runs")?;

    let newer = "docker tag app old; id=$(docker run -d --network none app sh -c 'echo v3 >/version'); docker wait $id";
    says(second, &format!("{newer}; docker commit $id app; {apply}; {version}"), "v3")?;
    let rebuilt = "mkdir old; echo FROM old >old/Dockerfile; sed -i 's/image: app/&, build: old/' tag.yaml";
    says(second, &format!("{rebuilt}; {apply} --build; echo runs $({version})"), "runs v1").map(drop)
}

fn a_change_of_depends_on_alone_is_stored(mesh: &Mesh) -> Result<()> {
    let apply = |awaited: &str| {
        let base = "image: shell, entrypoint: [sleep, infinity]";
        format!(
            "echo 'services: {{ a: {{ {base} }}, b: {{ {base}, depends_on: [{awaited}] }} }}' | godwit apply -p order -f -"
        )
    };
    says(
        mesh.node(1),
        &format!("{}; {}", apply(""), apply("a")),
        "revising order-b: Godwit's own labels (no restart)",
    )?;
    says(mesh.node(1), &apply("a"), "order-b unchanged").map(drop)
}
