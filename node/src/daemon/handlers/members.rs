//! Signs approvals as a validator.

use godwit_ledger::state::Phase;
use godwit_protocol::record::abort::ReclaimApproval;
use godwit_protocol::record::membership::Proposal;
use godwit_protocol::{Signable, Signed, SiteId, Verified};

use crate::api::error::{ApiProblem, Kind};
use crate::daemon::Host;

impl Host {
    pub(super) fn approve(&self, proposal: Proposal) -> Result<Signed<Proposal>, ApiProblem> {
        let state = self.ledger.state();
        if proposal.epoch != state.membership_epoch() {
            let epoch = state.membership_epoch();
            return Err(ApiProblem::new(Kind::Conflict, format!("the membership is at epoch {epoch}"))
                .remedy("make the proposal for that epoch"));
        }
        state.check_change(&proposal.change).map_err(|refusal| {
            ApiProblem::new(Kind::Conflict, format!("the ledger would refuse the change: {refusal}"))
        })?;
        self.sign_as_validator(proposal)
    }

    pub(super) fn approve_reclaim(&self, consent: ReclaimApproval) -> Result<Signed<ReclaimApproval>, ApiProblem> {
        let state = self.ledger.state();
        let taken = state.offer(&consent.offer).filter(|auction| auction.phase == Phase::Received);
        let epoch = taken.and_then(|auction| state.container(&auction.body.container)).map(|known| known.epoch);
        if epoch != Some(consent.epoch) {
            return Err(ApiProblem::new(
                Kind::Conflict,
                "nothing to reclaim: the offer is not between its receipt and `Done` at this epoch",
            )
            .remedy("`godwit offers` shows the offer's state"));
        }
        self.sign_as_validator(consent)
    }

    pub(super) fn sign_as_validator<T: Signable<Author = SiteId>>(&self, word: T) -> Result<Signed<T>, ApiProblem> {
        let state = self.ledger.state();
        if !state.validators().contains(&self.me) {
            return Err(ApiProblem::new(Kind::Conflict, "this site is not a validator, so it cannot approve"));
        }
        Signed::sign(&state.mesh(), &self.key, word)
            .map(Verified::into_signed)
            .map_err(|error| ApiProblem::failed(&error))
    }
}
