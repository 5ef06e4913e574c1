//! Stores each job's [`JobLog`] in `jobs/ID` of the state directory. It travels with `spec.json`, in a handoff and in a checkpoint.
//!
//! Invariant: a run is on disk before the engine starts it. No run begins while an offer is open, so the target gets them all.

mod log;

use std::fs;
use std::path::{Path, PathBuf};

use godwit_options::JobSchedule;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;
pub use log::{JobEnd, JobLog, JobRun, StopCause};
use parking_lot::Mutex;

use super::Containers;
use crate::blocking::on_thread;
use crate::config::Config;
use crate::disk::{read_at_most, read_json, write_json, write_json_synced};
use crate::engine::Container;
use crate::{Deploy, ErrorKind};

/// The log's name in the directory that travels.
const FILE: &str = "job-runs.json";

/// The most bytes of a log from another site.
const FILE_MAX: u64 = 64 << 10;

/// Held from the reading of a file until it is replaced.
static CHANGING: Mutex<()> = Mutex::new(());

/// The logs of this site's jobs.
#[derive(Clone, Copy)]
pub struct JobLogs<'a>(pub(crate) &'a Config);

impl JobLogs<'_> {
    fn file(self, container: ContainerId) -> PathBuf {
        self.0.state.join("jobs").join(container.to_string())
    }

    /// None for a container that is no job, and for a damaged log.
    pub fn get(self, container: ContainerId) -> Option<JobLog> {
        read_json(&self.file(container)).ok().flatten()
    }

    /// Changes a job's log durably. A missing or damaged log begins anew, with this schedule.
    pub async fn update(
        self,
        container: ContainerId,
        schedule: &JobSchedule,
        change: impl FnOnce(&mut JobLog) + Send + 'static,
    ) -> Result<(), ErrorKind> {
        let (file, schedule) = (self.file(container), schedule.clone());
        on_thread(move || {
            let _turn = CHANGING.lock();
            let before: Option<JobLog> = match fs::read(&file) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
                read => serde_json::from_slice(&read.map_err(ErrorKind::io("read", &file))?).ok(),
            };
            let mut log = before.clone().unwrap_or_else(|| {
                tracing::warn!(%container, "a job's earlier runs are lost: its schedule continues from now");
                JobLog::new(schedule, now())
            });
            change(&mut log);
            if Some(&log) == before.as_ref() { Ok(()) } else { write(&file, &log) }
        })
        .await
    }

    /// Writes the log of a new job. `spec_dir` has that of one that arrives, and a new revision keeps its own.
    pub(super) fn create(self, deploy: &Deploy, spec_dir: Option<&Path>) -> Result<(), ErrorKind> {
        let (Some(schedule), file) = (&deploy.options.host.schedule, self.file(deploy.container)) else {
            return Ok(());
        };
        match spec_dir.map(|dir| dir.join(FILE)).filter(|sent| sent.exists()) {
            Some(sent) => {
                let log = read_at_most(&sent, FILE_MAX).and_then(|json| Ok(serde_json::from_slice(&json)?));
                let mut log: JobLog = log.map_err(ErrorKind::io("read", &sent))?;
                // It is a time of another engine.
                log.start_before = None;
                write(&file, &log)
            }
            None if file.exists() => Ok(()),
            None => write(&file, &JobLog::new(schedule.clone(), now())),
        }
    }

    /// Adds a job's log to the directory that travels.
    pub(super) fn send(self, container: ContainerId, spec_dir: &Path) -> Result<(), ErrorKind> {
        self.get(container).map_or(Ok(()), |log| write_json(&spec_dir.join(FILE), &log))
    }

    pub(super) fn remove(self, container: ContainerId) {
        drop(fs::remove_file(self.file(container)));
    }
}

fn write(file: &Path, log: &JobLog) -> Result<(), ErrorKind> {
    file.parent().map_or(Ok(()), fs::create_dir_all).map_err(ErrorKind::io("create the directory of", file))?;
    write_json_synced(file, log)
}

impl Containers {
    /// Has the engine start a container, and logs that as a run if it is a job.
    pub(super) async fn start_in_engine(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        let Some(schedule) = found.spec().ok().and_then(|spec| spec.deploy.options.host.schedule) else {
            return self.engine.start(found).await;
        };
        let (logs, start_before) = (JobLogs(&self.config), found.started_at.clone());
        logs.update(container, &schedule, |log| log.begin(now(), start_before)).await?;
        let started = self.engine.start(found).await;
        if !started.as_ref().is_err_and(ErrorKind::is_unclear) {
            let failure = started.is_err().then(|| JobEnd::without_exit(now(), "start-failed"));
            let confirm = move |log: &mut JobLog| {
                log.start_before = None;
                failure.into_iter().for_each(|end| log.end(end));
            };
            // A start that stays unconfirmed is decided when the container has exited.
            drop(logs.update(container, &schedule, confirm).await);
        }
        started
    }
}
