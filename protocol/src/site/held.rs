//! Holds the handoffs whose journal entries a site has lost, until the ledger decides them.
//!
//! A source may have sent a `Yield`, and a winner may have promised to resume or to abort. So the site does nothing to the container.
//! A source submits an `Abort`, and a winner waits for its source's. After the `Receipt`, only the validators can end a winner's attempt.

use alloc::vec;
use alloc::vec::Vec;

use super::Site;
use crate::effect::Effect;
use crate::handoff::{JournalEntry, Open};
use crate::id::{ContainerId, OfferId};
use crate::units::Time;

impl Site {
    /// Has the next [`Site::recover`] hold these offers, of which this site is the source or the winner. Returns the entries to
    /// journal in place of the lost ones, by which the site cleans up after each.
    pub fn hold_offers<'a>(&mut self, offers: impl Iterator<Item = &'a Open>) -> Vec<JournalEntry> {
        let hold = |open: &Open| {
            let (offer, container) = (open.id, open.body.container);
            self.held.insert(offer, container);
            if open.source == self.config.me {
                JournalEntry::Freeze { offer, container, attempt: open.attempt }
            } else {
                JournalEntry::Bid { offer, container }
            }
        };
        offers.map(hold).collect()
    }

    /// The containers of the held offers.
    pub fn held(&self) -> impl Iterator<Item = ContainerId> {
        self.held.values().copied()
    }

    /// Continues or cleans up the held handoffs in which no lost entry matters any more. Call it after a block's events.
    pub fn release_held(&mut self, now: Time, journal: &[JournalEntry]) -> Vec<Effect> {
        let decided = self.held.iter().filter(|(offer, _)| !self.depends_on_journal(offer));
        let mut effects = vec![];
        for (offer, container) in decided.map(|(offer, container)| (*offer, *container)).collect::<Vec<_>>() {
            self.held.remove(&offer);
            effects.extend(self.take_up(now, offer, container, journal));
        }
        effects
    }

    fn depends_on_journal(&self, offer: &OfferId) -> bool {
        let Some(open) = self.offers.get(offer) else { return false };
        open.source == self.config.me
            || open.award.as_ref().and_then(|award| award.winner(open.attempt)) == Some(self.config.me)
    }
}
