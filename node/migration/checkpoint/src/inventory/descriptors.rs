//! Lists a process's descriptors, and describes each for the inventory.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use rustix::process::{PidfdGetfdFlags, pidfd_getfd};
use serde::{Deserialize, Serialize};

use super::{sockets, timerfd};

/// One descriptor of a process.
pub(super) struct Descriptor<'a> {
    pub pid: u32,
    process: BorrowedFd<'a>,
    pub number: i32,
    /// The descriptor's link in `/proc/PID/fd`, such as `pipe:[4711]`.
    pub target: String,
}

/// The state of one descriptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescriptorState {
    /// A path, or the kind of an anonymous object.
    pub target: String,
    /// The file's owner, as `UID:GID`.
    pub owner: String,
    /// The type and permission bits, in octal.
    pub mode: String,
    /// The flags of open(2), in octal.
    pub flags: String,
    /// The options, groups and names of a socket, or the settings of a timer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// The file locks held through this descriptor.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<String>,
    /// The descriptor's inotify watches or epoll interests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub watches: Vec<String>,
}

/// The flags that a program can read back and that have an effect after open(2).
const FLAGS: i32 = libc::O_ACCMODE
    | libc::O_APPEND
    | libc::O_ASYNC
    | libc::O_CLOEXEC
    | libc::O_DIRECT
    | libc::O_NOATIME
    | libc::O_NONBLOCK
    | libc::O_PATH
    | libc::O_SYNC;

pub(super) fn open_in(pid: u32, process: BorrowedFd<'_>) -> impl Iterator<Item = Descriptor<'_>> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    entries.filter_map(move |entry| Descriptor::find(pid, process, entry.file_name().to_str()?.parse().ok()?).ok())
}

impl<'a> Descriptor<'a> {
    pub fn find(pid: u32, process: BorrowedFd<'a>, number: i32) -> io::Result<Self> {
        let target = fs::read_link(format!("/proc/{pid}/fd/{number}"))?.to_string_lossy().into_owned();
        Ok(Self { pid, process, number, target })
    }

    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", self.pid, self.number)
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        fs::metadata(self.path())
    }

    /// Duplicates the descriptor into this process, by `pidfd_getfd`.
    pub fn duplicate(&self) -> io::Result<OwnedFd> {
        Ok(pidfd_getfd(self.process, self.number, PidfdGetfdFlags::empty())?)
    }

    pub fn is_socket(&self) -> bool {
        self.target.starts_with("socket:")
    }

    pub fn is_pipe(&self) -> bool {
        self.target.starts_with("pipe:")
    }

    pub fn is_timer(&self) -> bool {
        self.target == "anon_inode:[timerfd]"
    }

    /// The descriptor's `fdinfo` text; empty if the descriptor was closed.
    pub fn info(&self) -> String {
        fs::read_to_string(format!("/proc/{}/fdinfo/{}", self.pid, self.number)).unwrap_or_default()
    }

    pub fn state(&self, sockets: &mut sockets::Reader) -> Option<DescriptorState> {
        let (info, file) = (self.info(), self.metadata().ok()?);
        let mut settings = BTreeMap::new();
        if self.is_socket() {
            settings = sockets.describe(self.pid, self.duplicate().ok()?.as_fd()).ok()?;
        } else if self.is_timer() {
            settings = timerfd::Timer::settled(self).ok()?.describe();
        }
        // Keep only the columns of `fdinfo` that survive a move: no pids, inode numbers or file handles.
        let lines = |prefix: &str, kept: &[usize]| {
            let keep = |line: &str| {
                let words: Vec<&str> = line.split_whitespace().collect();
                kept.iter().filter_map(|index| words.get(*index).copied()).collect::<Vec<_>>().join(" ")
            };
            let mut lines: Vec<String> = info.lines().filter(|line| line.starts_with(prefix)).map(keep).collect();
            lines.sort();
            lines
        };
        let is_numbered = self.is_socket() || self.is_pipe();
        Some(DescriptorState {
            target: if is_numbered { self.target.split(':').next()? } else { &self.target }.to_owned(),
            owner: format!("{}:{}", file.uid(), file.gid()),
            mode: format!("{:o}", file.mode()),
            flags: format!("{:o}", flags(&info)? & FLAGS),
            settings,
            locks: lines("lock:", &[2, 3, 4, 7, 8]),
            watches: [lines("inotify ", &[0, 1, 4]), lines("tfd:", &[0, 1, 2, 3, 4, 5])].concat(),
        })
    }
}

/// The value of a line of `fdinfo`.
pub(super) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

pub(super) fn has_write_lease(info: &str) -> bool {
    info.lines().any(|line| line.starts_with("lock:") && line.contains(" LEASE ") && line.contains(" WRITE "))
}

/// The flags of open(2) in `fdinfo`.
pub(super) fn flags(info: &str) -> Option<i32> {
    i32::from_str_radix(field(info, "flags")?, 8).ok()
}
