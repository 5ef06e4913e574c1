//! TCP connections without a descriptor, pending errors and link-local addresses survive moves and aborted attempts.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{Application, Client, cases, import};
use godwit_tests::{Mesh, Node};

const NAME: &str = "connections";
const SCRIPT: &str = "/srv/connections.py";

/// Has CRIU's start put a directory in the place of a checkpoint's last file.
const OBSTRUCT: &str = r#"cd /opt/lib/godwit; mv criu itself
cat >criu <<'END'
#!/bin/sh
LD_PRELOAD= find /run/godwit/handoffs -name images -exec mkdir -p {}/../frozen.json ';'
exec /opt/lib/godwit/itself "$@"
END
chmod 755 criu"#;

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

    // Each dump carries what the one before has rebuilt.
    tell("begin")?;
    abort_after_the_dump(node)?;
    for (from, to) in [("s1", "s3"), ("s3", "s1")] {
        tell("reuse")?;
        mesh.moves_and_settles(NAME, from, to)?;
    }
    tell("reuse").context("after the return")?;
    tell("end").context("after two moves")?;

    tell("begin")?;
    abort_after_the_dump(node)?;
    tell("stay")?;
    tell("end").context("after an aborted attempt")?;
    node.say(&["rm", "--force", NAME]).map(drop)
}

fn abort_after_the_dump(source: &Node) -> Result<()> {
    source.site().shell(OBSTRUCT)?;
    let refusal = source.say(&["migrate", NAME, "--to", "s3", "--wait"]).err().context("it has moved")?;
    source.site().shell("cd /opt/lib/godwit; mv itself criu")?;
    source.site().lab().expect_failure("frozen.json").context(refusal)
}
