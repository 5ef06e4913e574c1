//! A key of a Compose file is honoured, or its loss is named.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use serde_json::{Value, json};

use crate::applying::{MAKE_IMAGE, ended, says};
use crate::cleanup::REGISTRY;

const BASE: &str = "name: p\nx-base: &base { image: shell, entrypoint: [sleep, infinity], stop_signal: SIGKILL }";

/// Writes the file of a project with the service `a`, and returns it. `rest` follows that service.
fn write(mesh: &Mesh, keys: &str, rest: &str) -> Result<String> {
    let file = format!("{BASE}\nservices:\n  a: {{ <<: *base, {keys} }}\n{rest}");
    mesh.node(1).put("/tmp/compose.yaml", file.as_bytes()).map(|()| file)
}

pub fn a_key_is_honoured_or_refused_until_its_loss_is_accepted(mesh: &Mesh) -> Result<()> {
    let (node, says) = (mesh.node(1), |script: &str, expected: &str| says(mesh, script, expected));
    let plan = |file: String| ended(mesh, &node.post("/v1/projects/plan", &json!({ "compose": file }).to_string())?);
    says(MAKE_IMAGE, "sha256")?;

    let lossy = "pids_limit: 9, platform: linux/s390x";
    let run = plan(write(mesh, lossy, "")?)?;
    ensure!(run["state"] == "failed" && run["error"].to_string().contains("services.a.pids_limit"), "{run}");
    says("! godwit apply", "accept_losses: [pids_limit, platform]")?;
    ensure!(node.container("p-a").is_err(), "a refused project runs");
    says("godwit apply --dry-run --accept-losses", "warning: services.a.pids_limit: the service can start any")?;
    write(mesh, lossy, "x-godwit: { accept_losses: [pids_limit] }")?;
    says("! godwit apply", "accept_losses: [platform]")?;
    let run = plan(write(mesh, lossy, "x-godwit: { accept_losses: [pids_limit, a.platform] }")?)?;
    let printed: Value = node.ask(&["apply", "--dry-run", "-f", "/tmp/compose.yaml"])?;
    ensure!(printed[0]["losses"][1]["key"] == "services.a.platform" && run["changes"] == printed, "{run} {printed}");

    write(mesh, "image: 'localhost:5000/absent', pull_policy: never", "")?;
    says("! godwit apply", "is absent at s1, and `pull_policy` says never")?;

    let keys = "pull_policy: never, volumes: [{ type: tmpfs, target: /fixed, read_only: true }], \
        depends_on: { b: { condition: service_healthy, required: false } }";
    write(mesh, keys, "  b: *base")?;
    says("godwit apply", "warning: a goes on without p-b")?;
    says("godwit exec p-a cat /proc/mounts", "/fixed tmpfs ro,")?;
    a_service_that_crashes_at_its_start_fails_the_run(mesh)
}

const CRASHING: &str = "name: q
services:
  once: { image: shell, entrypoint: [sh, -c, 'exit 0'] }
  bad: { image: shell, entrypoint: [sh, -c, 'exit 3'] }
";

fn a_service_that_crashes_at_its_start_fails_the_run(mesh: &Mesh) -> Result<()> {
    let (node, says) = (mesh.node(1), |script: &str, expected: &str| says(mesh, script, expected));
    let run = ended(mesh, &node.post("/v1/projects/apply", &json!({ "compose": CRASHING }).to_string())?)?;
    ensure!(run["state"] == "failed" && run["error"].to_string().contains("q-bad has failed right after"), "{run}");
    node.put("/tmp/compose.yaml", CRASHING.as_bytes())?;
    says("! godwit apply", "q-bad start s1 failed")?;
    says("! godwit apply --force-recreate", "q-once recreated s1 done")?;
    says("godwit apply --force-recreate --no-wait", "q-bad recreated s1")?;
    says("godwit down", "q-bad removed")
}

#[test]
fn each_pull_policy_asks_the_registry_only_when_it_is_due() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default()])?;
    let (site, says) = (mesh.node(1).site(), |script: &str, expected: &str| says(&mesh, script, expected));
    site.lab().add(&["skopeo", "docker-registry"])?;
    site.shell(REGISTRY)?;
    mesh.until("the registry listens", LONG, |_| says("cat registry.log", "listening on"))?;
    let push = |version: u8| {
        let name = "localhost:5000/app";
        let import = MAKE_IMAGE.replace("- shell", &format!("-c 'ENV VERSION={version}' - new"));
        let copy = format!("docker save -o new.tar new; skopeo copy docker-archive:new.tar docker://{name}");
        says(&format!("{import}; {copy}; docker rmi new"), "")
    };
    let requests = || site.shell("grep -c ' /v2/.*/manifests/' /tmp/registry.log");
    let keys = "image: 'localhost:5000/${IMAGE:-app}', pull_policy: $POLICY, x-godwit: { site: '${SITE:-s2}' }";
    write(&mesh, &format!("{keys}, pids_limit: 9"), "x-godwit: { accept_losses: [pids_limit, pull_policy] }")?;

    push(1)?;
    let before = requests()?;
    says("! SITE=s1 POLICY=never godwit apply --dry-run", "is absent at s1")?;
    says("! POLICY=build godwit apply", "is absent at s2")?;
    says("POLICY=always godwit apply --dry-run --skip-images", "warning: services.a.pids_limit")?;
    ensure!(requests()? == before, "the registry was asked");
    says("POLICY=daily godwit apply", "p-a created s2")?;

    push(2)?;
    let before = requests()?;
    for policy in ["never", "missing", "if_not_present", "daily", "weekly", "every_1h30m"] {
        says(&format!("POLICY={policy} godwit apply"), "p-a unchanged")?;
    }
    says("! IMAGE=other POLICY=never godwit apply", "is absent at s2")?;
    ensure!(requests()? == before, "the registry was asked");
    says("POLICY=always godwit apply; godwit exec p-a -- sh -c 'echo version $VERSION'", "version 2")?;
    says("POLICY=always godwit apply", "p-a unchanged")?;
    push(3)?;
    says("sleep 1; POLICY=every_1s godwit apply", "p-a revised")?;
    says("! IMAGE=other POLICY=always godwit apply", "warning: services.a.pull_policy")?;
    says("! IMAGE=other SITE=s1 POLICY=always godwit apply -p q", "`pull_policy: missing` runs")?;
    // Only the command's site has the name.
    says("POLICY=never godwit apply --force-recreate", "p-a recreated s2")?;
    says("POLICY=missing godwit apply", "(no restart)")
}
