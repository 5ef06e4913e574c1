//! Compares containers with a baseline to containers without: downtime, throughput, and the time to start processes.
//!
//! Each row deploys the same container twice and measures the two in turns, because a shared machine's speed drifts.

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use godwit_tests::Mesh;
use godwit_tests::application::cases::GO;
use godwit_tests::application::known::{NGINX, POSTGRESQL, REDIS};
use godwit_tests::application::{self, Application, Recipe, at_work};
use godwit_tests::artifacts;
use godwit_tests::baseline::{LEVEL, has_faulting};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;

use crate::handoff::{released, remove};
use crate::report::{Figures, Session};

/// The names and baselines of a row's containers.
const PAIR: [(&str, &str); 2] = [("without", "host"), ("with", LEVEL)];

/// The site through which clients reach a container that moves.
const GATEWAY: usize = 4;

/// Runs 100 pipelines, and prints the microseconds that this took.
const FORKS: &str = "start=${EPOCHREALTIME/./}; for n in {1..100}; do x=$(echo $n | cat | wc -c); done; \
                     echo $((${EPOCHREALTIME/./} - start))";

/// Options of `tests/bench.sh baseline`.
#[derive(Debug, Args)]
pub struct BaselineArgs {
    /// Move each container this many times; the other rows take twice as many samples
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// Measure only this row; may be given again
    #[arg(long, value_name = "ROW")]
    only: Vec<Row>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Row {
    Base,
    Postgresql,
    Redis,
    Nginx,
    Go,
    Forks,
}

impl Row {
    fn title_and_aim(self) -> (&'static str, &'static str) {
        match self {
            Self::Base => ("downtime at 256 MB, idle, ms", "at most 1.15"),
            Self::Postgresql => ("downtime of PostgreSQL under pgbench, ms", "at most 1.15"),
            Self::Redis => ("Redis, requests/s", "at least 0.97"),
            Self::Nginx => ("nginx, requests/s", "at least 0.97"),
            Self::Go => ("Go HTTP server, requests/s", "at least 0.97"),
            Self::Forks => ("a shell script of 100 pipelines, ms", "at most 1.5"),
        }
    }

    fn measure(self, mesh: &Mesh, runs: usize) -> Result<[Figures; 2]> {
        match self {
            Self::Base => base_downtime(mesh, runs),
            Self::Postgresql => postgresql_downtime(mesh, runs),
            Self::Redis => in_place(mesh, &REDIS, runs, redis_rate),
            Self::Nginx => in_place(mesh, &NGINX, runs, |nginx| http_rate(mesh, nginx, 80)),
            Self::Go => in_place(mesh, &GO, runs, |go| http_rate(mesh, go, 8000)),
            // Any idle container with bash would do.
            Self::Forks => in_place(mesh, &REDIS, runs, |idle| forks_ms(mesh, idle)),
        }
    }
}

pub fn run(args: &BaselineArgs) -> Result<()> {
    ensure!(
        has_faulting(),
        "this benchmark needs real CPUID faulting: `cpuid_fault` in /proc/cpuinfo, and no GODWIT_TEST_IMITATE_FAULTING"
    );
    println!("{}\n", Session::here().line());
    let mesh = Mesh::in_lab(4, &["--rate", "1gbit"], &Settings::for_bench().with("warm_budget", 0))?;
    let rows = if args.only.is_empty() { Row::value_variants() } else { args.only.as_slice() };
    println!("| median | without a baseline | with {LEVEL} | ratio | aim |\n| --- | --- | --- | --- | --- |");
    for row in rows {
        let (title, aim) = row.title_and_aim();
        let [without, with] = row.measure(&mesh, usize::from(args.runs)).context(title)?;
        mesh.has_baseline(PAIR[1].0)?;
        let ratio = with.p50 / without.p50;
        println!("| {title} (n = {}) | {:.0} | {:.0} | {ratio:.2} | {aim} |", with.n, without.p50, with.p50);
        remove(&mesh, &PAIR.map(|(name, _)| name))?;
    }
    Ok(())
}

/// Samples both containers in each round, and alternates which is first. `sample` gets the round's number.
fn interleaved<T>(pair: &[T; 2], rounds: usize, sample: impl Fn(&T, usize) -> Result<f64>) -> Result<[Figures; 2]> {
    let mut samples = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for index in [round % 2, 1 - round % 2] {
            samples[index].push(sample(&pair[index], round)?);
        }
    }
    eprintln!("bench: samples without and with a baseline: {samples:.0?}");
    Ok(samples.map(Figures::of))
}

/// The source and the target of a round's moves.
fn direction(round: usize) -> (&'static str, &'static str) {
    [("s1", "s2"), ("s2", "s1")][round % 2]
}

/// The longest pause that the workload itself sees in a move.
fn base_downtime(mesh: &Mesh, runs: usize) -> Result<[Figures; 2]> {
    let [without, with] = PAIR.map(|(name, baseline)| {
        let load = Load { shared_mb: 0, ..Load::new(name, 256) }.with("--baseline", baseline);
        mesh.deploy(mesh.node(1), mesh.node(GATEWAY), &load)
    });
    interleaved(&[without?, with?], runs, |(container, workload), round| {
        let (from, to) = direction(round);
        workload.reset()?;
        mesh.moves_and_settles(&container.name, from, to)?;
        Ok(workload.gaps()?.max_gap_ms)
    })
}

/// The downtime in the move's timeline. Only the container that moves is under load.
fn postgresql_downtime(mesh: &Mesh, runs: usize) -> Result<[Figures; 2]> {
    interleaved(&deploy_pair(mesh, GATEWAY, &POSTGRESQL)?, runs, |postgresql, round| {
        let (from, to) = direction(round);
        let load = postgresql.load()?.context("pgbench")?;
        let writer = postgresql.write()?;
        at_work(mesh, &[&writer])?;
        let offer = mesh.moves(&postgresql.container.name, from, to)?;
        let spans_ms = released(mesh, mesh.named(from)?, &offer)?.downtime_ms.context("a timeline without downtime")?;
        load.finish()?;
        // The next round's writer begins at 1 again.
        writer.finish()?.client.ask("TRUNCATE acknowledged; SELECT 1;")?;
        Ok(f64::from(u32::try_from(spans_ms.values().sum::<u64>())?))
    })
}

/// Samples containers that stay at s1, which their clients reach directly.
fn in_place(
    mesh: &Mesh,
    recipe: &'static Recipe,
    runs: usize,
    sample: impl Fn(&Application) -> Result<f64>,
) -> Result<[Figures; 2]> {
    interleaved(&deploy_pair(mesh, 1, recipe)?, 2 * runs, |application, _| sample(application))
}

/// Deploys both containers at s1, without a CPU limit: throttling would blur the difference.
fn deploy_pair(mesh: &Mesh, gateway: usize, recipe: &'static Recipe) -> Result<[Application; 2]> {
    application::import(mesh.node(1), recipe)?;
    let [without, with] = PAIR.map(|(name, baseline)| -> Result<Application> {
        mesh.node(1).say(&[
            "deploy",
            "--name",
            name,
            "--memory",
            recipe.memory,
            "--baseline",
            baseline,
            recipe.name,
        ])?;
        Application::find(mesh, mesh.node(gateway), recipe, name)
    });
    Ok([without?, with?])
}

/// Only reads, so that the disk does not count.
fn redis_rate(redis: &Application) -> Result<f64> {
    let benchmark = ["redis-benchmark", "-h", redis.address(), "-c", "16", "-n", "30000", "-t", "get", "--csv"];
    figure_after(&artifacts::run(&mut redis.client(&benchmark))?, "\"GET\",\"")
}

/// Runs wrk, which is in the root file system of nginx.
fn http_rate(mesh: &Mesh, server: &Application, port: u16) -> Result<f64> {
    let url = format!("http://{}:{port}/", server.address());
    let mut wrk = mesh.node(1).site().lab().backbone("chroot");
    wrk.arg(application::root(NGINX.name)?).args(["wrk", "-t", "1", "-c", "16", "-d", "1s", &url]);
    let report = artifacts::run(&mut wrk)?;
    ensure!(NGINX.loading.as_ref().is_some_and(|wrk| (wrk.is_clean)(&report)), "requests have failed: {report}");
    figure_after(&report, "Requests/sec:")
}

fn forks_ms(mesh: &Mesh, application: &Application) -> Result<f64> {
    let printed = mesh.node(1).show(&["exec", &application.container.name, "bash", "-c", FORKS])?;
    Ok(printed.trim().parse::<f64>().with_context(|| format!("the script printed {printed}"))? / 1000.0)
}

/// The decimal number that follows a label in a tool's report.
fn figure_after(report: &str, label: &str) -> Result<f64> {
    let figure = report.split_once(label).and_then(|(_, rest)| rest.split(['"', '\n']).next());
    figure.and_then(|figure| figure.trim().parse().ok()).with_context(|| format!("no figure after {label} in {report}"))
}
