//! Performs the handoff tasks that the site state machine requests: serve, prepare, freeze, fetch, resume.
//!
//! Tasks of one container run sequentially, in the order of their requests; tasks of different containers run
//! concurrently. Any task may be requested again after a restart, and then completes the earlier attempt.
//!
//! A handoff has two directories on each side. `handoffs/OFFER/` on disk holds `spec/` (the container's specification)
//! and `image/` (see [`Images`]). One of the same name on a tmpfs holds `frozen/` (the checkpoint). Memory pages are
//! streamed and have no directory: see [`streams`].

mod context;
mod deployment;
mod dirs;
mod freeze_turns;
mod group;
pub(in crate::daemon) mod image_store;
pub(super) mod image_transfer;
mod layer_cache;
mod source;
mod streams;
mod target;
pub(super) mod terms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use godwit_checkpoint::inventory::Terms;
use godwit_ledger::state::Container;
use godwit_net::Endpoint;
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::{Image, Kind, Mode, Profile};
use godwit_protocol::group::GroupMember;
use godwit_protocol::handoff::{Action, Outcome, Task};
use godwit_protocol::record::bid::Reason;
use godwit_protocol::{Address, Bytes, ContainerId, Hash, ImageId, MilliCpu, Millis, OfferId, SiteId};
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::chunks::{self, Part, Progress};
use crate::daemon::admission::{Admission, Way};
use crate::runtime::admission::{Admitted, Refusal};

use crate::daemon::routing::tenants::Tenants;
use crate::error::chain;
use crate::runtime::Spec;
use crate::runtime::traits::MigrationOps;
use context::{Context, Failure};
pub use deployment::ImageTransfers;
pub use dirs::HandoffDirs;
use image_store::Images;

/// A finished handoff task with its outcome.
#[derive(Debug)]
pub struct Finished {
    /// The task as the state machine requested it.
    pub task: Task,
    /// The task's result.
    pub outcome: Outcome,
}

/// A progress report of a running pull.
#[derive(Clone, Debug)]
pub struct Advance {
    /// The offer of the handoff that the pull belongs to.
    pub offer: OfferId,
    /// The part that is being pulled.
    pub part: Part,
    /// The pull's progress so far.
    pub progress: Progress,
}

/// The facts about a container that a handoff task needs, mostly from the ledger.
#[derive(Clone, Debug)]
pub struct Known {
    /// The id of the container's image.
    pub image: ImageId,
    /// The image for this site's architecture, with its reference, if the source runs that of another architecture.
    pub variant: Option<Image>,
    /// The container's mesh address.
    pub address: Address,
    /// The container's resource needs, migration mode and time limits.
    pub profile: Profile,
    /// Other members that may have the image, the likeliest first. Set only for a task that may pull the image.
    pub members: Vec<SiteId>,
    /// The source of the task's handoff, while that handoff is open.
    pub source: Option<SiteId>,
    /// Whether another site owns the container or it was retired. If so, no copy may run at this site.
    pub elsewhere: bool,
    /// Whether the source can skip pages that the target's warm copy has. Set only for a task that receives a pre-copy.
    pub accepts_warm_pages: bool,
    /// The container's added Linux capabilities, as the ledger records them.
    pub capabilities: AddedCapabilities,
    /// The name scope of the container's tenant, which the scope of its volumes must match.
    pub scope: Hash,
    /// The container's named volumes, as the ledger records them. Any other could displace a volume that this site keeps.
    pub(in crate::daemon) volumes: Vec<String>,
    /// The firewall rules that must be in force before a tenant's container is prepared.
    pub(in crate::daemon) isolation: Option<Tenants>,
    /// This site's admission. Set only for a task that creates the container.
    pub(in crate::daemon) admission: Option<Admission>,
    /// The terms with the target, for a task that serves; this site's own for any other.
    pub(in crate::daemon) terms: Terms,
    /// The disk limit of a guest that arrives.
    pub(in crate::daemon) disk: Option<super::disk::GuestDisk>,
    /// The failover hook that runs before each task of a protected container.
    pub(in crate::daemon) guard: Option<Arc<dyn Guard>>,
    /// The container's place in its group.
    pub(in crate::daemon) group: Option<GroupMember>,
    /// The other members, if the container leads a group.
    pub(in crate::daemon) followers: Vec<(ContainerId, Known)>,
}

/// Runs before each task of a handoff, and may refuse the task.
pub trait Guard: std::fmt::Debug + Send + Sync {
    fn before<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<Permit, crate::runtime::Error>>;
}

/// A guard's answer to a task.
pub struct Permit {
    /// False if the task would end a copy that a recovery may need. The failover ends that copy later.
    pub is_granted: bool,
    /// A lock that is held until the task ends.
    pub _lock: Option<Box<dyn Send>>,
}

impl Known {
    /// Placeholder facts for a container that has left the mesh.
    #[must_use]
    pub fn gone() -> Self {
        let profile = Profile {
            cpu: MilliCpu(0),
            memory: Bytes(0),
            gpu: 0,
            kind: Kind::Stateful,
            mode: Mode::default(),
            max_delay_ms: Millis(0),
            max_downtime_ms: Millis(0),
            max_dependency_ms: Millis(0),
        };
        let (image, address) = (ImageId([0; 32]), Address([0; 4].into()));
        Self {
            image,
            variant: None,
            address,
            profile,
            members: Vec::new(),
            source: None,
            elsewhere: true,
            accepts_warm_pages: false,
            capabilities: AddedCapabilities::default(),
            scope: Hash::ZERO,
            volumes: Vec::new(),
            isolation: None,
            admission: None,
            disk: None,
            terms: Terms::RELEASED,
            guard: None,
            group: None,
            followers: Vec::new(),
        }
    }

    /// The facts about a registered container, as seen from the site `me`.
    #[must_use]
    pub fn of(container: &Container, me: &SiteId) -> Self {
        let register = &container.register;
        Self {
            image: register.image.id,
            variant: None,
            address: register.address,
            profile: register.profile,
            members: Vec::new(),
            source: None,
            elsewhere: container.owner != *me,
            accepts_warm_pages: false,
            capabilities: AddedCapabilities::default(),
            scope: Hash::ZERO,
            volumes: Vec::new(),
            isolation: None,
            admission: None,
            disk: None,
            terms: Terms::RELEASED,
            guard: None,
            group: None,
            followers: Vec::new(),
        }
    }

    /// Fails if the specification that the source sent differs from the ledger's.
    fn check(&self, spec: &Spec) -> Result<(), Failure> {
        self.mismatch(spec).map_or(Ok(()), |what| Err(Failure::Other(what)))
    }

    /// Admits the specification with which the container arrives.
    pub(in crate::daemon) fn admit(&self, way: &Way, spec: &Spec) -> Result<Admitted, Refusal> {
        let unexpected = || Refusal::new("this site does not expect the container", "migrate it again");
        self.admission.as_ref().ok_or_else(unexpected)?.admit(way, &spec.deploy)
    }

    /// The first part of a specification that differs from the ledger's.
    #[must_use]
    pub fn mismatch(&self, spec: &Spec) -> Option<&'static str> {
        let (deploy, profile) = (&spec.deploy, &self.profile);
        let group = deploy
            .options
            .group
            .as_ref()
            .map(|group| (group.name.as_str(), group.network.is_some(), deploy.volume_scope));
        let registered =
            self.group.as_ref().map(|group| (group.name.as_str(), group.network.is_some(), Some(self.scope)));
        let same = [
            ("group", group == registered),
            ("image", spec.image.id == self.image),
            ("address", deploy.address == self.address),
            ("CPU share", deploy.cpu == profile.cpu),
            ("memory limit", deploy.memory == profile.memory),
            ("number of GPUs", deploy.gpu == profile.gpu),
            ("kind", deploy.kind == profile.kind),
            ("set of capabilities", deploy.options.added_capabilities() == self.capabilities),
            ("tenant of the volumes", deploy.volume_scope.is_none_or(|scope| scope == self.scope)),
            ("name of a volume", deploy.options.named_volumes.keys().all(|name| self.volumes.contains(name))),
        ];
        same.into_iter().find(|(_, is_same)| !is_same).map(|(what, _)| what)
    }
}

/// The task queues: one worker for each container with pending jobs.
pub struct Tasks {
    context: Arc<Context>,
    workers: BTreeMap<ContainerId, Worker>,
}

/// A handle to the tokio task that runs one container's jobs in order. Dropping it ends the task once its queue is empty.
struct Worker {
    jobs: mpsc::UnboundedSender<(Job, Arc<()>)>,
    /// Counts the unfinished jobs: each holds a clone.
    busy: Arc<()>,
}

enum Job {
    /// Performs a handoff task, given the ledger's facts about its container.
    Do(Task, Box<Known>),
    /// Runs work that is not part of a handoff, such as an operator's command.
    Other(BoxFuture<'static, ()>),
    /// Publishes the image to a target that lacks it.
    Image { offer: OfferId, image: ImageId, target: SiteId },
    /// Removes the directories and state of a handoff that has ended.
    Clean(OfferId),
}

impl Tasks {
    /// Creates the task queues, which work in `dirs` and report to the two channels. The channels can be unbounded because each
    /// task reports its outcome once, and the state machine requests only a few tasks for each handoff.
    #[must_use]
    pub fn new(
        runtime: Arc<dyn MigrationOps>,
        server: chunks::Server,
        images: Images,
        net: Endpoint,
        dirs: HandoffDirs,
        finished: mpsc::UnboundedSender<Finished>,
        advances: mpsc::UnboundedSender<Advance>,
    ) -> Self {
        dirs.clear_sockets();
        let (leaving, turns) = (streams::Leaving::default(), freeze_turns::FreezeTurns::default());
        streams::serve(&net, &server, &leaving, &turns, &runtime);
        let images = Arc::new(images);
        let lender = Arc::clone(&images);
        server.lend(Box::new(move |layers| {
            let lender = Arc::clone(&lender);
            Box::pin(async move { lender.lend(layers).await })
        }));
        let (bridges, ends, coming, travelled) = Default::default();
        let context = Context {
            runtime,
            server,
            images,
            net,
            dirs,
            leaving,
            turns,
            bridges,
            finished,
            advances,
            ends,
            coming,
            travelled,
            transfers: Default::default(),
        };
        Self { context: Arc::new(context), workers: BTreeMap::new() }
    }

    /// Queues a task of a container.
    pub fn start(&mut self, task: Task, known: Known) {
        // These actions follow the end of any earlier attempt. Cancel its transfers, so that they do not block the queue.
        if matches!(task.action, Action::Discard | Action::Serve { .. }) {
            self.context.end(task.offer).cancel();
        }
        self.queue(task.container, Job::Do(task, Box::new(known)));
    }

    /// Queues an operator's command for a container. Handoff tasks that are queued later wait for it.
    pub fn start_other(&mut self, container: ContainerId, work: impl Future<Output = ()> + Send + 'static) {
        self.queue(container, Job::Other(Box::pin(work)));
    }

    /// Removes leftover directories of all handoffs that are not `open`. Call it at startup, before the first task.
    pub fn clear(&self, open: &BTreeSet<OfferId>) {
        self.context.dirs.clear_directories(open);
    }

    /// Lets the target pull the image.
    pub fn serve_image(&mut self, container: ContainerId, offer: OfferId, image: ImageId, target: SiteId) {
        self.queue(container, Job::Image { offer, image, target });
    }

    /// Lets a group's target pull the image of the member with this transfer id. Ignores other ids and sites.
    pub fn serve_member_image(&mut self, transfer: OfferId, target: SiteId) {
        let Some(member) = context::lock(&self.context.transfers).get(&transfer).copied() else { return };
        if self.context.server.offers(&chunks::PartKey { offer: member.offer, part: Part::Spec }, target) {
            self.serve_image(member.leader, transfer, member.image, target);
        }
    }

    /// The offers whose target has pulled data since the last call.
    pub fn taken(&self) -> BTreeSet<OfferId> {
        self.context.server.taken().into_iter().map(|id| self.context.offer_of(id)).collect()
    }

    /// Cancels a handoff's transfers, and removes its directories after its last task.
    pub fn clean(&mut self, container: ContainerId, offer: OfferId) {
        self.context.end(offer).cancel();
        self.queue(container, Job::Clean(offer));
    }

    fn queue(&mut self, container: ContainerId, job: Job) {
        // Drop idle workers, since most containers that this site bids on never arrive. Only this function queues jobs, so an
        // idle worker cannot become busy meanwhile. A worker that panicked counts as idle, and is replaced.
        self.workers.retain(|_, worker| Arc::strong_count(&worker.busy) > 1);
        let context = &self.context;
        let worker = self.workers.entry(container).or_insert_with(|| {
            let (jobs, queue) = mpsc::unbounded_channel();
            tokio::spawn(work(Arc::clone(context), queue));
            Worker { jobs, busy: Arc::default() }
        });
        drop(worker.jobs.send((job, Arc::clone(&worker.busy))));
    }
}

async fn work(context: Arc<Context>, mut queue: mpsc::UnboundedReceiver<(Job, Arc<()>)>) {
    while let Some((job, _busy)) = queue.recv().await {
        match job {
            Job::Do(task, known) => {
                info!(offer = %task.offer.short(), container = %task.container.short(), action = ?task.action, "begin");
                let outcome = context.perform(&task, *known).await;
                info!(offer = %task.offer.short(), container = %task.container.short(), ?outcome, "end");
                drop(context.finished.send(Finished { task, outcome }));
            }
            Job::Other(work) => work.await,
            Job::Image { offer, image, target } => {
                // An export can take minutes. Stop waiting for it when the attempt ends, so that later jobs can run.
                let published = context.unless_ended(offer, context.publish_image(offer, image, target)).await;
                if let Ok(Err(failure)) = published {
                    warn!(offer = %offer.short(), %failure, "cannot serve the image");
                }
            }
            Job::Clean(offer) => context.clean(offer).await,
        }
    }
}

impl Context {
    async fn perform(&self, task: &Task, known: Known) -> Outcome {
        let (offer, container) = (task.offer, task.container);
        // CRIU may fault on missing pages, and the socket that `fetch` opened does not survive a daemon restart. Failing to
        // reopen it is not fatal: the restore may need no page.
        if let (Action::Restore | Action::Resume, Some(source)) = (task.action, known.source)
            && let Err(failure) = self.bridge(offer, source)
        {
            warn!(offer = %offer.short(), failure = chain(&failure), "cannot open the page stream to the source");
        }
        if let Some(isolation) = &known.isolation
            && let Err(error) = isolation.enforce().await
        {
            return Outcome::Failed(Failure::from(error).into());
        }
        let _permit = match known.guard.as_ref().filter(|_| !(task.action == Action::Resume && known.elsewhere)) {
            None => None,
            Some(guard) => match guard.before(task).await {
                Ok(Permit { is_granted: false, .. }) => return Outcome::Settled,
                Ok(permit) => Some(permit),
                Err(error) => return Outcome::Failed(Failure::from(error).into()),
            },
        };
        if !(task.action == Action::Resume && known.elsewhere)
            && let Some(group) = group::GroupTask::of(self, task, &known)
        {
            return group.perform(task.action).await.unwrap_or_else(|failure| Outcome::Failed(failure.into()));
        }
        let result = match task.action {
            Action::Serve { target } => self.serve(offer, container, known.profile.mode, known.terms, target).await,
            Action::Prepare { source } => self.prepare(offer, container, known, source).await,
            Action::Freeze { target } => self.freeze(offer, container, known.profile, target).await,
            Action::Fetch { source, root } => self.fetch(offer, source, root).await,
            Action::Restore => self.restore(offer, container).await,
            Action::Fill { source } => self.fill(offer, container, source).await,
            // This site was offline, and learns of its `Receipt` and of the source's `Reclaim` together.
            Action::Resume if known.elsewhere => {
                return Outcome::Failed(Reason::Failed(Text::clipped(
                    "the container was already returned to its source",
                )));
            }
            Action::Resume => return self.resume(offer, container).await,
            Action::Discard => self.discard(offer, &[container], known.elsewhere).await,
            Action::Thaw => self.thaw(offer, &[container]).await,
            Action::Release => self.release(offer, container).await,
        };
        result.unwrap_or_else(|failure| Outcome::Failed(failure.into()))
    }
}

#[cfg(test)]
mod tests;
