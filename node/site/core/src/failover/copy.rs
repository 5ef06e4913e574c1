//! The owner's side of a `standby` stream, which carries the checkpoints of one container or group.
//!
//! ```text
//! owner                                              standby
//!   |-- container (16), term (u64), nonce (32) -------->|  checks its ledger
//!   |<- IMAGE_WANTED + n, if it lacks member n's image -|  pulls it, as for a deployment
//!   |<- READY, the last sequence number (u64) ----------|
//!   |== a session of godwit_pack, whose statements =====|
//!   |   are signed checkpoints                          |
//! ```

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use godwit_config::storage::layout::HANDOFFS;
use godwit_containers::migration::saved::{Saved, Saver};
use godwit_containers::traits::ProtectionOps;
use godwit_containers::traits::StateOps;
use godwit_containers::{ErrorKind, State};
use godwit_layer::SessionError;
use godwit_ledger::block::Height;
use godwit_ledger::failover::{Copied, CopyOrder, Input, gates};
use godwit_net::{OnCut, Protocol, Transfer};
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_os::deadline::scaled;
use godwit_protocol::protection::{Checkpoint, Content};
use godwit_protocol::site::{self, Observation};
use godwit_protocol::{Bytes, ContainerId, Hash, Signed, Time, encode};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::OwnedMutexGuard;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::freshness::StoredCopy;
use super::revisions::trials_begun;
use super::writes::Cut;
use super::{Protector, clocks};
use crate::activity::Request;
use crate::loop_core::LoopCore;

pub(super) const READY: u8 = 0;
pub(super) const IMAGE_WANTED: u8 = 1;

/// Read and write timeout of the stream. It is long because the standby syncs up to a whole checkpoint before it answers.
const SILENCE: Duration = Duration::from_secs(120);

/// Consecutive failed memory dumps after which the owner falls back to a checkpoint of the files alone.
const FAILURES_MAX: u32 = 3;

/// A dump that keeps failing takes at most one part in this many of its container's time. A quick refusal is so repeated in each round.
const FAILING_SHARE: u32 = 20;

/// Size in bytes of each copy buffer between a peer stream and its blocking socket.
const BUFFER: usize = 256 << 10;

/// An open stream to a standby.
pub(super) struct Session {
    order: CopyOrder,
    /// The container and its followers.
    members: Vec<ContainerId>,
    /// Whether the session tracks dirty pages. During a handoff the pre-copy does that.
    tracks: bool,
    saver: Saver,
    /// [`trials_begun`] when the session began. An update may replace the processes and directories that it tracks.
    trials: u64,
    _bridge: AbortOnDropHandle<()>,
    /// Cancelled when another task ends the session.
    interrupted: CancellationToken,
    sequence: u64,
    /// The bytes sent in this session. `failures` counts the failed checkpoints since the last complete one.
    sent: u64,
    failures: u32,
    /// After dumps have failed: until when only the files are copied, and why.
    without_dumps: Option<(Instant, Option<String>)>,
    /// The time of this session's last checkpoint.
    taken: Option<Time>,
    /// Whether the present checkpoint began behind a fence that stays closed.
    is_last: bool,
    /// Whether a log follows each checkpoint, and the present checkpoint's hold on the last log.
    is_logged: bool,
    cut: Option<Cut>,
}

/// For each container, the standby's term when the last checkpoint was requested.
pub(super) type Terms = Mutex<std::collections::BTreeMap<ContainerId, Height>>;

/// Bridges an async peer stream to a blocking Unix socket, until the token is cancelled or the handle is dropped.
pub(super) fn bridge(
    mut stream: Transfer,
    interrupted: CancellationToken,
) -> io::Result<(std::os::unix::net::UnixStream, AbortOnDropHandle<()>)> {
    let (blocking, other) = std::os::unix::net::UnixStream::pair()?;
    other.set_nonblocking(true)?;
    let mut other = tokio::net::UnixStream::from_std(other)?;
    let join = async move {
        let copy = tokio::io::copy_bidirectional_with_sizes(&mut other, &mut stream, BUFFER, BUFFER);
        let ended = interrupted.run_until_cancelled(copy).await;
        debug!(?ended, "standby.stream_ended");
    };
    Ok((blocking, AbortOnDropHandle::new(tokio::spawn(join))))
}

/// Begins a session for a group with the store at the socket's other end.
pub(super) fn saver_on(socket: std::os::unix::net::UnixStream, members: &[ContainerId]) -> io::Result<Saver> {
    let sender = godwit_pack::Sender::new(Box::new(socket.try_clone()?), Some(Box::new(socket)))?;
    Ok(Saver::new(sender).with_followers(&members[1..]))
}

/// The nonce of the image transfer that a standby requests with this byte.
pub(super) fn image_nonce(mut session: Hash, request: u8) -> Hash {
    session.0[0] ^= request - IMAGE_WANTED;
    session
}

/// Drops a session on the blocking pool, because ending its dirty page tracking is slow.
async fn close(slot: &mut Option<Session>) {
    if let Some(session) = slot.take() {
        drop(spawn_blocking(move || drop(session)).await);
    }
}

fn closed() -> io::Error {
    io::Error::other("it has closed the stream; see its log")
}

fn is_stream_error(error: &godwit_containers::Error) -> bool {
    matches!(&error.cause, ErrorKind::Pack(cause) | ErrorKind::Session(SessionError::Lost(cause)) if cause.kind() != io::ErrorKind::Other)
}

/// Whether an error means that the engine did not answer. A missed deadline does not count: CRIU may miss it at every dump.
fn is_engine_silent(cause: &ErrorKind) -> bool {
    cause.is_unclear() && !matches!(cause, ErrorKind::Deadline(_))
}

impl Protector {
    /// Ends the session with a container's standby until the result is dropped: a page can have only one tracker.
    pub async fn pause_copies(&self, container: ContainerId) -> Box<dyn Send> {
        Box::new(self.end_session(container).await)
    }

    /// Ends a container's session with its standby. No new session begins while the returned guard is held.
    pub(super) async fn end_session(&self, container: ContainerId) -> OwnedMutexGuard<Option<Session>> {
        let _commits = self.await_commit(&container).await;
        let (mut slot, _) = self.sessions.seize(container).await;
        close(&mut slot).await;
        slot
    }

    /// Ends the sessions whose term is not the one that `term_of` gives.
    pub(super) fn end_sessions(self: &Arc<Self>, term_of: impl Fn(&ContainerId) -> Option<Height>) {
        let mut terms = self.terms.lock();
        terms.retain(|&container, term| {
            let is_current = term_of(&container) == Some(*term);
            if !is_current {
                let this = Arc::clone(self);
                tokio::spawn(async move { drop(this.end_session(container).await) });
            }
            is_current
        });
    }

    pub(super) async fn copy(self: Arc<Self>, order: CopyOrder) {
        let container = order.container;
        self.terms.lock().insert(container, order.term);
        let (mut slot, interrupted) = self.sessions.take(container).await;
        let trials = self.trials_for(order);
        let (result, fault) = match self.copy_in(&mut slot, order, trials, &interrupted).await {
            Ok(outcome) => outcome,
            Err(error) => {
                close(&mut slot).await;
                let is_closed = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe);
                let error = if is_closed { closed() } else { error };
                (
                    Copied::StandbyFailed,
                    Some(format!("{} takes no checkpoint: {error}", self.context.name_of(&order.standby))),
                )
            }
        };
        slot.iter_mut().for_each(|session| session.cut = None);
        if result == Copied::Stored && slot.as_ref().is_some_and(|session| session.is_logged) {
            self.tell_gates(gates::Input::Copied(container, order.term));
        }
        let is_overtaken = interrupted.is_cancelled() || self.trials_for(order) != trials;
        let (result, fault) = if is_overtaken { (Copied::Failed, None) } else { (result, fault) };
        self.context.metrics.count_checkpoint(if result == Copied::Stored { "stored" } else { "failed" });
        self.event_loop.tell(move |failover, core| {
            if let Some(fault) = fault.as_ref().filter(|fault| failover.faults.get(&container) != Some(fault)) {
                warn!(%container, fault, "a checkpoint has failed");
            }
            failover.note_fault(container, fault);
            core.enqueue_failover(Input::Copied(container, result));
        });
    }

    /// [`trials_begun`] for an order's container. None if no copy may be taken now, or if the order's term has ended, and so may name
    /// another revision.
    fn trials_for(&self, CopyOrder { container, term, .. }: CopyOrder) -> Option<u64> {
        let state = self.context.ledger.borrow().clone();
        let is_current = state.standby(&container).is_some_and(|its| its.term == term);
        (is_current && self.context.allows_at(&state, &container, Request::CopyToStandby))
            .then(|| trials_begun(&state, &container))
    }

    /// Takes one checkpoint and sends it. `Err` is a failure of the stream; a local failure is returned as `Ok`, with its reason.
    async fn copy_in(
        &self,
        slot: &mut Option<Session>,
        order: CopyOrder,
        trials: Option<u64>,
        interrupted: &CancellationToken,
    ) -> io::Result<(Copied, Option<String>)> {
        let Some(trials) = trials else { return Ok((Copied::Failed, None)) };
        let key = |order: &CopyOrder| (order.epoch, order.standby, order.term, order.recovery);
        let tracks = self.context.allows(&order.container, Request::TrackPages);
        let members = self.members(&order.container);
        let gate = self.gate_of(&order.container);
        let terms = (key(&order), tracks, &members, trials, gate.is_some());
        if slot
            .as_ref()
            .is_some_and(|its| (key(&its.order), its.tracks, &its.members, its.trials, its.is_logged) != terms)
        {
            close(slot).await;
        }
        let mut _turn = None;
        if slot.is_none() && self.is_first_copy(order, &members) {
            _turn = interrupted.run_until_cancelled(self.first_copies.turn()).await;
        }
        let session = match slot {
            Some(session) => session,
            none => {
                let opening = self.open_session(order, members.clone(), tracks, trials, interrupted.clone());
                let opened = interrupted.run_until_cancelled(opening).await;
                none.insert(opened.ok_or(io::ErrorKind::Interrupted)??)
            }
        };
        (session.is_logged, session.cut) = (gate.is_some(), gate.map(|gate| Cut::new(self, gate, order.standby)));
        session.cut.iter().for_each(|cut| session.saver.prepare_log(cut.before_round()));
        let lease_end = self.leases.borrow().get(&order.container).map(|(_, lease)| lease.until.uptime);
        session.is_last =
            self.is_stopping.load(Ordering::Relaxed) && lease_end.is_some_and(|end| end <= clocks().uptime);
        self.note_stopped(&session.saver, &members);
        session.saver.set_skips_idle(true);
        let dir = self.saving_dir(order.container);
        let save =
            |with_memory| self.context.runtime.save(order.container, session.saver.clone(), dir.clone(), with_memory);
        // CRIU cannot dump a paused container. Its files have writes that the last checkpoint with memory lacks.
        let (resumes, is_paused) =
            (order.recovery.copies_memory(), members.iter().any(|id| self.context.disk.is_paused(id)));
        session.without_dumps.take_if(|(until, _)| *until <= Instant::now());
        // No reply that follows a sync passes after the exit, so the memory of the last checkpoint stays of use.
        let is_syncing = !self.is_exiting.load(Ordering::Relaxed) && session.cut.as_ref().is_some_and(Cut::is_syncing);
        let (with_memory, began) =
            (resumes && !is_paused && !is_syncing && session.without_dumps.is_none(), Instant::now());
        let error = match save(with_memory).await {
            Ok(saved) => {
                let content = if with_memory { Content::Memory } else { Content::Files };
                let fault = if let Some((_, fault)) = &session.without_dumps {
                    fault.clone()
                } else {
                    session.failures = 0;
                    (resumes && is_paused).then(|| "it is paused, because its site's disk is full".to_owned())
                };
                return self.commit(session, order, content, Some(saved), fault).await;
            }
            Err(error) if is_stream_error(&error) => return Err(io::Error::other(error.cause.to_string())),
            Err(error) => error,
        };
        let fault = Some(error.cause.to_string());
        match error.cause {
            ErrorKind::AlreadyRan { code } => {
                if (self.stays_stopped)(order.container, code).await && self.stay_stopped(&members[1..]).await {
                    self.copy_stopped(session, order, dir).await
                } else {
                    Ok((Copied::Failed, None))
                }
            }
            // A handoff's freeze or an expired lease prevented the dump. Neither counts towards `FAILURES_MAX`.
            ErrorKind::Frozen | ErrorKind::NoLease => Ok((Copied::Failed, None)),
            ErrorKind::StillRunning => {
                Ok((Copied::Failed, Some("members of its group are starting or exiting".to_owned())))
            }
            // An engine that does not answer does not count towards `FAILURES_MAX`.
            ref cause if is_engine_silent(cause) => Ok((Copied::Failed, fault)),
            _ if with_memory && session.failures + 1 >= FAILURES_MAX => {
                session.without_dumps = Some((Instant::now() + began.elapsed() * FAILING_SHARE, fault.clone()));
                match save(false).await {
                    Ok(saved) => self.commit(session, order, Content::Files, Some(saved), fault).await,
                    Err(error) if is_stream_error(&error) => Err(io::Error::other(chain(&error))),
                    Err(_) => Ok((Copied::Failed, fault)),
                }
            }
            _ => {
                session.failures += 1;
                Ok((Copied::Failed, fault))
            }
        }
    }

    /// Tells a saver which members an operator has stopped.
    pub(super) fn note_stopped(&self, saver: &Saver, members: &[ContainerId]) {
        saver.set_stopped(members.iter().copied().filter(|id| self.context.stopped().has(id)).collect());
    }

    /// The work directory of a container's checkpoints.
    pub(super) fn saving_dir(&self, container: ContainerId) -> PathBuf {
        self.context.config.run_dir.join(HANDOFFS).join(format!("saving-{container}"))
    }

    pub(super) fn sign(&self, checkpoint: Checkpoint) -> io::Result<Signed<Checkpoint>> {
        let signed = Signed::sign(&self.context.net.mesh(), &self.context.key, checkpoint);
        Ok(signed.map_err(io::Error::other)?.into_signed())
    }

    /// Whether an order's standby has no confirmed copy yet. Where the ledger confirms no copies, only the missing fence shows that.
    fn is_first_copy(&self, order: CopyOrder, members: &[ContainerId]) -> bool {
        let holder = self.context.ledger.borrow().protector(&order.container);
        holder.is_none_or(|(site, _)| site != order.standby) || !self.is_fenced(order, members)
    }

    /// Whether all these containers have exited, and this site will start none of them.
    async fn stay_stopped(&self, containers: &[ContainerId]) -> bool {
        for container in containers {
            let Ok(State::Ended { code }) = self.context.runtime.state(*container).await else { return false };
            if !(self.stays_stopped)(*container, code).await {
                return false;
            }
        }
        true
    }

    /// Tells the standby that a container is stopped. Includes its files if the ledger's rules allow a stopped
    /// container's takeover.
    async fn copy_stopped(
        &self,
        session: &mut Session,
        order: CopyOrder,
        dir: PathBuf,
    ) -> io::Result<(Copied, Option<String>)> {
        if !self.context.ledger.borrow().records_recoveries() {
            return self.commit(session, order, Content::Stopped, None, None).await;
        }
        let error = match self.context.runtime.save_stopped(order.container, session.saver.clone(), dir).await {
            Ok(files) => {
                return self.commit(session, order, Content::Stopped, Some(files), None).await;
            }
            Err(error) if is_stream_error(&error) => return Err(io::Error::other(chain(&error))),
            Err(error) if matches!(error.cause, ErrorKind::StillRunning) => return Ok((Copied::Failed, None)),
            Err(error) => error,
        };
        let fault = Some(format!("the files of the stopped container cannot be read: {}", error.cause));
        let reported = move |core: &mut LoopCore| {
            core.states.table().copy(&order.standby, &order.container).map(|copy| (copy.content, copy.term))
        };
        match self.event_loop.core(reported).await.ok().flatten() {
            // The standby keeps the files that it got when the container stopped. Those of an earlier term may lack an update.
            Some((Content::Stopped, term)) => Ok((Copied::Failed, fault.filter(|_| term != order.term))),
            // The standby may hold the stopped container's files without having reported them yet, so do not overwrite its copy.
            None => Ok((Copied::Failed, fault)),
            Some(_) if is_engine_silent(&error.cause) => Ok((Copied::Failed, fault)),
            // Replace the running container's checkpoint with an empty `Stopped` one, so that a takeover does not run it again.
            Some(_) => self
                .commit(session, order, Content::Stopped, None, fault)
                .await
                .map(|(_, fault)| (Copied::Failed, fault)),
        }
    }

    async fn open_session(
        &self,
        order: CopyOrder,
        members: Vec<ContainerId>,
        tracks: bool,
        trials: u64,
        interrupted: CancellationToken,
    ) -> io::Result<Session> {
        let nonce = Hash(rand::random());
        let opening = self.context.net.open_transfer(order.standby, Protocol::Standby, OnCut::End);
        let mut stream = opening.await.map_err(io::Error::other)?;
        stream.write_all(&[&order.container.0[..], &order.term.0.to_be_bytes(), &nonce.0].concat()).await?;
        let refused = |_| closed();
        let mut answer = stream.read_u8().await.map_err(refused)?;
        while answer != READY {
            let member = *members.get(usize::from(answer - IMAGE_WANTED)).ok_or(io::ErrorKind::InvalidData)?;
            let image = self.event_loop.core(move |core| core.site.image_of(&member)).await.ok().flatten();
            let transfer = self.images.transfer(image_nonce(nonce, answer));
            transfer.send(image.ok_or(io::ErrorKind::NotFound)?.id, order.standby).await.map_err(io::Error::other)?;
            let next = stream.read_u8().await.map_err(refused)?;
            answer = Some(next).filter(|next| *next == READY || *next > answer).ok_or(io::ErrorKind::InvalidData)?;
        }
        let sequence = stream.read_u64().await?;
        let (socket, _bridge) = bridge(stream, interrupted.clone())?;
        socket.set_read_timeout(Some(scaled(SILENCE))).and(socket.set_write_timeout(Some(scaled(SILENCE))))?;
        let saver = saver_on(socket, &members)?;
        let saver = if tracks { saver } else { saver.without_tracking() };
        Ok(Session {
            order,
            members,
            tracks,
            saver,
            trials,
            _bridge,
            interrupted,
            sequence,
            sent: 0,
            failures: 0,
            without_dumps: None,
            taken: None,
            is_last: false,
            is_logged: false,
            cut: None,
        })
    }

    /// Signs a checkpoint once all members are fenced, and completes it. `fault` says what the checkpoint lacks.
    async fn commit(
        &self,
        session: &mut Session,
        order: CopyOrder,
        content: Content,
        saved: Option<Saved>,
        fault: Option<String>,
    ) -> io::Result<(Copied, Option<String>)> {
        if self.trials_for(order) == Some(session.trials) && !self.is_fenced(order, &session.members) {
            let saver = session.saver.clone();
            spawn_blocking(move || saver.state().sender.flush()).await??;
            let fenced = session.interrupted.run_until_cancelled(self.await_fence(order, &session.members)).await;
            if let Err(why) = fenced.ok_or(io::ErrorKind::Interrupted)? {
                return Ok((Copied::Failed, Some(why)));
            }
        }
        if self.trials_for(order) != Some(session.trials) || !self.is_fenced(order, &session.members) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let CopyOrder { container, epoch, term, lease_membership, .. } = order;
        let (root, taken) = (saved.map(|saved| saved.root), saved.map_or_else(now, |saved| saved.taken));
        let sequence = session.sequence.saturating_add(1);
        let body = Checkpoint {
            container,
            epoch,
            term,
            sequence,
            lease_membership,
            taken,
            content,
            root: Hash(root.unwrap_or_default()),
        };
        let (saver, statement) = (session.saver.clone(), encode(&self.sign(body)?).map_err(io::Error::other)?);
        let mut cut = session.cut.take();
        if let Some(cut) = &mut cut {
            session.interrupted.run_until_cancelled(cut.keep()).await.ok_or(io::ErrorKind::Interrupted)?;
        }
        let store = move || {
            let sent = saver.commit(root, &statement)?;
            cut.filter(|_| root.is_some()).into_iter().for_each(|cut| cut.stored(body, saver.log()));
            io::Result::Ok(sent)
        };
        let sent = spawn_blocking(store).await??;
        match saved {
            Some(Saved { files, .. }) if order.recovery.copies_memory() => {
                let copy = StoredCopy { standby: order.standby, term: Some(term), files, is_last: session.is_last };
                self.record_copy(container, copy).await;
            }
            _ => self.forget_copy(&container),
        }
        let (bytes, frozen) = (sent - session.sent, saved.map(|saved| saved.frozen).unwrap_or_default());
        (session.sequence, session.sent) = (sequence, sent);
        if let Some(span) = session.taken.replace(taken).map(|last| taken.since(last)) {
            let rate = Observation::DirtyRate(container, Bytes(bytes.saturating_mul(1_000) / span.0.max(1)));
            self.event_loop.tell(move |_, core| core.enqueue_site_input(site::Input::Observed(rate)));
        }
        debug!(%container, sequence, ?content, bytes, frozen_us = frozen.as_micros(), "standby.stored");
        self.context.metrics.checkpoint_bytes.inc_by(bytes);
        self.context.metrics.checkpoint_frozen_ms.inc_by(frozen.as_millis().try_into().unwrap_or(0));
        Ok((Copied::Stored, fault))
    }
}
