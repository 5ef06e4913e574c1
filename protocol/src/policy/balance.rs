//! The policy `balance`: a container goes to the least used green site of its network, else of another network, else to the
//! cloud.

use alloc::vec;
use alloc::vec::Vec;

use super::score::{Bidder, OfferContext, Part, Term};
use super::{Placement, Strategy};

/// The network outweighs load, which is at most 65,535 ‰.
const SAME_NETWORK: i64 = 100_000;

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub struct Balance;

impl Placement for Balance {
    fn merit(&self, _: &Strategy, _: &OfferContext<'_>, bidder: &Bidder<'_>) -> Vec<Term> {
        let bid = &bidder.bid;
        vec![Term::linear(Part::Network, bid.same_network, SAME_NETWORK), Term::linear(Part::Load, bid.load.0, -1)]
    }
}
