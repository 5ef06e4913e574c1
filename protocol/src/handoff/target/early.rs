//! The target's steps in an [early](crate::handoff::early) attempt, from its checkpoint to its `Receipt`.

use alloc::vec::Vec;

use super::{Phase, Target};
use crate::handoff::early::Early;
use crate::handoff::{Action, Effect, JournalEntry, Step, What};
use crate::units::Time;

impl Target {
    /// Sets the ledger's value for the current attempt, and whether this site consents to an early one.
    #[must_use]
    pub(crate) const fn with_early(mut self, stage: Option<Early>, consents: bool) -> Self {
        (self.agreement.stage, self.consents) = (stage, consents);
        self
    }

    /// Resumes the container without a commit, if this process has lately seen its early `Ready` committed. After a longer time,
    /// a block that this site lacks may have reclaimed the container.
    pub(super) fn resume_early(&mut self, now: Time) -> Option<Vec<Effect>> {
        let is_fresh = self.readied.is_some_and(|at| now.since(at) <= self.timeouts.receipt);
        let yielded = self.yielded.clone().filter(|_| self.consents && self.agreement.is_early() && is_fresh)?;
        self.enter(now, Phase::Resuming);
        self.resumed_early = Some(now);
        // A restored copy runs nothing, so the restore need not wait for the journal's sync.
        let resume = [
            Effect::Journal(JournalEntry::EarlyResume { yielded, at: now }),
            self.tell(What::Step(Step::Resuming)),
            self.act(Action::Resume),
        ];
        Some(self.restore_unless_complete().into_iter().chain(resume).collect())
    }

    /// Whether the container runs here, or may, while its `Receipt` awaits the commit.
    pub(super) const fn runs_ahead(&self) -> bool {
        self.resumed_early.is_some() && matches!(self.phase, Phase::Stuck | Phase::Filling | Phase::Running)
    }

    /// The `Receipt` for a container that has just resumed early. It follows the resume, so that a failed one can still be declined.
    pub(super) fn early_receipt(&mut self, now: Time) -> Option<Effect> {
        *self.resumed_early.as_mut().filter(|_| self.phase == Phase::Resuming)? = now;
        self.receipt()
    }
}
