//! Pings the connections that have no other sign of life: those over TCP, and those through relays. QUIC has its own keep-alives,
//! and measures its round trip itself.

use std::task::{Context, Poll};
use std::time::Duration;

use godwit_os::deadline::scaled;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, ping};

use crate::quic::socket_address;

/// A TCP connection is dead when two pings in a row have no answer. Behind a checkpoint on a slow link one takes seconds.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);
const QUIC_INTERVAL: Duration = Duration::from_secs(3600);
const ANSWER_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Pings {
    /// Reports the results of all connections.
    often: ping::Behaviour,
    /// Makes the handlers of QUIC connections, which must still answer pings.
    rarely: ping::Behaviour,
}

impl Pings {
    pub fn new() -> Self {
        let every = |interval| ping::Config::new().with_interval(interval).with_timeout(scaled(ANSWER_MAX));
        Self { often: ping::Behaviour::new(every(INTERVAL)), rarely: ping::Behaviour::new(every(QUIC_INTERVAL)) }
    }

    fn of(&mut self, address: &Multiaddr) -> &mut ping::Behaviour {
        if socket_address(address).is_some() { &mut self.rarely } else { &mut self.often }
    }
}

impl NetworkBehaviour for Pings {
    type ConnectionHandler = THandler<ping::Behaviour>;
    type ToSwarm = ping::Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.of(local).handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        remote: &Multiaddr,
        role: Endpoint,
        port_use: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.of(remote).handle_established_outbound_connection(id, peer, remote, role, port_use)
    }

    fn on_swarm_event(&mut self, _: FromSwarm<'_>) {}

    fn on_connection_handler_event(&mut self, peer: PeerId, id: ConnectionId, result: THandlerOutEvent<Self>) {
        self.often.on_connection_handler_event(peer, id, result);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<ping::Event, THandlerInEvent<Self>>> {
        self.often.poll(cx)
    }
}
