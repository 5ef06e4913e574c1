//! Errors of CRIU, of its RPC and of the holder.

use std::io;
use std::path::PathBuf;

use super::version::{MIN_VERSION, Version};
use crate::pages::image::ImageError;

/// Why CRIU, or a call to it, failed. Unless a variant says otherwise, the source of a dump runs on, and of a restore nothing
/// is left.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The program could not be started.
    #[error("start {program}: install CRIU {MIN_VERSION} or newer, or give its path in the setting `criu`", program = program.display())]
    Start {
        /// Path of the program.
        program: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Another CRIU than we can work with.
    #[error(
        "CRIU {found} is too old: {MIN_VERSION} or newer is needed, because older versions fail on Linux 6.16 and later"
    )]
    TooOld {
        /// What it says it is.
        found: Version,
    },
    /// A directory for images or logs could not be opened.
    #[error("open the directory {folder}", folder = folder.display())]
    Folder {
        /// Which.
        folder: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// A path or a name that CRIU's RPC cannot carry.
    #[error("CRIU's RPC accepts only UTF-8 paths: {path}", path = path.display())]
    Name {
        /// The path.
        path: PathBuf,
    },
    /// The conversation broke off.
    #[error("CRIU disconnected while trying to {action}: {reason}")]
    Gone {
        /// What it was doing.
        action: &'static str,
        /// Lines of its log, or what little is known.
        reason: String,
    },
    /// Whoever asked for it is gone, or wants it no more.
    #[error("cancelled while CRIU was trying to {action}")]
    CalledOff {
        /// What it was doing.
        action: &'static str,
    },
    /// A system call of ours failed.
    #[error("{action}")]
    System {
        /// What was being done.
        action: &'static str,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// CRIU says something that is not part of its RPC.
    #[error("invalid RPC response from CRIU: {what}")]
    Garbled {
        /// What it said.
        what: String,
    },
    /// CRIU tried and failed.
    #[error("CRIU could not {action}: {reason}")]
    Refused {
        /// What it was to do.
        action: &'static str,
        /// Lines of its log.
        reason: String,
    },
    /// The images give a task rights that its container has not here.
    #[error(
        "the images give a process more {more} than the engine here gives its container: configure both engines alike, or \
         ask the source site's operator"
    )]
    Exceeds {
        /// Which rights.
        more: &'static str,
    },
    /// The restored tasks reach beyond their container.
    #[error("the restored container has more than a fresh one: {reason}; ask the source site's operator")]
    Unconfined {
        /// The process, and the object that it has.
        reason: String,
    },
    /// A program watches what CRIU would have to name by its path.
    #[error(
        "process {pid} watches a file that was not found in its container: if it was deleted, restart the program; if \
         not, make it watch fewer files"
    )]
    Watch {
        /// Which process.
        pid: u32,
    },
    /// The deadline passed; CRIU was ended.
    #[error("CRIU timed out trying to {action} and was stopped: {reason}")]
    Late {
        /// What it was to do.
        action: &'static str,
        /// Lines of its log.
        reason: String,
    },
    /// The process tree could not be read.
    #[error("list the process tree of {pid}: {reason}")]
    Tree {
        /// The root of the tree.
        pid: i32,
        /// Why.
        reason: String,
    },
    /// The page map of a dump could not be completed.
    #[error("add the memory of task {pid} to the page map in its images")]
    Pagemap {
        /// The task, as the images name it.
        pid: u32,
        /// Why not.
        #[source]
        source: ImageError,
    },
    /// What was killed is not gone yet: it hangs in the kernel. Asking again is right.
    #[error("killed processes did not exit by the deadline: {}", pids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    Alive {
        /// They.
        pids: Vec<i32>,
    },
    /// A holder cannot listen.
    #[error("listen at {socket}", socket = socket.display())]
    Listen {
        /// Where.
        socket: PathBuf,
        /// Why not; `AddrInUse`: another holder does.
        #[source]
        source: io::Error,
    },
    /// The holder does not answer. Of a held dump the tasks are frozen: see [`Tree`](super::Tree).
    #[error("the holder at {socket} does not answer", socket = socket.display())]
    HolderSilent {
        /// Where it listens.
        socket: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The holder says why it did not do what it was asked to.
    #[error("{reason}")]
    Holder {
        /// The error that it met.
        reason: String,
    },
}

impl Error {
    /// For a system call that failed.
    pub(super) fn system<E: Into<io::Error>>(action: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Self::System { action, source: source.into() }
    }
}
