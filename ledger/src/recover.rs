//! Plans, builds, signs and accepts the block that continues a ledger whose quorum is lost for good.
//!
//! Invariant: no quorum vouches for that block, so nobody follows it without having [`Accepted`] it. Its certificate has the
//! signatures of all new validators.

use std::collections::BTreeSet;

use ed25519_dalek::SigningKey;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::List;
use godwit_protocol::record::quorum_recovery::{Consent, QuorumRecovery, RecoveryPlan, Tip};
use godwit_protocol::signed::sign_bytes;
use godwit_protocol::{ContainerId, Hash, MeshId, Message, Millis, OperatorId, Signature, Signed, SiteId, Time};

use crate::block::{BadCertificate, Block, Certificate, Committed, Header, Height, precommit_bytes};
use crate::quorum::Quorum;
use crate::record::{Measured, Record};
use crate::refusal::Refusal;
use crate::rules::{self, BadBlock};
use crate::state::State;

/// The round in a recovery's certificate, which consensus never reaches.
const ROUND: u32 = u32::MAX;

/// The recoveries that a site, a vehicle or an auditor follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accepted {
    /// The hashes of their blocks, or the ids of their plans.
    pub hashes: BTreeSet<Hash>,
    /// The operators whose consent counts.
    pub operators: BTreeSet<OperatorId>,
}

impl Accepted {
    /// Accepts the recoveries with these hashes, and those to which one of these operators has consented.
    pub fn new(hashes: impl IntoIterator<Item = Hash>, operators: impl IntoIterator<Item = OperatorId>) -> Self {
        Self { hashes: hashes.into_iter().collect(), operators: operators.into_iter().collect() }
    }

    /// The same without the operator keys that a state shows as replaced.
    #[must_use]
    pub fn under(&self, state: &State) -> Self {
        Self::new(self.hashes.iter().copied(), self.operators.iter().copied().filter(|key| !state.is_replaced(*key)))
    }

    /// Whether a plan is accepted, by its id or by one of these consents.
    #[must_use]
    pub fn has_plan(&self, mesh: &MeshId, plan: &RecoveryPlan, consents: &[Signed<Consent>]) -> bool {
        let id = plan.id(mesh);
        let counts = |one: &Signed<Consent>| {
            one.body.plan == id && self.operators.contains(&one.author) && one.clone().verify(mesh).is_ok()
        };
        self.hashes.contains(&id) || consents.iter().any(counts)
    }

    /// Whether the recovery in a block is accepted.
    #[must_use]
    pub fn has(&self, header: &Header, recovery: &QuorumRecovery) -> bool {
        self.hashes.contains(&header.hash()) || self.has_plan(&header.mesh, &recovery.plan, &recovery.consents)
    }
}

/// The block of a recovery, where the former validators' ledger ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
#[error("block {height} is a recovery, which no quorum vouches for; its hash is {block}")]
pub struct Break {
    /// Its height.
    pub height: Height,
    /// The hash of its header, by which it is accepted.
    pub block: Hash,
}

impl Break {
    /// The break at a recovery's header.
    #[must_use]
    pub fn at(header: &Header) -> Self {
        Self { height: header.height, block: header.hash() }
    }
}

/// The recovery in a block, if it is a recovery's.
#[must_use]
pub fn recovery_in(block: &Block) -> Option<&QuorumRecovery> {
    match &block.records[..] {
        [only] => recovery_of(&only.body.message),
        _ => None,
    }
}

/// The recovery that a message holds.
#[must_use]
pub fn recovery_of(message: &Message) -> Option<&QuorumRecovery> {
    if let Message::Recover(recovery) = message { Some(recovery) } else { None }
}

/// Checks that all new validators have signed a recovery's block.
///
/// # Errors
/// [`BadCertificate`] names what is wrong.
pub fn check_signed(header: &Header, certificate: &Certificate, plan: &RecoveryPlan) -> Result<(), BadCertificate> {
    certificate.check_for(header, &plan.validators, Quorum::all(plan.validators.len()))
}

/// The plan by which `initiator` continues the ledger without these validators. The surviving ones keep their seats, and the
/// initiator has one too.
///
/// # Errors
/// The precondition that the plan misses.
pub fn plan(state: &State, initiator: SiteId, lost: &BTreeSet<SiteId>) -> Result<RecoveryPlan, Refusal> {
    let survivors = state.validators().iter().copied().filter(|site| !lost.contains(site));
    let validators = List::first(survivors.chain([initiator]).collect::<BTreeSet<_>>());
    let plan = RecoveryPlan {
        epoch: state.membership_epoch(),
        initiator,
        lost: List::first(lost.iter().copied()),
        validators,
    };
    state.check_recovery_plan(&plan).map(|()| plan)
}

/// The containers that a recovery with these sites would leave in doubt, each with a site that may have it.
#[must_use]
pub fn doubts(state: &State, taking_part: &BTreeSet<SiteId>) -> Vec<(ContainerId, SiteId)> {
    let doubts = state.doubts_without(|site| taking_part.contains(site));
    doubts.into_iter().map(|doubt| (doubt.container, doubt.site)).collect()
}

/// Signs a state's last block for a plan. The site must have stopped following the former validators, durably.
///
/// # Panics
/// Never: a tip is far below the codec's limit.
#[must_use]
pub fn sign_tip(state: &State, key: &SigningKey, plan: &RecoveryPlan) -> Signed<Tip> {
    let tip = Tip { plan: plan.id(&state.mesh()), height: state.height(), block: state.tip() };
    Signed::sign(&state.mesh(), key, tip).expect("a tip is small").into_signed()
}

/// Builds a recovery's block on a state that has the highest of the tips. `key` is the initiator's.
///
/// # Errors
/// The precondition that the recovery misses.
pub fn build(
    state: &State,
    key: &SigningKey,
    now: Time,
    (plan, consents): (RecoveryPlan, Vec<Signed<Consent>>),
    mut tips: Vec<Signed<Tip>>,
) -> Result<Block, Refusal> {
    tips.sort_by_key(|tip| tip.author);
    let (sequence, expires) = (state.next_sequence(&plan.initiator), now.max(state.time()).after(Millis(1_000)));
    let too_large = || Refusal::TooLarge { size: usize::MAX };
    let (consents, tips) = (List::first(consents), List::new(tips).map_err(|_| too_large())?);
    let message =
        Message::Recover(Box::new(QuorumRecovery { plan, consents, tips, attributes: Attributes::default() }));
    let record = Signed::sign(&state.mesh(), key, Record { sequence, expires, message }).map_err(|_| too_large())?;
    rules::build_recovery(state, now, Measured::of(&state.mesh(), &record).map_err(|_| too_large())?)
}

/// Validates a recovery's block against the state before it, and signs it. A site signs one block for each plan.
///
/// # Errors
/// [`BadBlock`] names the first rule that it breaks.
pub fn sign(state: &State, key: &SigningKey, block: &Block) -> Result<(SiteId, Signature), BadBlock> {
    recovery_in(block).ok_or(BadBlock::Empty)?;
    rules::validate(state, block, &rules::verify_records(&state.mesh(), block)?)?;
    let (site, header) = (key.verifying_key().into(), &block.header);
    Ok((site, sign_bytes(key, &precommit_bytes(&header.mesh, header.height, ROUND, header.hash(), site))))
}

/// Joins a recovery's block with the signatures of the new validators.
///
/// # Errors
/// [`BadCertificate`] if one is missing or forged.
pub fn certify(block: Block, signatures: Vec<(SiteId, Signature)>) -> Result<Committed, BadCertificate> {
    let header = &block.header;
    let certificate =
        Certificate { height: header.height, round: ROUND, block: header.hash(), signatures: List::first(signatures) };
    let recovery = recovery_in(&block).ok_or(BadCertificate::TooFew { votes: 0, of: 0 })?;
    check_signed(header, &certificate, &recovery.plan)?;
    Ok(Committed { block, certificate })
}

#[cfg(test)]
mod tests;
