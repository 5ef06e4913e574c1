//! Waits for native AIO requests (`io_submit`) that are in flight when a dump freezes the tasks.
//!
//! CRIU copies the completion ring, and a restore creates a new one, so a task would wait forever for a completion that
//! reaches the old ring later. CRIU itself does not wait (its issue 40).

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::Tree;

/// Longest wait for the disks. A healthy disk that is never idle has completed all earlier requests by then.
const MOST: Duration = Duration::from_millis(100);

/// Extra wait, because a completion reaches the ring shortly after the disk has finished.
const AFTER: Duration = Duration::from_millis(1);

const LOOK: Duration = Duration::from_micros(300);

/// Whether any process of the tree has an AIO completion ring.
pub(super) fn is_used_in(root: u32) -> bool {
    let has_ring = |pid: u32| {
        let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
        maps.split(|byte| *byte == b'\n').any(|line| line.ends_with(b"/[aio] (deleted)"))
    };
    Tree::of(root).is_ok_and(|tree| tree.pids().any(has_ring))
}

/// Waits until the frozen tasks' AIO requests have completed. The kernel counts requests per disk, not per process, so this waits
/// until each disk has been idle once.
pub(super) fn settle() {
    let until = Instant::now() + MOST;
    let is_busy = |disk: &PathBuf| {
        let under_way = fs::read_to_string(disk).unwrap_or_default();
        under_way.split_whitespace().any(|count| count != "0")
    };
    let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let mut busy: Vec<PathBuf> = disks.map(|disk| disk.path().join("inflight")).collect();
    loop {
        busy.retain(is_busy);
        if busy.is_empty() || Instant::now() > until {
            break;
        }
        std::thread::sleep(LOOK);
    }
    std::thread::sleep(AFTER);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(unsafe_code)] // No dependency wraps the AIO system calls.
    fn who_has_a_ring_for_results_is_found() {
        let me = std::process::id();
        assert!(!is_used_in(me));
        let mut context = 0_u64;
        // SAFETY: `io_setup` writes one 8-byte context id, and `context` is a live `u64`.
        unsafe { assert_eq!(libc::syscall(libc::SYS_io_setup, 8, &raw mut context), 0) };
        assert!(is_used_in(me));
        settle();
        // SAFETY: `context` comes from `io_setup` above, and nothing refers to its ring.
        unsafe { assert_eq!(libc::syscall(libc::SYS_io_destroy, context), 0) };
    }
}
