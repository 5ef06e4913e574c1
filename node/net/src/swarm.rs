//! The task that owns the swarm: behaviours in, events out. It never waits for anybody: what the consumer is slow to
//! take waits in a bounded outbox, and while that is full the swarm rests.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use godwit_deadline::scaled;
use godwit_protocol::SiteId;
use libp2p::connection_limits::{self, ConnectionLimits};
use libp2p::core::ConnectedPoint;
use libp2p::core::transport::PortUse;
use libp2p::gossipsub::PublishError;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, ListenError, NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm, autonat, dcutr, gossipsub, identify, mdns, ping, relay};
use rand::RngExt;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::admission::{Admission, Denied, MembersOnly};
use super::buffers;
use super::gossip::{Heard, Kind, Topics, Verdict};
use super::metrics::Metrics;
use super::pace::Pace;
use super::peers::{ClientChanges, MemberSet, PeerTable, Way};
use super::reach::{self, Reaching};
use super::redial::Redial;
use super::refusal::Refusal;
use super::relay::Relay;
use super::{NetEvent, direct::Links};

/// Events waiting for the consumer: connections and refusals come in bursts of at most the number of peers.
const OUTBOX_MAX: usize = 1024;
/// The longest wait for connections to close at shutdown.
const CLOSING_MAX: Duration = Duration::from_millis(500);
/// The swarm sleeps so long when nobody is to be dialled; any command wakes it.
const NOTHING_DUE: Duration = Duration::from_secs(3600);
/// A TCP connection is dead when two pings in a row have no answer. Behind a checkpoint on a slow link one takes seconds.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_MAX: Duration = Duration::from_secs(10);
/// Some hundreds of members and as many clients. A client is taken while there are fewer connections, a member always.
const CONNECTIONS_MAX: u32 = 2048;
/// What identify tells us about a peer is compared, never shown; more than this is not kept.
const AGENT_MAX: usize = 128;

/// Everything a connection carries.
#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    // In this order each one judges a new connection.
    limits: connection_limits::Behaviour,
    /// For whoever is no member.
    room: connection_limits::Behaviour,
    admission: Admission,
    ping: ping::Behaviour,
    mdns: Toggle<mdns::tokio::Behaviour>,
    reports: libp2p_stream::Behaviour,
    pub(super) mesh: MembersOnly<MeshBehaviour>,
}

/// What only members get.
#[derive(NetworkBehaviour)]
pub(super) struct MeshBehaviour {
    identify: identify::Behaviour,
    gossip: gossipsub::Behaviour,
    streams: libp2p_stream::Behaviour,
    autonat: autonat::Behaviour,
    pub(super) relay: Relay,
    relayed: relay::client::Behaviour,
    punch: dcutr::Behaviour,
}

/// The parts of a behaviour that differ from site to site.
pub(super) struct Parts {
    pub(super) own: PeerId,
    pub(super) peers: PeerTable,
    pub(super) metrics: Metrics,
    pub(super) identify: identify::Config,
    pub(super) gossip: gossipsub::Behaviour,
    pub(super) mdns: Option<mdns::tokio::Behaviour>,
    pub(super) relayed: relay::client::Behaviour,
    pub(super) reach: reach::Settings,
}

impl Behaviour {
    pub(super) fn new(parts: Parts) -> Self {
        let relayed = parts.metrics.relayed.clone();
        Self {
            limits: connection_limits::Behaviour::new(limits()),
            room: room(),
            admission: Admission::new(parts.peers.clone(), parts.metrics),
            ping: ping::Behaviour::new(ping::Config::new().with_interval(PING_INTERVAL).with_timeout(scaled(PING_MAX))),
            mdns: parts.mdns.into(),
            reports: libp2p_stream::Behaviour::new(),
            mesh: MembersOnly::new(
                MeshBehaviour {
                    identify: identify::Behaviour::new(parts.identify),
                    gossip: parts.gossip,
                    streams: libp2p_stream::Behaviour::new(),
                    autonat: autonat::Behaviour::new(parts.own, reach::probing(parts.reach)),
                    relay: Relay::new(parts.own, parts.reach.relayed_bytes_per_second(), relayed),
                    relayed: parts.relayed,
                    punch: dcutr::Behaviour::new(parts.own),
                },
                parts.peers,
            ),
        }
    }

    pub(super) fn member_streams(&self) -> libp2p_stream::Control {
        self.mesh.inner.streams.new_control()
    }

    pub(super) fn client_streams(&self) -> libp2p_stream::Control {
        self.reports.new_control()
    }
}

fn limits() -> ConnectionLimits {
    ConnectionLimits::default()
        // Handshakes under way: who floods us with them does not exhaust our memory. One network has a part of them at most, as
        // `Admission` sees to.
        .with_max_pending_incoming(Some(128))
        .with_max_pending_outgoing(Some(128))
        // Both sides may dial at once, directly and through relays, and try whether the other one can be dialled.
        .with_max_established_per_peer(Some(8))
}

fn room() -> connection_limits::Behaviour {
    connection_limits::Behaviour::new(ConnectionLimits::default().with_max_established(Some(CONNECTIONS_MAX)))
}

/// However many clients there are, members find room.
fn make_room(room: &mut connection_limits::Behaviour, before: &[PeerId], members: &[PeerId]) {
    before.iter().for_each(|peer| room.remove_peer_id(peer));
    members.iter().for_each(|peer| room.bypass_peer_id(peer));
}

/// What the endpoint asks of the task.
#[derive(Debug)]
pub(super) enum Command {
    Publish { kind: Kind, data: Vec<u8>, done: oneshot::Sender<Result<(), PublishError>> },
}

/// The channels between the task and the rest.
pub(super) struct Wires {
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) members: watch::Receiver<MemberSet>,
    pub(super) clients: Arc<ClientChanges>,
    pub(super) listening: watch::Sender<Vec<Multiaddr>>,
    pub(super) events: mpsc::Sender<NetEvent>,
    pub(super) heard: mpsc::Sender<Heard>,
    pub(super) verdicts: mpsc::Receiver<Verdict>,
    pub(super) cancel: CancellationToken,
}

/// Whom to dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Target {
    /// At its own addresses, also while it is connected through a relay.
    Member(PeerId),
    /// Through those who relay for it.
    Relayed(PeerId),
    /// A configured address whose peer is not known yet, by its index.
    Seed(usize),
}

/// A connected peer, from its first connection to its last.
#[derive(Default)]
struct Peer {
    connections: HashMap<ConnectionId, Connection>,
    /// The incarnation that was announced as connected.
    announced: Option<String>,
    /// Whether it offers to relay for others.
    relays: bool,
}

struct Connection {
    /// Where it leads to.
    remote: Multiaddr,
    /// Who relays it; none if it is direct.
    relay: Option<PeerId>,
    /// The incarnation that identified itself on it.
    incarnation: Option<String>,
    /// Whether it was the peer's only one when it came: on others gossip does not say what this site subscribes to.
    greeted: bool,
}

impl Peer {
    fn direct(&self) -> Option<&Connection> {
        self.connections.values().find(|connection| connection.relay.is_none())
    }

    fn way(&self) -> Option<Way> {
        let relay = self.connections.values().find_map(|connection| connection.relay);
        if self.direct().is_some() { Some(Way::Direct) } else { relay.map(Way::Relayed) }
    }
}

/// The task's state.
pub(super) struct Task {
    pub(super) own: PeerId,
    pub(super) swarm: Swarm<Behaviour>,
    pub(super) peers: PeerTable,
    pub(super) metrics: Metrics,
    pub(super) topics: Topics,
    /// The mesh, as identify says it.
    pub(super) protocol_version: String,
    pub(super) seeds: Vec<Multiaddr>,
    pub(super) links: Arc<Links>,
    pub(super) wires: Wires,
    pub(super) reach: Reaching,
    pub(super) state: State,
}

/// What the task remembers.
#[derive(Default)]
pub(super) struct State {
    peers: HashMap<PeerId, Peer>,
    redial: Redial<Target>,
    dialling: HashMap<ConnectionId, Target>,
    outbox: VecDeque<NetEvent>,
    pace: Pace,
}

impl State {
    /// Members that offer to relay, with the address of their direct connection.
    pub(super) fn offering(&self) -> impl Iterator<Item = (PeerId, Multiaddr)> {
        let relays = self.peers.iter().filter(|(_, peer)| peer.relays);
        relays.filter_map(|(id, peer)| Some((*id, peer.direct()?.remote.clone())))
    }

    fn is_direct(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.direct().is_some())
    }
}

impl Task {
    /// Runs until cancelled, then closes all connections.
    pub(super) async fn run(mut self) {
        let seeds = 0..self.seeds.len();
        self.state.redial.want(|_| true, seeds.map(Target::Seed), Instant::now());
        self.members_changed();
        self.clients_changed();
        let (cancel, events) = (self.wires.cancel.clone(), self.wires.events.clone());
        let mut attend = tokio::time::interval(reach::ATTEND);
        attend.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let wake = self.state.redial.next().unwrap_or_else(|| Instant::now() + NOTHING_DUE);
            let rest = self.state.outbox.len() >= OUTBOX_MAX;
            tokio::select! {
                () = cancel.cancelled() => break,
                permit = events.reserve(), if !self.state.outbox.is_empty() => match permit {
                    Ok(permit) => if let Some(event) = self.state.outbox.pop_front() { permit.send(event) },
                    Err(_) => break, // nobody listens any more
                },
                Some(command) = self.wires.commands.recv() => self.obey(command),
                Ok(()) = self.wires.members.changed() => self.members_changed(),
                () = self.wires.clients.arrived() => self.clients_changed(),
                Some(verdict) = self.wires.verdicts.recv() => self.judge(&verdict),
                () = tokio::time::sleep_until(wake.into()) => self.dial_due(),
                _ = attend.tick() => self.attend(),
                event = self.swarm.select_next_some(), if !rest => self.handle(event),
            }
        }
        self.close().await;
    }

    async fn close(mut self) {
        for peer in self.swarm.connected_peers().copied().collect::<Vec<_>>() {
            // An error says that it is gone already.
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let closed = async {
            while self.swarm.connected_peers().next().is_some() {
                self.swarm.select_next_some().await;
            }
        };
        // A peer that does not answer finds out by its own timeout.
        let _ = tokio::time::timeout(CLOSING_MAX, closed).await;
    }

    fn obey(&mut self, command: Command) {
        match command {
            Command::Publish { kind, data, done } => {
                let gossip = &mut self.swarm.behaviour_mut().mesh.inner.gossip;
                let published = gossip.publish(self.topics.topic(kind).hash(), data).map(|_| ());
                // Whoever asked may have stopped waiting.
                let _ = done.send(published);
            }
        }
    }

    fn members_changed(&mut self) {
        let members = self.wires.members.borrow_and_update().clone();
        let before = self.peers.members();
        self.peers.set_members(&members, &self.own);
        let members = self.peers.members();
        make_room(&mut self.swarm.behaviour_mut().room, &before, &members);
        self.reviewed();
        let targets = members.into_iter().flat_map(|peer| [Target::Member(peer), Target::Relayed(peer)]);
        let peers = &self.peers;
        let wanted = |target: &Target| match target {
            Target::Member(peer) | Target::Relayed(peer) => peers.member(peer).is_some(),
            Target::Seed(_) => true,
        };
        let now = Instant::now();
        self.state.redial.want(wanted, targets, now);
        for (peer, state) in &self.state.peers {
            self.state.redial.established(&Target::Relayed(*peer));
            if state.direct().is_some() {
                self.state.redial.established(&Target::Member(*peer));
            }
        }
        // A seed may have been refused because its key was not a member's yet.
        for seed in 0..self.seeds.len() {
            self.state.redial.hurry(&Target::Seed(seed), now);
        }
        self.links.retain_members();
        self.state.pace.retain(|peer| self.peers.member(peer).is_some());
    }

    fn clients_changed(&mut self) {
        let changes = self.wires.clients.take();
        self.peers.change_clients(&changes);
        // Nobody who is admitted has a connection yet.
        if changes.values().any(|admitted| !admitted) {
            self.reviewed();
        }
    }

    fn reviewed(&mut self) {
        self.swarm.behaviour_mut().admission.review();
    }

    fn judge(&mut self, verdict: &Verdict) {
        let Verdict { id, from, acceptance, moved } = verdict;
        if let Some(peer) = moved {
            self.state.redial.hurry(&Target::Relayed(*peer), Instant::now());
        }
        let acceptance = match acceptance {
            gossipsub::MessageAcceptance::Accept => gossipsub::MessageAcceptance::Accept,
            gossipsub::MessageAcceptance::Reject => gossipsub::MessageAcceptance::Reject,
            gossipsub::MessageAcceptance::Ignore => gossipsub::MessageAcceptance::Ignore,
        };
        self.swarm.behaviour_mut().mesh.inner.gossip.report_message_validation_result(id, from, acceptance);
    }

    fn dial_due(&mut self) {
        let now = Instant::now();
        for target in self.state.redial.take_due(now) {
            let options = match target {
                Target::Member(peer) if self.state.is_direct(&peer) => {
                    self.state.redial.established(&target);
                    continue;
                }
                Target::Relayed(peer) if self.swarm.is_connected(&peer) => {
                    self.state.redial.established(&target);
                    continue;
                }
                Target::Member(peer) => DialOpts::peer_id(peer).condition(PeerCondition::Always).build(),
                // Apart from its own addresses: one of those may belong to somebody else on this network, and end the dial.
                Target::Relayed(peer) => match self.peers.circuits(&peer) {
                    // Nobody relays for it; if somebody does later, it is dialled at once.
                    circuits if circuits.is_empty() => {
                        self.state.redial.failed(&target, now, jitter());
                        continue;
                    }
                    circuits => DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(circuits).build(),
                },
                Target::Seed(seed) => DialOpts::unknown_peer_id().address(self.seeds[seed].clone()).build(),
            };
            let connection = options.connection_id();
            self.state.dialling.insert(connection, target);
            if let Err(error) = self.swarm.dial(options) {
                debug!(?target, %error, "not dialled");
                self.state.dialling.remove(&connection);
                self.state.redial.failed(&target, now, jitter());
            }
        }
    }

    fn handle(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Mesh(event)) => self.handle_mesh(event),
            SwarmEvent::Behaviour(BehaviourEvent::Mdns(mdns::Event::Discovered(found))) => {
                for (peer, _) in found {
                    self.state.redial.hurry(&Target::Member(peer), Instant::now());
                }
            }
            SwarmEvent::Behaviour(BehaviourEvent::Ping(ping::Event { peer, connection, result: Err(error) })) => {
                debug!(net.peer = %peer, %error, "a connection does not answer");
                self.swarm.close_connection(connection);
            }
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.established(peer_id, connection_id, &endpoint);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, .. } => self.closed(peer_id, connection_id),
            SwarmEvent::IncomingConnectionError { peer_id, error, .. } => {
                if let ListenError::Denied { cause } = &error {
                    self.denied(peer_id, cause);
                } else {
                    debug!(%error, "an incoming connection failed");
                }
            }
            SwarmEvent::OutgoingConnectionError { connection_id, peer_id, error } => {
                self.dial_failed(connection_id, peer_id, &error);
            }
            SwarmEvent::ListenerClosed { listener_id, .. } if self.unreserved(listener_id) => {}
            // Who relays for this site is told otherwise.
            SwarmEvent::NewListenAddr { address, .. } if address.iter().any(|part| part == Protocol::P2pCircuit) => {}
            SwarmEvent::NewListenAddr { address, .. } => {
                info!(net.address = %address, "listening");
                let udp =
                    address.iter().find_map(|part| if let Protocol::Udp(port) = part { Some(port) } else { None });
                if let Some(Err(error)) = udp.map(buffers::widen) {
                    warn!(%error, "datagrams have no more room than the system gives them: transfers may be slow");
                }
                self.listens(&address);
                self.wires.listening.send_modify(|all| all.push(address));
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.wires.listening.send_modify(|all| all.retain(|other| *other != address));
            }
            SwarmEvent::ListenerClosed { addresses, reason: Err(error), .. } => {
                warn!(?addresses, %error, "a listener ended");
            }
            SwarmEvent::ListenerError { error, .. } => warn!(%error, "a listener failed"),
            _ => {}
        }
    }

    fn handle_mesh(&mut self, event: MeshBehaviourEvent) {
        match event {
            MeshBehaviourEvent::Identify(identify::Event::Received { connection_id, peer_id, info }) => {
                self.identified(peer_id, connection_id, &info);
            }
            MeshBehaviourEvent::Gossip(gossipsub::Event::Message { propagation_source, message_id, message }) => {
                let Some(kind) = self.topics.kind(&message.topic) else { return };
                let heard = Heard { id: message_id.clone(), from: propagation_source, kind, data: message.data };
                let refusal = if !self.state.pace.admits(propagation_source, Instant::now()) {
                    Some(Refusal::Flood)
                } else if self.wires.heard.try_send(heard).is_err() {
                    Some(Refusal::Overload)
                } else {
                    None
                };
                if let Some(what) = refusal {
                    self.ignore(message_id, propagation_source, what);
                }
            }
            MeshBehaviourEvent::Autonat(event) => self.probed(&event),
            MeshBehaviourEvent::Relayed(relay::client::Event::ReservationReqAccepted { relay_peer_id, .. }) => {
                self.reserved(&relay_peer_id);
            }
            MeshBehaviourEvent::Punch(dcutr::Event { remote_peer_id, result }) => match result {
                Ok(_) => debug!(net.peer = %remote_peer_id, "reached directly in spite of routers between"),
                Err(error) => debug!(net.peer = %remote_peer_id, %error, "not reached directly: the relay stays"),
            },
            _ => {}
        }
    }

    /// Gossip that is not looked at is not passed on either. It is counted; to tell of each would flood whoever is told.
    fn ignore(&mut self, message: gossipsub::MessageId, from: PeerId, what: Refusal) {
        self.metrics.refuse(what);
        if self.state.outbox.is_empty() {
            self.refused(Some(from), what);
        }
        self.judge(&Verdict { id: message, from, acceptance: gossipsub::MessageAcceptance::Ignore, moved: None });
    }

    fn established(&mut self, peer: PeerId, id: ConnectionId, endpoint: &ConnectedPoint) {
        if matches!(endpoint, ConnectedPoint::Dialer { port_use: PortUse::New, .. }) {
            // AutoNAT's: it has shown the peer that it can be dialled, and is of no other use.
            self.swarm.close_connection(id);
            return;
        }
        let remote = endpoint.get_remote_address().clone();
        if let Some(Target::Seed(seed)) = self.state.dialling.remove(&id) {
            // From now on the peer is dialled by name.
            self.state.redial.forget(&Target::Seed(seed));
            self.peers.learn(peer, remote.clone());
        }
        let relay = self.relay_of(endpoint);
        if relay.is_none() {
            self.state.redial.established(&Target::Member(peer));
        }
        self.state.redial.established(&Target::Relayed(peer));
        let connections = &mut self.state.peers.entry(peer).or_default().connections;
        let greeted = connections.is_empty();
        connections.insert(id, Connection { remote, relay, incarnation: None, greeted });
        self.note_reached(&peer);
    }

    fn relay_of(&self, endpoint: &ConnectedPoint) -> Option<PeerId> {
        let (ConnectedPoint::Dialer { address, .. } | ConnectedPoint::Listener { local_addr: address, .. }) = endpoint;
        let parts: Vec<Protocol<'_>> = address.iter().collect();
        let circuit = parts.iter().position(|part| *part == Protocol::P2pCircuit)?;
        if let Some(Protocol::P2p(relay)) = parts[..circuit].last() {
            return Some(*relay);
        }
        // A relay that dialled this site is known by its connection. If that is gone, this one ends too.
        let relay: Multiaddr = parts[..circuit].iter().cloned().collect();
        let leads = |peer: &Peer| peer.connections.values().any(|connection| connection.remote == relay);
        Some(self.state.peers.iter().find(|(_, peer)| leads(peer)).map_or(self.own, |(id, _)| *id))
    }

    /// A peer is announced when it has said which mesh it is of. If it says that it is another incarnation than before,
    /// its process was restarted: connections of the old one are dead, whatever the transport believes, and the new one has not
    /// been greeted. All of them end, and the next is the first again.
    fn identified(&mut self, peer: PeerId, connection: ConnectionId, info: &identify::Info) {
        let Some(site) = self.peers.member(&peer) else { return };
        if info.protocol_version != self.protocol_version {
            warn!(net.peer = %site, net.mesh = %info.protocol_version.escape_debug(), "a peer of another mesh");
            self.refused(Some(peer), Refusal::WrongMesh);
            self.metrics.refuse(Refusal::WrongMesh);
            // An error says that it is gone already.
            let _ = self.swarm.disconnect_peer_id(peer);
            return;
        }
        self.suppose(&info.observed_addr);
        let incarnation: String = info.agent_version.chars().take(AGENT_MAX).collect();
        let Some(state) = self.state.peers.get_mut(&peer) else { return };
        let Some(slot) = state.connections.get_mut(&connection) else { return };
        slot.incarnation = Some(incarnation.clone());
        if slot.relay.is_none() {
            state.relays = info.protocols.contains(&relay::HOP_PROTOCOL_NAME);
            self.state.redial.connected(&Target::Member(peer));
            // Both ends have this one now; what ran through a relay begins anew on it.
            for (slower, _) in state.connections.iter().filter(|(_, connection)| connection.relay.is_some()) {
                self.swarm.close_connection(*slower);
            }
        }
        match &state.announced {
            Some(before) if *before == incarnation => return self.note_way(&peer),
            Some(_) => {
                // An error says that it is gone already.
                let _ = self.swarm.disconnect_peer_id(peer);
                return;
            }
            None => state.announced = Some(incarnation),
        }
        self.metrics.peers.inc();
        self.state.redial.connected(&Target::Relayed(peer));
        self.note_way(&peer);
        self.tell(NetEvent::Connected(site));
    }

    /// A router that keeps ports keeps them for UDP and TCP alike, but a peer sees only the one that its connection uses. Two
    /// sites pass their routers only if both try the same transport.
    fn suppose(&mut self, observed: &Multiaddr) {
        let relayed = |address: &Multiaddr| address.iter().any(|part| part == Protocol::P2pCircuit);
        if relayed(observed) {
            return;
        }
        let own: Vec<Multiaddr> = self.swarm.listeners().filter(|own| !relayed(own)).cloned().collect();
        for own in own {
            let outside = match (own.iter().next(), observed.iter().next()) {
                (Some(Protocol::Ip4(_)), Some(Protocol::Ip4(ip))) => own.replace(0, |_| Some(Protocol::Ip4(ip))),
                (Some(Protocol::Ip6(_)), Some(Protocol::Ip6(ip))) => own.replace(0, |_| Some(Protocol::Ip6(ip))),
                _ => None,
            };
            if let Some(outside) = outside {
                self.swarm.behaviour_mut().admission.suppose(outside);
            }
        }
    }

    /// Tells the others how a member is connected.
    fn note_way(&self, peer: &PeerId) {
        let announced = self.state.peers.get(peer).filter(|state| state.announced.is_some());
        self.peers.set_way(peer, announced.and_then(Peer::way));
    }

    /// Tells the others from where a peer is connected, as long as it is.
    fn note_reached(&self, peer: &PeerId) {
        let connections = self.state.peers.get(peer).into_iter().flat_map(|state| state.connections.values());
        self.peers.set_reached(peer, connections.map(|connection| (&connection.remote, connection.relay.is_some())));
    }

    fn closed(&mut self, peer: PeerId, id: ConnectionId) {
        let Some(state) = self.state.peers.get_mut(&peer) else { return };
        let Some(connection) = state.connections.remove(&id) else { return };
        let now = Instant::now();
        if connection.relay.is_none() && state.direct().is_none() {
            self.state.redial.failed(&Target::Member(peer), now, jitter());
        }
        if !state.connections.is_empty() {
            let is_same =
                |other: &Connection| other.incarnation.is_some() && other.incarnation == connection.incarnation;
            if connection.greeted && !state.connections.values().any(is_same) {
                // The process that was greeted was another one, or has not lived to hear it.
                let _ = self.swarm.disconnect_peer_id(peer);
            }
            self.note_way(&peer);
            self.note_reached(&peer);
            return;
        }
        self.state.redial.failed(&Target::Relayed(peer), now, jitter());
        let announced = self.state.peers.remove(&peer).is_some_and(|state| state.announced.is_some());
        if announced {
            self.metrics.peers.dec();
            self.note_way(&peer);
            if let Ok(site) = super::identity::site_of(&peer) {
                self.tell(NetEvent::Disconnected(site));
            }
        }
    }

    fn dial_failed(&mut self, connection: ConnectionId, peer: Option<PeerId>, error: &DialError) {
        debug!(peer = ?peer, %error, "dial failed");
        if let DialError::Denied { cause } = error {
            self.denied(peer, cause);
        }
        // Others than ours are AutoNAT's and those of relays and of DCUtR, which see to them themselves.
        if let Some(target) = self.state.dialling.remove(&connection) {
            self.state.redial.failed(&target, Instant::now(), jitter());
        }
    }

    fn denied(&mut self, peer: Option<PeerId>, cause: &libp2p::swarm::ConnectionDenied) {
        if let Some(Denied(what)) = cause.downcast_ref() {
            self.refused(peer, *what);
        } else if cause.downcast_ref::<connection_limits::Exceeded>().is_some() {
            self.metrics.refuse(Refusal::TooManyConnections);
            self.refused(peer, Refusal::TooManyConnections);
        }
    }

    /// Tells of a refusal that was counted where it happened.
    fn refused(&mut self, peer: Option<PeerId>, what: Refusal) {
        let peer: Option<SiteId> = peer.and_then(|peer| super::identity::site_of(&peer).ok());
        debug!(net.peer = ?peer, net.refusal = %what, "refused");
        self.tell(NetEvent::Refused { peer, what });
    }

    fn tell(&mut self, event: NetEvent) {
        self.state.outbox.push_back(event);
    }
}

fn jitter() -> u16 {
    rand::rng().random_range(0..=1000)
}

#[cfg(test)]
mod tests {
    use libp2p::swarm::FromSwarm;
    use libp2p::swarm::behaviour::ConnectionEstablished;

    use super::*;

    #[test]
    fn a_member_finds_room_at_a_site_that_is_full_of_clients() {
        let (mut room, member, nowhere) = (room(), PeerId::random(), Multiaddr::empty());
        make_room(&mut room, &[], &[member]);
        let endpoint = ConnectedPoint::Listener { local_addr: nowhere.clone(), send_back_addr: nowhere.clone() };
        let mut connects = |id: u32, peer_id: PeerId| {
            let connection_id = ConnectionId::new_unchecked(id as usize);
            let taken = room.handle_established_inbound_connection(connection_id, peer_id, &nowhere, &nowhere).is_ok();
            if taken {
                room.on_swarm_event(FromSwarm::ConnectionEstablished(ConnectionEstablished {
                    peer_id,
                    connection_id,
                    endpoint: &endpoint,
                    failed_addresses: &[],
                    other_established: 0,
                }));
            }
            taken
        };
        assert!((0..CONNECTIONS_MAX).all(|id| connects(id, PeerId::random())));
        assert!(!connects(CONNECTIONS_MAX, PeerId::random()));
        assert!(connects(CONNECTIONS_MAX + 1, member));
    }
}
