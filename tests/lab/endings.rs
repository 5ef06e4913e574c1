//! Each way in which a container ends is told apart, with Docker at s1 and runc at s2, and at the other site too.

use anyhow::{Context, Result, ensure};
use godwit_tests::events::Moment;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

/// Makes the image `shell` of a few of the site's own programs.
pub const IMPORT: &str = "cd /bin; set -- sh sleep mv tail true; \
    tar -ch --hard-dereference $(printf '/bin/%s ' $@) $(ldd $@ | grep -o '/[^ :]*' | sort -u) | docker import --change 'ENV PATH=/bin' - shell";

/// Runs the commands that appear in the file `/order`, once.
const OBEDIENT: &str = "trap 'exit 1' TERM; until [ -s /order ]; do sleep 0.2; done; mv /order /last; . /last";

/// Reads an endless line into memory.
const HUNGER: &str = "exec tail /dev/zero";

pub fn a_kill_for_memory_a_crash_a_loop_and_a_failed_check_differ_from_a_stop(mesh: &Mesh) -> Result<()> {
    let (docker, runc) = (mesh.node(1), mesh.node(2));
    docker.site().shell(IMPORT)?;
    let failure = deploy(docker, "looping", "--restart always", "exit 3").err().context("a crash counts as a start")?;
    ensure!(format!("{failure:#}").contains("exit code 3"), "{failure:#}");
    deploy(docker, "short", "--memory 32m", "test ! -e /ran && : >/ran")?;
    let failure = runc.say(&["start", "short"]).err().context("a crash counts as a start")?;
    ensure!(format!("{failure:#}").contains("exit code 1"), "{failure:#}");
    docker.say(&["rm", "short"])?;
    deploy(docker, "cache", "--restart on-failure --memory 32m", OBEDIENT)?;
    for (from, to) in [(docker, runc), (runc, docker)] {
        a_kill_after_a_move_outlasts_the_restart(mesh, from, to)?;
    }
    other_ends_are_told_apart(mesh, docker, runc)?;
    // A directory cannot be read.
    docker
        .site()
        .shell("! godwit exec -i cache sh -c 'read x; true' </ 2>/tmp/exec && grep 'standard input' /tmp/exec")?;
    docker.site().shell("docker ps --quiet --filter name=cache >/tmp/paused && docker pause $(cat /tmp/paused)")?;
    fails_health(mesh, docker, "cache was paused")?;
    docker.site().shell("docker unpause $(cat /tmp/paused)")?;

    docker.kill()?;
    docker.start()?;
    let cache = shows(mesh, docker, "cache", "out of memory")?;
    ensure!(cache["ending"]["failures"] == 1, "{cache}");
    let looping = shows(mesh, runc, "looping", "crash loop")?;
    ensure!(looping["ending"]["exit_code"] == 3 && looping["ending"]["is_problem"] == true, "{looping}");
    has_metric(mesh, docker, "godwit_containers_failing{kind=\"crash-loop\"} 1")?;
    let problems: Value = serde_json::from_str(&runc.get("/v1/problems")?)?;
    ensure!(problems[0]["container"] == looping["container"], "{problems}");
    fails_health(mesh, docker, "looping at s1 is in a crash loop")?;

    docker.say(&["stop", "looping"])?;
    docker.say(&["update", "cache", "--memory", "64m", "-e", "VERSION=2"])?;
    mesh.until("the stop and the update leave no failure", LONG, |_| {
        let problems: Vec<Value> = serde_json::from_str(&runc.get("/v1/problems")?)?;
        ensure!(problems.iter().all(|one| one["container"].is_null()), "{problems:?}");
        Ok(())
    })
}

fn a_kill_after_a_move_outlasts_the_restart(mesh: &Mesh, from: &Node, to: &Node) -> Result<()> {
    mesh.moves("cache", &from.name, &to.name)?;
    let events = mesh.events(from)?;
    order(mesh, to, "cache", HUNGER)?;
    events.until(Moment::Ended("cache", "out-of-memory"), LONG).map_err(|why| mesh.explained(why))?;
    mesh.until("it runs again", LONG, |_| from.complains("with a limit of 32 MiB, and runs again"))?;
    from.complains("godwit update cache --memory 64m")?;
    let spec: Value = from.ask(&["inspect", "cache"])?;
    ensure!(spec["ending"]["cause"] == "out-of-memory" && spec["ending"]["is_problem"] == false, "{spec}");
    has_metric(mesh, to, "godwit_container_endings_total{kind=\"out-of-memory\"} 1")
}

fn other_ends_are_told_apart(mesh: &Mesh, reader: &Node, owner: &Node) -> Result<()> {
    deploy(reader, "job", "--site s2 --health-cmd false --health-interval 1s --health-retries 1", OBEDIENT)?;
    shows(mesh, reader, "job", "unhealthy")?;
    fails_health(mesh, reader, "job at s2 fails its health check")?;
    for (command, label) in [("exit 137", "crashed"), ("exit 0", "completed")] {
        order(mesh, owner, "job", command)?;
        let job = shows(mesh, reader, "job", label)?;
        ensure!(job["state"] == "stopped", "{job}");
        if label == "crashed" {
            fails_health(mesh, reader, "job at s2 crashed")?;
        }
        reader.say(&["start", "job"])?;
    }
    reader.say(&["stop", "job"])?;
    shows(mesh, reader, "job", "stopped")?;
    has_metric(mesh, owner, "godwit_container_endings_total{kind=\"crashed\"} 1")
}

fn deploy(node: &Node, name: &str, options: &str, script: &str) -> Result<()> {
    let options: Vec<&str> = options.split(' ').collect();
    node.say(&[&["deploy", "--name", name], &options[..], &["shell", "--", "sh", "-c", script]].concat()).map(drop)
}

fn order(mesh: &Mesh, owner: &Node, name: &str, command: &str) -> Result<()> {
    mesh.until("the container is at rest", LONG, |_| owner.show(&["exec", name, "true"]))?;
    // The exec may end with its container.
    drop(owner.show(&["exec", name, "sh", "-c", &format!("echo '{command}' >/order")]));
    Ok(())
}

fn shows(mesh: &Mesh, node: &Node, name: &str, label: &str) -> Result<Value> {
    mesh.until(&format!("{name} reads `{label}` at {}", node.name), LONG, |_| {
        let all: Vec<Value> = node.ask(&["ps"])?;
        let found = all.into_iter().find(|one| one["name"] == name).context("it is not listed")?;
        ensure!(found["ending"]["label"] == label, "{found}");
        Ok(found)
    })
}

fn fails_health(mesh: &Mesh, node: &Node, problem: &str) -> Result<()> {
    let script = format!("! godwit health >/tmp/health && grep '^FAIL  {problem}' /tmp/health");
    mesh.until(problem, LONG, |_| node.site().shell(&script)).map(drop)
}

fn has_metric(mesh: &Mesh, node: &Node, series: &str) -> Result<()> {
    mesh.until(series, LONG, |_| {
        let metrics = node.get("/metrics")?;
        let found: Vec<&str> = metrics.lines().filter(|line| line.starts_with("godwit_container")).collect();
        ensure!(found.contains(&series), "{found:?}");
        Ok(())
    })
}
