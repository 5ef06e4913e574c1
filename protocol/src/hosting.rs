//! The agreements by which operators run each other's containers, and a site's policy towards other operators.
//!
//! The ledger only stores an operator's agreements. Each of its sites applies them to its own bids and starts.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::bounded::List;
use crate::id::{OperatorId, SiteId};
use crate::signed::Signable;
use crate::units::{Bytes, MilliCpu};

/// The most operators with which one has agreements.
pub const MAX_PARTNERS: usize = 64;

/// All agreements of an operator, signed by its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreements {
    /// One more than that of the agreements which these replace, so that no site can repeat old ones.
    pub version: u64,
    /// One for each other operator.
    pub partners: List<Agreement, MAX_PARTNERS>,
}

impl Signable for Agreements {
    const DOMAIN: &'static str = "godwit/agreements";
    type Author = OperatorId;
}

/// An operator's side of an agreement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreement {
    /// The other operator.
    pub operator: OperatorId,
    /// What its containers may have at each of the author's sites; none if they may not run there.
    pub budget: Option<Budget>,
    /// Whether the author's new containers may run at its sites.
    pub may_run_ours: bool,
    /// Whether the author's sites restore the memory that its sites send.
    pub with_memory: bool,
}

/// A number of containers with the sums of their limits, or a bound on those.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// Running, stopped and sleeping containers, and those with a standby at the site.
    pub containers: u32,
    /// The sum of CPU limits.
    pub cpu: MilliCpu,
    /// The sum of memory limits.
    pub memory: Bytes,
    /// The number of GPUs. A share counts as a whole one.
    pub gpus: u16,
}

impl Budget {
    /// The sum of two uses.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            containers: self.containers.saturating_add(other.containers),
            cpu: self.cpu.plus(other.cpu),
            memory: self.memory.plus(other.memory),
            gpus: self.gpus.saturating_add(other.gpus),
        }
    }

    /// The larger of two uses, in each part.
    pub(crate) fn max(self, other: Self) -> Self {
        Self {
            containers: self.containers.max(other.containers),
            cpu: self.cpu.max(other.cpu),
            memory: self.memory.max(other.memory),
            gpus: self.gpus.max(other.gpus),
        }
    }

    /// Returns this use if it is within a bound, and otherwise names the first part that is not.
    pub(crate) fn check(self, most: &Self) -> Result<Self, Unwelcome> {
        let parts = [
            ("containers", self.containers > most.containers),
            ("CPU", self.cpu > most.cpu),
            ("memory", self.memory > most.memory),
            ("GPUs", self.gpus > most.gpus),
        ];
        parts.into_iter().find(|(_, exceeds)| *exceeds).map_or(Ok(self), |(part, _)| Err(Unwelcome::Budget(part)))
    }
}

/// The site that defined a container's service, and its operator at that time. An attribute of the container's `Register`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DefinedBy {
    /// The site.
    pub site: SiteId,
    /// Its operator.
    pub operator: Option<OperatorId>,
}

// Asserted by the site that registers the container.
// Checked by nobody. It chooses the budget only if a site of the host's own operator has asserted it.
impl Tag for DefinedBy {
    const TAG: u16 = 39;
    const CRITICAL: bool = false;
}

/// The sites whose checkpoints a site verifies. A site announces the number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verification {
    /// Of none.
    #[default]
    None = 0,
    /// Of other operators' sites.
    Others = 1,
    /// Of all other sites.
    All = 2,
}

/// A site's reason to refuse another operator's container, or its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unwelcome {
    /// No agreement gives the container's operator a budget.
    #[error("its operator has not run `godwit hosting allow` for the container's operator")]
    NoAgreement,
    /// The container does not fit the named part of the budget.
    #[error(
        "the budget for the container's operator has no room for more {0}; an unset limit counts as the most that a guest may have"
    )]
    Budget(&'static str),
    /// No agreement lets memory come from the source's operator.
    #[error("it takes no memory from the source's operator without `--with-memory`: use `migrate --restart`")]
    OnlyFiles,
    /// The checkpoint would have to be verified.
    #[error("it needs Godwit's CRIU to verify the source's checkpoint")]
    UnpatchedCriu,
    /// A sleeper's checkpoint would have to be verified, and nobody could take it back after a refusal.
    #[error("it verifies the source's checkpoints, and takes no sleeper: wake it first")]
    Asleep,
}

/// A site's settings and its operator's agreements. The default takes everything from everyone, unverified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosting {
    /// The site's operator, by [`Self::operator_of`].
    pub operator: Option<OperatorId>,
    /// Whether any member of the mesh has an operator.
    pub has_operators: bool,
    /// Whether other operators need an agreement.
    pub is_by_agreement: bool,
    /// The operators that need none, because they may deploy here.
    pub obeyed: Vec<OperatorId>,
    /// The operator's agreements.
    pub partners: Vec<Agreement>,
    /// Whose checkpoints the site verifies.
    pub verification: Verification,
    /// Whether its CRIU has the patches that verifying relies on.
    pub can_verify: bool,
    /// The CPU and memory limits that a guest's container gets here if it has none.
    pub ceiling: (MilliCpu, Bytes),
}

impl Hosting {
    /// The operator that a site with this mandate counts as. Any member can go without a mandate, so in a mesh with operators such a
    /// site is an operator of its own, whose key is the site's.
    #[must_use]
    pub fn operator_of(&self, site: SiteId, mandate: Option<OperatorId>) -> Option<OperatorId> {
        mandate.or(self.has_operators.then_some(OperatorId(site.0)))
    }

    /// Whether the site verifies the checkpoints from a site of this operator.
    #[must_use]
    pub fn verifies(&self, source: Option<OperatorId>) -> bool {
        match self.verification {
            Verification::None => false,
            Verification::Others => self.is_other(source),
            Verification::All => true,
        }
    }

    /// Whether an operator, or the lack of one, differs from the site's.
    #[must_use]
    pub fn is_other(&self, operator: Option<OperatorId>) -> bool {
        operator != self.operator
    }

    /// Checks that the site restores memory which a site of this operator sends.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn check_memory(&self, source: Option<OperatorId>, is_asleep: bool) -> Result<(), Unwelcome> {
        if self.needs_agreement(source) && !self.agreement(source).is_some_and(|its| its.with_memory) {
            return Err(Unwelcome::OnlyFiles);
        }
        self.check_verifier(source, is_asleep)
    }

    /// Checks that the site can verify a checkpoint from a site of this operator, if it has to.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub fn check_verifier(&self, source: Option<OperatorId>, is_asleep: bool) -> Result<(), Unwelcome> {
        match self.verifies(source) {
            true if is_asleep => Err(Unwelcome::Asleep),
            true if !self.can_verify => Err(Unwelcome::UnpatchedCriu),
            _ => Ok(()),
        }
    }

    /// The bound on an operator's containers at the site, if there is one. A budget also holds where no agreement is needed.
    ///
    /// # Errors
    /// If they may not run there.
    pub fn budget(&self, operator: Option<OperatorId>) -> Result<Option<Budget>, Unwelcome> {
        let budget = self.agreement(operator).and_then(|its| its.budget);
        if budget.is_none() && self.needs_agreement(operator) { Err(Unwelcome::NoAgreement) } else { Ok(budget) }
    }

    fn needs_agreement(&self, operator: Option<OperatorId>) -> bool {
        self.is_by_agreement && self.is_other(operator) && !operator.is_some_and(|key| self.obeyed.contains(&key))
    }

    fn agreement(&self, operator: Option<OperatorId>) -> Option<&Agreement> {
        self.partners.iter().find(|its| Some(its.operator) == operator && self.is_other(operator))
    }
}
