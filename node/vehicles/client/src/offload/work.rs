//! Learns each task's work from its runs, in a file beside the application's.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use godwit_os::file::WriteOptions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::application::{FILE_MAX, Task};
use super::choice::{Place, TaskWork};

/// The runs of a task whose median counts. It follows a change after half as many.
const REMEMBERED: usize = 9;

/// No run has this much work, in ms.
const WORK_MAX: f64 = 1e12;

/// The work in a task's last runs, in ms at speed 1, the newest last. Its command and its service may be unlike programs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Runs {
    command: Vec<f64>,
    service: Vec<f64>,
}

/// The runs of an application's tasks.
#[derive(Debug, Default)]
pub(super) struct LearntWork {
    file: PathBuf,
    runs: Mutex<BTreeMap<String, Runs>>,
    /// Why the file cannot be used. It is then left as it is.
    damage: Option<String>,
}

impl LearntWork {
    /// Reads the runs of these tasks. A missing or damaged file has none.
    pub fn of(application: &Path, tasks: &[Task]) -> Self {
        let file = application.with_extension("work.json");
        let file = file.canonicalize().unwrap_or(file);
        let (mut runs, damage) = match read(&file) {
            Ok(runs) => (runs, None),
            Err(error) => (BTreeMap::new(), Some(error.to_string())),
        };
        runs.retain(|name, _| tasks.iter().any(|task| task.name == *name));
        Self { file, runs: runs.into(), damage }
    }

    /// A task that has neither a run nor a `work_ms` counts as no work, so it first runs at the nearest place.
    pub fn of_task(&self, task: &Task) -> TaskWork {
        let runs = self.runs.lock().get(&task.name).cloned().unwrap_or_default();
        let (command, service) = (median(&runs.command), median(&runs.service));
        let command_ms = command.or(service).unwrap_or(task.work_ms);
        // A single run may have waited for the service's start.
        let most = if runs.service.len() > 1 { WORK_MAX } else { command_ms };
        TaskWork { command_ms, service_ms: service.map_or(command_ms, |ms| ms.min(most)) }
    }

    pub fn note(&self, task: &Task, place: Place<'_>, work_ms: f64) {
        let mut all = self.runs.lock();
        let runs = all.entry(task.name.clone()).or_default();
        let runs = if matches!(place, Place::Device) { &mut runs.command } else { &mut runs.service };
        runs.push(work_ms);
        runs.drain(..runs.len().saturating_sub(REMEMBERED));
    }

    pub fn save(&self) -> anyhow::Result<()> {
        let file = self.file.display();
        if let Some(damage) = &self.damage {
            anyhow::bail!("cannot use {file}: {damage}; remove it to learn anew");
        }
        let json = serde_json::to_vec(&*self.runs.lock())?;
        godwit_os::file::write(&self.file, json, WriteOptions::ATOMIC.concurrent())
            .with_context(|| format!("make the directory of {file} writable, or set `work_ms`"))
    }
}

fn read(file: &Path) -> anyhow::Result<BTreeMap<String, Runs>> {
    match file.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeMap::new()),
        found => ensure!(found.is_ok_and(|it| it.is_file() && it.len() <= FILE_MAX), "it is no file of at most 1 MiB"),
    }
    let all: BTreeMap<String, Runs> = serde_json::from_slice(&std::fs::read(file)?)?;
    let mut times = all.values().flat_map(|runs| runs.command.iter().chain(&runs.service));
    ensure!(times.all(|ms| (0.0..WORK_MAX).contains(ms)), "it has an impossible time");
    Ok(all)
}

/// The lower median.
fn median(runs: &[f64]) -> Option<f64> {
    let mut runs = runs.to_vec();
    runs.sort_by(f64::total_cmp);
    runs.get(runs.len().saturating_sub(1) / 2).copied()
}
