//! A QUIC connection as libp2p's stream multiplexer.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{AsyncRead, AsyncWrite, StreamExt};
use godwit_os::deadline::scaled;
use libp2p::PeerId;
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use parking_lot::Mutex;
use quinn::rustls::pki_types::CertificateDer;
use quinn::{ConnectionError, RecvStream, SendStream};

/// The longest handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// The open connections of a transport, by quinn's id. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Connections(Arc<Mutex<HashMap<usize, (PeerId, quinn::Connection)>>>);

impl Connections {
    /// Completes a handshake, in which the peer proves its key.
    pub(super) async fn establish(self, connecting: quinn::Connecting) -> io::Result<(PeerId, Connection)> {
        let quic = tokio::time::timeout(scaled(HANDSHAKE_MAX), connecting).await??;
        let certificates = quic.peer_identity().and_then(|identity| identity.downcast::<Vec<CertificateDer>>().ok());
        let certificate = certificates.as_ref().and_then(|all| all.first()).ok_or(io::ErrorKind::InvalidData)?;
        let peer = libp2p_tls::certificate::parse(certificate).map_err(io::Error::other)?.peer_id();
        self.0.lock().insert(quic.stable_id(), (peer, quic.clone()));
        let inbound = stream::unfold(quic.clone(), async |quic| Some((quic.accept_bi().await, quic))).boxed();
        let outbound = stream::unfold(quic.clone(), async |quic| Some((quic.open_bi().await, quic))).boxed();
        Ok((peer, Connection { quic, inbound, outbound, all: self }))
    }

    /// Lets a member have more unread bytes on its connections than a stranger or a client may.
    pub fn widen(&self, member: &PeerId) {
        for (_, quic) in self.0.lock().values().filter(|(peer, _)| peer == member) {
            quic.set_receive_window(super::MEMBER_WINDOW.into());
        }
    }

    /// The smoothed round trip of each connection.
    pub fn round_trips(&self) -> Vec<(PeerId, Duration)> {
        self.0.lock().values().map(|(peer, quic)| (*peer, quic.rtt())).collect()
    }
}

type Streams = BoxStream<'static, Result<(SendStream, RecvStream), ConnectionError>>;

pub(crate) struct Connection {
    quic: quinn::Connection,
    inbound: Streams,
    outbound: Streams,
    all: Connections,
}

fn poll_stream(streams: &mut Streams, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
    let (send, receive) = ready!(streams.poll_next_unpin(cx)).ok_or(io::ErrorKind::NotConnected)??;
    Poll::Ready(Ok(Substream { send, receive }))
}

impl StreamMuxer for Connection {
    type Substream = Substream;
    type Error = io::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
        poll_stream(&mut self.inbound, cx)
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Substream>> {
        poll_stream(&mut self.outbound, cx)
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.quic.close(0_u32.into(), &[]);
        Poll::Ready(Ok(()))
    }

    /// A connection keeps its address, and `poll_inbound` reports its end.
    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        Poll::Pending
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.quic.stable_id());
        // A stream that outlived the swarm's connection would keep it open, and the peer would open streams that nobody accepts.
        self.quic.close(0_u32.into(), &[]);
    }
}

pub(crate) struct Substream {
    send: SendStream,
    receive: RecvStream,
}

impl AsyncRead for Substream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        AsyncRead::poll_read(Pin::new(&mut self.receive), cx, into)
    }
}

impl AsyncWrite for Substream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // It fails only for a stream that is closed already, and a relay closes its streams repeatedly.
        let _ = self.send.finish();
        Poll::Ready(Ok(()))
    }
}
