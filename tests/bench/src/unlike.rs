//! Compares a stateless move with a live one, and a move from a weak site to a strong one with the way back.

use std::time::Instant;

use anyhow::Result;
use clap::Args;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Workload};

use crate::report::{Figures, Session};

/// The CPU limit of s1.
const WEAK: &str = "0.25";

/// Each move of a round, by its container, source and target, with its row. The clients come through s4.
const ROUND: [(&str, &str, &str, usize); 6] = [
    ("live", "s2", "s3", 0),
    ("stateless", "s2", "s3", 1),
    ("live", "s3", "s2", 0),
    ("stateless", "s3", "s2", 1),
    ("live", "s2", "s1", 2),
    ("live", "s1", "s2", 3),
];

const ROWS: [&str; 4] = ["live", "stateless", "live, to the weak site", "live, from the weak site"];

/// Options of `tests/bench.sh unlike`.
#[derive(Debug, Args)]
pub struct UnlikeArgs {
    /// Make each round of six moves this many times
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
}

pub fn run(args: &UnlikeArgs) -> Result<()> {
    println!("{}\n", Session::here().line());
    let settings = Settings::for_bench().with("warm_budget", 0).with("overload_ms", 3_600_000);
    let mesh = Mesh::in_lab(4, &["--rate", "1gbit"], &settings)?;
    mesh.nodes.iter().try_for_each(|node| godwit_tests::workload::load_image(node.site()))?;
    let deploy = |name, options: &[&str]| {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        mesh.deploy(mesh.node(2), mesh.node(4), &Load { shared_mb: 0, options, ..Load::new(name, 64) })
    };
    let (live, stateless) = (deploy("live", &[])?.1, deploy("stateless", &["--stateless"])?.1);
    mesh.node(1).site().lab().adjust(1, &["--cpus", WEAK])?;
    let mut rows = ROWS.map(|_| Vec::new());
    for (name, from, to, row) in ROUND.into_iter().cycle().take(ROUND.len() * usize::from(args.runs)) {
        rows[row].push(measure(&mesh, if name == "live" { &live } else { &stateless }, [name, from, to])?);
    }
    println!("| 64 MB, idle | stall of new connections, ms | command, ms | failed requests | n |");
    println!("| --- | --- | --- | --- | --- |");
    for (what, moves) in ROWS.iter().zip(rows) {
        let [stall, total] = [0, 1].map(|index| Figures::of(moves.iter().map(|(times, _)| times[index]).collect()));
        let failed: u64 = moves.iter().map(|(_, failed)| failed).sum();
        println!("| {what} | {:.0} (max {:.0}) | {:.0} | {failed} | {} |", stall.p50, stall.p99, total.p50, total.n);
    }
    Ok(())
}

/// A client's longest stall and the time until the source has cleaned up, both in ms, and the client's failed requests.
fn measure(mesh: &Mesh, workload: &Workload, [name, from, to]: [&str; 3]) -> Result<([f64; 2], u64)> {
    let (client, began) = (workload.ask_on(true, 10)?, Instant::now());
    mesh.moves_and_settles(name, from, to)?;
    let total_ms = began.elapsed().as_secs_f64() * 1e3;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    std::thread::sleep(crate::handoff::CALM);
    client.finish().map(|answers| ([answers.max_stall_ms, total_ms], answers.failed))
}
