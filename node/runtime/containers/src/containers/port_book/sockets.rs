//! Holds a reserving socket for each port of the book, and tries again for those that a program of the host has.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use godwit_dataplane::Error;
use godwit_dataplane::reservation::PortReservation;

use super::claims::{Claim, Key};
use super::ops::{PortConflict, Reason};

/// The time for which a home or entry port stays closed after a program of the host has had it, so that the program can restart.
const HOST_RESTART: Duration = Duration::from_secs(10);

/// The time that Docker's proxy may take to end. Until then its port stays open, and with it the connections.
const PROXY_EXIT: Duration = Duration::from_secs(10);

enum Socket {
    Bound(PortReservation),
    /// Docker binds the port, for a container of an earlier release. It was last known to at this time.
    Engine(Instant),
    /// The port could not be bound at this time.
    Blocked(PortConflict, Instant),
}

#[derive(Default)]
pub(super) struct Sockets(HashMap<Key, Socket>);

impl Sockets {
    /// Binds the ports of these claims, except those that the engine binds, and closes all others.
    pub fn follow<'a>(&mut self, claims: impl Iterator<Item = (&'a Claim, bool)>, now: Instant) {
        let mut before = std::mem::take(&mut self.0);
        for (claim, is_engine_bound) in claims {
            let earlier = before.remove(&claim.key());
            self.0.insert(claim.key(), if is_engine_bound { Socket::Engine(now) } else { bind(claim, earlier, now) });
        }
    }

    /// Whether no program of the host can have the port.
    pub fn has(&self, port: Key) -> bool {
        matches!(self.0.get(&port), Some(Socket::Bound(_) | Socket::Engine(_)))
    }

    pub fn engine_bound(&self) -> impl Iterator<Item = Key> {
        self.0.iter().filter(|(_, socket)| matches!(socket, Socket::Engine(_))).map(|(port, _)| *port)
    }

    pub fn conflict(&self, port: Key) -> Option<PortConflict> {
        if let Some(Socket::Blocked(conflict, _)) = self.0.get(&port) { Some(conflict.clone()) } else { None }
    }
}

fn bind(claim: &Claim, earlier: Option<Socket>, now: Instant) -> Socket {
    let earlier = match earlier {
        Some(Socket::Bound(held)) if held.is_at(&claim.addresses) => return Socket::Bound(held),
        Some(Socket::Bound(held)) => {
            // It would be in the way of its successor.
            drop(held);
            None
        }
        other => other,
    };
    match (PortReservation::new(claim.port, &claim.addresses), earlier) {
        (Ok(_), Some(Socket::Blocked(PortConflict::HostProgram, at)))
            if claim.reason == Reason::Wanted && now.duration_since(at) < HOST_RESTART =>
        {
            Socket::Blocked(PortConflict::HostProgram, at)
        }
        (Ok(held), _) => Socket::Bound(held),
        (Err(_), Some(Socket::Engine(at))) if now.duration_since(at) < PROXY_EXIT => Socket::Engine(at),
        (Err(error), _) => Socket::Blocked(conflict_of(error), now),
    }
}

pub(super) fn conflict_of(error: Error) -> PortConflict {
    match error {
        Error::PortTaken(_) => PortConflict::HostProgram,
        Error::Unsupported(why) | Error::Network(why) => PortConflict::Failed(why),
        error => PortConflict::Failed(error.to_string()),
    }
}
