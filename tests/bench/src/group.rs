//! Compares the downtime of a group of three on one volume with that of each member alone, by the gaps in their own clocks.

use anyhow::Result;
use clap::Args;
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;

use crate::report::{Figures, Session};

/// Each member's name, and its memory in MB.
const MEMBERS: [(&str, u64); 3] = [("small", 16), ("medium", 64), ("large", 256)];

/// Options of `tests/bench.sh group`.
#[derive(Debug, Args)]
pub struct GroupArgs {
    /// Move the group, and each member alone, this many times there and back
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
}

pub fn run(args: &GroupArgs) -> Result<()> {
    println!("{}\n", Session::here().line());
    let mesh = Mesh::in_lab(4, &["--rate", "1gbit"], &Settings::for_bench())?;
    let load = |(name, memory_mb)| {
        Load { shared_mb: 0, dirty_mb_s: 5, ..Load::new(name, memory_mb) }.with("--volume", "common:/common")
    };
    println!("| downtime | median | worst |\n| --- | --- | --- |");
    let mut slowest = 0.0_f64;
    for member in MEMBERS {
        slowest = slowest.max(downtime(&mesh, &format!("{} MB alone", member.1), &[load(member)], args.runs)?);
    }
    let group = downtime(&mesh, "the group", &MEMBERS.map(|member| load(member).with("--group", "three")), args.runs)?;
    println!("\nThe group is frozen {:.2} times as long as its slowest member alone; the aim is 1.5.", group / slowest);
    Ok(())
}

/// Deploys, moves and removes containers. Prints their row, and returns the median of each move's longest gap.
fn downtime(mesh: &Mesh, what: &str, loads: &[Load], runs: u16) -> Result<f64> {
    let deployed =
        loads.iter().map(|load| mesh.deploy(mesh.node(1), mesh.node(4), load)).collect::<Result<Vec<_>>>()?;
    let mut gaps = Vec::new();
    for (from, to) in (0..runs).flat_map(|_| [("s1", "s2"), ("s2", "s1")]) {
        deployed.iter().try_for_each(|(_, workload)| workload.reset())?;
        mesh.moves_and_settles(loads[0].name, from, to)?;
        gaps.push(
            deployed
                .iter()
                .try_fold(0.0, |most, (_, workload)| workload.gaps().map(|gaps| gaps.max_gap_ms.max(most)))?,
        );
    }
    loads.iter().try_for_each(|load| mesh.node(1).say(&["rm", "--force", load.name]).map(drop))?;
    let Figures { p50, p99, n } = Figures::of(gaps);
    println!("| {what} (n = {n}) | {p50:.0} ms | {p99:.0} ms |");
    Ok(p50)
}
