//! Tracks which connections are in use, so that a site of a large mesh can close the others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use libp2p::PeerId;
use parking_lot::Mutex;

/// For how long a connection counts as used after a message, a packet or a new stream.
const LINGER: Duration = Duration::from_secs(30);

/// The use of each member's connection. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage(Arc<Mutex<HashMap<PeerId, Use>>>);

#[derive(Debug, Default)]
struct Use {
    last: Option<Instant>,
    /// The open streams of each [`Purpose`].
    streams: [usize; 2],
    /// This site is closing the connection, and accepts no more streams on it.
    is_closing: bool,
}

/// The reason why a peer's stream keeps its connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// This site serves a transfer, a command or the like. The peer cannot tell that its stream is still open, so this site says so.
    Work,
    /// The peer says that it needs the connection.
    Keep,
}

/// Counts a stream until it is dropped.
pub(crate) struct Counted(Usage, PeerId, Purpose);

impl Use {
    fn is_needed_here(&self) -> bool {
        self.streams[Purpose::Work as usize] > 0 || self.last.is_some_and(|last| last.elapsed() < scaled(LINGER))
    }

    const fn is_needed_there(&self) -> bool {
        self.streams[Purpose::Keep as usize] > 0
    }
}

impl Usage {
    // Its critical sections cannot panic half way.
    pub fn note(&self, peer: PeerId) {
        self.0.lock().entry(peer).or_default().last = Some(Instant::now());
    }

    /// None if the connection is being closed.
    pub fn count(&self, peer: PeerId, purpose: Purpose) -> Option<Counted> {
        let mut all = self.0.lock();
        let its = Some(all.entry(peer).or_default()).filter(|its| !its.is_closing)?;
        its.streams[purpose as usize] += 1;
        Some(Counted(self.clone(), peer, purpose))
    }

    /// Marks a connection as closing, unless an end has just begun to need it. Returns whether it did.
    pub fn begin_closing(&self, peer: PeerId) -> bool {
        let mut all = self.0.lock();
        let its = all.entry(peer).or_default();
        its.is_closing |= !its.is_needed_here() && !its.is_needed_there();
        its.is_closing
    }

    pub fn is_closing(&self, peer: &PeerId) -> bool {
        self.0.lock().get(peer).is_some_and(|its| its.is_closing)
    }

    /// A peer's last connection has ended.
    pub fn closed(&self, peer: &PeerId) {
        self.0.lock().get_mut(peer).into_iter().for_each(|its| its.is_closing = false);
    }

    /// Whether this site uses a connection, and whether its peer needs it.
    pub fn of(&self, peer: &PeerId) -> (bool, bool) {
        self.0.lock().get(peer).map_or((false, false), |its| (its.is_needed_here(), its.is_needed_there()))
    }

    pub fn forget_unused(&self) {
        self.0.lock().retain(|_, its| its.is_needed_here() || its.is_needed_there() || its.is_closing);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        if let Some(its) = self.0.0.lock().get_mut(&self.1) {
            its.streams[self.2 as usize] -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_not_closed_under_a_stream_and_takes_none_while_it_closes() {
        let (usage, peer) = (Usage::default(), PeerId::random());
        let stream = usage.count(peer, Purpose::Work);
        assert!(stream.is_some() && !usage.begin_closing(peer));
        drop(stream);
        assert!(usage.begin_closing(peer));
        usage.forget_unused();
        assert!(usage.count(peer, Purpose::Work).is_none());
        usage.closed(&peer);
        assert!(usage.count(peer, Purpose::Work).is_some());
    }
}
