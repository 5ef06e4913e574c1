//! The libp2p behaviours of a site, and its connection limits.

#![expect(unreachable_code, reason = "the derived `NetworkBehaviour` wraps events that cannot occur")]

use libp2p::connection_limits::{self, ConnectionLimits};
use libp2p::swarm::NetworkBehaviour;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::{PeerId, autonat, dcutr, gossipsub, identify, mdns, relay};

use super::pings::Pings;
use crate::admission::{Admission, MembersOnly};
use crate::metrics::Metrics;
use crate::peers::PeerTable;
use crate::reach;
use crate::relay::Relay;

/// Some hundreds of members and as many clients. A client is taken while there are fewer connections, a member always.
const CONNECTIONS_MAX: u32 = 2048;

/// Everything a connection carries.
#[derive(NetworkBehaviour)]
pub(crate) struct Behaviour {
    // In this order each one judges a new connection.
    limits: connection_limits::Behaviour,
    /// For whoever is no member.
    pub(super) room: connection_limits::Behaviour,
    pub(super) admission: Admission,
    ping: Pings,
    mdns: Toggle<mdns::tokio::Behaviour>,
    reports: libp2p_stream::Behaviour,
    pub(crate) mesh: MembersOnly<MeshBehaviour>,
}

/// What only members get.
#[derive(NetworkBehaviour)]
pub(crate) struct MeshBehaviour {
    identify: identify::Behaviour,
    pub(super) gossip: gossipsub::Behaviour,
    pub(super) streams: libp2p_stream::Behaviour,
    pub(super) autonat: autonat::Behaviour,
    pub(crate) relay: Relay,
    relayed: relay::client::Behaviour,
    punch: dcutr::Behaviour,
}

/// The parts of a behaviour that differ from site to site.
pub(crate) struct Parts {
    pub(crate) own: PeerId,
    pub(crate) peers: PeerTable,
    pub(crate) metrics: Metrics,
    pub(crate) identify: identify::Config,
    pub(crate) gossip: gossipsub::Behaviour,
    pub(crate) mdns: Option<mdns::tokio::Behaviour>,
    pub(crate) relayed: relay::client::Behaviour,
    pub(crate) reach: reach::Settings,
}

impl Behaviour {
    pub(crate) fn new(parts: Parts) -> Self {
        let relayed = parts.metrics.relayed.clone();
        Self {
            limits: connection_limits::Behaviour::new(limits()),
            room: room(),
            admission: Admission::new(parts.peers.clone(), parts.metrics),
            ping: Pings::new(),
            mdns: parts.mdns.into(),
            reports: libp2p_stream::Behaviour::new(),
            mesh: MembersOnly::new(
                MeshBehaviour {
                    identify: identify::Behaviour::new(parts.identify),
                    gossip: parts.gossip,
                    streams: libp2p_stream::Behaviour::new(),
                    autonat: autonat::Behaviour::new(parts.own, reach::probing(parts.reach)),
                    relay: Relay::new(parts.own, parts.reach.relayed_bytes_per_second(), relayed),
                    relayed: parts.relayed,
                    punch: dcutr::Behaviour::new(parts.own),
                },
                parts.peers,
            ),
        }
    }

    pub(crate) fn member_streams(&self) -> libp2p_stream::Control {
        self.mesh.inner.streams.new_control()
    }

    pub(crate) fn client_streams(&self) -> libp2p_stream::Control {
        self.reports.new_control()
    }
}

fn limits() -> ConnectionLimits {
    ConnectionLimits::default()
        // Handshakes under way: who floods us with them does not exhaust our memory. One network has a part of them at most, as
        // `Admission` sees to.
        .with_max_pending_incoming(Some(128))
        .with_max_pending_outgoing(Some(128))
        // Both sides may dial at once, directly and through relays, and try whether the other one can be dialled.
        .with_max_established_per_peer(Some(8))
}

fn room() -> connection_limits::Behaviour {
    connection_limits::Behaviour::new(ConnectionLimits::default().with_max_established(Some(CONNECTIONS_MAX)))
}

/// However many clients there are, members find room.
pub(super) fn make_room(room: &mut connection_limits::Behaviour, before: &[PeerId], members: &[PeerId]) {
    before.iter().for_each(|peer| room.remove_peer_id(peer));
    members.iter().for_each(|peer| room.bypass_peer_id(peer));
}

#[cfg(test)]
mod tests {
    use super::*;
    use libp2p::Multiaddr;
    use libp2p::core::ConnectedPoint;
    use libp2p::swarm::ConnectionId;
    use libp2p::swarm::FromSwarm;
    use libp2p::swarm::behaviour::ConnectionEstablished;

    #[test]
    fn a_member_finds_room_at_a_site_that_is_full_of_clients() {
        let (mut room, member, nowhere) = (room(), PeerId::random(), Multiaddr::empty());
        make_room(&mut room, &[], &[member]);
        let endpoint = ConnectedPoint::Listener { local_addr: nowhere.clone(), send_back_addr: nowhere.clone() };
        let mut connects = |id: u32, peer_id: PeerId| {
            let connection_id = ConnectionId::new_unchecked(id as usize);
            let taken = room.handle_established_inbound_connection(connection_id, peer_id, &nowhere, &nowhere).is_ok();
            if taken {
                room.on_swarm_event(FromSwarm::ConnectionEstablished(ConnectionEstablished {
                    peer_id,
                    connection_id,
                    endpoint: &endpoint,
                    failed_addresses: &[],
                    other_established: 0,
                }));
            }
            taken
        };
        assert!((0..CONNECTIONS_MAX).all(|id| connects(id, PeerId::random())));
        assert!(!connects(CONNECTIONS_MAX, PeerId::random()));
        assert!(connects(CONNECTIONS_MAX + 1, member));
    }
}
