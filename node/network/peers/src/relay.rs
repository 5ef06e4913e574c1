//! Limits this site's service as a relay: reservations, circuits, and the total bandwidth of all circuits.
//!
//! libp2p's relay has no bandwidth limit. It copies between streams inside its handler's `poll`, so the handler is
//! polled with a thread-local byte allowance, which the connection's streams ([`Metered`]) enforce. Other protocols on
//! the same connections are not limited.

use std::cell::Cell;
use std::io;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::Endpoint as Side;
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent, SubstreamBox};
use libp2p::core::transport::PortUse;
use libp2p::swarm::handler::ConnectionEvent;
use libp2p::swarm::{
    ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm, NetworkBehaviour,
    SubstreamProtocol, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, relay};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::time::Sleep;

/// A relay serves as many hidden sites as a mesh has in its region.
const RESERVATIONS_MAX: usize = 128;
/// A hidden site reaches as many others through one relay: each pair whose routers let nothing through needs a circuit.
const CIRCUITS_PER_SITE_MAX: usize = 64;
/// And all of them.
const CIRCUITS_MAX: usize = 512;
/// Requests that one member may make at once; one more becomes due each second.
const REQUESTS: NonZeroU32 = NonZeroU32::new(120).expect("not zero");
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// Circuits carry consensus and checkpoints: they last as long as their two ends want.
const CIRCUIT_LASTS: Duration = Duration::from_secs(365 * 24 * 3600);

/// So much of a second may be used at once: short enough for votes to pass between the pieces of a checkpoint.
const BURST: Duration = Duration::from_millis(20);
/// How long relaying rests when that is used up.
const REST: Duration = Duration::from_millis(5);

fn config() -> relay::Config {
    let config = relay::Config {
        max_reservations: RESERVATIONS_MAX,
        max_reservations_per_peer: 2,
        reservation_duration: Duration::from_secs(3600),
        reservation_rate_limiters: Vec::new(),
        max_circuits: CIRCUITS_MAX,
        max_circuits_per_peer: CIRCUITS_PER_SITE_MAX,
        max_circuit_duration: CIRCUIT_LASTS,
        // No limit of its own.
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: Vec::new(),
    };
    // By member, not by address: several may sit behind one router.
    config.reservation_rate_per_peer(REQUESTS, REQUEST_INTERVAL).circuit_src_per_peer(REQUESTS, REQUEST_INTERVAL)
}

/// What may still be relayed now, by all connections together.
#[derive(Debug)]
struct Budget {
    bytes_per_second: u64,
    relayed: Counter,
    left: Mutex<(u64, Instant)>,
}

impl Budget {
    fn new(bytes_per_second: u64, relayed: Counter, now: Instant) -> Self {
        Self { bytes_per_second, relayed, left: Mutex::new((0, now)) }
    }

    fn over(&self, time: Duration) -> u64 {
        u64::try_from(u128::from(self.bytes_per_second) * time.as_nanos() / 1_000_000_000).unwrap_or(u64::MAX)
    }

    /// Takes all that is there.
    fn take(&self, now: Instant) -> u64 {
        let (left, at) = &mut *self.left.lock();
        let due = self.over(now.saturating_duration_since(*at).min(BURST));
        // Moments in which nothing becomes due add up.
        if due > 0 {
            *at = now;
        }
        std::mem::take(left).saturating_add(due).min(self.over(BURST))
    }

    /// Gives back what was not used.
    fn give_back(&self, bytes: u64) {
        self.left.lock().0 += bytes;
    }
}

thread_local! {
    /// What streams may read on this thread while it polls a relay; otherwise there is no limit.
    static ALLOWANCE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// libp2p's relay, within bounds.
pub(super) struct Relay {
    inner: relay::Behaviour,
    budget: Arc<Budget>,
}

impl Relay {
    /// `relayed` counts the bytes.
    pub(super) fn new(own: PeerId, bytes_per_second: u64, relayed: Counter) -> Self {
        let budget = Arc::new(Budget::new(bytes_per_second, relayed, Instant::now()));
        Self { inner: relay::Behaviour::new(own, config()), budget }
    }

    /// Offers to relay, or no longer.
    pub(super) fn offer(&mut self, offered: bool) {
        self.inner.set_status(Some(if offered { relay::Status::Enable } else { relay::Status::Disable }));
    }

    fn bound<H>(&self, inner: H) -> Bounded<H> {
        Bounded { inner, budget: Arc::clone(&self.budget), rest: None }
    }
}

impl NetworkBehaviour for Relay {
    type ConnectionHandler = Bounded<THandler<relay::Behaviour>>;
    type ToSwarm = relay::Event;

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let handler = self.inner.handle_established_inbound_connection(connection, peer, local, remote)?;
        Ok(self.bound(handler))
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Side,
        port_use: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let handler = self.inner.handle_established_outbound_connection(connection, peer, address, role, port_use)?;
        Ok(self.bound(handler))
    }

    fn on_swarm_event(&mut self, event: FromSwarm) {
        // libp2p would send each change of status to a relayed connection too, whose handler panics at that.
        if !matches!(event, FromSwarm::ConnectionEstablished(new) if new.endpoint.is_relayed()) {
            self.inner.on_swarm_event(event);
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, connection: ConnectionId, event: THandlerOutEvent<Self>) {
        self.inner.on_connection_handler_event(peer, connection, event);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        self.inner.poll(cx)
    }
}

/// A relay's handler, polled with an allowance.
pub(super) struct Bounded<H> {
    inner: H,
    budget: Arc<Budget>,
    rest: Option<Pin<Box<Sleep>>>,
}

impl<H: ConnectionHandler> ConnectionHandler for Bounded<H> {
    type FromBehaviour = H::FromBehaviour;
    type ToBehaviour = H::ToBehaviour;
    type InboundProtocol = H::InboundProtocol;
    type OutboundProtocol = H::OutboundProtocol;
    type InboundOpenInfo = H::InboundOpenInfo;
    type OutboundOpenInfo = H::OutboundOpenInfo;

    fn listen_protocol(&self) -> SubstreamProtocol<Self::InboundProtocol, Self::InboundOpenInfo> {
        self.inner.listen_protocol()
    }

    fn connection_keep_alive(&self) -> bool {
        self.inner.connection_keep_alive()
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Self::OutboundProtocol, Self::OutboundOpenInfo, Self::ToBehaviour>> {
        if let Some(rest) = &mut self.rest {
            ready!(rest.as_mut().poll(cx));
            self.rest = None;
        }
        let allowed = self.budget.take(Instant::now());
        ALLOWANCE.set(Some(allowed));
        let event = self.inner.poll(cx);
        let left = ALLOWANCE.take().unwrap_or(0);
        self.budget.relayed.inc_by(allowed - left);
        self.budget.give_back(left);
        if left == 0 {
            // The streams that were refused have woken this task, which then waits for the rest to end.
            self.rest = Some(Box::pin(tokio::time::sleep(REST)));
        }
        event
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Option<Self::ToBehaviour>> {
        self.inner.poll_close(cx)
    }

    fn on_behaviour_event(&mut self, event: Self::FromBehaviour) {
        self.inner.on_behaviour_event(event);
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<
            Self::InboundProtocol,
            Self::OutboundProtocol,
            Self::InboundOpenInfo,
            Self::OutboundOpenInfo,
        >,
    ) {
        self.inner.on_connection_event(event);
    }
}

/// A connection, or one of its streams, that keeps to the allowance of whoever reads.
pub(super) struct Metered<T>(pub(super) T);

impl<T: Unpin> Metered<T> {
    fn inner(self: Pin<&mut Self>) -> Pin<&mut T> {
        Pin::new(&mut self.get_mut().0)
    }
}

impl StreamMuxer for Metered<StreamMuxerBox> {
    type Substream = Metered<SubstreamBox>;
    type Error = io::Error;

    fn poll_inbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Self::Substream>> {
        self.inner().poll_inbound(cx).map_ok(Metered)
    }

    fn poll_outbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Self::Substream>> {
        self.inner().poll_outbound(cx).map_ok(Metered)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_close(cx)
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        self.inner().poll(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Metered<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let Some(allowance) = ALLOWANCE.get() else { return self.inner().poll_read(cx, buffer) };
        if allowance == 0 && !buffer.is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let most = usize::try_from(allowance).map_or(buffer.len(), |allowance| allowance.min(buffer.len()));
        let read = ready!(self.inner().poll_read(cx, &mut buffer[..most]))?;
        ALLOWANCE.set(Some(allowance - read as u64));
        Poll::Ready(Ok(read))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Metered<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.inner().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.inner().poll_write_vectored(cx, pieces)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_flush(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_circuits_together_keep_to_the_rate_and_silence_saves_up_one_burst() {
        let start = Instant::now();
        let budget = Budget::new(1_000_000, Counter::default(), start);
        assert_eq!(budget.take(start), 0);
        assert_eq!(budget.take(start + Duration::from_millis(7)), 7_000);
        assert_eq!(budget.take(start + Duration::from_millis(7)), 0, "another connection has it");
        budget.give_back(3_000);
        assert_eq!(budget.take(start + Duration::from_millis(8)), 4_000);
        assert_eq!(budget.take(start + Duration::from_secs(3600)), budget.over(BURST));
        let relayed: u64 = (0..1_000).map(|ms| budget.take(start + Duration::from_millis(3_600_000 + ms))).sum();
        assert_eq!(relayed, 999_000);
    }

    #[test]
    fn a_stream_gives_no_more_than_is_allowed_and_comes_again() {
        let (waker, mut buffer) = (futures::task::noop_waker(), [0; 8]);
        let mut cx = Context::from_waker(&waker);
        let mut stream = Metered(futures::io::Cursor::new([7; 16]));
        let mut read = |allowance| {
            ALLOWANCE.set(allowance);
            let read = Pin::new(&mut stream).poll_read(&mut cx, &mut buffer);
            (read.map(|read| read.expect("a cursor reads")), ALLOWANCE.take())
        };
        assert_eq!(read(Some(5)), (Poll::Ready(5), Some(0)));
        assert_eq!(read(Some(0)), (Poll::Pending, Some(0)));
        assert_eq!(read(Some(100)), (Poll::Ready(8), Some(92)));
        assert_eq!(read(None), (Poll::Ready(3), None));
    }

    #[test]
    fn a_change_of_status_is_sent_only_to_direct_connections() {
        use libp2p::core::ConnectedPoint;
        use libp2p::swarm::behaviour::ConnectionEstablished;

        for (address, is_told) in [("/ip4/192.0.2.1/tcp/1", true), ("/ip4/192.0.2.1/tcp/1/p2p-circuit", false)] {
            let mut relay = Relay::new(PeerId::random(), 1, Counter::default());
            let endpoint =
                &ConnectedPoint::Listener { local_addr: address.parse().unwrap(), send_back_addr: Multiaddr::empty() };
            relay.on_swarm_event(FromSwarm::ConnectionEstablished(ConnectionEstablished {
                peer_id: PeerId::random(),
                connection_id: ConnectionId::new_unchecked(1),
                endpoint,
                failed_addresses: &[],
                other_established: 0,
            }));
            relay.offer(true);
            let first = relay.poll(&mut Context::from_waker(std::task::Waker::noop()));
            assert_eq!(matches!(first, Poll::Ready(ToSwarm::NotifyHandler { .. })), is_told, "{address}");
        }
    }
}
