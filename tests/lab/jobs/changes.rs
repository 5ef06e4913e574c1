//! Releases, drains, time limits and reboots meet a job's run.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

use super::{IMPORT, NEVER, OFTEN, deploy, job, release, until};

/// Logs its version, and lasts until `/data/go` has content. It answers its stop signal with exit code 0.
const RUN: &str = "trap 'exit 0' TERM; echo begin $V >>/data/runs; until [ -s /data/go ]; do sleep 0.3; done; \
                   : >/data/go; echo end $V >>/data/runs";

fn lone_site() -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual()])?;
    mesh.node(1).site().shell(IMPORT)?;
    Ok(mesh)
}

fn service(script: &str, version: u32) -> Value {
    json!({ "image": "shell", "init": true, "environment": { "V": version }, "command": ["sh", "-c", script.replace('$', "$$")] })
}

fn apply(node: &Node, services: &Value, flags: &[&str]) -> Result<()> {
    let project = json!({ "name": "shop", "services": services, "volumes": { "data": {} } });
    node.put("/tmp/compose.yaml", project.to_string().as_bytes())?;
    node.say(&[&["apply", "--file", "/tmp/compose.yaml"], flags].concat()).map(drop)
}

fn shop(version: u32, schedule: &str) -> Value {
    let mut report = service(RUN, version);
    (report["volumes"], report["x-godwit"]) = (json!(["data:/data"]), json!({ "schedule": schedule }));
    json!({ "report": report, "web": service("exec sleep 1000", version) })
}

fn logs(mesh: &Mesh, name: &str, expected: &str) -> Result<()> {
    mesh.until(&format!("{name} has logged `{expected}`"), LONG, |mesh| {
        let lines =
            mesh.node(1).site().shell(&format!("godwit cp {name}:/data/runs /tmp/runs >&2 && cat /tmp/runs"))?;
        ensure!(lines.lines().eq(expected.split(", ")), "{lines}");
        Ok(())
    })
}

fn web_has(node: &Node, version: &str) -> Result<()> {
    node.show(&["exec", "shop-web", "sh", "-c", &format!("[ $V = {version} ]")]).map(drop)
}

#[test]
fn a_release_waits_for_a_run_and_holds_nothing_else_up() -> Result<()> {
    let mesh = lone_site()?;
    let node = mesh.node(1);
    apply(node, &shop(1, OFTEN), &[])?;
    logs(&mesh, "shop-report", "begin 1")?;
    apply(node, &shop(2, OFTEN), &[])?;
    web_has(node, "2")?;
    for flags in ["--dry-run", ""] {
        let said = node.site().shell(&format!("godwit apply --json --file /tmp/compose.yaml {flags}"))?;
        ensure!(said.replace(' ', "").matches(r#""after_run":true"#).count() == 1, "apply {flags}: {said}");
    }
    node.kill().and_then(|()| node.start())?;
    release(&mesh, node, "shop-report")?;
    logs(&mesh, "shop-report", "begin 1, end 1, begin 2")?;

    for cancel in ["apply --file /tmp/compose.yaml", "rollback shop-report", "update shop-report -e V=2"] {
        let revised: Value = node.ask(&["update", "shop-report", "-e", "V=3"])?;
        ensure!(revised["outcome"] == "waiting", "{revised}");
        let said = node.site().shell(&format!("godwit {cancel} 2>&1"))?;
        ensure!(said.contains("is dropped"), "{cancel}: {said}");
    }
    release(&mesh, node, "shop-report")?;
    logs(&mesh, "shop-report", "begin 1, end 1, begin 2, end 2, begin 2")
}

#[test]
fn a_recreation_waits_for_a_run_or_repeats_it() -> Result<()> {
    let mesh = lone_site()?;
    let node = mesh.node(1);
    apply(node, &shop(1, NEVER), &[])?;
    node.say(&["start", "shop-report"])?;
    apply(node, &shop(2, NEVER), &["--force-recreate", "--timeout", "1s"])?;
    ensure!(job(node, "shop-report")?.results() == ["running"], "the stopped run is not repeated");
    std::thread::scope(|scope| {
        let applying = scope.spawn(|| apply(node, &shop(3, NEVER), &["--force-recreate"]));
        mesh.until("the other service is new", LONG, |_| web_has(node, "3"))?;
        release(&mesh, node, "shop-report")?;
        applying.join().expect("apply does not panic")
    })?;
    ensure!(job(node, "shop-report")?.runs.is_empty(), "a completed run is repeated");
    logs(&mesh, "shop-report", "begin 1, begin 2, end 2")
}

#[test]
fn a_rollout_waits_for_a_run() -> Result<()> {
    let mesh = lone_site()?;
    let node = mesh.node(1);
    deploy(node, "sync", OFTEN, RUN, &["--every-site", "-e", "V=1"])?;
    logs(&mesh, "sync-s1", "begin 1")?;
    node.say(&["update", "sync", "-e", "V=2"])?;
    release(&mesh, node, "sync-s1")?;
    logs(&mesh, "sync-s1", "begin 1, end 1, begin 2")
}

#[test]
fn a_run_is_repeated_after_a_drain_and_not_after_a_users_stop() -> Result<()> {
    let mesh = lone_site()?;
    let node = mesh.node(1);
    deploy(node, "sync", NEVER, RUN, &["--every-site"])?;
    node.say(&["start", "sync"])?;
    node.say(&["drain", "--no-wait"])?;
    let drained = until(&mesh, node, "sync-s1", |job| job.results() != ["running"])?;
    ensure!(drained.results() == ["interrupted"], "{drained:?}");
    node.say(&["drain", "--off"])?;
    until(&mesh, node, "sync-s1", |job| job.results() == ["interrupted", "running"])?;
    node.site().shell("godwit stop sync-s1 && godwit start sync-s1")?;
    let resumed = job(node, "sync-s1")?;
    ensure!(
        resumed.results() == ["interrupted", "stopped"] && resumed.next_ms > resumed.runs[1].ended_ms,
        "{resumed:?}"
    );
    Ok(())
}

#[test]
fn a_hung_run_is_reported_and_ends_at_its_time_limit() -> Result<()> {
    let mesh = lone_site()?;
    let node = mesh.node(1);
    deploy(node, "hung", OFTEN, RUN, &[])?;
    mesh.until("health and a metric name the run", LONG, |_| {
        node.complains("the run of hung blocks the next one")?;
        let metrics = node.get("/metrics")?;
        ensure!(metrics.lines().any(|line| line.starts_with("godwit_job_blocked_ms{") && !line.ends_with(" 0")));
        Ok(())
    })?;
    node.say(&["update", "hung", "--run-timeout", "2s", "--schedule", "0/3 * * * * *"])?;
    until(&mesh, node, "hung", |job| job.results().starts_with(&["crashed", "crashed"]))?;
    ensure!(node.show(&["history", "--runs", "hung"])?.contains("timed out"));
    mesh.until("health names the limit", LONG, |_| node.complains("was stopped at the time limit"))?;

    let mut services = shop(1, OFTEN);
    services["report"]["x-godwit"]["run_timeout"] = "1s".into();
    apply(node, &services, &[])?;
    until(&mesh, node, "shop-report", |job| job.results().starts_with(&["crashed"])).map(drop)
}

#[test]
fn a_reboot_does_not_repeat_a_completed_one_shot_service() -> Result<()> {
    let mesh = lone_site()?;
    let node = mesh.node(1);
    let (mut migrate, mut web) = (service("echo migrated", 1), service("exec sleep 1000", 1));
    migrate["restart"] = "on-failure".into();
    web["depends_on"] = json!({ "migrate": { "condition": "service_completed_successfully" } });
    apply(node, &json!({ "migrate": migrate, "web": web }), &[])?;
    node.power_cycle()?;
    mesh.until("the site has started its containers", LONG, |_| {
        web_has(node, "1")?;
        node.site().shell(&format!("[ -z \"$(ls {}/ended)\" ]", node.data()))
    })?;
    ensure!(node.logged("started a container after the reboot")? == 1, "the migration has run again");
    ensure!(node.complains("shop-migrate at").is_err(), "the migration counts as failed");
    Ok(())
}
