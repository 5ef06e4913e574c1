//! Ready sleepers wake without their engine's start, and keep their memory whatever happens to that start.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;

use crate::sleep::leaves_nothing;

#[test]
fn the_last_sleeper_is_ready_and_survives_the_end_of_its_start() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual().with("ready_sleepers", 1)])?;
    let (node, site) = (mesh.node(1), mesh.node(1).site());
    site.lab().injects_faults();
    let (_, older) = mesh.deploy(node, node, &Load::new("older", 4))?;
    let (_, workload) = mesh.deploy(node, node, &Load::new("newer", 4).with("-p", "8080:8080"))?;
    let (older_before, before) = (older.remember()?, workload.remember()?);
    let sleep = |name| node.say(&["sleep", name]).and_then(|_| mesh.keeps_ready(node, &[name]));
    sleep("older").and_then(|()| sleep("newer"))?;

    let id = site.shell("docker ps --quiet")?.trim().to_owned();
    let started = || site.shell(&format!("timeout 20 docker inspect --format '{{{{.State.StartedAt}}}}' {id}"));
    let refusal = site.shell(&format!("docker exec {id} /workload --help >&2")).err().context("it ran in a sleeper")?;
    ensure!(format!("{refusal:#}").contains("the container sleeps"), "{refusal:#}");
    let while_asleep = started()?;
    workload.check(&before).map_err(|why| mesh.explained(why))?;
    ensure!(started()? == while_asleep, "the engine has started it again");

    let docker = |verb: &str| site.shell(&format!("timeout 8 docker {verb} {id}")).map(drop);
    let harms: [(&str, &dyn Fn() -> Result<()>); 4] = [
        ("docker stop", &|| docker("stop")),
        ("the death of CRIU", &|| site.shell("pkill -KILL -x criu").map(drop)),
        ("a restart of the daemon", &|| node.kill().and_then(|()| node.start())),
        ("a power cut", &|| node.power_cycle()),
    ];
    for (what, harm) in harms {
        sleep("newer").and_then(|()| harm()).context(what)?;
        mesh.until("it wakes", LONG, |_| workload.count()).and_then(|_| workload.check(&before)).context(what)?;
    }
    let log = node.show(&["logs", "newer"])?;
    ensure!(!log.contains("godwit:"), "{log}");
    older.check(&older_before)?;
    sleep("newer")?;
    node.say(&["rm", "--force", "older", "newer"])?;
    leaves_nothing(&mesh)
}
