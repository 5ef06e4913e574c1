//! The connection between the holder of an invitation and the site that issued it.
//!
//! An invitation's secret is an ed25519 key, under which its holder connects. So the secret is never sent, the handshake
//! authenticates both sides, and a peer without an invitation is refused like any stranger.

use std::collections::HashSet;
use std::future::Future;
use std::time::Duration;

use ed25519_dalek::SigningKey;
use godwit_protocol::{MeshId, SiteId};
use libp2p::{Multiaddr, PeerId};
use tokio_util::task::AbortOnDropHandle;

use super::Endpoint;
use super::client::{ConnectError, Dialled};
use super::identity::peer_of;
use super::peers::{PeerTable, Standing};
use super::stream::{self, OpenError, PeerStream, Protocol};

/// The wait for an address before the next is tried beside it: the inviter's private IPv4 address may precede a public IPv6 address.
const HEAD_START: Duration = Duration::from_secs(2);

/// Why the inviter was not reached.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No address answered.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The key at an address is not the inviter's.
    #[error("the site at {0} is not the one that issued the invitation")]
    OtherSite(Multiaddr),
    /// The inviter closed the connection.
    #[error("the inviting site does not know this invitation")]
    Unknown(#[source] OpenError),
}

/// A `join` stream, with the connection that carries it.
pub struct Call {
    /// The stream.
    pub stream: PeerStream,
    _driver: AbortOnDropHandle<()>,
}

/// Opens a `join` stream to the inviter, at the first of its addresses that answers.
///
/// # Errors
/// [`CallError`] of the address that failed last.
pub async fn call(
    secret: &SigningKey,
    mesh: &MeshId,
    inviter: SiteId,
    addresses: &[Multiaddr],
) -> Result<Call, CallError> {
    let dials = addresses.iter().map(|address| dial(secret, inviter, address)).collect();
    let dialled = godwit_os::race::staggered(dials, HEAD_START).await;
    let Dialled { peer, site, mut control, driver } =
        dialled.map_err(|last| last.unwrap_or(CallError::Connect(ConnectError::NoAddress)))?;
    let stream = stream::open(&mut control, mesh, site, peer, Protocol::Join).await;
    Ok(Call { stream: stream.map_err(CallError::Unknown)?, _driver: driver })
}

async fn dial(secret: &SigningKey, inviter: SiteId, address: &Multiaddr) -> Result<Dialled, CallError> {
    let dialled = Dialled::at(secret, address).await?;
    if dialled.site == inviter { Ok(dialled) } else { Err(CallError::OtherSite(address.clone())) }
}

impl Endpoint {
    /// Replaces the public keys of the invitations whose holders may connect.
    pub fn admit_invited(&self, keys: HashSet<SiteId>) {
        self.0.peers.set_invitations(keys);
    }

    /// The members that accept a connection and do not identify themselves on it, as they would to an outsider.
    #[must_use]
    pub fn unidentified(&self) -> Vec<SiteId> {
        self.0.peers.unidentified()
    }

    /// Opens a `join` stream under this site's own key, to a member that may no longer take it for one.
    ///
    /// # Errors
    /// [`OpenError`]. A site that does take it for a member refuses the stream.
    pub async fn open_as_outsider(&self, site: SiteId) -> Result<PeerStream, OpenError> {
        let protocol = Protocol::Join;
        let peer = peer_of(&site).map_err(|_| OpenError::Refused { site, protocol })?;
        stream::open(&mut self.0.control.clone(), &self.0.mesh, site, peer, protocol).await
    }

    /// Serves the `join` streams, each with the public key of its invitation.
    ///
    /// # Panics
    /// If they are served already.
    pub fn serve_invited<S, F>(&self, serve: S)
    where
        S: Fn(SiteId, PeerStream) -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let inner = &self.0;
        let incoming = inner.client_control.clone().accept(Protocol::Join.name(&inner.mesh)).expect("registered once");
        let invited = |peers: &PeerTable, peer: &PeerId| match peers.standing(peer) {
            Some(Standing::Invited(key)) => Some(key),
            _ => None,
        };
        inner.acceptor.serve(Protocol::Join, incoming, invited, serve);
    }
}
