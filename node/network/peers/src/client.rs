//! A client's side of the network: a connection under the client's own key that carries only reports.

#![expect(unreachable_code, reason = "the derived `NetworkBehaviour` wraps events that cannot occur")]

use std::time::Duration;

use ed25519_dalek::SigningKey;
use futures::StreamExt;
use godwit_os::deadline::scaled;
use godwit_protocol::report::Report;
use godwit_protocol::{MeshId, Signed, SiteId};
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{ConnectionId, DialError, NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm, ping};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::identity::{NoIdentity, keypair, site_of};
use super::report::{Answer, ReportError, ReportStream};
use super::stream::{self, OpenError, Protocol};
use super::transport::{self, BuildError};

/// A site that is up answers a handshake in a few round trips.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);

/// What an address is ahead of the next one: most sites have answered by then, and one behind a router never does.
const HEAD_START: Duration = Duration::from_millis(300);

/// The longest wait for a connection to close.
const CLOSE_DEADLINE: Duration = Duration::from_secs(1);

/// QUIC reports a connection as closed before its task has sent the last packet, which takes microseconds.
const CLOSE_LINGER: Duration = Duration::from_millis(5);

/// Why a client is not connected.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The transport could not be set up.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// No site's address was given.
    #[error("no site address was given")]
    NoAddress,
    /// An address could not be reached.
    #[error("dial {address}")]
    Dial {
        /// Where.
        address: Multiaddr,
        /// Why.
        #[source]
        source: Box<DialError>,
    },
    /// Nobody answered in time.
    #[error("{0} did not answer in time")]
    Silent(Multiaddr),
    /// The peer is no site.
    #[error(transparent)]
    NotASite(#[from] NoIdentity),
    /// The site does not take reports of this key: no container of the mesh names it, or it is of another mesh.
    #[error("{site} does not accept reports from this key in this mesh")]
    NotAdmitted {
        /// The site.
        site: SiteId,
        /// How it was refused.
        #[source]
        source: OpenError,
    },
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    ping: ping::Behaviour,
    streams: libp2p_stream::Behaviour,
}

/// A client that is connected to a site.
pub struct Client {
    key: SigningKey,
    mesh: MeshId,
    site: SiteId,
    reports: ReportStream,
    closing: CancellationToken,
    driver: AbortOnDropHandle<()>,
}

impl Client {
    /// Connects to the addresses, one a little after the other, until a site takes reports of this key.
    ///
    /// # Errors
    /// [`ConnectError`], of the address that failed last.
    pub async fn connect(key: SigningKey, mesh: MeshId, addresses: &[Multiaddr]) -> Result<Self, ConnectError> {
        let dials = addresses.iter().map(|address| Self::connect_to(&key, mesh, address)).collect();
        godwit_os::race::staggered(dials, HEAD_START).await.map_err(|last| last.unwrap_or(ConnectError::NoAddress))
    }

    async fn connect_to(key: &SigningKey, mesh: MeshId, address: &Multiaddr) -> Result<Self, ConnectError> {
        let closing = CancellationToken::new();
        let Dialled { peer, site, mut control, driver } = Dialled::until(closing.clone(), key, address).await?;
        let opened = stream::open(&mut control, &mesh, site, peer, Protocol::Report).await;
        let reports = opened.map(ReportStream::new).map_err(|source| ConnectError::NotAdmitted { site, source })?;
        Ok(Self { key: key.clone(), mesh, site, reports, closing, driver })
    }

    /// The site it is connected to.
    #[must_use]
    pub const fn site(&self) -> SiteId {
        self.site
    }

    /// Signs a report, sends it and waits for the answer.
    ///
    /// # Errors
    /// [`ReportError`]; a refusal is an answer, not an error.
    pub async fn report(&mut self, report: Report) -> Result<Answer, ReportError> {
        let signed = Signed::sign(&self.mesh, &self.key, report)?;
        self.send(&signed.into_signed()).await
    }

    /// Sends what is signed already.
    ///
    /// # Errors
    /// As for [`Client::report`].
    pub async fn send(&mut self, report: &Signed<Report>) -> Result<Answer, ReportError> {
        self.reports.send(report).await
    }

    /// Closes the connection; call it before the process exits. Otherwise a QUIC connection counts against the key's limit at
    /// the site until it times out.
    pub async fn close(self) {
        self.closing.cancel();
        drop(timeout(scaled(CLOSE_DEADLINE), self.driver).await);
    }
}

/// A connection to a site, under a key that is no member's.
pub(crate) struct Dialled {
    pub peer: PeerId,
    pub site: SiteId,
    pub control: libp2p_stream::Control,
    pub driver: AbortOnDropHandle<()>,
}

impl Dialled {
    pub async fn at(key: &SigningKey, address: &Multiaddr) -> Result<Self, ConnectError> {
        Self::until(CancellationToken::new(), key, address).await
    }

    /// As [`Self::at`], with a driver that closes the connection and ends once `closing` is cancelled.
    async fn until(closing: CancellationToken, key: &SigningKey, address: &Multiaddr) -> Result<Self, ConnectError> {
        let behaviour =
            Behaviour { ping: ping::Behaviour::new(ping::Config::new()), streams: libp2p_stream::Behaviour::new() };
        let keys = keypair(key);
        let mut swarm = transport::swarm(&keys, transport::direct(&keys, &Default::default())?, behaviour);
        let peer = dial(&mut swarm, address).await?;
        let control = swarm.behaviour().streams.new_control();
        let driver = AbortOnDropHandle::new(tokio::spawn(drive(swarm, peer, closing)));
        Ok(Self { peer, site: site_of(&peer)?, control, driver })
    }
}

async fn drive(mut swarm: Swarm<Behaviour>, peer: PeerId, closing: CancellationToken) {
    while closing.run_until_cancelled(swarm.select_next_some()).await.is_some() {}
    if swarm.disconnect_peer_id(peer).is_ok() {
        while !matches!(swarm.select_next_some().await, SwarmEvent::ConnectionClosed { .. }) {}
        tokio::time::sleep(CLOSE_LINGER).await;
    }
}

async fn dial(swarm: &mut Swarm<Behaviour>, address: &Multiaddr) -> Result<PeerId, ConnectError> {
    let failed = |source| ConnectError::Dial { address: address.clone(), source: Box::new(source) };
    let options = DialOpts::unknown_peer_id().address(address.clone()).build();
    let connection = options.connection_id();
    swarm.dial(options).map_err(failed)?;
    let dialled = timeout(scaled(CONNECT_DEADLINE), established(swarm, connection)).await;
    dialled.map_err(|_| ConnectError::Silent(address.clone()))?.map_err(failed)
}

async fn established(swarm: &mut Swarm<Behaviour>, connection: ConnectionId) -> Result<PeerId, DialError> {
    loop {
        match swarm.select_next_some().await {
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, .. } if connection_id == connection => {
                return Ok(peer_id);
            }
            SwarmEvent::OutgoingConnectionError { connection_id, error, .. } if connection_id == connection => {
                return Err(error);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::bounded::List;
    use godwit_protocol::{ClientId, Time};

    use super::*;
    use crate::report::Why;
    use crate::testing::{MESH, QUIC, Site, key, soon};

    async fn site() -> Site {
        let site = Site::start(1, MESH, QUIC).await;
        site.net.admit([site.as_member()].into());
        site.net.admit_clients(vec![ClientId::from(key(5).verifying_key())]);
        site
    }

    async fn report(client: &mut Client, sequence: u64) {
        let answer = soon(client.report(Report { sequence, at: Time(sequence), signals: List::default() })).await;
        assert!(matches!(answer, Ok(Answer::Accepted | Answer::Refused(Why::TooOften))), "{sequence}: {answer:?}");
    }

    async fn reporting(address: &Multiaddr, sequence: u64) -> Client {
        let mut client = soon(Client::connect(key(5), MESH, std::slice::from_ref(address))).await.unwrap();
        report(&mut client, sequence).await;
        client
    }

    #[tokio::test]
    async fn connections_that_a_client_left_open_do_not_shut_it_out() {
        let (site, mut left) = (site().await, Vec::new());
        for sequence in 1..=20 {
            left.push(reporting(&site.address, sequence).await);
        }
    }

    #[tokio::test]
    async fn processes_that_close_their_connections_displace_no_other() {
        let site = site().await;
        let _first = reporting(&site.address, 1).await;
        let mut lasting = reporting(&site.address, 2).await;
        for sequence in 3..=12 {
            let address = site.address.clone();
            // The end of a runtime stands for the exit of a process: nothing is sent after it.
            let process = move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                runtime.block_on(async { reporting(&address, sequence).await.close().await });
            };
            tokio::task::spawn_blocking(process).await.unwrap();
        }
        report(&mut lasting, 13).await;
    }
}
