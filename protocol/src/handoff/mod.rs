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
//! container and pulls its remaining memory between `Yield` and `Receipt`. In an [early] attempt it resumes the container then.
//! In a [move of files](files) it verifies and syncs them there.
//!
//! An offer ahead of time waits between H4 and H5 until its client is at the winner, which renews its `Ready` meanwhile.
//!
//! Invariant: the target's copy runs its first instruction only after the ledger made the target the owner, or, in an [early]
//! attempt, on the source's `Yield`.
//! Invariant: the source resumes only from a journal without `Yield`, or on a committed end of the attempt.
//! Invariant: the source keeps its copy until the target has reported that it has all of the state.
//! Invariant: every commitment of a side is a [`JournalEntry`], which is on disk before the side acts on it.

pub mod direct;
pub mod early;
pub mod files;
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

/// A site's commitment in a handoff. It is journaled and synced before the site acts on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JournalEntry {
    /// Target: resources are reserved for the bid.
    Bid {
        /// The offer.
        offer: OfferId,
        /// The container: after a restart the ledger may have forgotten the offer.
        container: ContainerId,
    },
    /// Source: the container may be frozen from this entry on.
    Freeze {
        /// The offer.
        offer: OfferId,
        /// The container: after a restart the ledger may have forgotten the offer.
        container: ContainerId,
        /// The attempt.
        attempt: u32,
    },
    /// Source: the target may own the container. A journaled `Yield` counts as sent.
    Yield(Yield),
    /// Target: the checkpoint is fetched and verified, and the `Receipt` may have been submitted.
    Receipt {
        /// The attempt.
        attempt: u32,
        /// The source's `Yield`, kept to resubmit the `Receipt` after a restart.
        yielded: Signed<Yield>,
    },
    /// Target: the container may run here from this entry on. The target must not abort afterwards, unless the engine
    /// proves that the copy never ran.
    Resume {
        /// The offer.
        offer: OfferId,
    },
    /// Target: the copy never ran and never will.
    Abort {
        /// The offer.
        offer: OfferId,
    },
    /// The handoff is finished at this site, and its earlier entries are void.
    Closed {
        /// The offer.
        offer: OfferId,
    },
    /// Source: it yields in no further attempt of this offer, so the container is at rest although the offer is open.
    Renounce {
        /// The offer.
        offer: OfferId,
        /// The container: after a restart the ledger may have forgotten the offer.
        container: ContainerId,
    },
    /// Either side: it never yields or resumes in this attempt of an offer that may be early.
    Refusal {
        /// The offer.
        offer: OfferId,
        /// The container: after a restart the ledger may have forgotten the offer.
        container: ContainerId,
        /// The attempt.
        attempt: u32,
    },
    /// Target, in an early attempt: both [`Self::Receipt`] and [`Self::Resume`], in one sync.
    EarlyResume {
        /// The source's `Yield`.
        yielded: Signed<Yield>,
        /// The earliest time at which the container can have resumed.
        at: Time,
    },
}

impl JournalEntry {
    /// The offer that this entry belongs to.
    #[must_use]
    pub fn offer(&self) -> OfferId {
        match self {
            Self::Bid { offer, .. }
            | Self::Freeze { offer, .. }
            | Self::Resume { offer }
            | Self::Abort { offer }
            | Self::Renounce { offer, .. }
            | Self::Refusal { offer, .. }
            | Self::Closed { offer } => *offer,
            Self::Yield(body) => body.offer,
            Self::Receipt { yielded, .. } | Self::EarlyResume { yielded, .. } => yielded.body.offer,
        }
    }

    /// The container that this entry names. The first entry of each handoff names one.
    #[must_use]
    pub const fn container(&self) -> Option<ContainerId> {
        match self {
            Self::Bid { container, .. }
            | Self::Freeze { container, .. }
            | Self::Renounce { container, .. }
            | Self::Refusal { container, .. } => Some(*container),
            _ => None,
        }
    }
}

/// An action on a container, which the host performs and answers with an [`Outcome`]. Tasks of one container run
/// sequentially, in the order of their requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The offer that identifies the handoff.
    pub offer: OfferId,
    /// The container to act on.
    pub container: ContainerId,
    /// The operation to perform.
    pub action: Action,
}

/// A container operation; the variants are in pipeline order. Any action may be requested again after a restart, and
/// must then complete the earlier attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Source: serve the container's specification, image, files and pre-copy memory while it runs.
    Serve {
        /// The site that is allowed to pull.
        target: SiteId,
    },
    /// Target: pull the data that the source serves, and create the container ahead of the freeze.
    Prepare {
        /// The site to pull from.
        source: SiteId,
    },
    /// Source: freeze and dump the container, and serve the checkpoint to the target.
    Freeze {
        /// The site that is allowed to pull.
        target: SiteId,
    },
    /// Target: pull the checkpoint and verify it against the manifest's root.
    Fetch {
        /// The site to pull from.
        source: SiteId,
        /// The root hash of the checkpoint's manifest.
        root: Hash,
    },
    /// Target: restore the checkpoint and hold the container before its first instruction. Does not wait for the
    /// `Receipt` to be committed.
    Restore,
    /// Target: resume the restored container. Restores it first if no restored copy is held.
    Resume,
    /// Target: pull and verify the missing pages of a container that runs here or is held after its restore. For a held
    /// container, a silent source fails the action. The action succeeds if the container has run and exited meanwhile.
    Fill {
        /// The site to pull from.
        source: SiteId,
    },
    /// Target: drop a copy that never ran.
    Discard,
    /// Source: make sure that the container runs here, resuming it if it is frozen.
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
        /// The root hash of the checkpoint's manifest.
        root: Hash,
        /// The size of the checkpoint.
        bytes: Bytes,
        /// The time from the freeze until memory was captured; zero if a restart lost the measurement.
        freeze: Millis,
        /// The time from the capture of memory until layer, volumes and logs were collected and the root was computed;
        /// zero if a restart lost the measurement.
        collect: Millis,
    },
    /// [`Action::Fetch`] is complete and verified.
    Fetched {
        /// The bytes transferred.
        bytes: Bytes,
    },
    /// [`Action::Restore`] is complete: the container is held before its first instruction.
    Restored,
    /// The container runs here.
    Resumed,
    /// [`Action::Fill`] is complete and verified.
    Filled {
        /// The bytes of missing pages that were transferred; zero if none was missing.
        bytes: Bytes,
        /// The root hash of the post-copy pages; [`Hash::ZERO`] if there were none.
        late_root: Hash,
        /// Whether the container has ended meanwhile, other than by completing its work.
        has_lost_memory: bool,
    },
    /// [`Action::Discard`], [`Action::Thaw`] or [`Action::Release`] is complete.
    Settled,
    /// The action failed. After [`Action::Freeze`] the container runs on or can be thawed; after [`Action::Restore`] and
    /// [`Action::Resume`] the engine has shown that the copy never ran.
    Failed(Reason),
    /// [`Action::Resume`] failed, and the copy may have run. The container must not resume anywhere else.
    Unclear(Reason),
    /// [`Action::Serve`] or [`Action::Freeze`] failed as with [`Self::Failed`], but because of this target: the move to it would
    /// damage the container, or its verifier would refuse the checkpoint. The runner-up gets the next attempt.
    Unfit(Reason),
    /// [`Action::Freeze`] failed as with [`Self::Failed`], because the container's processes are gone, as after a reboot.
    Lost(Reason),
}

/// An input to the source's or the target's state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A periodic tick, which drives timeouts and retries.
    Tick,
    /// The time of a committed block, and one of its events.
    Ledger(Time, Event),
    /// A task ended.
    Outcome(Action, Outcome),
    /// The source's `Yield` arrived. The caller has verified its signature.
    Yielded(Signed<Yield>),
    /// The target's keepalive while it prepares, with the attempt's number.
    Preparing(u32),
    /// The target has pulled data, which resets the source's timeout for the `Ready` or the `Receipt`.
    Taken,
    /// The winner has left the mesh or become an observer, so it may neither offer nor bid.
    Parted,
    /// Whether the client of an offer ahead of time is at the winner.
    Arrived(bool),
    /// The client of an offer ahead of time is about to reach the winner.
    Near,
    /// The source ends an offer ahead of time, unless it has frozen the container.
    Withdraw(Reason),
    /// A signal in the current attempt. The caller has checked its sender.
    Signal(early::Signal),
}

/// The ledger's view of an open offer, from which a side recovers after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// The offer.
    pub id: OfferId,
    /// The site that made the offer.
    pub source: SiteId,
    /// The offer's record.
    pub body: Offer,
    /// Winner and runners-up, once bidding has ended.
    pub award: Option<Award>,
    /// The sites whose bids are committed.
    pub bidders: Vec<SiteId>,
    /// The number of the current attempt, from 1; 0 while bidding.
    pub attempt: u32,
    /// The progress of the current attempt.
    pub stage: Stage,
}

/// The progress of an open offer in the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    /// Source: the longest wait for a `Ready` without a `Preparing` keepalive or a pull from the target.
    pub ready: Millis,
    /// Source: the longest time from the start of an attempt to its `Ready`. Keepalives do not extend it, so that a
    /// winner cannot keep an offer open for ever.
    pub prepare: Millis,
    /// The age above which a committed record is stale. The source does not freeze on a stale `Ready`. The target does
    /// not resume on a stale `Receipt` until its peers have confirmed the ledger's height.
    pub fresh: Millis,
    /// Source: the longest wait for the committed `Receipt`, from the `Yield` or the target's last pull of checkpoint data.
    pub receipt: Millis,
    /// The slowest supported link, in bytes per ms. The source aborts after `receipt` plus the checkpoint's transfer
    /// time at this rate, even if the target is still pulling.
    pub bytes_per_ms: u64,
    /// Target: the longest wait from its `Ready` to the `Yield`.
    pub yield_: Millis,
    /// Both sides: the interval at which an uncommitted record is resubmitted.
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
