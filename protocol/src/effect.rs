//! Effects: the requests of the site state machine to its host, which performs all IO.

use serde::{Deserialize, Serialize};

use crate::capacity::Capacity;
use crate::handoff::direct::DirectMessage;
use crate::handoff::yield_::Yield;
use crate::handoff::{Action, JournalEntry, Task};
use crate::id::{OfferId, SiteId};
use crate::neighbourhood::Summary;
use crate::record::Message;
use crate::record::bid::Reason;
use crate::units::Millis;
use crate::version::Announcement;

/// A request to the host. The effects of one step must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Sync to disk before anything that follows.
    Journal(JournalEntry),
    /// Say it in the ledger.
    Append(Message),
    /// Sign and send to a peer.
    Yield {
        /// The target.
        to: SiteId,
        /// To be signed.
        body: Yield,
    },
    /// Send to a peer.
    Say {
        /// To whom.
        to: SiteId,
        /// What.
        word: DirectMessage,
    },
    /// Have it done.
    Do(Task),
    /// Begin anew, as after a restart, if enough others are there; it is asked for again until then. A site that begins
    /// goes on with what it takes over only when they have said how far the ledger is.
    Renew,
    /// Sign and gossip.
    Gossip(Capacity),
    /// An operator should know.
    Tell(Notice),
    /// Sign and gossip.
    Announce(Announcement),
    /// Run one of the operator's power hooks.
    Power(Power),
    /// Complete the summary, add it to the announcement's attributes, sign and gossip. While a site makes these, its
    /// [`Effect::Gossip`] and [`Effect::Announce`] go only to its neighbours.
    Summarise(Announcement, Summary),
}

/// A change of a site's power state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Power {
    /// This site has announced that it sleeps.
    Sleep,
    /// This site wakes. The tasks that follow wait for the hook.
    Wake,
    /// This site needs a peer that fell silent in its sleep.
    WakePeer(SiteId),
}

/// A notification to the operator about a handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// About which handoff.
    pub offer: OfferId,
    /// What.
    pub what: What,
}

/// The content of a [`Notice`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum What {
    /// A step of the handoff was taken here.
    Step(Step),
    /// An action failed.
    Failed(Action, Reason),
    /// Frozen with a `Yield` out and no decision by the ledger: there may be no quorum.
    Undecided,
    /// It runs here, and has depended on its source for longer than its profile allows, which is so long.
    Dependent(Millis),
    /// The copy may or may not have run: it stays ours, and an operator must look.
    Unclear(Reason),
    /// The source has lost the frozen copy. A container that still lacks pages is to start again from its files.
    SourceLost,
}

/// A handoff step that only one side observes. The other steps are records in the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Serving,
    Prepared,
    Freezing,
    Frozen,
    Yielded,
    YieldReceived,
    Fetched,
    Restored,
    Resuming,
    Resumed,
    Filled,
    Thawing,
    Thawed,
    Discarded,
    Released,
}
