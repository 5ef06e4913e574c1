//! Configures QUIC for the link. Both ends authenticate by their ed25519 keys, in libp2p's TLS certificates.
//!
//! libp2p's own QUIC transport disables datagrams and connection migration, so the link uses quinn directly.

use std::any::Any;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ed25519_dalek::SigningKey;
use libp2p_identity::{Keypair, PublicKey};
use quinn::congestion::{Controller, ControllerFactory};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::rustls::pki_types::CertificateDer;
use quinn::{ClientConfig, Connection, ServerConfig, TransportConfig, VarInt};

/// The protocol's name and version in the TLS handshake.
const ALPN: &[u8] = b"godwit-access/1";

/// The server name for `Endpoint::connect`. Nothing checks it: the key identifies a site.
pub const SERVER_NAME: &str = "godwit";

/// A connection outlives a loss of coverage of this many milliseconds.
const IDLE_MS: u32 = 120_000;

/// Datagrams that wait to be sent or read, in bytes: more than a full backlog, which is resent at once.
const DATAGRAM_BUFFER: usize = 1024 * 1024;

/// The client's end. It accepts any key, so the caller must check [`peer_key`].
///
/// # Errors
/// If no certificate can be made.
pub fn client_config(key: &SigningKey) -> io::Result<ClientConfig> {
    let mut tls = libp2p_tls::make_client_config(&keypair(key)?, None).map_err(io::Error::other)?;
    tls.alpn_protocols = vec![ALPN.to_vec()];
    // All sites have one server name, and each handshake must prove the site's key.
    tls.resumption = quinn::rustls::client::Resumption::disabled();
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(io::Error::other)?));
    config.transport_config(transport(0));
    Ok(config)
}

pub(crate) fn server_config(key: &SigningKey) -> io::Result<ServerConfig> {
    let mut tls = libp2p_tls::make_server_config(&keypair(key)?).map_err(io::Error::other)?;
    tls.alpn_protocols = vec![ALPN.to_vec()];
    let mut config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).map_err(io::Error::other)?));
    config.transport_config(transport(2)).migration(true).max_incoming(256).incoming_buffer_size(16 * 1024);
    Ok(config)
}

/// The ed25519 key that the other end has proved to hold.
#[must_use]
pub fn peer_key(connection: &Connection) -> Option<[u8; 32]> {
    let certificates = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    let peer = libp2p_tls::certificate::parse(certificates.first()?).ok()?.peer_id();
    // The peer id of an ed25519 key holds the key itself, under the multihash code 0.
    let hash = Some(peer.as_ref()).filter(|hash| hash.code() == 0)?;
    Some(PublicKey::try_decode_protobuf(hash.digest()).ok()?.try_into_ed25519().ok()?.to_bytes())
}

fn keypair(key: &SigningKey) -> io::Result<Keypair> {
    Keypair::ed25519_from_bytes(key.to_bytes()).map_err(io::Error::other)
}

/// `streams` is the number of requests that the other end may have open.
fn transport(streams: u32) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_MS).into()))
        .initial_rtt(Duration::from_millis(50))
        .max_concurrent_bidi_streams(streams.into())
        .max_concurrent_uni_streams(0_u32.into())
        // This window alone limits the rate of a directory's transfer.
        .stream_receive_window(VarInt::from_u32(64 * 1024))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER))
        .datagram_send_buffer_size(DATAGRAM_BUFFER)
        .congestion_controller_factory(Arc::new(FixedWindow));
    Arc::new(config)
}

/// Leaves congestion control to the tunnelled connections, as IP tunnels do (RFC 8085, section 3.1.11). A second
/// controller would slow them twice for each loss, and stall them after each radio gap.
#[derive(Clone, Copy, Debug)]
struct FixedWindow;

impl Controller for FixedWindow {
    fn on_congestion_event(&mut self, _now: Instant, _sent: Instant, _is_persistent: bool, _lost_bytes: u64) {}

    fn on_mtu_update(&mut self, _mtu: u16) {}

    fn window(&self) -> u64 {
        16 * 1024 * 1024
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(*self)
    }

    fn initial_window(&self) -> u64 {
        self.window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

impl ControllerFactory for FixedWindow {
    fn build(self: Arc<Self>, _now: Instant, _mtu: u16) -> Box<dyn Controller> {
        Box::new(*self)
    }
}
