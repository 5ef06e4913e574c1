//! Rebuilds the source's state machine after a restart, from the ledger and the journal.

use alloc::vec;
use alloc::vec::Vec;

use super::{Phase, Source, Standing};
use crate::bounded::Text;
use crate::handoff::early::is_refused;
use crate::handoff::{Action, Effect, JournalEntry, Open, Stage, Timeouts};
use crate::id::{ContainerId, OfferId};
use crate::record::abort::Then;
use crate::record::bid::Reason;
use crate::units::{Bytes, Epoch, Time};

impl Source {
    /// Rebuilds the state machine after a restart, from the ledger's open offer and the journal.
    #[must_use]
    pub fn recover(
        now: Time,
        open: &Open,
        promises: &[JournalEntry],
        memory: Bytes,
        timeouts: Timeouts,
    ) -> (Self, Vec<Effect>) {
        let this = Self::open(now, open.id, open.body.container, open.body.epoch, memory, timeouts);
        this.ahead_of_time(open.body.approached().is_some()).resume(now, open, promises)
    }

    /// As [`Self::recover`], for a state machine that was just opened.
    pub(crate) fn resume(self, now: Time, open: &Open, promises: &[JournalEntry]) -> (Self, Vec<Effect>) {
        let mut this = self;
        this.award.clone_from(&open.award);
        this.attempt = open.attempt;
        this.target = open.award.as_ref().and_then(|award| award.winner(open.attempt));
        let yielded = promises.iter().rev().find_map(|promise| match promise {
            JournalEntry::Yield(body) if body.offer == open.id && body.attempt == open.attempt => Some(*body),
            _ => None,
        });
        let froze =
            promises.iter().any(|promise| matches!(promise, JournalEntry::Freeze { offer, .. } if *offer == open.id));
        let has_renounced = promises.contains(&JournalEntry::Renounce { offer: open.id, container: this.container });
        let effects = match (open.stage, yielded) {
            _ if has_renounced => this.end_renounced(now),
            (Stage::Received, _) => {
                this.phase = Phase::Handed;
                this.serve_frozen()
            }
            (_, Some(body)) => {
                this.phase = Phase::Yielded { body, until: this.latest(now, Bytes(0)) };
                this.serve_frozen()
            }
            (Stage::Bidding, None) => vec![],
            // The restart interrupted a freeze or an abort, or left a stale `Ready`: resume the container and pass to the runner-up.
            (Stage::Awarded | Stage::Ready, None)
                if froze || open.stage == Stage::Ready || is_refused(open, promises) =>
            {
                this.thaw_and_pass(now, Reason::Failed(Text::clipped("the source was restarted")))
            }
            (Stage::Awarded | Stage::Ready, None) => this.serve(now),
        };
        (this, effects)
    }

    /// As [`Self::resume`], for a source that has lost its journal and so may have yielded. It asks the ledger to end the offer, and
    /// leaves the container as it is until then.
    pub(crate) fn resume_in_doubt(self, now: Time, open: &Open) -> (Self, Vec<Effect>) {
        let (mut this, serving) = self.resume(now, open, &[]);
        if open.stage == Stage::Received {
            return (this, serving);
        }
        let reason = Reason::Failed(Text::clipped("the source has lost its journal"));
        this.withdrawn = Some(reason.clone());
        let effects = this.abort(now, Standing::Kept, Then::End, reason);
        (this, effects)
    }

    /// Cleans up after an offer that ended while this site was down with the container frozen. Resumes the container if
    /// this site owns it, and deletes the copy otherwise.
    #[must_use]
    pub fn settle(
        now: Time,
        offer: OfferId,
        container: ContainerId,
        ours: bool,
        timeouts: Timeouts,
    ) -> (Self, Vec<Effect>) {
        let mut this = Self::open(now, offer, container, Epoch(0), Bytes(0), timeouts);
        let effects = if ours {
            this.thaw(now, true)
        } else {
            this.enter(now, Phase::Releasing);
            vec![this.act(Action::Release)]
        };
        (this, effects)
    }
}
