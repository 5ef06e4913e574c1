//! The policy `classic`: a fixed score, which the replay of blocks under rules 1 needs too.
//!
//! In order of weight: a client's predicted site, the bidder's signal at a moving client, the operator's preference, the same
//! network, the lowest load. Each part outweighs all parts after it. Site classes and GPU load are ignored.

use alloc::vec;
use alloc::vec::Vec;

use super::score::{Bidder, OfferContext, Part, Term, signal};
use super::{Departure, Placement, Strategy};
use crate::id::SiteId;
use crate::record::bid::Bid;
use crate::record::offer::Offer;
use crate::site::View;

/// The predicted site outweighs any signal, which has 16 bits.
const PREDICTED: i64 = 1 << 41;
/// One dB of the client's signal outweighs the parts below together.
const SIGNAL: i64 = 1 << 24;
/// An operator's preference outweighs the network.
const PREFERRED: i64 = 1 << 20;
/// The network outweighs load, which is at most 65,535 ‰.
const SAME_NETWORK: i64 = 1 << 17;

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub struct Classic;

impl Placement for Classic {
    fn merit(&self, _: &Strategy, offer: &OfferContext<'_>, bidder: &Bidder<'_>) -> Vec<Term> {
        terms(offer.body, &bidder.site, &bidder.bid)
    }

    fn departures(&self, _: &View<'_>) -> Vec<Departure> {
        vec![]
    }
}

/// All terms of a bid's score.
#[must_use]
pub fn terms(offer: &Offer, bidder: &SiteId, bid: &Bid) -> Vec<Term> {
    let mut terms = vec![];
    terms.extend(offer.approached().map(|site| Term::linear(Part::Predicted, site == *bidder, PREDICTED)));
    terms.extend(signal(offer, bidder).map(|dbm| Term::linear(Part::Signal, dbm, SIGNAL)));
    terms.extend(offer.preferred().map(|site| Term::linear(Part::Preferred, site == *bidder, PREFERRED)));
    terms.push(Term::linear(Part::Network, bid.same_network, SAME_NETWORK));
    terms.push(Term::linear(Part::Load, bid.load.0, -1));
    terms
}
