//! Applies `Evidence`: penalises a validator that equivocated.
//!
//! Evidence is two votes of one kind, or two proposals, signed by one key in one round for different blocks. No
//! network, disk or clock fault makes a correct validator sign both, because it logs each before sending it. So the
//! proof is conclusive, and any member may append it.
//!
//! The culprit is removed from the next height on, unless that would leave fewer than four validators. Four validators
//! make progress while any three vote. Without the culprit all of the remaining three would be needed, and one more
//! failure would halt the ledger. Keeping its seat adds no risk: one of four can neither fork nor halt the ledger. So
//! it is suspended: it keeps its vote, but proposes no block while another validator can, neither offers nor bids, and
//! appends only records that end its open handoffs. The operators are alerted, and either replace or readmit it.
//!
//! Evidence is checked against the seats in the state, which record who votes or recently voted, and since when. An
//! equivocation from before a seat was granted or restored was already penalised, or was not a vote. Evidence older
//! than [`EVIDENCE_WINDOW`] is refused: its blocks may be pruned, so the incident could not be investigated.

use godwit_protocol::SiteId;
use godwit_protocol::record::evidence::{Evidence, Penalty};

use super::{Turn, Work};
use crate::block::Height;
use crate::refusal::Refusal;
use crate::state::State;

/// How many heights back a contradiction may lie.
pub const EVIDENCE_WINDOW: u64 = 100_000;

/// The fewest validators of which one may fail: a culprit is removed where so many others remain.
const LEAST_VALIDATORS: usize = 4;

impl Work {
    pub(super) fn check_evidence(&self, evidence: &Evidence) -> Result<(), Refusal> {
        self.state.judge(evidence)?;
        if self.turn.is_some() {
            return Err(Refusal::MembershipPending);
        }
        evidence.verify(&self.state.mesh()).map_err(|_| Refusal::EvidenceForged)
    }

    pub(super) fn evidence(&mut self, evidence: &Evidence) {
        let sentence = self.state.judge(evidence).expect("was checked");
        self.turn = Some(Turn::Punishment { site: evidence.culprit(), height: evidence.height(), sentence });
    }
}

impl State {
    /// What evidence leads to, if its signatures hold.
    ///
    /// # Errors
    /// Why it leads to nothing.
    pub fn judge(&self, evidence: &Evidence) -> Result<Penalty, Refusal> {
        let (site, height, next) = (evidence.culprit(), evidence.height(), self.height().next());
        if !evidence.is_contradiction() {
            return Err(Refusal::NoContradiction);
        }
        if height > next {
            return Err(Refusal::EvidenceAhead { height, next });
        }
        let least = Height(next.0.saturating_sub(EVIDENCE_WINDOW));
        if height < least {
            return Err(Refusal::EvidenceOld { height, least });
        }
        if self.member(&site).is_none() {
            return Err(Refusal::UnknownMember(site));
        }
        let seat = self.seat(&site).filter(|seat| seat.covers(height)).ok_or(Refusal::NoVoteThen { site, height })?;
        if seat.suspended {
            return Err(Refusal::AlreadySuspended(site));
        }
        Ok(sentence(self.validators(), &site))
    }
}

/// What becomes of a culprit, by who decides the height at which the evidence is committed.
pub(crate) fn sentence(validators: &[SiteId], culprit: &SiteId) -> Penalty {
    let others = validators.iter().filter(|validator| *validator != culprit).count();
    let needed = validators.contains(culprit) && others < LEAST_VALIDATORS;
    if needed { Penalty::Suspended } else { Penalty::Removed }
}
