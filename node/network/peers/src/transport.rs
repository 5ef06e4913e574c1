//! The transports: QUIC, TCP with Noise and yamux and, for sites, circuits through relaying members.

use std::sync::Once;
use std::time::Duration;

use godwit_os::deadline::scaled;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::timeout::TransportTimeout;
use libp2p::core::transport::{Boxed, Transport};
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::swarm::{Config, NetworkBehaviour};
use libp2p::{PeerId, Swarm, noise, relay, tcp, yamux};
use socket2::SockRef;
use tracing::warn;

use super::closing::Closing;
use super::hosts::Hosts;
use super::quic::{self, Quic};
use super::relay::Metered;

/// Connections are kept however idle they are: a member that is silent now may win a container next.
const IDLE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The most bytes that wait unsent in a TCP socket, where a vote would wait behind them: 50 ms at 20 Mbit/s.
const TCP_UNSENT_MAX: u32 = 128 << 10;
/// A TCP connection is dead when its data stays unacknowledged for this long. After a longer cut it would wait for its next
/// retransmission, for as long again, while a new connection works at once.
const TCP_SILENCE_MAX: Duration = Duration::from_secs(8);
/// For all of a connection's handshakes.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// Connections whose other end has proved its key.
pub(super) type Proved = Boxed<(PeerId, StreamMuxerBox)>;

/// Why a transport could not be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// Noise refused the key.
    #[error("set up TCP")]
    Tcp(#[source] noise::Error),
}

/// A swarm over a transport.
pub(super) fn swarm<B: NetworkBehaviour>(keys: &Keypair, transport: Proved, behaviour: B) -> Swarm<B> {
    let config = Config::with_tokio_executor().with_idle_connection_timeout(IDLE_MAX);
    let transport = TransportTimeout::new(transport, scaled(CONNECT_MAX)).boxed();
    Swarm::new(transport, behaviour, keys.public().to_peer_id(), config)
}

/// QUIC and TCP, to addresses and to names.
pub(super) fn direct(keys: &Keypair, quic: &quic::Connections) -> Result<Proved, BuildError> {
    Ok(Hosts::new(numeric(keys, quic)?).boxed())
}

/// As [`direct`], and through relays. These see encrypted bytes: the other end proves its key as on a direct connection.
pub(super) fn relayed(
    keys: &Keypair,
    quic: &quic::Connections,
) -> Result<(Proved, relay::client::Behaviour), BuildError> {
    let (circuits, behaviour) = relay::client::new(keys.public().to_peer_id());
    let circuits = circuits
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keys).map_err(BuildError::Tcp)?)
        .multiplex(yamux::Config::default())
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(Closing::new(connection))));
    let direct = direct(keys, quic)?.map(|(peer, connection), _| (peer, StreamMuxerBox::new(Metered(connection))));
    // First, since the address of a circuit begins like that of its relay.
    Ok((circuits.or_transport(direct).map(|either, _| either.into_inner()).boxed(), behaviour))
}

fn numeric(keys: &Keypair, quic: &quic::Connections) -> Result<Proved, BuildError> {
    let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .map(|stream, _| tuned(stream))
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keys).map_err(BuildError::Tcp)?)
        .multiplex(yamux::Config::default())
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(Closing::new(connection))));
    let quic = Quic::new(keys, quic.clone()).expect("TLS takes every Ed25519 key");
    let quic = quic.map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));
    Ok(tcp.or_transport(quic).map(|either, _| either.into_inner()).boxed())
}

/// Gives a TCP connection BBR, whatever the host's default, a short queue and a timeout.
fn tuned(stream: tcp::tokio::TcpStream) -> tcp::tokio::TcpStream {
    static WARNED: Once = Once::new();
    let socket = SockRef::from(&stream.0);
    // It fails only for a socket that is not TCP.
    let _ = socket.set_tcp_user_timeout(Some(scaled(TCP_SILENCE_MAX)));
    if let Err(error) = socket.set_tcp_notsent_lowat(TCP_UNSENT_MAX).and_then(|()| socket.set_tcp_congestion(b"bbr")) {
        WARNED.call_once(|| {
            warn!(%error, "cannot use BBR, so packet loss slows transfers over TCP: run `modprobe tcp_bbr` as root");
        });
    }
    stream
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tcp_uses_bbr_whatever_the_default_is() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let has_bbr = SockRef::from(&stream).set_tcp_congestion(b"bbr").is_ok();
        SockRef::from(&stream).set_tcp_congestion(b"reno").unwrap();
        let stream = tuned(tcp::tokio::TcpStream(stream));
        let socket = SockRef::from(&stream.0);
        assert_eq!(socket.tcp_congestion().unwrap().starts_with(b"bbr"), has_bbr);
        assert_eq!(socket.tcp_notsent_lowat().unwrap(), TCP_UNSENT_MAX);
    }
}
