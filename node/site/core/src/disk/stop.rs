//! Stops the containers of guests that are beyond their disk limit, and keeps them stopped until a user starts them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::text_causes::STOP_PREFIX;
use godwit_config::storage::layout::STOPPED;
use godwit_config::storage::markers::Markers;
use godwit_containers::containers::ContainerFiles;
use godwit_containers::migration::process::Init;
use godwit_containers::traits::StateOps;
use godwit_containers::{Error, ErrorKind, State};
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use tracing::warn;

use super::{DiskKeeper, LIMIT_REMEDY, over_limit};
use crate::activity::Activity;

/// The time between the stop signal and SIGKILL. It is short, because the container may go on writing.
const GRACE: Duration = Duration::from_millis(500);

/// The longest wait for a container to exit.
const EXIT_WAIT: Duration = Duration::from_secs(5);

/// The interval at which a container that is being stopped is looked at.
const EXIT_POLL: Duration = Duration::from_millis(20);

/// Keeps users from starting these containers until it is dropped.
pub(super) struct Stopping(Arc<DiskKeeper>, Vec<ContainerId>);

impl Drop for Stopping {
    fn drop(&mut self) {
        self.0.shared().stopping.retain(|container| !self.1.contains(container));
    }
}

impl DiskKeeper {
    /// The containers that were stopped for disk space, each with the reason and the remedy.
    pub fn stop_reasons(&self) -> Vec<(ContainerId, String)> {
        let shared = self.shared();
        shared.books.stopped.clone().into_iter().filter(|(container, _)| !shared.stopping.contains(container)).collect()
    }

    pub fn has_stopped(&self, container: &ContainerId) -> bool {
        self.shared().books.stopped.contains_key(container)
    }

    /// Lets a container run again at a user's request, unless it has had its chances to clean up.
    pub fn allow_start(self: &Arc<Self>, container: &ContainerId) -> Result<(), ApiProblem> {
        let account = self.account_of(container);
        if (account.is_some() || self.has_stopped(container)) && self.is_half_spent() {
            self.check_reserve()?;
        }
        if let Some(account) = account.filter(|_| self.limit > 0)
            && let (false, used) = self.balance(&account, |balance| (balance.may_start(), balance.used()))
        {
            return Err(over_limit(format!(
                "{}; it has grown further after each start",
                self.describe(&account, used)
            )));
        }
        let mut shared = self.shared();
        if shared.stopping.contains(container) {
            return Err(ApiProblem::new(Kind::Conflict, "the container is being stopped for disk space")
                .remedy("try again in a moment"));
        }
        if shared.books.stopped.remove(container).is_some() {
            let keeper = Arc::clone(self);
            tokio::spawn(async move { keeper.save().await });
        }
        Ok(())
    }

    /// Fails if the container was stopped for disk space. The caller holds the result until the start has ended.
    pub fn begin_start(&self, container: ContainerId) -> Result<Arc<()>, Error> {
        let mut shared = self.shared();
        if let Some(why) = shared.books.stopped.get(&container) {
            let cause = ErrorKind::Program { program: "godwit", reason: why.clone() };
            return Err(Error { operation: "start", container: Some(container), cause });
        }
        shared.starting.retain(|_, starts| Arc::strong_count(starts) > 1);
        Ok(Arc::clone(shared.starting.entry(container).or_default()))
    }

    pub(super) async fn stop(self: &Arc<Self>, containers: &[&ContainerFiles], why: &str) -> Arc<Stopping> {
        let stopping = Arc::new(Stopping(Arc::clone(self), containers.iter().map(|files| files.container).collect()));
        let advice = "`godwit start` it and delete some, or remove containers, volumes or images";
        let tasks = containers.iter().map(|&files| {
            self.shared().stopping.insert(files.container);
            self.shared()
                .books
                .stopped
                .insert(files.container, format!("{STOP_PREFIX}{why}. Its files are kept: {advice}"));
            self.parts.metrics.count_disk_stop("limit");
            self.alert(format!("{} was {STOP_PREFIX}{why}", files.name), LIMIT_REMEDY);
            // A task of its own completes the stop even if a request has caused the measurement, and is cancelled.
            let (stopping, files) = (Arc::clone(&stopping), files.clone());
            tokio::spawn(async move { stopping.0.stop_one(files).await })
        });
        join_all(tasks).await;
        stopping
    }

    async fn stop_one(self: &Arc<Self>, files: ContainerFiles) {
        let container = files.container;
        let is_starting = self.shared().starting.get(&container).is_some_and(|starts| Arc::strong_count(starts) > 1);
        let has_exited = tokio::time::timeout(scaled(EXIT_WAIT), self.end(container, files.init)).await.is_ok();
        self.blocking(move |keeper| {
            if has_exited && !is_starting && keeper.account_of(&container).is_some() {
                files.release_preallocated();
            }
            if let Err(error) = Markers(keeper.data_dir.join(STOPPED)).set(&container) {
                warn!(%container, %error, "cannot mark the container as stopped");
            }
        })
        .await;
    }

    /// Ends a container's processes. SIGKILL bypasses the engine, which may need disk space to send it.
    async fn end(&self, container: ContainerId, init: Option<Init>) {
        let (runtime, asked) = (&self.parts.runtime, Instant::now());
        let kill = async {
            while let Some(init) = init.filter(|init| Init::of(init.pid).is_ok_and(|found| found == *init)) {
                if asked.elapsed() > scaled(GRACE) || self.parts.reserve.is_needed() {
                    return init.kill();
                }
                tokio::time::sleep(EXIT_POLL).await;
            }
        };
        let claim = self.parts.claims.impose(container, Activity::Upkeep, None);
        drop(tokio::join!(claim.stop(), kill));
        while !matches!(runtime.state(container).await, Ok(State::Ended { .. } | State::Absent)) {
            tokio::time::sleep(EXIT_POLL).await;
        }
    }
}
