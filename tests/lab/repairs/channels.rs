//! UNIX sockets keep their paths and credentials, and FIFOs and terminals their data and their state for `poll`.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::{Application, cases, import};

use super::MOVES;

const DEPLOY: &str = "deploy cases --name channels --cpus 1 --memory 256m --user root --tmpfs /scratch --volume /data \
    --entrypoint python3 -- /srv/channels.py /tmp /data /scratch /dev/shm";

pub fn move_whole(mesh: &Mesh) -> Result<()> {
    import(mesh.node(1), &cases::TIMERS)?;
    mesh.node(1).say(&DEPLOY.split_whitespace().collect::<Vec<_>>())?;
    // The workload's children inherit the connection, so one serves all checks.
    let mut client = Application::find(mesh, mesh.node(1), &cases::TIMERS, "channels")?.connect()?;
    let mut check = || {
        let answer = client.ask("1")?;
        ensure!(answer == "1", "{answer}");
        Ok(())
    };
    check()?;
    // Each state moves twice, because the second dump meets what a restore has built.
    for twice in MOVES.chunks(2) {
        for (from, to) in twice {
            mesh.moves_and_settles("channels", from, to)?;
        }
        check()?;
    }
    mesh.node(1).say(&["rm", "--force", "channels"]).map(drop)
}
