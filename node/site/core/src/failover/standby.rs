//! The standby's side of a [`standby` stream](super::copy): stores the checkpoints of one container in `standby/ID`.
//!
//! Invariant: a checkpoint is stored only if its root is signed by the owner that this site's ledger names, for the
//! current epoch and for this site's term as standby.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use godwit_config::storage::layout::STANDBY;
use godwit_containers::migration::footprint::Footprint;
use godwit_containers::traits::ImageOps;
use godwit_ledger::block::Height;
use godwit_ledger::failover::Input;
use godwit_ledger::state::State;
use godwit_net::{Protocol, Transfer};
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_pack::{Head, Id, LogReader, Store};
use godwit_protocol::protection::{Checkpoint, Content};
use godwit_protocol::{ContainerId, Hash, Signed, SiteId, decode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::copy::{IMAGE_WANTED, READY, bridge, image_nonce};
use super::held_image::{HeldImage, keep_only};
use super::readiness::FailedCheck;
use super::{FailoverHost, Protector};
use crate::loop_core::LoopCore;

/// Timeout for reading the stream's header and for this site's ledger to catch up with the owner's.
const OPENING: Duration = Duration::from_secs(5);

/// The disk gets one renewal in each such period, in ms. After a restart of the standby, a copy's age is too high by at most this.
const RENEWAL_PERIOD: u64 = 3_600_000;

/// Reads the owner's signed statement of a store's latest checkpoint.
pub(super) fn stored_statement(store: &Path) -> Option<Signed<Checkpoint>> {
    decode(&Head::read(store).ok()??.statement).ok()
}

/// The same, or that of the checkpoint's log once it has an entry.
pub(super) fn statement(store: &Path) -> Option<Signed<Checkpoint>> {
    let stored = stored_statement(store)?;
    let logged = || {
        let mut log = LogReader::open(store, &stored.body.root.0).ok()??;
        log.next_entry().ok()?.and(decode(&log.statement).ok())
    };
    logged().or(Some(stored))
}

/// Whether a statement differs from the stored one only in its number and time. A takeover accepts either, so the disk needs only one.
fn is_renewal(stored: &[u8], new: &[u8]) -> bool {
    let (Ok(stored), Ok(new)) = (decode::<Signed<Checkpoint>>(stored), decode::<Signed<Checkpoint>>(new)) else {
        return false;
    };
    stored.author == new.author
        && stored.body.taken.0 / RENEWAL_PERIOD == new.body.taken.0 / RENEWAL_PERIOD
        && new.body == Checkpoint { sequence: new.body.sequence, taken: new.body.taken, ..stored.body }
}

/// Whether `owner` may send a container's checkpoints to `me` in this term.
fn has_role(state: &State, me: SiteId, owner: SiteId, container: &ContainerId, term: Height) -> bool {
    state.container(container).is_some_and(|known| known.owner == owner)
        && state.standby(container).is_some_and(|standby| (standby.site, standby.term) == (me, term))
}

impl Protector {
    pub(super) fn serve_owners(self: &Arc<Self>) {
        self.watch_readiness();
        self.serve_logs();
        let this = Arc::clone(self);
        self.context.net.serve_transfers(Protocol::Standby, move |owner, stream| {
            let this = Arc::clone(&this);
            async move {
                match this.serve_owner(owner, stream).await {
                    Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) => {}
                    Err(error) => warn!(owner = %owner.short(), %error, "cannot store an owner's checkpoints"),
                    Ok(()) => debug!(owner = %owner.short(), "standby.session_ended"),
                }
            }
        });
    }

    async fn serve_owner(self: Arc<Self>, owner: SiteId, mut stream: Transfer) -> io::Result<()> {
        let (me, mut ledger) = (self.context.me, self.context.ledger.clone());
        let opening = async {
            let (mut container, mut nonce) = (ContainerId([0; 16]), Hash::ZERO);
            stream.read_exact(&mut container.0).await?;
            let term = Height(stream.read_u64().await?);
            stream.read_exact(&mut nonce.0).await?;
            ledger.wait_for(|state| has_role(state, me, owner, &container, term)).await.map_err(io::Error::other)?;
            io::Result::Ok((container, term, nonce))
        };
        let unknown = |_| io::Error::other("this site is not the standby of its container");
        let (container, term, nonce) = timeout(scaled(OPENING), opening).await.map_err(unknown)??;
        self.store_own_files(container).await;
        let (_turn, interrupted) = self.stores.seize(container).await;
        let prepared = self.prepare_store(owner, container, nonce, &mut stream);
        let images = interrupted.run_until_cancelled(prepared).await.ok_or(io::ErrorKind::BrokenPipe)??;

        let directory = self.path(STANDBY, container);
        let last = stored_statement(&directory).filter(|last| last.body.term == term);
        let mut sequence = last.map_or(0, |last| last.body.sequence);
        stream.write_all(&[&[READY][..], &sequence.to_be_bytes()].concat()).await?;
        let session = interrupted.child_token();
        let (socket, _bridge) = bridge(stream, session.clone())?;
        let accept = move |root: &Id, statement: &[u8]| {
            let (state, signed) = (ledger.borrow(), decode::<Signed<Checkpoint>>(statement).map_err(io::Error::other)?);
            let Signed { author, body, .. } = signed.verify(&state.mesh()).map_err(io::Error::other)?.into_signed();
            let is_current = has_role(&state, me, author, &container, term)
                && state.container(&container).is_some_and(|known| known.epoch == body.epoch)
                && (body.container, body.term) == (container, term)
                && body.sequence > std::mem::replace(&mut sequence, body.sequence);
            let is_whole = body.root.0 == *root && (body.content == Content::Stopped || body.root != Hash::ZERO);
            (is_current && is_whole)
                .then_some(())
                .ok_or_else(|| io::Error::other("its checkpoint is not of the present epoch"))
        };
        let (handle, failed) = (Handle::current(), FailedCheck::default());
        let (this, last_failed, held) = (Arc::clone(&self), Arc::clone(&failed), images.clone());
        let receive = move || {
            let check = |store: &Store| {
                let footprint = Footprint::read(store).map_err(|cause| cause.to_string());
                let has_checkpoint = matches!(footprint, Ok(Some(_)));
                // After an update the stored checkpoint needs its own images, until the next one replaces it.
                if let Ok(stored) = &footprint {
                    let specs = stored.iter().flat_map(|its| &its.specs);
                    let needed = specs.map(|spec| this.held_image(container, spec.image.id));
                    keep_only(&directory, &needed.chain(held.iter().cloned()).collect::<Vec<_>>());
                }
                handle.block_on(session.run_until_cancelled(async {
                    let mut failed = last_failed.lock().await;
                    let is_ready = this.check_store(container, &held, footprint.clone()).await;
                    *failed = (!is_ready).then_some(footprint);
                    if !is_ready && this.lacks_an_image(&held).await {
                        // End the session: the next one requests the missing image from the owner.
                        session.cancel();
                    }
                }));
                has_checkpoint
            };
            let mut store = Store::open(&directory)?.with_renewals(is_renewal);
            let mut is_checked = check(&store);
            let stored = |store: &Store| {
                // The first checkpoint is reported after its readiness check; later ones before it, so as not to wait
                // for the engine.
                let was_checked = is_checked;
                is_checked = was_checked || check(store);
                if let Ok(checkpoint) = decode(&store.head().statement) {
                    this.event_loop.tell(|_, core| core.enqueue_failover(Input::Stored(checkpoint)));
                }
                if was_checked {
                    check(store);
                }
            };
            store.receive_and_inspect(&socket, &socket, accept, stored)
        };
        let ended = tokio::select! {
            ended = spawn_blocking(receive) => ended,
            never = self.repeat_failed_check(container, &images, &failed) => match never {},
        };
        if failed.lock().await.is_some() {
            tokio::spawn(Arc::clone(&self).recheck(container));
        }
        ended?
    }

    /// Has the arrival of a group take what it can from this site's checkpoint of it, until the result is dropped.
    pub(super) async fn lend_checkpoint(&self, members: Vec<ContainerId>) -> Option<Box<dyn Send>> {
        let (store, warm) =
            (Some(self.path(STANDBY, members[0])).filter(|store| store.exists())?, self.context.runtime.warm.clone());
        let lent = spawn_blocking(move || warm.lend_checkpoint(now(), &store, &members)).await.ok()?;
        Some(Box::new(lent.inspect_err(|cause| debug!(%cause, "standby.not_reused")).ok()?))
    }

    /// Whether neither a store nor the engine has a container's image.
    async fn lacks_image(&self, held: &HeldImage) -> io::Result<bool> {
        if held.is_at_site() {
            return Ok(false);
        }
        self.context.runtime.image_present(held.image).await.map(|is_present| !is_present).map_err(io::Error::other)
    }

    async fn lacks_an_image(&self, images: &[HeldImage]) -> bool {
        for held in images {
            if self.lacks_image(held).await.unwrap_or(false) {
                return true;
            }
        }
        false
    }

    /// Registers the store with the event loop, and copies each member's image into it, fetching it from the owner if needed.
    async fn prepare_store(
        &self,
        owner: SiteId,
        container: ContainerId,
        nonce: Hash,
        stream: &mut Transfer,
    ) -> io::Result<Vec<HeldImage>> {
        let note = move |failover: &mut FailoverHost, core: &mut LoopCore| {
            failover.stores.insert(container);
            let held = |member| Some(failover.protector.held_image(container, core.site.image_of(&member)?.id));
            let members = core.ledger.state().group_members(&container);
            members.into_iter().map(held).collect::<Option<Vec<_>>>().filter(|_| core.site.is_awake())
        };
        let images = self.event_loop.ask(note).await.ok().flatten().ok_or(io::ErrorKind::BrokenPipe)?;
        for (request, held) in (IMAGE_WANTED..).zip(&images) {
            let state = self.context.ledger.borrow().clone();
            let owed = self.context.owed_proof(&state, state.home(&container).as_ref(), Some(&owner), held.image);
            if owed.is_some() || self.lacks_image(held).await? {
                stream.write_u8(request).await?;
                let transfer = self.images.transfer(image_nonce(nonce, request));
                transfer.receive(held.image, owner, owed.as_ref()).await.map_err(io::Error::other)?;
            }
            let member = state.group_members(&container).get(usize::from(request - IMAGE_WANTED)).copied();
            if let Some(known) = member.and_then(|id| state.container(&id)) {
                self.context.runtime.image_book.note_use(held.image, known.register.image.reference.as_str());
            }
            // Export the image before `READY` starts the owner's timeout. On failure, the readiness check retries and reports it.
            drop(self.hold_image(held).await);
        }
        Ok(images)
    }

    pub(super) async fn remove_store(self: Arc<Self>, container: ContainerId) {
        let _turn = self.stores.seize(container).await;
        // This site may have been appointed standby again while it waited for the lock.
        if self.context.ledger.borrow().keeps_checkpoint(&self.context.me, &container) {
            return;
        }
        match godwit_containers::disk::remove_tree(self.path(STANDBY, container)).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(%container, %error, "cannot remove a standby's store")
            }
            _ => {}
        }
        self.release_store(container).await;
    }
}
