//! Admission control: refuses connections by source network before the handshake and by key after it, and restricts
//! clients to the report protocol.

use std::collections::{HashMap, HashSet, VecDeque};
use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr};
use std::task::{Context, Poll, Waker};

use libp2p::core::Endpoint as Side;
use libp2p::core::transport::PortUse;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::{AddressChange, ConnectionClosed, ConnectionEstablished};
use libp2p::swarm::derive_prelude::Either;
use libp2p::swarm::{
    CloseConnection, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent,
    THandlerOutEvent, ToSwarm, dummy,
};
use libp2p::{Multiaddr, PeerId};

use super::metrics::Metrics;
use super::peers::{PeerTable, Standing};
use super::refusal::Refusal;

/// A site has few routers, and changes them rarely.
const SUPPOSED_MAX: usize = 64;

/// Handshakes under way with one network: a quarter of all, and enough for those who share a router's address.
const PENDING_MAX: usize = 32;

/// Connections of one client: one fewer than its report streams, so that a new one has its stream while another closes.
const CLIENT_CONNECTIONS_MAX: usize = 3;

/// A connection was refused.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Denied(pub Refusal);

/// Admits members and clients, nobody else, and closes connections of those who are no longer.
pub struct Admission {
    peers: PeerTable,
    metrics: Metrics,
    /// Incoming connections whose handshake is under way, with the network that each comes from.
    pending: HashMap<ConnectionId, IpAddr>,
    open: HashMap<ConnectionId, (PeerId, Standing)>,
    closing: VecDeque<(PeerId, ConnectionId)>,
    /// Where this site may be reached from outside: what was told to the other behaviours, and what is to be.
    supposed: HashSet<Multiaddr>,
    untold: VecDeque<Multiaddr>,
    waker: Option<Waker>,
}

impl Admission {
    /// Judges by the peer table.
    #[must_use]
    pub fn new(peers: PeerTable, metrics: Metrics) -> Self {
        Self {
            peers,
            metrics,
            pending: HashMap::new(),
            open: HashMap::new(),
            closing: VecDeque::new(),
            supposed: HashSet::new(),
            untold: VecDeque::new(),
            waker: None,
        }
    }

    /// Closes the connections whose peer lost or changed its standing; to be called after the peer table changed.
    pub fn review(&mut self) {
        for (connection, (peer, standing)) in &self.open {
            if self.peers.standing(peer) != Some(*standing) {
                self.closing.push_back((*peer, *connection));
            }
        }
        self.wake();
    }

    /// Tells the other behaviours, once, of an address at which this site may be reached from outside.
    pub fn suppose(&mut self, address: Multiaddr) {
        if self.supposed.len() < SUPPOSED_MAX && self.supposed.insert(address.clone()) {
            self.untold.push_back(address);
            self.wake();
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn judge(&mut self, connection: ConnectionId, peer: PeerId) -> Result<dummy::ConnectionHandler, ConnectionDenied> {
        let Some(standing) = self.peers.standing(&peer) else { return Err(self.refuse(Refusal::Stranger)) };
        // What a peer's connections may do must not differ while handlers are chosen by peer, not by connection.
        if self.open.values().any(|(other, held)| *other == peer && *held != standing) {
            return Err(self.refuse(Refusal::RoleChanging));
        }
        if matches!(standing, Standing::Client(_)) {
            self.make_room(peer);
        }
        self.open.insert(connection, (peer, standing));
        Ok(dummy::ConnectionHandler)
    }

    /// Closes a client's older connections in favour of a new one. The QUIC connection of a process that was killed stays open
    /// until it times out, and must not shut out the next process with that key. The first connection stays, because the swarm's
    /// task ends all of a peer's connections with that one.
    fn make_room(&mut self, peer: PeerId) {
        let mut own: Vec<_> = self.open.iter().filter(|(_, (other, _))| *other == peer).map(|(id, _)| *id).collect();
        own.sort_unstable();
        self.closing.extend(own.into_iter().skip(1).rev().skip(CLIENT_CONNECTIONS_MAX - 2).map(|old| (peer, old)));
        self.wake();
    }

    fn refuse(&self, what: Refusal) -> ConnectionDenied {
        self.metrics.refuse(what);
        ConnectionDenied::new(Denied(what))
    }
}

/// What one host has to itself: an address in IPv4, a /64 in IPv6. A relayed connection comes from neither; only members relay
/// and are relayed.
fn network_of(remote: &Multiaddr) -> Option<IpAddr> {
    match remote.iter().next()? {
        Protocol::Ip4(address) => Some(address.into()),
        Protocol::Ip6(address) => Some(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into()),
        _ => None,
    }
}

impl NetworkBehaviour for Admission {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    fn handle_pending_inbound_connection(
        &mut self,
        connection: ConnectionId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        let Some(network) = network_of(remote) else { return Ok(()) };
        if self.pending.values().filter(|other| **other == network).count() >= PENDING_MAX {
            return Err(self.refuse(Refusal::TooManyConnections));
        }
        self.pending.insert(connection, network);
        Ok(())
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.pending.remove(&connection);
        self.judge(connection, peer)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: Option<PeerId>,
        _: &[Multiaddr],
        _: Side,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        match peer {
            // Not counted: we were the ones to try.
            Some(peer) if self.peers.member(&peer).is_none() => Err(ConnectionDenied::new(Denied(Refusal::Stranger))),
            Some(peer) => Ok(self.peers.addresses(&peer)),
            None => Ok(Vec::new()),
        }
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Side,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.judge(connection, peer)
    }

    fn on_swarm_event(&mut self, event: FromSwarm) {
        match event {
            FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. }) => {
                self.open.remove(&connection_id);
            }
            // The handshake failed, or another behaviour refused the connection.
            FromSwarm::ListenFailure(failure) => {
                self.pending.remove(&failure.connection_id);
                self.open.remove(&failure.connection_id);
            }
            FromSwarm::DialFailure(failure) => {
                self.open.remove(&failure.connection_id);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        if let Some((peer_id, connection)) = self.closing.pop_front() {
            return Poll::Ready(ToSwarm::CloseConnection { peer_id, connection: CloseConnection::One(connection) });
        }
        if let Some(address) = self.untold.pop_front() {
            return Poll::Ready(ToSwarm::NewExternalAddrCandidate(address));
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// A behaviour that exists for members only: on a client's connection its protocols are not even offered.
pub struct MembersOnly<B> {
    /// What members get.
    pub inner: B,
    peers: PeerTable,
    outside: HashSet<ConnectionId>,
}

impl<B> MembersOnly<B> {
    /// Gates `inner` by the peer table.
    pub fn new(inner: B, peers: PeerTable) -> Self {
        Self { inner, peers, outside: HashSet::new() }
    }
}

impl<B: NetworkBehaviour> NetworkBehaviour for MembersOnly<B> {
    type ConnectionHandler = Either<THandler<B>, dummy::ConnectionHandler>;
    type ToSwarm = B::ToSwarm;

    fn handle_pending_inbound_connection(
        &mut self,
        connection: ConnectionId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.inner.handle_pending_inbound_connection(connection, local, remote)
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if self.peers.member(&peer).is_none() {
            self.outside.insert(connection);
            return Ok(Either::Right(dummy::ConnectionHandler));
        }
        self.inner.handle_established_inbound_connection(connection, peer, local, remote).map(Either::Left)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Side,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        self.inner.handle_pending_outbound_connection(connection, peer, addresses, role)
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Side,
        port_use: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if self.peers.member(&peer).is_none() {
            self.outside.insert(connection);
            return Ok(Either::Right(dummy::ConnectionHandler));
        }
        self.inner.handle_established_outbound_connection(connection, peer, address, role, port_use).map(Either::Left)
    }

    fn on_swarm_event(&mut self, event: FromSwarm) {
        match event {
            FromSwarm::ConnectionEstablished(ConnectionEstablished { connection_id, .. })
            | FromSwarm::AddressChange(AddressChange { connection_id, .. })
                if self.outside.contains(&connection_id) => {}
            FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. })
                if self.outside.remove(&connection_id) => {}
            FromSwarm::ListenFailure(failure) => {
                self.outside.remove(&failure.connection_id);
                self.inner.on_swarm_event(event);
            }
            FromSwarm::DialFailure(failure) => {
                self.outside.remove(&failure.connection_id);
                self.inner.on_swarm_event(event);
            }
            _ => self.inner.on_swarm_event(event),
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, connection: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {
            Either::Left(event) => self.inner.on_connection_handler_event(peer, connection, event),
            Either::Right(event) => match event {},
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        self.inner.poll(cx).map(|event| event.map_in(Either::Left))
    }
}

#[cfg(test)]
mod tests {
    use libp2p::swarm::{ListenError, ListenFailure};

    use super::*;

    fn begins(admission: &mut Admission, id: usize, remote: &str) -> bool {
        let remote: Multiaddr = remote.parse().unwrap();
        let id = ConnectionId::new_unchecked(id);
        admission.handle_pending_inbound_connection(id, &Multiaddr::empty(), &remote).is_ok()
    }

    #[test]
    fn a_host_that_ends_no_handshake_shuts_nobody_else_out() {
        let metrics = Metrics::default();
        let mut admission = Admission::new(PeerTable::default(), metrics.clone());
        for id in 0..PENDING_MAX {
            assert!(begins(&mut admission, id, &format!("/ip6/2001:db8::{id:x}/tcp/4101")));
        }
        assert!(!begins(&mut admission, 100, "/ip6/2001:db8::ffff/udp/4101/quic-v1"));
        assert_eq!(metrics.refused(Refusal::TooManyConnections), 1);
        for (id, other) in [(101, "/ip6/2001:db8:0:1::1/tcp/4101"), (102, "/ip4/192.0.2.7/tcp/4101")] {
            assert!(begins(&mut admission, id, other), "{other}");
        }
        let relayed = format!("/p2p/{}", PeerId::random());
        assert!((200..=200 + PENDING_MAX).all(|id| begins(&mut admission, id, &relayed)));
    }

    #[test]
    fn a_handshake_that_ended_or_failed_makes_room_for_another() {
        let mut admission = Admission::new(PeerTable::default(), Metrics::default());
        let (remote, nowhere) = ("/ip4/192.0.2.7/tcp/4101", Multiaddr::empty());
        assert!((0..PENDING_MAX).all(|id| begins(&mut admission, id, remote)));
        let [ended, failed] = [0, 1].map(ConnectionId::new_unchecked);
        let stranger = admission.handle_established_inbound_connection(ended, PeerId::random(), &nowhere, &nowhere);
        assert!(stranger.is_err() && begins(&mut admission, 100, remote) && !begins(&mut admission, 101, remote));
        admission.on_swarm_event(FromSwarm::ListenFailure(ListenFailure {
            local_addr: &nowhere,
            send_back_addr: &nowhere,
            error: &ListenError::Aborted,
            connection_id: failed,
            peer_id: None,
        }));
        assert!(begins(&mut admission, 102, remote) && !begins(&mut admission, 103, remote));
    }
}
