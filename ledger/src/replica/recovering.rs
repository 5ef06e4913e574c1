//! A replica's part in a [recovery](crate::recover): it stops following the former validators, and follows the recovery's block
//! only if its site has accepted it.

use godwit_protocol::{Hash, SiteId};

use super::{Offence, Replica};
use crate::block::{BadCertificate, Block, Committed, Height};
use crate::light::certified_record::CertifiedRecord;
use crate::recover::{self, Accepted, Break, recovery_in};
use crate::refusal::Refusal;
use crate::rules::{Applied, BadBlock};

#[derive(Debug, Default)]
pub(super) struct Recovering {
    pub accepted: Accepted,
    pub pledge: Option<Pledge>,
    pub unfollowed: Option<Unfollowed>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pledge {
    plan: Hash,
    /// The last height at which it follows the former validators.
    until: Height,
}

/// A recovery that a replica has seen, and does not follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfollowed {
    /// Its site has not accepted it.
    Unaccepted(Break),
    /// It hears a quorum of the former validators among those that the recovery calls lost. The others have signed the recovery.
    QuorumHeard(Break),
}

/// Makes a recovery's block invalid as a proposal. Any member can build one, and votes for it would bypass its acceptance.
pub(super) fn refuse_recovery(block: &Block, applied: Applied) -> Result<Applied, BadBlock> {
    match (recovery_in(block), applied.records.first()) {
        (Some(_), Some(id)) => Err(BadBlock::Refused { index: 0, id: *id, source: Refusal::NotByConsensus }),
        _ => Ok(applied),
    }
}

impl Replica {
    /// Sets the recoveries that this replica follows.
    pub fn accept(&mut self, accepted: Accepted) {
        if self.recovering.accepted != accepted {
            self.recovering.accepted = accepted;
            self.catch_up.wake_all();
        }
    }

    /// Stops voting for a recovery with this plan, and follows the former validators no further than `until`. The host has stored
    /// that, and repeats this call before [`Input::Start`](super::Input::Start). The pledge ends with a recovery's block.
    pub fn pledge(&mut self, plan: Hash, until: Height) {
        self.recovering.pledge = Some(Pledge { plan, until });
        // The host may have stopped after it stored the block, and before it dropped the pledge.
        if self.state.last_recovery().is_some_and(|last| last.plan == plan) {
            self.forgot = self.forgot.filter(|_| !self.has_signed_last_block());
            self.recovering.pledge = None;
            return;
        }
        self.catch_up.wake_all();
        self.stop_height();
    }

    /// Whether this replica takes part in a recovery. Its site grants no lease meanwhile.
    #[must_use]
    pub const fn is_pledged(&self) -> bool {
        self.recovering.pledge.is_some()
    }

    /// The recovery that holds this replica back.
    #[must_use]
    pub const fn unfollowed(&self) -> Option<Unfollowed> {
        self.recovering.unfollowed
    }

    /// Whether the last block is that of the recovery to which this replica is pledged.
    pub(super) fn has_signed_last_block(&self) -> bool {
        let last = self.state.last_recovery().zip(self.recovering.pledge);
        last.is_some_and(|(last, pledge)| last.plan == pledge.plan && last.height == self.state.height())
    }

    /// Extends the pledge up to its recovery, if that is among these blocks: another site may have signed a higher tip.
    pub(super) fn extend_pledge(&mut self, blocks: &[Committed]) {
        let (mesh, Some(pledge)) = (self.state.mesh(), &mut self.recovering.pledge) else { return };
        let is_its = |it: &&Committed| {
            let plan =
                recovery_in(&it.block).map(|recovery| &recovery.plan).filter(|plan| plan.id(&mesh) == pledge.plan);
            plan.is_some_and(|plan| recover::check_signed(&it.block.header, &it.certificate, plan).is_ok())
                && CertifiedRecord::of(it, 0).is_some_and(|record| record.check_included().is_ok())
        };
        if let Some(recovery) = blocks.iter().find(is_its) {
            pledge.until = pledge.until.max(Height(recovery.block.header.height.0.saturating_sub(1)));
        }
    }

    /// Whether this replica may take a snapshot with these links. A pledged one takes only one that comes after its recovery.
    pub(super) fn keeps_pledge<'a>(&self, links: impl Iterator<Item = &'a CertifiedRecord>) -> bool {
        let mut recoveries = links.filter_map(|link| recover::recovery_of(&link.record.body.message));
        let mesh = self.state.mesh();
        self.recovering.pledge.is_none_or(|pledge| recoveries.any(|recovery| recovery.plan.id(&mesh) == pledge.plan))
    }

    pub(super) fn leave_the_recovery(&mut self) {
        if self.state.last_recovery().is_some_and(|last| last.height == self.state.height()) {
            self.recovering.pledge = None;
        }
        let height = self.state.height();
        self.recovering
            .unfollowed
            .take_if(|(Unfollowed::Unaccepted(it) | Unfollowed::QuorumHeard(it))| it.height <= height);
    }

    /// Checks the certificate of a valid next block, and returns whether this replica follows it now. `ordinary` judges any
    /// certificate but a recovery's.
    pub(super) fn follows(
        &mut self,
        committed: &Committed,
        ordinary: impl FnOnce(&[SiteId]) -> Result<(), BadCertificate>,
    ) -> Result<bool, Offence> {
        let (header, pledge) = (&committed.block.header, self.recovering.pledge);
        let bad = |source| Offence::BadCertificate { height: header.height, source };
        let Some(recovery) = recovery_in(&committed.block) else {
            ordinary(self.state.validators()).map_err(bad)?;
            return Ok(pledge.is_none_or(|pledge| header.height <= pledge.until));
        };
        let plan = &recovery.plan;
        recover::check_signed(header, &committed.certificate, plan).map_err(bad)?;
        if let Some(pledge) = pledge {
            return Ok(pledge.plan == plan.id(&header.mesh));
        }
        let is_heard = |site: &&SiteId| **site == self.host.me || self.connected.contains(site);
        let hears_quorum = self.state.quorum().is_met(plan.lost.iter().filter(is_heard).count());
        self.recovering.unfollowed = if !self.recovering.accepted.under(&self.state).has(header, recovery) {
            Some(Unfollowed::Unaccepted(Break::at(header)))
        } else {
            hears_quorum.then(|| Unfollowed::QuorumHeard(Break::at(header)))
        };
        Ok(self.recovering.unfollowed.is_none())
    }
}
