//! The source's tasks in a handoff: serve, freeze, then thaw or release.

use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use godwit_checkpoint::inventory::Terms;
use godwit_chunks::{Part, PartKey};
use godwit_containers::ErrorKind;
use godwit_containers::containers::{FilePlan, write_terms};
use godwit_protocol::container::Mode;
use godwit_protocol::handoff::Outcome;
use godwit_protocol::{ContainerId, Millis, OfferId, SiteId};

use super::Haste;
use super::context::{Context, Failure, make, remove};
use super::freeze_turns::Turn;

/// The approximate time to send, commit and restore a checkpoint, as a multiple of the time to dump it.
pub(super) const RESTORE_IN_DUMPS: u32 = 3;

impl Context {
    // H4, source: publishes the specification, and lets the target stream memory and files.
    pub(super) async fn serve(
        &self,
        offer: OfferId,
        container: ContainerId,
        mode: Mode,
        terms: Terms,
        files: Option<FilePlan>,
        target: SiteId,
    ) -> Result<Outcome, Failure> {
        let spec = self.disk(offer, "spec");
        self.begin_attempt(offer, container, &spec, terms, files).await?;
        self.runtime.describe(container, spec.clone()).await?;
        self.leaving.insert(offer, container, mode);
        self.publish(offer, Part::Spec, spec, target).await?;
        Ok(Outcome::Serving)
    }

    /// Ends the previous attempt, and writes the terms of the next into the directory of a specification.
    pub(super) async fn begin_attempt(
        &self,
        offer: OfferId,
        container: ContainerId,
        spec: &Path,
        terms: Terms,
        files: Option<FilePlan>,
    ) -> Result<(), Failure> {
        // Drop the cancelled token, so that this attempt's work gets a fresh one.
        self.ends().remove(&offer);
        make(spec).await?;
        // Revoke the access of the previous attempt's winner.
        self.withdraw(offer);
        let written = write_terms(spec, terms).and_then(|()| files.map_or(Ok(()), |plan| plan.write(spec)));
        written.map_err(|cause| godwit_containers::Error {
            operation: "describe",
            container: Some(container),
            cause,
        })?;
        Ok(())
    }

    // H5: freezes and dumps the container, and publishes the checkpoint.
    pub(super) async fn freeze(
        &self,
        offer: OfferId,
        container: ContainerId,
        mode: Mode,
        haste: Haste,
        target: SiteId,
    ) -> Result<Outcome, Failure> {
        let dir = self.memory(offer);
        make(&dir).await?;
        // The dump writes `frozen.json` last. If it exists after a restart, the checkpoint is complete and is served again.
        let (freeze, copy) = if dir.join("frozen.json").exists() {
            (Millis(0), Millis(0))
        } else {
            let turn = self.await_freeze(offer, &[container], mode, haste).await?;
            let frozen = self.runtime.freeze(container, dir.clone()).await?;
            turn.end_after(Duration::from_millis(frozen.stop_ms.0) * RESTORE_IN_DUMPS);
            (frozen.stop_ms, frozen.copy_ms)
        };
        self.leaving.insert(offer, container, mode);
        self.publish_checkpoint(offer, target, freeze, copy).await
    }

    /// Waits until little memory is left for the freeze, and for the offer's turn. Fails if what is left exceeds the limit of downtime.
    pub(super) async fn await_freeze(
        &self,
        offer: OfferId,
        containers: &[ContainerId],
        mode: Mode,
        haste: Haste,
    ) -> Result<Turn, Failure> {
        let (Mode::PreCopy, Haste::Within(max_downtime)) = (mode, haste) else {
            return Ok(self.turns.take(offer).await);
        };
        let converging = try_join_all(containers.iter().map(|container| self.runtime.converge(*container)));
        let left = self.unless_ended(offer, converging).await??;
        match left.into_iter().flatten().max().zip(max_downtime) {
            Some((left, max_downtime)) if left > max_downtime => Err(Failure::TooMuchLeft { left, max_downtime }),
            _ => Ok(self.turns.take(offer).await),
        }
    }

    pub(super) async fn publish_checkpoint(
        &self,
        offer: OfferId,
        target: SiteId,
        freeze: Millis,
        copy: Millis,
    ) -> Result<Outcome, Failure> {
        let (hashing, dir) = (Instant::now(), self.memory(offer));
        let (root, bytes) = self.publish(offer, Part::Checkpoint, dir, target).await?;
        let collect = copy.plus(Millis(hashing.elapsed().as_millis().try_into().unwrap_or(u64::MAX)));
        Ok(Outcome::Frozen { root, bytes, freeze, collect })
    }

    pub(super) async fn thaw(&self, offer: OfferId, containers: &[ContainerId]) -> Result<Outcome, Failure> {
        self.leaving.remove(offer);
        self.server.withdraw(&PartKey { offer, part: Part::Checkpoint });
        let dir = self.memory(offer);
        for thawed in join_all(containers.iter().map(|container| self.runtime.thaw(*container))).await {
            match thawed {
                Ok(_) => {}
                // The container has already resumed or is gone, so there is nothing to thaw.
                Err(error) if matches!(error.cause, ErrorKind::AlreadyRan { .. } | ErrorKind::Absent) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The checkpoint is stale as soon as the container runs again.
        remove(&dir).await?;
        Ok(Outcome::Settled)
    }

    // H8: deletes the source's copy of the container.
    pub(super) async fn release(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, Failure> {
        self.withdraw(offer);
        self.runtime.release(container).await?;
        Ok(Outcome::Settled)
    }
}
