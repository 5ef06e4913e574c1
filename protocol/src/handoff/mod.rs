//! The handoff protocol: one state machine for the source and one for the target.
//!
//! ```text
//!      source                       ledger                        target
//! H1   Offer ───────────────────►   open
//! H2                                bids      ◄──────────────────  Bid
//! H3                                Award (derived)
//! H4   serves spec and image ─────────────────────────────────►   prepares
//!                                   ready     ◄──────────────────  Ready
//! H5   freezes, journals and sends Yield ─────────────────────►   fetches, verifies
//! H6   keeps the frozen copy        owner     ◄──────────────────  Receipt; restores meanwhile, and holds
//! H7                                                              journals the resume, lets it run
//!      serves the remaining pages ────────────────────────────►   post-copy
//! H8   deletes its copy             closed    ◄──────────────────  Done
//! ```
//!
//! In modes that must not depend on the source after the switch
//! ([`Mode::completes_before_resume`](crate::container::Mode::completes_before_resume)), the target restores the
//! container and pulls its remaining memory between `Yield` and `Receipt`.
//!
//! An offer ahead of time waits between H4 and H5 until its client is at the winner, which renews its `Ready` meanwhile.
//!
//! Invariant: the target's copy runs its first instruction only after the ledger made the target the owner.
//! Invariant: the source resumes only from a journal without `Yield`, or on a committed end of the attempt.
//! Invariant: the source keeps its copy until the target has reported that it has all of the state.
//! Invariant: every commitment of a side is a [`JournalEntry`], which is on disk before the side acts on it.

pub mod direct;
pub mod manifest;
pub mod source;
pub mod target;
#[cfg(test)]
mod tests;
pub mod yield_;

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::auction::award::Award;
pub use crate::effect::{Effect, Notice, Step, What};
use crate::event::Event;
use crate::id::{ContainerId, Hash, OfferId, SiteId};
use crate::record::bid::Reason;
use crate::record::offer::Offer;
use crate::signed::Signed;
use crate::units::{Bytes, Millis, Time};
use yield_::Yield;

pub use source::Source;
pub use target::Target;

#[doc(hidden)]
pub use crate::compat::handoff::*;

/// A site's commitment in a handoff. It is journaled and synced before the site acts on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JournalEntry {
    /// Target: resources are reserved.
    Bid {
        /// The offer.
        offer: OfferId,
        /// The container: after a restart the ledger may have forgotten the offer.
        container: ContainerId,
    },
    /// Source: the container may stand still from here on.
    Freeze {
        /// The offer.
        offer: OfferId,
        /// The container: after a restart the ledger may have forgotten the offer.
        container: ContainerId,
        /// The attempt.
        attempt: u32,
    },
    /// Source: the container may be the target's. Persisted counts as sent.
    Yield(Yield),
    /// Target: all is here, and the ledger is asked to make it the owner.
    Receipt {
        /// The attempt.
        attempt: u32,
        /// Needed to say it again after a restart.
        yielded: Signed<Yield>,
    },
    /// Target: the container may run here from now on; no `Abort` of ours can follow, unless the engine proves that the
    /// copy never ran.
    Resume {
        /// The offer.
        offer: OfferId,
    },
    /// Target: the copy never ran and never will.
    Abort {
        /// The offer.
        offer: OfferId,
    },
    /// Nothing of the offer binds any more.
    Closed {
        /// The offer.
        offer: OfferId,
    },
}

impl JournalEntry {
    /// The offer it is about.
    #[must_use]
    pub fn offer(&self) -> OfferId {
        match self {
            Self::Bid { offer, .. }
            | Self::Freeze { offer, .. }
            | Self::Resume { offer }
            | Self::Abort { offer }
            | Self::Closed { offer } => *offer,
            Self::Yield(body) => body.offer,
            Self::Receipt { yielded, .. } => yielded.body.offer,
        }
    }
}

/// An action on a container, which the host performs and answers with an [`Outcome`]. Tasks of one container run
/// sequentially, in the order of their requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// In which handoff.
    pub offer: OfferId,
    /// Of which container.
    pub container: ContainerId,
    /// What.
    pub action: Action,
}

/// A container operation; the variants are in pipeline order. Any action may be requested again after a restart, and
/// must then complete the earlier attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Source: let the target pull what the container is made from, while it runs.
    Serve {
        /// Who may pull.
        target: SiteId,
    },
    /// Target: pull that and make everything ready that can be.
    Prepare {
        /// From whom.
        source: SiteId,
    },
    /// Source: stop the container with its state on disk, and let the target pull it.
    Freeze {
        /// Who may pull.
        target: SiteId,
    },
    /// Target: pull the frozen state and verify it against the root.
    Fetch {
        /// From whom.
        source: SiteId,
        /// Of the manifest.
        root: Hash,
    },
    /// Target: restore the fetched state and hold it before its first instruction, while the receipt is before the ledger, or
    /// before it is.
    Restore,
    /// Target: let it run where it stood. Restores it first, if nothing is held.
    Resume,
    /// Target: pull, verified, what the container still lacks that runs here already, or is held here; for one that is held a
    /// source that falls silent is a failure. Nothing is lacking either if it ran and has ended by itself meanwhile.
    Fill {
        /// From whom.
        source: SiteId,
    },
    /// Target: drop a copy that never ran.
    Discard,
    /// Source: make sure that the container runs here, from the frozen state if it was frozen.
    Thaw,
    /// Source: drop the copy that was handed over.
    Release,
}

/// The result of a [`Task`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// [`Action::Serve`] is set up.
    Serving,
    /// [`Action::Prepare`] is complete.
    Prepared,
    /// [`Action::Freeze`] is complete.
    Frozen {
        /// Root of the manifest of the frozen state.
        root: Hash,
        /// Its size.
        bytes: Bytes,
        /// From stopping it until its memory was captured; zero if this host no longer knows, after a restart.
        freeze: Millis,
        /// From then until layer, volumes and logs were there too and the root was known; zero likewise.
        collect: Millis,
    },
    /// [`Action::Fetch`] is complete and verified.
    Fetched {
        /// What travelled.
        bytes: Bytes,
    },
    /// [`Action::Restore`] is complete: one step before its first instruction.
    Restored,
    /// The container runs here.
    Resumed,
    /// [`Action::Fill`] is complete and verified.
    Filled {
        /// What travelled after the switch; zero if nothing was late.
        bytes: Bytes,
        /// Root of the pages that came late; [`Hash::ZERO`] if none did.
        late_root: Hash,
    },
    /// [`Action::Discard`], [`Action::Thaw`] or [`Action::Release`] is complete.
    Settled,
    /// The action failed. After [`Action::Freeze`] the container runs on or can be thawed; after [`Action::Restore`] and
    /// [`Action::Resume`] the engine has shown that the copy never ran.
    Failed(Reason),
    /// [`Action::Resume`] failed and nobody can tell whether the copy ran: it must not run anywhere else.
    Unclear(Reason),
}

/// An input to the source's or the target's state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time passed.
    Tick,
    /// A block with this time was committed and caused this.
    Ledger(Time, Event),
    /// A task ended.
    Outcome(Action, Outcome),
    /// The source yielded; the signature is checked.
    Yielded(Signed<Yield>),
    /// The target says that it is still preparing.
    Preparing(u32),
    /// The target has taken something of what was frozen.
    Taken,
    /// The winner may neither offer nor bid any more.
    Parted,
    /// Whether the client of an offer ahead of time is at the winner.
    Arrived(bool),
    /// The client of an offer ahead of time is about to reach the winner.
    Near,
    /// The source ends an offer ahead of time, unless it has frozen the container.
    Withdraw(Reason),
}

/// The ledger's view of an open offer, from which a side recovers after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// The offer.
    pub id: OfferId,
    /// Who offers.
    pub source: SiteId,
    /// What is offered.
    pub body: Offer,
    /// Winner and runners-up, once bidding has ended.
    pub award: Option<Award>,
    /// Of the sites that answered, those that bid.
    pub bidders: Vec<SiteId>,
    /// From 1; 0 while bidding.
    pub attempt: u32,
    /// How far the attempt has come.
    pub stage: Stage,
}

/// The progress of an open offer in the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Stage {
    Bidding,
    Awarded,
    Ready,
    Received,
}

/// The timeouts after which a side abandons an attempt, by its own clock. All but `prepare` bound inactivity, not the
/// duration of the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    /// Source: without a `Ready` or a word that it is being prepared.
    pub ready: Millis,
    /// Source: from the attempt's beginning to its `Ready`, whatever the winner says meanwhile: none keeps a container on
    /// offer for ever.
    pub prepare: Millis,
    /// Source: a `Ready` committed longer ago than this is stale, and does not lead to a freeze. Target: nor does a
    /// receipt lead to a resume, before others have said how far the ledger is.
    pub fresh: Millis,
    /// Source: from `Yield`, or from when the target last took something of what was frozen, to the committed `Receipt`.
    pub receipt: Millis,
    /// The slowest link, in bytes per ms: a target that takes longer for the checkpoint, and `receipt`, is given up, whatever
    /// it still takes.
    pub bytes_per_ms: u64,
    /// Target: from its `Ready` to the `Yield`.
    pub yield_: Millis,
    /// Either: until what was said to the ledger is said again.
    pub again: Millis,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            ready: Millis(30_000),
            // An image of 1 GB over the slowest link takes 8 minutes.
            prepare: Millis(1_200_000),
            fresh: Millis(2_000),
            receipt: Millis(15_000),
            bytes_per_ms: 2_000,
            yield_: Millis(120_000),
            again: Millis(5_000),
        }
    }
}
