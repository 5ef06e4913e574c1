//! The target's tasks in a handoff: prepare, fetch, restore, resume and fill, or discard.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use godwit_chunks::Part;
use godwit_containers::admission::{Admitted, Refusal};
use godwit_containers::containers::FilePlan;
use godwit_containers::{ErrorKind, Spec, State};
use godwit_options::error::chain;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::{Image, Kind};
use godwit_protocol::handoff::Outcome;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::{Bytes, ContainerId, Hash, OfferId, SiteId};
use streams::Which;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::context::{Context, Failure, make, remove};
use super::{Expected, Incoming, Preparation, streams};
use crate::admission::Way;
use crate::disk::GuestDisk;

/// How long after the `Yield` to wait for the checkpoint pull that was started ahead, before starting a new pull.
const COMING: Duration = Duration::from_secs(1);

/// The number of tries at a resume whose outcome is unknown, before it is left to an operator.
pub(super) const RESUME_TRIES: u32 = 10;

impl Context {
    // H4, target: pulls specification, image, files and memory, and creates the container.
    pub(super) async fn prepare(
        &self,
        offer: OfferId,
        container: ContainerId,
        preparation: &Preparation,
    ) -> Result<Outcome, Failure> {
        let (source, incoming, dir) = (preparation.source, preparation.leader(), self.disk(offer, "spec"));
        self.pull(self.part(offer, Part::Spec, source, &dir)).await?;
        let _admitted = self.admit(offer, preparation, incoming, &dir).await?;
        let precopy = self.begin_precopy(offer, container, preparation, &dir).await?;
        let (files, bridge) = self.open(offer, source, Which::Files, None)?;
        let spec = self.runtime.prepare(container, dir, files).await?;
        // Dropping the bridge closes only its listener: an open file stream continues.
        drop(bridge);
        if let Err(failure) = check(&incoming.arrival.expected, &spec) {
            self.runtime.discard(container, false).await?;
            return Err(failure);
        }
        if let Some(guest) = &incoming.disk {
            guest.measure().await;
            if let Err(refusal) = guest.admit(0).await {
                self.runtime.discard(container, false).await?;
                return Err(refusal.into());
            }
        }
        if let Some((socket, _bridge)) = precopy {
            self.receive_ahead(offer, container, socket).await?;
        }
        self.bridge_with(offer, source, preparation.unasked)?;
        self.expect_checkpoint(offer, source);
        Ok(Outcome::Prepared)
    }

    /// Admits the specification in `dir`, checks it against the ledger, and obtains its image.
    pub(super) async fn admit(
        &self,
        offer: OfferId,
        preparation: &Preparation,
        Incoming { arrival, variant, image_holders, disk, room, owed }: &Incoming,
        dir: &Path,
    ) -> Result<Option<Admitted>, Failure> {
        room.clone()?;
        let (container, image) = (arrival.container, arrival.expected.image);
        if godwit_containers::containers::read_terms(dir).is_ok_and(|terms| terms.common(preparation.terms) != terms) {
            return Err(Failure::Terms);
        }
        if FilePlan::read(dir).ok() != Some(preparation.files) {
            return Err(Failure::Other("plan of the move"));
        }
        if variant.is_some() && preparation.keeps_architecture {
            return Err(Failure::ProtectedArchitecture);
        }
        // The bid has checked this too, but by what the offer claims.
        let is_asleep = preparation.files.is_some_and(|files| files.sleep.is_some());
        if is_asleep || preparation.files.is_none() && arrival.expected.profile.kind == Kind::Stateful {
            let checked = arrival.admission.check_memory_source(&preparation.source, is_asleep);
            checked.map_err(|why| Refusal::new(why, "move it without its memory"))?;
        }
        // The runtime reports a specification that cannot be read.
        let admit = |spec| arrival.admit(&Way::Handoff(container), &spec, Some(&preparation.source));
        let admitted = Spec::peek(dir, container).map(admit).transpose()?;
        match variant {
            Some(variant) => {
                if let Some(owed) = owed {
                    self.unless_ended(offer, owed.admit_variant(variant, disk.as_ref())).await??;
                }
                if let Some(guest) = disk
                    && !self.runtime.image_present(variant.id).await?
                {
                    self.unless_ended(offer, guest.pull(variant.reference.to_string())).await??;
                }
                self.substitute_image(offer, container, variant, dir).await?;
            }
            None => {
                let transfer =
                    self.obtain_image(offer, image, preparation.source, image_holders.clone(), owed.as_ref());
                GuestDisk::receive(disk.as_ref(), image, transfer).await?;
            }
        }
        // Check the specification before the engine sees it. The one that the engine was given is checked again later.
        Spec::peek(dir, container).map_or(Ok(()), |spec| check(&arrival.expected, &spec))?;
        self.runtime.expect_needs(container, preparation.needs.clone()).await?;
        Ok(admitted)
    }

    /// Opens the socket of the pre-copy, if the mode has one, and starts to receive memory.
    pub(super) async fn begin_precopy(
        &self,
        offer: OfferId,
        container: ContainerId,
        preparation: &Preparation,
        dir: &Path,
    ) -> Result<Option<(PathBuf, streams::Bridge)>, Failure> {
        let has_precopy = preparation.mode.uses_precopy() && preparation.files.is_none();
        let precopy = has_precopy.then(|| self.open(offer, preparation.source, Which::Ahead, None)).transpose()?;
        if let Some((socket, _)) = &precopy
            && let Err(error) = self.runtime.begin_precopy(container, dir.to_owned(), socket.clone()).await
        {
            info!(offer = %offer.short(), error = chain(&error), "cannot start the pre-copy before the container is created");
        }
        Ok(precopy)
    }

    /// Puts this architecture's image into the specification. The source cannot send that image, so the engine pulls it.
    async fn substitute_image(
        &self,
        offer: OfferId,
        container: ContainerId,
        image: &Image,
        spec: &Path,
    ) -> Result<(), Failure> {
        if !self.runtime.image_present(image.id).await? {
            let pulled = self.unless_ended(offer, self.runtime.obtain_image(image.reference.to_string())).await??;
            if pulled != image.id {
                return Err(Failure::Other("image"));
            }
        }
        Ok(Spec::replace_image(spec, container, image.clone())?)
    }

    /// Requests the checkpoint before the source freezes, so that the request's round trip adds no downtime.
    pub(super) fn expect_checkpoint(&self, offer: OfferId, source: SiteId) {
        let pull = self.part(offer, Part::Checkpoint, source, &self.memory(offer)).publication(Duration::ZERO).coming();
        let (dir, end) = (self.dirs.memory.join(offer.to_string()), self.end(offer));
        let advance = self.advance(pull.key());
        let come = async move {
            make(&dir).await?;
            Ok(end.run_until_cancelled(pull.run(advance)).await.ok_or(Failure::Ended)??)
        };
        self.coming.lock().insert(offer, AbortOnDropHandle::new(tokio::spawn(come)));
    }

    /// Receives the pre-copy while the container runs at the source. A failure is not fatal: missing pages follow the freeze.
    pub(super) async fn receive_ahead(
        &self,
        offer: OfferId,
        container: ContainerId,
        ahead: PathBuf,
    ) -> Result<(), Failure> {
        let receive = self.runtime.receive_precopy(container, ahead);
        if let Err(error) = self.unless_ended(offer, receive).await? {
            // Post-copy would have the container killed here.
            if error.cause.is_out_of_memory() {
                return Err(error.into());
            }
            info!(offer = %offer.short(), error = chain(&error), "pre-copy failed: the memory is transferred later");
        }
        Ok(())
    }

    // H6: pulls the checkpoint, and verifies it against the root in the `Yield`.
    pub(super) async fn fetch(&self, offer: OfferId, source: SiteId, root: Hash) -> Result<Outcome, Failure> {
        let dir = self.memory(offer);
        self.bridge(offer, source)?;
        if !self.has_prefetched(offer, root).await {
            self.pull(self.part(offer, Part::Checkpoint, source, &dir).expect_root(root)).await?;
        }
        // The count covers all pulls of the handoff, including those before the freeze.
        let bytes = self.travelled.lock().get(&offer).copied().unwrap_or(0);
        Ok(Outcome::Fetched { bytes: Bytes(bytes) })
    }

    /// Whether the pull that `expect_checkpoint` started completes in time, with the root that the source has yielded.
    async fn has_prefetched(&self, offer: OfferId, root: Hash) -> bool {
        let Some(coming) = self.coming.lock().remove(&offer) else { return false };
        let Ok(Ok(Ok(pulled))) = timeout(COMING, coming).await else { return false };
        *self.travelled.lock().entry(offer).or_default() += pulled.transferred;
        pulled.root == root
    }

    // H6: restores the container without resuming it.
    pub(super) async fn restore(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, Failure> {
        self.runtime.restore(container, self.memory(offer), self.socket(offer)).await?;
        Ok(Outcome::Restored)
    }

    // H7: resumes the restored container.
    pub(super) async fn resume(&self, offer: OfferId, container: ContainerId) -> Outcome {
        for _ in 0..RESUME_TRIES {
            match self.try_resume(offer, container).await {
                Ok(outcome) => return outcome,
                // The container may have resumed. The next try finds out.
                Err(error) => {
                    warn!(offer = %offer.short(), %error, "cannot tell whether the container resumed: retrying")
                }
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Outcome::Unclear(Reason::Failed(Text::clipped("the engine does not say whether the container was resumed")))
    }

    /// Tries once to resume the container. An `Err` means that it is still unknown whether the container runs.
    async fn try_resume(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, godwit_containers::Error> {
        let resume = || self.runtime.resume(container, self.memory(offer), self.socket(offer));
        let error = match resume().await {
            Ok(_) => return Ok(Outcome::Resumed),
            Err(error) => error,
        };
        match error.cause {
            // The container resumed here and has exited since, so it must not return to the source.
            ErrorKind::AlreadyRan { .. } => return Ok(Outcome::Resumed),
            ref cause if cause.is_unclear() => return Err(error),
            _ => {}
        }
        let reason = Reason::from(Failure::from(error));
        // Only a container that never ran here may be returned to the source.
        match self.runtime.state(container).await {
            Ok(State::Prepared | State::Absent) => return Ok(Outcome::Failed(reason)),
            Ok(State::Running) => return Ok(Outcome::Resumed),
            Err(error) if error.cause.is_unclear() => return Err(error),
            Ok(State::Ended { .. }) | Err(_) => {}
        }
        // The engine counts a failed restore as a container that ended; only the runtime knows whether it ever ran.
        match resume().await {
            Ok(_) => Ok(Outcome::Resumed),
            Err(error) => match error.cause {
                ErrorKind::AlreadyRan { .. } => Ok(Outcome::Resumed),
                ref cause if cause.is_unclear() => Err(error),
                ErrorKind::Criu { .. } | ErrorKind::Engine(_) => Ok(Outcome::Failed(reason)),
                _ => Ok(Outcome::Unclear(reason)),
            },
        }
    }

    // H7: waits until post-copy has fetched all missing pages.
    pub(super) async fn fill(
        &self,
        offer: OfferId,
        container: ContainerId,
        source: SiteId,
        places_late: bool,
    ) -> Result<Outcome, Failure> {
        self.bridge(offer, source)?;
        let fill = self.await_pages(container, self.memory(offer), self.socket(offer), places_late);
        let filled = self.unless_ended(offer, fill).await??;
        self.bridges.lock().remove(&offer);
        Ok(Outcome::Filled {
            bytes: filled.bytes,
            late_root: filled.late_root,
            has_lost_memory: filled.has_lost_memory,
        })
    }

    /// Waits until a container has its pages. If they are placed late, it has them as soon as they are at this site.
    pub(super) fn await_pages(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
        places_late: bool,
    ) -> godwit_containers::Answer<'_, godwit_containers::Filled> {
        match places_late {
            true => self.runtime.await_pages_here(container, dir, pages),
            false => self.runtime.await_postcopy(container, dir, pages),
        }
    }

    pub(super) async fn discard(
        &self,
        offer: OfferId,
        containers: &[ContainerId],
        elsewhere: bool,
    ) -> Result<Outcome, Failure> {
        // Drop this attempt's token and transfers, so that a later attempt starts afresh.
        self.ends().remove(&offer);
        self.coming.lock().remove(&offer);
        self.bridges.lock().remove(&offer);
        let discarded = join_all(containers.iter().map(|container| self.runtime.discard(*container, elsewhere))).await;
        discarded.into_iter().collect::<Result<(), _>>()?;
        remove(&self.memory(offer)).await?;
        Ok(Outcome::Settled)
    }
}

/// Fails if the specification that the source sent differs from the ledger's.
fn check(expected: &Expected, spec: &Spec) -> Result<(), Failure> {
    expected.mismatch(spec).map_or(Ok(()), |what| Err(Failure::Other(what)))
}
