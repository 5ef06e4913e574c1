//! Benchmarks, as `tests/bench.sh` runs them: in the lab (real sites, real engines, real links), and of the ledger alone on
//! loopback.
//!
//! Results are appended to the [`journal`], and the tables are made from it. Only `--quick` asserts something: the handoff's ratios.

mod award;
mod baseline;
mod dashboard;
mod drive;
mod everyday;
mod failover;
mod fleet;
mod group;
mod handoff;
mod idle;
mod journal;
mod ledger;
mod offload;
mod report;
mod scale;
mod sleep;
mod ssh;
mod unlike;
mod userfaultfd;
mod verifier;
mod writes;

use std::fmt::Write;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand, ValueEnum};

use handoff::{Stage, Wish, ratios, table};
use journal::{Journal, Line};
use report::Session;

/// Measures Godwit in the lab, beside other ways to move a container, and its ledger on loopback, beside what limits it.
#[derive(Debug, Parser)]
#[command(bin_name = "tests/bench.sh", args_conflicts_with_subcommands = true)]
struct Plan {
    #[command(subcommand)]
    separate: Option<Separate>,
    /// What to measure [default: all of it]
    what: Vec<Part>,
    #[command(flatten)]
    wish: Wish,
    /// On loopback only, without privileges
    #[arg(long)]
    no_lab: bool,
    /// Keep every handoff in this file, and measure only what it lacks
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// As if that file were empty
    #[arg(long, requires = "json")]
    fresh: bool,
    /// Put the tables of the handoffs between the markers of this document, or begin one
    #[arg(long, value_name = "FILE")]
    markdown: Option<PathBuf>,
    /// Measure nothing, and print the tables of what is there
    #[arg(long, requires = "json")]
    report: bool,
}

/// A benchmark with its own options and results.
#[derive(Debug, Subcommand)]
enum Separate {
    /// Measure a vehicle's drive through four cells
    Drive(drive::DriveArgs),
    /// Measure the dashboard in a mesh of 200 sites, and an idle site that serves it
    Dashboard(dashboard::DashboardArgs),
    /// Time everyday commands beside the tools that they replace
    Everyday(everyday::EverydayArgs),
    /// Measure a protected container's checkpoints, and its takeover after a loss of power
    Failover(failover::FailoverArgs),
    /// Measure what sites write to their disks with one idle protected container
    Writes(writes::WritesArgs),
    /// Count the failed requests in a rollout and a drain of three replicas, and time the loss of a site
    Fleet,
    /// Time the waking of sleepers, and measure the memory that they take
    Sleep(sleep::SleepArgs),
    /// Measure the downtime of a group of three, and of each member alone
    Group(group::GroupArgs),
    /// Measure the downtime of moves to and from sites without userfaultfd
    Userfaultfd(userfaultfd::UserfaultfdArgs),
    /// Measure the downtime that the verifier of checkpoints adds
    Verifier(verifier::VerifierArgs),
    /// Measure stateless moves, and moves to and from a weak site, beside live ones
    Unlike(unlike::UnlikeArgs),
    /// Measure offloading beside running all tasks on the device, and all in the cloud
    Offload(offload::OffloadArgs),
    /// Measure the downtime and the speed of containers with a baseline, beside those without
    Baseline(baseline::BaselineArgs),
    /// Measure what a site pays for the size of its mesh and of the state
    Scale(scale::ScaleArgs),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Handoff,
    Ledger,
}

impl Plan {
    fn has(&self, part: Part) -> bool {
        self.what.is_empty() || self.what.contains(&part)
    }
}

fn main() -> Result<()> {
    let plan = Plan::parse();
    match &plan.separate {
        Some(Separate::Drive(args)) => return drive::run(args),
        Some(Separate::Dashboard(args)) => return dashboard::run(args),
        Some(Separate::Everyday(args)) => return everyday::run(args),
        Some(Separate::Failover(args)) => return failover::run(args),
        Some(Separate::Writes(args)) => return writes::run(args),
        Some(Separate::Fleet) => return fleet::run(),
        Some(Separate::Sleep(args)) => return sleep::run(args),
        Some(Separate::Group(args)) => return group::run(args),
        Some(Separate::Userfaultfd(args)) => return userfaultfd::run(args),
        Some(Separate::Verifier(args)) => return verifier::run(args),
        Some(Separate::Unlike(args)) => return unlike::run(args),
        Some(Separate::Offload(args)) => return offload::run(args),
        Some(Separate::Baseline(args)) => return baseline::run(args),
        Some(Separate::Scale(args)) => return scale::run(args),
        None => {}
    }
    let mut journal = Journal::open(plan.json.as_deref(), plan.fresh)?;
    if !plan.report {
        let session = Session::here();
        println!("{}", session.line());
        journal.keep(Line::Session(session))?;
        measure(&plan, &mut journal)?;
    }
    let mut text = String::new();
    if let Some(award) = journal.offer_to_award().filter(|_| plan.has(Part::Ledger)) {
        // Writing to a string does not fail.
        let _ = writeln!(
            text,
            "\noffer to award: {:.0} ms, 99th percentile {:.0} ms (n = {})",
            award.p50, award.p99, award.n
        );
    }
    if plan.has(Part::Handoff) {
        let ratios = ratios::of(&journal);
        let tables = table::tables(&journal) + &ratios::table(&ratios);
        print!("{text}\n{tables}");
        if let Some(file) = &plan.markdown {
            return table::publish(&tables, file);
        }
        if plan.wish.quick && !plan.no_lab {
            return ratios::check(&ratios, &ratios::record()?, plan.wish.only.is_empty());
        }
        return Ok(());
    }
    print!("{text}");
    Ok(())
}

fn measure(plan: &Plan, journal: &mut Journal) -> Result<()> {
    if plan.has(Part::Ledger) {
        let ledger = ledger::measure(plan.wish.quick)?;
        print!("{}", ledger.tables());
        journal.keep(Line::Ledger(serde_json::to_value(&ledger).context("write the ledger's figures")?))?;
    }
    if plan.has(Part::Handoff) && journal.saturation().is_none() && plan.wish.only.is_empty() {
        journal.keep(Line::Saturation(ledger::saturation()?))?;
    }
    if plan.no_lab {
        return Ok(());
    }
    let cells = handoff::cells(&plan.wish)?;
    let mut stage = Stage::default();
    if journal.idle().is_none() && plan.wish.only.is_empty() {
        journal.keep(Line::Idle(idle::measure(stage.near()?, plan.wish.quick)?))?;
    }
    if plan.has(Part::Ledger) {
        let runs = if plan.wish.quick { 5 } else { 25 };
        journal.keep(Line::OfferToAward(award::offer_to_award(stage.near()?, runs)?))?;
    }
    if plan.has(Part::Handoff) {
        handoff::measure(&cells, &mut stage, journal)?;
    }
    Ok(())
}
