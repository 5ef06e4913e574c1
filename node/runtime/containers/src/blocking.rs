//! Runs blocking work off the async runtime, and puts deadlines on operations.

use std::future::Future;
use std::thread;
use std::time::Duration;

use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;

use super::error::{Error, ErrorKind};

/// Deadline for queries that the engine answers from memory.
pub(super) const QUICK: Duration = Duration::from_secs(20);

/// Deadline for creating or stopping a container on a busy machine with a slow disk.
pub(super) const SLOW: Duration = Duration::from_secs(120);

/// An image of 10 GB over a link of 50 Mbit/s takes half an hour.
pub(super) const TRANSFER: Duration = Duration::from_secs(3600);

/// Deadline for dumping or restoring: 16 GB at 30 MB/s, the slowest disk worth an edge site.
pub(super) const MOVE: Duration = Duration::from_secs(600);

/// Runs `work` with a deadline, and adds the operation's name to its error.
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

/// Runs blocking work on tokio's blocking pool.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ErrorKind> + Send + 'static,
) -> Result<T, ErrorKind> {
    tokio::task::spawn_blocking(work).await?
}

/// Lowers the CPU and disk priority of this thread and its future children for good, so that votes and leases go first.
pub fn lower_priority() {
    // On Linux each thread has its own nice value, from which its disk priority follows.
    let _ = rustix::process::nice(10);
}

/// Runs bulk work on a new thread with a [lower priority](lower_priority), and waits for it.
pub fn in_background<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let lowered = || {
        lower_priority();
        work()
    };
    thread::scope(|scope| scope.spawn(lowered).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs blocking work for all items at once, and waits for all. A single item needs no thread.
pub(super) fn side_by_side<I: Send, T: Send>(
    items: Vec<I>,
    work: impl Fn(I) -> Result<T, ErrorKind> + Sync,
) -> Result<Vec<T>, ErrorKind> {
    let (mut items, work) = (items.into_iter(), &work);
    let first = items.next();
    thread::scope(|scope| {
        let others: Vec<_> = items.map(|item| scope.spawn(move || work(item))).collect();
        let others = others.into_iter().map(|one| one.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        first.map(work).into_iter().chain(others).collect()
    })
}
