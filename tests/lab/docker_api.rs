//! Docker's own client reads the whole mesh from a container that moves, and a container asks its own name servers.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::wait::LONG;

use crate::alone::says;

/// `/var/run` is a link, as in most images.
const MAKE_IMAGE: &str = "p=$(echo /bin/sh; which docker getent perl sleep timeout); mkdir -p root/var root/run
    ln -sfn ../run root/var/run; tar -chf cli.tar $p $(ldd $p | grep -o '/[^ ]*[.]so[^ ]*' | sort -u)
    tar -rf cli.tar -C root var run; docker import --change 'EXPOSE 80' cli.tar cli";

/// `ns` answers every query with 192.0.2.7.
const PROJECT: &str = r#"
name: tools
x-base: &base { image: cli, stop_signal: SIGKILL }
services:
  viewer:
    <<: *base
    entrypoint: [sh, -c, 'while :; do docker events --format "saw {{.Action}} {{.Actor.Attributes.name}}"; sleep 0.2; done']
    volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']
    dns: [ns]
    x-godwit: { docker_api: true }
  app:
    <<: *base
    entrypoint: [sh, -c, 'echo first; while sleep 0.2; do echo tick; done']
    environment: { PASSWORD: hunter2 }
    labels: { route: shop.example }
    deploy: { placement: { constraints: [Node.Role == manager, node.platform.os == Linux] } }
    x-godwit: { site: s2 }
  ns:
    <<: *base
    entrypoint: [perl, /ns.pl]
    secrets: [{ source: script, target: /ns.pl }]
    deploy: { placement: { constraints: [node.hostname == S2] } }
secrets: { script: { external: true, name: ns_script } }
"#;

const NAME_SERVER: &str = r#"socket($s, 2, 2, 0); bind($s, pack("Snx12", 2, 53));
    while ($from = recv($s, $q, 512, 0)) {
        ($id, $question) = $q =~ /^(..).{10}([^\0]*\0....)/s;
        send($s, $id . pack("n5", 0x8180, 1, 1, 0, 0) . $question . pack("n3NnC4", 0xc00c, 1, 1, 0, 4, 192, 0, 2, 7), 0, $from);
    }"#;

pub fn dockers_client_reads_the_mesh_from_a_container_that_moves(mesh: &Mesh) -> Result<()> {
    let check = |script: &str, expected: &str| says(mesh.node(1), script, expected);
    let inside =
        |script: &str, expected: &str| check(&format!("godwit exec tools-viewer -- sh -ec '{script}'"), expected);
    let soon = |script: &str, expected: &str| mesh.until(script, LONG, |_| inside(script, expected));
    check(MAKE_IMAGE, "sha256")?;
    let offered = PROJECT.replace("    x-godwit: { docker_api: true }\n", "");
    mesh.node(1).put("/tmp/offered.yaml", offered.as_bytes())?;
    mesh.node(1).put("/tmp/compose.yaml", PROJECT.as_bytes())?;
    mesh.node(1).put("/tmp/ns.pl", NAME_SERVER.as_bytes())?;
    check("! godwit apply", "`--external ns_script=FILE`")?;
    let said = check("godwit apply -f offered.yaml --external ns_script=ns.pl --dry-run", "docker_api: true")?;
    ensure!(said.contains("pinned to its site") && said.contains("means the sites s2"), "{said}");
    check("godwit apply --external ns_script=ns.pl", "tools-ns created s2")?;

    let ps =
        r#"docker ps --filter label=route --format "{{.Names}} {{.Label \"com.docker.compose.service\"}} {{.Ports}}""#;
    let works = || -> Result<()> {
        soon(ps, "tools-app app 80/tcp")?;
        inside("getent ahostsv4 outside.example", "192.0.2.7").map(drop)
    };
    works()?;
    inside("docker version --format {{.Server.Platform.Name}}; docker info --format {{.Containers}}", "Godwit 3")?;
    inside("! timeout 2 docker logs --follow --tail 0 tools-app", "tick tick")?;
    let logged = inside("docker logs --timestamps --since 1h tools-app", "Z first")?;
    let first_at = logged.split('.').next().unwrap_or_default().trim();
    inside(r#"docker stats --no-stream --format "{{.Name}} {{.MemUsage}}" tools-app"#, "iB / ")?;
    inside("! docker restart tools-app", "use `godwit restart`")?;
    let inspected = inside("docker inspect --type container tools-app", &mesh.node(1).container("tools-app")?.address)?;
    ensure!(!inspected.contains("hunter2"), "{inspected}");

    let tenants = "godwit tenant add acme; godwit deploy --tenant acme --name own --docker-api --entrypoint sleep cli -- infinity";
    check(tenants, "own")?;
    check(
        r#"godwit exec own -- sh -c 'echo [$(docker ps -a --format {{.Names}})]; ! docker logs tools-app'"#,
        "[own] Error",
    )?;

    // The viewer has a stream of events open at each freeze.
    mesh.moves_and_settles("tools-viewer", "s1", "s2")?;
    mesh.moves_and_settles("tools-app", "s2", "s1")?;
    works()?;
    inside("docker logs --timestamps --tail 1 tools-app", "Z tick")?;
    let logged = inside("docker logs --timestamps tools-app", "Z first")?;
    ensure!(logged.trim().starts_with(first_at), "the move has changed the times of the log: {logged}");
    mesh.node(2).stop()?;
    mesh.node(2).start()?;
    works()?;
    mesh.moves_and_settles("tools-viewer", "s2", "s1")?;
    works()?;
    check("godwit stop tools-app", "")?;
    let log =
        mesh.until("the viewer sees the exit", LONG, |_| check("godwit logs tools-viewer", "saw die tools-app"))?;
    ensure!(log.matches("tools-app").count() <= 1 + 2 * usize::from(log.contains("saw create tools-app")), "{log}");
    check("godwit down; rm compose.yaml; godwit rm --force own; godwit tenant rm acme", "").map(drop)
}
