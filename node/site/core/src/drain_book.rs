//! Keeps a drain's deadline and its report, for any thread.
//!
//! The deadline is in the run directory, so it outlasts the daemon and ends with the machine. The report outlasts both.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use godwit_api::view::{DrainOutcome, DrainReport};
use godwit_config::Config;
use godwit_config::storage::json;
use godwit_config::storage::layout::{DRAIN_PLAN, DRAIN_REPORT};
use godwit_options::clock::now;
use godwit_protocol::site::DrainSchedule;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::warn;

/// The terms of a drain with a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub schedule: DrainSchedule,
    /// None if the containers that stay run on until the machine shuts down.
    pub fallback: Option<Fallback>,
    pub cause: Cause,
}

/// The reason for a drain with a deadline. Of two causes the later in this list prevails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// `godwit reboot`, which outwaits a cut or a site that accepts nothing.
    Reboot,
    Command,
    /// The machine waits, so the moves end as soon as none can begin.
    Shutdown,
}

/// What happens to a container that has not moved in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fallback {
    /// It sleeps if it can, and is stopped otherwise.
    Sleep,
    Stop,
}

impl Plan {
    /// Combines a drain under way with a later request. The earlier deadline stays, but a reboot's never hastens a command's fallback.
    pub fn merged(self, later: Self) -> Self {
        if let (Cause::Reboot, Cause::Command) | (Cause::Command, Cause::Reboot) = (self.cause, later.cause) {
            return std::cmp::max_by_key(self, later, |plan| plan.cause);
        }
        Self {
            schedule: std::cmp::min_by_key(self.schedule, later.schedule, |schedule| schedule.fallbacks),
            fallback: later.fallback.or(self.fallback),
            cause: self.cause.max(later.cause),
        }
    }

    pub fn comes_back(&self) -> bool {
        self.fallback != Some(Fallback::Stop)
    }

    /// The fallback, once the time for moves is over.
    pub fn due_fallback(&self) -> Option<Fallback> {
        self.fallback.filter(|_| now() >= self.schedule.fallbacks)
    }
}

/// The plan of this site's drain, and the report of the last drain that had one.
pub struct DrainBook {
    plan: Mutex<Option<Plan>>,
    plan_file: PathBuf,
    pub report: Mutex<DrainReport>,
    report_file: PathBuf,
    /// Wakes the drain's keeper.
    pub changed: Arc<Notify>,
}

impl DrainBook {
    pub fn open(config: &Config) -> Self {
        let (plan_file, report_file) = (config.run_dir.join(DRAIN_PLAN), config.data_dir.join(DRAIN_REPORT));
        Self {
            plan: Mutex::new(json::read(&plan_file).ok().flatten()),
            report: Mutex::new(json::read(&report_file).ok().flatten().unwrap_or_default()),
            plan_file,
            report_file,
            changed: Arc::default(),
        }
    }

    pub fn plan(&self) -> Option<Plan> {
        *self.plan.lock()
    }

    pub fn set_plan(&self, plan: Option<Plan>) -> io::Result<()> {
        let before = self.plan();
        match &plan {
            // A full disk must not prevent the drain.
            Some(plan) => json::write(&self.plan_file, plan).unwrap_or_else(|error| {
                warn!(%error, "cannot store the drain's deadline: a restart of the daemon forgets it");
            }),
            None if self.plan_file.exists() => std::fs::remove_file(&self.plan_file)?,
            None => {}
        }
        *self.plan.lock() = plan;
        let mut report = self.report.lock();
        let outcomes = if before.is_some() { std::mem::take(&mut report.outcomes) } else { Vec::new() };
        *report = DrainReport { finished: plan.is_none() && report.finished, outcomes, ..DrainReport::default() };
        self.changed.notify_one();
        Ok(())
    }

    /// Whether the kept volumes stay for now: the machine comes back, or the containers need the link first.
    pub fn holds_volumes(&self) -> bool {
        let is_busy = || self.report.lock().outcomes.iter().any(|one| one.outcome == DrainOutcome::Pending);
        self.plan().is_some_and(|plan| plan.comes_back() || is_busy())
    }

    /// Writes the report to the disk.
    pub async fn store_report(&self) {
        let (file, report) = (self.report_file.clone(), self.report.lock().clone());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || json::write(&file, &report)).await {
            warn!(%error, "cannot store the drain's report");
        }
    }
}
