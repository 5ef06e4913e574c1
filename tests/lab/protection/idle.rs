//! A container that does not change costs its standby no write, and still comes back as it was.

use anyhow::{Result, ensure};
use godwit_tests::flash::IMPORT;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

/// Counts the signals that it gets in its memory, and shows the count in a file at another signal.
const COUNTER: &str = "trap 'n=$((n + 1))' USR1; trap 'echo $n >/count' USR2; sleep infinity & while :; do wait; done";

/// Three sites with default settings. The first has the image.
fn mesh() -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &[(); 3].map(|()| Settings::default()))?;
    mesh.node(1).site().shell(IMPORT)?;
    Ok(mesh)
}

fn deploy(owner: &Node, name: &str, options: &[&str]) -> Result<()> {
    let deploy = ["deploy", "--name", name, "--on-site-loss", "resume", "--checkpoint-every", "1s"];
    owner.say(&[&deploy, options, &["--stop-timeout", "0", "idle", "--", "sh", "-c", COUNTER]].concat()).map(drop)
}

fn exec(node: &Node, name: &str, script: &str) -> Result<String> {
    Ok(node.show(&["exec", name, "--", "sh", "-c", script])?.trim().to_owned())
}

/// Waits until a container's standby has confirmed two more checkpoints without a write to its store. Returns that site.
fn await_rest(mesh: &Mesh, owner: &Node, name: &str) -> Result<Node> {
    let id = owner.line(name)?["container"].as_str().unwrap_or_default().to_owned();
    mesh.until(&format!("the standby of {name} writes nothing"), LONG, |mesh| {
        let standby = mesh.standby(owner, name)?;
        let store = || standby.site().shell(&format!("find {}/standby/{id} -printf '%p %s %C@\\n'", standby.data()));
        let before = store()?;
        mesh.fresh_standby(owner, name).and_then(|_| mesh.fresh_standby(owner, name))?;
        let after = store()?;
        ensure!(before.contains("pack-") && after == before, "before:\n{before}after:\n{after}");
        Ok(standby.clone())
    })
}

#[test]
fn an_idle_container_costs_no_write_and_resumes_with_its_last_change_and_its_clocks() -> Result<()> {
    let mesh = mesh()?;
    let owner = mesh.node(1);
    deploy(owner, "idle", &[])?;
    await_rest(&mesh, owner, "idle")?;
    // Only its memory changes.
    exec(owner, "idle", "kill -USR1 1")?;
    await_rest(&mesh, owner, "idle")?;
    // None of its threads runs.
    exec(owner, "idle", "echo shared >/dev/shm/note")?;
    let standby = await_rest(&mesh, owner, "idle")?;
    let uptime =
        |node: &Node| -> Result<f64> { Ok(exec(node, "idle", "read up rest </proc/uptime; echo $up")?.parse()?) };
    let before = uptime(owner)?;

    owner.power_off()?;
    mesh.taken_over(&standby, "idle")?;
    let after = mesh.until("it runs commands", LONG, |_| uptime(&standby))?;
    ensure!(after > before, "its clock has gone back from {before} to {after}");
    exec(&standby, "idle", "kill -USR2 1")?;
    mesh.until("it shows its count", LONG, |_| {
        let state = exec(&standby, "idle", "read n </count; read note </dev/shm/note; echo $n $note")?;
        ensure!(state == "1 shared", "{state}");
        Ok(())
    })
}

#[test]
fn stopped_and_sleeping_containers_and_jobs_cost_no_write_and_a_restarted_standby_has_the_last_files() -> Result<()> {
    let mesh = mesh()?;
    let owner = mesh.node(1);
    for (name, command) in [("stopped", "stop"), ("sleeper", "sleep")] {
        deploy(owner, name, &[])?;
        mesh.standby(owner, name)?;
        owner.say(&[command, name])?;
        await_rest(&mesh, owner, name)?;
    }
    let job = ["deploy", "--name", "job", "--schedule", "0 0 29 2 *", "-v", "job:/data", "--on-site-loss", "restart"];
    owner.say(&[&job[..], &["--checkpoint-every", "1s", "idle", "--", "sleep", "1"]].concat())?;
    await_rest(&mesh, owner, "job")?;

    deploy(owner, "idle", &[])?;
    await_rest(&mesh, owner, "idle")?;
    exec(owner, "idle", "echo written >/note")?;
    let standby = await_rest(&mesh, owner, "idle")?;
    // The standby forgets the confirmations, and the owner sends no other checkpoint.
    standby.kill()?;
    owner.power_off()?;
    standby.start()?;
    mesh.taken_over(&standby, "idle")?;
    let note = mesh.until("it runs commands", LONG, |_| exec(&standby, "idle", "read note </note; echo $note"))?;
    ensure!(note == "written", "{note}");
    Ok(())
}
