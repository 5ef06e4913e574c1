//! Carries the TCP connections that have no descriptor, and the pending errors of sockets. CRIU sees neither.
//!
//! The kernel gives this state up only destructively, so the source rebuilds at once whatever it has read, by the same code as the
//! target. An aborted move then has nothing to undo.
//!
//! Invariant: every socket is made in the container's network namespace, and forged packets go only to its own addresses.

mod accept_queue;
mod diag;
mod errors;
mod orphans;
mod repair;
mod wire;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::{io, thread};

use nix::sched::{CloneFlags, setns};
use prost::Message;

use super::{Error, Obstacle, descriptors};
use crate::criu::{Tree, inner_pid};
use accept_queue::Listener;
use diag::Listed;
use errors::PendingError;
pub(super) use errors::is_queued as has_queued_errors;
use wire::{Flow, Wire};

/// Each connection adds about 0.2 ms to the downtime. A full accept queue of the default `somaxconn` fits twice.
const CONNECTIONS_MAX: usize = 8192;

/// Bytes of queued data. They travel during the downtime.
const DATA_MAX: u64 = 64 << 20;

/// The connections and errors that cannot move.
#[derive(Default)]
struct Losses(Vec<Obstacle>);

impl Losses {
    /// Names state that is untouched, and may be gone by the next attempt.
    fn left(&mut self, what: String) {
        self.0.push(Obstacle::of_container(what, "try again, or use `migrate --force`").passing());
    }

    /// Names state that reading may have destroyed. This ends the attempt, because the next dump would hide the loss.
    fn damaged(&mut self, what: String) {
        self.0.push(Obstacle::of_container(what, "that may be lost at the source too; migrate it again"));
    }
}

/// A container's TCP connections without a descriptor, and its sockets' pending errors.
#[derive(Clone, PartialEq, Message)]
pub struct Connections {
    #[prost(message, repeated, tag = "1")]
    orphans: Vec<Connection>,
    /// In the order of their accept queues, and then the open handshakes.
    #[prost(message, repeated, tag = "2")]
    unaccepted: Vec<Connection>,
    #[prost(message, repeated, tag = "3")]
    errors: Vec<PendingError>,
}

/// One end of a connection. The sequence variables are those of RFC 9293.
#[derive(Clone, PartialEq, Message)]
struct Connection {
    #[prost(string, tag = "1")]
    local: String,
    #[prost(string, tag = "2")]
    peer: String,
    #[prost(uint32, tag = "3")]
    snd_una: u32,
    /// The sequence number of the first unread byte, or of the peer's FIN.
    #[prost(uint32, tag = "4")]
    unread: u32,
    #[prost(message, required, tag = "5")]
    parameters: diag::Parameters,
    /// The send queue of an orphan, or the receive queue of a connection that is not accepted.
    #[prost(bytes, tag = "6")]
    data: Vec<u8>,
    /// `SND.NXT - SND.UNA`.
    #[prost(uint32, tag = "7")]
    in_flight: u32,
    #[prost(uint32, optional, tag = "8")]
    timestamp: Option<u32>,
    #[prost(bool, tag = "9")]
    has_peer_fin: bool,
    #[prost(bool, tag = "10")]
    is_reset: bool,
    /// Whether the handshake is open, or `TCP_DEFER_ACCEPT` waits for data.
    #[prost(bool, tag = "11")]
    is_request: bool,
}

/// An IP socket of a task.
struct TaskSocket {
    /// The process's id in the container, and the descriptor's number.
    place: (u32, i32),
    socket: OwnedFd,
}

/// The state that [`Connections`] would carry, found without changing it.
pub struct ConnectionSurvey {
    pid: u32,
    listeners: Vec<Listener>,
    unaccepted: Vec<Listed>,
    orphans: Vec<Listed>,
    failed: Vec<TaskSocket>,
}

impl ConnectionSurvey {
    /// Surveys a frozen container.
    ///
    /// # Errors
    /// If its sockets cannot be listed.
    pub fn of(tree: &Tree) -> Result<Self, Obstacle> {
        let pid = tree.pids().next().unwrap_or(0);
        let survey = inside(pid, || {
            let (listeners, failed) = sockets(tree, |one| errors::is_pending(&one.socket))?;
            let (orphans, mut unaccepted): (Vec<_>, Vec<_>) = diag::list()?.into_iter().partition(Listed::is_orphan);
            unaccepted.retain(|one| listeners.iter().any(|listener| listener.serves(one.flow)));
            Ok(Self { pid, listeners, unaccepted, orphans, failed })
        });
        survey
            .map_err(|error| Obstacle::of_container(format!("has unreadable sockets: {error}"), "try again").passing())
    }

    /// Whether there is nothing to carry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.orphans.is_empty() && self.has_only_closed()
    }

    /// Whether there is nothing to carry but closed connections, which belong to the network namespace and not to the tasks.
    #[must_use]
    pub fn has_only_closed(&self) -> bool {
        self.unaccepted.is_empty() && self.failed.is_empty() && self.waiting().next().is_none()
    }

    fn waiting(&self) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().filter(|listener| listener.queue().is_ok_and(|(length, _)| length > 0))
    }

    /// Reads and rebuilds the state, and names the part that cannot move. No packet may enter or leave the container meanwhile,
    /// and connections are lost if this process is killed.
    #[must_use]
    pub fn take(self) -> (Connections, Vec<Obstacle>) {
        let (mut taken, mut losses) = (Connections::default(), Losses::default());
        let all = || self.orphans.iter().chain(&self.unaccepted);
        let (count, bytes) = (all().count(), all().map(Listed::bytes).sum::<u64>());
        let read = || {
            let wire = Wire::open()?;
            taken.errors = errors::take(&wire, &self.failed, &mut losses);
            let closed = orphans::take(&wire, &self.orphans, &mut losses).map(|orphans| taken.orphans = orphans);
            taken.unaccepted = accept_queue::take(&wire, self.listeners, &self.unaccepted, &mut losses)?;
            closed
        };
        if count > CONNECTIONS_MAX || bytes > DATA_MAX {
            losses.left(format!("has {count} closed or unaccepted connections with {bytes} bytes"));
        } else if let Err(error) = inside(self.pid, read) {
            losses.damaged(format!("has closed or unaccepted connections that cannot be read: {error}"));
        }
        (taken, losses.0)
    }
}

impl Connections {
    /// Bytes of the longest encoding.
    pub const BYTES_MAX: u64 = DATA_MAX + (8 << 20);

    /// The encoding that [`Self::apply`] reads.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Rebuilds the encoded state in a restored container that has not run yet. Idempotent.
    ///
    /// # Errors
    /// If any part cannot be rebuilt. The tasks must not run then.
    pub fn apply(encoded: &[u8], tree: &Tree) -> Result<(), Error> {
        let rebuilt = inside(tree.pids().next().unwrap_or(0), || {
            let Self { mut orphans, mut unaccepted, errors } = Self::decode_bounded(encoded)?;
            let (listeners, failed) = sockets(tree, |one| errors.iter().any(|error| error.place() == one.place))?;
            let (wire, present) = (Wire::open()?, diag::by_flow()?);
            // An earlier call may have been interrupted.
            let expected = unaccepted.clone();
            for list in [&mut orphans, &mut unaccepted] {
                list.retain(|one| !one.flow().is_ok_and(|flow| present.contains_key(&flow)));
            }
            errors::rebuild(&wire, &failed, &errors)?;
            orphans.iter().try_for_each(|orphan| orphans::rebuild(&wire, orphan))?;
            unaccepted.iter().try_for_each(|one| accept_queue::rebuild(&wire, &listeners, one))?;
            let refused = |flow: Flow| Err(io::Error::other(format!("the listener did not take {} back", flow.peer)));
            accept_queue::missing(&expected)?.pop_first().map_or(Ok(()), refused)
        });
        rebuilt.map_err(|cause| Error { what: "rebuild the connections".to_owned(), pid: 1, cause })
    }

    /// Decodes one record at a time, because an empty one takes two bytes here and 150 in memory.
    fn decode_bounded(mut encoded: &[u8]) -> io::Result<Self> {
        let mut all = Self::default();
        for _ in 0..=4 * CONNECTIONS_MAX {
            let Some((_key, mut rest)) = encoded.split_first() else { return Ok(all) };
            let length = prost::decode_length_delimiter(&mut rest)?;
            let rest = rest.get(length..).ok_or(io::ErrorKind::UnexpectedEof)?;
            all.merge(&encoded[..encoded.len() - rest.len()])?;
            encoded = rest;
        }
        Err(io::Error::other("they are too many"))
    }
}

impl Connection {
    fn of(flow: Flow) -> Self {
        Self { local: flow.local.to_string(), peer: flow.peer.to_string(), ..Self::default() }
    }

    fn flow(&self) -> io::Result<Flow> {
        let parse = |text: &str| text.parse::<SocketAddr>().map_err(io::Error::other);
        Ok(Flow::new(parse(&self.local)?, parse(&self.peer)?))
    }
}

impl TaskSocket {
    fn describe_error(&self) -> String {
        format!("has an unread error on socket {} of process {}", self.place.1, self.place.0)
    }
}

/// The tasks' TCP listeners, and those of their other TCP and UDP sockets that are wanted.
fn sockets(tree: &Tree, is_wanted: impl Fn(&TaskSocket) -> bool) -> io::Result<(Vec<Listener>, Vec<TaskSocket>)> {
    let (mut listeners, mut others, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (pid, process) in tree.processes() {
        let Ok(inner) = inner_pid(pid) else { continue };
        for one in descriptors::open_in(pid, process).filter(descriptors::Descriptor::is_socket) {
            let found = TaskSocket { place: (inner, one.number), socket: one.duplicate()? };
            let option = |name| repair::number(&found.socket, libc::SOL_SOCKET, name).map(u32::cast_signed);
            let listens = option(libc::SO_ACCEPTCONN).is_ok_and(|listens| listens != 0);
            let is_relevant = (listens || is_wanted(&found))
                && [libc::AF_INET, libc::AF_INET6].contains(&option(libc::SO_DOMAIN)?)
                && [libc::IPPROTO_TCP, libc::IPPROTO_UDP].contains(&option(libc::SO_PROTOCOL)?);
            match is_relevant && seen.insert(one.target) {
                true if listens => listeners.push(Listener::new(found.socket)?),
                true => others.push(found),
                false => {}
            }
        }
    }
    Ok((listeners, others))
}

/// Runs `work` on a thread in a process's network namespace.
pub(super) fn inside<T: Send>(pid: u32, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    let entered = || setns(namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from).and_then(|()| work());
    thread::scope(|scope| scope.spawn(entered).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_or_endless_list_is_refused() {
        let of = |count| Connections { orphans: vec![Connection::default(); count], ..Connections::default() };
        let three = of(3).to_bytes();
        assert_eq!(Connections::decode_bounded(&three).unwrap(), of(3));
        assert!(Connections::decode_bounded(&three[..three.len() - 1]).is_err());
        assert!(Connections::decode_bounded(&of(5 * CONNECTIONS_MAX).to_bytes()).is_err());
    }
}
