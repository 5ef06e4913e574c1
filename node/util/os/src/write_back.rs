//! Writes back the dirty pages of a file, without the cost of a sync.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Writes back all dirty pages of a file and waits. Whoever has one of them mapped faults at the next write to it, and that
/// fault changes the file's times.
///
/// # Errors
/// Those of the disk.
#[allow(unsafe_code)] // no crate wraps the call; `fdatasync` would also write a journal and empty the disk's cache
pub fn write_back(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers, and `file` keeps the descriptor open.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Starts writing back, without waiting.
#[allow(unsafe_code)] // as above
pub fn start_write_back(file: &File) {
    // SAFETY: the call takes no pointers, and `file` keeps the descriptor open. A later sync or `write_back` reports any failure.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}
