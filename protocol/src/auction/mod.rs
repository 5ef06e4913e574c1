//! The auction: ranks an offer's bids by their scores and derives the award, identically on every replica.

pub mod award;

use alloc::vec::Vec;

use crate::id::{Hash, OfferId, SiteId};
use crate::planted::{self, Bug};
use crate::policy::score::{Bidder, OfferContext, Scorecard, total};
use crate::policy::{Strategy, classic};
use crate::record::bid::Bid;
use crate::record::offer::Offer;
use award::{Award, Ranked};

/// A bid's score under the policy [`classic`]; larger is better.
#[must_use]
pub fn score(offer: &Offer, bidder: &SiteId, bid: &Bid) -> i64 {
    total(&classic::terms(offer, bidder, bid))
}

/// The award under the policy [`classic`].
#[must_use]
pub fn close(parent: &Hash, id: &OfferId, offer: &Offer, bids: &[(SiteId, Bid)]) -> Award {
    rank(parent, id, bids.iter().map(|(site, bid)| Ranked { site: *site, score: score(offer, site, bid) }).collect())
}

/// The award under a mesh's policy, and the terms of each bid's score.
#[must_use]
pub fn close_by(
    strategy: &Strategy,
    parent: &Hash,
    id: &OfferId,
    offer: &OfferContext<'_>,
    bidders: &[Bidder<'_>],
) -> (Award, Vec<Scorecard>) {
    let cards: Vec<Scorecard> =
        bidders.iter().map(|bidder| Scorecard { site: bidder.site, terms: strategy.terms(offer, bidder) }).collect();
    let scores = cards.iter().map(|card| Ranked { site: card.site, score: total(&card.terms) }).collect();
    (rank(parent, id, scores), cards)
}

/// Sorts the bidders, best first. Ties break by a hash that no bidder can choose, because the parent block's hash is in it.
fn rank(parent: &Hash, id: &OfferId, mut ranking: Vec<Ranked>) -> Award {
    let tie = |site: &SiteId| Hash::of_parts("godwit/tie", &[&parent.0, &id.0, &site.0]);
    if !planted::is(Bug::AwardByArrival) {
        ranking.sort_by(|a, b| b.score.cmp(&a.score).then_with(|| tie(&a.site).cmp(&tie(&b.site))));
    }
    Award { ranking }
}
