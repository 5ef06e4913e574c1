//! Remembers the votes and proposals of decided heights, to detect equivocation that surfaces after the decision.
//!
//! The core compares the messages of the current height. A later message is compared here with its author's earlier
//! ones. Its signature is verified only if they conflict, because most late messages are redundant precommits.

use std::collections::BTreeMap;

use godwit_protocol::record::evidence::Evidence;
use godwit_protocol::vote::{Height, Proposal, VoteKind};
use godwit_protocol::{Signed, SiteId};

use super::message::SignedVote;

/// The number of heights for which votes and proposals are kept. Equivocation that surfaces later is left to other replicas.
const HEIGHTS: u64 = 16;

/// The most votes, and the most proposals, kept for each validator: two votes in four rounds of 16 heights.
const WORDS: usize = 2 * 4 * 16;

/// A vote's slot: validator, height, round and kind. Votes for different blocks in one slot are equivocation.
type Place = (SiteId, Height, u32, VoteKind);

/// The votes and proposals of recent heights, one for each slot.
#[derive(Debug, Default)]
pub(super) struct Past {
    votes: BTreeMap<Place, SignedVote>,
    proposals: BTreeMap<(SiteId, Height, u32), Signed<Proposal>>,
}

impl Past {
    /// Drops the messages that are [`HEIGHTS`] or more heights below `decided`.
    pub fn forget(&mut self, decided: Height) {
        let least = Height(decided.0.saturating_sub(HEIGHTS));
        self.votes.retain(|(_, height, ..), _| *height > least);
        self.proposals.retain(|(_, height, _), _| *height > least);
    }

    /// Records a vote of a decided height. Returns evidence if it conflicts with an earlier one.
    pub fn vote(&mut self, vote: &SignedVote) -> Option<Evidence> {
        let body = &vote.body;
        let place = (vote.author, body.height, body.round, body.kind);
        if let Some(before) = self.votes.get(&place) {
            let evidence = Evidence::Votes(before.clone(), vote.clone());
            return evidence.is_contradiction().then_some(evidence);
        }
        let first = (vote.author, Height(0), 0, VoteKind::Prevote);
        if self.votes.range(first..).take_while(|((author, ..), _)| *author == vote.author).count() < WORDS {
            self.votes.insert(place, vote.clone());
        }
        None
    }

    /// Records a proposal of a decided height. Returns evidence if it conflicts with an earlier one.
    pub fn proposal(&mut self, proposal: &Signed<Proposal>) -> Option<Evidence> {
        let place = (proposal.author, proposal.body.height, proposal.body.round);
        if let Some(before) = self.proposals.get(&place) {
            let evidence = Evidence::Proposals(before.clone(), proposal.clone());
            return evidence.is_contradiction().then_some(evidence);
        }
        let first = (proposal.author, Height(0), 0);
        if self.proposals.range(first..).take_while(|((author, ..), _)| *author == proposal.author).count() < WORDS {
            self.proposals.insert(place, proposal.clone());
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::vote::Vote;
    use godwit_protocol::{Hash, MeshId};

    use super::*;
    use crate::testing::{key, site};

    fn vote(by: u8, height: u64, round: u32, block: Option<u8>) -> SignedVote {
        let block = block.map(|n| Hash([n; 32]));
        let vote = Vote { kind: VoteKind::Precommit, height: Height(height), round, block, validator: site(by) };
        Signed::sign(&MeshId([1; 32]), &key(by), vote).expect("small").into_signed()
    }

    #[test]
    fn only_words_for_different_blocks_in_one_place_contradict() {
        let mut past = Past::default();
        assert_eq!(past.vote(&vote(1, 5, 0, Some(1))), None);
        for other in [vote(1, 5, 0, Some(1)), vote(1, 5, 1, Some(2)), vote(1, 6, 0, Some(2)), vote(2, 5, 0, Some(2))] {
            assert_eq!(past.vote(&other), None);
        }
        let evidence = past.vote(&vote(1, 5, 0, None)).expect("a block, and none");
        assert_eq!((evidence.culprit(), evidence.height()), (site(1), Height(5)));
    }

    #[test]
    fn what_is_far_back_is_forgotten_and_what_is_kept_is_bounded() {
        let mut past = Past::default();
        past.vote(&vote(1, 5, 0, Some(1)));
        past.forget(Height(5 + HEIGHTS));
        assert_eq!(past.vote(&vote(1, 5, 0, Some(2))), None);
        for round in 0..u32::try_from(WORDS).expect("small") + 10 {
            past.vote(&vote(1, 9, round, None));
        }
        assert_eq!(past.votes.len(), WORDS, "no more of one are kept");
        past.vote(&vote(3, 10, 0, None));
        assert_eq!(past.votes.len(), WORDS + 1, "which leaves the others theirs");
    }
}
