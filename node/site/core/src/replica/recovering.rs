//! Stores a site's pledge to a recovery, and tells the replica which recoveries the site has accepted.
//!
//! Invariant: a pledge is on disk before the site signs its tip, and a block's hash before the site signs that block.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use godwit_config::storage::layout::PLEDGE;
use godwit_config::storage::{json, recoveries};
use godwit_ledger::block::{Block, Height};
use godwit_ledger::light::validator_chain::ValidatorChain;
use godwit_ledger::recover::Accepted;
use godwit_ledger::store::{Store, StoreError};
use godwit_protocol::Hash;
use godwit_protocol::record::quorum_recovery::RecoveryPlan;
use serde::{Deserialize, Serialize};

use super::Ledger;

/// A site's part in a recovery.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pledge {
    pub plan: RecoveryPlan,
    /// The one block that this site signs for the plan.
    pub block: Option<Block>,
}

pub(super) struct PledgeFile {
    path: PathBuf,
    pledge: Option<Pledge>,
}

impl PledgeFile {
    pub fn open(data: &Path) -> anyhow::Result<Self> {
        let path = data.join(PLEDGE);
        let remedy = "if it is damaged, finish the recovery without this site, and then move it away";
        let pledge = json::read(&path).with_context(|| format!("read {}; {remedy}", path.display()))?;
        if matches!(pledge, Some(None)) {
            // Earlier releases have left a file without a pledge.
            drop(std::fs::remove_file(&path));
        }
        Ok(Self { path, pledge: pledge.flatten() })
    }

    pub const fn get(&self) -> Option<&Pledge> {
        self.pledge.as_ref()
    }

    pub fn set(&mut self, pledge: Option<Pledge>) -> io::Result<()> {
        json::write_or_remove(&self.path, pledge.as_ref())?;
        self.pledge = pledge;
        Ok(())
    }
}

impl Ledger {
    /// Gives a new replica the accepted recoveries, and a pledge whose block it lacks.
    pub(super) fn resume_recoveries(&mut self, site_key: &Path) -> anyhow::Result<()> {
        let hashes = recoveries::read(site_key);
        let hashes = hashes.with_context(|| format!("read {}", recoveries::path(site_key).display()))?;
        self.accept(Accepted::new(hashes, []));
        // A later epoch shows that the recovery is over, or can no longer be built.
        if self.pledge.get().is_some_and(|pledge| pledge.plan.epoch >= self.committed().membership_epoch()) {
            self.follow_until(self.committed().height());
        }
        Ok(())
    }

    /// Follows these recoveries too.
    pub fn accept(&mut self, further: Accepted) {
        self.accepted.hashes.extend(further.hashes);
        self.accepted.operators.extend(further.operators);
        self.replica.accept(self.accepted.clone());
    }

    /// The recoveries that this site follows, without the operator keys that have been replaced.
    pub fn accepted(&self) -> Accepted {
        self.accepted.under(self.committed())
    }

    pub fn pledge(&self) -> Option<&Pledge> {
        self.pledge.get().filter(|_| self.replica.is_pledged())
    }

    /// The id of the plan in the stored pledge.
    pub fn pledged_plan(&self) -> Option<Hash> {
        Some(self.pledge.get()?.plan.id(&self.committed().mesh()))
    }

    /// Stores a pledge, and stops voting and following.
    pub fn store_pledge(&mut self, pledge: Pledge) -> io::Result<()> {
        self.pledge.set(Some(pledge))?;
        self.follow_until(self.committed().height());
        Ok(())
    }

    /// Deletes the pledge. The replica keeps it until the process restarts.
    pub fn withdraw_pledge(&mut self) -> io::Result<()> {
        self.pledge.set(None)
    }

    /// Lets a pledged site follow the former validators up to the parent of the recovery's block.
    pub fn follow_until(&mut self, parent: Height) {
        if let Some(plan) = self.pledged_plan() {
            self.replica.pledge(plan, parent);
        }
    }

    /// The changes of the validators since the genesis, with the recoveries.
    pub fn lineage(&self) -> Result<ValidatorChain, StoreError> {
        self.store.lineage(self.committed().height().next())
    }
}
