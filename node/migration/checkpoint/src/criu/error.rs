//! Errors of CRIU, of its RPC and of the holder.

use std::io;
use std::path::PathBuf;

use super::version::{MIN_VERSION, Version};
use crate::pages::image::ImageError;

/// A failure of CRIU or of a call to it. Unless a variant says otherwise, a failed dump leaves the tasks running, and a failed
/// restore leaves no process behind.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// CRIU or the holder could not be started.
    #[error("start {program}: install CRIU {MIN_VERSION} or newer, or give its path in the setting `criu`", program = program.display())]
    Start {
        /// Path of the program.
        program: PathBuf,
        /// The error from spawning the program.
        #[source]
        source: io::Error,
    },
    /// CRIU is older than [`MIN_VERSION`].
    #[error(
        "CRIU {found} is too old: {MIN_VERSION} or newer is needed, because older versions fail on Linux 6.16 and later"
    )]
    TooOld {
        /// The version that CRIU reports.
        found: Version,
    },
    /// A directory for images or logs could not be opened.
    #[error("open the directory {folder}", folder = folder.display())]
    Folder {
        /// The directory's path.
        folder: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// A path or a name that CRIU's RPC cannot carry.
    #[error("CRIU's RPC accepts only UTF-8 paths: {path}", path = path.display())]
    Name {
        /// The path that is not UTF-8.
        path: PathBuf,
    },
    /// CRIU exited or closed its RPC socket.
    #[error("CRIU disconnected while trying to {action}: {reason}")]
    Gone {
        /// The operation in progress.
        action: &'static str,
        /// The errors in CRIU's log, or a note that there are none.
        reason: String,
    },
    /// The requester cancelled the operation or disconnected.
    #[error("cancelled while CRIU was trying to {action}")]
    CalledOff {
        /// The operation in progress.
        action: &'static str,
    },
    /// A system call in this process failed.
    #[error("{action}")]
    System {
        /// The operation that failed.
        action: &'static str,
        /// The system call's error.
        #[source]
        source: io::Error,
    },
    /// CRIU sent a malformed or unexpected RPC response.
    #[error("invalid RPC response from CRIU: {what}")]
    Garbled {
        /// The defect in the response.
        what: String,
    },
    /// CRIU reported that the request failed.
    #[error("CRIU could not {action}: {reason}")]
    Refused {
        /// The requested operation.
        action: &'static str,
        /// The errors in CRIU's log, or else its RPC error message.
        reason: String,
    },
    /// The images give a task privileges that its container lacks on this host.
    #[error(
        "the images give a process more {more} than the engine here gives its container: configure both engines alike, or \
         ask the source site's operator"
    )]
    Exceeds {
        /// The kind of excess: "capabilities", "system calls" or "privileges".
        more: &'static str,
    },
    /// The verifier has refused the images, and CRIU has read none of them.
    #[error(transparent)]
    Unverified(godwit_verify::Refusal),
    /// The restored tasks have access to something outside their container.
    #[error("the restored container has more than a fresh one: {reason}; ask the source site's operator")]
    Unconfined {
        /// The offending process and the object that it holds.
        reason: String,
    },
    /// A process has an inotify watch on a file whose path, which CRIU needs, was not found.
    #[error(
        "process {pid} watches a file that was not found in its container: if it was deleted, restart the program; if \
         not, make it watch fewer files"
    )]
    Watch {
        /// The process that has the watch.
        pid: u32,
    },
    /// The deadline passed; CRIU was ended.
    #[error("CRIU timed out trying to {action} and was stopped: {reason}")]
    Late {
        /// The operation that timed out.
        action: &'static str,
        /// The errors in CRIU's log.
        reason: String,
    },
    /// The process tree could not be read.
    #[error("list the process tree of {pid}: {reason}")]
    Tree {
        /// The root of the tree.
        pid: i32,
        /// The cause of the failure.
        reason: String,
    },
    /// The lazy pages could not be added to a dump's pagemap image.
    #[error("add the memory of task {pid} to the page map in its images")]
    Pagemap {
        /// The task's pid in the images.
        pid: u32,
        /// The error from reading or writing the image.
        #[source]
        source: ImageError,
    },
    /// Killed processes have not exited yet, because they are blocked in the kernel. The call can be retried.
    #[error("killed processes did not exit by the deadline: {}", pids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    Alive {
        /// The processes that have not exited.
        pids: Vec<i32>,
    },
    /// A holder cannot listen on its socket.
    #[error("listen at {socket}", socket = socket.display())]
    Listen {
        /// The socket's path.
        socket: PathBuf,
        /// The socket error; `AddrInUse` if another holder listens there.
        #[source]
        source: io::Error,
    },
    /// The holder does not answer. If it held a dump, the tasks stay frozen: see [`Tree`](super::Tree).
    #[error("the holder at {socket} does not answer", socket = socket.display())]
    HolderSilent {
        /// The path of the holder's socket.
        socket: PathBuf,
        /// The error from connecting, sending or receiving.
        #[source]
        source: io::Error,
    },
    /// The holder refused a request, or failed to carry it out.
    #[error("{reason}")]
    Holder {
        /// The holder's error message, with its causes.
        reason: String,
    },
}

impl Error {
    /// Returns a closure for `map_err` that wraps a system call's error in [`Error::System`].
    pub(super) fn system<E: Into<io::Error>>(action: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Self::System { action, source: source.into() }
    }
}
