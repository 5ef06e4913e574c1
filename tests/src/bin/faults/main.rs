//! The fault campaign, as `tests/faults.sh` runs it: a real container migrates repeatedly between real sites, with one
//! fault in each migration, such as a killed process, a cut link or a full disk.
//!
//! After each round the offer has ended, one copy runs at the ledger's owner with all its state and every acknowledged
//! write, the client's connection has survived, and no site holds leftovers of the handoff.

mod fault;
mod inject;
mod round;

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use godwit_tests::chance::Chance;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Engine;
use godwit_tests::mesh::Load;
use godwit_tests::{Mesh, Workload, inspect};
use serde::Serialize;

use fault::{FAULTS, Fault};
use round::Outcome;

/// What moves.
const NAME: &str = "survivor";

/// Source, target, runner-up, and the one where clients come in.
const SITES: usize = 4;

/// Of each site's link, when nothing is wrong.
const RATE: &str = "1gbit";

/// Of the container: more than is sent in the time that it stands still, and a part of it always new.
const MEMORY_MB: u64 = 64;
const DIRTY_MB_S: u64 = 20;

/// What it has written to its output before. It must be there after every round, once.
const LOG_MB: u64 = 2;

/// One round in so many may miss its fault: what was to die may have ended before. With more, little was tested.
const MISSES: usize = 4;

/// Moves a real container between real sites again and again, and has something go wrong in each move.
#[derive(Debug, Parser)]
#[command(bin_name = "tests/faults.sh")]
struct Plan {
    /// How many moves [default: one for each fault]
    #[arg(long, value_name = "N")]
    rounds: Option<usize>,
    /// Draws the order of the faults, and their moments
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// No faults but these [default: all]
    #[arg(long, value_name = "FAULT", value_delimiter = ',', value_parser = Fault::named)]
    only: Vec<&'static Fault>,
    /// How the container's memory moves, as `godwit deploy --mode` takes it
    #[arg(long, value_name = "MODE", default_value = "hybrid")]
    mode: String,
    /// What runs containers at all sites; without Docker its faults are left out
    #[arg(long, value_enum, default_value_t = Engine::Docker)]
    engine: Engine,
    /// Where to write what came of it
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// List the faults
    #[arg(long)]
    list: bool,
}

/// What came of it.
#[derive(Debug, Serialize)]
struct Report {
    seed: u64,
    mode: String,
    engine: Engine,
    seconds: u64,
    rounds: Vec<Outcome>,
    failures: Vec<Failure>,
}

/// A round after which something did not hold.
#[derive(Debug, Serialize)]
struct Failure {
    round: usize,
    fault: &'static str,
    why: String,
    logs: PathBuf,
}

fn main() -> Result<()> {
    let plan = Plan::parse();
    if plan.list {
        FAULTS.iter().for_each(|fault| println!("{}", fault.name));
        return Ok(());
    }
    let began = Instant::now();
    let mut report = Report {
        seed: plan.seed,
        mode: plan.mode.clone(),
        engine: plan.engine,
        seconds: 0,
        rounds: Vec::new(),
        failures: Vec::new(),
    };
    let ran = run(&plan, &mut report);
    report.seconds = began.elapsed().as_secs();
    if let Some(file) = &plan.json {
        let json = serde_json::to_string_pretty(&report).context("write the report")?;
        fs::write(file, json + "\n").with_context(|| format!("write {}", file.display()))?;
    }
    ran?;
    for failure in &report.failures {
        println!("round {}, {}: {}; logs in {}", failure.round, failure.fault, failure.why, failure.logs.display());
    }
    ensure!(report.failures.is_empty(), "{} rounds failed, {} did not", report.failures.len(), report.rounds.len());
    check_misses(&report.rounds)?;
    println!("faults: OK, seed {}, {} rounds, {} s", plan.seed, report.rounds.len(), report.seconds);
    Ok(())
}

fn check_misses(rounds: &[Outcome]) -> Result<()> {
    let missed = rounds.iter().filter(|round| !round.hit);
    let missed: Vec<String> =
        missed.map(|round| format!("{} ({})", round.fault, round.moment.unwrap_or("before"))).collect();
    let (count, all) = (missed.len(), rounds.len());
    ensure!(count * MISSES <= all, "in {count} of {all} rounds nothing went wrong: {}", missed.join(", "));
    Ok(())
}

/// All rounds. After one that failed the next has new sites, for who knows what the last ones are in.
fn run(plan: &Plan, report: &mut Report) -> Result<()> {
    let mut faults = if plan.only.is_empty() { FAULTS.iter().collect() } else { plan.only.clone() };
    faults.retain(|fault| plan.engine == Engine::Docker || !fault.harm.needs_docker());
    ensure!(!faults.is_empty(), "without Docker none of these faults can happen");
    let mut chance = Chance::new(plan.seed);
    let mut sites = None;
    let mut due: Vec<usize> = Vec::new();
    for number in 1..=plan.rounds.unwrap_or(faults.len()) {
        if due.is_empty() {
            due = chance.shuffled((0..faults.len()).collect());
        }
        let fault = faults[due.pop().unwrap_or_default()];
        let (mesh, workload) = match sites.take() {
            Some(sites) => sites,
            None => found(plan)?,
        };
        match round::run(&mesh, &workload, fault, &mut chance) {
            Ok(outcome) => {
                println!("round {number}: {outcome:?}");
                report.rounds.push(outcome);
                sites = Some((mesh, workload));
            }
            Err(error) => {
                println!("round {number}: {} FAILED: {error:#}", fault.name);
                let logs = mesh.node(1).site().lab().logs().to_owned();
                inspect::keep(&mesh.nodes, &logs);
                report.failures.push(Failure { round: number, fault: fault.name, why: format!("{error:#}"), logs });
            }
        }
    }
    Ok(())
}

fn found(plan: &Plan) -> Result<(Mesh, Workload)> {
    let settings = Settings::impatient();
    // Disks in memory can be made full without filling the machine's.
    let lab = ["--rate", RATE, "--tmpfs"];
    let mesh = match plan.engine {
        Engine::Kubernetes => anyhow::bail!("`tests/run.sh --full kubernetes` has the faults of Pods"),
        Engine::Runc => Mesh::in_lab(SITES, &lab, &settings.with("engine", "runc"))?,
        // The engines are of two generations.
        Engine::Docker => Mesh::in_lab(SITES, &[&lab[..], &["--newest-docker", "3"]].concat(), &settings)?,
    };
    mesh.node(1).site().lab().injects_faults();
    for node in mesh.nodes.iter().filter(|_| plan.engine == Engine::Docker) {
        // An engine that comes back leaves running containers alone, as where its death must not be theirs.
        node.enable_live_restore()?;
    }
    // What it acknowledges is in a volume; in its own layer it is for the tests that kill at each step.
    let load = Load { dirty_mb_s: DIRTY_MB_S, log_mb: LOG_MB, ..Load::new(NAME, MEMORY_MB) };
    let load = load.with("--volume", "/data").with("--mode", &plan.mode);
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(4), &load)?;
    mesh.node(4).say(&["drain", "--no-wait"])?;
    Ok((mesh, workload))
}

#[cfg(test)]
mod tests {
    use super::round::Place;
    use super::*;

    #[test]
    fn a_campaign_in_which_little_went_wrong_has_failed_and_says_where() {
        let round = |hit| {
            let (fault, moment, place) = ("cut", Some("opened"), Place::Moved);
            Outcome { fault, moment, hit, place, ended: None, writes: 0 }
        };
        assert!(check_misses(&[round(true), round(false), round(true), round(true)]).is_ok());
        let why = check_misses(&[round(true), round(false), round(true)]).unwrap_err().to_string();
        assert_eq!(why, "in 1 of 3 rounds nothing went wrong: cut (opened)");
    }
}
