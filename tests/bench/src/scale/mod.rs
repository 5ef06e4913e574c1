//! Measures what a site pays for the size of its mesh and of the state: real daemons without engines, on loopback.

mod meter;
mod start;
mod stream;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts, large};

use crate::ledger::founding::{self, WRITERS};
use crate::ledger::load::{self, Load};
use crate::ledger::words::RANGE;
use crate::ledger::writer::Writer;
use crate::report::{Figures, Session};
use meter::{Reading, wire_bytes};
use stream::{PARTIES, Stream};

const VALIDATORS: usize = 4;

/// The time in which a large mesh closes the connections of its start.
const WARM_UP: Duration = Duration::from_secs(40);

const IDLE: Duration = Duration::from_secs(60);
/// Until the summaries of an idle mesh have become rare, and its links are measured.
const SETTLING: Duration = Duration::from_secs(120);
/// For the part `idle`: until the summaries have their longest period, and that period.
const LONG_IDLE: (Duration, Duration) = (Duration::from_secs(240), Duration::from_secs(120));
const MONTH_S: f64 = 30.0 * 24.0 * 3600.0;
const STREAM: Duration = Duration::from_secs(10);

/// Handoffs a second: what two cores can carry to 64 sites, and the rate of a city.
const TRICKLE: u32 = 3;
const CITY: u32 = 130;

/// Options of `tests/bench.sh scale`.
#[derive(Debug, Args)]
pub struct ScaleArgs {
    /// Measure only this part; repeatable
    #[arg(long, value_name = "PART")]
    only: Vec<Part>,
    /// The sizes of the meshes
    #[arg(long, value_delimiter = ',', default_values_t = [8, 32, 64], value_parser = clap::value_parser!(u8).range(5..=200))]
    sites: Vec<u8>,
    /// The size of the idle mesh
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u8).range(5..=200))]
    idle_sites: u8,
    /// The length of the ledger whose start is timed
    #[arg(long, default_value_t = 1_000_000)]
    blocks: u64,
    /// The sizes of the state
    #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000, 50_000], value_parser = clap::value_parser!(u32).range(100..=60_000))]
    containers: Vec<u32>,
    /// The sites of the simulated city
    #[arg(long, default_value_t = 1_000)]
    city_sites: u16,
    /// Another build of godwit, whose throughput is measured too
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Sites,
    Idle,
    Start,
    Containers,
    Following,
    Throughput,
    City,
}

pub fn run(args: &ScaleArgs) -> Result<()> {
    println!("{}", Session::here().line());
    let dir = artifacts::scratch("bench-scale")?;
    let runtime = tokio::runtime::Runtime::new().context("start a runtime")?;
    for part in Part::value_variants().iter().filter(|part| args.only.is_empty() || args.only.contains(part)) {
        println!();
        match part {
            Part::Sites => runtime.block_on(sites(&dir, &args.sites))?,
            Part::Idle => idle(&dir.join("idle"), args.idle_sites)?,
            Part::Start => start::measure(&dir.join("start"), args.blocks)?,
            Part::Containers => runtime.block_on(containers(&dir.join("containers"), &args.containers))?,
            Part::Following => runtime.block_on(following(&dir.join("following")))?,
            Part::Throughput => runtime.block_on(throughput(&dir, args.baseline.as_deref()))?,
            Part::City => city(args.city_sites)?,
        }
    }
    // Kept when something failed.
    let _ = godwit_os::disk::remove_tree(&dir);
    Ok(())
}

fn print_header(columns: &[&str]) {
    println!("| {} |\n|{}", columns.join(" | "), " --- |".repeat(columns.len()));
}

/// A mesh that runs, and its members that are only keys.
struct Started {
    mesh: Mesh,
    keys: Vec<ed25519_dalek::SigningKey>,
}

impl Started {
    fn new(dir: &Path, validators: usize, sites: usize, writers: u8, baseline: Option<&Path>) -> Result<Self> {
        let (keys, guests) = founding::writers(writers)?;
        // The last release has rules 5.
        let rules: &[&str] = if baseline.is_some() { &["--rules", "5"] } else { &[] };
        let mut mesh = large::found(dir, validators, sites, &guests, &[&["--network", RANGE], rules].concat())?;
        for (number, node) in (1..).zip(&mut mesh.nodes) {
            // Sites of 0.4.0 on one network probe their direct routes, and on loopback every site would answer each probe.
            node.run_with(Settings::default().with("address", format!("198.51.100.{number}")).flags());
            let in_its_place = |program: &Path| {
                ["sh", "-c", r#"shift; exec "$0" "$@""#, &program.to_string_lossy()].map(str::to_owned)
            };
            node.wrapper = baseline.into_iter().flat_map(in_its_place).collect();
            node.start()?;
        }
        mesh.until("every site hears all others", LONG, |mesh| large::hear_each_other(&mesh.nodes))?;
        Ok(Self { mesh, keys })
    }

    async fn writer(&self) -> Result<Writer> {
        let genesis =
            godwit_config::storage::genesis::load(self.mesh.node(1).genesis().as_ref()).context("read the genesis")?;
        let mut writer = Writer::connect(&genesis, self.keys.clone()).await?;
        if godwit_ledger::state::State::founded(&genesis).neighbourhood_bound().is_some() {
            writer.subscribe();
        }
        Ok(writer)
    }

    async fn end(self, writer: Writer) -> Result<()> {
        writer.close().await;
        self.mesh.nodes.iter().try_for_each(Node::kill)
    }
}

/// The mean payload of a simulated member in bytes per second, and its connections.
fn simulated(sites: u16, rate: u32, seconds: u32) -> Result<(f64, f64)> {
    let mut command = Command::new(std::env::current_exe().context("find this program")?.with_file_name("godwit-sim"));
    command.args([
        "traffic",
        "--json",
        &format!("--sites={sites}"),
        &format!("--handoffs-per-second={rate}"),
        &format!("--seconds={seconds}"),
    ]);
    let traffic: serde_json::Value =
        serde_json::from_str(&artifacts::run(&mut command)?).context("read the simulator's counts")?;
    let member =
        |name: &str| traffic["member"][name].as_f64().with_context(|| format!("the simulator did not count {name}"));
    Ok((member("bytes_per_second")?, member("connections")?))
}

async fn sites(dir: &Path, sizes: &[u8]) -> Result<()> {
    print_header(&[
        "sites",
        "handoffs/s",
        "on the wire, KB/s",
        "payload, KB/s",
        "simulated",
        "connections",
        "simulated",
        "CPU, % of a core",
        "memory, MB",
    ]);
    for &size in sizes {
        let started = Started::new(&dir.join(format!("sites-{size}")), VALIDATORS, size.into(), PARTIES, None)?;
        let members = &started.mesh.nodes[VALIDATORS..];
        let mut stream = Stream::new(started.writer().await?).await;
        stream.register(0..100).await?;
        tokio::time::sleep(SETTLING).await;
        let mut rows = Vec::new();
        for rate in [0, TRICKLE] {
            let (before, wire) = (Reading::of(members)?, wire_bytes()?);
            match rate {
                0 => tokio::time::sleep(IDLE).await,
                _ => drop(stream.run(rate, STREAM).await.map_err(|why| started.mesh.explained(why))?),
            }
            let wire = (wire_bytes()? - wire) as f64 / f64::from(size);
            rows.push((rate, wire, before.since(members)?));
        }
        started.end(stream.writer).await?;
        for (rate, wire, used) in rows {
            let (payload, connections) = simulated(size.into(), rate, 30)?;
            println!(
                "| {size} | {rate} | {:.1} | {:.1} | {:.1} | {:.0} | {connections:.0} | {:.2} | {:.0} |",
                wire / used.seconds / 1e3,
                used.payload_per_second() / 1e3,
                payload / 1e3,
                used.connections,
                used.percent_of_a_core(),
                used.resident_mb
            );
        }
    }
    Ok(())
}

/// A mesh in which all members run, and nothing happens.
fn idle(dir: &Path, size: u8) -> Result<()> {
    let Started { mesh, .. } = Started::new(dir, VALIDATORS, size.into(), 0, None)?;
    let members = &mesh.nodes[VALIDATORS..];
    std::thread::sleep(LONG_IDLE.0);
    let (before, wire) = (Reading::of(members)?, wire_bytes()?);
    std::thread::sleep(LONG_IDLE.1);
    // Each byte on the interface is sent by one site, and received by another.
    let wire = 2.0 * (wire_bytes()? - wire) as f64 / f64::from(size);
    let used = before.since(members)?;
    let rate = wire / used.seconds;
    print_header(&[
        "idle sites",
        "sent and received, KB/s",
        "GB a month",
        "connections",
        "CPU, % of a core",
        "memory, MB",
    ]);
    println!(
        "| {size} | {:.1} | {:.1} | {:.0} | {:.2} | {:.0} |",
        rate / 1e3,
        rate * MONTH_S / 1e9,
        used.connections,
        used.percent_of_a_core(),
        used.resident_mb
    );
    mesh.nodes.iter().try_for_each(Node::kill)
}

async fn containers(dir: &Path, sizes: &[u32]) -> Result<()> {
    print_header(&[
        "containers",
        "CPU for a record, µs",
        "operations for a record",
        "records in a block",
        "idle CPU, % of a core",
        "memory, MB",
    ]);
    let started = Started::new(dir, 1, 1, WRITERS, None)?;
    let (mut stream, mut registered, nodes) = (Stream::new(started.writer().await?).await, 0, &started.mesh.nodes);
    for &size in sizes {
        stream.register(registered..size).await.map_err(|why| started.mesh.explained(why))?;
        registered = registered.max(size);
        let before = Reading::of(nodes)?;
        let committed = stream.run(CITY, STREAM).await.map_err(|why| started.mesh.explained(why))?;
        let (used, records) = (before.since(nodes)?, f64::from(committed.records));
        let before = Reading::of(nodes)?;
        tokio::time::sleep(STREAM).await;
        println!(
            "| {size} | {:.0} | {:.0} | {:.1} | {:.1} | {:.0} |",
            used.busy_ms * 1e3 / records,
            used.operations / records,
            records / f64::from(committed.blocks),
            before.since(nodes)?.percent_of_a_core(),
            used.resident_mb
        );
    }
    started.end(stream.writer).await
}

/// A city's handoffs in a large mesh of which few sites run, so that the cores suffice.
async fn following(dir: &Path) -> Result<()> {
    let started = Started::new(dir, VALIDATORS, VALIDATORS + 2, 2 * WRITERS, None)?;
    let mut stream = Stream::new(started.writer().await?).await;
    stream.register(0..10_000).await.map_err(|why| started.mesh.explained(why))?;
    // The members pass over the feeders that do not run.
    tokio::time::sleep(WARM_UP * 2 / 3).await;
    started.mesh.until("the members have the containers", LONG, |mesh| large::agree(&mesh.nodes))?;
    let groups = <[&[Node]; 2]>::from(started.mesh.nodes.split_at(VALIDATORS));
    let before = [Reading::of(groups[0])?, Reading::of(groups[1])?];
    let committed = stream.run(CITY, STREAM * 2).await.map_err(|why| started.mesh.explained(why))?;
    let used = [before[0].since(groups[0])?, before[1].since(groups[1])?];
    let rate = format!(
        "{:.0} handoffs/s, in {:.0} blocks/s",
        f64::from(committed.handoffs) / used[0].seconds,
        f64::from(committed.blocks) / used[0].seconds
    );
    print_header(&[&rate, "CPU for a record, µs", "CPU, % of a core", "payload, KB/s"]);
    for (who, used) in ["a validator", "a member"].into_iter().zip(used) {
        let each = used.busy_ms * 1e3 / f64::from(committed.records);
        println!("| {who} | {each:.0} | {:.1} | {:.0} |", used.percent_of_a_core(), used.payload_per_second() / 1e3);
    }
    started.end(stream.writer).await
}

/// Four saturated validators. The builds take turns, so that the machine's noise meets both.
async fn throughput(dir: &Path, baseline: Option<&Path>) -> Result<()> {
    const ROUNDS: usize = 3;
    let builds: Vec<_> =
        [("this build", None)].into_iter().chain(baseline.map(|program| ("the baseline", Some(program)))).collect();
    let mut rates = vec![Vec::new(); builds.len()];
    for round in 0..ROUNDS {
        for (at, (_, program)) in builds.iter().enumerate() {
            let started =
                Started::new(&dir.join(format!("throughput-{round}-{at}")), VALIDATORS, VALIDATORS, WRITERS, *program)?;
            let mut writer = started.writer().await?;
            let load = Load { in_flight: 2_048, span: Duration::from_secs(5), most: 48_000 };
            let outcome =
                load::run(&mut writer, load, 0, || Ok(())).await.map_err(|why| started.mesh.explained(why))?;
            rates[at].push(outcome.records as f64 / outcome.seconds);
            started.end(writer).await?;
        }
    }
    print_header(&["four validators", "records/s"]);
    builds.iter().zip(rates).for_each(|((name, _), rates)| println!("| {name} | {:.0} |", Figures::of(rates).p50));
    Ok(())
}

fn city(sites: u16) -> Result<()> {
    print_header(&["simulated sites", "handoffs/s", "a member's payload, KB/s", "connections"]);
    // The simulator counts, and does not time, so its runs may share the machine.
    let runs =
        [(0, 30), (CITY, 2)].map(|(rate, span)| (rate, std::thread::spawn(move || simulated(sites, rate, span))));
    for (rate, run) in runs {
        let (payload, connections) = run.join().ok().context("the simulator's thread panicked")??;
        println!("| {sites} | {rate} | {:.1} | {connections:.0} |", payload / 1e3);
    }
    Ok(())
}
