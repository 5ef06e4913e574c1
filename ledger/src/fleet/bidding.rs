//! The bidding for the empty slots of a fleet of replicas.
//!
//! One round serves all empty slots. After each claim the bidders are ranked anew: fewest members at the site, fewest in its
//! network, lowest load. A runner-up may claim once those before it have let their time pass.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::fleet::{Rule, Slot};
use godwit_protocol::record::fleet::{SlotBid, Stage};
use godwit_protocol::{Millis, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::Fleet;
use crate::state::{Auction, State};

/// The time from the first bid to the first claim, unless all allowed sites have bid. Each rank adds as much.
pub(super) const WINDOW: Millis = Millis(5_000);

/// The time without a claim after which the bids are void.
const ROUND: Millis = Millis(30_000);

/// The bids of the present round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bidding {
    /// The time at which a slot last became empty.
    pub vacated: Time,
    /// The time from which the best bidder may claim.
    pub awards: Time,
    pub bids: BTreeMap<SiteId, SlotBid>,
}

impl Bidding {
    pub fn is_open(&self, at: Time) -> bool {
        // Block time may have been set back.
        !self.bids.is_empty() && at.since(self.awards) < ROUND && self.awards.since(at) < ROUND
    }
}

impl Fleet {
    /// The first slot of a replica that has neither a member nor a turn.
    #[must_use]
    pub fn vacancy(&self) -> Option<Slot> {
        let Rule::Replicas(count) = self.terms.rule else { return None };
        let taken: BTreeSet<_> = self.members.values().map(|member| &member.slot).chain(self.turns.keys()).collect();
        (1..=count).map(Slot::Replica).find(|slot| !taken.contains(slot)).filter(|_| self.is_active())
    }

    pub(crate) const fn is_active(&self) -> bool {
        !self.is_removed && !self.terms.is_stopped
    }

    /// The number of slots that a site has, fills, or gets by the offers that `counts` selects.
    fn count_at(&self, state: &State, site: &SiteId, counts: impl Fn(&Auction) -> bool) -> usize {
        let offers = state.offers().filter(|(_, auction)| counts(auction));
        let arriving = offers.filter_map(|(_, auction)| self.members.get(&auction.body.container));
        let members = self.members_at(state, site).map(|(_, member)| member).chain(arriving);
        let filling = self.turns.iter().filter(|(_, turn)| turn.fills && turn.site == *site).map(|(slot, _)| slot);
        members
            .filter(|its| its.stage != Stage::Leaving)
            .map(|its| &its.slot)
            .chain(filling)
            .collect::<BTreeSet<_>>()
            .len()
    }

    /// Whether a site has as many replicas as the terms allow. A moving one counts at its source and at each bidder, since it
    /// may end at any of them.
    #[must_use]
    pub fn is_crowded(&self, state: &State, site: &SiteId) -> bool {
        let may_end_here = |its: &Auction| its.source == *site || its.bids.iter().any(|(bidder, _)| bidder == site);
        self.terms.per_site > 0 && self.count_at(state, site, may_end_here) >= self.terms.per_site.into()
    }

    /// Whether a site may claim an empty slot at this time.
    pub(crate) fn has_won(&self, state: &State, site: &SiteId, at: Time) -> bool {
        let count = |its: &SiteId| self.count_at(state, its, |auction| auction.winner() == Some(*its));
        let counted: Vec<_> = self.bidding.bids.iter().map(|(its, bid)| (its, bid, count(its))).collect();
        let mut networks = BTreeMap::<_, usize>::new();
        counted.iter().for_each(|(_, bid, count)| *networks.entry(bid.network).or_default() += count);
        let able = counted
            .iter()
            .filter(|(its, bid, _)| bid.room > 0 && self.allows(state, its) && !self.is_crowded(state, its));
        let ranked: BTreeSet<_> =
            able.map(|(its, bid, count)| (*count, networks[&bid.network], bid.load, *its)).collect();
        let rank = ranked.iter().position(|(.., its)| *its == site);
        self.bidding.is_open(at)
            && rank.is_some_and(|rank| at >= self.bidding.awards.after(Millis(WINDOW.0 * rank as u64)))
    }

    pub(crate) fn add_bid(&mut self, state: &State, site: SiteId, bid: SlotBid, at: Time) {
        if !self.bidding.is_open(at) {
            (self.bidding.awards, self.bidding.bids) = (at.after(WINDOW), BTreeMap::new());
        }
        self.bidding.bids.insert(site, bid);
        if self.allowed_sites(state).all(|allowed| self.bidding.bids.contains_key(&allowed)) {
            self.bidding.awards = self.bidding.awards.min(at);
        }
    }
}
