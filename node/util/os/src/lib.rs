//! What every part of Godwit needs from the operating system: atomic files, bounded walks of trees, quotas, namespaces, and programs that run
//! within a deadline.

pub mod deadline;
pub mod disk;
pub mod file;
pub mod namespace;
pub mod pipe;
pub mod race;
pub mod text;
pub mod write_back;

use rustix::time::{ClockId, clock_gettime};

/// Milliseconds since boot, including time in suspend (`CLOCK_BOOTTIME`).
#[must_use]
pub fn uptime_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1000 + now.tv_nsec.unsigned_abs() / 1_000_000
}
