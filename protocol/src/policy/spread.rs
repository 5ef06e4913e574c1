//! Keeps a fleet's replicas apart when they move: each other replica at a bidder lowers its score. Rules 5.
//!
//! The penalty outweighs a policy's merit, a sleeping site and another cluster. It yields to an operator's preference, to a
//! client, and to the precedence of edge sites. The policy `classic` has none.

use crate::id::SiteId;
use crate::record::offer::Offer;

/// The points that each other replica costs.
pub const REPLICA_POINTS: i64 = 1 << 34;

/// The points that a bidder loses for the other replicas that it has.
#[must_use]
pub fn penalty(offer: &Offer, bidder: &SiteId, replicas: usize) -> i64 {
    if offer.why.follows_client() || offer.preferred() == Some(*bidder) {
        return 0;
    }
    i64::from(u8::try_from(replicas).unwrap_or(u8::MAX)) * REPLICA_POINTS
}
