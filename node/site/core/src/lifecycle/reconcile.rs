//! Reconciles the engine with the ledger after an interrupted deployment or removal. The two are updated one after the
//! other, and either may fail, or godwit crash, in between. The ledger is authoritative.
//!
//! Invariant: only containers that were marked here beforehand are removed. Any other container that the ledger does
//! not name may belong to a lost ledger, and may be the only copy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::ApiProblem;
use godwit_config::storage::markers::Markers;
use godwit_containers::State;
use godwit_containers::traits::ContainerRuntime;
use godwit_protocol::ContainerId;
use parking_lot::Mutex;
use tracing::warn;

use super::LifecycleHost;
use crate::activity::{Claim, Claims, Request};
use crate::loop_core::{LoopCore, LoopHandle};
use crate::problem::{engine, unsaved};

/// The delay before reconciling. By then a submitted record has committed or expired: it lives 30 s (`ledger/src/author.rs`).
pub(super) const SOON: Duration = Duration::from_secs(60);

/// The longest retry interval while the engine fails to remove a container.
const SELDOM: Duration = Duration::from_secs(3600);

/// The interval at which a task looks whether another has ended.
pub(super) const POLL: Duration = Duration::from_millis(50);

/// For each marked container, the time at which this process last failed to deploy or remove it.
pub(super) type LastFailures = Arc<Mutex<BTreeMap<ContainerId, Instant>>>;

/// The result of [`Unsettled::finish`].
pub(super) enum Progress {
    Done,
    /// The ledger may yet turn out to have the container.
    InDoubt,
}

/// The markers of unfinished deployments and removals, and the handles needed to reconcile them.
#[derive(Clone)]
pub struct Unsettled {
    pub(super) marks: Markers,
    /// The marked containers that were registered, so that no `Register` of theirs is under way.
    pub(super) removals: Markers,
    pub(super) failures: LastFailures,
    pub(super) claims: Claims,
    pub(super) runtime: Arc<dyn ContainerRuntime>,
    pub(super) event_loop: LoopHandle<LifecycleHost>,
}

impl Unsettled {
    /// Runs a deployment or removal under a marker, so that it is reconciled later if it fails or is interrupted.
    pub async fn carry_out(
        self,
        claim: &Claim,
        work: impl Future<Output = Result<(), ApiProblem>>,
    ) -> Result<(), ApiProblem> {
        let container = claim.container;
        self.marks.set(&container).map_err(unsaved)?;
        let done = work.await;
        if done.is_ok() {
            self.clear(&container);
        } else {
            self.failures.lock().insert(container, Instant::now());
            tokio::spawn(self.clone().settle(container));
        }
        done
    }

    /// Waits for the container's claim. Only other claims can hinder it, since the ledger need not have the container.
    async fn claim(&self, container: ContainerId) -> Claim {
        loop {
            match self.claims.grant(&Request::Reconcile.of(container), &[], &|_, _| false) {
                Ok(claim) => return claim,
                Err(_) => tokio::time::sleep(POLL).await,
            }
        }
    }

    fn clear(&self, container: &ContainerId) {
        self.removals.clear(container);
        self.marks.clear(container);
        self.failures.lock().remove(container);
    }

    /// Removes a marked container now, if the ledger lacks it for good: it was retired, or has never started.
    pub(super) async fn finish(self, container: ContainerId) -> Result<Progress, ApiProblem> {
        let claim = self.claim(container).await;
        if !self.marks.has(&container) {
            return Ok(Progress::Done);
        }
        let is_removal = self.removals.has(&container);
        let is_absent = move |core: &mut LoopCore| match core.is_named(&container) {
            Some(is_named) => !is_named,
            None => is_removal && core.is_cut_off() && core.ledger.state().container(&container).is_none(),
        };
        let is_final = is_removal || self.runtime.state(container).await.map_err(engine)? == State::Prepared;
        if !is_final || !self.event_loop.core(is_absent).await? {
            return Ok(Progress::InDoubt);
        }
        Self::discard(&claim).await.map_err(engine)?;
        self.clear(&container);
        Ok(Progress::Done)
    }

    /// Reconciles the markers of an earlier process, and warns of containers that the engine has and the ledger lacks.
    pub fn begin(self) {
        for container in self.marks.all() {
            tokio::spawn(self.clone().settle(container));
        }
        tokio::spawn(async move {
            tokio::time::sleep(SOON).await;
            // Skip the warnings if the engine does not answer.
            for found in self.runtime.list().await.unwrap_or_default() {
                let (container, name) = (found.spec.deploy.container, found.spec.deploy.name);
                if self.is_named(container).await == Some(false) && !self.marks.has(&container) {
                    warn!(%container, %name, "the engine has a container of this mesh that is not in the ledger; leaving it alone");
                }
            }
        });
    }

    /// Waits until the ledger is certain about a container, and removes the container from the engine if it is not registered.
    async fn settle(self, container: ContainerId) {
        let mut wait = SOON;
        loop {
            tokio::time::sleep(wait).await;
            let claim = self.claim(container).await;
            // A later failure has a task of its own.
            let is_recent = self.failures.lock().get(&container).is_some_and(|at| at.elapsed() < SOON);
            if is_recent || !self.marks.has(&container) {
                return;
            }
            match self.is_named(container).await {
                None => self.stop_if_unregistered(&claim).await,
                Some(true) => return self.clear(&container),
                Some(false) => match Self::discard(&claim).await {
                    Ok(()) => return self.clear(&container),
                    Err(error) => {
                        warn!(%container, %error, "the engine may still have a container that is not in the ledger");
                        wait = SELDOM.min(wait * 2);
                    }
                },
            }
        }
    }

    /// Stops a container that a cut-off site has not registered, because no command could reach it.
    async fn stop_if_unregistered(&self, claim: &Claim) {
        let container = claim.container;
        let is_orphan =
            move |core: &mut LoopCore| core.is_cut_off() && core.ledger.state().container(&container).is_none();
        if self.event_loop.core(is_orphan).await == Ok(true)
            && matches!(self.runtime.state(container).await, Ok(State::Running))
            && let Err(error) = claim.stop().await
        {
            warn!(%container, %error, "cannot stop a container whose deployment was interrupted");
        }
    }

    /// Not `remove`, which would route the address to this site although another container may have it by now.
    async fn discard(claim: &Claim) -> Result<(), godwit_containers::Error> {
        claim.salvage_volumes().await?;
        claim.discard(true).await
    }

    async fn is_named(&self, container: ContainerId) -> Option<bool> {
        self.event_loop.core(move |core| core.is_named(&container)).await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use godwit_api::error::Kind;
    use godwit_config::storage::layout::UNSETTLED;

    use super::*;

    #[tokio::test]
    async fn what_broke_off_is_known_to_the_next_life_and_what_was_done_is_not() {
        let root = tempfile::tempdir().unwrap();
        let runtime = crate::activity::tests::absent_engine(root.path());
        let marks = Markers(root.path().join(UNSETTLED));
        let unsettled = Unsettled {
            marks,
            removals: Markers(root.path().join("removals")),
            failures: Arc::default(),
            claims: Claims::new(runtime.clone()),
            runtime,
            event_loop: LoopHandle::new(drop),
        };
        let (done, broken) = (ContainerId([1; 16]), ContainerId([2; 16]));
        let work = async {
            assert!(unsettled.marks.has(&done), "it was begun before it was written down");
            Ok::<_, ApiProblem>(())
        };
        unsettled.clone().carry_out(&unsettled.claim(done).await, work).await.unwrap();
        let fault = ApiProblem::new(Kind::Unavailable, "the site is stopping");
        unsettled.clone().carry_out(&unsettled.claim(broken).await, async { Err(fault) }).await.unwrap_err();
        assert_eq!(unsettled.marks.all(), [broken].into());
    }
}
