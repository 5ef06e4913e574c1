//! A container's checkpoint in a pack: for a standby, or for a backup.
//!
//! The root's children are, in this order: a directory with `spec.json`, `saved.json`, `carried.json` and the init program; a
//! node with the writable layer and each volume; and, if the processes are saved too, CRIU's images and the memory.
//!
//! All calls block.

use std::io;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use godwit_checkpoint::pages::{Connection, Server};
use godwit_checkpoint::saved::{MemorySaver, SavedMemory};
use godwit_layer::{Moment, TreeSaver};
use godwit_pack::{Id, Sender, Store, corrupt};
use godwit_protocol::Time;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::file_sync::{self, SyncRoot};
use super::process::Init;
use crate::runtime::disk::{read_at_most, read_json};
use crate::runtime::spec::MAX_FILE;
use crate::runtime::{ErrorKind, Spec};

/// The name of a [`SavedInfo`].
pub(in crate::runtime) const INFO: &str = "saved.json";

/// The bytes of the root's first directory, and of CRIU's images beyond the container's memory limit.
const SMALL_FILES_MAX: u64 = 64 << 20;
const IMAGES_MAX: u64 = 2 << 30;

/// After a round of fewer bytes the container is frozen, and at the latest after so many rounds.
const LITTLE: u64 = 1 << 20;
const ROUNDS_MAX: u32 = 4;

/// The content of `saved.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::runtime) struct SavedInfo {
    /// Where the container's volumes are mounted, in their order.
    pub volumes: Vec<String>,
    /// Its standard streams, as CRIU names them; none for a stateless container.
    pub stdio: Option<[String; 3]>,
    /// The exit code of a stopped container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i64>,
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
}

/// Takes successive checkpoints of one container for one store. Clones share it. Dropping the last takes a while.
#[derive(Clone)]
pub struct Saver(Arc<Mutex<SaverState>>);

pub(in crate::runtime) struct SaverState {
    pub sender: Sender,
    /// The run that `memory` and `trees` are of.
    run: Option<Init>,
    /// Whether written pages are tracked between checkpoints. Otherwise each freeze reads all memory.
    pub is_tracking: bool,
    pub memory: Option<MemorySaver>,
    pub trees: Vec<TreeSaver>,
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
        Self(Arc::new(Mutex::new(SaverState { sender, run: None, is_tracking: true, memory: None, trees: Vec::new() })))
    }

    /// Leaves the tracking of the container's memory to a pre-copy: a page can have only one tracker.
    pub(crate) fn without_tracking(self) -> Self {
        self.lock().is_tracking = false;
        self
    }

    pub(in crate::runtime) fn lock(&self) -> MutexGuard<'_, SaverState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// [`Sender::commit`]. Returns the bytes that the session has sent so far.
    ///
    /// # Errors
    /// Those of the stream.
    pub fn commit(&self, root: Option<Id>, statement: &[u8]) -> io::Result<u64> {
        let sender = &mut self.lock().sender;
        sender.commit(root, statement).map(|()| sender.sent())
    }
}

impl SaverState {
    /// Sends what has changed in a running container, until little is left.
    pub fn catch_up(&mut self, init: Init, roots: &[SyncRoot], with_memory: bool) -> Result<(), ErrorKind> {
        if self.run != Some(init) {
            (self.trees, self.memory, self.run) = (open_trees(roots)?, None, Some(init));
        }
        if with_memory {
            let memory = self.memory.get_or_insert_with(|| MemorySaver::new(init.pid));
            if !self.is_tracking {
                memory.untracked_round(&mut self.sender).map_err(ErrorKind::Pack)?;
            }
        }
        for _ in 0..ROUNDS_MAX {
            let mut bytes = self.round_of_files(Moment::Running)?;
            if let Some(memory) = self.memory.as_mut().filter(|_| with_memory && self.is_tracking) {
                bytes += memory.round(&mut self.sender).map_err(ErrorKind::Pack)?;
            }
            self.sender.flush().map_err(ErrorKind::Pack)?;
            if bytes < LITTLE {
                break;
            }
        }
        Ok(())
    }

    /// Sends the files of a container that has exited. An engine may name its layer only while it runs, so the trees of its last
    /// run go first.
    pub fn read_stopped(&mut self, roots: Result<Vec<SyncRoot>, ErrorKind>) -> Result<(), ErrorKind> {
        (self.memory, self.run) = (None, None);
        if self.trees.is_empty() {
            self.trees = open_trees(&roots?)?;
        }
        self.round_of_files(Moment::Stopped).map(drop)
    }

    pub fn round_of_files(&mut self, moment: Moment) -> Result<u64, ErrorKind> {
        self.trees.iter_mut().map(|tree| Ok(tree.round(&mut self.sender, moment)?)).sum()
    }
}

fn open_trees(roots: &[SyncRoot]) -> Result<Vec<TreeSaver>, ErrorKind> {
    roots.iter().map(|root| Ok(TreeSaver::open(&root.path, root.form)?)).collect()
}

/// The last complete checkpoint of a store, ready to be restored.
#[derive(Debug)]
pub struct Unpacked {
    /// The container to create. A backup gets another id and address here.
    pub spec: Spec,
    pub(in crate::runtime) info: SavedInfo,
    pub(in crate::runtime) dir: TempDir,
    store: Arc<Store>,
    trees: Vec<Id>,
    /// The images and the memory.
    processes: Option<[Id; 2]>,
}

impl Unpacked {
    /// Opens a store that nothing else uses. The unpacked files lie in its directory.
    ///
    /// # Errors
    /// [`ErrorKind::Pack`] if it is corrupt, or has no checkpoint.
    pub fn open(directory: &Path) -> Result<Self, ErrorKind> {
        let unpack = || {
            let (store, dir) = (Store::open(directory)?, tempfile::tempdir_in(directory)?);
            let (files, trees, processes) = match store.node(&store.head().root)?.children[..] {
                [files, trees] => (files, trees, None),
                [files, trees, images, memory] => (files, trees, Some([images, memory])),
                _ => return Err(corrupt("an unknown layout; upgrade godwit")),
            };
            godwit_pack::read_directory(&store, &files, dir.path(), SMALL_FILES_MAX)?;
            let spec = read_at_most(&dir.path().join("spec.json"), MAX_FILE)?;
            Ok((store.node(&trees)?.children, store, dir, processes, spec))
        };
        let (trees, store, dir, processes, spec) = unpack().map_err(ErrorKind::Pack)?;
        let (spec, info) = (Spec::from_json(&String::from_utf8_lossy(&spec))?, read_json(&dir.path().join(INFO))?);
        Ok(Self { spec, info: info.unwrap_or_default(), dir, store: Arc::new(store), trees, processes })
    }

    /// Whether it has the container's processes, and not only its files.
    #[must_use]
    pub const fn has_memory(&self) -> bool {
        self.processes.is_some()
    }

    /// Makes the trees of a new container the saved ones, on disk. `merged` is its overlay, if that is mounted.
    pub(in crate::runtime) fn lay_out(&self, roots: &[SyncRoot], merged: Option<&Path>) -> Result<(), ErrorKind> {
        for (root, id) in roots.iter().zip(&self.trees) {
            let mut receiver = file_sync::open(root, merged)?;
            let (read, write) = io::pipe().map_err(ErrorKind::Pack)?;
            let (written, applied) = std::thread::scope(|scope| {
                let write = io::BufWriter::with_capacity(1 << 20, write);
                let writer = scope.spawn(|| godwit_layer::saved_changes(&self.store, id, root.form, write));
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
    pub(in crate::runtime) fn processes(&self, directory: PathBuf) -> Result<(PathBuf, SavedMemory), ErrorKind> {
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
pub(in crate::runtime) struct PageServer(tokio::task::JoinHandle<()>);

impl PageServer {
    pub fn listen(socket: &Path, memory: SavedMemory) -> Result<Self, ErrorKind> {
        let listen = || {
            let listener = UnixListener::bind(socket)?;
            listener.set_nonblocking(true)?;
            tokio::net::UnixListener::from_std(listener)
        };
        let listener = listen().map_err(ErrorKind::io("listen at", socket))?;
        Ok(Self(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = Server::of_saved(memory.clone());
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
