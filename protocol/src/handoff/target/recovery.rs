//! Rebuilds the target's state machine after a restart, from the ledger and the journal.

use alloc::vec;
use alloc::vec::Vec;

use super::{Phase, Target};
use crate::bounded::Text;
use crate::container::Profile;
use crate::handoff::early::is_refused;
use crate::handoff::{Action, Effect, JournalEntry, Open, Stage, Timeouts};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::record::bid::Reason;
use crate::units::Time;

impl Target {
    /// Rebuilds the state machine after a restart, from the ledger's open offer and the journal.
    ///
    /// A committed bid without journal entries is one that this site had abandoned: its block was built before the bid
    /// expired, and decided afterwards. Its resources may since have been reserved for other offers.
    #[must_use]
    pub fn recover(
        now: Time,
        me: SiteId,
        open: &Open,
        profile: &Profile,
        promises: &[JournalEntry],
        timeouts: Timeouts,
    ) -> (Self, Vec<Effect>) {
        Self::bid(now, me, open, profile, timeouts).rejoin(now, open, promises)
    }

    /// As [`Self::recover`], for a state machine that was just created.
    pub(crate) fn rejoin(self, now: Time, open: &Open, promises: &[JournalEntry]) -> (Self, Vec<Effect>) {
        let lapsed = promises.is_empty();
        let mut this = Self { lapsed, ..self };
        this.award.clone_from(&open.award);
        this.attempt = open.attempt;
        let yielded = promises.iter().rev().find_map(|promise| match promise {
            JournalEntry::Receipt { attempt, yielded } if yielded.body.offer == open.id && *attempt == open.attempt => {
                Some((yielded.clone(), None))
            }
            JournalEntry::EarlyResume { yielded, at } if this.is_for_me(yielded) => Some((yielded.clone(), Some(*at))),
            _ => None,
        });
        if let Some((yielded, resumed_early)) = yielded {
            this.resumed_early = resumed_early;
            this.accept(yielded);
        }
        let mine = this.is_winner();
        // A journaled `Abort` is binding: the copy must not resume.
        let aborted =
            promises.iter().any(|promise| matches!(promise, JournalEntry::Abort { offer } if *offer == open.id));
        let wanted = match open.stage {
            Stage::Received if mine && aborted => this.give_back(now, Reason::Failed(Text::clipped("restore failed"))),
            Stage::Received if mine => this.resume(now),
            Stage::Ready | Stage::Awarded if mine && is_refused(open, promises) => {
                let mut effects = this.refuse(Reason::Failed(Text::clipped("it had declined before its restart")));
                effects.extend(this.discard(now, false));
                effects
            }
            // The copy may run, so it is not restored again. If it does not run yet, it waits for the commit.
            Stage::Ready | Stage::Awarded if mine && this.resumed_early.is_some() => {
                this.enter(now, Phase::Claiming);
                this.receipt().into_iter().collect()
            }
            Stage::Ready | Stage::Awarded if mine && this.yielded.is_some() => this.claim(now),
            // Decline: without a load measurement, the site cannot tell whether the container still fits.
            Stage::Awarded if mine && lapsed => {
                this.prepare_if(now, Err(Reason::Failed(Text::clipped("the bid had been given up"))))
            }
            // The restart may have interrupted the preparation, so repeat it.
            Stage::Awarded if mine => this.prepare(now),
            // A renewed `Ready` must not promise a copy that is still being made.
            Stage::Ready if mine && open.body.approached().is_some() => this.prepare(now),
            Stage::Ready if mine => {
                this.enter(now, Phase::Ready);
                vec![this.act(Action::Prepare { source: this.source })]
            }
            // An earlier attempt of this site may have left a copy here.
            _ if this.has_won_before() => this.discard(now, false),
            // A copy may also remain if the award omits this site: the bid came too late, or was made under its previous key.
            _ if !lapsed && this.award.is_some() && !this.is_ranked() => this.discard(now, false),
            _ => vec![],
        };
        // Journal the lapsed bid again, so that its leftovers are cleaned up if the offer ends while this site is down.
        let promise = Effect::Journal(JournalEntry::Bid { offer: open.id, container: open.body.container });
        let effects = lapsed.then_some(promise).into_iter().chain(wanted).collect();
        (this, effects)
    }

    /// Discards the prepared copy of an offer that ended, with another owner, while this site was down.
    #[must_use]
    pub fn settle(
        now: Time,
        me: SiteId,
        offer: OfferId,
        container: ContainerId,
        timeouts: Timeouts,
    ) -> (Self, Vec<Effect>) {
        let mut this = Self::waiting(now, me, offer, container, timeouts);
        let effects = this.discard(now, true);
        (this, effects)
    }

    /// Whether this site was the winner of an earlier attempt.
    fn has_won_before(&self) -> bool {
        let award = self.award.as_ref();
        (1..self.attempt).any(|attempt| award.and_then(|award| award.winner(attempt)) == Some(self.me))
    }

    fn is_ranked(&self) -> bool {
        self.award.iter().flat_map(|award| &award.ranking).any(|ranked| ranked.site == self.me)
    }
}
