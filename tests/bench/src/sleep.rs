//! Times the waking of sleepers, at their site and at their vehicle's next one, and measures the memory that they still take.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::sleep::Kept;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::view::Count;
use godwit_tests::wait::LONG;
use godwit_tests::workload::IMAGE;

use crate::report::Session;

/// The memory of the vehicle's container in MiB, and the link's time for it.
const FOLLOWER: (u64, Duration) = (64, Duration::from_millis(537));

/// Prints the KiB of anonymous memory of each of a site's processes, and of its files in memory, each with a name.
const MEMORY: &str = r#"for process in /proc/[0-9]*; do
    awk -v name="$(cat $process/comm)" '/^Pss_Anon:/ { print $2 "\t" name }' $process/smaps_rollup || true
done 2>/dev/null; du -skx /run"#;

/// Lets the work that follows a move or a sleep end.
const REST: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct SleepArgs {
    /// The wakings of each kind
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// The sleepers whose memory is measured
    #[arg(long, default_value_t = 200)]
    sleepers: u32,
}

pub fn run(args: &SleepArgs) -> Result<()> {
    println!("{}\n", Session::here().line());
    let settings = Settings::for_bench().with("overload_ms", 3_600_000).with("log", "info,godwit=debug");
    let mesh = Mesh::joined_in_lab(&["--rate", "1gbit"], &[settings.clone(), settings])?;
    wake_here(&mesh, args.runs)?;
    wake_elsewhere(&mesh, args.runs)?;
    if args.sleepers > 0 { weigh(&mesh, args.sleepers) } else { Ok(()) }
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// The numbers of the source and the target of each run.
fn back_and_forth(runs: u8) -> impl Iterator<Item = (u8, u8)> {
    [(1, 2), (2, 1)].into_iter().cycle().take(runs.into())
}

fn wake_here(mesh: &Mesh, runs: u8) -> Result<()> {
    let first = mesh.node(1);
    let (container, workload) = mesh.deploy(first, first, &Load::new("large", 256))?;
    let (mut kept, mut downtimes, mut wakings) =
        (mesh.node(2).keep_connection(&container.address)?, Vec::new(), Vec::new());
    for (from, to) in back_and_forth(runs) {
        first.say(&["wake", "large"])?;
        workload.reset()?;
        mesh.moves_and_settles("large", &format!("s{from}"), &format!("s{to}"))?;
        downtimes.push(Duration::from_secs_f64(workload.gaps()?.max_gap_ms / 1000.0));
        first.say(&["sleep", "large"])?;
        thread::sleep(REST);
        let began = Instant::now();
        kept.ask::<Count>("GET /")?;
        wakings.push(began.elapsed());
    }
    let (waking, downtime) = (median(wakings), median(downtimes));
    let ratio = waking.div_duration_f64(downtime);
    println!(
        "A ready sleeper of 256 MiB answers after {waking:.0?}: {ratio:.1} downtimes of {downtime:.0?}; the aim is 1."
    );
    first.say(&["rm", "--force", "large"]).map(drop)
}

fn wake_elsewhere(mesh: &Mesh, runs: u8) -> Result<()> {
    let (first, car, (memory, link)) = (mesh.node(1), Vehicle::enroll(mesh, "car")?, FOLLOWER);
    car.start_client()?;
    let load = Load::new("own", memory).with("--client", &car.id).with("--sleep-after", "2s");
    let (address, mut times) = (mesh.deploy(first, first, &load)?.0.address.parse()?, Vec::new());
    car.sees("s1", "own", "s1")?;
    let mut kept = car.open(|| Kept::connect(address))?;
    for (from, to) in back_and_forth(runs) {
        mesh.until("its site reports the last waking", LONG, |_| {
            ensure!(mesh.node(from.into()).line("own")?["asleep"] == false, "it is listed as asleep");
            Ok(())
        })?;
        car.lose_coverage()?;
        mesh.sleeps_at(mesh.node(from.into()), "own")?;
        thread::sleep(REST);
        let attached = UNIX_EPOCH + Duration::from_micros(car.appear_at(to)?.attached_us);
        kept.ask::<Count>("GET /")?;
        times.push(attached.elapsed()?);
        ensure!(mesh.node(to.into()).container("own")?.local, "it has woken at its former site");
    }
    let time = median(times);
    let beyond = time.saturating_sub(link);
    println!(
        "One of {memory} MiB answers at another site after {time:.1?}: {beyond:.1?} beyond the link's time; the aim is 1 s."
    );
    first.say(&["rm", "--force", "own"]).map(drop)
}

fn weigh(mesh: &Mesh, sleepers: u32) -> Result<()> {
    let node = mesh.node(1);
    // A new daemon holds none of the memory that the moves and checkpoints have used.
    let memory = || -> Result<BTreeMap<String, f64>> {
        node.stop()?;
        node.start()?;
        thread::sleep(10 * REST);
        let mut mib = BTreeMap::new();
        for (kib, name) in node.site().shell(MEMORY)?.lines().filter_map(|line| line.split_once('\t')) {
            *mib.entry(name.to_owned()).or_default() += kib.parse::<f64>().context("measure the memory")? / 1024.0;
        }
        Ok(mib)
    };
    let before = memory()?;
    for name in (1..=sleepers).map(|number| format!("small-{number}")) {
        node.say(&["deploy", IMAGE, "--name", &name, "--", "record"])?;
        node.say(&["sleep", &name])?;
    }
    let mut parts = memory()?;
    parts.iter_mut().for_each(|(name, mib)| *mib = (*mib - before.get(name).unwrap_or(&0.0)) / f64::from(sleepers));
    let each: f64 = parts.values().sum();
    println!("Each of {sleepers} sleepers takes {each:.2} MiB of its site's memory; the aim is 0.2.");
    parts.iter().filter(|(_, mib)| mib.abs() >= 0.005).for_each(|(name, mib)| println!("  {name}: {mib:.2}"));
    Ok(())
}
