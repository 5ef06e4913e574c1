//! Times everyday commands beside the tools that a user would pick in their place, on a small input and on a large one.

mod scenes;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use godwit_tests::artifacts::{compose, godwit, run as run_command};
use godwit_tests::genesis::Settings;
use godwit_tests::{Mesh, Site, workload};
use scenes::{CLEAN, PREAMBLE, Row, SCENES, SETUP, Scene};

use crate::report::{Figures, Session};
use crate::ssh::trust_each_other;

/// Runs the script in `$1`. Prints its microseconds, and the peak memory in KiB of its largest process and of the site's daemon.
const TIMED: &str = r#"
    daemon=/proc/$(pgrep -ox godwit)
    sync; echo 5 >$daemon/clear_refs
    timed='began=${EPOCHREALTIME/./}; eval "$0" >/dev/null; echo $((${EPOCHREALTIME/./} - began))'
    BASH_ENV=$BASH_ENV /usr/bin/time -o /run/peak -f %M bash -c "$timed" "$1"
    echo $(cat /run/peak) $(sed -n 's/^VmHWM:\(.*\)kB/\1/p' $daemon/status)"#;

/// A row begins no further run after this long.
const ENOUGH: Duration = Duration::from_secs(12);

const PREAMBLE_PATH: &str = "/run/everyday.sh";

/// Options of `tests/bench.sh everyday`.
#[derive(Debug, Args)]
pub struct EverydayArgs {
    /// Measure only the rows whose name has this text; repeatable
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Take the median of at most this many runs
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// Give the inputs this percentage of their usual sizes
    #[arg(long, value_name = "PERCENT", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    sizes: u64,
}

/// One row at one size.
#[derive(Clone, Copy)]
struct Timing {
    size: u64,
    ours: Duration,
    theirs: Duration,
    /// The peak memory of the command and the site's daemon together.
    memory_mib: u64,
}

impl Timing {
    fn ratio(&self) -> f64 {
        self.ours.div_duration_f64(self.theirs)
    }
}

pub fn run(args: &EverydayArgs) -> Result<()> {
    let is_wanted = |row: &&Row| args.only.is_empty() || args.only.iter().any(|text| row.name.contains(text));
    let names = Vec::from_iter(SCENES.iter().flat_map(|scene| scene.rows).map(|row| row.name));
    ensure!(SCENES.iter().flat_map(|scene| scene.rows).any(|row| is_wanted(&row)), "the rows are {names:#?}");
    // A warm copy would spare a repeated move its transfer.
    let mesh = Mesh::joined_in_lab(&[], &[(); 2].map(|()| Settings::for_bench().with("warm_budget", 0)))?;
    let sites = [1, 2].map(|number| mesh.node(number).site());
    set_up(sites)?;
    let (mut measured, mut failed) = (Vec::new(), Vec::new());
    for scene in &SCENES {
        let rows = Vec::from_iter(scene.rows.iter().filter(is_wanted));
        if !rows.is_empty() {
            let at_size =
                |size: u64| Stage { sites, size: (size * args.sizes).div_ceil(100) }.play(scene, &rows, args.runs);
            let (small, large) = (at_size(scene.sizes[0])?, at_size(scene.sizes[1])?);
            for (row, (small, large)) in rows.into_iter().zip(small.into_iter().zip(large)) {
                match small.zip(large) {
                    Some(timings) => measured.push((scene, row, timings.into())),
                    None => failed.push(row.name),
                }
            }
        }
    }
    println!("{}\n\n{}", Session::here().line(), table(measured));
    ensure!(failed.is_empty(), "these rows have failed: {failed:?}");
    Ok(())
}

fn set_up(sites: [&Site; 2]) -> Result<()> {
    sites[0].lab().add(&["git", "rsync", "socat", "time"])?;
    sites[0].put(&std::fs::read(compose()?)?, "/usr/local/sbin/docker-compose")?;
    sites[1].put(&std::fs::read(godwit()?.with_file_name("godwit-client"))?, "/usr/bin/godwit-client")?;
    trust_each_other(sites)?;
    for site in sites {
        workload::load_image(site)?;
        site.put(PREAMBLE.as_bytes(), PREAMBLE_PATH)?;
    }
    Stage { sites, size: 0 }.shell(0, SETUP).map(drop)
}

/// The rows, with the worst ratio first.
fn table(mut measured: Vec<(&Scene, &Row, [Timing; 2])>) -> String {
    let worst = |timings: &[Timing; 2]| timings[0].ratio().max(timings[1].ratio());
    measured.sort_by(|one, other| worst(&other.2).total_cmp(&worst(&one.2)));
    let line = |(scene, row, [small, large]): &(&Scene, &Row, [Timing; 2])| {
        let cell = |its: &Timing| format!("{:.2} ({} ms)", its.ratio(), its.ours.as_millis());
        let sizes = format!("{}; {} {}", small.size, large.size, scene.unit);
        let memory = format!("{}; {} MiB", small.memory_mib, large.memory_mib);
        format!("| {} | {} | {sizes} | {} | {} | {memory} |\n", row.name, row.beside, cell(small), cell(large))
    };
    let head = "| | beside | inputs | small | large | memory |\n| --- | --- | --- | --- | --- | --- |\n";
    head.to_owned() + &String::from_iter(measured.iter().map(line))
}

/// The two sites, with inputs of one size.
struct Stage<'a> {
    sites: [&'a Site; 2],
    size: u64,
}

impl Stage<'_> {
    /// A row that fails has no timing, and the others go on.
    fn play(&self, scene: &Scene, rows: &[&Row], runs: u16) -> Result<Vec<Option<Timing>>> {
        if scene.is_limited {
            self.sites[0].lab().adjust(2, &["--rate", "1gbit"])?;
        }
        self.shell(0, scene.prepare).with_context(|| format!("prepare `{}`", rows[0].name))?;
        let time = |row: &&Row| self.compare(row, runs).inspect_err(|error| eprintln!("{}: {error:#}", row.name)).ok();
        let timings = rows.iter().map(time).collect();
        (0..2).try_for_each(|at| self.shell(at, CLEAN).map(drop))?;
        Ok(timings)
    }

    /// Runs the two commands in turn, so that a change of the machine's speed meets both.
    fn compare(&self, row: &Row, runs: u16) -> Result<Timing> {
        let (mut seconds, mut memory_kib) = ([Vec::new(), Vec::new()], 0);
        let began = Instant::now();
        for _ in (0..runs).take_while(|_| began.elapsed() < ENOUGH) {
            self.shell(0, row.before)?;
            let [(ours, memory), (theirs, _)] = [self.time(row, row.ours)?, self.time(row, row.theirs)?];
            seconds[0].push(ours.as_secs_f64());
            seconds[1].push(theirs.as_secs_f64());
            memory_kib = memory_kib.max(memory);
        }
        let [ours, theirs] = seconds.map(|all| Duration::from_secs_f64(Figures::of(all).p50));
        eprintln!("{} at {}: {ours:.0?} beside {theirs:.0?}", row.name, self.size);
        Ok(Timing { size: self.size, ours, theirs, memory_mib: memory_kib >> 10 })
    }

    fn time(&self, row: &Row, script: &str) -> Result<(Duration, u64)> {
        let at = usize::from(row.is_remote);
        let said = self.bash(at, &[TIMED, "-", script])?;
        let numbers = said.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        let [micros, command, daemon] = numbers[..] else { anyhow::bail!("no figures in `{said}`") };
        Ok((Duration::from_micros(micros), command + daemon))
    }

    fn shell(&self, at: usize, script: &str) -> Result<String> {
        self.bash(at, &[script])
    }

    fn bash(&self, at: usize, arguments: &[&str]) -> Result<String> {
        let (size, other) = (format!("n={}", self.size), format!("other={}", self.sites[1 - at].address()));
        let variables = [size, other, format!("workload={}", workload::IMAGE), format!("BASH_ENV={PREAMBLE_PATH}")];
        run_command(self.sites[at].command("env").args(variables).args(["bash", "-c"]).args(arguments))
    }
}
