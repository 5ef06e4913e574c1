//! The memory of one restored task, as CRIU hands it over: by a userfaultfd, or by a pidfd if the kernel has no userfaultfd.
//!
//! Through a pidfd the service writes the pages itself. Such a task cannot wait for a page, so it gets all of them while CRIU holds it.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use nix::sys::uio::{RemoteIoVec, process_vm_writev};
use nix::unistd::Pid;
use procfs::process::{MMPermissions, MemoryMap, Process};

use super::page_size;
use super::uffd::{Event, Filled, Uffd};

/// The way to one address space.
#[derive(Debug)]
pub(super) enum TaskMemory {
    /// A thread that touches a missing page waits for it.
    Faulting(Uffd),
    /// A missing page reads as zeros.
    Held { process: OwnedFd, pid: Pid },
}

impl TaskMemory {
    pub fn new(fd: OwnedFd) -> Result<Self, Errno> {
        // Only the `fdinfo` of a pidfd has this line. Its value is -1 once the task is dead.
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", fd.as_raw_fd())).map_err(errno)?;
        match info.lines().find_map(|line| line.strip_prefix("Pid:")?.trim().parse().ok()) {
            Some(pid) => Ok(Self::Held { process: fd, pid: Pid::from_raw(pid) }),
            None => Uffd::new(fd).map(Self::Faulting),
        }
    }

    /// The task's userfaultfd, if it has one.
    pub const fn uffd(&self) -> Option<&Uffd> {
        if let Self::Faulting(uffd) = self { Some(uffd) } else { None }
    }

    /// Fills pages from `address` on with `content`, or with zeros.
    pub fn fill(&self, address: u64, pages: u64, content: Option<&[u8]>) -> Result<Filled, Errno> {
        match (self, content) {
            (Self::Faulting(uffd), _) => uffd.fill(address, pages, content),
            // A page that was never touched reads as zeros, and takes no memory.
            (Self::Held { .. }, None) => Ok(Filled::Bytes(pages * page_size())),
            // The pid of a dead task may be another process's.
            (Self::Held { .. }, _) if !self.lives() => Ok(Filled::Dead),
            (Self::Held { pid, .. }, Some(content)) => match write(*pid, address, content) {
                Ok(bytes) => Ok(Filled::Bytes(bytes as u64)),
                Err(_) if !self.lives() => Ok(Filled::Dead),
                Err(errno) => Err(errno),
            },
        }
    }

    /// As [`Uffd::watch`].
    pub fn watch(&self, range: Range<u64>) -> Result<(), Errno> {
        self.uffd().map_or(Ok(()), |uffd| uffd.watch(range))
    }

    /// As [`Uffd::wake`].
    pub fn wake(&self, range: Range<u64>) -> Result<(), Errno> {
        self.uffd().map_or(Ok(()), |uffd| uffd.wake(range))
    }

    /// As [`Uffd::wake_all`].
    pub fn wake_all(&self) -> Result<(), Errno> {
        self.uffd().map_or(Ok(()), Uffd::wake_all)
    }

    /// As [`Uffd::read`].
    pub fn read(&self, messages: &mut [u8]) -> Result<Vec<Event>, Errno> {
        self.uffd().map_or(Ok(Vec::new()), |uffd| uffd.read(messages))
    }

    /// Whether the address space still exists.
    pub fn lives(&self) -> bool {
        match self {
            Self::Faulting(uffd) => uffd.lives(),
            Self::Held { process, .. } => {
                poll(&mut [PollFd::new(process.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) != Ok(1)
            }
        }
    }
}

impl AsFd for TaskMemory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Faulting(uffd) => uffd.as_fd(),
            Self::Held { process, .. } => process.as_fd(),
        }
    }
}

/// Writes whole pages into a process, and returns the bytes that it has taken: at least one page.
fn write(pid: Pid, address: u64, content: &[u8]) -> Result<usize, Errno> {
    let remote = RemoteIoVec { base: usize::try_from(address).map_err(|_| Errno::EFAULT)?, len: content.len() };
    match process_vm_writev(pid, &[IoSlice::new(content)], &[remote]) {
        Err(Errno::EFAULT) => write_read_only(pid, address, content).map_err(errno),
        written => written,
    }
}

/// Writes into a mapping that the program has made read-only: into a private one as a debugger does, and into a shared one through its file.
fn write_read_only(pid: Pid, address: u64, content: &[u8]) -> io::Result<usize> {
    let open = |path: String| File::options().write(true).open(format!("/proc/{pid}/{path}"));
    let Err(refused) = open("mem".to_owned())?.write_all_at(content, address) else { return Ok(content.len()) };
    let mappings = Process::new(pid.as_raw()).and_then(|process| process.maps()).map_err(io::Error::other)?;
    let is_it =
        |it: &MemoryMap| (it.address.0..it.address.1).contains(&address) && it.perms.contains(MMPermissions::SHARED);
    let Some(MemoryMap { address: (start, end), offset, .. }) = mappings.into_iter().find(is_it) else {
        return Err(refused);
    };
    let content = &content[..content.len().min(usize::try_from(end - address).unwrap_or(usize::MAX))];
    let object = open(format!("map_files/{start:x}-{end:x}"))?;
    // The mapping of a file on disk is no part of the container's memory, whatever the images say.
    if fstatfs(&object)?.filesystem_type() != TMPFS_MAGIC || object.metadata()?.nlink() > 0 {
        return Err(refused);
    }
    object.write_all_at(content, offset + address - start).map(|()| content.len())
}

fn errno(error: io::Error) -> Errno {
    Errno::try_from(error).unwrap_or(Errno::EIO)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;

    use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous};
    use rustix::process::{PidfdFlags, getpid, pidfd_open};

    use super::*;
    use crate::pages::page_bytes;

    #[test]
    fn a_held_task_gets_its_pages_also_where_it_cannot_write_itself() {
        let memory = TaskMemory::new(pidfd_open(getpid(), PidfdFlags::empty()).unwrap()).unwrap();
        assert!(memory.uffd().is_none() && memory.lives());
        let (read, private) = (ProtFlags::PROT_READ, MapFlags::MAP_PRIVATE);
        for (protection, sharing) in
            [(read | ProtFlags::PROT_WRITE, private), (read, private), (read, MapFlags::MAP_SHARED)]
        {
            let size = NonZeroUsize::new(2 * page_bytes()).unwrap();
            // SAFETY: a new mapping at an address of the kernel's choice replaces nothing.
            let start = unsafe { mmap_anonymous(None, size, protection, sharing) }.unwrap();
            let (address, content) = (start.as_ptr() as u64, vec![7; size.get()]);
            assert_eq!(memory.fill(address, 2, Some(&content)), Ok(Filled::Bytes(2 * page_size())));
            // SAFETY: the mapping is readable, has this size, and is never unmapped.
            assert_eq!(unsafe { std::slice::from_raw_parts(start.as_ptr().cast::<u8>(), size.get()) }, content);
        }
    }
}
