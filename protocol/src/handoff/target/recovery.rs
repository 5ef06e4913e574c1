//! Rebuilds the target's state machine after a restart, from the ledger and the journal.

use alloc::vec;
use alloc::vec::Vec;

use super::{Phase, Target};
use crate::bounded::Text;
use crate::container::Profile;
use crate::handoff::{Action, Effect, JournalEntry, Open, Stage, Timeouts};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::record::bid::Reason;
use crate::units::Time;

impl Target {
    /// Goes on after a restart, from what the ledger says and what was promised. A bid of ours that nothing promises any more
    /// had been given up, and is in the ledger after all: its block was built before the bid expired and decided after. What
    /// was kept free for it may be promised to others by now.
    #[must_use]
    pub fn recover(
        now: Time,
        me: SiteId,
        open: &Open,
        profile: &Profile,
        promises: &[JournalEntry],
        patience: Timeouts,
    ) -> (Self, Vec<Effect>) {
        let lapsed = promises.is_empty();
        let mut this = Self { lapsed, ..Self::bid(now, me, open, profile, patience) };
        this.award.clone_from(&open.award);
        this.attempt = open.attempt;
        let yielded = promises.iter().rev().find_map(|promise| match promise {
            JournalEntry::Receipt { attempt, yielded } if yielded.body.offer == open.id && *attempt == open.attempt => {
                Some(yielded.clone())
            }
            _ => None,
        });
        if let Some(yielded) = yielded {
            this.accept(yielded);
        }
        let mine = this.is_winner();
        // What was journaled first binds.
        let aborted =
            promises.iter().any(|promise| matches!(promise, JournalEntry::Abort { offer } if *offer == open.id));
        let wanted = match open.stage {
            Stage::Received if mine && aborted => this.give_back(now, Reason::Failed(Text::clipped("restore failed"))),
            Stage::Received if mine => this.resume(now),
            Stage::Ready | Stage::Awarded if mine && this.yielded.is_some() => this.claim(now),
            // Nothing is measured yet: whether it would still fit is not known.
            Stage::Awarded if mine && lapsed => {
                this.prepare_if(now, Err(Reason::Failed(Text::clipped("the bid had been given up"))))
            }
            // A prepared copy may be half made: make it again.
            Stage::Awarded if mine => this.prepare(now),
            // A renewed `Ready` must not promise a copy that is still being made.
            Stage::Ready if mine && open.body.approached().is_some() => this.prepare(now),
            Stage::Ready if mine => {
                this.enter(now, Phase::Ready);
                vec![this.act(Action::Prepare { source: this.source })]
            }
            // An attempt of ours has ended; what it left may still be here.
            _ if this.has_won_before() => this.discard(now, false),
            // So it may if the award does not know us: the bid came too late, or was made under an earlier key of ours.
            _ if !lapsed && this.award.is_some() && !this.is_ranked() => this.discard(now, false),
            _ => vec![],
        };
        // Without a promise nobody would settle what it leaves behind, if it ends while this site is away.
        let promise = Effect::Journal(JournalEntry::Bid { offer: open.id, container: open.body.container });
        let effects = lapsed.then_some(promise).into_iter().chain(wanted).collect();
        (this, effects)
    }

    /// Settles an offer that ended while this site was away and that went to somebody else: what was prepared is dropped.
    #[must_use]
    pub fn settle(
        now: Time,
        me: SiteId,
        offer: OfferId,
        container: ContainerId,
        patience: Timeouts,
    ) -> (Self, Vec<Effect>) {
        let mut this = Self::waiting(now, me, offer, container, patience);
        let effects = this.discard(now, true);
        (this, effects)
    }

    /// Whether an attempt before the current one was ours.
    fn has_won_before(&self) -> bool {
        let award = self.award.as_ref();
        (1..self.attempt).any(|attempt| award.and_then(|award| award.winner(attempt)) == Some(self.me))
    }

    fn is_ranked(&self) -> bool {
        self.award.iter().flat_map(|award| &award.ranking).any(|ranked| ranked.site == self.me)
    }
}
