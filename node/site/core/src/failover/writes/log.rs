//! The owner's end of one site's log, from one checkpoint to the next.
//!
//! A checkpoint replaces the log at the standby, and has only what was written before its freeze. So from that freeze until the
//! checkpoint is stored, no reply that follows a sync passes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use godwit_containers::migration::saved::BeforeRound;
use godwit_containers::traits::ProtectionOps;
use godwit_layer::{Gathered, LayerError, Moment, WriteLog};
use godwit_net::{PeerStream, Protocol};
use godwit_options::error::chain;
use godwit_protocol::protection::{Checkpoint, Content};
use godwit_protocol::{ContainerId, SiteId, encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::spawn_blocking;

use super::keeper::Message;
use super::{BEGIN, ENTRY, GateHandle};
use crate::failover::Protector;
use crate::failover::revisions::trials_begun;

/// A checkpoint that is being taken for a site. Once its files are read, it cuts off that site's log. Dropping it undoes that,
/// unless the site may have stored it.
pub struct Cut {
    gate: Arc<GateHandle>,
    site: SiteId,
    /// The site's entry of [`GateHandle::cuts`], and its value before. This checkpoint has the next number.
    cuts: Arc<AtomicU64>,
    before: u64,
    /// Held from when the site may store it.
    commit: Option<OwnedMutexGuard<()>>,
    /// The count before the checkpoint, and the same if that was covered.
    count: Option<u64>,
    covered: Option<u64>,
    run: Run,
}

/// What a log's directories belong to.
#[derive(Clone, PartialEq, Eq)]
struct Run {
    members: Vec<ContainerId>,
    starts: u64,
    trials: u64,
}

impl Protector {
    fn run_of(&self, gate: &GateHandle) -> Run {
        let state = self.context.ledger.borrow();
        let (members, trials) = (state.group_members(&gate.leader), trials_begun(&state, &gate.leader));
        Run { members, starts: gate.starts.load(Ordering::SeqCst), trials }
    }
}

impl Cut {
    pub fn new(protector: &Protector, gate: Arc<GateHandle>, site: SiteId) -> Self {
        let cuts = Arc::clone(gate.cuts.lock().entry(site).or_default());
        let (before, run) = (cuts.load(Ordering::SeqCst), protector.run_of(&gate));
        let count = protector.count(&gate);
        let covered = count.and(protector.reading(&gate)).and_then(|(_, its)| its.covered_count());
        Self { gate, site, cuts, before, commit: None, count, covered, run }
    }

    pub fn is_syncing(&self) -> bool {
        self.gate.is_syncing()
    }

    pub fn before_round(&self) -> BeforeRound {
        let (cuts, before) = (Arc::clone(&self.cuts), self.before);
        Box::new(move |moment| cuts.store(before + u64::from(moment == Moment::Stopped), Ordering::SeqCst))
    }

    /// Must precede the commit.
    pub async fn keep(&mut self) {
        self.commit = Some(Arc::clone(&self.gate.commits).lock_owned().await);
        self.cuts.store(self.before + 1, Ordering::SeqCst);
    }

    /// Hands the gate the log that follows the stored checkpoint.
    pub fn stored(self, checkpoint: Checkpoint, writes: WriteLog) {
        let log = SiteLog {
            site: self.site,
            checkpoint: Checkpoint { content: Content::Files, ..checkpoint },
            number: self.before + 1,
            cuts: Arc::clone(&self.cuts),
            run: self.run.clone(),
            writes,
            stream: None,
            has_begun: false,
            first_count: self.count,
            covered: self.covered,
        };
        drop(self.gate.messages.send(Message::Stored(self.site, Box::new(log))));
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        if self.commit.is_none() {
            self.cuts.store(self.before, Ordering::SeqCst);
            drop(self.gate.messages.send(Message::Look));
        }
    }
}

pub(super) struct SiteLog {
    site: SiteId,
    /// The statement with which it begins.
    checkpoint: Checkpoint,
    /// The number of that checkpoint, and that of the last one whose files were read.
    number: u64,
    cuts: Arc<AtomicU64>,
    run: Run,
    writes: WriteLog,
    stream: Option<PeerStream>,
    has_begun: bool,
    /// The count before its checkpoint.
    first_count: Option<u64>,
    /// The count up to which the site has all syncs.
    pub covered: Option<u64>,
}

impl SiteLog {
    /// Takes the stream of the log before it, unless that was idle and so may have ended unnoticed.
    pub fn follow(&mut self, last: &mut Self) {
        self.stream = last.stream.take().filter(|_| last.has_begun);
    }

    /// Whether a later checkpoint is about to replace it.
    pub fn is_cut(&self) -> bool {
        self.cuts.load(Ordering::SeqCst) > self.number
    }

    /// Returns when the site has all that was synced, of which `count` is the count, and says whether that took an entry.
    pub async fn catch_up(
        mut self,
        protector: &Arc<Protector>,
        gate: &GateHandle,
        count: Option<u64>,
        has_lingered: bool,
    ) -> io::Result<(Self, bool)> {
        if count.is_some() && self.covered >= count {
            self.covered = count;
            return Ok((self, false));
        }
        let (mut writes, mut gathered) = (self.writes, Gathered::Unsteady);
        let has_synced = count.is_none() || count != self.first_count;
        for is_paused in [false, true] {
            if gathered == Gathered::Unsteady {
                let (returned, result) = gather(protector, &self.run.members, writes, is_paused, has_synced).await?;
                (writes, gathered) = (returned, result.map_err(|error| io::Error::other(chain(&error)))?);
            }
        }
        self.writes = writes;
        // Only now, because whatever replaces or removes a container's directories follows one of these changes.
        let owned = protector.context.ledger.borrow().container(&gate.leader).map(|known| (known.owner, known.epoch));
        if owned != Some((protector.context.me, self.checkpoint.epoch)) || protector.run_of(gate) != self.run {
            return Err(io::Error::other("the container has started anew, or has changed"));
        }
        if let Gathered::Entry(entry) = &gathered {
            *gate.last_sync.lock() = Some(Instant::now());
            self.send(protector, entry).await?;
        }
        if has_lingered && self.writes.is_settled() {
            self.covered = count;
        }
        Ok((self, gathered != Gathered::Nothing))
    }

    async fn send(&mut self, protector: &Protector, entry: &[u8]) -> io::Result<()> {
        let (context, mut frames) = (&protector.context, Vec::new());
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                frames.extend(self.checkpoint.container.0);
                none.insert(context.net.open(self.site, Protocol::Writes).await.map_err(io::Error::other)?)
            }
        };
        let mut push = |kind: u8, body: &[u8]| {
            let length = u32::try_from(body.len()).map_err(io::Error::other)?;
            [&[kind][..], &length.to_be_bytes(), body].into_iter().for_each(|part| frames.extend_from_slice(part));
            io::Result::Ok(())
        };
        if !std::mem::replace(&mut self.has_begun, true) {
            push(BEGIN, &encode(&protector.sign(self.checkpoint)?).map_err(io::Error::other)?)?;
        }
        push(ENTRY, entry)?;
        stream.write_all(&frames).await?;
        stream.flush().await?;
        context.metrics.logged_bytes.inc_by(frames.len() as u64);
        match stream.read_u8().await {
            Ok(ENTRY) => Ok(()),
            _ => Err(io::Error::other("the standby has closed the stream; see its log")),
        }
    }
}

/// [`WriteLog::gather`] on a thread. A pause ends although the caller may have stopped waiting.
async fn gather(
    protector: &Arc<Protector>,
    members: &[ContainerId],
    mut writes: WriteLog,
    is_paused: bool,
    has_synced: bool,
) -> io::Result<(WriteLog, Result<Gathered, LayerError>)> {
    let (tell, told) = oneshot::channel();
    let work = move || {
        let gathered = writes.gather(is_paused, has_synced);
        drop(tell.send((writes, gathered)));
    };
    if is_paused {
        let (runtime, members) = (Arc::clone(&protector.context.runtime), members.to_vec());
        protector.context.metrics.log_pauses.inc();
        tokio::spawn(async move { runtime.while_paused(members, Box::new(work)).await })
            .await?
            .map_err(io::Error::other)?;
    } else {
        spawn_blocking(work);
    }
    told.await.map_err(io::Error::other)
}
