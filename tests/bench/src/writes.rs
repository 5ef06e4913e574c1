//! Measures what sites write to their disks with one idle protected container.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use godwit_tests::flash::written_in_a_day;

use crate::report::Session;

/// Options of `tests/bench.sh writes`.
#[derive(Debug, Args)]
pub struct WritesArgs {
    /// Watch the disks for this long. The rarest periodic write comes once an hour
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=1440))]
    minutes: u64,
}

pub fn run(args: &WritesArgs) -> Result<()> {
    println!("{}\n", Session::here().line());
    let sites = written_in_a_day(Duration::from_secs(args.minutes * 60))?;
    println!("| written in a day, with one idle protected container | |\n| --- | --- |");
    for (role, bytes) in &sites {
        println!("| by {role} | {:.1} MB |", bytes / 1e6);
    }
    println!("| by all sites | {:.1} MB |", sites.iter().map(|(_, bytes)| bytes).sum::<f64>() / 1e6);
    Ok(())
}
