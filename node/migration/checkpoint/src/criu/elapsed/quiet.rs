//! Waits until resumed tasks have handled their due timers, which shows in that all their threads wait again.

use std::fs;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use procfs::process::{Process, Task};

use crate::criu::Tree;

/// The longest wait, for tasks that never come to rest.
const MOST: Duration = Duration::from_secs(1);

/// A thread that has computed for so many ticks of 10 ms since its restore is at work, and is not awaited.
const WORKING_TICKS: u64 = 5;

const LOOK: Duration = Duration::from_micros(500);

/// Returns once no thread below `root` is busy in two passes in a row. One pass could miss a thread that another has just woken.
pub fn await_quiet(root: u32) {
    let (until, mut quiet_passes) = (Instant::now() + scaled(MOST), 0);
    while quiet_passes < 2 && Instant::now() < until {
        std::thread::sleep(LOOK);
        let Ok(tree) = Tree::of(root) else { return };
        let threads = tree.pids().filter_map(|pid| Process::new(pid.cast_signed()).and_then(|it| it.tasks()).ok());
        quiet_passes = if threads.flatten().flatten().any(|thread| is_busy(&thread)) { 0 } else { quiet_passes + 1 };
    }
}

fn is_busy(thread: &Task) -> bool {
    let read =
        |file: &str| fs::read_to_string(format!("/proc/{}/task/{}/{file}", thread.pid, thread.tid)).unwrap_or_default();
    // A thread that waits for a lazy page has the state of one that sleeps. If the kernel does not name the place, it shows in
    // that the thread is in no system call (-1), or is running by now.
    let lacks_page = || match read("wchan").as_str() {
        "" | "0" => read("syscall").starts_with(['-', 'r']),
        place => place.contains("userfault"),
    };
    thread.stat().is_ok_and(|stat| {
        stat.utime < WORKING_TICKS && (matches!(stat.state, 'R' | 'D' | 't') || stat.state == 'S' && lacks_page())
    })
}
