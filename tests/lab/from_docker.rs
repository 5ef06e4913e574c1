//! A project that ran with Docker Compose gets its data. All settings but the API's address are the defaults.

use anyhow::Result;
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;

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
    check("godwit volume rm orders; godwit apply; godwit exec ext-db -- sh -c 'echo is $(cat /orders/x)'", "is 44")
}
