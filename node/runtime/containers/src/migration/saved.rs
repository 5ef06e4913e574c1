//! A container's checkpoint in a pack: for a standby, or for a backup.
//!
//! The root's children are, in this order: a directory with `spec.json`, `saved.json`, `carried.json` and the init program; a
//! node with the writable layer and each volume; and, if the processes are saved too, CRIU's images and the memory. The root of a
//! group of two or more has the label `group`, and such a node for each member. A shared volume is in one of them.
//!
//! All calls block.

pub mod export;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_checkpoint::inventory::{Carried, Idleness};
use godwit_checkpoint::pages::{Connection, Server};
use godwit_checkpoint::saved::{MemorySaver, SavedMemory};
use godwit_layer::{Form, Moment, Replay, TreeId, TreeSaver, WriteLog};
use godwit_oci::member::SHM;
use godwit_pack::{Id, Sender, Store, corrupt};
use godwit_protocol::group::MAX_GROUP_MEMBERS;
use godwit_protocol::machine::ProcessNeeds;
use godwit_protocol::{ContainerId, Hash, Time};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::file_sync::{self, SyncRoot};
use super::process::Init;
use super::slept::SleepStart;
use crate::disk::{read_at_most, read_json};
use crate::exec::SessionWatch;
use crate::spec::MAX_FILE;
use crate::{ErrorKind, Spec};

/// The name of a [`SavedInfo`].
pub(crate) const INFO: &str = "saved.json";

/// The label of a group's root.
pub(crate) const GROUP: &[u8] = b"group";

/// The bytes of the root's first directory, and of CRIU's images beyond the container's memory limit.
const SMALL_FILES_MAX: u64 = 64 << 20;
const IMAGES_MAX: u64 = 2 << 30;

/// The bytes of the first directories of all members: the room that a standby keeps spare.
const GROUP_FILES_MAX: u64 = 256 << 20;

/// After a round of fewer bytes the container is frozen, and at the latest after so many rounds.
const LITTLE: u64 = 1 << 20;
const ROUNDS_MAX: u32 = 4;

/// The content of `saved.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedInfo {
    /// Where the container's volumes are mounted, in their order.
    pub volumes: Vec<String>,
    /// Its standard streams, as CRIU names them; none for a stateless container.
    pub stdio: Option<[String; 3]>,
    /// The exit code of a stopped container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i64>,
    /// Whether an operator has stopped this job, or this member of a group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays_stopped: bool,
    /// Whether an empty tree stands for a writable layer that the engine did not show. Only in a backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_layer: bool,
    /// What its processes need of a machine. An earlier release records none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<ProcessNeeds>,
    /// When its processes fell asleep, or the dump since which they have been idle. A restore advances their clocks from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asleep_since: Option<SleepStart>,
}

/// A checkpoint whose blobs are sent, and whose root is still to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Saved {
    /// Its root.
    pub root: Id,
    /// The instant of its state.
    pub taken: Time,
    /// How long the container was frozen for it.
    pub frozen: Duration,
    /// The digest of its writable layers and volumes, by which its site recognises them after a reboot.
    pub files: Hash,
}

/// Takes successive checkpoints of one container or group for one store. Clones share it. Dropping the last takes a while.
#[derive(Clone)]
pub struct Saver(Arc<Mutex<SaverState>>);

pub struct SaverState {
    pub sender: Sender,
    /// Whether written pages are tracked between checkpoints. Otherwise each freeze reads all memory.
    pub is_tracking: bool,
    /// Set for a backup. It saves the volumes in any case: also of a stateless container, and without a writable layer.
    pub(crate) mirrors: Option<export::Mirrors>,
    /// Whether the container is frozen for a move that has ended, so that its files are read as they lie.
    pub has_departed: bool,
    /// Whether a group that has woken is refused, and so is never frozen.
    pub only_asleep: bool,
    /// The other members of the container's group, and the members that an operator has stopped.
    pub followers: Vec<ContainerId>,
    pub stopped: BTreeSet<ContainerId>,
    /// The container's state, and then each follower's.
    pub members: Vec<MemberSaver>,
    /// Whether idle processes keep their last dump.
    pub(crate) skips_idle: bool,
    pub(crate) last_dump: Option<LastDump>,
    /// Set if [logs](Saver::log) follow the checkpoints.
    pub(crate) before_round: Option<BeforeRound>,
}

/// Is called before each round of files. The last call of a checkpoint, for [`Moment::Stopped`], precedes the instant of its files.
pub type BeforeRound = Box<dyn Fn(Moment) + Send>;

/// A dump that also stands for later instants, for as long as its processes are idle.
pub(crate) struct LastDump {
    pub since: SleepStart,
    pub at: Instant,
    /// For each running member.
    pub processes: Vec<(Init, Idleness, Carried)>,
    pub sessions: Vec<SessionWatch>,
    /// The children of each member's node.
    pub children: Vec<Vec<Id>>,
}

/// The files and pages of one container that the store has.
#[derive(Default)]
pub struct MemberSaver {
    /// The run that `memory` and `trees` are of.
    run: Option<Init>,
    pub memory: Option<MemorySaver>,
    pub trees: Vec<TreeSaver>,
    /// The name of each tree's mirror, by the tree's index.
    mirrored: BTreeMap<usize, String>,
    /// The nonce of a sleep, with the nodes of its images and its memory. They do not change while it lasts.
    pub asleep: Option<(u64, [Id; 2])>,
}

impl std::fmt::Debug for Saver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Saver")
    }
}

impl Saver {
    /// For a session with a store.
    #[must_use]
    pub fn new(sender: Sender) -> Self {
        let (followers, stopped, members) = (Vec::new(), BTreeSet::new(), vec![MemberSaver::default()]);
        Self(Arc::new(Mutex::new(SaverState {
            sender,
            is_tracking: true,
            mirrors: None,
            has_departed: false,
            only_asleep: false,
            followers,
            stopped,
            members,
            skips_idle: false,
            last_dump: None,
            before_round: None,
        })))
    }

    /// Includes the other members of the container's group in each checkpoint.
    pub fn with_followers(self, followers: &[ContainerId]) -> Self {
        self.state().members.resize_with(1 + followers.len(), MemberSaver::default);
        self.state().followers = followers.to_vec();
        self
    }

    /// Saves the files of a container that has moved to another site, and is not released yet.
    pub fn for_departure(self) -> Self {
        self.state().has_departed = true;
        self
    }

    /// Sets the members that the next checkpoints list as stopped by an operator.
    pub fn set_stopped(&self, members: BTreeSet<ContainerId>) {
        self.state().stopped = members;
    }

    /// Sets whether idle processes keep their last dump. The site that restores it must then advance their clocks.
    pub fn set_skips_idle(&self, skips_idle: bool) {
        self.state().skips_idle = skips_idle;
    }

    /// Prepares the next checkpoint for [`Self::log`]. Either all checkpoints of a session are prepared, or none.
    pub fn prepare_log(&self, before_round: BeforeRound) {
        self.state().before_round = Some(before_round);
    }

    /// Begins a log at the last checkpoint.
    #[must_use]
    pub fn log(&self) -> WriteLog {
        let state = self.state();
        let of_member = |(member, saver): (u16, &MemberSaver)| {
            Vec::from_iter((0..).zip(&saver.trees).filter_map(|(index, tree)| tree.log([member, index])))
        };
        WriteLog::new((0..).zip(&state.members).flat_map(of_member).collect())
    }

    /// Leaves the tracking of the container's memory to a pre-copy: a page can have only one tracker.
    pub fn without_tracking(self) -> Self {
        self.state().is_tracking = false;
        self
    }

    pub fn state(&self) -> MutexGuard<'_, SaverState> {
        self.0.lock()
    }

    /// [`Sender::commit`]. Returns the bytes that the session has sent so far.
    ///
    /// # Errors
    /// Those of the stream.
    pub fn commit(&self, root: Option<Id>, statement: &[u8]) -> io::Result<u64> {
        let sender = &mut self.state().sender;
        sender.commit(root, statement).map(|()| sender.sent())
    }
}

impl MemberSaver {
    /// Follows the container's present run; none if it has exited. An engine may name its layer only while it runs, so the trees of
    /// its last run then stay.
    pub fn follow(
        &mut self,
        run: Option<Init>,
        roots: Result<Vec<SyncRoot>, ErrorKind>,
        with_memory: bool,
        with_log: bool,
    ) -> Result<(), ErrorKind> {
        if self.trees.is_empty() || (run.is_some() && self.run != run) {
            (self.trees, self.mirrored) = (open_trees(&roots?, with_log)?, BTreeMap::new());
        }
        if self.run != run {
            (self.memory, self.run) = (None, run);
        }
        if let Some(init) = run.filter(|_| with_memory) {
            self.memory.get_or_insert_with(|| MemorySaver::new(init.pid));
        }
        Ok(())
    }

    /// Adds the node of its trees, as of their last round.
    pub(crate) fn finish_trees(&mut self, sender: &mut Sender) -> io::Result<Id> {
        let trees = self.trees.iter_mut().map(|tree| tree.finish(sender)).collect::<io::Result<_>>()?;
        sender.node(&[], trees)
    }
}

impl SaverState {
    pub(crate) const fn is_backup(&self) -> bool {
        self.mirrors.is_some()
    }

    /// Sends what has changed in running containers, until little is left or the rounds stop shrinking.
    pub fn catch_up(&mut self, with_memory: bool) -> Result<(), ErrorKind> {
        if with_memory && !self.is_tracking {
            self.each_memory(MemorySaver::untracked_round)?;
        }
        let mut before = u64::MAX;
        for _ in 0..ROUNDS_MAX {
            let mut bytes = self.round_of_files(Moment::Running)?;
            if with_memory && self.is_tracking {
                bytes += self.each_memory(MemorySaver::round)?.iter().sum::<u64>();
            }
            self.sender.flush().map_err(ErrorKind::Pack)?;
            if bytes < LITTLE || !super::has_gained(std::mem::replace(&mut before, bytes), bytes) {
                break;
            }
        }
        Ok(())
    }

    /// Performs a step on the memory of each member that runs, in their order.
    pub fn each_memory<T>(
        &mut self,
        mut step: impl FnMut(&mut MemorySaver, &mut Sender) -> io::Result<T>,
    ) -> Result<Vec<T>, ErrorKind> {
        let memories = self.members.iter_mut().filter_map(|member| member.memory.as_mut());
        memories.map(|memory| step(memory, &mut self.sender).map_err(ErrorKind::Pack)).collect()
    }

    pub fn round_of_files(&mut self, moment: Moment) -> Result<u64, ErrorKind> {
        self.before_round.iter().for_each(|tell| tell(moment));
        let trees = self.members.iter_mut().flat_map(|member| &mut member.trees);
        trees.map(|tree| Ok(tree.round(&mut self.sender, moment)?)).sum()
    }
}

/// The node of each container in a store's checkpoint, the leader's first.
pub(super) fn member_nodes(store: &Store) -> io::Result<Vec<Id>> {
    let root = store.node(&store.head().root)?;
    match root.children.len() {
        _ if root.label != GROUP => Ok(vec![store.head().root]),
        2..=MAX_GROUP_MEMBERS => Ok(root.children),
        _ => Err(corrupt("its group has too few or too many members")),
    }
}

fn open_trees(roots: &[SyncRoot], with_log: bool) -> Result<Vec<TreeSaver>, ErrorKind> {
    let open = |root: &SyncRoot| {
        TreeSaver::open(&root.path, root.form).map(|tree| if with_log { tree.with_log() } else { tree })
    };
    Ok(roots.iter().map(open).collect::<Result<_, _>>()?)
}

/// A tree's node, and its name in the log.
type SavedTree = (Id, TreeId);

/// The last complete checkpoint of a store, with its logged writes, ready to be restored.
#[derive(Debug)]
pub struct Unpacked {
    /// The container to create. A backup gets another id and address here.
    pub spec: Spec,
    pub info: SavedInfo,
    pub dir: TempDir,
    store: Arc<Store>,
    log: Option<Arc<Replay>>,
    trees: Vec<SavedTree>,
    /// The images and the memory. None after a logged write, of which the memory knows nothing.
    processes: Option<[Id; 2]>,
    /// The named volumes of all members of its group, also of those that have left it since.
    named: BTreeMap<String, SavedTree>,
    /// The other members, if the container leads a group.
    followers: Vec<Arc<Self>>,
}

impl Unpacked {
    /// Opens a store that nothing else uses. The unpacked files lie in its directory.
    ///
    /// # Errors
    /// [`ErrorKind::Pack`] if it is corrupt, has no checkpoint, or has a group's.
    pub fn open(directory: &Path) -> Result<Self, ErrorKind> {
        let store = Arc::new(Store::open(directory).map_err(ErrorKind::Pack)?);
        match member_nodes(&store).map_err(ErrorKind::Pack)?[..] {
            [only] => Self::open_member((&store, None), (0, &only), directory, SMALL_FILES_MAX),
            _ => Err(ErrorKind::Pack(corrupt("it has several containers"))),
        }
    }

    /// As [`Self::open`], also for a group. A recovery replaces each container that it names, so the caller must check all ids.
    pub fn open_group(directory: &Path) -> Result<Self, ErrorKind> {
        let store = Arc::new(Store::open(directory).map_err(ErrorKind::Pack)?);
        let nodes = member_nodes(&store).map_err(ErrorKind::Pack)?;
        let most = SMALL_FILES_MAX.min(GROUP_FILES_MAX / nodes.len() as u64);
        let log = Replay::open(directory, &store.head().root).map_err(ErrorKind::Pack)?.map(Arc::new);
        let members = (0..).zip(&nodes).map(|member| Self::open_member((&store, log.clone()), member, directory, most));
        let mut members = members.collect::<Result<Vec<_>, _>>()?;
        let mut named = BTreeMap::new();
        for one in &members {
            named.extend(one.volumes().filter_map(|(at, id)| Some((one.shared_name(at)?, *id))));
        }
        members.iter_mut().for_each(|member| member.named.clone_from(&named));
        let leader = members.remove(0);
        Ok(Self { followers: members.into_iter().map(Arc::new).collect(), ..leader })
    }

    fn open_member(
        (store, log): (&Arc<Store>, Option<Arc<Replay>>),
        (member, node): (u16, &Id),
        directory: &Path,
        most: u64,
    ) -> Result<Self, ErrorKind> {
        let unpack = || {
            let dir = tempfile::tempdir_in(directory)?;
            let (files, trees, processes) = match store.node(node)?.children[..] {
                [files, trees] => (files, trees, None),
                [files, trees, images, memory] => (files, trees, Some([images, memory])),
                _ => return Err(corrupt("an unknown layout; upgrade godwit")),
            };
            godwit_pack::read_directory(store, &files, dir.path(), most)?;
            let spec = read_at_most(&dir.path().join("spec.json"), MAX_FILE)?;
            let trees =
                store.node(&trees)?.children.into_iter().zip(0..=u16::MAX).map(|(id, index)| (id, [member, index]));
            Ok((trees.collect(), dir, processes.filter(|_| log.is_none()), spec))
        };
        let (trees, dir, processes, spec) = unpack().map_err(ErrorKind::Pack)?;
        let (spec, info) = (Spec::from_json(&String::from_utf8_lossy(&spec))?, read_json(&dir.path().join(INFO))?);
        let (store, named, followers) = (Arc::clone(store), BTreeMap::new(), Vec::new());
        Ok(Self { spec, info: info.unwrap_or_default(), dir, store, log, trees, processes, named, followers })
    }

    /// Keeps only these followers, in this order. None if it lacks one.
    pub fn with_followers(self, present: &[ContainerId]) -> Option<Self> {
        let saved = |id: &ContainerId| self.followers.iter().find(|one| one.spec.deploy.container == *id).cloned();
        let followers = present.iter().map(saved).collect::<Option<_>>()?;
        Some(Self { followers, ..self })
    }

    /// The container and its followers.
    pub fn members(self: &Arc<Self>) -> Vec<Arc<Self>> {
        [self].into_iter().chain(&self.followers).cloned().collect()
    }

    /// Whether it has the processes of all members that ran.
    pub fn is_resumable(self: &Arc<Self>) -> bool {
        self.members().iter().any(|member| member.has_memory())
    }

    /// Whether an operator had stopped this member.
    pub const fn stays_stopped(&self) -> bool {
        self.info.stays_stopped
    }

    /// The name by which other members know the volume or the shared `/dev/shm` at a mount point.
    fn shared_name(&self, at: &str) -> Option<String> {
        let shm = self.spec.deploy.shared_ipc().filter(|_| at == SHM).map(|provider| format!("{SHM}/{provider}"));
        shm.or_else(|| self.spec.deploy.shared_name_at(at))
    }

    /// The mount points and trees of the volumes in this container's own node.
    fn volumes(&self) -> impl Iterator<Item = (&String, &SavedTree)> {
        self.info.volumes.iter().zip(self.trees.iter().skip(1))
    }

    /// The mount points of all volumes that [`Self::lay_out_volumes`] can write.
    pub(crate) fn mount_points(&self) -> BTreeSet<String> {
        let named = self.spec.deploy.options.named_volumes.iter();
        let shared = named.filter(|(name, _)| self.named.contains_key(*name)).map(|(_, at)| at);
        self.volumes().map(|(at, _)| at).chain(shared).cloned().collect()
    }

    /// Whether it has the container's processes, and not only its files.
    #[must_use]
    pub const fn has_memory(&self) -> bool {
        self.processes.is_some()
    }

    /// Makes the trees of a new container the saved ones, on disk. `merged` is its overlay, if that is mounted.
    pub fn lay_out(&self, roots: &[SyncRoot], merged: Option<&Path>) -> Result<(), ErrorKind> {
        self.write_trees(roots, &self.trees, merged)
    }

    /// Whether it has a layer and volumes. That of a stateless container has them only for the sake of a lasting volume.
    pub(crate) fn has_files(&self) -> bool {
        !self.trees.is_empty()
    }

    /// As [`Self::lay_out`], for volumes by their mount points, whichever member's node has them.
    pub(crate) fn lay_out_volumes(&self, volumes: &[(String, PathBuf)]) -> Result<(), ErrorKind> {
        volumes.iter().try_for_each(|(at, path)| {
            let own = self.volumes().find(|(its, _)| *its == at).map(|(_, id)| id);
            let id = own.or_else(|| self.named.get(&self.shared_name(at)?));
            let id = id.ok_or_else(|| ErrorKind::Unsupported(format!("the checkpoint lacks the volume at {at}")))?;
            self.write_trees(&[SyncRoot { path: path.clone(), form: Form::Plain }], &[*id], None)
        })
    }

    fn write_trees(&self, roots: &[SyncRoot], trees: &[SavedTree], merged: Option<&Path>) -> Result<(), ErrorKind> {
        for (root, (id, name)) in roots.iter().zip(trees) {
            let logged = self.log.as_ref().and_then(|log| log.of(*name));
            let mut receiver = file_sync::open(root, merged)?;
            let (read, write) = io::pipe().map_err(ErrorKind::Pack)?;
            let (written, applied) = std::thread::scope(|scope| {
                let write = io::BufWriter::with_capacity(1 << 20, write);
                let writer = scope.spawn(|| godwit_layer::saved_changes(&self.store, (id, logged), root.form, write));
                let applied = receiver.apply(read);
                (writer.join(), applied)
            });
            // Either side fails with a lost stream once the other has ended.
            match (written, applied) {
                (Ok(Err(cause)), Err(godwit_layer::SessionError::Lost(_))) | (_, Err(cause)) => {
                    return Err(cause.into());
                }
                (_, Ok(_)) => receiver.sync()?,
            }
        }
        Ok(())
    }

    /// Writes CRIU's images into a directory, and returns it with the memory. CRIU's work directory must be on the same file system.
    pub(crate) fn processes(&self, directory: PathBuf) -> Result<(PathBuf, SavedMemory), ErrorKind> {
        let unpack = || {
            let [images, memory] = self.processes.ok_or_else(|| corrupt("it has no processes"))?;
            let limit = self.spec.deploy.memory_bound().0;
            godwit_pack::read_directory(&self.store, &images, &directory, limit.saturating_add(IMAGES_MAX))?;
            Ok((directory, SavedMemory::open(Arc::clone(&self.store), &memory, limit.saturating_mul(2))?))
        };
        unpack().map_err(ErrorKind::Pack)
    }
}

/// Serves saved memory at a Unix socket, in the place of a source, until it is dropped.
pub(crate) struct PageServer(tokio::task::JoinHandle<()>);

impl PageServer {
    pub fn listen(socket: &Path, server: Server) -> Result<Self, ErrorKind> {
        let listen = || {
            let listener = UnixListener::bind(socket)?;
            listener.set_nonblocking(true)?;
            tokio::net::UnixListener::from_std(listener)
        };
        let listener = listen().map_err(ErrorKind::io("listen at", socket))?;
        Ok(Self(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = server.clone();
                let serve = move || {
                    let stream = stream.into_std()?;
                    stream.set_nonblocking(false)?;
                    server.serve(Connection::unix(stream)?).map_err(io::Error::other)
                };
                tokio::task::spawn_blocking(|| {
                    serve().inspect_err(|error| tracing::warn!(?error, "cannot serve saved pages"))
                });
            }
        })))
    }
}

impl Drop for PageServer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;
    use crate::spec::tests::spec;

    #[test]
    fn the_checkpoint_of_a_group_does_not_open_as_that_of_one_container() {
        let root = tempfile::tempdir().unwrap();
        let [small, stream, store] = ["small", "stream", "store"].map(|name| root.path().join(name));
        fs::create_dir(&small).unwrap();
        fs::write(small.join("spec.json"), spec().to_json().unwrap()).unwrap();
        let mut sender = Sender::new(Box::new(File::create(&stream).unwrap()), None).unwrap();
        let files = godwit_pack::write_directory(&mut sender, &small).unwrap();
        let member = sender.node(&[], Vec::new()).and_then(|trees| sender.node(&[], vec![files, trees])).unwrap();
        sender.node(GROUP, vec![member; 2]).and_then(|root| sender.commit(Some(root), &[])).unwrap();
        Store::open(&store).unwrap().receive(File::open(stream).unwrap(), io::sink(), |_, _| Ok(()), |_| ()).unwrap();

        Unpacked::open(&store).unwrap_err();
        let with = |followers: &[ContainerId]| Unpacked::open_group(&store).unwrap().with_followers(followers);
        assert!(with(&[]).unwrap().followers.is_empty());
        assert!(with(&[ContainerId([0xee; 16])]).is_none());
    }
}
