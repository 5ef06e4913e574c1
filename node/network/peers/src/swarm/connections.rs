//! Tracks each peer's connections, direct and relayed, from establishment through identify to close, and detects restarts.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Instant;

use libp2p::core::ConnectedPoint;
use libp2p::core::transport::PortUse;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::ConnectionEstablished;
use libp2p::swarm::{ConnectionId, FromSwarm, NetworkBehaviour};
use libp2p::{Multiaddr, PeerId, identify, relay};
use tracing::warn;

use super::upgrade::is_quic;
use super::{Target, Task, jitter};
use crate::NetEvent;
use crate::addresses::ip_of;
use crate::peers::Way;
use crate::refusal::Refusal;
use crate::twins::INCARNATION_MAX;

/// A connected peer, from its first connection to its last.
#[derive(Default)]
pub(super) struct Peer {
    pub(super) connections: HashMap<ConnectionId, Connection>,
    /// The incarnation that was announced as connected.
    pub(super) announced: Option<String>,
    /// Whether it offers to relay for others.
    pub(super) relays: bool,
    /// Whether its connections are being closed because its process was restarted.
    has_restarted: bool,
}

pub(super) struct Connection {
    /// Where it leads to.
    pub(super) remote: Multiaddr,
    /// Who relays it; none if it is direct.
    pub(super) relay: Option<PeerId>,
    /// When it was established.
    pub(super) since: Instant,
    /// The address at which the peer sees this site on it, if it is direct.
    observed: Option<IpAddr>,
    /// Whether it gets no new streams, because it is over TCP and the peer has one over QUIC.
    pub(super) is_spare: bool,
}

impl Connection {
    pub(super) fn is_identified_direct(&self) -> bool {
        self.observed.is_some()
    }
}

impl Peer {
    pub(super) fn direct(&self) -> Option<&Connection> {
        self.connections.values().find(|connection| connection.relay.is_none())
    }

    pub(super) fn sees_us_at(&self) -> impl Iterator<Item = IpAddr> {
        self.connections.values().filter_map(|connection| connection.observed)
    }

    fn way(&self) -> Option<Way> {
        let relay = self.connections.values().find_map(|connection| connection.relay);
        if self.direct().is_some() { Some(Way::Direct) } else { relay.map(Way::Relayed) }
    }
}

impl Task {
    pub(super) fn established(&mut self, peer: PeerId, id: ConnectionId, endpoint: &ConnectedPoint) {
        if matches!(endpoint, ConnectedPoint::Dialer { port_use: PortUse::New, .. }) {
            // AutoNAT's: it has shown the peer that it can be dialled, and is of no other use.
            self.swarm.close_connection(id);
            return;
        }
        let remote = endpoint.get_remote_address().clone();
        if let Some(Target::Seed(seed)) = self.state.dialling.remove(&id) {
            // From now on the peer is dialled by name.
            self.state.redial.forget(&Target::Seed(seed));
            self.peers.learn(peer, remote.clone());
        }
        let relay = self.relay_of(endpoint);
        if relay.is_none() {
            self.state.redial.established(&Target::Member(peer));
        }
        self.state.redial.established(&Target::Relayed(peer));
        self.state
            .peers
            .entry(peer)
            .or_default()
            .connections
            .insert(id, Connection { remote, relay, since: Instant::now(), observed: None, is_spare: false });
        self.peers.set_linked(peer, true);
    }

    fn relay_of(&self, endpoint: &ConnectedPoint) -> Option<PeerId> {
        let (ConnectedPoint::Dialer { address, .. } | ConnectedPoint::Listener { local_addr: address, .. }) = endpoint;
        let parts: Vec<Protocol<'_>> = address.iter().collect();
        let circuit = parts.iter().position(|part| *part == Protocol::P2pCircuit)?;
        if let Some(Protocol::P2p(relay)) = parts[..circuit].last() {
            return Some(*relay);
        }
        // A relay that dialled this site is known by its connection. If that is gone, this one ends too.
        let relay: Multiaddr = parts[..circuit].iter().cloned().collect();
        let leads = |peer: &Peer| peer.connections.values().any(|connection| connection.remote == relay);
        Some(self.state.peers.iter().find(|(_, peer)| leads(peer)).map_or(self.own, |(id, _)| *id))
    }

    /// A peer is announced when it has said which mesh it is of. If it says that it is another incarnation than before,
    /// its process was restarted: connections of the old one are dead, whatever the transport believes, and the new one has not
    /// been greeted. All of them end, and the next is the first again. If the old one connects again, it is no restart: see `rivals.rs`.
    pub(super) fn identified(&mut self, peer: PeerId, connection: ConnectionId, info: &identify::Info) {
        let Some(site) = self.peers.member(&peer) else { return };
        if info.protocol_version != self.protocol_version {
            warn!(net.peer = %site, net.mesh = %info.protocol_version.escape_debug(), "disconnecting a peer of another mesh");
            self.refused(Some(peer), Refusal::WrongMesh);
            self.metrics.refuse(Refusal::WrongMesh);
            // An error says that it is gone already.
            let _ = self.swarm.disconnect_peer_id(peer);
            return;
        }
        self.suppose(&info.observed_addr);
        let incarnation: String = info.agent_version.chars().take(INCARNATION_MAX).collect();
        if !self.accepts_instance(site, peer, connection, &incarnation) {
            return;
        }
        let Some(state) = self.state.peers.get_mut(&peer) else { return };
        let Some(slot) = state.connections.get_mut(&connection) else { return };
        if slot.relay.is_none() {
            slot.observed = ip_of(&info.observed_addr);
            state.relays = info.protocols.contains(&relay::HOP_PROTOCOL_NAME);
            self.state.redial.connected(&Target::Member(peer));
            // Both ends have this one now; what ran through a relay begins anew on it.
            for (slower, _) in state.connections.iter().filter(|(_, connection)| connection.relay.is_some()) {
                self.swarm.close_connection(*slower);
            }
        }
        self.quic.widen(&peer);
        self.prefer_quic(peer);
        self.links.audience.note_support(site, info.protocols.contains(&self.links.news_name()));
        let Some(state) = self.state.peers.get_mut(&peer) else { return };
        match &state.announced {
            Some(before) if *before == incarnation => return self.note_way(&peer),
            Some(_) => {
                state.has_restarted = true;
                // An error says that it is gone already.
                let _ = self.swarm.disconnect_peer_id(peer);
                return;
            }
            None => state.announced = Some(incarnation),
        }
        self.metrics.peers.inc();
        self.links.audience.note_doubt();
        self.state.redial.connected(&Target::Relayed(peer));
        self.note_way(&peer);
        self.state.bounded.connected(&peer);
        self.tell(NetEvent::Connected(site));
        self.survey_if_alone();
    }

    /// A router that keeps ports keeps them for UDP and TCP alike, but a peer sees only the one that its connection uses. Two
    /// sites pass their routers only if both try the same transport.
    fn suppose(&mut self, observed: &Multiaddr) {
        let relayed = |address: &Multiaddr| address.iter().any(|part| part == Protocol::P2pCircuit);
        if relayed(observed) {
            return;
        }
        let own: Vec<Multiaddr> = self.swarm.listeners().filter(|own| !relayed(own)).cloned().collect();
        for own in own {
            let outside = match (own.iter().next(), observed.iter().next()) {
                (Some(Protocol::Ip4(_)), Some(Protocol::Ip4(ip))) => own.replace(0, |_| Some(Protocol::Ip4(ip))),
                (Some(Protocol::Ip6(_)), Some(Protocol::Ip6(ip))) => own.replace(0, |_| Some(Protocol::Ip6(ip))),
                _ => None,
            };
            if let Some(outside) = outside {
                self.swarm.behaviour_mut().admission.suppose(outside);
            }
        }
    }

    /// Tells the others how a member is connected.
    fn note_way(&self, peer: &PeerId) {
        let announced = self.state.peers.get(peer).filter(|state| state.announced.is_some());
        self.peers.set_way(peer, announced.and_then(Peer::way));
    }

    /// Has gossip send this site's subscriptions again. It sends them once, on a peer's first connection, and that may be the one
    /// that the peer drops at once, because it dials QUIC and TCP together.
    fn repeat_subscriptions(&mut self, peer_id: PeerId, connection_id: ConnectionId, remote: Multiaddr) {
        let endpoint = &ConnectedPoint::Listener { local_addr: Multiaddr::empty(), send_back_addr: remote };
        let as_first =
            ConnectionEstablished { peer_id, connection_id, endpoint, failed_addresses: &[], other_established: 0 };
        self.swarm.behaviour_mut().mesh.inner.gossip.on_swarm_event(FromSwarm::ConnectionEstablished(as_first));
    }

    pub(super) fn closed(&mut self, peer: PeerId, id: ConnectionId) {
        let Some(connection) = self.state.peers.get_mut(&peer).and_then(|state| state.connections.remove(&id)) else {
            return;
        };
        let now = Instant::now();
        self.prefer_quic(peer);
        if is_quic(&connection.remote) {
            self.state.redial.failed(&Target::Quic(peer), now, jitter());
        }
        let Some(state) = self.state.peers.get(&peer) else { return };
        if connection.relay.is_none() && state.direct().is_none() {
            self.state.redial.failed(&Target::Member(peer), now, jitter());
        }
        if let Some((other, Connection { remote, .. })) = state.connections.iter().next() {
            let (other, remote) = (*other, remote.clone());
            self.repeat_subscriptions(peer, other, remote);
            self.note_way(&peer);
            return;
        }
        let has_restarted = state.has_restarted;
        self.state.redial.failed(&Target::Relayed(peer), now, jitter());
        if has_restarted {
            // Its new process listens already, and containers' packets wait for it.
            self.state.redial.hurry(&Target::Member(peer), now);
        }
        self.peers.usage().closed(&peer);
        self.peers.set_linked(peer, false);
        let announced = self.state.peers.remove(&peer).is_some_and(|state| state.announced.is_some());
        if announced {
            self.metrics.peers.dec();
            self.links.audience.note_doubt();
            self.note_way(&peer);
            if let Ok(site) = crate::identity::site_of(&peer) {
                self.tell(NetEvent::Disconnected(site));
            }
        }
    }
}
