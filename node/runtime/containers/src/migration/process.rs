//! Identifies a container's init process, and reads the open descriptors of its process tree from `/proc`.

use std::fs::{self, DirEntry, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use godwit_checkpoint::criu::Tree;
use godwit_protocol::machine::SocketKinds;
use godwit_protocol::site::Footprint;
use nix::libc;
use serde::{Deserialize, Serialize};

use crate::ErrorKind;
use crate::monitor::diag::kind_of;

/// More descriptors are a busy server's connections. Each is looked at while the container is frozen, in microseconds.
const DESCRIPTORS_MAX: usize = 4096;

/// The first process of a container: its number, and when it was started, which tells it from another that was given the
/// number later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Init {
    /// As this machine numbers it.
    pub pid: u32,
    /// In clock ticks since the machine was started.
    pub started: u64,
}

impl Init {
    /// Of a process that runs.
    ///
    /// # Errors
    /// [`ErrorKind::NotRunning`].
    pub fn of(pid: u32) -> Result<Self, ErrorKind> {
        let started = Tree::of(pid).and_then(|tree| tree.started()).map_err(|_| ErrorKind::NotRunning)?;
        Ok(Self { pid, started })
    }

    /// Sends SIGKILL to it and its descendants, if it still exists.
    pub fn kill(self) {
        self.tree().iter().for_each(Tree::kill);
    }

    /// Whether it still exists. This is cheaper than to open its tree.
    pub(crate) fn lives(self) -> bool {
        let stat = procfs::process::Process::new(self.pid.cast_signed()).and_then(|process| process.stat());
        stat.is_ok_and(|stat| stat.starttime == self.started && stat.state != 'Z')
    }

    pub(super) fn tree(self) -> Option<Tree> {
        Tree::again(self.pid, self.started).ok()
    }
}

/// What its processes have open, as far as that is looked at. What is gone meanwhile is not open.
pub(super) fn descriptors(tree: &Tree) -> impl Iterator<Item = DirEntry> {
    let open = |pid: u32| fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    tree.pids().flat_map(open).take(DESCRIPTORS_MAX)
}

/// What is behind a descriptor. It is not opened: a program may put another there at any time, and to open a device is to act
/// on it.
pub(super) fn find(descriptor: &DirEntry) -> Option<File> {
    File::options().read(true).custom_flags(libc::O_PATH).open(descriptor.path()).ok()
}

pub(crate) fn by_descriptor(found: &File) -> String {
    format!("/proc/self/fd/{}", found.as_raw_fd())
}

/// The kinds of socket in a process tree that need a diag module.
pub(crate) fn socket_kinds(tree: &Tree) -> SocketKinds {
    descriptors(tree).map(|descriptor| kind_of(&descriptor.path())).fold(SocketKinds::default(), SocketKinds::union)
}

/// The established and half-closed TCP connections in a process's network, over IPv4 and IPv6, by the kernel's counter.
pub(crate) fn count_connections(pid: u32) -> u32 {
    let snmp = fs::read_to_string(format!("/proc/{pid}/net/snmp")).unwrap_or_default();
    let mut lines = snmp.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    let mut fields = lines.next().into_iter().flatten().zip(lines.next().into_iter().flatten());
    fields.find(|(name, _)| *name == "CurrEstab").and_then(|(_, count)| count.parse().ok()).unwrap_or(0)
}

/// Counts the kernel objects of a process tree. A process that exits meanwhile counts for less.
pub(crate) fn count_objects(tree: &Tree) -> Footprint {
    let of_process = |pid| {
        let entries = |name| fs::read_dir(format!("/proc/{pid}/{name}")).map_or(0, Iterator::count);
        let lines = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default().split(|byte| *byte == b'\n').count() - 1;
        let counts = [1, entries("task"), lines, entries("fd")].map(|count| count.try_into().unwrap_or(u32::MAX));
        let mut footprint = Footprint::default();
        [footprint.processes, footprint.threads, footprint.mappings, footprint.descriptors] = counts;
        footprint
    };
    tree.pids().map(of_process).fold(Footprint::default(), Footprint::plus)
}
