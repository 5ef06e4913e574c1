//! The kill -9 campaign, as `tests/campaign.sh` runs it: four validators on loopback under a steady load of records, killed
//! at random moments, one or several or all of them, and started again.
//!
//! After each round: the sites agree, no two of them hold different blocks at a height, every record that was acknowledged
//! as committed is in the ledger, and no site has seen a validator equivocate. At the end each ledger is audited.

mod check;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use godwit_tests::chance::Chance;
use godwit_tests::genesis::Settings;
use godwit_tests::records::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts};
use serde::Serialize;

use check::Ledger;

/// One of them may be dead and the others go on.
const VALIDATORS: usize = 4;

/// From the beginning of the load to the first death, at most: some hundred votes.
const BEFORE: Duration = Duration::from_millis(1500);

/// Between two deaths of a round, at most.
const BETWEEN: Duration = Duration::from_millis(300);

/// How long the dead stay dead, at most.
const AWAY: Duration = Duration::from_millis(2000);

/// Kills validators at random moments, again and again, and checks that the ledger is none the worse.
#[derive(Debug, Parser)]
#[command(bin_name = "tests/campaign.sh")]
struct Plan {
    /// How often validators are killed and started again
    #[arg(long, value_name = "N", default_value_t = 10)]
    rounds: u32,
    /// Draws who is killed, and when
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Where to write what came of it
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// What came of it.
#[derive(Debug, Default, Serialize)]
struct Outcome {
    seed: u64,
    rounds: u32,
    kills: u32,
    /// Rounds in which all validators were dead at once.
    all_dead: u32,
    /// Records that were acknowledged as committed.
    records: usize,
    height: u64,
    seconds: u64,
    equivocations: u64,
    ok: bool,
}

fn main() -> Result<()> {
    let plan = Plan::parse();
    let dir = artifacts::scratch("campaign")?;
    let mut outcome = Outcome { seed: plan.seed, ..Outcome::default() };
    let run = run(&plan, &dir, &mut outcome);
    outcome.ok = run.is_ok();
    if let Some(file) = &plan.json {
        let json = serde_json::to_string_pretty(&outcome).context("write the outcome")?;
        fs::write(file, json + "\n").with_context(|| format!("write {}", file.display()))?;
    }
    run.with_context(|| format!("round {} of seed {}; its logs are in {}", outcome.rounds, plan.seed, dir.display()))?;
    let _ = godwit_os::disk::remove_tree(&dir);
    println!(
        "campaign: OK, seed {}, {} rounds, {} kills ({} times all at once), {} records committed, height {}, {} s",
        outcome.seed, outcome.rounds, outcome.kills, outcome.all_dead, outcome.records, outcome.height, outcome.seconds
    );
    Ok(())
}

fn run(plan: &Plan, dir: &Path, outcome: &mut Outcome) -> Result<()> {
    let began = Instant::now();
    let mut chance = Chance::new(plan.seed);
    let nodes = (1..=VALIDATORS).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string())));
    let mesh = Mesh::found(nodes.collect::<Result<_>>()?, &Settings::usual())?;
    let mut load = Load::new(dir)?;
    let mut ledger = Ledger::default();
    while outcome.rounds < plan.rounds {
        outcome.rounds += 1;
        let working = load.begin(&mesh.nodes);
        let victims = chance.some_of(VALIDATORS);
        thread::sleep(chance.below(BEFORE));
        for (place, victim) in victims.iter().enumerate() {
            if place > 0 {
                thread::sleep(chance.below(BETWEEN));
            }
            mesh.nodes[*victim].kill()?;
            outcome.kills += 1;
        }
        outcome.all_dead += u32::from(victims.len() == VALIDATORS);
        thread::sleep(chance.below(AWAY));
        for victim in chance.shuffled(victims.clone()) {
            mesh.nodes[victim].start()?;
            thread::sleep(chance.below(BETWEEN));
        }
        let acknowledged = working.end()?;
        let agreed = mesh.until("all sites agree again", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        ledger.read(&mesh.nodes, agreed.height)?;
        ledger.holds(&acknowledged)?;
        outcome.equivocations += check::equivocations(&mesh.nodes)?;
        ensure!(outcome.equivocations == 0, "a validator contradicted itself\n{}", mesh.explain());
        outcome.records += acknowledged.len();
        outcome.height = agreed.height;
        outcome.seconds = began.elapsed().as_secs();
        println!(
            "round {}: killed {}, {} records committed, height {}",
            outcome.rounds,
            victims.iter().map(|victim| mesh.nodes[*victim].name.as_str()).collect::<Vec<_>>().join(" "),
            acknowledged.len(),
            agreed.height
        );
    }
    ensure!(outcome.records > 0, "no record was committed: the campaign shows nothing");
    for node in &mesh.nodes {
        node.stop()?;
        check::audit(node)?;
    }
    Ok(())
}
