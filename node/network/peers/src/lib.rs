//! The mesh's network: authenticated connections between members, over QUIC and TCP.
//!
//! ```text
//!              Endpoint (clones everywhere)                      NetEvent (one consumer)
//!   admit, publish, send_ledger, send_word, send_packet, open, serve ▲
//!        │                          │                                │
//!        ▼                          ▼                                │
//!   swarm task: dials,      links: one outbound stream      acceptors: one task a stream
//!   admits, gossips         per peer and protocol           verifier: signatures of gossip
//! ```
//!
//! Invariant: incoming data is decoded by [`godwit_protocol::codec`], and gossip and reports are `Verified<..>` before
//! they leave this crate.
//! Invariant: every queue is bounded, and a peer that overruns one loses only its own messages.
//! Members connect directly or, behind NAT, through one other member as a relay: see `reach.rs`. In a large mesh a site keeps
//! only some connections: see [`Endpoint::keep`].

mod addresses;
mod admission;
pub mod client;
mod clock;
mod closing;
mod direct;
mod gossip;
mod hosts;
pub mod identity;
mod instances;
pub mod invited;
pub mod metrics;
mod neighbours;
mod news;
mod opener;
mod pace;
mod packets;
mod peers;
mod publish;
mod quic;
mod reach;
mod redial;
mod refusal;
mod relay;
pub mod report;
mod stream;
mod summaries;
mod swarm;
#[cfg(any(test, feature = "harness"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transfer;
mod transport;
mod twins;
mod usage;

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ed25519_dalek::SigningKey;
use godwit_ledger::record::VerifiedRecord;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::report::Report;
use godwit_protocol::version::Announcement;
use godwit_protocol::{ClientId, MeshId, SiteId, Verified};
use libp2p::{Multiaddr, PeerId, TransportError, identify, mdns};
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::addresses::AddressBook;
pub use self::clock::ClockAnswer;
pub use self::direct::{Frame, SendError};
pub use self::packets::IncomingPackets;
pub use self::peers::{MemberInfo, MemberSet, Standing};
pub use self::publish::PublishError;
pub use self::reach::{ALONE_PROBLEM, ALONE_REMEDY, Reach, Settings as ReachSettings};
pub use self::refusal::{Refusal, Refusals};
pub use self::stream::{OpenError, PeerStream, Protocol, framing, greet};
pub use self::summaries::SUMMARY_REPORT_MAX;
pub use self::transfer::{OnCut, Transfer};
pub use self::transport::BuildError;
pub use self::twins::{TwinOutcome, TwinReport};

use self::direct::{Inbound, Links};
use self::gossip::{Topics, Verifier};
use self::metrics::Metrics;
use self::peers::{ClientChanges, PeerTable, Way};
use self::reach::Reaching;
use self::report::Reports;
use self::stream::{Acceptor, Versioned};
use self::summaries::Summaries;
use self::swarm::{Behaviour, Command, Dialler, Parts, State, Task, Wires};
use self::transfer::Transfers;
use self::twins::Twins;

/// Events waiting for the consumer; the bytes of ledger frames among them are bounded per peer.
const EVENTS_MAX: usize = 1024;
/// Publications waiting for the swarm's task, which takes microseconds for one.
const COMMANDS_MAX: usize = 256;

/// How a site takes part.
#[derive(Clone)]
pub struct NetConfig {
    /// The site's key.
    pub key: SigningKey,
    /// The mesh.
    pub mesh: MeshId,
    /// Where to listen, for example `/ip4/0.0.0.0/udp/4600/quic-v1` and `/ip4/0.0.0.0/tcp/4600`.
    pub listen: Vec<Multiaddr>,
    /// Where other sites may be, with or without `/p2p/...`. They still have to be members.
    pub peers: Vec<Multiaddr>,
    /// Whether to look for members on the local network by mDNS.
    pub mdns: bool,
    /// How others reach it.
    pub reach: ReachSettings,
}

/// What the network tells.
#[derive(Debug)]
pub enum NetEvent {
    /// A member of this mesh is connected. After its restart: `Disconnected` and `Connected` again.
    Connected(SiteId),
    /// It no longer is.
    Disconnected(SiteId),
    /// Consensus or catch-up, not yet decoded.
    Ledger {
        /// Proved by the connection.
        from: SiteId,
        /// Drop it soon: it counts against the peer's share of memory.
        bytes: Frame,
    },
    /// A record was gossiped.
    Record(Box<VerifiedRecord>),
    /// A member's capacity was gossiped, newer than its last one.
    Capacity(Box<Verified<Capacity>>),
    /// A direct word. Signatures inside it are not verified yet.
    Word {
        /// Proved by the connection.
        from: SiteId,
        /// What it says.
        word: DirectMessage,
    },
    /// A connected client reported about itself.
    Report(Box<Verified<Report>>),
    /// Something was refused (and counted).
    Refused {
        /// Whose it was, if that is known.
        peer: Option<SiteId>,
        /// What.
        what: Refusal,
    },
    /// A member announced its versions and status.
    Announcement(Box<Verified<Announcement>>),
    /// A member of a large mesh summarised its state. One that was fetched may be older than its last.
    Summary {
        /// It has a [`Summary`](godwit_protocol::neighbourhood::Summary).
        announcement: Box<Verified<Announcement>>,
        /// The report whose hash the summary has.
        report: Vec<u8>,
    },
}

/// Why the network did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The transports.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// Gossip.
    #[error(transparent)]
    Gossip(#[from] gossip::SetupError),
    /// mDNS cannot open its socket.
    #[error("start mDNS; switch it off if this network has no multicast")]
    Mdns(#[source] io::Error),
    /// An address cannot be listened on.
    #[error("listen on {address}")]
    Listen {
        /// Which.
        address: Multiaddr,
        /// Why.
        #[source]
        source: TransportError<io::Error>,
    },
}

/// A site's hold on the network. Clones are the same endpoint.
#[derive(Clone)]
pub struct Endpoint(Arc<Inner>);

struct Inner {
    site: SiteId,
    mesh: MeshId,
    peers: PeerTable,
    metrics: Metrics,
    links: Arc<Links>,
    members: watch::Sender<MemberSet>,
    kept: watch::Sender<Option<BTreeSet<SiteId>>>,
    summaries: Summaries,
    twins: Arc<Twins>,
    transfers: Arc<Transfers>,
    failover: Arc<OnceLock<mpsc::Sender<NetEvent>>>,
    clients: Arc<ClientChanges>,
    listening: watch::Receiver<Vec<Multiaddr>>,
    reach: watch::Receiver<Reach>,
    commands: mpsc::Sender<Command>,
    events: mpsc::Sender<NetEvent>,
    control: libp2p_stream::Control,
    /// The streams of peers that are no members.
    client_control: libp2p_stream::Control,
    acceptor: Acceptor,
    tasks: TaskTracker,
    cancel: CancellationToken,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

impl Endpoint {
    /// Listens, and connects to nobody before [`Endpoint::admit`].
    ///
    /// # Errors
    /// [`StartError`]: an address that cannot be listened on, a resolver or multicast that does not work.
    pub fn start(config: NetConfig) -> Result<(Self, mpsc::Receiver<NetEvent>), StartError> {
        let site = SiteId::from(config.key.verifying_key());
        let keys = identity::keypair(&config.key);
        let own = keys.public().to_peer_id();
        let (peers, metrics, topics) = (PeerTable::default(), Metrics::default(), Topics::of(&config.mesh));
        let protocol_version = format!("godwit/1/{}", config.mesh);
        let twins = Arc::new(Twins::new(config.key.clone(), config.mesh));
        let identify = identify::Config::new(protocol_version.clone(), keys.public()).with_cache_size(0);
        let quic = quic::Connections::default();
        let (transport, relayed) = transport::relayed(&keys, &quic)?;
        let behaviour = Behaviour::new(Parts {
            own,
            peers: peers.clone(),
            metrics: metrics.clone(),
            identify: identify.with_agent_version(twins.incarnation()),
            gossip: gossip::behaviour(&topics)?,
            mdns: config
                .mdns
                .then(|| mdns::tokio::Behaviour::new(mdns::Config::default(), own))
                .transpose()
                .map_err(StartError::Mdns)?,
            relayed,
            reach: config.reach,
        });
        let control = behaviour.member_streams();
        let client_control = behaviour.client_streams();
        let mut swarm = transport::swarm(&keys, transport, behaviour);
        for address in config.listen {
            swarm.listen_on(address.clone()).map_err(|source| StartError::Listen { address, source })?;
        }

        let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
        let (events, consumer) = mpsc::channel(EVENTS_MAX);
        let (commands, obeyed) = mpsc::channel(COMMANDS_MAX);
        let (verdicts, judged) = mpsc::channel(COMMANDS_MAX);
        let (members, members_seen) = watch::channel(MemberSet::new());
        let (kept, kept_seen) = watch::channel(None);
        let summaries = Summaries::new(config.mesh, peers.clone());
        let clients = Arc::new(ClientChanges::default());
        let (listening, addresses) = watch::channel(Vec::new());
        let (reach, reached) = watch::channel(Reach::default());
        let links = Arc::new(Links::new(
            control.clone(),
            config.mesh,
            Dialler { peers: peers.clone(), commands: commands.clone() },
            metrics.clone(),
            tasks.clone(),
            cancel.clone(),
        ));
        let verifier = Verifier {
            mesh: config.mesh,
            peers: peers.clone(),
            metrics: metrics.clone(),
            events: events.clone(),
            verdicts,
            sequences: Arc::default(),
            summaries: summaries.clone(),
            audience: Arc::clone(&links.audience),
        };
        let seeds = addresses::known_seeds(&peers, config.peers);
        let task = Task {
            own,
            swarm,
            peers: peers.clone(),
            metrics: metrics.clone(),
            topics,
            protocol_version,
            seeds,
            links: Arc::clone(&links),
            twins: Arc::clone(&twins),
            quic,
            wires: Wires {
                commands: obeyed,
                members: members_seen,
                kept: kept_seen,
                clients: Arc::clone(&clients),
                listening,
                events: events.clone(),
                heard: verifier.clone().start(&tasks, &cancel),
                verdicts: judged,
                cancel: cancel.clone(),
            },
            reach: Reaching::new(config.reach, reach),
            state: State::default(),
        };
        tasks.spawn(task.run());
        let acceptor =
            Acceptor { peers: peers.clone(), metrics: metrics.clone(), tasks: tasks.clone(), cancel: cancel.clone() };
        let endpoint = Self(Arc::new(Inner {
            site,
            mesh: config.mesh,
            peers,
            metrics,
            links,
            members,
            kept,
            summaries,
            twins,
            transfers: Arc::default(),
            failover: Arc::default(),
            clients,
            listening: addresses,
            reach: reached,
            commands,
            events,
            control,
            client_control,
            acceptor,
            tasks,
            cancel,
        }));
        endpoint.accept_own(Arc::new(verifier));
        Ok((endpoint, consumer))
    }

    /// Accepts what this module itself consumes.
    fn accept_own(&self, verifier: Arc<Verifier>) {
        let inner = &self.0;
        let inbound = {
            let (metrics, events, failover) =
                (inner.metrics.clone(), inner.events.clone(), Arc::clone(&inner.failover));
            move |site| Inbound {
                site,
                metrics: metrics.clone(),
                events: events.clone(),
                failover: Arc::clone(&failover),
            }
        };
        let ledger = inbound.clone();
        self.serve(Protocol::Ledger, move |site, stream| ledger(site).ledger(stream));
        let news = inbound.clone();
        self.serve(Protocol::News, move |site, stream| news::receive(news(site), Arc::clone(&verifier), site, stream));
        self.serve_probes();
        self.serve(Protocol::Word, move |site, stream| inbound(site).words(stream));
        self.serve(Protocol::Keep, |_, mut stream| async move {
            if greet(&mut stream).await.is_ok() {
                // The opener sends nothing, so this is the stream's end.
                let _ = stream.read_u8().await;
            }
        });
        let summaries = inner.summaries.clone();
        self.serve(Protocol::Summaries, move |_, stream| summaries.clone().serve(stream));
        let twins = Arc::clone(&inner.twins);
        self.serve(Protocol::Twin, move |_, stream| Arc::clone(&twins).serve(stream));
        let reports = Reports {
            mesh: inner.mesh,
            metrics: inner.metrics.clone(),
            events: inner.events.clone(),
            last: Arc::default(),
        };
        let incoming =
            inner.client_control.clone().accept(Protocol::Report.name(&inner.mesh)).expect("registered once");
        let client = |peers: &PeerTable, peer: &PeerId| match peers.standing(peer) {
            Some(Standing::Client(client)) => Some(client),
            _ => None,
        };
        let serve = move |client, stream| reports.clone().serve(client, stream);
        inner.acceptor.serve(Protocol::Report, incoming, client, serve);
    }

    /// Serves members' streams of a protocol, each in a task of its own that ends with the network. The server
    /// [greets](greet) those it accepts.
    ///
    /// # Panics
    /// If the protocol is served already.
    pub fn serve<S, F>(&self, protocol: Protocol, serve: S)
    where
        S: Fn(SiteId, PeerStream) -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.serve_version(protocol.into(), serve);
    }

    fn serve_version<S, F>(&self, protocol: Versioned, serve: S)
    where
        S: Fn(SiteId, PeerStream) -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let inner = &self.0;
        let incoming = inner.control.clone().accept(protocol.name(&inner.mesh)).expect("each protocol has one server");
        inner.acceptor.serve(protocol.0, incoming, |peers, peer| peers.member(peer), serve);
    }

    /// Replaces the members. Others are disconnected, new ones are dialled.
    pub fn admit(&self, members: MemberSet) {
        self.0.members.send_replace(members);
    }

    /// Gives messages about leases and takeovers a queue of their own, in which they wait behind no blocks.
    ///
    /// # Panics
    /// If it was called before.
    #[must_use]
    pub fn failover_events(&self) -> mpsc::Receiver<NetEvent> {
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        self.0.failover.set(sender).expect("the queue has one consumer");
        receiver
    }

    /// Lets more clients report.
    pub fn admit_clients(&self, clients: Vec<ClientId>) {
        self.0.clients.put(clients, true);
    }

    /// These clients may report no more: they are disconnected.
    pub fn dismiss_clients(&self, clients: Vec<ClientId>) {
        self.0.clients.put(clients, false);
    }

    /// This site.
    #[must_use]
    pub fn site(&self) -> SiteId {
        self.0.site
    }

    /// The mesh.
    #[must_use]
    pub fn mesh(&self) -> MeshId {
        self.0.mesh
    }

    /// What the network counts.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Whether a member is connected.
    #[must_use]
    pub fn is_connected(&self, site: &SiteId) -> bool {
        self.0.peers.peer(site).is_some_and(|peer| self.0.peers.is_connected(&peer))
    }

    /// The site that relays the connection to a member; `None` if it is direct, or there is none.
    #[must_use]
    pub fn relay_of(&self, site: &SiteId) -> Option<SiteId> {
        match self.0.peers.way(&self.0.peers.peer(site)?)? {
            Way::Direct => None,
            Way::Relayed(relay) => identity::site_of(&relay).ok(),
        }
    }

    /// The round trips to members that were measured since the last call. Each connection is measured every 5 s.
    #[must_use]
    pub fn take_round_trips(&self) -> HashMap<SiteId, Duration> {
        self.0.peers.take_round_trips()
    }

    /// How other sites reach this one.
    #[must_use]
    pub fn reach(&self) -> Reach {
        self.0.reach.borrow().clone()
    }

    /// The addresses on which it listens, as they become known.
    #[must_use]
    pub fn listening(&self) -> watch::Receiver<Vec<Multiaddr>> {
        self.0.listening.clone()
    }

    /// Puts a ledger message into a member's queue. It may be lost: the connection may be, or the queue may overflow.
    ///
    /// # Errors
    /// [`SendError::NotMember`], [`SendError::TooLarge`], [`SendError::Closed`].
    pub fn send_ledger(&self, to: SiteId, bytes: &Arc<[u8]>) -> Result<(), SendError> {
        self.0.links.send_ledger(to, bytes)
    }

    /// Sends a word to a member. `Ok` says that it was handed to the connection, not that it was understood.
    ///
    /// # Errors
    /// [`SendError`] says why it did not go out.
    pub async fn send_word(&self, to: SiteId, word: &DirectMessage) -> Result<(), SendError> {
        self.0.links.send_word(to, word).await
    }

    /// Opens a stream to a connected member, or to any in a large mesh.
    ///
    /// # Errors
    /// [`OpenError`], at the latest after 5 s, and as long again for a dial.
    pub async fn open(&self, site: SiteId, protocol: Protocol) -> Result<PeerStream, OpenError> {
        self.0.links.open(site, protocol.into()).await
    }

    /// Where those who use the streams count and tell what they refuse.
    #[must_use]
    pub fn refusals(&self) -> Refusals {
        Refusals { metrics: self.0.metrics.clone(), events: self.0.events.clone() }
    }

    /// Closes all connections and ends all tasks of the network.
    pub async fn shutdown(&self) {
        self.0.cancel.cancel();
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }
}
