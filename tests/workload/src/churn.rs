//! Continuously creates and ends child processes and mappings, so that the process tree changes every few milliseconds.

use std::process::{Command, Stdio, exit};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use crate::FAILED;
use crate::gaps::wall_clock_ns;
use crate::memory::{PAGES_PER_MB, block};

/// Large enough that the allocator maps it, and unmaps it when it is dropped.
const MAPPED: usize = 1 << 20;

/// Blocks in it.
const PAGES: u64 = PAGES_PER_MB;

/// A child's life, beside its start.
const LIFE: Duration = Duration::from_millis(10);

/// How often it is looked whether there is anything to do.
const IDLE: Duration = Duration::from_millis(50);

/// While `on`: a child at a time, and a mapping of our own beside it. A child that ends otherwise than it should, or memory
/// that is not as it was written, ends this process.
pub fn forever(on: &AtomicBool) {
    loop {
        if !on.load(Relaxed) {
            thread::sleep(IDLE);
            continue;
        }
        let child = Command::new("/proc/self/exe").arg("churn").stdin(Stdio::null()).stdout(Stdio::null()).spawn();
        let (seed, mapped) = written();
        let ended = child.and_then(|mut child| child.wait());
        let ended_well = ended.as_ref().is_ok_and(std::process::ExitStatus::success);
        if !ended_well || !holds(seed, &mapped) {
            eprintln!("workload: churn: the child: {ended:?}; what was mapped is right: {}", holds(seed, &mapped));
            exit(i32::from(FAILED));
        }
    }
}

/// The child: whether what it wrote is what it reads a moment later.
pub fn child() -> bool {
    let (seed, mapped) = written();
    thread::sleep(LIFE);
    holds(seed, &mapped)
}

fn written() -> (u64, Vec<u8>) {
    let seed = wall_clock_ns();
    let mut mapped = Vec::with_capacity(MAPPED);
    (0..PAGES).for_each(|index| mapped.extend(block(seed, index)));
    (seed, mapped)
}

fn holds(seed: u64, mapped: &[u8]) -> bool {
    (0..).zip(mapped.chunks(4096)).all(|(index, page)| page == block(seed, index))
}
