//! Measures a protected container: its checkpoints, and its takeover after a loss of power.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::protection::now_ms;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, Workload};

use crate::report::{Figures, Session};

const NAME: &str = "protected";
const PAGE_BYTES: f64 = 4096.0;

/// The time over which checkpoints and the ledger are watched.
const WATCHED: Duration = Duration::from_secs(30);

/// The least time for which the workload is written to before a loss: more than the interval between two checkpoints.
const WRITING: Duration = Duration::from_secs(6);

const OUTAGE: &str = "from the loss of power to the first answer";
const LOSS: &str = "state lost";

/// Options of `tests/bench.sh failover`.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// Cut the owner's power this many times after a handoff, and once before it
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    runs: u64,
}

pub fn run(args: &FailoverArgs) -> Result<()> {
    println!("{}\n", Session::here().line());
    let mesh = Mesh::in_lab(4, &["--rate", "1gbit"], &Settings::for_bench())?;
    let load = Load { shared_mb: 0, dirty_mb_s: 5, ..Load::new(NAME, 256) }.with("--on-site-loss", "rewind");
    let (container, workload) = mesh.deploy(mesh.node(1), mesh.node(1), &load)?;
    println!("| | median | worst |\n| --- | --- | --- |");
    checkpoints(&mesh, mesh.node(1), &workload)?;

    // The first takeover is of a container that has never moved.
    let (owner, outage, loss) = take_over(&mesh, mesh.node(1), &container.address, WRITING)?;
    for (what, value) in [(OUTAGE, outage), (LOSS, loss)] {
        println!("| {what}, of a container that has never moved | {value:.1} s | |");
    }

    // Not the former owner, which may still be setting its copy aside.
    let mut next = mesh.bystander(&[&owner, mesh.node(1)]).clone();
    let workload = Workload::at(owner.site(), &container.address)?;
    workload.reset()?;
    mesh.moves(NAME, &owner.name, &next.name)?;
    println!("| downtime of a handoff of the same container | {:.0} ms | |", workload.gaps()?.max_gap_ms);

    let (mut outages, mut losses) = (Vec::new(), Vec::new());
    for run in 0..args.runs {
        // Spreads the losses over the interval between two checkpoints.
        let writing = WRITING + Duration::from_millis(5000 * run / args.runs);
        let (standby, outage, loss) = take_over(&mesh, &next, &container.address, writing)?;
        outages.push(outage);
        losses.push(loss);
        next = standby;
    }
    for (what, values) in [(OUTAGE, outages), (LOSS, losses)] {
        let Figures { p50, p99, n } = Figures::of(values);
        println!("| {what} (n = {n}) | {p50:.1} s | {p99:.1} s |");
    }
    Ok(())
}

/// Cuts the owner's power, and restores it after the takeover. Returns the new owner, and the figures of [`lose`].
fn take_over(mesh: &Mesh, owner: &Node, address: &str, writing: Duration) -> Result<(Node, f64, f64)> {
    let standby = mesh.fresh_standby(owner, NAME)?;
    let workload = Workload::at(mesh.bystander(&[owner, &standby]).site(), address)?;
    let (outage, loss) = lose(mesh, owner, &workload, writing)?;
    owner.power_on()?;
    mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    Ok((standby, outage, loss))
}

fn checkpoints(mesh: &Mesh, owner: &Node, workload: &Workload) -> Result<()> {
    let sample = || -> Result<[f64; 5]> {
        mesh.fresh_standby(owner, NAME)?;
        let metrics = owner.get("/metrics")?;
        let metric = |name: &str| -> Result<f64> {
            let line = metrics.lines().find(|line| line.starts_with(name)).with_context(|| format!("no {name}"))?;
            Ok(line.rsplit(' ').next().unwrap_or_default().parse()?)
        };
        Ok([
            metric("godwit_checkpoints_total{kind=\"stored\"}")?,
            metric("godwit_checkpoint_frozen_ms_total")?,
            metric("godwit_checkpoint_bytes_total")?,
            workload.count()?.pages_written as f64 * PAGE_BYTES,
            owner.status()?.height as f64,
        ])
    };
    // The first copy has all of the memory.
    mesh.fresh_standby(owner, NAME)?;
    let before = sample()?;
    workload.reset()?;
    sleep(WATCHED);
    let after = sample()?;
    let [count, frozen, sent, written, blocks] = std::array::from_fn(|at| after[at] - before[at]);
    let longest = workload.gaps()?.max_gap_ms;
    println!("| freeze of a checkpoint (mean of {count}) | {:.0} ms | {longest:.0} ms |", frozen / count);
    println!("| bytes sent for each byte written | {:.2} | |", sent / written);
    println!("| blocks in the ledger meanwhile | {blocks} | |");
    Ok(())
}

/// Writes the time into the workload for a while, and cuts its site's power. Returns the outage and the lost time, in seconds.
fn lose(mesh: &Mesh, owner: &Node, workload: &Workload, writing: Duration) -> Result<(f64, f64)> {
    let (before, until) = (workload.remember()?, Instant::now() + writing);
    while Instant::now() < until {
        sleep(Duration::from_millis(50));
        workload.acknowledge(now_ms())?;
    }
    let lost_at = now_ms();
    owner.power_off()?;
    while workload.answers_within(Duration::from_millis(200)).is_err() {
        ensure!(Duration::from_millis(now_ms() - lost_at) < LONG, "no answer\n{}", mesh.explain());
    }
    let outage = now_ms() - lost_at;
    workload.check(&before)?;
    let last = workload.acknowledged()?.pop().context("no write has survived")?;
    Ok((outage as f64 / 1000.0, (lost_at - last) as f64 / 1000.0))
}
