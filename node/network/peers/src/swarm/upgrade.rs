//! Takes a member from TCP to QUIC, which is faster and keeps containers' packets from waiting behind a transfer.
//!
//! TCP wins a dial if the member begins to listen during QUIC's head start, or if QUIC's first datagram is lost. The site then goes on
//! dialling QUIC. Once that connects, the TCP connection gets no new streams. It stays open, so nothing that runs on it is cut.

use std::time::Instant;

use libp2p::core::ConnectedPoint;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::{ConnectionClosed, ConnectionEstablished};
use libp2p::swarm::{FromSwarm, NetworkBehaviour};
use libp2p::{Multiaddr, PeerId};

use super::connections::Connection;
use super::{Target, Task};

pub(super) fn is_quic(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::QuicV1)
}

impl Task {
    /// Decides which of a member's direct connections get new streams, and whether the member is dialled over QUIC.
    pub(super) fn prefer_quic(&mut self, peer_id: PeerId) {
        let connections = self.state.peers.get_mut(&peer_id).into_iter().flat_map(|peer| &mut peer.connections);
        let direct = connections.filter(|(_, connection)| connection.is_identified_direct());
        let (quic, tcp): (Vec<_>, Vec<(_, &mut Connection)>) =
            direct.partition(|(_, connection)| is_quic(&connection.remote));
        let has_quic = !quic.is_empty();
        if has_quic || tcp.is_empty() {
            self.state.redial.forget(&Target::Quic(peer_id));
        } else {
            self.state.redial.want(|_| true, [Target::Quic(peer_id)], Instant::now());
        }
        for (&connection_id, connection) in tcp {
            if std::mem::replace(&mut connection.is_spare, has_quic) == has_quic {
                continue;
            }
            // libp2p-stream opens a stream on any one of the connections that it has been told of.
            let send_back_addr = connection.remote.clone();
            let endpoint = &ConnectedPoint::Listener { local_addr: Multiaddr::empty(), send_back_addr };
            let streams = &mut self.swarm.behaviour_mut().mesh.inner.streams;
            if has_quic {
                let closed =
                    ConnectionClosed { peer_id, connection_id, endpoint, cause: None, remaining_established: 1 };
                streams.on_swarm_event(FromSwarm::ConnectionClosed(closed));
                if let Some(link) = self.peers.member(&peer_id).and_then(|site| self.links.packets(site).ok()) {
                    link.reopen();
                }
            } else {
                let failed_addresses = &[];
                let open =
                    ConnectionEstablished { peer_id, connection_id, endpoint, failed_addresses, other_established: 0 };
                streams.on_swarm_event(FromSwarm::ConnectionEstablished(open));
            }
        }
    }
}
