//! Performs the handoff tasks that the site state machine requests: serve, prepare, freeze, fetch, resume.
//!
//! Tasks of one container run sequentially, in the order of their requests; tasks of different containers run
//! concurrently. Any task may be requested again after a restart, and then completes the earlier attempt.
//!
//! A handoff has two directories on each side. `handoffs/OFFER/` on disk holds `spec/` (the container's specification)
//! and `image/` (see [`Images`]). One of the same name on a tmpfs holds `frozen/` (the checkpoint). Memory pages are
//! streamed and have no directory: see [`streams`].

mod arrival;
mod context;
mod deployment;
mod dirs;
mod freeze_turns;
mod group;
pub mod image_store;
pub mod image_transfer;
mod layer_cache;
mod order;
mod source;
mod streams;
mod target;
pub mod terms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use arrival::{Arrival, Expected};
use context::{Context, Failure};
pub use deployment::ImageTransfers;
pub use dirs::HandoffDirs;
use futures::future::{BoxFuture, try_join_all};
use godwit_chunks::{Part, Progress};
use godwit_containers::State;
use godwit_containers::traits::MigrationOps;
use godwit_net::Endpoint;
use godwit_options::error::chain;
use godwit_protocol::bounded::Text;
use godwit_protocol::handoff::{Outcome, Task};
use godwit_protocol::record::bid::Reason;
use godwit_protocol::{ContainerId, ImageId, OfferId, SiteId};
use image_store::Images;
pub use order::{Guard, Haste, Incoming, Order, Permit, Preparation, Step};
use tokio::sync::mpsc;
use tracing::{info, warn};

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
    /// Performs a handoff task.
    Do(Box<Order>),
    /// Repeats a resume and its fill, if the container runs already.
    Continue(Box<[Order; 2]>),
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
        server: godwit_chunks::Server,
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
    pub fn start(&mut self, order: Order) {
        // These actions follow the end of any earlier attempt. Cancel its transfers, so that they do not block the queue.
        if matches!(order.step, Step::Discard { .. } | Step::Serve { .. } | Step::Thaw) {
            self.context.end(order.task.offer).cancel();
        }
        self.queue(order.task.container, Job::Do(Box::new(order)));
    }

    /// Lets packets and pages reach a container that the previous process has resumed. Reports only a successful resume.
    pub fn continue_resumed(&mut self, resume_and_fill: [Order; 2]) {
        self.queue(resume_and_fill[0].task.container, Job::Continue(Box::new(resume_and_fill)));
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
        let Some(member) = self.context.transfers.lock().get(&transfer).copied() else { return };
        if self.context.server.offers(&godwit_chunks::PartKey { offer: member.offer, part: Part::Spec }, target) {
            self.serve_image(member.leader, transfer, member.image, target);
        }
    }

    /// Sends the last dirty pages to a target that waits for them.
    pub fn yielded(&self, offer: OfferId) {
        self.context.leaving.yielded(offer);
    }

    /// The offers whose target has pulled data since the last call.
    pub fn taken(&self) -> BTreeSet<OfferId> {
        self.context.server.taken().into_iter().map(|id| self.context.offer_of(id)).collect()
    }

    /// The progress of the images, and the bytes of the files and of the memory, that this site has sent for an offer.
    pub fn sent(&self, offer: OfferId) -> (Progress, u64, u64) {
        let (mut images, mut all_files, mut all_memory) = (Progress::default(), 0, 0);
        for (id, [files, memory]) in self.context.leaving.sent(offer) {
            let image = self.context.server.progress(&godwit_chunks::PartKey { offer: id, part: Part::Image });
            let Progress { done, total } = image.unwrap_or_default();
            images.done += done;
            // The files follow the image, of which the target may have had some layers.
            images.total += if files > 0 { done } else { total };
            all_files += files;
            all_memory += memory;
        }
        (images, all_files, all_memory)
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
            Job::Do(order) => {
                let task = &order.task;
                info!(offer = %task.offer.short(), container = %task.container.short(), action = ?task.action, "begin");
                let outcome = context.perform(&order).await.unwrap_or_else(|failure| failure.outcome(&task.action));
                info!(offer = %task.offer.short(), container = %task.container.short(), ?outcome, "end");
                drop(context.finished.send(Finished { task: order.task, outcome }));
            }
            Job::Continue(orders) => {
                let offer = orders[0].task.offer.short();
                match context.continue_resumed(&orders).await {
                    Ok(is_continued) => info!(%offer, is_continued, "looked for a container that was resumed early"),
                    Err(failure) => warn!(%offer, %failure, "the container waits for the commit"),
                }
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
    /// Releases no member that is still held: a block that this site lacks may have returned the group to its source.
    async fn continue_resumed(&self, [resume, fill]: &[Order; 2]) -> Result<bool, Failure> {
        let states = try_join_all(resume.members.iter().map(|(member, _)| self.runtime.state(*member))).await?;
        let is_released = states.contains(&State::Running) && !states.contains(&State::Prepared);
        if !is_released || self.perform(resume).await? != Outcome::Resumed {
            return Ok(false);
        }
        drop(self.finished.send(Finished { task: resume.task.clone(), outcome: Outcome::Resumed }));
        self.perform(fill).await.map(|_| true)
    }

    async fn perform(&self, order: &Order) -> Result<Outcome, Failure> {
        let offer = order.task.offer;
        // CRIU may fault on missing pages, and the socket that `fetch` opened does not survive a daemon restart. Failing to
        // reopen it is not fatal: the restore may need no page.
        if let Some(Err(failure)) = order.step.page_source().map(|source| self.bridge(offer, source)) {
            warn!(offer = %offer.short(), failure = chain(&failure), "cannot open the page stream to the source");
        }
        if let Step::Resume { is_returned: true, .. } = order.step {
            let reason = Text::clipped("the container was already returned to its source");
            return Ok(Outcome::Failed(Reason::Failed(reason)));
        }
        if let Step::Prepare(preparation) = &order.step
            && let Some(isolation) = &preparation.leader().arrival.isolation
        {
            isolation.enforce().await?;
        }
        let permit = order.guard.before(&order.task).await?;
        if !permit.is_granted {
            return Ok(Outcome::Settled);
        }
        let outcome = self.perform_step(order).await?;
        order.guard.after(&order.task).await?;
        Ok(outcome)
    }

    async fn perform_step(&self, order: &Order) -> Result<Outcome, Failure> {
        let (offer, container) = (order.task.offer, order.task.container);
        if let Some(group) = group::GroupTask::of(self, order) {
            return group.perform(&order.step).await;
        }
        match order.step {
            Step::Serve { target, mode, terms, files } => {
                self.serve(offer, container, mode, terms, files, target).await
            }
            Step::Prepare(ref preparation) => self.prepare(offer, container, preparation).await,
            Step::Freeze { target, mode, haste } => self.freeze(offer, container, mode, haste, target).await,
            Step::Fetch { source, root } => self.fetch(offer, source, root).await,
            Step::Restore { .. } => self.restore(offer, container).await,
            Step::Resume { .. } => Ok(self.resume(offer, container).await),
            Step::Fill { source, places_late } => self.fill(offer, container, source, places_late).await,
            Step::Discard { elsewhere } => self.discard(offer, &[container], elsewhere).await,
            Step::Thaw => self.thaw(offer, &[container]).await,
            Step::Release => self.release(offer, container).await,
        }
    }
}

#[cfg(test)]
mod tests;
