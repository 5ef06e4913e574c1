//! Measures whether a running container is at work, for the decision to put it to sleep.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use godwit_dataplane::{unanswered, watchers};
use godwit_protocol::ContainerId;
use procfs::process::Process;

use super::Containers;
use crate::blocking::{QUICK, on_thread, within};
use crate::{Answer, ErrorKind};

impl Containers {
    /// Calls `measure` with the container's init process. A container that does not run has the default.
    pub(super) fn measure_work<T: Default + Send + 'static>(
        &self,
        container: ContainerId,
        measure: fn(u32) -> io::Result<T>,
    ) -> Answer<'_, T> {
        let measured = async move {
            let Some(pid) = self.expect(container).await?.pid else { return Ok(T::default()) };
            let process = std::path::PathBuf::from(format!("/proc/{pid}"));
            on_thread(move || measure(pid).map_err(ErrorKind::io("inspect", &process))).await
        };
        Box::pin(within("measure", Some(container), QUICK, measured))
    }
}

/// A process and its descendants.
fn family(init: u32) -> impl Iterator<Item = Process> {
    let mut unvisited = vec![init];
    std::iter::from_fn(move || {
        let process = std::iter::from_fn(|| unvisited.pop()).find_map(|pid| Process::new(pid.cast_signed()).ok())?;
        let threads = process.tasks().into_iter().flatten().flatten();
        unvisited.extend(threads.flat_map(|thread| thread.children().unwrap_or_default()));
        Some(process)
    })
}

/// The CPU time of a process and its descendants, also of those that were reaped. The cgroup's count would include health checks,
/// which are children of the engine.
pub(super) fn cpu_time(init: u32) -> Duration {
    let stats = family(init).filter_map(|process| process.stat().ok());
    let ticks: u64 = stats.map(|stat| stat.utime + stat.stime + (stat.cutime + stat.cstime).unsigned_abs()).sum();
    Duration::from_millis(ticks * 1000 / procfs::ticks_per_second())
}

/// The clients that wait for an answer from a process or its descendants.
pub(super) fn waiting_clients(init: u32) -> io::Result<Vec<SocketAddr>> {
    unanswered::waiting_clients(init, || watchers::of_sockets(family(init)))
}
