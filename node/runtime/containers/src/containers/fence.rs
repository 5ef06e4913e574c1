//! Keeps the [fences](godwit_oci::fence) of protected containers, and pauses those whose fence has closed.
//!
//! `fences/ID` in the run directory holds a container's deadline, and `fences/ID.paused` exists while Godwit has it paused.
//! `fences/ID.held` exists while a checkpoint holds the loopback interface that it shares.
//! `fences/ID.full` exists while a container is paused because the disk is full. No lease ends that pause.
//!
//! Invariant: the marker is written before the rules are applied, and they are applied again after each start.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_dataplane::lan::{self, Occasion};
use godwit_dataplane::shared_namespace::SharedNamespace;
use godwit_oci::fence::{self, Deadline, MARKERS};
use godwit_oci::member::{MemberStart, STARTS};
use godwit_os::namespace::in_namespace;
use godwit_protocol::ContainerId;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Containers;
use super::group::all;
use super::needs::NeedsBook;
use crate::blocking::on_thread;
use crate::disk::{read_json, write_json};
use crate::engine::{Container, Engine};
use crate::migration::process::Init;
use crate::traits::GatedNetwork;
use crate::{ErrorKind, State};

const PAUSED: &str = "paused";
const HELD: &str = "held";
const FULL: &str = "full";

/// What is applied in a network namespace.
#[derive(Clone, Copy)]
pub(super) enum Rules {
    /// By its marker, which may be absent.
    Fence,
    /// If it has a marker.
    Gate,
    /// The same, with a marker that was just written.
    NewGate,
    NoGate,
}

/// The fences of one site. Clones share them.
#[derive(Clone)]
pub(super) struct Fences {
    directory: PathBuf,
    /// A process in each fenced container, so that a renewal does not depend on the engine. Locked while rules are applied.
    processes: Arc<Mutex<HashMap<ContainerId, Init>>>,
    /// Where the network namespaces of each container with a [gate](super::gate) go.
    pub networks: Arc<Mutex<HashMap<ContainerId, mpsc::UnboundedSender<GatedNetwork>>>>,
    /// Held to pause or unpause a container, and during a checkpoint's freeze: CRIU cannot dump a paused one.
    pub pausing: Arc<tokio::sync::Mutex<()>>,
}

impl Fences {
    pub fn new(run: &Path) -> Self {
        Self {
            directory: run.join(MARKERS),
            processes: Arc::default(),
            networks: Arc::default(),
            pausing: Arc::default(),
        }
    }

    fn marker(&self, container: ContainerId) -> PathBuf {
        self.directory.join(container.to_string())
    }

    pub fn gate_marker(&self, container: ContainerId) -> PathBuf {
        fence::gate_marker(&self.marker(container))
    }

    pub fn create_directory(&self) -> Result<(), ErrorKind> {
        fs::create_dir_all(&self.directory).map_err(ErrorKind::io("create", &self.directory))
    }

    fn paused(&self, container: ContainerId) -> PathBuf {
        self.marker(container).with_extension(PAUSED)
    }

    fn full(&self, container: ContainerId) -> PathBuf {
        self.marker(container).with_extension(FULL)
    }

    /// Whether a container is paused until the disk has room.
    pub fn lacks_room(&self, container: ContainerId) -> bool {
        self.full(container).exists()
    }

    /// Whether a container is paused, because its lease has run out or the disk is full.
    pub fn is_paused(&self, container: ContainerId) -> bool {
        self.paused(container).exists()
    }

    fn is_closed(&self, container: ContainerId) -> bool {
        Deadline::read(&self.marker(container)).is_some_and(Deadline::has_passed)
    }

    /// The containers that have a file with this extension.
    fn noted(&self, extension: &str) -> Vec<ContainerId> {
        let paths = fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let paths = paths.filter(|path| path.extension().is_some_and(|ending| ending == extension));
        paths.filter_map(|path| path.file_stem()?.to_str()?.parse().ok()).collect()
    }

    /// The network namespace that a member of a group has joined since the machine's start. It outlives the member's processes.
    fn shared_namespace(&self, container: ContainerId) -> Result<Option<SharedNamespace>, ErrorKind> {
        let start: Option<MemberStart> = read_json(&self.directory.with_file_name(STARTS).join(container.to_string()))?;
        Ok(start.and_then(|start| start.network).map(SharedNamespace).filter(SharedNamespace::exists))
    }

    /// Holds the loopback interface that a running container shares, for a checkpoint, or undoes that.
    pub async fn hold_loopback(&self, container: ContainerId, is_held: bool) -> Result<(), ErrorKind> {
        let note = self.marker(container).with_extension(HELD);
        let Some(namespace) = self.shared_namespace(container)? else { return Ok(()) };
        if is_held {
            fs::create_dir_all(&self.directory)
                .and_then(|()| fs::write(&note, ""))
                .map_err(ErrorKind::io("write", &note))?;
            namespace.hold_loopback(true).await?;
        } else if note.exists() {
            namespace.hold_loopback(false).await?;
            fs::remove_file(&note).map_err(ErrorKind::io("remove", &note))?;
        }
        Ok(())
    }

    /// Applies rules in the network namespace of a thread, which `path` names too. Blocks.
    fn apply_in(&self, container: ContainerId, rules: Rules, thread: u32, path: PathBuf) -> Result<(), ErrorKind> {
        let (marker, networks) = (self.marker(container), self.networks.lock().get(&container).cloned());
        let applied = in_namespace(thread, "net", move || match rules {
            Rules::Fence => fence::apply(&marker),
            Rules::Gate | Rules::NewGate => {
                let is_new = matches!(rules, Rules::NewGate);
                super::gate::apply(&fence::gate_marker(&marker), is_new, container, path, networks)
            }
            Rules::NoGate => godwit_gate::remove(),
        });
        let what = if matches!(rules, Rules::Fence) { "fence the container" } else { "change the container's gate" };
        applied.map_err(|error| ErrorKind::Network(format!("{what}: {error}")))
    }

    /// Applies rules in the namespace of a process, or else of the one that is known. False if there is no such process.
    async fn apply(&self, container: ContainerId, rules: Rules, process: Option<u32>) -> Result<bool, ErrorKind> {
        let this = self.clone();
        on_thread(move || {
            let mut processes = this.processes.lock();
            let known = processes.remove(&container).filter(|known| Init::of(known.pid).is_ok_and(|now| now == *known));
            let Some(init) = process.map_or(known, |pid| Init::of(pid).ok()) else { return Ok(false) };
            let (is_fenced, path) =
                (this.marker(container).exists(), PathBuf::from(format!("/proc/{}/ns/net", init.pid)));
            match this.apply_in(container, rules, init.pid, path.clone()) {
                Ok(()) => {
                    processes.extend(is_fenced.then_some((container, init)));
                    Ok(true)
                }
                Err(_) if fs::metadata(path).is_err() => Ok(false),
                Err(cause) => Err(cause),
            }
        })
        .await
    }

    /// As [`Self::apply`], in a namespace that may have no process.
    async fn apply_shared(
        &self,
        container: ContainerId,
        rules: Rules,
        namespace: SharedNamespace,
    ) -> Result<(), ErrorKind> {
        let (this, thread) = (self.clone(), namespace.enter().await?);
        on_thread(move || {
            let (mut processes, thread) = (this.processes.lock(), thread);
            processes.remove(&container);
            this.apply_in(container, rules, thread.id, namespace.0)
        })
        .await
    }

    /// Pauses those of these running containers that are not paused, until `work` is done. The caller holds [`Self::pausing`].
    pub async fn while_paused<T>(
        &self,
        engine: &dyn Engine,
        mut running: Vec<(ContainerId, &Container)>,
        work: impl Future<Output = Result<T, ErrorKind>>,
    ) -> Result<T, ErrorKind> {
        running.retain(|(container, _)| !self.is_paused(*container));
        let done = match all(running.iter().map(|(container, found)| self.pause(engine, *container, found))).await {
            Ok(_) => work.await,
            Err(cause) => Err(cause),
        };
        all(running.iter().map(|(container, found)| self.unpause(engine, *container, Some(found)))).await.and(done)
    }

    /// Pauses a running container. The caller holds [`Self::pausing`].
    pub async fn pause(&self, engine: &dyn Engine, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        let paused = self.paused(container);
        fs::create_dir_all(&self.directory)
            .and_then(|()| fs::write(&paused, ""))
            .map_err(ErrorKind::io("write", &paused))?;
        engine.pause(&found.id, true).await
    }

    /// Undoes [`Self::pause`]. The marker stays while the engine does not answer.
    pub async fn unpause(
        &self,
        engine: &dyn Engine,
        container: ContainerId,
        found: Option<&Container>,
    ) -> Result<(), ErrorKind> {
        if let Some(found) = found
            && let Err(cause) = engine.pause(&found.id, false).await
            && cause.is_unclear()
        {
            return Err(cause);
        }
        let _ = fs::remove_file(self.full(container));
        let _ = fs::remove_file(self.paused(container));
        Ok(())
    }
}

impl Containers {
    pub(super) async fn set_fence(&self, container: ContainerId, until: Deadline) -> Result<(), ErrorKind> {
        let marker = self.fences.marker(container);
        if !marker.exists() {
            // Only our OCI runtime fences a container before its first instruction.
            self.engine.can_enter().await?;
            self.fences.create_directory()?;
        }
        write_json(&marker, &until)?;
        self.apply_fence(container).await?;
        if until.has_passed() || self.fences.lacks_room(container) { Ok(()) } else { self.unpause(container).await }
    }

    pub(super) async fn remove_fence(&self, container: ContainerId, present: bool) -> Result<bool, ErrorKind> {
        let marker = self.fences.marker(container);
        if marker.exists() && !present && self.find(container).await?.is_some() {
            return Ok(false);
        }
        self.remove_gate(container, present).await?;
        if !present && marker.exists() {
            // Without its fence the host would answer for the address again.
            self.routes.remove_lan_address(container).await?;
        }
        if !present && self.fences.shared_namespace(container)?.is_some() {
            // The rules in that namespace fence the other members too.
            let _ = fs::remove_file(&marker);
        } else if let Some(deadline) = Deadline::read(&marker) {
            fs::remove_file(&marker).map_err(ErrorKind::io("remove", &marker))?;
            if let Err(cause) = self.apply_fence(container).await {
                return write_json(&marker, &deadline).and(Err(cause));
            }
        }
        if present && self.fences.lacks_room(container) {
            return Ok(true);
        }
        self.unpause(container).await.map(|()| true)
    }

    /// Makes the rules for a container and for its LAN address match its marker.
    async fn apply_fence(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let (inside, on_lan) = tokio::join!(self.apply_in_namespace(container, Rules::Fence), lan::fence(container));
        inside.and(on_lan.map_err(ErrorKind::from))
    }

    /// Applies rules in the container's network namespace, if it has one.
    pub(super) async fn apply_in_namespace(&self, container: ContainerId, rules: Rules) -> Result<(), ErrorKind> {
        if let Some(namespace) = self.fences.shared_namespace(container)? {
            return self.fences.apply_shared(container, rules, namespace).await;
        }
        if self.fences.apply(container, rules, None).await? {
            return Ok(());
        }
        let process = match self.pending_start(container).await? {
            // A start that has no process yet applies the marker itself, in `fence_prepared`.
            Some(pending) => pending.restore.process(),
            None => self.find(container).await?.and_then(|found| found.pid),
        };
        self.fences.apply(container, rules, process).await.map(drop)
    }

    /// Gives a container that waits for its checkpoint its fence and its gate, if it has their markers.
    pub(super) async fn fence_prepared(&self, container: ContainerId, holder: u32) -> Result<(), ErrorKind> {
        if !self.fences.marker(container).exists() {
            return Ok(());
        }
        self.fences.apply(container, Rules::Gate, Some(holder)).await?;
        self.fences.apply(container, Rules::Fence, Some(holder)).await.map(drop)
    }

    /// Starts a container from its beginning, unless it must wait for its turn in a Pod.
    pub(super) async fn start_fenced(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        if self.defer_start(container, found).await? { Ok(()) } else { self.start_now(container, found).await }
    }

    /// Starts a container, and applies its fence again: a renewal during the start may have missed its new namespace.
    pub(super) async fn start_now(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        self.check_not_asleep(container)?;
        // Its earlier processes may have been killed during a pause.
        self.end_pause_for_room(container).await?;
        let _starting = match found.spec() {
            Ok(spec) => self.admit_clients(spec.deploy.address).await,
            Err(_) => None,
        };
        self.ready_devices(container).await?;
        NeedsBook(&self.config).plan(container, self.needs_at_start(found).await?).await?;
        self.forget_after_move(container);
        self.ready_member(container, found).await?;
        if let Ok(spec) = found.spec() {
            // The members may have died while they were frozen.
            self.hold_loopback(&[&spec.deploy], false).await?;
            self.routes
                .add_lan_address(
                    &self.config.run,
                    (spec.deploy.container, spec.deploy.address),
                    &spec.deploy.options.network,
                    Occasion::Start,
                )
                .await?;
        }
        self.before_member_runs(container);
        self.start_in_engine(container, found).await?;
        self.note_member_start(container).await;
        if self.fences.marker(container).exists()
            && let Err(cause) =
                self.apply_in_namespace(container, Rules::Gate).await.and(self.apply_fence(container).await)
        {
            tracing::warn!(%container, %cause, "cannot renew a fence after a start");
        }
        Ok(())
    }

    pub(super) async fn pause_if_fenced(&self, container: ContainerId) -> Result<(), ErrorKind> {
        if !self.fences.is_closed(container) || self.fences.paused(container).exists() || self.is_frozen(container) {
            return Ok(());
        }
        let _turn = self.fences.pausing.lock().await;
        let Some(found) = self.find(container).await?.filter(|found| found.state == State::Running) else {
            return Ok(());
        };
        tracing::warn!(%container, "the lease has run out: the container is cut off and paused");
        self.fences.pause(&*self.engine, container, &found).await
    }

    pub(super) async fn begin_pause_for_room(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let _turn = self.fences.pausing.lock().await;
        let found = self.expect(container).await?;
        if found.state != State::Running || self.is_frozen(container) {
            return Err(ErrorKind::NotRunning);
        }
        let full = self.fences.full(container);
        fs::create_dir_all(&self.fences.directory)
            .and_then(|()| fs::write(&full, ""))
            .map_err(ErrorKind::io("write", &full))?;
        if !self.fences.is_paused(container)
            && let Err(cause) = self.fences.pause(&*self.engine, container, &found).await
        {
            return self.fences.unpause(&*self.engine, container, Some(&found)).await.and(Err(cause));
        }
        Ok(())
    }

    /// Returns whether the container was paused for a full disk. One without a lease stays paused.
    pub(super) async fn end_pause_for_room(&self, container: ContainerId) -> Result<bool, ErrorKind> {
        if !self.fences.lacks_room(container) {
            return Ok(false);
        }
        if !self.fences.is_closed(container) {
            self.unpause(container).await?;
        }
        let _ = fs::remove_file(self.fences.full(container));
        Ok(true)
    }

    /// Unpauses a container that Godwit has paused.
    pub(super) async fn unpause(&self, container: ContainerId) -> Result<(), ErrorKind> {
        if !self.fences.paused(container).exists() {
            return Ok(());
        }
        let _turn = self.fences.pausing.lock().await;
        if !self.fences.paused(container).exists() {
            return Ok(());
        }
        self.fences.unpause(&*self.engine, container, self.find(container).await?.as_ref()).await
    }

    /// Unpauses the containers that the previous process paused for a checkpoint, and releases their loopback interfaces.
    pub(super) async fn unpause_all(&self) {
        for container in self.fences.noted(HELD) {
            if let Err(cause) = self.fences.hold_loopback(container, false).await {
                tracing::warn!(%container, %cause, "cannot release a group's loopback interface");
            }
        }
        let stays = |container: ContainerId| self.fences.is_closed(container) || self.fences.lacks_room(container);
        for container in self.fences.noted(PAUSED).into_iter().filter(|container| !stays(*container)) {
            if let Err(cause) = self.unpause(container).await {
                tracing::warn!(%container, %cause, "cannot unpause a container");
            }
        }
    }
}
