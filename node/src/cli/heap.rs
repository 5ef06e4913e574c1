//! Has glibc's allocator return the daemon's freed memory to the kernel. By default it keeps the peak of every transfer, in each of
//! up to eight heaps for a processor.

#![allow(unsafe_code)] // No dependency wraps these two calls.

use std::time::Duration;

use nix::libc;

/// The most heaps. Each thread still has its own cache of small blocks.
const ARENAS: libc::c_int = 2;

/// A block of this size gets a mapping of its own, which ends with it. The buffers of a transfer are smaller.
const MAPPED_FROM: libc::c_int = 4 << 20;

/// The free memory that may stay at the end of a heap, so that a transfer reuses its buffers.
const KEPT_AT_END: libc::c_int = 8 << 20;

const TRIM_EVERY: Duration = Duration::from_secs(10);

/// Bounds the heaps, and starts a thread that trims them. Call it before other threads start, each of which would get a heap.
pub(super) fn keep_small() {
    for (parameter, value) in
        [(libc::M_ARENA_MAX, ARENAS), (libc::M_MMAP_THRESHOLD, MAPPED_FROM), (libc::M_TRIM_THRESHOLD, KEPT_AT_END)]
    {
        // SAFETY: `mallopt` takes two integers and the allocator's lock.
        unsafe { libc::mallopt(parameter, value) };
    }
    std::thread::spawn(|| {
        loop {
            std::thread::sleep(TRIM_EVERY);
            // SAFETY: `malloc_trim` releases only free blocks, under each heap's lock.
            unsafe { libc::malloc_trim(0) };
        }
    });
}
