//! The chaos test: a seeded schedule overlaps moves, drains and commands with faults at five Docker sites with default settings,
//! clients record every answer, and a checker compares that history with the promises of the docs.
//!
//! Invariant: the run only records. Every verdict comes from `check`, a pure function of the history.

mod check;
mod client;
mod excerpt;
mod fleets;
mod history;
mod inject;
mod leftovers;
mod load;
mod operator;
mod orders;
mod run;
mod schedule;
mod services;
mod site;

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fmt, fs};

use anyhow::{Context, Result, ensure};

use history::History;
use orders::Order;
use schedule::Step;

/// Four validators and one member.
const SITES: usize = 5;

/// The parameters of a run. It displays as its schedule.
#[derive(Clone, Debug)]
pub struct Plan {
    seed: u64,
    minutes: u64,
    /// Whether one busy thread for each processor competes with the sites.
    pub load: bool,
    /// Whether each site's link has a delay and loses packets.
    pub lossy: bool,
}

impl Plan {
    /// A run with the competing load.
    #[must_use]
    pub fn new(seed: u64, minutes: u64) -> Self {
        Self { seed, minutes, load: true, lossy: false }
    }

    fn steps(&self) -> Vec<Step> {
        schedule::draw(self.seed, self.minutes * 60_000)
    }

    fn orders(&self) -> Vec<Order> {
        orders::draw(self.seed, self.minutes * 60_000)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}, {} min, {} load", self.seed, self.minutes, if self.load { "with" } else { "without" })?;
        self.steps().iter().try_for_each(|step| writeln!(f, "{step}"))?;
        self.orders().iter().try_for_each(|order| writeln!(f, "{order}"))
    }
}

/// Runs the plan in a new lab, and checks its history.
///
/// # Errors
/// When the lab fails, or a promise is broken. The error names the seed and the directory with the logs.
pub fn run(plan: &Plan) -> Result<()> {
    print!("{plan}");
    let (history, logs) = run::record(plan).with_context(|| format!("chaos: seed {} did not finish", plan.seed))?;
    let file = logs.join("history.json");
    fs::write(&file, serde_json::to_vec(&history)?).with_context(|| format!("write {}", file.display()))?;
    judge(&history, &logs)
}

/// Checks the history that an earlier run has written.
///
/// # Errors
/// When the file cannot be read, or a promise is broken.
pub fn check_file(file: &Path) -> Result<()> {
    let json = fs::read(file).with_context(|| format!("read {}", file.display()))?;
    let history = serde_json::from_slice(&json).with_context(|| format!("parse {}", file.display()))?;
    judge(&history, file.parent().unwrap_or(file))
}

fn judge(history: &History, logs: &Path) -> Result<()> {
    let (violations, seed) = (check::check(history), history.seed);
    print!("{}", check::summary(history));
    let described: String =
        violations.iter().map(|it| it.describe(history) + &excerpt::of(it, history, logs)).collect();
    let count = violations.len();
    // A long log may be cut, and `tests/run.sh` repeats only an error's first line.
    let brief: String =
        violations.iter().map(|it| format!("{:?} of {}: {:.120}; ", it.kind, it.subject, it.detail)).collect();
    ensure!(
        count == 0,
        "{brief}\n{described}chaos: FAILED, seed {seed}, {count} violations; logs in {}",
        logs.display()
    );
    println!("chaos: OK, seed {seed}, {} steps, {} commands", history.steps.len(), history.commands().count());
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
