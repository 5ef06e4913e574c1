//! Errors of the page service, and of the page protocols that it shares with pre-copy.

use std::io;
use std::path::PathBuf;

use nix::errno::Errno;

use super::guard_protocol::VERSION;
use super::image::ImageError;

/// Why a service ended with pages missing. The guard still holds the tasks: a new service may go on, or they are killed.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The guard does not answer.
    #[error("attach to the guard at {path}; is it running?")]
    Attach {
        /// The guard's control socket.
        path: PathBuf,
        /// The error of the socket call.
        #[source]
        source: Errno,
    },
    /// The guard uses another protocol version.
    #[error(
        "the guard uses protocol version {0}, this service {VERSION}: finish this handoff with the guard's version"
    )]
    Version(u64),
    /// The tasks were killed, because the guard died and could not be replaced, or a forked child's userfaultfd was lost with it.
    #[error("the guard died: the tasks with missing pages were killed")]
    GuardDied,
    /// CRIU's restore ended or timed out before it handed over all tasks.
    #[error("the restore ended before CRIU handed over all tasks: see CRIU's log")]
    RestoreBroke,
    /// The images cannot be used.
    #[error("read the missing pages from the images")]
    Image(#[from] ImageError),
    /// The source does not have a page any more.
    #[error("the source has lost {pages} pages at {address:#x} of the task {pid}: the frozen task there has died")]
    Lost {
        /// The task's pid in the images.
        pid: i32,
        /// The address of the first page.
        address: u64,
        /// The number of pages.
        pages: u32,
    },
    /// The kernel refuses to fill a page.
    #[error("fill the page at {address:#x} of the task {pid}")]
    Fill {
        /// The task's pid in the images.
        pid: i32,
        /// The page's current address.
        address: u64,
        /// The error of the ioctl.
        #[source]
        source: Errno,
    },
    /// A system call failed unexpectedly.
    #[error("{what}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The error of the system call.
        #[source]
        source: Errno,
    },
    /// The caller stopped the service.
    #[error("the page service was stopped while pages were missing")]
    Stopped,
}

/// A failure of the connection or the protocol between target and source.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The stream ended or failed: connect again.
    #[error("the page connection was lost")]
    Lost(#[from] io::Error),
    /// The peer's greeting is that of another protocol or version.
    #[error("unsupported greeting `{}` from the peer: both sites need the same version", .0.escape_ascii())]
    Greeting([u8; 9]),
    /// The other side breaks the protocol.
    #[error("the peer violates the page protocol: {0}")]
    Broken(&'static str),
    /// A frame does not decompress, or does not match its hash.
    #[error("a batch of pages is corrupt: BLAKE3 mismatch")]
    Damaged,
}
