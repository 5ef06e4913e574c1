//! Tracks the dirty pages of a running process from outside, by userfaultfd write protection.
//!
//! The process keeps running, except for 0.1 ms at the start. Each [round](Tracker::round) reports the pages to copy
//! again. When few enough remain ([`Rounds`]), the caller freezes the process (with CRIU), and a last round reports the
//! rest.
//!
//! ```text
//! attach            a thread of the process creates a userfaultfd, and the tracker takes it (`inject`)
//! round: Running    lists mappings and registers new ones; PAGEMAP_SCAN reports written pages and protects them again
//! read              copies pages; later writes appear in the next round
//! ...
//! round: Stopped    only reports: no protection, no injection
//! drop              closes the userfaultfd; the process is unchanged
//! ```
//!
//! Invariant: if the pages of every round are copied, the copy equals the process's memory after the last round; in
//! doubt, a page is reported again. Untracked mappings are listed in [`Round::left`] and go into CRIU's images.
//!
//! Limits: device writes that bypass the page tables (pages pinned for RDMA or io_uring, reads with `O_DIRECT`) are
//! invisible, so such a process is refused ([`Refusal::Pinned`], [`Refusal::Direct`]) and compared by content. The
//! first write to a transparent huge page splits it. The first write to a protected page costs a minor fault.

#![cfg_attr(test, expect(clippy::single_range_in_vec_init, reason = "a list of one range is meant"))]

mod arch;
pub(crate) mod flags;
mod hashes;
mod inject;
pub(crate) mod kernel;
pub(crate) mod mappings;
pub(crate) mod memory;
mod pagemap;
mod protect;
pub(crate) mod ranges;
mod reader;
mod rounds;
mod soft;
mod state;
pub(crate) mod target;
mod tree;

use std::io;
use std::ops::Range;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;

use hashes::Hashes;
use protect::WriteProtect;
use soft::SoftDirty;
use target::Target;

pub use mappings::{Kind, Mapping};
pub use reader::read_pages;
pub(crate) use reader::read_whole;
pub use rounds::{Limits, Rounds, Sample, Verdict};
pub use tree::{Tree, TreeRound};

pub use crate::pages::page_size;

/// A method of finding the dirty pages of a process. The variants are in order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Method {
    /// userfaultfd write protection and `PAGEMAP_SCAN`: Linux 6.7, stops one thread for 0.1 ms, once.
    WriteProtect,
    /// Soft-dirty bits: kernels with `CONFIG_MEM_SOFT_DIRTY`, stops the process in each round.
    SoftDirty,
    /// All memory is read and compared by hash in each round.
    Hashes,
}

/// The result of [`Method::choose`].
#[derive(Debug)]
pub struct Choice {
    /// The best method that this kernel supports.
    pub method: Method,
    /// The better methods, each with the reason why it is unavailable.
    pub refused: Vec<(Method, Refusal)>,
}

impl Method {
    /// The best method that this kernel has. A single process may still refuse it: see [`Tracker::attach`].
    #[must_use]
    pub fn choose() -> Choice {
        let mut refused = Vec::new();
        for (method, probe) in [(Self::WriteProtect, kernel::probe as fn() -> _), (Self::SoftDirty, soft::probe)] {
            match probe() {
                Ok(()) => return Choice { method, refused },
                Err(refusal) => refused.push((method, refusal)),
            }
        }
        Choice { method: Self::Hashes, refused }
    }
}

/// Whether the process runs during a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The process runs, and another round will follow.
    Running,
    /// The caller has stopped all threads, so the round is complete. It changes nothing in the process, and more rounds may
    /// follow if the process resumes.
    Stopped,
}

/// The changes to a process's tracked memory since the previous round. Ranges are whole pages, ascending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// Dirty pages, which must be copied. In the first round, all populated pages.
    pub written: Vec<Range<u64>>,
    /// Pages that were reported earlier and have been discarded since (`madvise`). They read as zeros.
    pub zeroed: Vec<Range<u64>>,
    /// Address ranges that are tracked from this round on. Their populated pages are in `written`.
    pub appeared: Vec<Range<u64>>,
    /// Address ranges whose tracking ends with this round: they were unmapped, or have moved to `left`.
    pub gone: Vec<Range<u64>>,
    /// Untracked mappings, which are left to CRIU's dump.
    pub left: Vec<Mapping>,
}

impl Round {
    /// The size of the dirty pages, in bytes.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        ranges::bytes(&self.written)
    }
}

/// Tracks the memory of one process.
#[derive(Debug)]
pub struct Tracker {
    target: Arc<Target>,
    backend: Backend,
    refused: Vec<(Method, Refusal)>,
}

#[derive(Debug)]
enum Backend {
    WriteProtect(WriteProtect),
    SoftDirty(SoftDirty),
    Hashes(Hashes),
}

impl Tracker {
    /// Starts tracking a process by the best method that works for it. `timeout` bounds the wait for one of its threads to stop.
    /// Needs `CAP_SYS_PTRACE` and, for a process with a seccomp filter, `CAP_SYS_ADMIN`.
    ///
    /// # Errors
    /// [`Error::Gone`], or [`Error::Unresponsive`] if no thread could be stopped, which is worth a retry. A [`Refusal`] is not an
    /// error here: it is recorded in [`Tracker::refused`], and the next method is tried.
    pub fn attach(pid: i32, timeout: Duration) -> Result<Self, Error> {
        Self::attach_relative(pid, &[], timeout, Method::Hashes)
    }

    /// As [`Tracker::attach`], for a process that may have inherited one of the userfaultfds `others`, if its parent forked
    /// during the injection. `worst` is the last method to try.
    fn attach_relative(pid: i32, others: &[RawFd], timeout: Duration, worst: Method) -> Result<Self, Error> {
        let mut refused = Vec::new();
        for method in [Method::WriteProtect, Method::SoftDirty, Method::Hashes] {
            match Self::begin(method, pid, others, timeout) {
                Ok(tracker) => return Ok(Self { refused, ..tracker }),
                Err(Error::Refused { refusal, .. }) if method != worst => refused.push((method, refusal)),
                Err(error) => return Err(error),
            }
        }
        unreachable!("hashes are never refused")
    }

    /// Begins to track a process by one method.
    ///
    /// # Errors
    /// As [`Tracker::attach`], and [`Error::Refused`] if the method does not work for this process.
    pub fn attach_by(method: Method, pid: i32, timeout: Duration) -> Result<Self, Error> {
        Self::begin(method, pid, &[], timeout)
    }

    fn begin(method: Method, pid: i32, others: &[RawFd], timeout: Duration) -> Result<Self, Error> {
        let target = Arc::new(Target::open(pid)?);
        let backend = match method {
            Method::WriteProtect => Backend::WriteProtect(WriteProtect::attach(&target, others, timeout)?),
            Method::SoftDirty => Backend::SoftDirty(SoftDirty::attach(&target, timeout)?),
            Method::Hashes => Backend::Hashes(Hashes::attach(&target)),
        };
        Ok(Self { target, backend, refused: Vec::new() })
    }

    /// The userfaultfd, if the process is tracked by write protection.
    fn descriptor(&self) -> Option<RawFd> {
        match &self.backend {
            Backend::WriteProtect(tracker) => Some(tracker.descriptor()),
            Backend::SoftDirty(_) | Backend::Hashes(_) => None,
        }
    }

    /// The tracked process.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.target.pid
    }

    /// The tracking method in use.
    #[must_use]
    pub fn method(&self) -> Method {
        match self.backend {
            Backend::WriteProtect(_) => Method::WriteProtect,
            Backend::SoftDirty(_) => Method::SoftDirty,
            Backend::Hashes(_) => Method::Hashes,
        }
    }

    /// Better methods, and why the process is not tracked by them.
    #[must_use]
    pub fn refused(&self) -> &[(Method, Refusal)] {
        &self.refused
    }

    /// How long attaching kept a thread of the process stopped.
    #[must_use]
    pub fn stopped(&self) -> Duration {
        match &self.backend {
            Backend::WriteProtect(tracker) => tracker.stopped,
            Backend::SoftDirty(_) | Backend::Hashes(_) => Duration::ZERO,
        }
    }

    /// Reports the pages written since the previous round. Copy them with [`Tracker::read`] before the next round.
    ///
    /// # Errors
    /// [`Error::Gone`] if the process has exited. [`Error::Replaced`] if it called `execve`, or [`Error::Refused`] if the method
    /// has stopped working for it: attach again. After any error, the next round reports everything again.
    pub fn round(&mut self, phase: Phase) -> Result<Round, Error> {
        match &mut self.backend {
            Backend::WriteProtect(tracker) => tracker.round(phase),
            Backend::SoftDirty(tracker) => tracker.round(phase),
            Backend::Hashes(tracker) => tracker.round(),
        }
    }

    /// Reads pages of the tracked process, as [`read_pages`] does. [`Method::Hashes`] counts a page as copied
    /// only if it was read through this method.
    ///
    /// # Errors
    /// As [`read_pages`].
    ///
    /// # Panics
    /// As [`read_pages`].
    pub fn read(&mut self, wanted: &[Range<u64>], buffer: &mut [u8]) -> Result<Vec<Range<u64>>, Error> {
        match &mut self.backend {
            Backend::Hashes(tracker) => tracker.read(wanted, buffer),
            Backend::WriteProtect(_) | Backend::SoftDirty(_) => read_pages(self.target.pid, wanted, buffer),
        }
    }
}

/// A round that reports all populated private anonymous pages of a process, without attaching a tracker.
fn everything(pid: i32) -> Result<Round, Error> {
    let target = Target::open(pid)?;
    let mappings = mappings::read(&target)?;
    let pages = match protect::look(&target, &mappings.list, &[]) {
        Ok(pages) => pages,
        // Fall back to reading `pagemap` on a kernel without `PAGEMAP_SCAN`.
        Err(Error::Os { .. }) => pagemap::read(&target, mappings::tracked(&mappings.list))?.0,
        Err(error) => return Err(error),
    };
    Ok(state::TrackingState::default().settle(mappings.list, pages))
}

/// The reason why a method cannot track a process. A retry does not help: use the next method.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// System call injection is not implemented for this architecture.
    #[error("system call injection is not supported on {0}")]
    Architecture(&'static str),
    /// System call injection does not support 32-bit programs.
    #[error("it runs a 32-bit program")]
    Program32,
    /// The process already has a tracer, with this pid, and a thread can have only one.
    #[error("process {0} already traces it (a debugger or strace)")]
    Traced(i32),
    /// The kernel denies ptrace access to the process.
    #[error("ptrace is denied: it needs CAP_SYS_PTRACE, and the security module must allow it")]
    Ptrace(#[source] Errno),
    /// The process's seccomp filter cannot be suspended, and might deny `userfaultfd` or kill the process for calling it.
    #[error(
        "it has a seccomp filter that cannot be suspended: CAP_SYS_ADMIN, CONFIG_CHECKPOINT_RESTORE and a tracer without a \
         filter of its own are needed"
    )]
    Seccomp(#[source] Errno),
    /// The thread used for injection does not share the process's descriptor table.
    #[error("its threads do not share their descriptors")]
    OwnDescriptors,
    /// No system call instruction was found in the process's code, including the vdso.
    #[error("its code has no system call instruction")]
    NoInstruction,
    /// The kernel lacks the `userfaultfd` system call.
    #[error("this kernel has no userfaultfd (CONFIG_USERFAULTFD)")]
    NoUserfaultfd,
    /// The kernel or a security module denies `userfaultfd`, or the process has run out of descriptors.
    #[error("it cannot create a userfaultfd")]
    Userfaultfd(#[source] Errno),
    /// The kernel lacks `UFFD_FEATURE_WP_ASYNC`, which came with Linux 6.7.
    #[error("this kernel has no asynchronous write protection (Linux 6.7)")]
    NoAsyncProtection(#[source] Errno),
    /// The kernel lacks `PAGEMAP_SCAN`, which came with Linux 6.7.
    #[error("this kernel has no PAGEMAP_SCAN (Linux 6.7)")]
    NoPagemapScan(#[source] Errno),
    /// The kernel does not maintain soft-dirty bits, or probing for them failed.
    #[error("this kernel keeps no soft-dirty bits (CONFIG_MEM_SOFT_DIRTY)")]
    NoSoftDirty,
    /// The process has pinned pages, and writes to them bypass its page tables.
    #[error("it has pinned pages (io_uring buffers or RDMA), whose writes bypass its page tables")]
    Pinned,
    /// The process uses `O_DIRECT`, whose reads bypass its page tables: a page could be copied before the disk has filled it.
    #[error("it has a file open with O_DIRECT, whose reads bypass its page tables")]
    Direct,
}

/// An error of dirty page tracking.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process has exited or is exiting.
    #[error("process {pid} has exited")]
    Gone {
        /// The tracked process.
        pid: i32,
    },
    /// The process called `execve`, which replaced its address space.
    #[error("process {pid} called execve: attach to it again")]
    Replaced {
        /// The tracked process.
        pid: i32,
    },
    /// The tracking method does not work for this process.
    #[error("cannot track process {pid} by this method: {refusal}")]
    Refused {
        /// The process to track.
        pid: i32,
        /// The reason why the method does not work.
        #[source]
        refusal: Refusal,
    },
    /// The process's threads did not stop in time: they may be blocked on I/O, or frozen.
    #[error("no thread of process {pid} stopped within {} ms: it may be frozen or blocked on I/O; try again", patience.as_millis())]
    Unresponsive {
        /// The process to stop.
        pid: i32,
        /// The timeout that expired.
        patience: Duration,
    },
    /// The thread was inside a restartable sequence (rseq), or in SVE code, at every attempt to inject a system call.
    #[error("a thread of process {pid} is inside a restartable sequence or SVE code: try again")]
    InSequence {
        /// The thread's process.
        pid: i32,
    },
    /// An injected system call caused a fault. The thread's registers were restored.
    #[error("a system call injected into process {pid} caused signal {signal}")]
    Faulted {
        /// The process that faulted.
        pid: i32,
        /// Number of the signal.
        signal: i32,
    },
    /// The kernel refused an operation.
    #[error("{operation} process {pid}")]
    Os {
        /// The operation that failed.
        operation: &'static str,
        /// The process that the operation was applied to.
        pid: i32,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// A file in `/proc` has an unexpected format or size.
    #[error("/proc of process {pid}: {what}")]
    Malformed {
        /// The process that the file describes.
        pid: i32,
        /// The defect in the file.
        what: &'static str,
    },
}

impl Error {
    fn os(operation: &'static str, pid: i32, errno: Errno) -> Self {
        Self::io(operation, pid, errno.into())
    }

    /// Wraps an I/O error. The errnos by which different calls report an exited process all become [`Error::Gone`].
    fn io(operation: &'static str, pid: i32, source: io::Error) -> Self {
        match source.raw_os_error() {
            Some(libc::ESRCH | libc::ENOENT | libc::ECHILD) => Self::Gone { pid },
            _ => Self::Os { operation, pid, source },
        }
    }
}
