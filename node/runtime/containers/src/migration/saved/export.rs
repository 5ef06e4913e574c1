//! Splits a checkpoint for a backup: its volumes become ordinary directories, and all else stays a pack.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use godwit_oci::member::SHM;
use godwit_pack::{Id, Sender, Store};
use godwit_protocol::Hash;

use super::{GROUP, Unpacked, member_nodes};
use crate::ErrorKind;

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

    /// The mount points of its volumes, without a shared `/dev/shm`.
    pub fn volume_paths(&self) -> impl Iterator<Item = String> {
        self.mount_points().into_iter().filter(|at| !self.is_shared_shm(at))
    }

    pub(crate) fn is_shared_shm(&self, at: &str) -> bool {
        at == SHM && self.spec.deploy.shared_ipc().is_some()
    }

    /// Writes the volume at a mount point into a new directory.
    pub fn export_volume(&self, at: &str, to: PathBuf) -> Result<(), ErrorKind> {
        fs::create_dir_all(&to).map_err(ErrorKind::io("create", &to))?;
        self.lay_out_volumes(&[(at.to_owned(), to)])
    }

    /// Writes the checkpoint without the volumes of [`Self::volume_paths`] into a new store. Equal content comes in the same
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
