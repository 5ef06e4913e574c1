//! Redis and PostgreSQL sleep and wake under a kept connection, while their site is killed or loses power at each step.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::known::{POSTGRESQL, REDIS};
use godwit_tests::application::{Application, Client, Recipe};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::OWN_DISKS;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

/// Each step of `sleep` and of `wake`, and whether the checkpoint is valid after it.
const STEPS: [(&str, &str, bool); 10] = [
    ("sleep", "falling", false),
    ("sleep", "frozen", false),
    ("sleep", "written", false),
    ("sleep", "committed", true),
    ("sleep", "killed", true),
    ("wake", "entered", true),
    ("wake", "restored", true),
    ("wake", "voided", false),
    ("wake", "released", false),
    ("wake", "filled", false),
];

struct Database {
    recipe: &'static Recipe,
    /// Marks a session, and asks for that mark, which only its memory has.
    mark: [&'static str; 2],
    /// Asks for the number of writes.
    count: &'static str,
}

#[test]
fn redis_survives_a_kill_and_a_power_cut_at_each_step() -> Result<()> {
    play(&Database { recipe: &REDIS, mark: ["CLIENT SETNAME kept", "CLIENT GETNAME"], count: "GET acknowledged" })
}

#[test]
fn postgresql_survives_a_kill_and_a_power_cut_at_each_step() -> Result<()> {
    let mark = ["SELECT set_config('application_name', 'kept', false);", "SHOW application_name;"];
    play(&Database { recipe: &POSTGRESQL, mark, count: "SELECT count(*) FROM acknowledged;" })
}

fn play(database: &Database) -> Result<()> {
    let mesh = Mesh::joined_in_lab(&OWN_DISKS, &[Settings::usual(), Settings::usual()])?;
    let (node, name) = (mesh.node(2), database.recipe.name);
    node.site().lab().injects_faults();
    let application = Application::deploy_with(&mesh, node, mesh.node(1), database.recipe, &["--restart", "always"])?;
    let connect = || {
        mesh.until("it answers", LONG, |_| {
            let mut client = application.connect()?;
            client.ask(database.mark[0])?;
            Ok(client)
        })
    };
    let (mut client, mut written) = (connect()?, 0);
    let mut goes_on = |client: &mut Client| {
        written += 1;
        ensure!(client.ask(database.mark[1])? == "kept", "the session is another");
        client.ask(&(database.recipe.write)(written))?;
        ensure!(client.ask(database.count)? == written.to_string(), "writes were lost");
        mesh.one_copy(name).map(drop)
    };
    node.say(&["sleep", name])?;
    goes_on(&mut client)?;
    node.say(&["sleep", name])?;
    node.power_cycle()?;
    goes_on(&mut client).context("after a power cut in its sleep")?;

    for loses_power in [false, true] {
        for (command, step, is_valid) in STEPS {
            eprintln!("{step}, {}", if loses_power { "power cut" } else { "kill" });
            die_at(&mesh, node, name, command, step)?;
            if loses_power { node.power_cycle() } else { node.kill().and_then(|()| node.start()) }?;
            if loses_power && !is_valid {
                let when = if command == "wake" { "while it woke" } else { "while it fell asleep" };
                mesh.until("the loss is reported", LONG, |_| node.complains(when))?;
                client = connect()?;
            }
            goes_on(&mut client).map_err(|why| mesh.explained(why.context(step)))?;
        }
    }
    Ok(())
}

fn die_at(mesh: &Mesh, node: &Node, name: &str, command: &str, step: &str) -> Result<()> {
    if command == "wake" {
        node.say(&["sleep", name])?;
    }
    node.put("/run/godwit/die-at", step.as_bytes())?;
    let failure = node.say(&[command, name]).err().context("the command has succeeded")?;
    mesh.until("the daemon dies", LONG, |_| node.is_alive().err().with_context(|| format!("{failure:#}"))).map(drop)
}
