//! Names the kernel state that neither CRIU nor a repair can move.

use std::fmt;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use serde::{Deserialize, Serialize};

use super::descriptors::{self, Descriptor, field};
use super::{namespace, sockets};
use crate::criu::{Tree, inner_pid};

/// The anonymous inodes that CRIU dumps.
const ANONYMOUS: [&str; 7] =
    ["[eventfd]", "[eventpoll]", "[fanotify]", "[pidfd]", "[signalfd]", "[timerfd]", "inotify"];

/// The socket protocols that CRIU dumps, as the kernel names them, without `v6`.
const PROTOCOLS: [&str; 10] =
    ["NETLINK", "PACKET", "PING", "RAW", "TCP", "UDP", "UDP-Lite", "UDPLITE", "UNIX", "UNIX-STREAM"];

/// `MQUEUE_MAGIC` of `ipc/mqueue.c`.
const MQUEUE: u64 = 0x1980_0202;

const QUEUES: &str = "unlink it first, or use System V queues or --stateless";

/// One reason why a container cannot move now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    /// The process, by name and id in the container; none if the container as a whole has the object.
    pub process: Option<String>,
    /// The obstacle, as the predicate of a sentence about the process or container, such as "uses io_uring".
    pub object: String,
    /// Advice on how to make the container movable.
    pub remedy: String,
    /// Whether the obstacle is often transient, so that a retry may succeed.
    pub may_pass: bool,
    /// What the obstacle depends on.
    #[serde(default)]
    pub kind: ObstacleKind,
}

/// What an obstacle depends on, for the callers that act on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObstacleKind {
    /// The container alone, so no other target would help.
    #[default]
    Container,
    /// The terms of this move: one of the two sites lacks what would prevent the loss.
    Terms,
    /// The target's verifier, which would refuse the checkpoint. Another target may not verify.
    Verifier,
    /// The container's `before-move` hook, which is expected to remove the obstacle.
    Hook,
}

/// The advice for an obstacle, with the kind of obstacle that it implies. Plain text implies [`ObstacleKind::Container`].
#[derive(Clone, Copy, Debug)]
pub struct Remedy<'a>(pub ObstacleKind, pub &'a str);

impl<'a, T: AsRef<str> + ?Sized> From<&'a T> for Remedy<'a> {
    fn from(advice: &'a T) -> Self {
        Self(ObstacleKind::Container, advice.as_ref())
    }
}

impl Obstacle {
    /// An obstacle in the process with this id on the host.
    #[must_use]
    pub fn of<'a>(pid: u32, object: impl Into<String>, remedy: impl Into<Remedy<'a>>) -> Self {
        let name = fs::read(format!("/proc/{pid}/comm")).unwrap_or_default();
        let process = format!("`{}` (process {})", name.trim_ascii_end().escape_ascii(), inner_pid(pid).unwrap_or(pid));
        Self { process: Some(process), ..Self::of_container(object, remedy) }
    }

    /// An obstacle of the container as a whole.
    #[must_use]
    pub fn of_container<'a>(object: impl Into<String>, remedy: impl Into<Remedy<'a>>) -> Self {
        let Remedy(kind, remedy) = remedy.into();
        let object = object.into().replace(char::is_control, "?");
        Self { process: None, object, remedy: remedy.to_owned(), may_pass: false, kind }
    }

    /// Marks the obstacle as often transient.
    #[must_use]
    pub fn passing(self) -> Self {
        Self { may_pass: true, ..self }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.process.as_deref().unwrap_or("the container"), self.object, self.remedy)
    }
}

impl std::error::Error for Obstacle {}

/// The obstacles in a running container. A deleted file may have up to `ghost_limit` bytes.
#[must_use]
pub fn obstacles(tree: &Tree, ghost_limit: u64) -> Vec<Obstacle> {
    let (first, mut found, mut open_queues) = (tree.pids().next().unwrap_or(0), Vec::new(), Vec::new());
    for (pid, process) in tree.processes() {
        let nested =
            ["ipc", "net", "pid", "user", "uts"].into_iter().find(|kind| namespace(pid, first, kind) == "nested");
        let remedy = "turn off the program's own sandbox, or use --stateless";
        found
            .extend(nested.map(|kind| Obstacle::of(pid, format!("is in a nested {kind} namespace"), remedy).passing()));
        for descriptor in descriptors::open_in(pid, process) {
            if let Some(obstacle) = in_descriptor(&descriptor, ghost_limit) {
                found.push(obstacle);
                open_queues.extend(queue_name(&descriptor).map(str::to_owned));
            }
        }
    }
    let has_own_queues = namespace(first, first, "ipc") != "host";
    for queue in fs::read_dir(format!("/proc/{first}/root/dev/mqueue")).into_iter().flatten().flatten() {
        let name = format!("/{}", queue.file_name().display());
        if has_own_queues && !open_queues.contains(&name) {
            found.push(Obstacle::of_container(format!("has the POSIX message queue {name}"), QUEUES));
        }
    }
    found.dedup();
    found
}

/// Whether a path lies in a directory such as `..2026_12_25_10_00_00.123`, which the kubelet names after the time of its writing.
fn is_projected(path: &str) -> bool {
    let is_time =
        |name: &str| name.len() > 19 && name.bytes().all(|byte| byte.is_ascii_digit() || b"_.".contains(&byte));
    path.split('/').any(|name| name.strip_prefix("..").is_some_and(is_time))
}

/// The name of the POSIX message queue that a descriptor has open, if it has one.
fn queue_name<'d>(descriptor: &'d Descriptor<'_>) -> Option<&'d str> {
    let is_queue = u64::try_from(rustix::fs::statfs(descriptor.path()).ok()?.f_type) == Ok(MQUEUE);
    is_queue.then(|| descriptor.target.trim_start_matches("/dev/mqueue"))
}

fn in_descriptor(descriptor: &Descriptor<'_>, ghost_limit: u64) -> Option<Obstacle> {
    let has = |object: &str, remedy: &str| Obstacle::of(descriptor.pid, object, remedy);
    if let Some(kind) = descriptor.target.strip_prefix("anon_inode:") {
        return match kind {
            // CRIU would restore a semaphore eventfd as a plain counter.
            "[eventfd]" if field(&descriptor.info(), "eventfd-semaphore") == Some("1") => {
                Some(has("has an eventfd in semaphore mode", "deploy it with --stateless"))
            }
            _ if ANONYMOUS.contains(&kind) => None,
            "[io_uring]" => Some(has("uses io_uring", "have it use epoll or threads")),
            // Possibly transient: dirty page tracking briefly creates a userfaultfd in the process.
            "[userfaultfd]" => Some(has("has a userfaultfd", "turn that feature off").passing()),
            _ => Some(has(&format!("has a descriptor of {kind}"), "turn that feature off")),
        };
    }
    if is_projected(&descriptor.target) {
        let object = format!("holds {} open, a file of a ConfigMap or Secret", descriptor.target);
        return Some(has(&object, "have it close the file after reading, or mount the file with subPath").passing());
    }
    if descriptor.is_socket() {
        let mut name = [0; 32];
        let length = rustix::fs::getxattr(descriptor.path(), "system.sockprotoname", &mut name).ok()?;
        let protocol = String::from_utf8_lossy(&name[..length]).into_owned();
        return match protocol.trim_end_matches('\0').trim_end_matches("v6") {
            "MPTCP" => Some(has("uses Multipath TCP", "deploy it again, which turns that off")),
            "TCP" => {
                let length =
                    sockets::get(descriptor.duplicate().ok()?.as_fd(), libc::IPPROTO_TCP, libc::TCP_ULP, &mut name);
                (length.ok()? > 0).then(|| has("uses kernel TLS", "have it encrypt by itself"))
            }
            protocol if PROTOCOLS.contains(&protocol) => None,
            protocol => Some(has(&format!("has a socket of {protocol}"), "have it use TCP, UDP or UNIX sockets")),
        };
    }
    let file = descriptor.metadata().ok().filter(fs::Metadata::is_file)?;
    if let Some(name) = queue_name(descriptor) {
        return Some(has(&format!("has the POSIX message queue {name} open"), QUEUES));
    }
    (file.nlink() == 0 && file.blocks() * 512 > ghost_limit && !descriptor.target.starts_with("/memfd:")).then(|| {
        let object = format!("keeps {} open, which has more than {} MiB", descriptor.target, ghost_limit >> 20);
        has(&object, "have it close the file")
    })
}
