//! Measures what protection costs a container and its owner: the freeze of each checkpoint, and the owner's CPU.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::large::metric;
use godwit_tests::{Mesh, Node};

use super::cells::{Cell, Conditions};
use super::godwit::{load, remove};
use crate::journal::Run;

const NAME: &str = "a";

/// The length of a run: six checkpoints at the default interval.
const WATCHED: Duration = Duration::from_secs(30);

/// Prints the CPU time of the daemon and of its ended children, such as CRIU, in ms: fields 14 to 17 of proc(5).
const BUSY_MS: &str = "set -- $(cut -d ')' -f 2 /proc/$(cat /run/godwit.pid)/stat)
    echo $(((${12} + ${13} + ${14} + ${15}) * 1000 / $(getconf CLK_TCK)))";

/// Deploys the cell's container, waits for its first copy, and watches its checkpoints `runs` times.
pub fn measure(
    mesh: &Mesh,
    cell: &Cell,
    conditions: &Conditions,
    runs: usize,
    mut keep: impl FnMut(Run) -> Result<()>,
) -> Result<()> {
    let (owner, load) = (mesh.node(1), load(NAME, conditions));
    mesh.deploy(owner, mesh.node(4), &load)?;
    // The first copy of all files may outlast the wait for a fresh one.
    mesh.until("the standby has all files", load.time_limit(), |mesh| mesh.fresh_standby(owner, NAME))?;
    for _ in 0..runs {
        keep(Run { cell: cell.name.clone(), ..watch(mesh, owner)? })?;
    }
    remove(mesh, &[NAME])
}

fn watch(mesh: &Mesh, owner: &Node) -> Result<Run> {
    let counters = || -> Result<[u64; 3]> {
        mesh.fresh_standby(owner, NAME)?;
        let names = ["checkpoints_total{kind=\"stored\"}", "checkpoint_frozen_ms_total", "checkpoint_bytes_total"];
        let [stored, frozen_ms, bytes] = names.map(|name| metric(owner, &format!("godwit_{name}")));
        Ok([stored?, frozen_ms?, bytes?])
    };
    let busy_ms = || owner.site().shell(BUSY_MS)?.trim().parse::<f64>().context("read the owner's CPU time");
    let before = counters()?;
    // Nothing polls the owner between these two readings.
    let (busy_before_ms, start) = (busy_ms()?, Instant::now());
    thread::sleep(WATCHED);
    let owner_cpu_percent = Some((busy_ms()? - busy_before_ms) / start.elapsed().as_secs_f64() / 10.0);
    let after = counters()?;
    let [stored, frozen_ms, bytes] = std::array::from_fn(|at| after[at] - before[at]);
    ensure!(stored > 0, "the standby has stored no checkpoint");
    Ok(Run {
        downtime_ms: frozen_ms as f64 / stored as f64,
        bytes: bytes / stored,
        owner_cpu_percent,
        ..Run::default()
    })
}
