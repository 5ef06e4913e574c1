//! The command line of the chaos test, as `tests/chaos.sh` runs it.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use godwit_tests::chaos::{self, Plan};

/// Overlaps moves, drains and commands with faults at five sites, and checks the clients' histories.
#[derive(Debug, Parser)]
#[command(bin_name = "tests/chaos.sh")]
struct Arguments {
    /// Draws the schedule
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// The length of the schedule
    #[arg(long, value_name = "M", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    minutes: u64,
    /// Leave out the competing load on the processors
    #[arg(long)]
    no_load: bool,
    /// Give each site a link of 20 Mbit/s that delays and loses packets
    #[arg(long)]
    lossy: bool,
    /// Print the schedule, and run nothing
    #[arg(long)]
    schedule: bool,
    /// Check the history.json of an earlier run, and run nothing
    #[arg(long, value_name = "HISTORY", conflicts_with_all = ["seed", "minutes", "no_load", "lossy", "schedule"])]
    check: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut plan = Plan::new(arguments.seed, arguments.minutes);
    (plan.load, plan.lossy) = (!arguments.no_load, arguments.lossy);
    let outcome = match arguments.check {
        Some(history) => chaos::check_file(&history),
        None if arguments.schedule => {
            print!("{plan}");
            Ok(())
        }
        None => chaos::run(&plan),
    };
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    eprintln!("{error:#}");
    ExitCode::FAILURE
}
