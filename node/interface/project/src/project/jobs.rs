//! Replaces a project's jobs between their runs, and marks its one-shot services.

use std::time::{Duration, Instant};

use godwit_api::view::{ContainerState, ContainerView, Deploy, EndCause, JobView, Rollback};
use godwit_options::RunOptions;
use godwit_protocol::{Millis, Time};
use reqwest::Method;

use super::Action;
use super::plan::Step;
use crate::client::ApiClient;
use crate::compose::{Project, Service};
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

/// Shorter than the pause that a site leaves between two runs.
const POLL: Duration = Duration::from_millis(250);

/// Passes a job's due run from its old container to the new one.
pub(super) struct Handover {
    /// The longest wait for the end of a run.
    patience: Duration,
    /// The first time for which the old container has made no whole run.
    due: Option<Time>,
    /// The start of the last run that had ended before the old container was stopped.
    last_ended: Option<Time>,
}

impl Handover {
    pub const fn new(patience: Millis) -> Self {
        Self { patience: Duration::from_millis(patience.0), due: None, last_ended: None }
    }

    pub async fn await_end_of_run(&mut self, api: &ApiClient, old: &ContainerView, out: Out) -> Result<(), ApiError> {
        if !old.is_on_schedule() || old.state == ContainerState::Failed {
            return Ok(());
        }
        let open_run = |job: &JobView| job.runs.last().filter(|run| run.result.is_none()).map(|run| run.started_ms);
        let (began, mut job) = (Instant::now(), runs(api, old).await?);
        if let Some(awaited) = open_run(&job) {
            out.remark(&format!("waiting up to {} s for the run of {} to end", self.patience.as_secs(), old.name));
            while open_run(&job) == Some(awaited) && began.elapsed() < self.patience {
                tokio::time::sleep(POLL).await;
                job = runs(api, old).await?;
            }
        }
        (self.due, self.last_ended) =
            (job.next_ms, job.runs.iter().rfind(|run| run.result.is_some()).map(|run| run.started_ms));
        Ok(())
    }

    /// Finds out whether the stop of the old container has ended a run.
    pub async fn note_stopped_run(&mut self, api: &ApiClient, old: &ContainerView) -> Result<(), ApiError> {
        if self.due.is_some()
            && let Some(run) = runs(api, old).await?.runs.pop()
            && Some(run.started_ms) != self.last_ended
            && matches!(run.result, None | Some(EndCause::Stopped))
        {
            eprintln!("note: the run of {} was stopped, and begins again in its new container", old.name);
            self.due = Some(Time(0));
        }
        Ok(())
    }

    /// Gives the new container a run, if one was due before its schedule began.
    pub async fn make_up(&self, api: &ApiClient, new: &ContainerView, created: Time) {
        if new.schedule.is_some()
            && self.due.is_some_and(|due| due <= created)
            && let Err(error) =
                api.act(Method::POST, &["v1", "containers", &new.container.to_string(), "start"], &[]).await
            && !runs(api, new).await.is_ok_and(|job| job.runs.iter().any(|run| run.due_ms.is_some()))
        {
            eprintln!("warning: {0} misses a run until `godwit start {0}`: {error}", new.name);
        }
    }
}

async fn runs(api: &ApiClient, job: &ContainerView) -> Result<JobView, ApiError> {
    api.get(&["v1", "containers", &job.container.to_string(), "runs"], &[]).await
}

/// Moves the jobs that get new containers behind all other services, so that none of those waits for a run.
pub(super) fn put_recreated_last(steps: &mut [Step<'_>]) {
    steps.sort_by_key(|step| {
        step.action == Action::Recreated
            && !step.is_awaited
            && step.old.as_ref().is_some_and(|old| old.view.is_on_schedule())
            && step.wanted.options.group.as_ref().is_none_or(|group| !group.provides_network && !group.provides_ipc)
    });
}

/// Cancels an update that waits for a job's run, because the file asks for the job as it is.
pub(super) async fn cancel_waiting_update(api: &ApiClient, old: &ContainerView) -> Result<(), CliError> {
    if old.schedule.is_some() && !runs(api, old).await?.waiting_changes.is_empty() {
        api.post_empty(&["v1", "containers", &old.container.to_string(), "rollback"], &Rollback::default()).await?;
        eprintln!("note: the update that waited for the run of {} is dropped: the file does not have it", old.name);
    }
    Ok(())
}

/// Labels a service for whose completion another one waits. The label is not in the digest, so it causes no revision.
pub(super) fn mark_one_shot(project: &Project, service: &Service, wanted: &mut Deploy) {
    wanted.options.labels.extend(project.is_job(service).then(|| (RunOptions::ONE_SHOT.to_owned(), String::new())));
}
