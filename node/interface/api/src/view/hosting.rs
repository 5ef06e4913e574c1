//! The agreements by which operators run each other's containers.

use godwit_protocol::hosting::{Agreement, Budget};
use godwit_protocol::{Bytes, MilliCpu, OperatorId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A number of containers with the sums of their limits, or a bound on those.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BudgetView {
    /// Running, stopped and sleeping containers, and those with a standby at the site.
    pub containers: u32,
    /// The CPU limits, in thousandths of a core.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// The memory limits.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// The GPUs. A share counts as a whole one.
    #[serde(default)]
    pub gpus: u16,
}

impl From<Budget> for BudgetView {
    fn from(Budget { containers, cpu, memory, gpus }: Budget) -> Self {
        Self { containers, cpu_m: cpu, memory_bytes: memory, gpus }
    }
}

/// A change of this operator's side of an agreement. An absent field keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HostingChange {
    /// The other operator: its public key, a unique prefix of at least 12 digits, or the name of one of its sites.
    pub operator: String,
    /// What its containers may have at each of this operator's sites.
    pub budget: Option<BudgetView>,
    /// Whether this operator's new containers may run at its sites.
    pub may_run_ours: Option<bool>,
    /// Whether this operator's sites restore the memory that its sites send.
    pub with_memory: Option<bool>,
    /// Ends the agreement instead, and takes the other operator out of the constraints of this one's containers.
    #[serde(default)]
    pub end: bool,
}

impl HostingChange {
    /// Changes an agreement as asked.
    pub fn apply(&self, agreement: &mut Agreement) {
        let budget = |its: BudgetView| Budget {
            containers: its.containers,
            cpu: its.cpu_m,
            memory: its.memory_bytes,
            gpus: its.gpus,
        };
        agreement.budget = self.budget.map(budget).or(agreement.budget).filter(|_| !self.end);
        agreement.may_run_ours = self.may_run_ours.unwrap_or(agreement.may_run_ours) && !self.end;
        agreement.with_memory = self.with_memory.unwrap_or(agreement.with_memory) && !self.end;
    }
}

/// One operator's side of an agreement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgreementView {
    /// What the other's containers may have at each of its sites; absent if they may not run there.
    pub budget: Option<BudgetView>,
    /// Whether its new containers may run at the other's sites.
    pub uses_other: bool,
    /// Whether its sites restore the memory that the other's send.
    pub with_memory: bool,
}

/// Another operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartnerView {
    /// Its public key.
    #[schema(value_type = String)]
    pub operator: OperatorId,
    /// The names of its sites.
    pub sites: Vec<String>,
    /// What this site's operator has agreed to.
    pub ours: AgreementView,
    /// What it has agreed to.
    pub theirs: AgreementView,
    /// What its containers count for at this site.
    pub used: BudgetView,
}

impl PartnerView {
    /// `sides` are this operator's and the other's.
    #[must_use]
    pub fn new(sites: Vec<String>, sides: [Agreement; 2], used: Budget) -> Self {
        let [ours, theirs] = sides.map(|side| AgreementView {
            budget: side.budget.map(Into::into),
            uses_other: side.may_run_ours,
            with_memory: side.with_memory,
        });
        Self { operator: sides[0].operator, sites, ours, theirs, used: used.into() }
    }
}

/// The other operators of the mesh, and the agreements with them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostingView {
    /// The public key of this site's operator.
    #[schema(value_type = Option<String>)]
    pub operator: Option<OperatorId>,
    /// Whether this site refuses operators without an agreement, as it does once the mesh's rules name operators.
    pub is_by_agreement: bool,
    /// The operators that have a site, or with which this one has an agreement.
    pub partners: Vec<PartnerView>,
    /// After the end of an agreement: the containers, fleets and services that may still run at the other's sites.
    pub notes: Vec<String>,
}

impl HostingView {
    /// A view without partners.
    #[must_use]
    pub fn new(operator: Option<OperatorId>, is_by_agreement: bool) -> Self {
        Self { operator, is_by_agreement, ..Self::default() }
    }

    /// Sets the notes.
    #[must_use]
    pub fn with_notes(self, notes: Vec<String>) -> Self {
        Self { notes, ..self }
    }
}
