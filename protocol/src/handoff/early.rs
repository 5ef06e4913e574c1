//! Early handoffs, in which the source's `Yield` alone lets the target run, and the ledger follows.
//!
//! ```text
//!      source                       ledger                        target
//! H1   Offer, with `Early` ─────►   offered
//! H4                                agreed    ◄──────────────────  Ready, with `Early`
//! H5   freezes, and pings ◄───────────────────────────────────►   answers
//!      journals and sends Yield ──────────────────────────────►   fetches, verifies
//! H7                                                              journals the resume, lets it run
//! H6                                owner     ◄──────────────────  Receipt, with `ResumedEarly`
//! ```
//!
//! Invariant: an early attempt ends only by the target's `Decline`, by an `Abort` with `NeverYielded`, or by a reclaim. Whatever
//! else would end an attempt only *recalls* it: each side then refuses, if it still may.
//! Invariant: each side journals its refusal before it signs it, and then never yields or resumes in that attempt.

use serde::{Deserialize, Serialize};

use super::direct::DirectMessage;
use super::{Effect, JournalEntry, Open};
use crate::attributes::Tag;
use crate::id::{ContainerId, OfferId, SiteId};
use crate::planted::{self, Bug};
use crate::units::Time;

/// The first rules with early handoffs.
pub const EARLY_RULES: u16 = 5;

/// The consent to an early handoff, on an `Offer` and a `Ready`. The ledger updates the offer's value at each attempt's first `Ready`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Early {
    /// The source consents.
    Offered,
    /// The winner consents too, and may run the container as soon as it has the `Yield`.
    Agreed,
    /// The attempt is to end, unless the winner has taken the container.
    Recalled,
}

// Asserted by the offer's source, and the winner in its `Ready`. The ledger sets the later stages.
// Checked by the ledger: both parties consent, and the container is neither protected nor in doubt.
impl Tag for Early {
    const TAG: u16 = 190;
    const CRITICAL: bool = false;
}

/// The attribute of an early `Receipt`: the time at which the container resumed, by the target's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumedEarly(pub Time);

// Asserted by the offer's winner, in its `Receipt`.
// Checked by nobody: no rule depends on it, but `godwit custody` shows the time that the winner claims.
impl Tag for ResumedEarly {
    const TAG: u16 = 191;
    const CRITICAL: bool = false;
}

/// A direct message between the two sites of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyMessage {
    pub(crate) offer: OfferId,
    pub(crate) attempt: u32,
    pub(crate) signal: Signal,
}

impl EarlyMessage {
    /// Whether a site of 0.4.0 can decode it.
    #[must_use]
    pub fn suits_release_4(&self) -> bool {
        self.signal != Signal::Lost
    }
}

/// The content of an [`EarlyMessage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Signal {
    /// Source to target, during the dump. Only the target or a reclaim can undo a `Yield`, so a silent target gets none.
    Ping,
    /// Target to source: it still waits for the `Yield`.
    Pong,
    /// From the source or the ledger: refuse the attempt, unless it is too late.
    Recall,
    /// Source to target, after the `Receipt` of any attempt: the frozen copy is gone, so no further page will come.
    Lost,
}

impl Signal {
    pub(super) const fn send(self, to: SiteId, offer: OfferId, attempt: u32) -> Effect {
        Effect::Say { to, word: DirectMessage::Early(EarlyMessage { offer, attempt, signal: self }) }
    }
}

/// One side's knowledge of whether its attempt is early.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Agreement {
    /// The ledger's value for the current attempt; none if no attempt of the offer can be early.
    pub stage: Option<Early>,
    /// The last attempt with a [`JournalEntry::Refusal`].
    refused: u32,
}

impl Agreement {
    pub(super) fn is_early(self) -> bool {
        self.stage >= Some(Early::Agreed)
    }

    /// The journal entry that must precede a refusal. An attempt may still become early while the refusal awaits its commit.
    pub(super) fn refuse(&mut self, offer: OfferId, container: ContainerId, attempt: u32) -> Option<Effect> {
        if self.stage.is_none() || attempt <= self.refused || planted::is(Bug::RefusalNotJournaled) {
            return None;
        }
        self.refused = attempt;
        Some(Effect::Journal(JournalEntry::Refusal { offer, container, attempt }))
    }
}

/// Whether a target has journaled a resume for an offer, and has not found afterwards that its copy never ran.
#[must_use]
pub fn may_have_run(journal: &[JournalEntry], offer: OfferId) -> bool {
    let last = journal.iter().rfind(|entry| entry.offer() == offer);
    matches!(last, Some(JournalEntry::Resume { .. } | JournalEntry::EarlyResume { .. }))
}

/// Whether this site has journaled its refusal of an offer's current attempt.
pub(super) fn is_refused(open: &Open, journal: &[JournalEntry]) -> bool {
    journal.contains(&JournalEntry::Refusal { offer: open.id, container: open.body.container, attempt: open.attempt })
}
