//! Runs blocking work off the async runtime, and puts deadlines on operations.

use std::fs::File;
use std::future::Future;
use std::time::Duration;
use std::{io, thread};

use godwit_deadline::scaled;
use godwit_protocol::ContainerId;
use nix::sched::{CloneFlags, setns};

use super::error::{Error, ErrorKind};

/// What the engine knows by heart: longer and it hangs.
pub(super) const QUICK: Duration = Duration::from_secs(20);

/// Creating a container or asking it to end, on a busy machine with a slow disk.
pub(super) const SLOW: Duration = Duration::from_secs(120);

/// An image of 10 GB over a link of 50 Mbit/s takes half an hour.
pub(super) const TRANSFER: Duration = Duration::from_secs(3600);

/// Capturing or restoring 16 GB at 30 MB/s, the slowest disk worth an edge site.
pub(super) const MOVE: Duration = Duration::from_secs(600);

/// An operation with a deadline and a name.
pub(super) async fn within<T>(
    operation: &'static str,
    container: Option<ContainerId>,
    deadline: Duration,
    work: impl Future<Output = Result<T, ErrorKind>>,
) -> Result<T, Error> {
    let deadline = scaled(deadline);
    let result = tokio::time::timeout(deadline, work).await.unwrap_or(Err(ErrorKind::Deadline(deadline)));
    result.map_err(|cause| Error { operation, container, cause })
}

/// Files are read and written on threads of their own.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ErrorKind> + Send + 'static,
) -> Result<T, ErrorKind> {
    tokio::task::spawn_blocking(work).await?
}

/// Does something in one of a process's namespaces, by its name in `/proc/PID/ns`.
///
/// # Errors
/// That it cannot be entered, and what is done there.
pub(super) fn in_namespace<T: Send + 'static>(
    pid: u32,
    name: &str,
    does: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let namespace = File::open(format!("/proc/{pid}/ns/{name}"))?;
    let inside = move || {
        setns(namespace, CloneFlags::empty())?;
        does()
    };
    // A thread of its own, for it stays there.
    thread::spawn(inside).join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
}
