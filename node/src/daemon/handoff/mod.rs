//! Does what a site's brain asks for: serving, preparing, freezing, pulling, resuming.
//!
//! Tasks of one container run one after the other, in the order in which they were asked for; those of different
//! containers side by side. Every task may be asked for again, after a restart, and then finishes what was begun.
//!
//! A handoff has two folders on either side, `handoffs/OFFER/` on disk, with `spec/` (what the container is made from) and
//! `image/` (see [`Images`]), and one of the same name in memory, with `frozen/` (its state). Its memory has no folder: see
//! [`pages`].

mod dirs;
pub(in crate::daemon) mod image_store;
mod layer_cache;
mod streams;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use godwit_deadline::scaled;
use godwit_ledger::state::Container;
use godwit_net::Endpoint;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::{Kind, Mode, Profile};
use godwit_protocol::handoff::direct::Word;
use godwit_protocol::handoff::{Action, Outcome, Task};
use godwit_protocol::record::bid::Reason;
use godwit_protocol::{Address, Bytes, ContainerId, Hash, ImageId, MilliCpu, Millis, OfferId, SiteId};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::api::error::chain;
use crate::chunks::{self, ManifestError, Part, PartKey, Progress, PublishError, Pull, PullError, Pulled};
use crate::runtime::{self, Cause, Runtime, Spec, State};
pub use dirs::Places;
use image_store::Images;
use streams::Which;

/// How long a part is asked for that its source has not yet published: the engine takes minutes to write an image of some
/// gigabytes.
const PUBLICATION: Duration = Duration::from_secs(600);

/// How long the frozen state is still waited for that comes by itself, once it was yielded. Then it is asked for.
const COMING: Duration = Duration::from_secs(1);

/// How often the source is told again that the target lacks the image: words may be lost.
const SAY_AGAIN: Duration = Duration::from_secs(5);

/// How often a resume is asked for again whose outcome is unknown, before an operator is called.
const RESUME_TRIES: u32 = 10;

/// A task that ended.
#[derive(Debug)]
pub struct Finished {
    /// The task.
    pub task: Task,
    /// How it ended.
    pub outcome: Outcome,
}

/// Long work that advances.
#[derive(Clone, Debug)]
pub struct Advance {
    /// In which handoff.
    pub offer: OfferId,
    /// What is being pulled.
    pub part: Part,
    /// How far.
    pub progress: Progress,
}

/// What the ledger knows of a container.
#[derive(Clone, Debug)]
pub struct Known {
    /// Its image.
    pub image: ImageId,
    /// Its own address.
    pub address: Address,
    /// What it takes and tolerates.
    pub profile: Profile,
    /// Members that may have the image too, the likeliest first; for a task that may need it.
    pub members: Vec<SiteId>,
    /// Who offers it, in the handoff that a task is of, for as long as that is open.
    pub source: Option<SiteId>,
    /// It is another site's, or nobody's any more: what runs of it here must not.
    pub elsewhere: bool,
}

impl Known {
    /// Of a container that has left the mesh.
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
        Self { image, address, profile, members: Vec::new(), source: None, elsewhere: true }
    }

    /// Of a container of the mesh, at the site `me`.
    #[must_use]
    pub fn of(container: &Container, me: &SiteId) -> Self {
        let register = &container.register;
        Self {
            image: register.image.id,
            address: register.address,
            profile: register.profile,
            members: Vec::new(),
            source: None,
            elsewhere: container.owner != *me,
        }
    }

    /// Whether that is what a source says it is.
    fn check(&self, spec: &Spec) -> Result<(), Failure> {
        let (deploy, profile) = (&spec.deploy, &self.profile);
        let same = [
            ("image", spec.image.id == self.image),
            ("address", deploy.address == self.address),
            ("share of the processors", deploy.cpu == profile.cpu),
            ("limit of memory", deploy.memory == profile.memory),
            ("number of GPUs", deploy.gpu == profile.gpu),
            ("kind", deploy.kind == profile.kind),
        ];
        same.into_iter().find(|(_, is_same)| !is_same).map_or(Ok(()), |(what, _)| Err(Failure::Other(what)))
    }
}

/// The workers of all containers that there is something to do for.
pub struct Tasks {
    context: Arc<Context>,
    workers: BTreeMap<ContainerId, Worker>,
}

/// Who does one container's tasks. It ends with its queue.
struct Worker {
    jobs: mpsc::UnboundedSender<(Job, Arc<()>)>,
    /// Each job that is not done yet has a clone.
    busy: Arc<()>,
}

/// What all workers share.
pub(in crate::daemon) struct Context {
    pub(in crate::daemon) runtime: Arc<dyn Runtime>,
    pub(in crate::daemon) server: chunks::Server,
    pub(in crate::daemon) images: Arc<Images>,
    net: Endpoint,
    places: Places,
    leaving: streams::Leaving,
    /// Ways to the sources of containers that arrive.
    bridges: Mutex<BTreeMap<OfferId, streams::Bridge>>,
    finished: mpsc::UnboundedSender<Finished>,
    advances: mpsc::UnboundedSender<Advance>,
    /// Ends what is under way for an attempt that is over: what it waits for may never come.
    ends: Mutex<BTreeMap<OfferId, CancellationToken>>,
    /// Frozen states that come by themselves.
    coming: Mutex<BTreeMap<OfferId, Coming>>,
    /// Bytes that were pulled for a handoff.
    travelled: Mutex<BTreeMap<OfferId, u64>>,
}

type Coming = AbortOnDropHandle<Result<Pulled, Failure>>;

enum Job {
    /// With what the ledger knows of the container.
    Do(Task, Known),
    /// What an operator wants.
    Other(BoxFuture<'static, ()>),
    /// The target lacks the image.
    Image { offer: OfferId, image: ImageId, target: SiteId },
    /// The handoff is over: its folder goes.
    Clean(OfferId),
}

impl Tasks {
    /// Works in `places` and reports to the channels. They are unbounded because each task reports once, and the brain
    /// asks for a few tasks a handoff.
    #[must_use]
    pub fn new(
        runtime: Arc<dyn Runtime>,
        server: chunks::Server,
        images: Images,
        net: Endpoint,
        places: Places,
        finished: mpsc::UnboundedSender<Finished>,
        advances: mpsc::UnboundedSender<Advance>,
    ) -> Self {
        places.clear_sockets();
        let leaving = streams::Leaving::default();
        streams::serve(&net, &server, &leaving, &runtime);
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
            places,
            leaving,
            bridges,
            finished,
            advances,
            ends,
            coming,
            travelled,
        };
        Self { context: Arc::new(context), workers: BTreeMap::new() }
    }

    /// Queues a task of a container.
    pub fn start(&mut self, task: Task, known: Known) {
        // An attempt is over: what its target waited for, or lacked, holds nothing up any more.
        if matches!(task.action, Action::Discard | Action::Serve { .. }) {
            self.context.end(task.offer).cancel();
        }
        self.queue(task.container, Job::Do(task, known));
    }

    /// Queues what an operator wants done with a container: handoffs that begin meanwhile wait for it.
    pub fn start_other(&mut self, container: ContainerId, work: impl Future<Output = ()> + Send + 'static) {
        self.queue(container, Job::Other(Box::pin(work)));
    }

    /// Removes what an earlier life has left on disk of all handoffs but these; before the first task.
    pub fn clear(&self, open: &BTreeSet<OfferId>) {
        self.context.places.clear_folders(open);
    }

    /// Lets the target pull the image.
    pub fn serve_image(&mut self, container: ContainerId, offer: OfferId, image: ImageId, target: SiteId) {
        self.queue(container, Job::Image { offer, image, target });
    }

    /// Of which offers the target took something since this was last asked.
    pub fn taken(&self) -> BTreeSet<OfferId> {
        self.context.server.taken()
    }

    /// Removes what a handoff has left on disk, after its last task.
    pub fn clean(&mut self, container: ContainerId, offer: OfferId) {
        self.context.end(offer).cancel();
        self.queue(container, Job::Clean(offer));
    }

    fn queue(&mut self, container: ContainerId, job: Job) {
        // Most containers that this site has bid on never come. Jobs come from here alone: who is idle stays so.
        // A worker that panicked is idle, too, and replaced.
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
                let outcome = context.perform(&task, known).await;
                info!(offer = %task.offer.short(), container = %task.container.short(), ?outcome, "end");
                drop(context.finished.send(Finished { task, outcome }));
            }
            Job::Other(work) => work.await,
            Job::Image { offer, image, target } => {
                // An engine writes for minutes. Once nobody will pull the image, what comes next does not wait for it.
                let published = context.unless_ended(offer, context.publish_image(offer, image, target)).await;
                if let Ok(Err(failure)) = published {
                    warn!(offer = %offer.short(), %failure, "the image cannot be served");
                }
            }
            Job::Clean(offer) => context.clean(offer).await,
        }
    }
}

/// What goes wrong with a task, for the other sites and for people.
#[derive(Debug, thiserror::Error)]
pub(in crate::daemon) enum Failure {
    #[error(transparent)]
    Engine(#[from] runtime::Error),
    #[error(transparent)]
    Pull(#[from] PullError),
    #[error(transparent)]
    Hash(#[from] ManifestError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error("by its source's specification it has another {0} than in the ledger")]
    Other(&'static str),
    #[error("to send what is left of its memory takes {left}, and it may stand still for {max_downtime}")]
    TooMuchLeft { left: Millis, max_downtime: Millis },
    #[error("the attempt has ended meanwhile")]
    Ended,
    #[error("{what} {path}")]
    Io { what: &'static str, path: PathBuf, source: std::io::Error },
}

impl From<Failure> for Reason {
    fn from(failure: Failure) -> Self {
        let text = Text::clipped(&chain(&failure));
        match failure {
            Failure::Engine(error) if matches!(error.cause, Cause::ImageAbsent(_) | Cause::WrongImage { .. }) => {
                Self::Image(text)
            }
            _ => Self::Failed(text),
        }
    }
}

impl Context {
    async fn perform(&self, task: &Task, known: Known) -> Outcome {
        let (offer, container) = (task.offer, task.container);
        // CRIU touches pages, and the way to them that the fetch has opened is gone after a restart. It may do without.
        if let (Action::Restore | Action::Resume, Some(source)) = (task.action, known.source)
            && let Err(failure) = self.bridge(offer, source)
        {
            warn!(offer = %offer.short(), failure = chain(&failure), "no page can be asked for");
        }
        let result = match task.action {
            Action::Serve { target } => self.serve(offer, container, known.profile.mode, target).await,
            Action::Prepare { source } => self.prepare(offer, container, known, source).await,
            Action::Freeze { target } => self.freeze(offer, container, known.profile, target).await,
            Action::Fetch { source, root } => self.fetch(offer, source, root).await,
            Action::Restore => self.restore(offer, container).await,
            Action::Fill { source } => self.fill(offer, container, source).await,
            // This site was away, and hears of its receipt and of the reclaim at once.
            Action::Resume if known.elsewhere => {
                return Outcome::Failed(Reason::Failed(Text::clipped("the container was given back meanwhile")));
            }
            Action::Resume => return self.resume(offer, container).await,
            Action::Discard => self.discard(offer, container, known.elsewhere).await,
            Action::Thaw => self.thaw(offer, container).await,
            Action::Release => self.release(offer, container).await,
        };
        result.unwrap_or_else(|failure| Outcome::Failed(failure.into()))
    }

    // H4, source
    async fn serve(
        &self,
        offer: OfferId,
        container: ContainerId,
        mode: Mode,
        target: SiteId,
    ) -> Result<Outcome, Failure> {
        // From here on it is this attempt's work that ends with the attempt.
        self.ends().remove(&offer);
        let spec = self.disk(offer, "spec");
        make(&spec).await?;
        // A winner that was passed over gets nothing more.
        self.withdraw(offer);
        self.runtime.describe(container, spec.clone()).await?;
        self.leaving.insert(offer, container, mode);
        self.publish(offer, Part::Spec, spec, target).await?;
        Ok(Outcome::Serving)
    }

    // H4, target
    async fn prepare(
        &self,
        offer: OfferId,
        container: ContainerId,
        known: Known,
        source: SiteId,
    ) -> Result<Outcome, Failure> {
        let dir = self.disk(offer, "spec");
        self.pull(self.part(offer, Part::Spec, source, &dir)).await?;
        self.obtain_image(offer, known.image, source, known.members.clone()).await?;
        let (files, bridge) = self.open(offer, source, Which::Files)?;
        let spec = self.runtime.prepare(container, dir, files).await?;
        // What has come through it goes on.
        drop(bridge);
        if let Err(failure) = known.check(&spec) {
            self.runtime.discard(container, false).await?;
            return Err(failure);
        }
        if known.profile.mode.copies_ahead() {
            self.receive_ahead(offer, container, source).await?;
        }
        self.expect_checkpoint(offer, source);
        Ok(Outcome::Prepared)
    }

    /// Asks for the frozen state before there is one, so that no round trip for it lies in the standstill.
    fn expect_checkpoint(&self, offer: OfferId, source: SiteId) {
        let pull = self.part(offer, Part::Checkpoint, source, &self.memory(offer)).publication(Duration::ZERO).coming();
        let (folder, end) = (self.places.memory.join(offer.to_string()), self.end(offer));
        let advance = self.advance(pull.key());
        let come = async move {
            make(&folder).await?;
            Ok(end.run_until_cancelled(pull.run(advance)).await.ok_or(Failure::Ended)??)
        };
        lock(&self.coming).insert(offer, AbortOnDropHandle::new(tokio::spawn(come)));
    }

    /// Memory comes while the container runs at its source. What does not comes later.
    async fn receive_ahead(&self, offer: OfferId, container: ContainerId, source: SiteId) -> Result<(), Failure> {
        let (ahead, bridge) = self.open(offer, source, Which::Ahead)?;
        if let Err(error) = self.unless_ended(offer, self.runtime.receive(container, ahead)).await? {
            info!(offer = %offer.short(), error = chain(&error), "memory does not come ahead");
        }
        drop(bridge);
        Ok(())
    }

    // H5
    async fn freeze(
        &self,
        offer: OfferId,
        container: ContainerId,
        Profile { mode, max_downtime_ms: max_downtime, .. }: Profile,
        target: SiteId,
    ) -> Result<Outcome, Failure> {
        let dir = self.memory(offer);
        make(&dir).await?;
        // Written last: after a restart the state is already here, and is served again.
        let (freeze, copy) = if dir.join("frozen.json").exists() {
            (Millis(0), Millis(0))
        } else {
            if mode == Mode::PreCopy && max_downtime > Millis(0) {
                let left = self.runtime.left(container).await?;
                if let Some(left) = left.filter(|left| *left > max_downtime) {
                    return Err(Failure::TooMuchLeft { left, max_downtime });
                }
            }
            let frozen = self.runtime.freeze(container, dir.clone()).await?;
            (frozen.stop_ms, frozen.copy_ms)
        };
        let hashing = Instant::now();
        self.leaving.insert(offer, container, mode);
        let (root, bytes) = self.publish(offer, Part::Checkpoint, dir, target).await?;
        let collect = copy.plus(Millis(hashing.elapsed().as_millis().try_into().unwrap_or(u64::MAX)));
        Ok(Outcome::Frozen { root, bytes, freeze, collect })
    }

    // H6
    async fn fetch(&self, offer: OfferId, source: SiteId, root: Hash) -> Result<Outcome, Failure> {
        let dir = self.memory(offer);
        self.bridge(offer, source)?;
        if !self.has_come(offer, root).await {
            self.pull(self.part(offer, Part::Checkpoint, source, &dir).expect_root(root)).await?;
        }
        // All that was pulled for the handoff, while the container ran too.
        let bytes = lock(&self.travelled).get(&offer).copied().unwrap_or(0);
        Ok(Outcome::Fetched { bytes: Bytes(bytes) })
    }

    /// Whether the frozen state that came by itself is what the source has yielded.
    async fn has_come(&self, offer: OfferId, root: Hash) -> bool {
        let Some(coming) = lock(&self.coming).remove(&offer) else { return false };
        let Ok(Ok(Ok(pulled))) = timeout(COMING, coming).await else { return false };
        *lock(&self.travelled).entry(offer).or_default() += pulled.transferred;
        pulled.root == root
    }

    // H6, while the receipt is before the ledger
    async fn restore(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, Failure> {
        self.runtime.restore(container, self.memory(offer), self.socket(offer)).await?;
        Ok(Outcome::Restored)
    }

    // H7
    async fn resume(&self, offer: OfferId, container: ContainerId) -> Outcome {
        for _ in 0..RESUME_TRIES {
            match self.try_resume(offer, container).await {
                Ok(outcome) => return outcome,
                // It may have begun. Asked again, it finds out.
                Err(error) => warn!(offer = %offer.short(), %error, "resume: unclear, asking again"),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Outcome::Unclear(Reason::Failed(Text::clipped("the engine does not say whether the container was resumed")))
    }

    /// With an error nobody knows yet whether it runs.
    async fn try_resume(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, runtime::Error> {
        let resume = || self.runtime.resume(container, self.memory(offer), self.socket(offer));
        let error = match resume().await {
            Ok(_) => return Ok(Outcome::Resumed),
            Err(error) => error,
        };
        match error.cause {
            // It ran here and has ended by itself since: it is ours, and there is nothing to give back.
            Cause::AlreadyRan { .. } => return Ok(Outcome::Resumed),
            ref cause if cause.is_unclear() => return Err(error),
            _ => {}
        }
        let reason = Reason::from(Failure::from(error));
        // Only what never ran may be given back.
        match self.runtime.state(container).await {
            Ok(State::Prepared | State::Absent) => return Ok(Outcome::Failed(reason)),
            Ok(State::Running) => return Ok(Outcome::Resumed),
            Err(error) if error.cause.is_unclear() => return Err(error),
            Ok(State::Ended { .. }) | Err(_) => {}
        }
        // The engine counts a failed restore as a container that ended; only the runtime knows whether it ever ran.
        match resume().await {
            Ok(_) => Ok(Outcome::Resumed),
            Err(error) => match error.cause {
                Cause::AlreadyRan { .. } => Ok(Outcome::Resumed),
                ref cause if cause.is_unclear() => Err(error),
                Cause::Criu { .. } | Cause::Engine(_) => Ok(Outcome::Failed(reason)),
                _ => Ok(Outcome::Unclear(reason)),
            },
        }
    }

    // H7, until nothing is lacking
    async fn fill(&self, offer: OfferId, container: ContainerId, source: SiteId) -> Result<Outcome, Failure> {
        self.bridge(offer, source)?;
        let fill = self.runtime.fill(container, self.memory(offer), self.socket(offer));
        let filled = self.unless_ended(offer, fill).await??;
        lock(&self.bridges).remove(&offer);
        Ok(Outcome::Filled { bytes: filled.bytes, late_root: filled.late_root })
    }

    async fn discard(&self, offer: OfferId, container: ContainerId, elsewhere: bool) -> Result<Outcome, Failure> {
        // The next attempt's pulls, if there is one, begin anew.
        self.ends().remove(&offer);
        lock(&self.coming).remove(&offer);
        lock(&self.bridges).remove(&offer);
        self.runtime.discard(container, elsewhere).await?;
        remove(&self.memory(offer)).await?;
        Ok(Outcome::Settled)
    }

    async fn thaw(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, Failure> {
        self.leaving.remove(offer);
        self.server.withdraw(&PartKey { offer, part: Part::Checkpoint });
        let dir = self.memory(offer);
        match self.runtime.thaw(container).await {
            Ok(_) => {}
            // Nothing of it stands still any more.
            Err(error) if matches!(error.cause, Cause::AlreadyRan { .. } | Cause::Absent) => {}
            Err(error) => return Err(error.into()),
        }
        // What was frozen is stale from the first instruction on.
        remove(&dir).await?;
        Ok(Outcome::Settled)
    }

    // H8
    async fn release(&self, offer: OfferId, container: ContainerId) -> Result<Outcome, Failure> {
        self.withdraw(offer);
        self.runtime.release(container).await?;
        Ok(Outcome::Settled)
    }

    async fn clean(&self, offer: OfferId) {
        self.ends().remove(&offer);
        lock(&self.coming).remove(&offer);
        lock(&self.travelled).remove(&offer);
        self.withdraw(offer);
        lock(&self.bridges).remove(&offer);
        for folder in [&self.places.disk, &self.places.memory] {
            if let Err(failure) = remove(&folder.join(offer.to_string())).await {
                warn!(offer = %offer.short(), failure = chain(&failure), "the handoff's folder stays");
            }
        }
    }

    fn withdraw(&self, offer: OfferId) {
        self.leaving.remove(offer);
        for part in [Part::Spec, Part::Image, Part::Checkpoint] {
            self.server.withdraw(&PartKey { offer, part });
        }
    }

    async fn publish(
        &self,
        offer: OfferId,
        part: Part,
        dir: PathBuf,
        target: SiteId,
    ) -> Result<(Hash, Bytes), Failure> {
        let manifest = chunks::manifest_of(&dir).await?;
        let bytes = manifest.bytes();
        let root = self.server.publish(PartKey { offer, part }, &dir, manifest, target)?;
        Ok((root, bytes))
    }

    fn end(&self, offer: OfferId) -> CancellationToken {
        self.ends().entry(offer).or_default().clone()
    }

    fn ends(&self) -> MutexGuard<'_, BTreeMap<OfferId, CancellationToken>> {
        lock(&self.ends)
    }

    /// From here on the socket leads to the source.
    fn bridge(&self, offer: OfferId, source: SiteId) -> Result<(), Failure> {
        let mut bridges = lock(&self.bridges);
        if let Entry::Vacant(vacant) = bridges.entry(offer) {
            vacant.insert(self.open(offer, source, Which::Late)?.1);
        }
        Ok(())
    }

    /// A socket that leads to the source.
    fn open(&self, offer: OfferId, source: SiteId, which: Which) -> Result<(PathBuf, streams::Bridge), Failure> {
        let (path, end) = (self.places.socket(offer, which), self.end(offer));
        match streams::Bridge::open(&self.net, offer, source, which, &path, end) {
            Ok(bridge) => Ok((path, bridge)),
            Err(source) => Err(Failure::Io { what: "listen at", path, source }),
        }
    }

    pub(in crate::daemon) fn part(&self, offer: OfferId, part: Part, source: SiteId, into: &Path) -> Pull {
        Pull::new(&self.net, source, PartKey { offer, part }, into).publication(scaled(PUBLICATION))
    }

    /// Pulls a part, unless the attempt ends before it is here.
    pub(in crate::daemon) async fn pull(&self, pull: Pull) -> Result<Pulled, Failure> {
        let key = pull.key();
        let offer = key.offer;
        // The pull makes the folder itself, when it is complete.
        for folder in [&self.places.disk, &self.places.memory] {
            make(&folder.join(offer.to_string())).await?;
        }
        let pulled = self.unless_ended(offer, pull.run(self.advance(key))).await??;
        *lock(&self.travelled).entry(offer).or_default() += pulled.transferred;
        Ok(pulled)
    }

    /// Tells how far a pull is.
    fn advance(&self, PartKey { offer, part }: PartKey) -> impl Fn(Progress) + Send + Sync + use<> {
        let advances = self.advances.clone();
        move |progress| drop(advances.send(Advance { offer, part, progress }))
    }

    /// What comes of work, unless the attempt is over before it is done.
    pub(in crate::daemon) async fn unless_ended<T>(
        &self,
        offer: OfferId,
        work: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        self.end(offer).run_until_cancelled(work).await.ok_or(Failure::Ended)
    }

    /// Asks for the image, again and again.
    pub(in crate::daemon) async fn want_image(&self, offer: OfferId, source: SiteId) -> ! {
        loop {
            if let Err(failure) = self.net.send_word(source, &Word::ImageWanted { offer }).await {
                warn!(offer = %offer.short(), %failure, "cannot ask for the image");
            }
            tokio::time::sleep(SAY_AGAIN).await;
        }
    }

    pub(in crate::daemon) fn disk(&self, offer: OfferId, name: &str) -> PathBuf {
        self.places.disk.join(offer.to_string()).join(name)
    }

    /// The frozen state.
    fn memory(&self, offer: OfferId) -> PathBuf {
        self.places.memory.join(offer.to_string()).join("frozen")
    }

    /// Leads to the source of memory that is still missing.
    fn socket(&self, offer: OfferId) -> PathBuf {
        self.places.socket(offer, Which::Late)
    }
}

pub(in crate::daemon) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(in crate::daemon) async fn make(path: &Path) -> Result<(), Failure> {
    let made = tokio::fs::create_dir_all(path).await;
    made.map_err(|source| Failure::Io { what: "make the folder", path: path.to_owned(), source })
}

pub(in crate::daemon) async fn remove(path: &Path) -> Result<(), Failure> {
    match tokio::fs::remove_dir_all(path).await {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(Failure::Io { what: "remove", path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::runtime::{
        Answer, Check, Deploy, Deployed, Description, Filled, Found, Frozen, Layered, LogStream, Logs, Resumed, Usage,
        Way,
    };
    use futures::FutureExt;
    use godwit_net::testing::{Site, TCP, pair, soon};
    use godwit_protocol::container::Image;
    use sha2::{Digest, Sha256};
    use tokio::io::AsyncReadExt;
    use tokio::sync::{Notify, oneshot};

    type Lie = fn(&mut Spec);

    const CONTAINER: ContainerId = ContainerId([1; 16]);
    const OFFER: OfferId = OfferId([2; 32]);
    const IMAGE: ImageId = ImageId([3; 32]);

    /// Of an image without layers.
    const CONFIGURATION: &str = r#"{"rootfs":{"diff_ids":[]}}"#;

    /// An engine that answers next to nothing, and tells when it is to write an image or to describe a container. It
    /// has written the one once it is asked for the other.
    #[derive(Debug)]
    struct Silent {
        asked: Arc<Notify>,
        writes: Notify,
        files: UnixStream,
    }

    macro_rules! silent {
        ($($name:ident($($argument:ty),*) -> $answer:ty;)*) => {$(
            fn $name(&self, $(_: $argument),*) -> Answer<'_, $answer> {
                Box::pin(pending())
            }
        )*};
    }

    impl Runtime for Silent {
        silent! {
            deploy(Deploy) -> Deployed;
            list() -> Vec<Found>;
            state(ContainerId) -> State;
            start(ContainerId) -> ();
            stop(ContainerId) -> ();
            remove(ContainerId) -> ();
            logs(ContainerId, Logs) -> LogStream;
            usage() -> Vec<Usage>;
            image_present(ImageId) -> bool;
            images() -> Vec<Layered>;
            load_image(ImageId, PathBuf) -> ();
            add_image(PathBuf, Option<String>) -> (ImageId, Vec<String>);
            prepare(ContainerId, PathBuf, PathBuf) -> Spec;
            freeze(ContainerId, PathBuf) -> Frozen;
            ahead(ContainerId, Mode) -> UnixStream;
            left(ContainerId) -> Option<Millis>;
            receive(ContainerId, PathBuf) -> ();
            pages(ContainerId) -> UnixStream;
            restore(ContainerId, PathBuf, PathBuf) -> ();
            resume(ContainerId, PathBuf, PathBuf) -> Resumed;
            fill(ContainerId, PathBuf, PathBuf) -> Filled;
            thaw(ContainerId) -> Resumed;
            discard(ContainerId, bool) -> ();
            release(ContainerId) -> ();
            route(Address, Way) -> ();
        }

        fn save_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()> {
            self.asked.notify_one();
            Box::pin(async move {
                self.writes.notified().await;
                std::fs::write(dir.join(image.to_string()), CONFIGURATION).unwrap();
                Ok(())
            })
        }

        fn describe(&self, _: ContainerId, _: PathBuf) -> Answer<'_, Description> {
            self.writes.notify_one();
            self.asked.notify_one();
            Box::pin(ready(Err(runtime::Error { operation: "describe", container: None, cause: Cause::Absent })))
        }

        fn files(&self, _: ContainerId) -> Answer<'_, UnixStream> {
            Box::pin(ready(Ok(self.files.try_clone().unwrap())))
        }

        fn checks(&self) -> BoxFuture<'_, Vec<Check>> {
            Box::pin(pending())
        }
    }

    /// The tasks of a site with such an engine, what that tells, and the container's end of its files.
    fn tasks_of(site: &Site, root: &Path) -> (Tasks, Arc<Notify>, UnixStream) {
        let (asked, (files, container)) = (Arc::new(Notify::new()), UnixStream::pair().unwrap());
        let runtime: Arc<dyn Runtime> = Arc::new(Silent { asked: Arc::clone(&asked), writes: Notify::new(), files });
        let images = Images::open(Arc::clone(&runtime), root.join("images")).unwrap();
        let places = Places { disk: root.join("disk"), memory: root.join("memory") };
        let (server, net) = (chunks::Server::start(&site.net), site.net.clone());
        let (finished, advances) = (mpsc::unbounded_channel().0, mpsc::unbounded_channel().0);
        (Tasks::new(runtime, server, images, net, places, finished, advances), asked, container)
    }

    #[tokio::test]
    async fn what_an_operator_wants_does_not_wait_for_the_image_of_a_handoff_that_is_over() {
        let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
        let (mut tasks, asked, _files) = tasks_of(&site, root.path());
        tasks.serve_image(CONTAINER, OFFER, IMAGE, SiteId([4; 32]));
        soon(asked.notified()).await;
        tasks.clean(CONTAINER, OFFER);
        let (stop, stopped) = oneshot::channel();
        tasks.start_other(CONTAINER, async move { stop.send(()).unwrap() });
        soon(stopped).await.unwrap();
    }

    #[tokio::test]
    async fn the_next_target_does_not_wait_for_the_image_that_the_last_one_lacked_and_gets_what_became_of_it() {
        let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
        let (mut tasks, asked, _files) = tasks_of(&site, root.path());
        let ([last, next], image) = ([4, 5].map(|n| SiteId([n; 32])), ImageId(Sha256::digest(CONFIGURATION).into()));
        tasks.serve_image(CONTAINER, OFFER, image, last);
        soon(asked.notified()).await;
        let action = Action::Serve { target: next };
        tasks.start(Task { offer: OFFER, container: CONTAINER, action }, Known::gone());
        soon(asked.notified()).await;
        tasks.serve_image(CONTAINER, OFFER, image, next);
        let key = PartKey { offer: OFFER, part: Part::Image };
        soon(async {
            while !tasks.context.server.offers(&key, next) {
                tokio::task::yield_now().await;
            }
        })
        .await;
        assert!(tasks.context.disk(OFFER, "image").join(image.to_string()).exists());
        assert!(asked.notified().now_or_never().is_none(), "the engine writes it once");
    }

    #[tokio::test]
    async fn a_worker_goes_when_there_is_nothing_left_to_do_and_comes_back_for_the_next_task() {
        let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
        let (mut tasks, _asked, _files) = tasks_of(&site, root.path());
        let other = |n: u8| ContainerId([n; 16]);
        for n in 2..50 {
            tasks.clean(other(n), OFFER);
        }
        soon(async {
            while tasks.workers.len() > 1 {
                tokio::task::yield_now().await;
                tasks.start_other(CONTAINER, ready(()));
            }
        })
        .await;
        let (work, done) = oneshot::channel();
        tasks.start_other(other(2), async move { work.send(()).unwrap() });
        soon(done).await.unwrap();
    }

    #[tokio::test]
    async fn a_target_gets_nothing_more_of_a_container_once_the_handoff_is_over() {
        let (root, (source, target)) = (tempfile::tempdir().unwrap(), pair(TCP).await);
        let (mut tasks, _asked, mut files) = tasks_of(&source, root.path());
        let (spec, socket) = (root.path().join("spec"), root.path().join("socket"));
        std::fs::create_dir(&spec).unwrap();
        std::fs::write(spec.join("spec.json"), "{}").unwrap();
        tasks.context.leaving.insert(OFFER, CONTAINER, Mode::default());
        tasks.context.publish(OFFER, Part::Spec, spec, target.net.site()).await.unwrap();

        // A target that never hangs up.
        let (from, end) = (source.net.site(), CancellationToken::new());
        let _bridge = streams::Bridge::open(&target.net, OFFER, from, Which::Files, &socket, end).unwrap();
        let mut coming = tokio::net::UnixStream::connect(&socket).await.unwrap();
        files.write_all(b"x").unwrap();
        assert_eq!(soon(coming.read_u8()).await.unwrap(), b'x');
        tasks.clean(CONTAINER, OFFER);
        assert_eq!(soon(coming.read(&mut [0])).await.unwrap_or(0), 0);
    }

    #[tokio::test]
    async fn a_restore_after_a_restart_can_ask_for_pages() {
        for action in [Action::Restore, Action::Resume] {
            let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
            let (mut tasks, _asked, _files) = tasks_of(&site, root.path());
            let known = Known { source: Some(SiteId([4; 32])), elsewhere: false, ..Known::gone() };
            tasks.start(Task { offer: OFFER, container: CONTAINER, action }, known);
            soon(async {
                while UnixStream::connect(tasks.context.socket(OFFER)).is_err() {
                    tokio::task::yield_now().await;
                }
            })
            .await;
        }
    }

    #[test]
    fn what_a_source_says_otherwise_than_the_ledger_is_refused_by_name() {
        let known = Known::gone();
        let deploy = Deploy {
            container: ContainerId([1; 16]),
            name: "cam".into(),
            image: "cam:1".into(),
            command: vec![],
            env: vec![],
            ports: vec![],
            volumes: vec![],
            cpu: known.profile.cpu,
            memory: known.profile.memory,
            gpu: known.profile.gpu,
            address: known.address,
            hostname: None,
            kind: known.profile.kind,
        };
        let spec = Spec { deploy, image: Image { id: known.image, reference: Text::clipped("cam:1") } };
        assert!(known.check(&spec).is_ok());
        let lies: [(&str, Lie); 6] = [
            ("image", |spec| spec.image.id = ImageId([1; 32])),
            ("address", |spec| spec.deploy.address = Address([10, 77, 0, 1].into())),
            ("processors", |spec| spec.deploy.cpu = MilliCpu(1)),
            ("memory", |spec| spec.deploy.memory = Bytes(1)),
            ("GPUs", |spec| spec.deploy.gpu = 1),
            ("kind", |spec| spec.deploy.kind = Kind::Stateless),
        ];
        for (what, lie) in lies {
            let mut spec = spec.clone();
            lie(&mut spec);
            let refused = known.check(&spec).unwrap_err().to_string();
            assert!(refused.contains(what), "{what}: {refused}");
        }
    }
}
