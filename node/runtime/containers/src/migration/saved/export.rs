//! Splits a checkpoint for a backup: its volumes go to ordinary directories, and all else to a pack.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use godwit_layer::{Mirror, SessionError};
use godwit_oci::member::SHM;
use godwit_pack::{Id, Sender, Store};
use godwit_protocol::Hash;

use super::{GROUP, MemberSaver, Saver, Unpacked, member_nodes};
use crate::{Deploy, ErrorKind};

/// The directory with a backup's volumes, and the mirrors in it that no tree has taken.
pub(crate) struct Mirrors {
    directory: PathBuf,
    idle: BTreeMap<String, Mirror>,
}

/// The name of the directory that has a volume in a backup. None for a shared `/dev/shm`, which stays in the pack.
fn mirror_name(deploy: &Deploy, at: &str) -> Option<String> {
    // No named volume has an `@`.
    let unnamed = || format!("{}@{}", deploy.name, Hash::of_parts("godwit/volume", &[at.as_bytes()]).short());
    (!is_shared_shm(deploy, at)).then(|| deploy.volume_named_at(at).cloned().unwrap_or_else(unnamed))
}

fn is_shared_shm(deploy: &Deploy, at: &str) -> bool {
    at == SHM && deploy.shared_ipc().is_some()
}

impl Mirrors {
    /// Gives each of a member's volumes its mirror, unless it has that from an earlier attempt.
    pub(crate) fn attach<'a>(
        &mut self,
        member: &mut MemberSaver,
        deploy: &Deploy,
        mount_points: impl Iterator<Item = &'a String>,
    ) -> Result<(), SessionError> {
        // The first tree is the writable layer.
        for ((index, tree), at) in member.trees.iter_mut().enumerate().skip(1).zip(mount_points) {
            if let Some(name) = mirror_name(deploy, at).filter(|_| !tree.is_mirrored()) {
                tree.mirror_to(self.idle.remove(&name).map_or_else(|| Mirror::open(&self.directory.join(&name)), Ok)?);
                member.mirrored.insert(index, name);
            }
        }
        Ok(())
    }
}

impl Saver {
    /// Saves the volumes of any container to ordinary directories in `directory`. `known` are the mirrors of an earlier backup there.
    pub fn for_backup(self, directory: PathBuf, known: BTreeMap<String, Mirror>) -> Self {
        self.state().mirrors = Some(Mirrors { directory, idle: known });
        self
    }

    /// Ends a backup's session, and returns the mirrors of its checkpoint.
    pub fn into_mirrors(self) -> BTreeMap<String, Mirror> {
        let of_member = |MemberSaver { trees, mut mirrored, .. }| {
            let trees = trees.into_iter().enumerate();
            trees.filter_map(move |(index, tree)| mirrored.remove(&index).zip(tree.take_mirror()))
        };
        std::mem::take(&mut self.state().members).into_iter().flat_map(of_member).collect()
    }
}

/// A pipe that breaks once its function returns false.
struct WhileWanted<F>(io::PipeWriter, F);

impl<F: Fn() -> bool> io::Write for WhileWanted<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if (self.1)() { self.0.write(bytes) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Opens a session with a new store on this disk. The thread ends when the sender is dropped, and has the store's error.
/// The sender fails once `is_wanted` returns false.
pub fn local_session(
    directory: &Path,
    is_wanted: impl Fn() -> bool + Send + Sync + 'static,
) -> io::Result<(Sender, JoinHandle<io::Result<()>>)> {
    let (mut store, (read, write)) = (Store::open(directory)?, io::pipe()?);
    let receiving = thread::Builder::new().spawn(move || store.receive(read, io::sink(), |_, _| Ok(()), |_| ()))?;
    Ok((Sender::new(Box::new(WhileWanted(write, is_wanted)), None)?, receiving))
}

/// Copies a blob of this site's own making, whose depth is that of a checkpoint's layout.
fn copy(store: &Store, id: &Id, sender: &mut Sender) -> io::Result<Id> {
    if sender.has(id) {
        return Ok(*id);
    }
    let Ok(node) = store.node(id) else { return sender.data(&store.data(id)?) };
    let children = node.children.iter().map(|child| copy(store, child, sender)).collect::<io::Result<_>>()?;
    sender.node(&node.label, children)
}

impl Unpacked {
    /// Whether the container was not running.
    pub const fn has_exited(&self) -> bool {
        self.info.exit_code.is_some()
    }

    /// Whether the engine did not show its writable layer.
    pub const fn lacks_layer(&self) -> bool {
        self.info.lacks_layer
    }

    /// A digest of the images, files and memory of all members, without their specifications and exit codes.
    pub fn data_digest(self: &Arc<Self>) -> Hash {
        let ids = self.members().into_iter().flat_map(|one| {
            [
                vec![one.spec.image.id.0],
                one.trees.iter().map(|(id, _)| *id).collect(),
                one.processes.map(Vec::from).unwrap_or_default(),
            ]
            .concat()
        });
        Hash::of(&Vec::from_iter(ids.flatten()))
    }

    /// The name of each volume's mirror, by its mount point.
    pub fn mirror_names(&self) -> BTreeMap<String, String> {
        let named = |at: String| mirror_name(&self.spec.deploy, &at).map(|name| (at, name));
        self.mount_points().into_iter().filter_map(named).collect()
    }

    pub(crate) fn is_shared_shm(&self, at: &str) -> bool {
        is_shared_shm(&self.spec.deploy, at)
    }

    /// Writes the checkpoint without the mirrored volumes into a new store. Equal content comes in the same
    /// order each time, so that restic finds it again.
    pub fn export_rest(self: &Arc<Self>, to: &Path) -> io::Result<()> {
        let (mut sender, receiving) = local_session(to, || true)?;
        let sent = self.send_rest(&mut sender);
        drop(sender);
        receiving.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).and(sent)
    }

    fn send_rest(self: &Arc<Self>, sender: &mut Sender) -> io::Result<()> {
        let (store, empty, mut nodes) = (&self.store, sender.node(&[], Vec::new())?, Vec::new());
        for (member, node) in self.members().iter().zip(member_nodes(store)?) {
            let volumes = member.volumes().map(|(at, (id, _))| if member.is_shared_shm(at) { id } else { &empty });
            let trees = member.trees.iter().take(1).map(|(id, _)| id).chain(volumes).map(|id| copy(store, id, sender));
            let (trees, mut children) = (trees.collect::<io::Result<_>>()?, store.node(&node)?.children);
            children[1] = sender.node(&[], trees)?;
            let children = children.iter().map(|id| copy(store, id, sender)).collect::<io::Result<_>>()?;
            nodes.push(sender.node(&[], children)?);
        }
        let root = if let [only] = nodes[..] { only } else { sender.node(GROUP, nodes)? };
        sender.commit(Some(root), &[])
    }

    /// The members in a store of [`Self::export_rest`]. Each has the `/dev/shm` that it shares, because any may carry it now.
    pub fn open_exported(directory: &Path) -> Result<Vec<Self>, ErrorKind> {
        let mut leader = Self::open_group(directory)?;
        let followers = std::mem::take(&mut leader.followers).into_iter().filter_map(Arc::into_inner);
        let mut members: Vec<_> = [leader].into_iter().chain(followers).collect();
        for member in &mut members {
            let shm = member.shared_name(SHM).and_then(|name| member.named.get(&name).copied());
            member.trees = member.trees.iter().take(1).copied().chain(shm).collect();
            member.info.volumes = shm.iter().map(|_| SHM.to_owned()).collect();
        }
        Ok(members)
    }
}
