//! The overlay's part in handoffs whose `Receipt` is not committed: the packets that travel ahead of the ledger.
//!
//! The source of an early attempt sends copies of its held packets behind its `Yield`. The target keeps them out of its kernel, whose
//! route may still lead back to the source, until it has the container. If the attempt fails they are dropped: the source has them still.

use std::net::{IpAddr, Ipv4Addr};

use godwit_dataplane::tunnel::Packet;
use godwit_protocol::SiteId;

use super::{Header, Places};

/// The most packets that wait for one container, and their bytes: as much as the source holds.
const PACKETS_MAX: usize = 32 * 1024;
const BYTES_MAX: usize = 4 << 20;

/// One container's attempt at a handoff.
#[derive(Debug)]
pub(super) struct Attempt {
    pub source: SiteId,
    pub winner: SiteId,
    ahead: Vec<Packet>,
    bytes: usize,
}

impl Places {
    pub(super) fn attempt(&self, address: IpAddr) -> Option<&Attempt> {
        self.attempts.get(&self.range.to_ipv4(address)?)
    }

    pub(super) fn begin_attempt(&mut self, address: Ipv4Addr, source: SiteId, winner: SiteId) {
        self.attempts.insert(address, Attempt { source, winner, ahead: Vec::new(), bytes: 0 });
    }

    /// Returns the packets that came ahead of a container which is here now.
    pub(super) fn end_attempt(&mut self, address: Ipv4Addr) -> Vec<Packet> {
        let is_here = self.containers.get(&address).is_some_and(|place| place.at == self.me);
        self.attempts.remove(&address).filter(|_| is_here).map(|attempt| attempt.ahead).unwrap_or_default()
    }

    /// Takes a packet that `site` has sent ahead of its container. Returns whether it is one.
    pub(super) fn take_ahead(&mut self, header: Header, site: SiteId, packet: &Packet) -> bool {
        let attempt = self.range.to_ipv4(header.to).and_then(|address| self.attempts.get_mut(&address));
        let Some(attempt) = attempt.filter(|its| (its.source, its.winner) == (site, self.me)) else {
            // Its attempt has ended. The kernel would send it back, and it would come again.
            return self.container(header.to).is_some_and(|place| place.at == site);
        };
        if attempt.ahead.len() < PACKETS_MAX && attempt.bytes + packet.len() <= BYTES_MAX {
            attempt.bytes += packet.len();
            attempt.ahead.push(packet.detached());
        }
        true
    }
}
