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
        /// Its control socket.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: Errno,
    },
    /// The guard is of another version.
    #[error(
        "the guard uses protocol version {0}, this service {VERSION}: finish this handoff with the guard's version"
    )]
    Version(u64),
    /// The guard has died and no other could take over, or it took a child's descriptor along: the tasks were killed.
    #[error("the guard died: the tasks with missing pages were killed")]
    GuardDied,
    /// Restore ended or was too slow before it handed over all tasks.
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
        /// Where the pages begin.
        address: u64,
        /// How many they are.
        pages: u32,
    },
    /// The kernel refuses to fill a page.
    #[error("fill the page at {address:#x} of the task {pid}")]
    Fill {
        /// The task's pid in the images.
        pid: i32,
        /// Where the page lies now.
        address: u64,
        /// What the system said.
        #[source]
        source: Errno,
    },
    /// A call that does not fail otherwise.
    #[error("{what}")]
    System {
        /// The operation.
        what: &'static str,
        /// What the system said.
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
    /// The other side is none that speaks of pages, or one of another version.
    #[error("unsupported greeting `{}` from the peer: both sites need the same version", .0.escape_ascii())]
    Greeting([u8; 9]),
    /// The other side breaks the protocol.
    #[error("the peer violates the page protocol: {0}")]
    Broken(&'static str),
    /// The content is not what its hash says.
    #[error("a batch of pages is corrupt: BLAKE3 mismatch")]
    Damaged,
}
