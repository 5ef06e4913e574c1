//! The number of validators that decide: the one count for consensus, certificates, leases, takeovers, approvals and light clients.
//!
//! A quorum is more than two thirds. In a mesh that was founded at rules 4 or later, exactly two thirds suffice while all validators
//! have one operator, so three survive the loss of one. Two such quorums still share a third of the validators.
//!
//! Invariant: a header's hash of the validators says which of the two holds. A correct validator signs no header with the wrong one.

use godwit_protocol::version::SEAT_RULES;
use godwit_protocol::{Hash, SiteId};

use crate::block::{Header, tolerated, validators_hash};

/// The votes that a validator set needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    needed: usize,
    of: usize,
}

impl Quorum {
    /// More than two thirds of so many validators.
    #[must_use]
    pub const fn above_two_thirds(of: usize) -> Self {
        Self { needed: of * 2 / 3 + 1, of }
    }

    /// At least two thirds of so many validators.
    #[must_use]
    pub const fn two_thirds(of: usize) -> Self {
        if of == 0 { Self::above_two_thirds(0) } else { Self { needed: (of * 2).div_ceil(3), of } }
    }

    /// The quorum that a header claims for these validators. The caller checks that the mesh allows it.
    #[must_use]
    pub fn claimed_by(header: &Header, validators: &[SiteId]) -> Self {
        let lower = Self::two_thirds(validators.len());
        if header.rules >= SEAT_RULES && lower.is_lowered() && header.validators == lower.hash(validators) {
            return lower;
        }
        Self::above_two_thirds(validators.len())
    }

    /// All of so many validators.
    pub(crate) const fn all(of: usize) -> Self {
        Self { needed: if of == 0 { 1 } else { of }, of }
    }

    /// The least number of votes.
    #[must_use]
    pub const fn needed(self) -> usize {
        self.needed
    }

    /// The number of validators.
    #[must_use]
    pub const fn validators(self) -> usize {
        self.of
    }

    /// Whether so many votes decide.
    #[must_use]
    pub const fn is_met(self, votes: usize) -> bool {
        votes >= self.needed
    }

    /// How many validators may be down.
    #[must_use]
    pub const fn spare(self) -> usize {
        self.of.saturating_sub(self.needed)
    }

    /// Whether two quorums may share only one validator, which could then sign two blocks of one height.
    #[must_use]
    pub const fn rests_on_one(self) -> bool {
        2 * self.needed <= self.of + 1
    }

    /// Whether so many silent validators may decide something, with as many liars among the others as there can be.
    #[must_use]
    pub const fn may_decide(self, unheard: usize) -> bool {
        self.is_met(unheard + tolerated(self.of))
    }

    /// Whether exactly two thirds decide.
    pub(crate) const fn is_lowered(self) -> bool {
        self.needed * 3 == self.of * 2
    }

    /// The hash of the sorted validators with this quorum, as headers carry it.
    pub(crate) fn hash(self, validators: &[SiteId]) -> Hash {
        let plain = validators_hash(validators);
        if self.is_lowered() { Hash::of_parts("godwit/validators-two-thirds", &[&plain.0]) } else { plain }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::is_quorum;

    #[test]
    fn two_quorums_share_more_validators_than_may_lie() {
        for of in 1..=31 {
            let [above, at_least] = [Quorum::above_two_thirds(of), Quorum::two_thirds(of)];
            assert!((0..=of).all(|votes| above.is_met(votes) == is_quorum(votes, of)));
            assert!(2 * at_least.needed() - of > tolerated(of), "{of}");
            assert_eq!(
                (at_least != above, at_least.is_lowered(), above.is_lowered()),
                (of % 3 == 0, of % 3 == 0, false)
            );
            assert_eq!((above.rests_on_one(), at_least.rests_on_one()), (of == 1, of == 1 || of == 3), "{of}");
            // The consensus core counts in its own way.
            assert!((0..=of).all(|votes| at_least.is_met(votes) == (votes * 3000 > of * 1999)), "{of}");
        }
    }
}
