//! Takes a checkpoint of a container, or of all members of a group: for its standby, or for a backup.
//!
//! Invariant: memory and files are read in one freeze of all members, so they are of one instant.
//! Invariant: a sleeper's checkpoint is saved with its files in any case, because it may hold writes that they lack.
//! Invariant: the freeze waits for the network only when more has changed than the sender buffers.

mod files;
mod idle;
mod member;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryFutureExt;
use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::inventory::{
    Carried, Databases, InotifyQueues, Obstacle, Surroundings, device_obstacles, failures, shared_objects,
};
use godwit_checkpoint::saved::{FrozenMemory, MemorySaver};
use godwit_dataplane::{NextHop, Routes};
use godwit_layer::Moment;
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_pack::{Id, Sender, write_directory};
use godwit_protocol::container::Kind;
use godwit_protocol::{ContainerId, Time};
use member::SavedMember;
use oci_spec::runtime::Spec as Bundle;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::checkpoint_dir::{self, IMAGES};
use super::fence::Fences;
use super::freeze::{check_space, dump_of, still_left_out};
use super::group::all;
use super::hooks::HookTurn;
use super::job::JobLogs;
use super::kept_volumes::is_lasting;
use super::{Config, Containers, config_files};
use crate::blocking::{in_background, on_thread, side_by_side};
use crate::disk::write_json;
use crate::engine::{Container, Engine};
use crate::exec::Pauses;
use crate::migration::dump::BriefDump;
use crate::migration::preflight;
use crate::migration::process::Init;
use crate::migration::saved::{GROUP, INFO, LastDump, Saved, SavedInfo, Saver, SaverState};
use crate::migration::slept::SleepStart;
use crate::{Deploy, ErrorKind, State};

/// CRIU's work directory, in a member's directory.
const WORK: &str = "work";

/// How often a checkpoint is tried while members start or exit. A repetition sends only the changes, and so is brief.
const ATTEMPTS: u32 = 3;

/// How many freezes are given up because they meet an unread inotify event, which CRIU would drop. The next one is dumped in any case:
/// a checkpoint without that event is better than none.
const FREEZES_WITH_EVENTS: u32 = 8;

impl Containers {
    /// Saves a container that runs, or a group of which a member runs.
    pub(super) async fn save_into(
        &self,
        container: ContainerId,
        saver: Saver,
        dir: PathBuf,
        with_memory: bool,
    ) -> Result<Saved, ErrorKind> {
        for _ in 0..ATTEMPTS {
            let job = self.save_job(container, &saver, dir.clone()).await?;
            if let (State::Ended { code }, true) = (job.members[0].found.state, job.has_no_process()) {
                return Err(ErrorKind::AlreadyRan { code });
            }
            match self.perform_save(job, saver.clone(), with_memory).await {
                Err(ErrorKind::StillRunning) => {}
                saved => return saved,
            }
        }
        Err(ErrorKind::StillRunning)
    }

    pub(super) async fn save_stopped_into(
        &self,
        container: ContainerId,
        saver: Saver,
        dir: PathBuf,
    ) -> Result<Saved, ErrorKind> {
        match self.save_job(container, &saver, dir).await {
            Ok(job) if job.has_no_process() => self.perform_save(job, saver, false).await,
            Ok(_) | Err(ErrorKind::Frozen | ErrorKind::NotRunning) => Err(ErrorKind::StillRunning),
            Err(cause) => Err(cause),
        }
    }

    async fn save_job(&self, leader: ContainerId, saver: &Saver, dir: PathBuf) -> Result<SaveJob, ErrorKind> {
        let containers = [&[leader][..], &saver.state().followers].concat();
        let has_departed = saver.state().has_departed;
        let members = containers.iter().map(|id| self.member_to_save(*id, dir.join(id.to_string()), has_departed));
        let mut members = all(members).await.map_err(|cause| match cause {
            ErrorKind::Absent if containers.len() > 1 => ErrorKind::Unsupported(
                "the engine has lost a member of its group, which `godwit ps` shows: `godwit rm` that one".into(),
            ),
            cause => cause,
        })?;
        if saver.state().only_asleep && members.iter().any(|member| member.sleep.is_none()) {
            return Err(ErrorKind::StillRunning);
        }
        let is_backup = saver.state().is_backup();
        // A job may never run while it is copied, and a session keeps the trees that it has opened.
        let is_new = saver.state().members.iter().filter(|sent| !sent.trees.is_empty()).count() < members.len();
        for member in members.iter_mut().filter(|one| {
            let may_not_run = has_departed || one.sleep.is_some() || one.spec.deploy.options.host.schedule.is_some();
            is_backup || is_new && may_not_run
        }) {
            member.found.upper = match self.engine.find_layer(&member.found).await {
                Err(ErrorKind::Unsupported(_)) => None,
                layer => Some(layer?),
            };
        }
        let (engine, config, routes) = (self.engine.clone(), self.config.clone(), self.routes.clone());
        Ok(SaveJob {
            engine,
            config,
            routes,
            fences: self.fences.clone(),
            sessions: self.sessions.clone(),
            api_sockets: self.api_sockets.clone(),
            members,
            dir,
        })
    }

    async fn perform_save(&self, job: SaveJob, saver: Saver, with_memory: bool) -> Result<Saved, ErrorKind> {
        self.check_no_other_writer(&job.members).await?;
        let running: Vec<_> =
            job.running().iter().map(|(one, _)| (one.spec.deploy.clone(), one.found.clone())).collect();
        let (hooks, asked): (HookRequest, _) = oneshot::channel();
        let running_hooks = async {
            let Ok(answer) = asked.await else { return };
            drop(answer.send(all(running.iter().map(|(deploy, found)| self.before_save(deploy, found))).await));
        };
        let saving = on_thread(move || {
            let saved = job.run(&mut saver.state(), with_memory.then_some(hooks));
            let _ = godwit_os::disk::remove_tree(&job.dir);
            Ok((saved, job.members))
        });
        let (saved, members) = tokio::join!(saving, running_hooks).0?;
        let has_exited = |one: &SavedMember| one.init.is_some_and(|init| Init::of(init.pid).ok() != Some(init));
        match saved {
            _ if members.iter().any(|one| self.sleepers.of(&one.container) != one.sleep) => {
                Err(ErrorKind::StillRunning)
            }
            Ok(saved) => self.check_no_other_writer(&members).await.map(|()| saved),
            Err(_) if members.len() > 1 && members.iter().any(has_exited) => Err(ErrorKind::StillRunning),
            failed => failed,
        }
    }

    async fn before_save(&self, deploy: &Deploy, found: &Container) -> Result<Released, ErrorKind> {
        preflight::refuse(Vec::from_iter(self.hook_mount(deploy.container, found)))?;
        // The site that will restore it is unknown, so a hook that releases the devices is preferred.
        let has_gpu_state =
            deploy.options.host.hooks.before_move.is_empty() && self.may_checkpoint_devices(deploy.container).await;
        Ok(Released { _turn: self.before_move(deploy, has_gpu_state).await?, has_gpu_state })
    }

    /// Fails with [`ErrorKind::StillRunning`] if the freeze misses a writer: a group's new member, or a container that was started.
    async fn check_no_other_writer(&self, members: &[SavedMember]) -> Result<(), ErrorKind> {
        let deploys: Vec<_> = members.iter().map(|member| &member.spec.deploy).collect();
        if deploys[0].options.group.is_some() && self.check_whole(&deploys).is_err() {
            return self.forget_absent_members(deploys[0]).await.and(Err(ErrorKind::StillRunning));
        }
        for SavedMember { container, found, sleep, .. } in members.iter().filter(|member| member.init.is_none()) {
            if JobLogs(&self.config).get(*container).is_some_and(|log| log.is_starting()) {
                return Err(ErrorKind::StillRunning);
            }
            let present = self.expect(*container).await?;
            match sleep {
                _ if present.started_at == found.started_at => {}
                // The engine also counts the start of a ready sleeper, which runs nothing.
                Some(sleep) if present.state != State::Running => self.check_files_unchanged(sleep).await?,
                _ => return Err(ErrorKind::StillRunning),
            }
        }
        Ok(())
    }
}

/// A running member whose `before-move` hook has run.
struct Released {
    _turn: Option<HookTurn>,
    /// Whether the driver checkpoints its GPUs.
    has_gpu_state: bool,
}

/// The channel by which a checkpoint with memory has the running members' hooks run, once it has sent what it can ahead.
type HookRequest = oneshot::Sender<oneshot::Sender<Result<Vec<Released>, ErrorKind>>>;

/// One checkpoint. Its methods block.
struct SaveJob {
    engine: Arc<dyn Engine>,
    config: Config,
    routes: Routes,
    fences: Fences,
    sessions: Pauses,
    api_sockets: crate::api_socket::ApiSockets,
    /// In the order of [`SaverState::members`].
    members: Vec<SavedMember>,
    dir: PathBuf,
}

/// A running member that has passed its preflight, with what is needed to check it again once it is frozen.
struct CheckedMember<'a> {
    member: &'a SavedMember,
    init: Init,
    databases: Databases,
    bundle: Bundle,
    /// The mounts that its dump leaves out.
    external: Vec<String>,
}

/// The result of a freeze.
struct Captured {
    taken: Time,
    frozen: Duration,
    /// The memory of each running member, if that was read.
    memory: Vec<FrozenMemory>,
    /// The dump, if later checkpoints may repeat it.
    dump: Option<LastDump>,
}

impl Captured {
    const fn files(taken: Time, frozen: Duration) -> Self {
        Self { taken, frozen, memory: Vec::new(), dump: None }
    }
}

/// Adds the node of each member, and returns the root.
fn add_root(sender: &mut Sender, members: &[Vec<Id>]) -> io::Result<Id> {
    let nodes = members.iter().map(|children| sender.node(&[], children.clone())).collect::<io::Result<Vec<_>>>()?;
    if let [only] = nodes[..] { Ok(only) } else { sender.node(GROUP, nodes) }
}

impl SaveJob {
    fn run(&self, saver: &mut SaverState, memory: Option<HookRequest>) -> Result<Saved, ErrorKind> {
        saver.sender.begin().map_err(ErrorKind::Pack)?;
        if let Some(last) = saver.last_dump.take().filter(|_| saver.skips_idle && memory.is_some())
            && let Some(saved) = self.repeat_if_idle(saver, &last)?
        {
            saver.last_dump = Some(last);
            return Ok(saved);
        }
        self.members.iter().try_for_each(|one| self.describe(one, saver, None))?;
        let Captured { taken, frozen, memory, dump } = match self.members[0].spec.deploy.kind {
            Kind::Stateless if saver.is_backup() || self.has_lasting_volume() => self.capture(saver, None)?,
            Kind::Stateless => Captured::files(now(), Duration::ZERO),
            Kind::Stateful => self.capture(saver, memory)?,
        };
        let children = self.assemble(saver, &memory).map_err(ErrorKind::Pack)?;
        let root = add_root(&mut saver.sender, &children).map_err(ErrorKind::Pack)?;
        saver.last_dump = dump.map(|dump| LastDump { children, ..dump });
        Ok(Saved { root, taken, frozen, files: self.digest_of_files(saver) })
    }

    fn has_lasting_volume(&self) -> bool {
        self.members.iter().any(|one| one.found.volumes.iter().any(|(at, _)| is_lasting(&one.spec.deploy, at)))
    }

    fn has_no_process(&self) -> bool {
        self.members.iter().all(|member| member.found.state != State::Running && member.sleep.is_none())
    }

    fn running(&self) -> Vec<(&SavedMember, Init)> {
        self.members.iter().filter_map(|member| Some((member, member.init?))).collect()
    }

    /// Writes the files that describe a container into a new directory.
    fn describe(
        &self,
        member: &SavedMember,
        saver: &SaverState,
        idle_since: Option<&SleepStart>,
    ) -> Result<(), ErrorKind> {
        let SavedMember { found, spec, init, dir, .. } = member;
        let has_streams = spec.deploy.kind == Kind::Stateful && init.is_some();
        let mut info = SavedInfo {
            volumes: found.volumes.iter().map(|(at, _)| at.clone()).collect(),
            stdio: has_streams.then(|| self.engine.stdio(found)).transpose()?,
            exit_code: if let State::Ended { code } = found.state { Some(code) } else { None },
            stays_stopped: saver.stopped.contains(&member.container)
                && init.is_none()
                && (self.members.len() > 1 || spec.deploy.options.host.schedule.is_some()),
            lacks_layer: saver.is_backup() && found.upper().is_none(),
            needs: member.needs.clone(),
            asleep_since: idle_since.filter(|_| init.is_some()).cloned(),
        };
        checkpoint_dir::begin(dir)?;
        if member.sleeping().is_some() {
            if let Some(its) = member.checkpoint.processes()? {
                (info.stdio, info.needs, info.asleep_since) = (Some(its.stdio), its.needs, its.since);
            }
            info.exit_code = None;
            checkpoint_dir::write_carried(dir, &checkpoint_dir::read_carried(&member.checkpoint.dump())?)?;
        }
        spec.write(dir)?;
        config_files::send(&self.config, &spec.deploy, dir)?;
        write_json(&dir.join(INFO), &info)
    }

    fn capture(&self, saver: &mut SaverState, memory: Option<HookRequest>) -> Result<Captured, ErrorKind> {
        let (with_memory, is_backup) = (memory.is_some(), saver.is_backup());
        for (member, sent) in self.members.iter().zip(&mut saver.members) {
            let mut found = member.found.clone();
            if is_backup && found.upper().is_none() {
                let empty = found.upper.insert(member.dir.join("layer"));
                fs::create_dir(&*empty).map_err(ErrorKind::io("create", empty))?;
            }
            sent.follow(member.init, found.trees(), with_memory, saver.before_round.is_some())?;
            if let Some(mirrors) = &mut saver.mirrors {
                mirrors.attach(sent, &member.spec.deploy, found.volumes.iter().map(|(at, _)| at))?;
            }
        }
        if self.running().is_empty() {
            let taken = now();
            return saver.round_of_files(Moment::Stopped).map(|_| Captured::files(taken, Duration::ZERO));
        }
        // A session's first round reads the whole container. The freeze keeps the usual priority.
        if saver.sender.sent() == 0 {
            in_background(|| saver.catch_up(with_memory))?;
        } else {
            saver.catch_up(with_memory)?;
        }
        let (Some(hooks), (answer, released)) = (memory, oneshot::channel()) else { return self.capture_files(saver) };
        drop(hooks.send(answer));
        let released = released.blocking_recv().map_err(|_| ErrorKind::NotRunning)??;
        let mut freezes = 0;
        loop {
            let queues = if freezes < FREEZES_WITH_EVENTS { self.emptied_queues()? } else { Vec::new() };
            if let Some(captured) = self.capture_all(saver, &released, &queues)? {
                return Ok(captured);
            }
            freezes += 1;
            self.members.iter().try_for_each(|one| self.describe(one, saver, None))?;
        }
    }

    /// The right to freeze. A site freezes one container or group at a time. A pause for a full disk prevents only a dump.
    fn turn(&self, with_memory: bool) -> Result<tokio::sync::MutexGuard<'_, ()>, ErrorKind> {
        let (turn, fences) = (self.fences.pausing.blocking_lock(), &self.fences);
        let prevents = |id: ContainerId| fences.is_paused(id) && (with_memory || !fences.lacks_room(id));
        if self.members.iter().any(|member| prevents(member.container)) { Err(ErrorKind::NoLease) } else { Ok(turn) }
    }

    /// Makes new exec sessions wait until the result is dropped. runc refuses to start one in a paused container.
    fn pause_sessions(&self) -> Vec<tokio::sync::OwnedRwLockWriteGuard<()>> {
        Handle::current().block_on(self.sessions.pause(self.members.iter().map(|one| one.container).collect()))
    }

    /// The inotify queues of the running members, once they are empty. A member that does not read its events is left out.
    fn emptied_queues(&self) -> Result<Vec<InotifyQueues>, ErrorKind> {
        let mut emptied = Vec::new();
        for (_, init) in self.running() {
            let queues = InotifyQueues::of(&Tree::of(init.pid)?);
            if !queues.is_empty() && preflight::await_transient(|| Ok(queues.losses()))?.is_empty() {
                emptied.push(queues);
            }
        }
        Ok(emptied)
    }

    /// Dumps all members. None if one of `queues` has an unread event at the freeze.
    fn capture_all(
        &self,
        saver: &mut SaverState,
        released: &[Released],
        queues: &[InotifyQueues],
    ) -> Result<Option<Captured>, ErrorKind> {
        let _paused = self.pause_sessions();
        let ids = self.members.iter().map(|one| one.container).collect();
        let _suspended = Handle::current().block_on(self.api_sockets.suspend(ids));
        let checked = self.running().into_iter().zip(released).map(|((member, init), released)| {
            preflight::refuse(device_obstacles(&Tree::of(init.pid)?, released.has_gpu_state))?;
            self.preflight(member, init)
        });
        let mut checked = checked.collect::<Result<Vec<_>, _>>()?;
        preflight::refuse(preflight::await_transient(|| self.shared_objects())?)?;

        // A GPU computes while the threads wait.
        let may_idle = saver.skips_idle && !released.iter().any(|one| one.has_gpu_state);
        let surroundings: Option<Vec<_>> =
            checked.iter().map(|one| may_idle.then(|| Surroundings::of(one.init.pid))?).collect();
        let sessions: Vec<_> = self.members.iter().map(|one| self.sessions.watch(one.container)).collect();

        let (_turn, criu) = (self.turn(true)?, &self.config.criu);
        let dumps = side_by_side(checked.iter_mut().collect(), |one| {
            let dump = dump_of(&one.bundle, one.init, one.member.dir.join(IMAGES), one.member.dir.join(WORK))?;
            one.external.clone_from(&dump.external);
            BriefDump::ready(criu, dump)
        })?;
        saver.sender.defer();
        if saver.is_tracking {
            saver.each_memory(MemorySaver::round)?;
        }
        saver.each_memory(|memory, sender| {
            memory.prepare_freeze(sender);
            Ok(())
        })?;

        let (began, taken) = (Instant::now(), now());
        let captured = self.route(NextHop::Nowhere).and_then(|()| {
            let Some(dumps) = self.freeze_together(dumps, queues)? else { return Ok(None) };
            BriefDump::run_all(dumps, |trees| {
                let (carried, memory) = self.read_frozen(saver, &mut checked, trees)?;
                let dump = surroundings.and_then(|its| idle::watch(&checked, trees, (its, sessions), &carried));
                Ok(Some((carried, memory, dump)))
            })
        });
        self.hold_loopback(false).and(self.route(NextHop::Here))?;
        let (frozen, Some((carried, memory, dump))) = (began.elapsed(), captured?) else { return Ok(None) };
        checked.iter().zip(&carried).try_for_each(|(one, its)| checkpoint_dir::write_carried(&one.member.dir, its))?;
        Ok(Some(Captured { taken, frozen, memory, dump }))
    }

    fn preflight<'a>(&self, member: &'a SavedMember, init: Init) -> Result<CheckedMember<'a>, ErrorKind> {
        let (limit, work, mut databases) =
            (member.spec.deploy.memory_bound(), member.dir.join(WORK), Databases::default());
        preflight::refuse(preflight::await_transient(|| {
            Ok([preflight::own_obstacles(init, limit, &mut databases)?, failures(&Tree::of(init.pid)?)].concat())
        })?)?;
        check_space(&member.dir)?;
        fs::create_dir(&work).map_err(ErrorKind::io("create", &work))?;
        let bundle =
            Bundle::load(self.engine.bundle(&member.found)?).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
        Ok(CheckedMember { member, init, databases, bundle, external: Vec::new() })
    }

    /// The kernel objects that two members share, which no dump can have.
    fn shared_objects(&self) -> Result<Vec<Obstacle>, ErrorKind> {
        if self.members.len() == 1 {
            return Ok(Vec::new());
        }
        let trees =
            self.running().into_iter().map(|(one, init)| Ok((one.spec.deploy.name.clone(), Tree::of(init.pid)?)));
        Ok(shared_objects(&trees.collect::<Result<Vec<_>, ErrorKind>>()?))
    }

    fn route(&self, next_hop: NextHop) -> Result<(), ErrorKind> {
        let addresses: BTreeSet<_> = self.members.iter().map(|member| member.spec.deploy.address).collect();
        Handle::current()
            .block_on(all(addresses.iter().map(|address| self.routes.set(*address, next_hop).err_into())))
            .map(drop)
    }

    fn hold_loopback(&self, is_held: bool) -> Result<(), ErrorKind> {
        let networks: BTreeMap<_, _> =
            self.running().iter().map(|(one, _)| (one.spec.deploy.address, one.container)).collect();
        let changes = networks.into_values().map(|container| self.fences.hold_loopback(container, is_held));
        Handle::current().block_on(all(changes)).map(drop)
    }

    /// Freezes all members before the first is dumped, and holds the segments between them. If one of `queues` has an unread
    /// event then, the members run on, and the result is none.
    fn freeze_together(
        &self,
        dumps: Vec<BriefDump>,
        queues: &[InotifyQueues],
    ) -> Result<Option<Vec<BriefDump>>, ErrorKind> {
        if dumps.len() == 1 && queues.is_empty() {
            return Ok(Some(dumps));
        }
        let frozen = side_by_side(dumps, BriefDump::freeze)?;
        if queues.iter().any(|queue| !queue.losses().is_empty()) {
            return Ok(None);
        }
        if frozen.len() > 1 {
            self.hold_loopback(true)?;
        }
        Ok(Some(frozen))
    }

    /// Reads the state that the dumps lack: files, pages, and what CRIU loses.
    fn read_frozen(
        &self,
        saver: &mut SaverState,
        checked: &mut [CheckedMember<'_>],
        trees: &[&Tree],
    ) -> Result<(Vec<Carried>, Vec<FrozenMemory>), ErrorKind> {
        preflight::refuse(self.shared_objects()?)?;
        let mut carried = Vec::new();
        for (one, tree) in checked.iter_mut().zip(trees) {
            still_left_out(&one.bundle, one.init, &one.external)?;
            carried.push(Carried::take(tree, &mut one.databases)?);
        }
        // Before any member runs again, so that none of its segments waits for a retransmission.
        self.hold_loopback(false)?;
        saver.round_of_files(Moment::Stopped)?;
        let mut dumped = checked.iter().zip(trees);
        let memory = saver.each_memory(|memory, sender| {
            let (one, tree) = dumped.next().expect("only running members have memory");
            memory.capture(sender, tree, &one.member.dir.join(IMAGES))
        })?;
        Ok((carried, memory))
    }

    /// Sends the rest of the checkpoint, for which no member need be frozen, and returns the children of each member's node.
    fn assemble(&self, saver: &mut SaverState, frozen: &[FrozenMemory]) -> io::Result<Vec<Vec<Id>>> {
        let (SaverState { sender, members, .. }, mut frozen, mut nodes) = (saver, frozen.iter(), Vec::new());
        sender.flush()?;
        for (member @ SavedMember { dir, .. }, sent) in self.members.iter().zip(members) {
            let mut children = vec![write_directory(sender, dir)?, sent.finish_trees(sender)?];
            if let Some(memory) = &sent.memory
                && let Some(frozen) = frozen.next()
            {
                children.extend([write_directory(sender, &dir.join(IMAGES))?, memory.finish(sender, frozen)?]);
            } else {
                children.extend(member.send_sleeping(sender, &mut sent.asleep)?);
            }
            nodes.push(children);
        }
        Ok(nodes)
    }
}
