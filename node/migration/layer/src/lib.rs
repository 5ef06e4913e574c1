//! Synchronises a container's writable layer, or a volume, by content while the container runs. Only the last changes
//! are transferred during the downtime.
//!
//! ```text
//!  source                                                   target
//!    | scan while it runs                                      | open: scans existing files
//!    |  <--------------- greeting, root of current tree ----   |
//!    |  -- greeting, round: changes since that tree -------->  |
//!    |  <--------------------- requests for missing chunks -   | creates names and files
//!    |  -- chunks ------------------------------------------>  | checks hashes, writes
//!    |  <------------------------------------- staged ------   |
//!    |        ... repeated while it runs                       |
//!    | all tasks frozen: scan again                            |
//!    |  == last changes, with every missing chunk ==========>  | apply; every byte must match its hash
//! ```
//!
//! A chunk read while the tasks run is only a hint. The last tree is authoritative: the caller signs the last changes,
//! and every byte at the target is verified against the tree in them. See [`Scanner`] for why the last scan misses no
//! change.
//!
//! The target writes directly into the tree's final directory. Nothing else may use that, except an overlay whose upper
//! directory it is: once that is mounted, the target writes [through it](Receiver::mount).
//!
//! Preserved: content with its holes, owners, modes, modification times to the nanosecond, hard and symbolic links,
//! devices, FIFOs, extended attributes, an overlay's whiteouts and opaque directories.
//!
//! Not preserved: sockets and unlinked open files, which CRIU recreates; access times; `chattr` attributes;
//! preallocated space that was never written, which becomes a hole.
//!
//! Invariant: knows nothing of the transport or of keys.
//!
//! Invariant: input from another site is bounded before it is parsed, and no path is resolved through a symbolic link.

mod bounded;
mod cache;
mod changes;
mod edit;
mod files;
mod log;
mod mapping;
mod mirror;
mod pages;
mod parallel;
mod path;
mod receiver;
mod saved;
mod scan;
mod sender;
mod stage;
#[cfg(any(test, feature = "harness"))]
pub mod testing;
mod track;
mod tree;
mod wire;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use cache::ChunkCache;
pub use changes::changes;
pub use log::{Gathered, Logged, Replay, TreeId, TreeLog, WriteLog};
pub use mirror::Mirror;
pub use path::{LayerPath, NotInside};
pub use receiver::{Receiver, Round, Session};
pub use saved::{TreeSaver, saved_changes};
pub use scan::{Moment, Scanned, Scanner, scan};
pub use sender::{Base, Sender, Sent};
pub use track::{Coverage, missed_change};
pub use tree::{Attributes, CHUNK, Content, Device, Entry, Extent, Kind, Tree, Xattr};
pub use wire::SessionError;

/// What a tree is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    /// The upper directory of an overlay.
    Overlay,
    /// An ordinary tree, such as a volume's.
    Plain,
}

/// Allocates a file's space before a [`Receiver`] writes there, so that another process is charged for it.
pub trait Allocate: Send + Sync {
    /// Allocates a range, and changes neither content nor size.
    ///
    /// # Errors
    /// If there is no room.
    fn allocate(&self, file: &std::fs::File, extent: Extent) -> io::Result<()>;
}

/// The environment variable that sets [`Limits::compares`].
pub const COMPARE_SCANS: &str = "GODWIT_COMPARE_SCANS";

/// How much a tree may be, and when a file counts as quiet.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Names.
    pub entries: usize,
    /// Bytes of all files, their holes counted: a few bytes can claim a hole of any size.
    pub content: u64,
    /// Bytes of data of all files: what the disk has room for.
    pub data: u64,
    /// Bytes that the disk keeps free, whoever else writes to it meanwhile: no data is laid out below that.
    pub reserve: u64,
    /// Ranges of data of all files.
    pub extents: usize,
    /// How long a file must not have changed before it was read for that reading to count later, when the file still
    /// looks the same. See [`Scanner`].
    pub quiet: Duration,
    /// The bytes of a tree whose changes are not yet worth tracking. A name counts as 8 KiB.
    pub untracked: u64,
    /// Whether each tracked scan in a freeze is compared with a full one. Tests turn that on by [`COMPARE_SCANS`].
    pub compares: bool,
}

impl Default for Limits {
    /// A million names take a few hundred MiB of memory and a minute to lay out; 256 GiB are what a tar archive of a layer may
    /// hold; two seconds are longer than one write to a disk that works; 8 MiB or a thousand names take 3 ms to scan.
    fn default() -> Self {
        let (content, quiet) = (256 << 30, Duration::from_secs(2));
        let (untracked, compares) = (8 << 20, std::env::var_os(COMPARE_SCANS).is_some_and(|value| value == "1"));
        Self { entries: 1_000_000, content, data: content, reserve: 0, extents: 4_000_000, quiet, untracked, compares }
    }
}

/// Why a tree cannot be read or laid out.
#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    #[error("{what} {}", path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error("{} refers to a lower layer by the overlay's {attribute}, which cannot be migrated: mount without it", path.display())]
    Refers { path: PathBuf, attribute: &'static str },
    #[error("entry {} would leave the layer", .0.display())]
    Escapes(PathBuf),
    #[error("{}: the files exceed {limit} bytes, including holes", path.display())]
    TooLarge { path: PathBuf, limit: u64 },
    #[error("more than {0} names")]
    TooMany(usize),
    #[error("entry {}: {what}", path.display())]
    Malformed { path: PathBuf, what: &'static str },
    #[error("{} changed while the container was frozen: a process outside the container writes to it", .0.display())]
    Changed(PathBuf),
    #[error("the kernel did not report a change of {}: try again, which scans all files", .0.display())]
    Missed(PathBuf),
    #[error("the files' data exceeds the {0} bytes available")]
    NoRoom(u64),
    #[error("the disk is full except for its reserve of {0} bytes")]
    Full(u64),
    #[error("more than {0} bytes were synced at once")]
    TooMuchSynced(usize),
}

impl LayerError {
    pub(crate) fn io<E: Into<io::Error>>(what: &'static str, path: &Path) -> impl FnOnce(E) -> Self + use<E> {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source: source.into() }
    }

    pub(crate) fn malformed(path: &LayerPath, what: &'static str) -> Self {
        Self::Malformed { path: path.as_path().to_owned(), what }
    }
}

/// Attributes that belong to an overlay and mean nothing, or something else, in another. `user.overlay.` is that only where one
/// is mounted with `userxattr`; elsewhere a container may have given it to its files.
pub(crate) fn is_overlays(attribute: &[u8]) -> bool {
    attribute.starts_with(b"trusted.overlay.")
}

/// Marks an opaque directory.
pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";
