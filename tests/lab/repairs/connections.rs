//! TCP connections without a descriptor, pending errors and link-local addresses survive moves and aborted attempts.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::{Application, Client, cases, import};

const NAME: &str = "connections";
const SCRIPT: &str = "/srv/connections.py";

pub fn move_whole(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    import(node, &cases::TIMERS)?;
    node.say(&[
        "deploy",
        "cases",
        "--name",
        NAME,
        "--cpus",
        "1",
        "--memory",
        "128m",
        "--entrypoint",
        "python3",
        "--",
        SCRIPT,
    ])?;
    let server = Application::find(mesh, node, &cases::TIMERS, NAME)?;
    let mut client = Client::start(server.client(&["python3", SCRIPT, server.address()]))?;
    let mut tell = |command: &str| {
        let failure = client.ask(command)?;
        ensure!(failure == "None", "{command}: {failure}");
        Ok(())
    };

    // The second move carries what the first has rebuilt.
    tell("begin")?;
    for (from, to) in [("s1", "s3"), ("s3", "s1")] {
        tell("reuse")?;
        mesh.moves_and_settles(NAME, from, to)?;
    }
    tell("reuse").context("after the return")?;
    tell("end").context("after two moves")?;

    tell("begin")?;
    tell("block")?;
    let refusal = format!("{:#}", node.say(&["migrate", NAME, "--wait"]).err().context("it has moved")?);
    ensure!(refusal.contains("IP_RECVERR"), "{refusal}");
    tell("end").context("after an aborted attempt")?;
    node.say(&["rm", "--force", NAME]).map(drop)
}
