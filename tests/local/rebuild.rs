//! A validator without its write-ahead log rebuilds its ledger from its peers, as `godwit rebuild` has it do. It votes again once it
//! cannot equivocate.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::{Change, Settings};
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node, artifacts, damage, keepers};

pub fn mesh(dir: &Path) -> Result<Mesh> {
    let nodes = (1..=4).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string()))).collect::<Result<_>>()?;
    Mesh::found(nodes, &Settings::usual())
}

/// What `godwit rebuild` says, and whether it did it.
pub fn rebuild(node: &Node, arguments: &[&str]) -> Result<(bool, String)> {
    let output = artifacts::output(node.godwit()?.args(["--config", &node.config(), "rebuild"]).args(arguments))?;
    let said = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8_lossy(&said).into_owned()))
}

/// Starts a site that must not start; what it says.
pub fn refused(node: &Node) -> Result<String> {
    let said = until("the site to give up", LONG, || {
        if let Err(error) = node.is_alive() {
            return Ok(format!("{error:#}"));
        }
        anyhow::bail!("it runs")
    })?;
    let _ = node.kill();
    Ok(said)
}

pub fn votes_again(mesh: &Mesh, dir: &Path, node: &Node) -> Result<()> {
    let status = mesh.until("the site has fetched the ledger", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    ensure!(node.abstains()?, "it votes at once: {status:?}");
    // Blocks that are built within the clocks' bound after the loss do not count.
    let mut said = 0;
    mesh.until("it votes again", LONG, |mesh| {
        said += 1;
        let name = format!("{}-{said}-{}", node.name, status.height);
        Change::admit(dir, &name)?.commit(mesh, &mesh.others(node))?;
        mesh.until("all have it", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        ensure!(!node.abstains()?, "it does not vote");
        Ok(())
    })
}

#[test]
fn a_validator_without_its_log_or_with_a_damaged_ledger_is_rebuilt_from_the_others() -> Result<()> {
    let dir = artifacts::scratch("rebuild")?;
    let mesh = mesh(&dir)?;
    Change::admit(&dir, "guest")?.commit(&mesh, &mesh.nodes)?;
    mesh.until("all agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    let node = mesh.node(2);
    let (done, said) = rebuild(node, &["--yes"])?;
    ensure!(!done && said.contains("in use") && said.contains("stop the site"), "while it runs: {said}");

    mesh.until("the site knows the other archives", LONG, |_| damage::is_replaceable(node))?;
    node.kill()?;
    fs::remove_file(Path::new(&node.data()).join("wal")).context("remove the log")?;
    node.start()?;
    mesh.until("another site does not count its vote", LONG, |mesh| {
        mesh.agree(&mesh.nodes)?;
        mesh.node(1).complains("n2 is up, but does not vote")?;
        ensure!(crate::joining::has_problem(mesh.node(1), "no margin is left")?, "the margin counts it");
        ensure!(mesh.node(1).get("/metrics")?.contains("godwit_validator_margin 0"), "the metric counts it");
        Ok(())
    })?;
    votes_again(&mesh, &dir, node)?;

    node.kill()?;
    damage::overwrite(node, "ledger/CURRENT")?;
    let (done, said) = rebuild(node, &[])?;
    ensure!(!done && said.contains("--yes"), "nobody confirmed it: {said}");
    let (done, said) = rebuild(node, &["--yes", "--json"])?;
    ensure!(done, "{said}");
    let told: serde_json::Value = serde_json::from_str(&said).with_context(|| said.clone())?;
    let aside = told["aside"].as_str().context("no folder")?;
    ensure!(Path::new(aside).join("ledger").is_dir(), "the damaged ledger is kept: {said}");
    node.start()?;
    votes_again(&mesh, &dir, node)
}

#[test]
fn a_site_does_not_act_on_the_genesis_when_the_founder_is_rebuilt_too() -> Result<()> {
    const ASLEEP: &str = "may have missed what the others decided";
    // These delete what the ledger's state does not name.
    const DELETING: [&str; 4] = ["backup-retention", "identity-provider", "images", "job-updates"];
    let (dir, settings) = (artifacts::scratch("rebuild-two")?, Settings::usual());
    let mut mesh = Mesh::up(Node::here("n1", &dir.join("1"))?, &settings)?;
    for n in 2..=4 {
        mesh.join(Node::here(&format!("n{n}"), &dir.join(n.to_string()))?, &[], &settings)?;
    }
    mesh.has_validators(4)?;
    mesh.nodes.iter().try_for_each(Node::kill)?;
    let (lost, whole) = mesh.nodes.split_at(2);
    for node in lost {
        let (done, said) = rebuild(node, &["--yes"])?;
        ensure!(done, "{said}");
        node.start()?;
    }
    mesh.until("the second site sees the founder", LONG, |_| {
        let status = lost[1].status()?;
        ensure!(status.height == 0 && status.peers == 1, "{status:?}");
        Ok(())
    })?;
    // Nothing shows that the founder's height has arrived, so the site is watched for a while.
    for _ in 0..20 {
        lost[1].complains(ASLEEP).context("the site acts on the genesis")?;
        std::thread::sleep(Duration::from_millis(100));
    }
    let runs = |keeper: &str| keepers::metric(&lost[1], "runs_total", keeper);
    for keeper in DELETING {
        ensure!(runs(keeper)? == 0, "`{keeper}` has run on the genesis");
    }

    whole.iter().try_for_each(Node::start)?;
    mesh.until("both have caught up and act again", LONG, |mesh| {
        mesh.agree(&mesh.nodes)?;
        ensure!(lost.iter().all(|node| node.complains(ASLEEP).is_err()), "one still waits");
        DELETING.iter().try_for_each(|keeper| {
            ensure!(runs(keeper)? > 0, "`{keeper}` still waits");
            Ok(())
        })
    })
}
