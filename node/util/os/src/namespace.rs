//! Runs code in a namespace of another process.

use std::fs::File;
use std::{io, thread};

use nix::sched::{CloneFlags, setns};

/// Runs `does` in one of a process's namespaces, named as in `/proc/PID/ns`.
///
/// # Errors
/// If the namespace cannot be entered, or `does` fails.
pub fn in_namespace<T: Send + 'static>(
    pid: u32,
    name: &str,
    does: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let namespace = File::open(format!("/proc/{pid}/ns/{name}"))?;
    let inside = move || {
        setns(namespace, CloneFlags::empty())?;
        does()
    };
    // On a new thread, which never leaves the namespace.
    thread::spawn(inside).join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
}
