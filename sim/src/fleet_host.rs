//! A simulated host's specifications, stopped members and running duties.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use godwit_ledger::fleet::{Duty, Lane};
use godwit_protocol::fleet::Slot;
use godwit_protocol::{ContainerId, FleetId, Hash, Message, Millis, RecordId, SiteId, Time};

/// The part of a host that only the [`FLEET_SEEDS`](crate::plan::FLEET_SEEDS) use. It survives the process, except for `memory`.
#[derive(Debug, Default)]
pub(crate) struct FleetHost {
    /// The digests of the specifications on its disk.
    pub specifications: BTreeSet<Hash>,
    /// The members that it has stopped. The engine keeps their copies as they are.
    pub stopped: BTreeSet<ContainerId>,
    pub memory: FleetMemory,
}

/// The state that ends with the process.
#[derive(Debug, Default)]
pub(crate) struct FleetMemory {
    pub prepared: BTreeSet<Hash>,
    pub jobs: BTreeMap<(FleetId, Lane), Job>,
    /// For how long each site has been silent while a quorum was heard.
    pub silence: BTreeMap<SiteId, Millis>,
}

/// The rest of a duty.
#[derive(Debug, Default)]
pub(crate) struct Job {
    pub steps: VecDeque<JobStep>,
    /// The true time of the next step, or the deadline of the awaited record.
    pub next: Time,
    /// The record that must be committed before the next step.
    pub awaits: Option<RecordId>,
    /// The turn to release if a step fails.
    pub turn: Option<(Slot, u32)>,
}

/// A step of a duty. A crash may come between any two.
#[derive(Debug)]
pub(crate) enum JobStep {
    /// The engine works for up to so many milliseconds, and may fail.
    Work(u64),
    Wait(Millis),
    Fetch(u32),
    MarkPrepared(u32),
    Append(Box<Message>),
    Register(Slot, u32),
    BeginTrial(Slot, u32, ContainerId),
    Stop(ContainerId),
    Start(ContainerId),
    Retire(ContainerId),
    Offer(ContainerId),
}

impl Job {
    pub fn new(duty: Duty, steps: Vec<JobStep>) -> Self {
        let turn = match duty {
            Duty::Fill(slot, revision) | Duty::Update(slot, revision, _) | Duty::Judge(slot, revision, _) => {
                Some((slot, revision))
            }
            _ => None,
        };
        Self { steps: steps.into(), turn, ..Self::default() }
    }
}

impl FleetMemory {
    /// Wakes the job that awaits a record. After a refusal it fails as at its deadline.
    pub fn settle(&mut self, record: &RecordId, is_committed: bool) {
        if let Some(job) = self.jobs.values_mut().find(|job| job.awaits == Some(*record)) {
            job.awaits.take_if(|_| is_committed);
            job.next = Time::default();
        }
    }
}
