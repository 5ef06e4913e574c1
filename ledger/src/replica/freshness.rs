//! Decides whether a replica's ledger is recent enough to vote or to act on, after data loss or in the middle of a handoff.

use godwit_protocol::planted::{self, Bug};
use godwit_protocol::{Millis, SiteId};

use super::Replica;
use crate::block::{is_quorum, may_decide};

impl Replica {
    /// Whether this site, though a validator, does not vote: on the height being decided, or an earlier one that it does not
    /// know yet, it may have voted and does not remember.
    ///
    /// A block is built at its proposer's time, and a correct validator lets that be ahead of its own clock by the mesh's
    /// bound at most, as its clock may be of ours. So if a block's time is further than twice the bound behind the loss,
    /// it was not decided before the loss; its height is then the highest that this site can have voted on.
    #[must_use]
    pub fn abstains(&self) -> bool {
        self.has_seat() && !self.is_past_the_loss()
    }

    /// Whether this site may go on from the ledger as it is known here. That is always so, unless
    ///
    /// - its ledger was lost, and it may have acted on more than it knows. Where nothing is decided, no block comes that was
    ///   built later than the loss; then others that are more than two thirds of the validators must have said that they are
    ///   no further. Of what this site acted on as many have signed, so one that is asked and is correct has it: this site
    ///   itself may be among the signers, and does not remember;
    /// - it has taken a container over and has not said yet that it runs: the others may have given it back since. So many
    ///   must have said that they are no further that the rest, with as many liars as there can be, decides nothing.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let (validators, height) = (self.state.validators(), self.state.height());
        let (no_further, unheard): (Vec<&SiteId>, Vec<&SiteId>) = validators
            .iter()
            .filter(|site| **site != self.host.me)
            .partition(|site| self.catch_up.is_no_further(site, height));
        let remembers = self.is_past_the_loss() || planted::is(Bug::ActOnLostLedger);
        (remembers || is_quorum(no_further.len(), validators.len()))
            && (!self.is_taking_over() || !may_decide(unheard.len(), validators.len()))
    }

    /// Whether a container is this site's by a receipt that can still be taken back.
    fn is_taking_over(&self) -> bool {
        self.state.offers().any(|(_, auction)| auction.receiver() == Some(self.host.me))
    }

    fn is_past_the_loss(&self) -> bool {
        let bound = Millis(self.state.founding().clock_bound_ms);
        self.forgot.is_none_or(|forgot| self.state.time() > forgot.after(bound).after(bound))
    }
}
