//! Time passes for a sleeper, and its checkpoint is treated as part of its data.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{Application, cases};
use godwit_tests::genesis::Settings;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::{Value, json};

const NAME: &str = "cases";
const HOUR_MS: i64 = 3_600_000;

/// Puts the case to sleep, and changes the recorded start of that sleep. Returns the record's path.
fn sleep_since(node: &Node, change: impl FnOnce(&mut Value)) -> Result<String> {
    node.say(&["sleep", NAME])?;
    let path = node.site().shell("ls /var/lib/godwit/engine/sleep/*/processes.json")?.trim().to_owned();
    let mut record: Value = serde_json::from_str(&node.site().shell(&format!("cat {path}"))?)?;
    change(&mut record["since"]);
    node.put(&path, record.to_string().as_bytes()).map(|()| path)
}

fn shift(since: &mut Value, hours: i64) {
    since["time_ms"] = json!(since["time_ms"].as_i64().map(|ms| ms + hours * HOUR_MS));
}

/// All sites of a lab have one kernel, so only its record can tell of another boot.
fn sleep_in_another_boot(node: &Node, hours: i64) -> Result<String> {
    sleep_since(node, |since| {
        shift(since, hours);
        since["boot"] = json!(["another", 0]);
    })
}

fn has_aged(case: &Application, hours: &str) -> Result<()> {
    let answer = case.connect()?.ask(hours)?;
    ensure!(answer == hours, "after {hours} h: {answer}");
    Ok(())
}

#[test]
fn a_sleepers_clocks_and_timers_advance_by_the_time_that_it_slept() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual()])?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    let case = Application::deploy(&mesh, first, first, &cases::SLEPT)?;
    has_aged(&case, "0")?;

    // Godwit 0.3.0 recorded no start.
    let record = sleep_since(first, |since| *since = Value::Null)?;
    first.site().shell(&format!("touch -d '1 hour ago' {record}"))?;
    mesh.moves_and_settles(NAME, "s1", "s2")?;
    has_aged(&case, "1").context("a checkpoint of 0.3.0 that has moved")?;

    sleep_in_another_boot(second, 5)?;
    has_aged(&case, "1").context("a wall clock that is behind after a boot")?;

    let uptime = || -> Result<f64> {
        Ok(second.show(&["exec", NAME, "--", "cut", "-d ", "-f1", "/proc/uptime"])?.trim().parse()?)
    };
    let before = uptime()?;
    sleep_since(second, |since| shift(since, -5))?;
    let asleep = Instant::now();
    std::thread::sleep(Duration::from_secs(3));
    let slept = asleep.elapsed().as_secs_f64();
    ensure!(uptime()? >= before + slept, "its clock has stood still");
    has_aged(&case, "1").context("a wall clock that has leapt")?;

    sleep_in_another_boot(second, -1)?;
    has_aged(&case, "2").context("a boot")
}

#[test]
fn a_sleeper_that_would_restart_at_its_standby_resumes_there_with_its_clocks_advanced() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let owner = mesh.node(4);
    let case = Application::deploy(&mesh, owner, mesh.node(1), &cases::SLEPT)?;
    sleep_in_another_boot(owner, -1)?;
    owner.say(&["update", NAME, "--on-site-loss", "restart"])?;
    let standby = mesh.fresh_standby(owner, NAME)?;
    mesh.sleeps_at(owner, NAME)?;
    owner.power_off()?;
    mesh.taken_over(&standby, NAME)?;
    has_aged(&Application::find(&mesh, &standby, &cases::SLEPT, &case.container.name)?, "1")
}

/// The processor of s2 fits no checkpoint of s1.
#[test]
fn a_sleeper_gets_its_stop_signal_before_a_move_with_a_restart() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let poorer = Node::in_lab(&lab.site(2)).with_variables(&["TEST_CPU_WITHOUT=popcnt"]);
    let mesh = Mesh::found(vec![Node::in_lab(&lab.site(1)), poorer], &Settings::usual())?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    let options = ["--on-drain", "restart", "--sleep-after", "3s"];
    Application::deploy_with(&mesh, first, first, &cases::SLEPT, &options)?;
    let stops_at = |node: &Node| {
        mesh.sleeps_at(node, NAME)?;
        node.show(&["exec", NAME, "--", "sh", "-c", "touch /tmp/stops; cat /tmp/stops"])
    };
    mesh.sleeps_at(first, NAME)?;
    first.say(&["drain", "--no-wait"])?;
    let by_drain = stops_at(second)?;

    first.say(&["drain", "--off"])?;
    mesh.sleeps_at(second, NAME)?;
    second.say(&["migrate", NAME, "--restart", "--wait"])?;
    let by_command = stops_at(first)?;
    ensure!((by_drain.trim(), by_command.trim()) == ("x", "xx"), "its stop signals: {by_drain:?}, then {by_command:?}");
    Ok(())
}
