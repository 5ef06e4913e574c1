//! Tells the target of an early handoff which TCP connections enter the mesh at this site.
//!
//! A restored socket probes its client, whose answer this site still sends to the source. The source passes it on, and so becomes the
//! connection's return path. That path ends when Docker deletes the source's conntrack entries, or when the source goes away. So this
//! site notes the connections that it tunnels during the attempt, and sends a [notice](super::notice) for each afterwards.

use std::net::Ipv4Addr;
use std::time::Duration;

use godwit_net::Endpoint;
use tokio::time::sleep;

use super::notice::{SOON, tcp_notice};
use super::recent::Recent;
use super::{Header, Packets, Places, TCP};

/// The pause before each round of notices. A segment that is still on its way through the source undoes an earlier round.
const PAUSES: [Duration; 3] = [Duration::ZERO, SOON, Duration::from_secs(1)];

/// Notices share a queue with the containers' packets, so they are sent in bursts of this size, 10 ms apart.
const BURST: usize = 1024;

/// TCP's flags (RFC 9293, section 3.1).
const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;

/// The latest connections to one container, and whether each is open.
#[derive(Debug, Default)]
pub(super) struct Entered(Recent<bool>);

impl Entered {
    fn note(&mut self, header: Header, flags: u8) {
        let was_open = self.0.get(&header).unwrap_or(true);
        self.0.insert(header, flags & (FIN | RST) == 0 && (was_open || flags & SYN != 0));
    }

    /// A closed connection needs no notice, and its ports may be in use through another site already.
    pub fn still_open(self) -> Vec<Header> {
        self.0.into_map().into_iter().filter_map(|(header, is_open)| is_open.then_some(header)).collect()
    }
}

impl Places {
    /// Notes a packet that this site tunnels to a container, if it is a client's segment for the source of another site's attempt.
    pub(super) fn note_entry(&mut self, header: Header, packet: &[u8]) {
        if header.protocol != TCP || header.ports == [0; 2] || self.range.holds(header.from) {
            return;
        }
        let attempt = self.range.to_ipv4(header.to).and_then(|address| self.attempts.get_mut(&address));
        let flags = Header::payload_offset(packet).and_then(|payload| packet.get(payload + 13));
        if let Some((attempt, flags)) = attempt.filter(|its| ![its.source, its.winner].contains(&self.me)).zip(flags) {
            attempt.entered.note(header, *flags);
        }
    }
}

impl Packets {
    /// Makes this site the return path of these connections, at the site that has their container.
    pub(super) async fn announce(self, net: Endpoint, container: Ipv4Addr, connections: Vec<Header>) {
        for pause in PAUSES {
            sleep(pause).await;
            for burst in connections.chunks(BURST) {
                let owner = self.places().containers.get(&container).map(|place| place.at);
                let Some(owner) = owner.filter(|owner| *owner != net.site()) else { return };
                burst.iter().filter_map(|header| tcp_notice(*header)).for_each(|it| drop(net.send_packet(owner, it)));
                sleep(Duration::from_millis(10)).await;
            }
        }
    }
}
