//! The target's tasks in a handoff: prepare, fetch, restore, resume and fill, or discard.

use crate::runtime::Spec;
use godwit_protocol::container::Image;
use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_protocol::bounded::Text;
use godwit_protocol::handoff::Outcome;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::{Bytes, ContainerId, Hash, OfferId, SiteId};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::streams;
use crate::chunks::Part;
use crate::error::chain;
use crate::runtime::{self, ErrorKind, State};

use super::Known;
use super::context::{Context, Failure, lock, make, remove};
use streams::Which;

/// How long the frozen state is still waited for that comes by itself, once it was yielded. Then it is asked for.
const COMING: Duration = Duration::from_secs(1);

/// How often a resume is asked for again whose outcome is unknown, before an operator is called.
const RESUME_TRIES: u32 = 10;

impl Context {
    // H4, target
    pub(super) async fn prepare(
        &self,
        offer: OfferId,
        container: ContainerId,
        known: Known,
        source: SiteId,
    ) -> Result<Outcome, Failure> {
        let dir = self.disk(offer, "spec");
        self.pull(self.part(offer, Part::Spec, source, &dir)).await?;
        match &known.variant {
            Some(variant) => self.substitute_image(offer, container, variant, &dir).await?,
            None => self.obtain_image(offer, known.image, source, known.members.clone()).await?,
        }
        // Before the engine sees it, and again for what the engine was given.
        Spec::peek(&dir, container).map_or(Ok(()), |spec| known.check(&spec))?;
        let precopy = known.profile.mode.uses_precopy().then(|| self.open(offer, source, Which::Ahead)).transpose()?;
        if let Some((socket, _)) = &precopy
            && let Err(error) =
                self.runtime.begin_precopy(container, dir.clone(), socket.clone(), known.accepts_warm_pages).await
        {
            info!(offer = %offer.short(), error = chain(&error), "cannot start the pre-copy before the container is created");
        }
        let (files, bridge) = self.open(offer, source, Which::Files)?;
        let spec = self.runtime.prepare(container, dir, files).await?;
        // What has come through it goes on.
        drop(bridge);
        if let Err(failure) = known.check(&spec) {
            self.runtime.discard(container, false).await?;
            return Err(failure);
        }
        if let Some((socket, _bridge)) = precopy {
            self.receive_ahead(offer, container, socket, known.accepts_warm_pages).await?;
        }
        self.expect_checkpoint(offer, source);
        Ok(Outcome::Prepared)
    }

    /// Makes a container from another architecture run this one's image, which the source cannot send.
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

    /// Asks for the frozen state before there is one, so that no round trip for it lies in the standstill.
    fn expect_checkpoint(&self, offer: OfferId, source: SiteId) {
        let pull = self.part(offer, Part::Checkpoint, source, &self.memory(offer)).publication(Duration::ZERO).coming();
        let (folder, end) = (self.dirs.memory.join(offer.to_string()), self.end(offer));
        let advance = self.advance(pull.key());
        let come = async move {
            make(&folder).await?;
            Ok(end.run_until_cancelled(pull.run(advance)).await.ok_or(Failure::Ended)??)
        };
        lock(&self.coming).insert(offer, AbortOnDropHandle::new(tokio::spawn(come)));
    }

    /// Memory comes while the container runs at its source. What does not comes later.
    async fn receive_ahead(
        &self,
        offer: OfferId,
        container: ContainerId,
        ahead: PathBuf,
        accepts_warm_pages: bool,
    ) -> Result<(), Failure> {
        let receive = if accepts_warm_pages {
            self.runtime.receive_warm_precopy(container, ahead)
        } else {
            self.runtime.receive_precopy(container, ahead)
        };
        if let Err(error) = self.unless_ended(offer, receive).await? {
            info!(offer = %offer.short(), error = chain(&error), "pre-copy failed: the memory is transferred later");
        }
        Ok(())
    }

    // H6
    pub(super) async fn fetch(&self, offer: OfferId, source: SiteId, root: Hash) -> Result<Outcome, Failure> {
        let dir = self.memory(offer);
        self.bridge(offer, source)?;
        if !self.has_come(offer, root).await {
            self.pull(self.part(offer, Part::Checkpoint, source, &dir).expect_root(root)).await?;
        }
        // All that was pulled for the handoff, while the container ran too.
        let bytes = lock(&self.travelled).get(&offer).copied().unwrap_or(0);
        Ok(Outcome::Fetched { bytes: Bytes(bytes) })
    }

    /// Whether the frozen state that came by itself is what the source has yielded.
    async fn has_come(&self, offer: OfferId, root: Hash) -> bool {
        let Some(coming) = lock(&self.coming).remove(&offer) else { return false };
        let Ok(Ok(Ok(pulled))) = timeout(COMING, coming).await else { return false };
        *lock(&self.travelled).entry(offer).or_default() += pulled.transferred;
        pulled.root == root
    }

    // H6, while the receipt is before the ledger
    pub(super) async fn restore(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, Failure> {
        self.runtime.restore(container, self.memory(offer), self.socket(offer)).await?;
        Ok(Outcome::Restored)
    }

    // H7
    pub(super) async fn resume(&self, offer: OfferId, container: ContainerId) -> Outcome {
        for _ in 0..RESUME_TRIES {
            match self.try_resume(offer, container).await {
                Ok(outcome) => return outcome,
                // It may have begun. Asked again, it finds out.
                Err(error) => {
                    warn!(offer = %offer.short(), %error, "cannot tell whether the container resumed: retrying")
                }
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Outcome::Unclear(Reason::Failed(Text::clipped("the engine does not say whether the container was resumed")))
    }

    /// With an error nobody knows yet whether it runs.
    async fn try_resume(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, runtime::Error> {
        let resume = || self.runtime.resume(container, self.memory(offer), self.socket(offer));
        let error = match resume().await {
            Ok(_) => return Ok(Outcome::Resumed),
            Err(error) => error,
        };
        match error.cause {
            // It ran here and has ended by itself since: it is ours, and there is nothing to give back.
            ErrorKind::AlreadyRan { .. } => return Ok(Outcome::Resumed),
            ref cause if cause.is_unclear() => return Err(error),
            _ => {}
        }
        let reason = Reason::from(Failure::from(error));
        // Only what never ran may be given back.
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

    // H7, until nothing is lacking
    pub(super) async fn fill(
        &self,
        offer: OfferId,
        container: ContainerId,
        source: SiteId,
    ) -> Result<Outcome, Failure> {
        self.bridge(offer, source)?;
        let fill = self.runtime.await_postcopy(container, self.memory(offer), self.socket(offer));
        let filled = self.unless_ended(offer, fill).await??;
        lock(&self.bridges).remove(&offer);
        Ok(Outcome::Filled { bytes: filled.bytes, late_root: filled.late_root })
    }

    pub(super) async fn discard(
        &self,
        offer: OfferId,
        container: ContainerId,
        elsewhere: bool,
    ) -> Result<Outcome, Failure> {
        // The next attempt's pulls, if there is one, begin anew.
        self.ends().remove(&offer);
        lock(&self.coming).remove(&offer);
        lock(&self.bridges).remove(&offer);
        self.runtime.discard(container, elsewhere).await?;
        remove(&self.memory(offer)).await?;
        Ok(Outcome::Settled)
    }
}
