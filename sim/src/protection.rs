//! What a simulated host has for protected containers: its uptime clock, its fences, and its copies as a standby.

use std::collections::{BTreeMap, BTreeSet};

use godwit_ledger::failover::gates::Gate;
use godwit_ledger::failover::{Exemptions, Now, Stored};
use godwit_protocol::protection::Checkpoint;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::{ContainerId, Millis, OfferId, RecordId, Signed, Time};

/// The part of a host that outlives its process.
#[derive(Clone, Debug, Default)]
pub struct HostProtection {
    /// By how many thousandths its uptime clock runs fast; negative if it runs slow.
    pub drift: i64,
    /// The deadlines in each fence; none if it has never been open.
    pub fences: BTreeMap<ContainerId, Option<Now>>,
    /// Whether it holds replies, and the gates in its kernel. A missing one is shut.
    pub(crate) has_gates: bool,
    pub(crate) gates: BTreeMap<ContainerId, Gate>,
    /// Its complete copies, each with the container's counter.
    pub copies: BTreeMap<ContainerId, (Signed<Checkpoint>, u64)>,
    /// The longest lease that it may have granted.
    pub longest_lease: Option<Millis>,
    /// Whether its machine has lost power since its last process began.
    pub(crate) has_rebooted: bool,
    /// Whether the network delays the grants to it.
    pub gets_grants_late: bool,
    /// Until this time the network delays its takeover records.
    pub takes_over_late: Option<Time>,
    /// The takeovers that it has carried out.
    pub activated: BTreeMap<ContainerId, RecordId>,
    /// The containers that need no fence, as its disk has them.
    pub(crate) exemptions: Exemptions,
    /// The true time of each copy's state.
    pub(crate) taken: BTreeMap<ContainerId, Time>,
    /// Its last `PassOn` or `Recovered` record of each container.
    pub(crate) verdicts: BTreeMap<ContainerId, FailoverChange>,
    /// The handoffs that must not end its copy, which a recovery may need.
    pub(crate) spared: BTreeSet<OfferId>,
    /// Until this time it can bring no container up.
    pub(crate) is_broken_until: Option<Time>,
}

impl HostProtection {
    /// Its uptime at a true time.
    #[must_use]
    pub fn uptime(&self, now: Time) -> Time {
        Time(now.0.saturating_add_signed(now.0.cast_signed() * self.drift / 1_000))
    }

    /// Whether a container's packets pass.
    #[must_use]
    pub fn passes(&self, container: &ContainerId, now: Now) -> bool {
        let is_open = |until: Now| now.uptime < until.uptime && now.wall < until.wall;
        self.fences.get(container).is_none_or(|until| until.is_some_and(is_open))
    }

    /// What a starting process finds on disk.
    #[must_use]
    pub fn stored(&self) -> Stored {
        let copies = self.copies.values().map(|(checkpoint, _)| checkpoint.clone()).collect();
        Stored {
            longest_lease: self.longest_lease,
            has_rebooted: self.has_rebooted,
            copies,
            activated: self.activated.clone(),
        }
    }
}
