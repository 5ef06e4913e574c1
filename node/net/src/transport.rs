//! The transports: QUIC, TCP with Noise and yamux and, for sites, circuits through relaying members.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use godwit_deadline::scaled;
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent};
use libp2p::core::transport::timeout::TransportTimeout;
use libp2p::core::transport::{Boxed, Transport};
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::swarm::{Config, NetworkBehaviour};
use libp2p::{PeerId, Swarm, dns, noise, quic, relay, tcp, yamux};
use tokio::time::Sleep;
use tracing::warn;

use super::relay::Metered;

/// Connections are kept however idle they are: a member that is silent now may win a container next.
const IDLE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Without a sign of life for so long a QUIC connection is dead. A killed process says nothing over UDP.
const QUIC_IDLE_MAX_MS: u32 = 6_000;
/// Three signs of life fit into that.
const QUIC_KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The streams that a peer may have open on one connection, as with yamux.
const QUIC_STREAMS_MAX: u32 = 512;
/// To say farewell over a TCP connection. Its other end may be gone without a word, and the system tries for a quarter of an hour.
const FAREWELL_MAX: Duration = Duration::from_secs(1);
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

/// QUIC and TCP, with names resolved by DNS where the host has a resolver.
pub(super) fn direct(keys: &Keypair) -> Result<Proved, BuildError> {
    match dns::tokio::Transport::system(numeric(keys)?) {
        Ok(named) => Ok(named.boxed()),
        Err(error) => {
            warn!(%error, "no DNS resolver: only numeric addresses can be dialled");
            numeric(keys)
        }
    }
}

/// As [`direct`], and through relays. These see encrypted bytes: the other end proves its key as on a direct connection.
pub(super) fn relayed(keys: &Keypair) -> Result<(Proved, relay::client::Behaviour), BuildError> {
    let (circuits, behaviour) = relay::client::new(keys.public().to_peer_id());
    let circuits = circuits
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keys).map_err(BuildError::Tcp)?)
        .multiplex(yamux::Config::default())
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));
    let direct = direct(keys)?.map(|(peer, connection), _| (peer, StreamMuxerBox::new(Metered(connection))));
    // First, since the address of a circuit begins like that of its relay.
    Ok((circuits.or_transport(direct).map(|either, _| either.into_inner()).boxed(), behaviour))
}

fn numeric(keys: &Keypair) -> Result<Proved, BuildError> {
    let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keys).map_err(BuildError::Tcp)?)
        .multiplex(yamux::Config::default())
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(Brief { connection, farewell: None })));
    let mut config = quic::Config::new(keys);
    config.max_idle_timeout = QUIC_IDLE_MAX_MS * godwit_deadline::scale();
    config.max_concurrent_stream_limit = QUIC_STREAMS_MAX;
    config.keep_alive_interval = QUIC_KEEP_ALIVE;
    let quic = quic::tokio::Transport::new(config).map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));
    Ok(tcp.or_transport(quic).map(|either, _| either.into_inner()).boxed())
}

/// A connection that ends in time whether its other end answers or not.
struct Brief<T> {
    connection: T,
    /// Since it was begun: when it is over.
    farewell: Option<Pin<Box<Sleep>>>,
}

impl<T: Unpin> Brief<T> {
    fn connection(self: Pin<&mut Self>) -> Pin<&mut T> {
        Pin::new(&mut self.get_mut().connection)
    }
}

impl<T: StreamMuxer + Unpin> StreamMuxer for Brief<T> {
    type Substream = T::Substream;
    type Error = T::Error;

    fn poll_inbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T::Substream, T::Error>> {
        self.connection().poll_inbound(cx)
    }

    fn poll_outbound(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T::Substream, T::Error>> {
        self.connection().poll_outbound(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        let this = self.get_mut();
        let farewell = this.farewell.get_or_insert_with(|| Box::pin(tokio::time::sleep(FAREWELL_MAX)));
        match farewell.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Ok(())),
            Poll::Pending => Pin::new(&mut this.connection).poll_close(cx),
        }
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, T::Error>> {
        self.connection().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::poll_fn;

    use libp2p::core::muxing::SubstreamBox;

    use super::*;

    /// A connection whose other end is gone without a word.
    struct Silent;

    impl StreamMuxer for Silent {
        type Substream = SubstreamBox;
        type Error = Infallible;

        fn poll_inbound(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<SubstreamBox, Infallible>> {
            Poll::Pending
        }

        fn poll_outbound(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<SubstreamBox, Infallible>> {
            Poll::Pending
        }

        fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Pending
        }

        fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, Infallible>> {
            Poll::Pending
        }
    }

    #[tokio::test]
    async fn a_connection_ends_though_its_other_end_is_silent() {
        let mut connection = Brief { connection: Silent, farewell: None };
        poll_fn(|cx| Pin::new(&mut connection).poll_close(cx)).await.expect("in order");
    }
}
