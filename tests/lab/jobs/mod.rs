//! Jobs run by their schedules, each time once. Every run appends a line to a volume, which must match the job's history.

mod changes;

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Lab;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::endings::IMPORT;

/// 2027-03-28 01:00 UTC, when Berlin's clocks jump from 02:00 to 03:00.
const SUMMER_S: i64 = 1_806_195_600;

const COUNT: &str = "echo run >>/data/runs";
/// Lasts until the file `/data/go` has content.
const WAIT: &str = "echo run >>/data/runs; until [ -s /data/go ]; do sleep 0.1; done";

const OFTEN: &str = "*/3 * * * * *";
const NEVER: &str = "0 0 29 2 *";

#[derive(Debug, Deserialize)]
struct Job {
    next_ms: Option<i64>,
    runs: Vec<Run>,
}

#[derive(Debug, Deserialize)]
struct Run {
    due_ms: Option<i64>,
    started_ms: i64,
    ended_ms: Option<i64>,
    result: Option<String>,
    site_name: Option<String>,
}

impl Job {
    fn results(&self) -> Vec<&str> {
        self.runs.iter().map(|run| run.result.as_deref().unwrap_or("running")).collect()
    }
}

#[test]
fn a_job_runs_once_for_each_time_across_a_move_a_cut_and_the_change_to_summer_time() -> Result<()> {
    let (lab, settings) = (Lab::up(2, &[])?, Settings::usual());
    set_clocks(&lab, SUMMER_S - 3_600)?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    mesh.join(Node::in_lab(&lab.site(2)), &[], &settings)?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    first.site().shell(IMPORT)?;
    apply(first, "30 2 * * * Europe/Berlin", COUNT)?;
    deploy(first, "often", OFTEN, WAIT, &[])?;

    // One job moves between two runs, and the other during one, with an update that waits for its end.
    until(&mesh, first, "often", |job| job.results() == ["running"])?;
    first.say(&["update", "often", "-e", "VERSION=2"])?;
    for name in ["shop-nightly", "often"] {
        mesh.moves(name, "s1", "s2")?;
    }
    ensure!(job(first, "often")?.results() == ["running"], "its runs overlap");
    mesh.until("the update has followed", LONG, |_| second.complains("the update of often waits"))?;
    release(&mesh, second, "often")?;
    until(&mesh, first, "often", |job| job.runs.len() > 1)?;
    ensure!(second.line("often")?["revision"] == 2, "a run has come before the update");
    let nightly = job(first, "shop-nightly")?;
    ensure!(nightly.runs.is_empty() && nightly.next_ms == Some(SUMMER_S * 1000), "{nightly:?}");

    // The sites miss most of an hour, and the second is then without the only validator.
    mesh.nodes.iter().try_for_each(Node::stop)?;
    lab.cut_off(second.site())?;
    set_clocks(&lab, SUMMER_S - 17)?;
    mesh.nodes.iter().try_for_each(Node::start)?;
    let nightly = until(&mesh, second, "shop-nightly", |job| job.results() == ["completed"])?;
    ensure!(nightly.runs[0].due_ms == Some(SUMMER_S * 1000), "{nightly:?}");
    ensure!(nightly.next_ms == Some((SUMMER_S + 23 * 3_600 + 1_800) * 1000), "{nightly:?}");

    lab.heal()?;
    mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    first.say(&["update", "often", "--schedule", NEVER])?;
    let often = counted(&mesh, second, "often")?;
    ensure!(often.results().iter().all(|result| *result == "completed"), "{often:?}");
    ensure!(often.runs[0].site_name.as_deref() == Some("s2"), "{often:?}");
    for pair in often.runs.windows(2) {
        let next = (pair[0].started_ms / 3_000 + 1) * 3_000;
        ensure!(pair[1].due_ms == Some(next) && Some(pair[1].started_ms) >= pair[0].ended_ms, "{pair:?}");
    }
    let made_up = often.runs.iter().filter(|run| run.due_ms < Some(run.started_ms - 1_800_000));
    ensure!(made_up.count() == 1, "{often:?}");

    // `apply` resumes a stopped job, and does not run its new revision.
    first.say(&["stop", "shop-nightly"])?;
    mesh.until("the first site has heard of the stop", LONG, |_| {
        let view: Value = serde_json::from_str(&first.get("/v1/containers/shop-nightly")?)?;
        ensure!(view["ending"]["cause"] == "stopped", "{view}");
        Ok(())
    })?;
    apply(first, "30 2 * * * Europe/Berlin", &format!("{COUNT}; exit 3"))?;
    first.say(&["start", "shop-nightly", "--no-wait"])?;
    ensure!(counted(&mesh, second, "shop-nightly")?.results() == ["completed", "crashed"]);
    mesh.until("health names the failed run", LONG, |_| first.complains("shop-nightly at s2 crashed with exit code 3"))
}

#[test]
fn a_reboot_repeats_only_an_interrupted_run_and_a_stop_follows_a_move() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default().with("engine", "runc")])?;
    mesh.node(1).site().shell(IMPORT)?;
    for (owner, other) in [(mesh.node(1), mesh.node(2)), (mesh.node(2), mesh.node(1))] {
        let [idle, busy] = ["idle", "busy"].map(|name| format!("{name}-{}", owner.name));
        deploy(mesh.node(1), &idle, NEVER, COUNT, &["--site", &owner.name])?;
        deploy(mesh.node(1), &busy, NEVER, WAIT, &["--site", &owner.name])?;
        for name in [&idle, &busy] {
            owner.say(&["start", name])?;
        }
        counted(&mesh, owner, &idle)?;
        owner.power_cycle()?;
        release(&mesh, owner, &busy)?;
        ensure!(counted(&mesh, owner, &busy)?.results() == ["interrupted", "completed"]);

        mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        owner.say(&["stop", &idle])?;
        owner.say(&["update", &idle, "--schedule", "* * * * * *"])?;
        mesh.moves(&idle, &owner.name, &other.name)?;
        let stopped = counted(&mesh, other, &idle)?;
        ensure!(stopped.results() == ["completed"] && stopped.next_ms.is_none(), "{stopped:?}");
        other.say(&["start", &idle])?;
        until(&mesh, other, &idle, |job| job.runs.len() > 3)?;
        other.say(&["rm", "--force", &idle])?;
    }
    Ok(())
}

#[test]
fn a_job_moves_with_its_group_and_goes_on_after_a_takeover() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default(), Settings::default()])?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    first.site().shell(IMPORT)?;
    first.say(&["deploy", "--name", "db", "--group", "shop", "-v", "dump:/data", "shell", "--", "sleep", "1000"])?;
    deploy(first, "dump", NEVER, COUNT, &["--group", "shop"])?;
    mesh.moves("db", "s1", "s2")?;
    deploy(first, "lone", NEVER, COUNT, &["--site", "s2"])?;
    for name in ["dump", "lone"] {
        second.say(&["start", name])?;
        counted(&mesh, second, name)?;
        second.say(&["update", name, "--on-site-loss", "restart"])?;
    }
    mesh.until("the standbys have their copies", LONG, |_| {
        let all: Vec<Value> = second.ask(&["ps"])?;
        ensure!(all.iter().all(|one| one["protection"]["copy_age_ms"].is_number()), "{all:?}");
        Ok(())
    })?;
    second.power_off()?;
    for name in ["dump", "lone"] {
        mesh.until("the job is taken over", LONG, |_| {
            ensure!(first.container(name)?.owner_name != "s2", "it is not");
            first.say(&["update", name, "--schedule", OFTEN])
        })?;
        let job = until(&mesh, first, name, |job| job.runs.len() > 2)?;
        ensure!(job.runs[0].site_name.as_deref() == Some("s2") && job.runs[1].due_ms.is_some(), "{job:?}");
    }
    Ok(())
}

fn set_clocks(lab: &Lab, to_s: i64) -> Result<()> {
    let shift = to_s - SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs().cast_signed();
    [lab.site(1), lab.site(2)].iter().try_for_each(|site| site.shift_clock(shift))
}

fn deploy(node: &Node, name: &str, schedule: &str, script: &str, options: &[&str]) -> Result<()> {
    let job = ["deploy", "--name", name, "--schedule", schedule, "-v", &format!("{name}:/data")];
    node.say(&[&job, options, &["shell", "--", "sh", "-c", script]].concat()).map(drop)
}

fn apply(node: &Node, schedule: &str, script: &str) -> Result<()> {
    let service = json!({
        "image": "shell", "command": ["sh", "-c", script], "volumes": ["data:/data"], "x-godwit": { "schedule": schedule },
    });
    let project = json!({ "name": "shop", "services": { "nightly": service }, "volumes": { "data": {} } });
    node.put("/tmp/compose.yaml", project.to_string().as_bytes())?;
    node.say(&["apply", "--file", "/tmp/compose.yaml"]).map(drop)
}

/// Ends a run of [`WAIT`], and lets the later ones pass.
fn release(mesh: &Mesh, owner: &Node, name: &str) -> Result<()> {
    mesh.until("the job runs", LONG, |_| owner.show(&["exec", name, "true"]))?;
    // The exec may end with its container.
    drop(owner.show(&["exec", name, "sh", "-c", "echo >/data/go"]));
    Ok(())
}

fn job(node: &Node, name: &str) -> Result<Job> {
    node.ask(&["history", "--runs", name])
}

fn until(mesh: &Mesh, node: &Node, name: &str, holds: impl Fn(&Job) -> bool) -> Result<Job> {
    mesh.until(&format!("the runs of {name}"), LONG, |_| {
        let job = job(node, name)?;
        ensure!(holds(&job), "{job:?}");
        Ok(job)
    })
}

/// Waits for the end of a job's last run, and checks that its volume has a line for each.
fn counted(mesh: &Mesh, owner: &Node, name: &str) -> Result<Job> {
    let job = until(mesh, owner, name, |job| !job.results().contains(&"running"))?;
    let lines =
        owner.site().shell(&format!("godwit cp {name}:/data/runs /tmp/runs >&2 && cat /tmp/runs"))?.lines().count();
    ensure!(lines == job.runs.len(), "{name} has run {lines} times: {job:?}");
    Ok(job)
}
