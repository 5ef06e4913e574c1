//! The part of the event loop's state that every feature works with: the three state machines and their queue of inputs.
//!
//! A feature keeps its own state, and gets the [`LoopCore`] as an argument. It reaches a feature above it only by
//! queueing a [`Step`].

mod checks;
mod handle;
mod records;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use godwit_ledger::{failover, replica};
use godwit_protocol::ContainerId;
use godwit_protocol::effect::Effect;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::site::{self, Load, Site};
use tokio::sync::oneshot;

use super::context::SiteContext;
use super::handoff::{Known, Tasks};
use super::history::History;
use super::replica::Ledger;
use super::routing::Routes;
use super::routing::tenants::Tenants;
use super::states::States;
use crate::api::error::ApiProblem;
use crate::storage::journal;
pub(super) use handle::{Completion, LoopHandle};
pub(super) use records::{Fate, PendingRecord, Records};

/// The interval of the state machines' ticks: a tenth of their shortest timeout.
pub(super) const TICK: Duration = Duration::from_millis(200);

pub(super) struct LoopCore {
    pub context: Arc<SiteContext>,
    pub site: Site,
    pub ledger: Ledger,
    pub failover: failover::Failover,
    /// The loop empties this queue after each event.
    pub queue: VecDeque<Step>,
    pub records: Records,
    /// The journal's entries of the handoffs that are still open.
    pub journaled: Vec<JournalEntry>,
    pub tasks: Tasks,
    pub routes: Routes,
    pub tenants: Tenants,
    pub states: States,
    pub history: History,
    /// The latest measurement of this site.
    pub load: Load,
    /// The containers whose present offer was made by `migrate --force`.
    pub forced: std::collections::BTreeSet<ContainerId>,
}

/// Work that the loop does before it takes the next event.
pub(super) enum Step {
    Failover(failover::Input),
    Site(site::Input),
    Replica(replica::Input),
    /// Effects that the site state machine has returned outside a step.
    Effects(Vec<Effect>),
    /// An operator's command. Once its effects are performed and published, the channel gets the first offer that it appended.
    Operator(site::OperatorCommand, oneshot::Sender<Option<PendingRecord>>),
    /// A recovery has tried to bring a container up, so the last observation of that container is void.
    Recovered(ContainerId),
    /// The operator's files have changed, so the process must re-execute itself.
    Reexecute,
}

/// An error after which the site must stop.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fatal {
    /// A journal write failed. A handoff must not take a step that is not journaled.
    #[error("cannot write the handoff journal")]
    Journal(#[from] journal::Error),
    /// The WAL or the block store failed. A vote must not be sent unless it is durable.
    #[error(transparent)]
    Ledger(#[from] super::replica::Error),
    /// A lease's duration could not be stored. A lease must not be granted unless it is durable.
    #[error("cannot store the duration of a lease")]
    Lease(#[source] std::io::Error),
    /// A recovery's outcome could not be stored. Without it, this site might start a container that it has passed on.
    #[error("cannot store the outcome of a recovery")]
    Verdict(#[source] std::io::Error),
    /// A message of this site exceeds a limit, which is a bug.
    #[error("cannot encode this site's own message")]
    Malformed(#[from] godwit_protocol::Malformed),
}

impl LoopCore {
    pub fn enqueue_site_input(&mut self, input: site::Input) {
        self.queue.push_back(Step::Site(input));
    }

    pub fn enqueue_failover(&mut self, input: failover::Input) {
        self.queue.push_back(Step::Failover(input));
    }

    /// Queues a [`Step::Operator`].
    pub fn enqueue_operator(&mut self, command: site::OperatorCommand) -> oneshot::Receiver<Option<PendingRecord>> {
        let (sender, offer) = oneshot::channel();
        self.queue.push_back(Step::Operator(command, sender));
        offer
    }

    /// Runs `work` in a container's queue of tasks. A handoff that begins later waits for it.
    pub fn in_turn<T: Send + 'static>(
        &mut self,
        container: ContainerId,
        work: impl Future<Output = Result<T, ApiProblem>> + Send + 'static,
    ) -> Completion<T> {
        let (work, completion) = Completion::of(work);
        self.queue_for(container, work);
        completion
    }

    /// As [`Self::in_turn`], for work without a result. The members of a group share their leader's queue.
    pub fn queue_for(&mut self, container: ContainerId, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.start_other(self.ledger.state().leader(&container), work);
    }

    /// Collects the ledger's data on a container for a handoff task. If the container `arrives` here, this includes its
    /// capabilities, name scope and tenant isolation.
    pub fn known(&self, container: &ContainerId, arrives: bool) -> Known {
        let state = self.ledger.state();
        // A container that has left the mesh is only ever dropped, which needs no image.
        let mut known = state.container(container).map_or_else(Known::gone, |known| Known::of(known, &self.context.me));
        known.image = self.site.image_of(container).map_or(known.image, |image| image.id);
        known.terms = self.context.terms;
        known.group = state.group(container);
        if arrives {
            known.capabilities = state.container_attributes(container).get().unwrap_or_default();
            known.scope = state.first_name_scope(container);
            known.volumes = super::volume_names::of(state.container_attributes(container));
            known.admission = Some(self.context.admission_at(state));
            known.isolation = self.isolation_of(container);
            known.disk = self.context.disk.guest_at(state.home(container).as_ref());
        }
        if state.leader(container) == *container {
            let followers = state.group_members(container).into_iter().skip(1);
            known.followers = followers.map(|id| (id, self.known(&id, arrives))).collect();
        }
        known
    }

    /// The isolation that must be enforced before a container starts; `None` for one without a home.
    pub fn isolation_of(&self, container: &ContainerId) -> Option<Tenants> {
        self.ledger.state().home(container).map(|_| self.tenants.clone())
    }
}

/// The container that a journal entry names. Only the first entry of each handoff names one.
pub(super) fn container_of(entry: &JournalEntry) -> Option<ContainerId> {
    match entry {
        JournalEntry::Bid { container, .. } | JournalEntry::Freeze { container, .. } => Some(*container),
        _ => None,
    }
}
