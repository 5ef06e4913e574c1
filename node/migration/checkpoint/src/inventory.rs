//! The kernel state of a process tree, read from outside.
//!
//! [`Inventory`] lists the state, so that it can be compared across a move. [`Carried`] is the part that CRIU
//! loses: the source takes it from the frozen tasks, and the target applies it before their first instruction.
//! [`obstacles`] names the state that neither can move.
//!
//! Invariant: reading changes nothing that a task can observe, and opens no file of a task but regular ones and directories.

mod carried;
mod connections;
mod descriptors;
mod devices;
mod failures;
mod idleness;
mod limits;
mod losses;
mod multicast;
mod obstacles;
pub(crate) mod process_memory;
mod scheduling;
mod segments;
mod services;
mod shared;
mod shares;
mod sockets;
mod sqlite;
mod terms;
pub(crate) mod timerfd;
mod unix_backlog;

use std::collections::BTreeMap;
use std::fs;
use std::io;

use serde::{Deserialize, Serialize};

use crate::criu::{Tree, inner_pid};
use crate::dirty::target::status_line;
pub use carried::Carried;
pub use connections::{ConnectionSurvey, Connections};
pub use descriptors::DescriptorState;
pub use devices::{HeldDevice, device_obstacles, held_devices};
pub use failures::failures;
pub use idleness::{Idleness, Surroundings};
pub use losses::InotifyQueues;
pub use losses::{fleeting_losses, losses, open_listing};
pub use obstacles::{Obstacle, ObstacleKind, Remedy, obstacles};
pub use shared::shared_objects;
pub use sqlite::Databases;
pub use terms::Terms;
pub use unix_backlog::UnixBacklogs;

/// The lines of a thread's `status` that a move must keep. Only a target with another seccomp profile adds a filter.
#[rustfmt::skip]
const STATUS: [&str; 16] = [
    "Name", "Umask", "Uid", "Gid", "Groups", "SigBlk", "SigIgn", "SigCgt", "CapInh", "CapPrm", "CapEff", "CapBnd",
    "CapAmb", "NoNewPrivs", "Seccomp", "Seccomp_filters",
];

const NAMESPACES: [&str; 6] = ["ipc", "mnt", "net", "pid", "user", "uts"];

/// The kernel state of all processes, by their pids in the container. Omits host-specific ids and values that change with time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory(pub BTreeMap<u32, ProcessState>);

/// The state of one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessState {
    /// The soft and hard value of each resource limit.
    pub limits: BTreeMap<String, String>,
    /// For each kind of namespace: `host`, `container`, or `nested`.
    pub namespaces: BTreeMap<String, String>,
    /// The process's POSIX timers.
    pub timers: Vec<String>,
    /// The credentials, signal masks and scheduling of each thread, by its id in the container.
    pub threads: BTreeMap<u32, BTreeMap<String, String>>,
    /// The process's open descriptors, by number.
    pub descriptors: BTreeMap<i32, DescriptorState>,
}

/// A failure to apply carried kernel state to a restored process.
#[derive(Debug, thiserror::Error)]
#[error("{what} of process {pid}: {cause}")]
pub struct Error {
    what: String,
    pid: u32,
    cause: io::Error,
}

impl Inventory {
    /// Reads the kernel state of a process tree. Skips processes that exit and descriptors that are closed meanwhile.
    #[must_use]
    pub fn of(tree: &Tree) -> Self {
        let (first, mut sockets) = (tree.pids().next().unwrap_or(0), sockets::Reader::default());
        let mut read = |(pid, process)| {
            let open = descriptors::open_in(pid, process);
            let descriptors = open.filter_map(|one| Some((one.number, one.state(&mut sockets)?))).collect();
            let threads = threads(pid).filter_map(thread).collect();
            let namespaces = NAMESPACES.map(|kind| (kind.to_owned(), namespace(pid, first, kind).to_owned())).into();
            let state = ProcessState { limits: limits(pid)?, namespaces, timers: timers(pid), threads, descriptors };
            Some((inner_pid(pid).ok()?, state))
        };
        Self(tree.processes().filter_map(&mut read).collect())
    }
}

/// The threads of a process, by their ids on this host.
fn threads(pid: u32) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The name and the arguments of a process's program, which may be an applet of BusyBox.
fn program_of(pid: u32) -> Option<(String, Vec<String>)> {
    let (name, line) =
        (fs::read_to_string(format!("/proc/{pid}/comm")).ok()?, fs::read(format!("/proc/{pid}/cmdline")).ok()?);
    let arguments: Vec<String> = String::from_utf8_lossy(&line).split('\0').skip(1).map(str::to_owned).collect();
    let name = if name.trim_end() == "busybox" { arguments.first()? } else { name.trim_end() };
    Some((name.to_owned(), arguments))
}

fn thread(tid: u32) -> Option<(u32, BTreeMap<String, String>)> {
    let status = fs::read(format!("/proc/{tid}/status")).ok()?;
    let lines = STATUS.iter().filter_map(|name| Some(((*name).to_owned(), status_line(&status, &format!("{name}:"))?)));
    Some((inner_pid(tid).ok()?, lines.chain(scheduling::describe(tid)?).collect()))
}

fn namespace(pid: u32, first: u32, kind: &str) -> &'static str {
    let of = |process: &dyn std::fmt::Display| fs::read_link(format!("/proc/{process}/ns/{kind}")).ok();
    match of(&pid) {
        own if own == of(&"self") => "host",
        own if own.is_none() || own == of(&first) => "container",
        _ => "nested",
    }
}

/// Parses `/proc/PID/limits`, whose first column is 26 characters wide.
fn limits(pid: u32) -> Option<BTreeMap<String, String>> {
    let limit = |line: &str| {
        let values: Vec<&str> = line.get(26..)?.split_whitespace().take(2).collect();
        Some((line.get(..26)?.trim().to_owned(), values.join(":")))
    };
    Some(fs::read_to_string(format!("/proc/{pid}/limits")).ok()?.lines().skip(1).filter_map(limit).collect())
}

fn timers(pid: u32) -> Vec<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/timers")).unwrap_or_default();
    // Cut the pid from lines such as `notify: signal/pid.42`, because it differs between hosts.
    let describe = |timer: &str| timer.lines().filter_map(|line| line.split('.').next()).collect::<Vec<_>>().join(", ");
    let mut timers: Vec<String> =
        text.split("\nID: ").map(|timer| describe(timer.trim_start_matches("ID: "))).collect();
    timers.retain(|timer| !timer.is_empty());
    timers.sort();
    timers
}
