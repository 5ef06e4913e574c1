//! Compares the downtime of moves to and from sites without userfaultfd with that between sites that have it.

use anyhow::Result;
use clap::Args;
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;

use crate::report::{Figures, Session};

/// A round through the sites, of which s3 and s4 lack userfaultfd. The clients come through s5.
const ROUND: [(&str, &str, &str); 4] = [
    ("s1", "s2", "both have userfaultfd"),
    ("s2", "s3", "the target lacks it"),
    ("s3", "s4", "both lack it"),
    ("s4", "s1", "the source lacks it"),
];

/// Options of `tests/bench.sh userfaultfd`.
#[derive(Debug, Args)]
pub struct UserfaultfdArgs {
    /// Make each kind of move this many times
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
}

pub fn run(args: &UserfaultfdArgs) -> Result<()> {
    println!("{}\n", Session::here().line());
    let settings = Settings::for_bench().with("warm_budget", 0);
    let mesh = Mesh::without_userfaultfd(5, &[3, 4], &["--rate", "1gbit"], &settings)?;
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(5), &Load { shared_mb: 0, ..Load::new("idle", 256) })?;
    let mut gaps = ROUND.map(|_| Vec::new());
    for _ in 0..args.runs {
        for ((from, to, _), gaps) in ROUND.iter().zip(&mut gaps) {
            workload.reset()?;
            mesh.moves_and_settles("idle", from, to)?;
            gaps.push(workload.gaps()?.max_gap_ms);
        }
    }
    let figures = gaps.map(Figures::of);
    println!("| downtime at 256 MB, idle | median | worst | ratio |\n| --- | --- | --- | --- |");
    for ((.., what), Figures { p50, p99, n }) in ROUND.iter().zip(&figures) {
        println!("| {what} (n = {n}) | {p50:.0} ms | {p99:.0} ms | {:.1} |", p50 / figures[0].p50);
    }
    Ok(())
}
