//! A handle on a tracked process: its `/proc` directory and its pidfd, both safe against PID reuse.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::Mode;

use super::Error;

/// Size limit for a file read from `/proc`. The largest, `smaps`, has about 700 bytes for each of the at most 65,530 mappings of
/// a default `vm.max_map_count`.
const TEXT_MAX: u64 = 256 << 20;

/// Limit on the threads listed for one process: the kernel's highest `pid_max`.
const THREADS_MAX: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct Target {
    pub pid: i32,
    dir: OwnedFd,
    pidfd: OwnedFd,
}

impl Target {
    pub fn open(pid: i32) -> Result<Self, Error> {
        // SAFETY: the call takes no pointers; a descriptor it returns is new and owned by nobody else.
        let pidfd = unsafe {
            let fd = libc::syscall(libc::SYS_pidfd_open, pid, 0);
            let fd = Errno::result(fd).map_err(|errno| Error::os("pidfd_open", pid, errno))?;
            OwnedFd::from_raw_fd(i32::try_from(fd).expect("a descriptor is an int"))
        };
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let dir = open(format!("/proc/{pid}").as_str(), flags, Mode::empty())
            .map_err(|errno| Error::os("open /proc/PID of", pid, errno))?;
        let target = Self { pid, dir, pidfd };
        // If the process exited between the two opens, the directory may belong to another process that reuses the pid.
        if target.is_gone() { Err(Error::Gone { pid }) } else { Ok(target) }
    }

    /// Whether the process has ended: then its pidfd is readable.
    pub fn is_gone(&self) -> bool {
        let mut poll = libc::pollfd { fd: self.pidfd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer refers to one live `pollfd`, and the count is 1.
        unsafe { libc::poll(&raw mut poll, 1, 0) != 0 }
    }

    pub fn open_file(&self, path: &str, flags: OFlag) -> Result<File, Errno> {
        openat(&self.dir, path, flags | OFlag::O_CLOEXEC, Mode::empty()).map(File::from)
    }

    pub fn read_text(&self, path: &str) -> Result<Vec<u8>, Error> {
        let read = || -> io::Result<Vec<u8>> {
            let mut text = Vec::new();
            self.open_file(path, OFlag::O_RDONLY)?.take(TEXT_MAX).read_to_end(&mut text)?;
            Ok(text)
        };
        let text = read().map_err(|error| Error::io("read a file in /proc/PID of", self.pid, error))?;
        if text.len() as u64 == TEXT_MAX {
            return Err(Error::Malformed { pid: self.pid, what: "a file in /proc/PID is larger than 256 MiB" });
        }
        Ok(text)
    }

    /// The process's thread ids, ascending.
    pub fn threads(&self) -> Result<Vec<i32>, Error> {
        let failed = |error| Error::io("list /proc/PID/task of", self.pid, error);
        let path = format!("/proc/self/fd/{}/task", self.dir.as_raw_fd());
        let mut threads = Vec::new();
        for entry in std::fs::read_dir(path).map_err(failed)?.take(THREADS_MAX) {
            threads.extend(entry.map_err(failed)?.file_name().to_str().and_then(|name| name.parse::<i32>().ok()));
        }
        threads.sort_unstable();
        Ok(threads)
    }

    /// The child processes of all threads. Skips a thread that exits meanwhile.
    pub fn children(&self) -> Result<Vec<i32>, Error> {
        let mut children = Vec::new();
        for thread in self.threads()? {
            match self.read_text(&format!("task/{thread}/children")) {
                Ok(text) => children.extend(
                    text.split(u8::is_ascii_whitespace)
                        .filter_map(|word| str::from_utf8(word).ok()?.parse::<i32>().ok()),
                ),
                Err(Error::Gone { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(children)
    }

    /// The value of a line in a thread's `status` file, as in `thread_status(tid, "Seccomp:")`.
    pub fn thread_status(&self, thread: i32, key: &str) -> Result<Option<String>, Error> {
        Ok(status_line(&self.read_text(&format!("task/{thread}/status"))?, key))
    }

    /// A copy of one of the process's descriptors.
    pub fn take_descriptor(&self, descriptor: i32) -> Result<OwnedFd, Errno> {
        // SAFETY: the call takes no pointers; a descriptor it returns is new and owned by nobody else.
        unsafe {
            let fd = Errno::result(libc::syscall(libc::SYS_pidfd_getfd, self.pidfd.as_raw_fd(), descriptor, 0))?;
            Ok(OwnedFd::from_raw_fd(i32::try_from(fd).expect("a descriptor is an int")))
        }
    }

    /// The descriptors whose link in `/proc` says `kind`.
    pub fn descriptors(&self, kind: &str) -> Result<Vec<RawFd>, Error> {
        let failed = |error| Error::io("list /proc/PID/fd of", self.pid, error);
        let mut found = Vec::new();
        for entry in std::fs::read_dir(format!("/proc/self/fd/{}/fd", self.dir.as_raw_fd())).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if std::fs::read_link(entry.path()).is_ok_and(|link| link.as_os_str() == kind) {
                found.extend(entry.file_name().to_str().and_then(|name| name.parse::<RawFd>().ok()));
            }
        }
        Ok(found)
    }

    /// Whether the process has a file open with `O_DIRECT`, whose reads bypass its page tables. Packet-mode pipes match too.
    pub fn reads_directly(&self) -> Result<bool, Error> {
        let failed = |error| Error::io("list /proc/PID/fdinfo of", self.pid, error);
        for entry in std::fs::read_dir(format!("/proc/self/fd/{}/fdinfo", self.dir.as_raw_fd())).map_err(failed)? {
            // A descriptor that was closed meanwhile reads as empty, and is skipped.
            let info = std::fs::read(entry.map_err(failed)?.path()).unwrap_or_default();
            let flags = status_line(&info, "flags:").and_then(|flags| i32::from_str_radix(&flags, 8).ok());
            if flags.is_some_and(|flags| flags & libc::O_DIRECT != 0) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a descriptor of the process and one of ours are the same open file.
    pub fn shares_file(&self, theirs: RawFd, ours: RawFd) -> bool {
        const KCMP_FILE: i32 = 0;
        // SAFETY: the call takes no pointers.
        unsafe { libc::syscall(libc::SYS_kcmp, self.pid, std::process::id(), KCMP_FILE, theirs, ours) == 0 }
    }

    /// Whether both processes use the same memory, as after `vfork`.
    pub fn shares_memory_with(&self, other: &Self) -> bool {
        crate::task::shares_memory(self.pid, other.pid)
    }
}

/// The rest of the line that begins with `key`. Takes bytes, because the process name in `status` need not be UTF-8.
pub(crate) fn status_line(status: &[u8], key: &str) -> Option<String> {
    let rest = status.split(|&byte| byte == b'\n').find_map(|line| line.strip_prefix(key.as_bytes()))?;
    Some(String::from_utf8_lossy(rest).trim().to_owned())
}
