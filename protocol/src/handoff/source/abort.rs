//! The ways in which a source ends an attempt, or its whole offer.

use alloc::vec;
use alloc::vec::Vec;

use super::{Phase, Source, Standing};
use crate::bounded::Text;
use crate::handoff::early::Signal;
use crate::handoff::{Action, Effect, JournalEntry};
use crate::planted::{self, Bug};
use crate::record::Message;
use crate::record::abort::{Abort, Then};
use crate::record::bid::Reason;
use crate::units::Time;

impl Source {
    /// Whether the source is aborting an attempt in which it has not yielded.
    pub(crate) fn aborts_without_yield(&self) -> bool {
        matches!(self.phase, Phase::Aborting { copy, .. } if copy != Standing::Kept || planted::is(Bug::ResumeOnTimeout))
    }

    /// Journals that the source never yields for this offer, and ends it. Does nothing while the container may be frozen.
    pub(crate) fn renounce(&mut self, now: Time) -> Vec<Effect> {
        use Phase::{Aborting, Bidding, Serving, Waiting};
        let runs = matches!(self.phase, Bidding | Serving | Waiting { .. } | Aborting { copy: Standing::Runs, .. });
        if self.has_renounced || !runs {
            return vec![];
        }
        let mut effects =
            vec![Effect::Journal(JournalEntry::Renounce { offer: self.offer, container: self.container })];
        effects.extend(self.end_renounced(now));
        effects
    }

    /// Ends a drain's offer if the container runs, and with `even_frozen` at any time before the `Receipt`.
    pub(crate) fn call_off(&mut self, now: Time, even_frozen: bool, why: &str) -> Vec<Effect> {
        let (first, copy) = match self.phase {
            Phase::Bidding | Phase::Serving | Phase::Waiting { .. } => {
                self.has_renounced = true;
                let renunciation = JournalEntry::Renounce { offer: self.offer, container: self.container };
                (Some(Effect::Journal(renunciation)), Standing::Runs)
            }
            Phase::Freezing if even_frozen => (Some(self.act(Action::Thaw)), Standing::Thaws),
            Phase::Yielded { .. } if even_frozen => (None, Standing::Kept),
            _ => return vec![],
        };
        let reason = Reason::Failed(Text::clipped(why));
        self.withdrawn = Some(reason.clone());
        first.into_iter().chain(self.abort(now, copy, Then::End, reason)).collect()
    }

    pub(super) fn end_renounced(&mut self, now: Time) -> Vec<Effect> {
        let reason =
            Reason::Failed(Text::clipped("the source was cut off from the validators, or is changing the container"));
        (self.has_renounced, self.withdrawn) = (true, Some(reason.clone()));
        self.abort(now, Standing::Runs, Then::End, reason)
    }

    pub(super) fn abort(&mut self, now: Time, copy: Standing, then: Then, reason: Reason) -> Vec<Effect> {
        let retry = self.retry;
        self.enter(now, Phase::Aborting { copy, then });
        self.retry = retry;
        let (offer, attempt) = (self.offer, self.attempt);
        let first = match copy {
            // In an early attempt, this `Abort` only asks the target to refuse.
            Standing::Kept => self.signal(Signal::Recall),
            Standing::Runs | Standing::Thaws => self.agreement.refuse(offer, self.container, attempt),
        };
        first.into_iter().chain([Effect::Append(Message::Abort(Abort { offer, attempt, then, reason }))]).collect()
    }

    /// Resumes a container that was not yielded, and passes to the runner-up.
    pub(super) fn thaw_and_pass(&mut self, now: Time, reason: Reason) -> Vec<Effect> {
        [self.act(Action::Thaw)].into_iter().chain(self.abort(now, Standing::Thaws, Then::Next, reason)).collect()
    }
}
