//! Frees the volumes that the ledger shows as unused, and that a container in the engine still holds.
//!
//! The ledger retires a container, or keeps a revision, before the engine gives up the volumes; and a new container adopts them
//! before it is registered. A successor that came in between, or after a crash there, would find no volume.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_config::storage::layout::ENGINE;
use godwit_containers::containers::{UpdateJournal, UpdateOps};
use godwit_containers::{Deploy, Error, ErrorKind};
use godwit_options::{RunOptions, is_unnamed_of};
use godwit_os::deadline::scaled;
use godwit_protocol::{ContainerId, Hash};
use parking_lot::Mutex;

use super::Lifecycle;
use super::reconcile::{POLL, Progress, SOON};
use crate::activity::Request;
use crate::loop_core::Completion;
use crate::problem::engine;

/// The longest wait for the ledger's word on a container, or for the end of an update.
const DOUBT_WAIT: Duration = SOON.saturating_add(Duration::from_secs(15));

/// The volumes that deployments and updates are taking, each with its scope.
pub(super) type VolumeLocks = Arc<Mutex<BTreeSet<(Hash, String)>>>;

/// Keeps other deployments and updates from some volumes until it is dropped.
pub struct VolumeLock(VolumeLocks, BTreeSet<(Hash, String)>);

impl Drop for VolumeLock {
    fn drop(&mut self) {
        self.0.lock().retain(|volume| !self.1.contains(volume));
    }
}

/// The names of a container's lasting volumes. Its prefix stands for those without a name.
pub fn lasting_names(options: &RunOptions) -> Vec<String> {
    options.named_volumes.keys().chain(&options.volume_prefix).cloned().collect()
}

/// A container that may have volumes which the ledger does not give it.
struct Holder {
    container: ContainerId,
    /// None if it is not in the engine. It may have staged volumes then.
    deploy: Option<Deploy>,
    /// Whether it is the revision that an update has replaced.
    is_replaced: bool,
}

impl Holder {
    /// Scopes are not compared, because a replaced operator key changes them.
    fn has_any(&self, names: &[String]) -> bool {
        let is_wanted = |held: &String| names.iter().any(|name| name == held || is_unnamed_of(held, name));
        self.deploy.as_ref().is_none_or(|deploy| lasting_names(&deploy.options).iter().any(is_wanted))
    }

    fn refusal(&self) -> ApiProblem {
        let name = self.deploy.as_ref().map_or_else(|| self.container.short(), |deploy| deploy.name.clone());
        let change = if self.is_replaced { "update" } else { "deployment or removal" };
        ApiProblem::new(Kind::Conflict, format!("the unfinished {change} of {name} still holds a volume")).remedy(
            "the data is safe; try again when `godwit health` shows that the site has its engine and the ledger",
        )
    }
}

impl Lifecycle {
    /// Waits for the other deployments and updates that take these volumes, and then frees them.
    pub async fn lock_volumes(&self, scope: Hash, names: &[String]) -> Result<VolumeLock, ApiProblem> {
        loop {
            if let Some(lock) = self.try_lock_volumes(scope, names) {
                return self.free_volumes(names).await.map(|()| lock);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Locks volumes unless another task has one of them, by its name or its prefix.
    pub fn try_lock_volumes(&self, scope: Hash, names: &[String]) -> Option<VolumeLock> {
        let mut locked = self.volume_locks.lock();
        let overlaps = |held: &String| {
            names.iter().any(|name| name == held || is_unnamed_of(held, name) || is_unnamed_of(name, held))
        };
        if locked.iter().any(|(its, held)| *its == scope && overlaps(held)) {
            return None;
        }
        let wanted: BTreeSet<_> = names.iter().map(|name| (scope, name.clone())).collect();
        locked.extend(wanted.iter().cloned());
        Some(VolumeLock(Arc::clone(&self.volume_locks), wanted))
    }

    /// Awaits or finishes each removal, interrupted deployment and ended update that holds one of these volumes.
    pub async fn free_volumes(&self, names: &[String]) -> Result<(), ApiProblem> {
        if names.is_empty() {
            return Ok(());
        }
        self.finish_holders(|holder| holder.has_any(names)).await
    }

    /// Awaits or finishes the removal of each container that the ledger has retired, and of each replaced revision.
    pub async fn finish_removals(&self) -> Result<(), ApiProblem> {
        let removals = self.unsettled().removals;
        self.finish_holders(|holder| holder.is_replaced || removals.has(&holder.container)).await
    }

    /// The named volumes of a scope that are on their way from a container to being kept. Waits for none of them.
    pub async fn held_volumes(&self, scope: Hash) -> Result<Vec<String>, ApiProblem> {
        let deploys = self.holders().await?.into_iter().filter_map(|holder| holder.deploy);
        let own = deploys.filter(|deploy| deploy.volume_scope == Some(scope));
        let mut names: Vec<String> = own.flat_map(|deploy| deploy.options.named_volumes.into_keys()).collect();
        let state = self.context.ledger.borrow().clone();
        names.retain(|name| state.volumes_in_use(scope).all(|(used, _)| used != *name));
        Ok(names)
    }

    async fn finish_holders(&self, matters: impl Fn(&Holder) -> bool) -> Result<(), ApiProblem> {
        let until = Instant::now() + scaled(DOUBT_WAIT);
        while let Some(holder) = self.holders().await?.into_iter().find(&matters) {
            let is_cut_off = self.event_loop.core(|core| core.check_awake().map(|()| core.is_cut_off())).await??;
            let progress = if holder.is_replaced {
                Progress::InDoubt
            } else {
                // In a task, because a caller that disconnects must not interrupt it.
                Completion::spawn(acting::scope(None, self.unsettled().finish(holder.container))).wait().await?
            };
            match progress {
                Progress::Done => {}
                Progress::InDoubt if Instant::now() > until || is_cut_off && !holder.is_replaced => {
                    return Err(holder.refusal());
                }
                Progress::InDoubt => tokio::time::sleep(POLL * 5).await,
            }
        }
        Ok(())
    }

    async fn holders(&self) -> Result<Vec<Holder>, ApiProblem> {
        let state = self.event_loop.core(|core| core.ledger.state().clone()).await?;
        let (unsettled, mut holders) = (self.unsettled(), Vec::new());
        for container in unsettled.marks.all().into_iter().filter(|id| state.container(id).is_none()) {
            let is_removal = unsettled.removals.has(&container);
            // A deployment that is under way has its `VolumeLock`.
            if !is_removal && !self.context.allows(&container, Request::Reconcile) {
                continue;
            }
            let deploy = match self.context.runtime.stored_spec(container).await {
                Ok(spec) => Some(spec.deploy),
                Err(Error { cause: ErrorKind::Absent, .. }) if is_removal => None,
                Err(Error { cause: ErrorKind::Absent | ErrorKind::Spec(_), .. }) => continue,
                Err(error) => return Err(engine(error)),
            };
            holders.push(Holder { container, deploy, is_replaced: false });
        }
        let directory = self.context.config.data_dir.join(ENGINE);
        for container in UpdateJournal::all(&directory).into_iter().filter(|id| state.trial(id).is_none()) {
            let entry = UpdateJournal::of(&directory, container).read().map_err(|error| ApiProblem::failed(&error))?;
            if let Some(spec) = entry.and_then(|entry| entry.replaced()) {
                holders.push(Holder { container, deploy: Some(spec.deploy), is_replaced: true });
            }
        }
        Ok(holders)
    }
}
