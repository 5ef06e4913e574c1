//! What a simulated host keeps in order to work without a quorum, to take the mesh's time, and to take part in a recovery.

use std::collections::{BTreeMap, BTreeSet};

use godwit_ledger::block::Height;
use godwit_ledger::pending::PendingChanges;
use godwit_ledger::recover::Accepted;
use godwit_protocol::{Address, ContainerId, Hash, Millis, SiteId, Time};

/// The part of a host that only the [`ALONE_SEEDS`](crate::plan::ALONE_SEEDS) use. It survives the process, except for `memory`.
#[derive(Debug, Default)]
pub(crate) struct Alone {
    pub pending: PendingChanges,
    /// The plan of the recovery in which it takes part, and the last height at which it follows the former validators.
    pub pledge: Option<(Hash, Height)>,
    pub accepted: Accepted,
    /// Whether its operator has set `vote = false`.
    pub is_unwilling: bool,
    /// The mesh's time minus its system clock, in ms.
    pub correction: i64,
    /// The copies that an operator has given up while this site was alive. The checkers count none of them.
    pub written_off: BTreeSet<ContainerId>,
    /// The address with which each container of its pending changes was started.
    pub addresses: BTreeMap<ContainerId, Address>,
    pub memory: Memory,
}

/// What ends with the process. All times are true times.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// When it started, or last heard a quorum.
    pub heard: Time,
    /// For how long each validator has been silent while a quorum was heard.
    pub silence: BTreeMap<SiteId, Millis>,
    /// Before this time it does not submit its oldest pending change again.
    pub submits: Time,
    /// The time at which the registrations of the process before have expired.
    pub registrations_expire: Option<Time>,
}
