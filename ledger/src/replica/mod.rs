//! One site's replica of the ledger: hosts Malachite's consensus core and applies the decided blocks.
//!
//! Invariant: uses no socket, disk, clock, thread or random source. [`Replica::step`] takes the time and one input, and
//! returns effects in the order in which they must be performed: write-ahead log entries, then [`Effect::WalSync`],
//! then the signed messages.
//!
//! A validator that lost its write-ahead log could equivocate. It is started with [`Config::forgot`], follows without
//! voting, and votes again once it is past every height at which it may have voted.
//!
//! Non-goal: splitting blocks into parts. A block is sent with its proposal, minus the records that were already
//! gossiped.
//!
//! The core has gotchas; each is handled where its number is cited:
//!  1. its proposal-only mode treats every value as valid, so blocks are fed with our own verdict (`judge`);
//!  2. it keeps rebroadcasting after a decision, so all timers are cancelled (`advance`), and a peer that votes on a
//!     decided height is sent our height (`on_past`);
//!  3. messages for the next height are buffered while this one is decided (`on_future`);
//!  4. recovery has a fixed order (`recover`), and values are built after it (`propose`);
//!  5. its target time reads a clock, so it gets none (`begin`);
//!  6. a bad certificate of its own making would be fatal, so all external input is verified first (`vet`);
//!  7. certificates are not canonical: a block's identity is its header's hash, and no hash covers a certificate;
//!  8. a certificate covers height, round and value only: the value is the hash of a header that holds all the rest.

mod assemble;
mod certified;
mod consensus;
mod context;
mod entry;
mod error;
mod feed;
mod fetch;
mod follow;
mod freshness;
mod host;
mod mempool;
mod message;
mod outbox;
mod past;
mod proposer;
mod records;
mod recovering;
mod timers;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ed25519_dalek::SigningKey;
use godwit_protocol::record::evidence::Evidence;
use godwit_protocol::{Event, Millis, RecordId, SiteId, Time};
use malachitebft_core_consensus::{Params, State as Core};
use malachitebft_core_types::{ThresholdParam, ThresholdParams, Timeout, ValuePayload};

use crate::block::{Committed, Height};
use crate::record::{SignedRecord, VerifiedRecord};
use crate::rules::Applied;
use crate::state::State;
use crate::sync::CatchUp;
use crate::sync::serve::{Serving, Wanted};
use crate::sync::snapshot::{Download, Kept, Offer};
use context::{Committee, Ctx, Level, Voter};
use entry::Entry;
use feed::Feed;
use host::Host;
use mempool::Mempool;
use past::Past;
use recovering::Recovering;
use timers::{Purpose, Standing};

#[cfg(any(test, feature = "harness"))]
pub(crate) use entry::is_logged;
pub use entry::{BadWal, is_over};
pub use error::{NotAppended, Offence};
pub use mempool::Full;
pub use message::{
    LedgerMessage, MAX_BLOCKS, MAX_RECORDS_SENT, Mention, Polka, Proposal, Proposed, Rounds, SignedVote,
};
pub use recovering::Unfollowed;

/// An input to the replica.
#[derive(Clone, Debug)]
pub enum Input {
    /// The first input: replays the write-ahead log.
    Start,
    /// A record of this site. It is kept, and sent again, until it is committed, refused or expired.
    Submit(VerifiedRecord),
    /// A record that arrived by gossip.
    Record(VerifiedRecord),
    /// A message over an authenticated stream.
    Message {
        /// The authenticated sender.
        from: SiteId,
        /// The message received.
        message: LedgerMessage,
    },
    /// A timer fired.
    Timer(TimerToken),
    /// A connection to this member was established.
    Connected(SiteId),
    /// The connection to this member was lost.
    Disconnected(SiteId),
    /// A periodic tick, which expires records and starts work that is due.
    Tick,
    /// A hint of a member's height from outside the ledger's streams, for example from its gossip. A status message can
    /// be lost when a stream breaks, and an idle mesh sends no further one.
    Reach {
        /// The member that reported its height.
        site: SiteId,
        /// The height of the member's last committed block.
        height: Height,
    },
    /// Records that were sent directly, and that the host has verified on other threads. All of them enter the mempool
    /// before a block is built.
    Records(Vec<VerifiedRecord>),
}

/// A request of the replica to its host. The effects of one step must be performed in order.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)] // a step has a handful of effects, each consumed at once
pub enum Effect {
    /// Append to the write-ahead log.
    WalAppend(Vec<u8>),
    /// Sync the write-ahead log before performing any later effect.
    WalSync,
    /// Send to one site, if it is connected.
    Send {
        /// The receiving site.
        to: SiteId,
        /// The message to send.
        message: LedgerMessage,
    },
    /// Send to all connected validators but this site.
    Broadcast(LedgerMessage),
    /// Send to these sites. In a large mesh the host dials those that are not connected, here and in the two effects above.
    Announce {
        /// The receiving sites.
        to: Vec<SiteId>,
        /// The message to send.
        message: LedgerMessage,
    },
    /// Set a timer that delivers [`Input::Timer`] with the token.
    SetTimer {
        /// The token; each is used once.
        token: TimerToken,
        /// The delay until the timer fires.
        after: Millis,
    },
    /// Cancel all timers that were set before this effect.
    CancelTimers,
    /// A block was decided: store it and the state in one atomic synced write, then empty the write-ahead log.
    Commit(Box<Commit>),
    /// Read committed blocks and send them as [`LedgerMessage::Blocks`], an empty list if there are none; below the first
    /// block that is kept, [`LedgerMessage::Pruned`].
    ServeBlocks {
        /// The requesting site.
        to: SiteId,
        /// The height of the first requested block.
        from: Height,
        /// The most blocks to send.
        most: u16,
    },
    /// A record of this site will not be committed.
    Refused {
        /// The record's id.
        id: RecordId,
        /// The reason for the refusal.
        why: NotAppended,
    },
    /// Gossip a record of this site.
    Gossip(SignedRecord),
    /// Report a peer's protocol violation.
    Misbehaved {
        /// The offending site.
        site: SiteId,
        /// The violation.
        what: Offence,
    },
    /// Stop this replica and alert the operator, because continuing could equivocate.
    Halt {
        /// The cause of the halt, for the operator.
        why: String,
    },
    /// Submit this evidence of a validator's equivocation to the ledger.
    Accuse(Box<Evidence>),
    /// As `Commit`, for a block fetched during catch-up. The write need not be synced before [`Effect::StoreSync`].
    Follow(Box<Commit>),
    /// Sync the blocks of earlier [`Effect::Follow`]s before performing any later effect.
    StoreSync,
    /// Send the newest snapshot beyond a height as [`LedgerMessage::Snapshot`], with the changes of the validators since.
    ServeSnapshot {
        /// The requesting site.
        to: SiteId,
        /// The requesting site's height.
        trusted: Height,
    },
    /// Send a chunk of a snapshot as [`LedgerMessage::Chunk`].
    ServeChunk {
        /// The requesting site.
        to: SiteId,
        /// The snapshot's height.
        height: Height,
        /// The chunk's index in the snapshot.
        index: u32,
    },
    /// Store the offer of the snapshot being fetched, replacing the remains of any earlier download. Need not be synced.
    KeepOffer(Box<Offer>),
    /// Store a chunk of the snapshot being fetched. Need not be synced.
    KeepChunk {
        /// The chunk's index in the snapshot.
        index: u32,
        /// The chunk's content.
        bytes: Vec<u8>,
    },
    /// Delete the stored offer and chunks of the snapshot download.
    DropDownload,
    /// Replace all blocks up to a snapshot's height with its state: store it in one atomic synced write, then empty the
    /// write-ahead log. Consumers of ledger events have missed some, and must restart from the new state.
    Adopt(Box<Adopted>),
}

/// A state that was fetched as a snapshot.
#[derive(Clone, Debug)]
pub struct Adopted {
    /// The snapshot's offer, whose certified header proves that the state is the mesh's.
    pub offer: Offer,
    /// The state's canonical chunks.
    pub chunks: Vec<Vec<u8>>,
    /// The decoded state.
    pub state: State,
}

/// A decided block with the resulting state and events.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The block with its certificate.
    pub committed: Committed,
    /// The state after the block.
    pub state: State,
    /// The events that applying the block produced.
    pub events: Vec<Event>,
    /// The ids of the block's records, in order.
    pub records: Vec<RecordId>,
}

impl Commit {
    /// Combines a decided block with the result of applying it.
    #[must_use]
    pub fn new(committed: Committed, applied: Applied) -> Self {
        let Applied { state, events, records } = applied;
        Self { committed, state, events, records }
    }
}

/// Names a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerToken(pub u64);

/// A replica's key and start-up options.
#[derive(Clone, Debug)]
pub struct Config {
    /// The site's key.
    pub key: SigningKey,
    /// When this site lost its write-ahead log, by its clock. It abstains until it has followed a block that was built
    /// later, because it may have voted at any height up to that block's.
    pub forgot: Option<Time>,
    /// Whether this site keeps all blocks, and therefore fetches all and verifies all their signatures.
    pub archives: bool,
    /// The stored part of an interrupted snapshot download.
    pub kept: Option<Kept>,
}

impl Config {
    /// The configuration of an archive that has lost no data.
    #[must_use]
    pub const fn new(key: SigningKey) -> Self {
        Self { key, forgot: None, archives: true, kept: None }
    }
}

/// One site's replica.
pub struct Replica {
    core: Core<Ctx>,
    host: Host,
    state: State,
    committee: Committee,
    mempool: Mempool,
    catch_up: CatchUp,
    download: Download,
    serving: Serving,
    feed: Feed,
    forgot: Option<Time>,
    /// The last block whose time was in the future, or may have been, when this site saw it with its votes lost.
    postdated: Option<Height>,
    recovering: Recovering,
    archives: bool,
    connected: BTreeSet<SiteId>,
    /// Buffered consensus messages for the height after the one being decided, by sender.
    ahead: BTreeMap<SiteId, Vec<LedgerMessage>>,
    /// The votes and proposals of recently decided heights.
    past: Past,
    /// Entries of the write-ahead log that await their replay.
    log: Vec<Entry>,
    /// The core has started the next height.
    running: bool,
    /// A decided height whose block this replica lacks. The block is fetched from a peer, and the height is not voted on again.
    barred: Option<Height>,
    /// The last round in which a peer signalled pending work, by a proposal or an `eager` vote.
    stirred: Option<u32>,
    /// Timeouts that fired while no validator had pending work. They are rescheduled when work arrives.
    paused: Vec<Timeout>,
    /// When to resend this site's uncommitted records.
    resend: Option<Time>,
    halted: bool,
}

impl Replica {
    /// A replica at the height of its state, with the entries of its write-ahead log. Its first input is
    /// [`Input::Start`].
    ///
    /// # Errors
    /// [`BadWal`] if the log cannot be decoded, or is ahead of the state.
    pub fn new(config: Config, state: State, log: &[Vec<u8>]) -> Result<Self, BadWal> {
        let log = Entry::decode_all(log, state.height())?;
        let host = Host::new(state.mesh(), config.key);
        let committee = proposer::committee(&state);
        let core = new_core(host.me, &state, &committee);
        let download = config.kept.map(Download::resume).unwrap_or_default();
        let mut replica = Self {
            core,
            host,
            state,
            committee,
            mempool: Mempool::default(),
            catch_up: CatchUp::default(),
            download,
            serving: Serving::default(),
            feed: Feed::default(),
            forgot: config.forgot,
            postdated: None,
            recovering: Recovering::default(),
            archives: config.archives,
            connected: BTreeSet::new(),
            ahead: BTreeMap::new(),
            past: Past::default(),
            log,
            running: false,
            barred: None,
            stirred: None,
            paused: Vec::new(),
            resend: None,
            halted: false,
        };
        replica.core.params.enabled = !replica.abstains();
        Ok(replica)
    }

    /// The state after the last committed block.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// This site's id.
    #[must_use]
    pub const fn site(&self) -> SiteId {
        self.host.me
    }

    /// Handles one input at `now`, by the site's clock, and returns the effects to perform in order.
    pub fn step(&mut self, now: Time, input: Input) -> Vec<Effect> {
        if self.halted {
            return Vec::new();
        }
        self.host.now = now;
        self.outlive_the_loss();
        self.expire();
        self.host.eager = self.has_reason();
        match input {
            Input::Start => self.recover(),
            Input::Submit(record) => self.submit(record),
            Input::Record(record) => self.offer(record),
            Input::Message { from, message } => self.on_message(from, message),
            Input::Timer(token) => self.on_timer(token),
            Input::Connected(site) => self.on_connected(site),
            Input::Disconnected(site) => self.on_disconnected(site),
            Input::Tick => {}
            Input::Reach { site, height } => self.on_reach(site, height),
            Input::Records(records) => records.into_iter().for_each(|record| self.offer(record)),
        }
        self.settle();
        self.tend_feed();
        self.stand_timers();
        self.host.outbox.take()
    }

    fn on_message(&mut self, from: SiteId, message: LedgerMessage) {
        match message {
            LedgerMessage::Status { height, .. } => self.on_status(from, height),
            LedgerMessage::Fetch { from: first, most } => self.on_fetch(from, first, most),
            LedgerMessage::Blocks(blocks) => self.on_blocks(from, blocks.into_inner()),
            LedgerMessage::Records(records) => self.on_records(from, records.into_inner()),
            LedgerMessage::Pruned { base } => self.on_pruned(from, base),
            LedgerMessage::SnapshotWanted { trusted } => self.on_wanted(from, Wanted::Snapshot { trusted }),
            LedgerMessage::Snapshot(offer) => self.on_snapshot(from, offer),
            LedgerMessage::ChunkWanted { height, index } => self.on_wanted(from, Wanted::Chunk { height, index }),
            LedgerMessage::Chunk { height, index, bytes } => self.on_chunk(from, height, index, bytes.into_inner()),
            LedgerMessage::RecordsWanted { block, places } => self.on_records_wanted(from, block, &places),
            LedgerMessage::RecordsGiven { block, records } => self.on_records_given(from, block, records.into_inner()),
            LedgerMessage::Subscribe { height } => {
                self.on_subscribe(from);
                self.on_status(from, height);
            }
            LedgerMessage::Unsubscribe => self.on_unsubscribe(from),
            LedgerMessage::Vote { .. }
            | LedgerMessage::Proposal(_)
            | LedgerMessage::Polka(_)
            | LedgerMessage::Rounds(_) => self.on_consensus(from, message),
        }
    }

    fn on_timer(&mut self, token: TimerToken) {
        match self.host.timers.fired(token) {
            Some(Purpose::Core(timeout)) => self.on_timeout(timeout),
            Some(Purpose::Own(Standing::Records)) => self.resend_records(),
            // A timer is not put off when the awaited block has come.
            Some(Purpose::Own(Standing::CatchUp))
                if self.feed.is_subscribed() && self.next_ask() > Some(self.host.now) => {}
            Some(Purpose::Own(Standing::CatchUp)) => self.ask(),
            Some(Purpose::Own(Standing::Serve)) => self.serve(),
            // `settle` handles the end of bidding. Restart paused timeouts, because the round's proposer may be dead.
            Some(Purpose::Own(Standing::Due)) => self.resume(),
            Some(Purpose::Own(Standing::Feed)) | None => {}
        }
    }

    /// Commits, proposes and starts heights until no further progress is possible.
    fn settle(&mut self) {
        while !self.halted && (self.commit() || self.follow_ready() || self.propose() || self.begin_with_reason()) {}
        self.spread_records();
    }

    /// Sets those of the replica's own timers that are needed. An idle replica of a small mesh has none.
    fn stand_timers(&mut self) {
        let now = self.host.now;
        let due = self.next_due().map(|at| (Standing::Due, at));
        let records = self.next_resend().map(|at| (Standing::Records, at));
        let catch_up = self.next_ask().map(|at| (Standing::CatchUp, at));
        let serve = self.serving.next_at().map(|at| (Standing::Serve, at));
        let feed = self.feed.next_look().map(|at| (Standing::Feed, at));
        for (timer, at) in [due, records, catch_up, serve, feed].into_iter().flatten() {
            if let Some(set) = self.host.timers.stand(timer, at, now) {
                self.host.outbox.say(set);
            }
        }
    }

    fn misbehaved(&mut self, site: SiteId, what: Offence) {
        self.host.outbox.say(Effect::Misbehaved { site, what });
    }

    fn next(&self) -> Height {
        self.state.height().next()
    }

    /// Whether this site is a validator of the next height.
    fn has_seat(&self) -> bool {
        self.committee.contains(&self.host.me)
    }

    /// Whether this site votes on the next height.
    fn votes(&self) -> bool {
        self.has_seat() && !self.abstains() && !self.is_pledged()
    }
}

/// A core for the height after a state's. It keeps its thresholds for life.
fn new_core(me: SiteId, state: &State, committee: &Committee) -> Core<Ctx> {
    let params = Params {
        address: Voter(me),
        threshold_params: thresholds(state),
        value_payload: ValuePayload::ProposalAndParts, // Gotcha 1: the replica validates blocks itself.
        enabled: true,
    };
    // The core's own queue for later heights stays empty: `ahead` bounds it by sender.
    Core::new(Ctx, Level(state.height().next()), committee.clone(), params, 1, 1)
}

/// A state's quorum for the core, which knows only "more than". With exactly two thirds, a third has a correct validator too.
fn thresholds(state: &State) -> ThresholdParams {
    if state.quorum().is_lowered() {
        return ThresholdParams { quorum: ThresholdParam::new(1999, 3000), honest: ThresholdParam::new(999, 3000) };
    }
    ThresholdParams::default()
}
