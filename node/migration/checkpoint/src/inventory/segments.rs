//! Carries the mark of System V segments that end with their last attachment. CRIU restores them as permanent ones.

use std::fs::{self, File};
use std::io;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};

use super::namespace;

/// The mode bit that `IPC_RMID` sets.
const SHM_DEST: u32 = 0o1000;

/// The ids of the marked segments in a container.
pub(super) fn removed(pid: u32) -> io::Result<Vec<i32>> {
    let marked = |line: &str| {
        let mut words = line.split_whitespace().skip(1);
        let (id, mode) = (words.next()?.parse().ok()?, u32::from_str_radix(words.next()?, 8).ok()?);
        (mode & SHM_DEST != 0).then_some(id)
    };
    // A kernel without System V IPC lacks the file.
    let table = in_container(pid, || Ok(fs::read_to_string("/proc/sysvipc/shm").unwrap_or_default()))?;
    Ok(table.lines().filter_map(marked).collect())
}

pub(super) fn remove(pid: u32, ids: &[i32]) -> io::Result<()> {
    // SAFETY: `IPC_RMID` ignores the pointer.
    let remove = |id: &i32| match Errno::result(unsafe { libc::shmctl(*id, libc::IPC_RMID, std::ptr::null_mut()) }) {
        Ok(_) | Err(Errno::EINVAL) => Ok(()),
        Err(errno) => Err(errno.into()),
    };
    if ids.is_empty() { Ok(()) } else { in_container(pid, || ids.iter().try_for_each(remove)) }
}

/// Runs `work` in the IPC namespace of a process, unless that is the host's.
fn in_container<T: Default + Send>(pid: u32, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    if namespace(pid, pid, "ipc") == "host" {
        return Ok(T::default());
    }
    let entered = || {
        setns(File::open(format!("/proc/{pid}/ns/ipc"))?, CloneFlags::CLONE_NEWIPC)?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(entered).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
