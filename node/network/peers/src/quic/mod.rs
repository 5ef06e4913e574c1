//! libp2p's QUIC transport over quinn. It is the same on the wire as that of the crate `libp2p-quic`, which has no setting for the
//! congestion controller or the socket's buffer, and hides the round trips that QUIC measures.
//!
//! A dial leaves from the listener's socket. So two sites that dial each other at once, as DCUtR has them do, pass their routers.

mod cipher;
mod congestion;
mod connection;
mod socket;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream, SelectAll};
use futures::{FutureExt, StreamExt};
use if_watch::IfEvent;
use if_watch::tokio::IfWatcher;
use libp2p::core::transport::{DialOpts, ListenerId, PortUse, Transport, TransportEvent};
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, TransportError};
use nix::sys::socket::{setsockopt, sockopt::RcvBufForce};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Endpoint, EndpointConfig, Runtime, ServerConfig, TokioRuntime, TransportConfig, VarInt};
use socket2::{Domain, Socket, Type};

pub(crate) use self::congestion::DelayBased;
use self::connection::Connection;
pub(crate) use self::connection::Connections;
use self::socket::JoiningSocket;

/// Without a sign of life for so long a connection is dead. A killed process says nothing over UDP.
const IDLE_MAX_MS: u32 = 6_000;
/// Three signs of life fit into that.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The streams that a peer may have open on one connection, as with yamux.
const STREAMS_MAX: u32 = 512;
/// The unread bytes of one stream, and of all. One stream that is not read leaves room for the others.
const STREAM_WINDOW: u32 = 10_000_000;
const RECEIVE_WINDOW: u32 = 15_000_000;
/// The unacknowledged bytes of all streams, and the unread ones of a member. It exceeds the windows of a few transfers, so that a
/// vote or a packet finds room beside them.
const MEMBER_WINDOW: u32 = 48 << 20;
/// The socket's buffer, which holds datagrams while this process is not scheduled: some 30 ms of 1 Gbit/s.
const SOCKET_BUFFER: usize = 4 << 20;

type Handshake = BoxFuture<'static, io::Result<(PeerId, Connection)>>;
type Event = TransportEvent<Handshake, io::Error>;

/// The transport for addresses such as `/ip4/192.0.2.1/udp/4600/quic-v1`.
pub(crate) struct Quic {
    client: ClientConfig,
    server: ServerConfig,
    connections: Connections,
    listeners: Vec<(ListenerId, SocketAddr, Endpoint)>,
    /// The sockets from which a site dials where no listener fits.
    dialers: Vec<(SocketAddr, Endpoint)>,
    events: SelectAll<BoxStream<'static, Event>>,
    /// The task that polls `events`, which a new listener must wake.
    waker: Option<Waker>,
}

impl Quic {
    pub fn new(keys: &Keypair, connections: Connections) -> io::Result<Self> {
        let mut transport = TransportConfig::default();
        transport
            .congestion_controller_factory(Arc::new(congestion::Factory))
            .max_idle_timeout(Some(VarInt::from_u32(IDLE_MAX_MS * godwit_os::deadline::scale()).into()))
            .keep_alive_interval(Some(KEEP_ALIVE))
            .max_concurrent_bidi_streams(STREAMS_MAX.into())
            .max_concurrent_uni_streams(0_u32.into())
            .datagram_receive_buffer_size(None)
            .stream_receive_window(STREAM_WINDOW.into())
            .receive_window(RECEIVE_WINDOW.into())
            .send_window(MEMBER_WINDOW.into())
            .allow_spin(false);
        let transport = Arc::new(transport);
        let tls = cipher::client(keys, cipher::has_aes())?;
        let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(io::Error::other)?));
        client.transport_config(Arc::clone(&transport));
        let tls = cipher::server(keys, cipher::has_aes())?;
        let mut server =
            ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).map_err(io::Error::other)?));
        // The swarm knows a connection by the address at which it began.
        server.transport_config(transport).migration(false);
        let (listeners, dialers, events) = (Vec::new(), Vec::new(), SelectAll::new());
        Ok(Self { client, server, connections, listeners, dialers, events, waker: None })
    }

    fn listen(&mut self, id: ListenerId, address: SocketAddr) -> io::Result<()> {
        let endpoint = bind(address, Some(self.server.clone()))?;
        let (local, connections) = (endpoint.local_addr()?, self.connections.clone());
        let accepted = stream::unfold(endpoint.clone(), async |endpoint| Some((endpoint.accept().await?, endpoint)));
        let accepted = accepted.map(move |incoming| {
            let (send_back_addr, connections) = (multiaddr(incoming.remote_address()), connections.clone());
            let upgrade = async move { connections.establish(incoming.accept()?).await }.boxed();
            Some(Event::Incoming { listener_id: id, upgrade, local_addr: multiaddr(local), send_back_addr })
        });
        // A closed endpoint accepts nothing more, and that ends all of the listener's events.
        let events = stream::select(accepted.chain(stream::once(ready(None))), addresses(id, local)?.map(Some));
        let closed = Event::ListenerClosed { listener_id: id, reason: Ok(()) };
        self.events.push(events.scan((), |(), event| ready(event)).chain(stream::once(ready(closed))).boxed());
        self.listeners.push((id, local, endpoint));
        self.waker.take().into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// The socket from which to dial an address.
    fn socket_for(&mut self, remote: SocketAddr, port_use: PortUse) -> io::Result<Endpoint> {
        let any = if remote.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let any = SocketAddr::new(any, 0);
        if port_use == PortUse::New {
            return bind(any, None);
        }
        let fits = |local: &SocketAddr| {
            local.is_ipv4() == remote.is_ipv4()
                && (local.ip().is_unspecified() || local.ip().is_loopback() == remote.ip().is_loopback())
        };
        let listeners = self.listeners.iter().map(|(_, local, endpoint)| (local, endpoint));
        let dialers = self.dialers.iter().map(|(local, endpoint)| (local, endpoint));
        if let Some((_, endpoint)) = listeners.chain(dialers).find(|(local, _)| fits(local)) {
            return Ok(endpoint.clone());
        }
        let endpoint = bind(any, None)?;
        self.dialers.push((any, endpoint.clone()));
        Ok(endpoint)
    }
}

impl Transport for Quic {
    type Output = (PeerId, Connection);
    type Error = io::Error;
    type ListenerUpgrade = Handshake;
    type Dial = Handshake;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        let local = socket_address(&address).ok_or(TransportError::MultiaddrNotSupported(address))?;
        self.listen(id, local).map_err(TransportError::Other)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        let removed = self.listeners.extract_if(.., |(its, ..)| *its == id).next();
        removed.map(|(_, _, endpoint)| endpoint.close(0_u32.into(), &[])).is_some()
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Handshake, TransportError<io::Error>> {
        let remote = socket_address(&address).filter(|remote| remote.port() != 0 && !remote.ip().is_unspecified());
        let remote = remote.ok_or(TransportError::MultiaddrNotSupported(address))?;
        let endpoint = self.socket_for(remote, options.port_use).map_err(TransportError::Other)?;
        let (client, connections) = (self.client.clone(), self.connections.clone());
        // TLS needs a server name, which libp2p's verifier ignores.
        let connect = move || endpoint.connect_with(client, remote, "godwit").map_err(io::Error::other);
        Ok(async move { connections.establish(connect()?).await }.boxed())
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Event> {
        if let Poll::Ready(Some(event)) = self.events.poll_next_unpin(cx) {
            return Poll::Ready(event);
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

fn bind(address: SocketAddr, server: Option<ServerConfig>) -> io::Result<Endpoint> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Only root may exceed `net.core.rmem_max`.
    setsockopt(&socket, RcvBufForce, &SOCKET_BUFFER).or_else(|_| socket.set_recv_buffer_size(SOCKET_BUFFER))?;
    socket.bind(&address.into())?;
    let mut config = EndpointConfig::default();
    config.supported_versions(vec![1]);
    let socket = JoiningSocket::new(TokioRuntime.wrap_udp_socket(socket.into())?);
    Endpoint::new_with_abstract_socket(config, server, Arc::new(socket), Arc::new(TokioRuntime))
}

/// The addresses of a listener: its own, or those of the host's interfaces as they come and go.
fn addresses(listener_id: ListenerId, local: SocketAddr) -> io::Result<BoxStream<'static, Event>> {
    if !local.ip().is_unspecified() {
        return Ok(stream::once(ready(Event::NewAddress { listener_id, listen_addr: multiaddr(local) })).boxed());
    }
    let at = move |ip: IpAddr| (ip.is_ipv4() == local.is_ipv4()).then(|| multiaddr(SocketAddr::new(ip, local.port())));
    let event = move |change| match change {
        Ok(IfEvent::Up(net)) => at(net.addr()).map(|listen_addr| Event::NewAddress { listener_id, listen_addr }),
        Ok(IfEvent::Down(net)) => at(net.addr()).map(|listen_addr| Event::AddressExpired { listener_id, listen_addr }),
        Err(error) => Some(Event::ListenerError { listener_id, error }),
    };
    Ok(IfWatcher::new()?.filter_map(move |change| ready(event(change))).boxed())
}

fn multiaddr(address: SocketAddr) -> Multiaddr {
    Multiaddr::from(address.ip()).with(Protocol::Udp(address.port())).with(Protocol::QuicV1)
}

/// The socket of a direct QUIC address; none for any other, such as that of a circuit through a relay.
pub(crate) fn socket_address(address: &Multiaddr) -> Option<SocketAddr> {
    let parts: Vec<Protocol<'_>> = address.iter().filter(|part| !matches!(part, Protocol::P2p(_))).collect();
    match parts[..] {
        [Protocol::Ip4(ip), Protocol::Udp(port), Protocol::QuicV1] => Some((ip, port).into()),
        [Protocol::Ip6(ip), Protocol::Udp(port), Protocol::QuicV1] => Some((ip, port).into()),
        _ => None,
    }
}
