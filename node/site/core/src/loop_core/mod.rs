//! The part of the event loop's state that every feature works with: the three state machines and their queue of inputs.
//!
//! A feature keeps its own state, and gets the [`LoopCore`] as an argument. It reaches a feature above it only by
//! queueing a [`Step`].

mod activities;
mod alone;
mod budget;
mod checks;
mod contact;
mod handle;
mod records;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub use alone::{Alone, Standing};
pub use contact::Contact;
use godwit_api::acting;
use godwit_api::error::ApiProblem;
use godwit_config::storage::journal;
use godwit_daemon_routing::Routes;
use godwit_daemon_routing::tenants::Tenants;
use godwit_ledger::{failover, replica};
use godwit_protocol::actor::Actor;
use godwit_protocol::effect::Effect;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::site::{self, Load, Site};
use godwit_protocol::{ContainerId, ImageId};
pub use handle::{Completion, LoopHandle};
pub use records::{Fate, PendingRecord, Records};
use tokio::sync::{oneshot, watch};

use super::context::SiteContext;
use super::handoff::{Arrival, Expected, Tasks};
use super::history::History;
use super::replica::Ledger;
use super::states::States;
use crate::activity::Claim;

/// The interval of the state machines' ticks: a tenth of their shortest timeout.
pub const TICK: Duration = Duration::from_millis(200);

pub struct LoopCore {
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
    /// Whether the first measurement has arrived. It waits for the container engine.
    pub is_measured: watch::Sender<bool>,
    /// The containers whose present offer was made by `migrate --force`.
    pub forced: std::collections::BTreeSet<ContainerId>,
    pub contact: Contact,
    pub alone: Alone,
    /// The part of this site's announcements that the keeper of fleets sets.
    pub empty_slots: godwit_protocol::attributes::Attributes,
}

/// Work that the loop does before it takes the next event.
pub enum Step {
    Failover(failover::Input),
    Site(site::Input),
    Replica(replica::Input),
    /// Effects that the site state machine has returned outside a step.
    Effects(Vec<Effect>),
    /// An operator's command. Once its effects are performed and published, the channel gets the first offer that it appended.
    Operator(site::OperatorCommand, Option<Actor>, oneshot::Sender<Option<PendingRecord>>),
    /// A recovery has tried to bring a container up, or an early handoff is committed. Its last observation is void.
    Recovered(ContainerId),
    /// The operator's files have changed, so the process must re-execute itself.
    Reexecute,
}

/// An error after which the site must stop.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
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
    /// The offers whose journal entries were lost could not be stored.
    #[error("cannot store the offers of a lost journal")]
    LostJournal(#[source] std::io::Error),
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
        self.queue.push_back(Step::Operator(command, acting::current(), sender));
        offer
    }

    /// Runs `work` in a container's queue of tasks, and holds the claim until it ends. A handoff that begins later waits for it.
    pub fn in_turn<T: Send + 'static>(
        &mut self,
        claim: Claim,
        work: impl Future<Output = Result<T, ApiProblem>> + Send + 'static,
    ) -> Completion<T> {
        let container = claim.container;
        let (work, completion) = Completion::of(async move {
            let _claim = claim;
            work.await
        });
        self.queue_for(container, work);
        completion
    }

    /// As [`Self::in_turn`], for work without a result, which has any claim that it needs. The members of a group share their leader's queue.
    pub fn queue_for(&mut self, container: ContainerId, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.start_other(self.ledger.state().leader(&container), work);
    }

    /// A container and, if it leads a group, its followers, each with the image that it runs here. A container that has left the
    /// mesh is only ever dropped, and gets the zero id.
    pub fn with_followers(&self, container: &ContainerId) -> Vec<(ContainerId, ImageId)> {
        let state = self.ledger.state();
        let followers =
            state.group_members(container).into_iter().skip(1).filter(|_| state.leader(container) == *container);
        let image = |id: &ContainerId| {
            let registered = || state.container(id).map_or(ImageId([0; 32]), |known| known.register.image.id);
            self.site.image_of(id).map_or_else(registered, |image| image.id)
        };
        [*container].into_iter().chain(followers).map(|id| (id, image(&id))).collect()
    }

    /// The inputs for creating a container here. Those of its followers come after its own.
    pub fn arrivals(&self, container: &ContainerId) -> Vec<Arrival> {
        let state = self.ledger.state();
        let arrival = |(container, image)| Arrival {
            container,
            expected: Expected::of(state, &container, image),
            admission: self.context.admission_at(state),
            isolation: self.isolation_of(&container),
        };
        self.with_followers(container).into_iter().map(arrival).collect()
    }

    /// The isolation that must be enforced before a container starts; `None` for one without a home.
    pub fn isolation_of(&self, container: &ContainerId) -> Option<Tenants> {
        self.ledger.state().home(container).map(|_| self.tenants.clone())
    }
}
