//! Learns each task's work from its runs, in a file beside the application's.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use godwit_file::WriteOptions;
use parking_lot::Mutex;

use super::application::Task;

/// The runs of a task whose median counts. It follows a change after half as many, and ignores a service's cold start.
const REMEMBERED: usize = 9;

/// The work in each task's last runs, in ms at speed 1, the newest last.
#[derive(Debug, Default)]
pub(super) struct LearntWork {
    file: PathBuf,
    runs: Mutex<BTreeMap<String, Vec<f64>>>,
}

impl LearntWork {
    /// Reads the runs of these tasks. A missing or damaged file has none.
    pub fn of(application: &Path, tasks: &[Task]) -> Self {
        let file = application.with_extension("work.json");
        let stored = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let mut runs: BTreeMap<String, Vec<f64>> = stored.unwrap_or_default();
        runs.retain(|name, _| tasks.iter().any(|task| task.name == *name));
        Self { file, runs: runs.into() }
    }

    /// A task that has neither a run nor a `work_ms` counts as no work, so it first runs at the nearest place.
    pub fn ms(&self, task: &Task) -> f64 {
        let mut runs = self.runs.lock().get(&task.name).cloned().unwrap_or_default();
        runs.sort_by(f64::total_cmp);
        runs.get(runs.len().saturating_sub(1) / 2).map_or(task.work_ms, |ms| ms.max(0.0))
    }

    pub fn note(&self, task: &Task, work_ms: f64) {
        let mut all = self.runs.lock();
        let runs = all.entry(task.name.clone()).or_default();
        runs.push(work_ms);
        runs.drain(..runs.len().saturating_sub(REMEMBERED));
    }

    pub fn save(&self) -> anyhow::Result<()> {
        let json = serde_json::to_vec(&*self.runs.lock())?;
        godwit_file::write(&self.file, json, WriteOptions::ATOMIC.concurrent())
            .with_context(|| format!("write {}", self.file.display()))
    }
}
