//! The task that owns the libp2p swarm: dials members, and turns swarm events into `NetEvent`s. It never blocks on its
//! consumer: events wait in a bounded outbox, and the swarm is not polled while that is full.

mod behaviour;
mod bounded;
mod connections;
mod pings;
mod rivals;
mod upgrade;
mod vantage;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use godwit_protocol::SiteId;
use libp2p::connection_limits;
use libp2p::gossipsub::PublishError;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, ListenError, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm, dcutr, gossipsub, identify, mdns, ping, relay};
use rand::RngExt;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::admission::Denied;
use super::gossip::{Heard, Kind, Topics, Verdict};
use super::metrics::Metrics;
use super::pace::Pace;
use super::peers::{ClientChanges, MemberSet, PeerTable};
use super::quic;
use super::reach::{self, Reaching};
use super::redial::Redial;
use super::refusal::Refusal;
use super::twins::Twins;
use super::{NetEvent, direct::Links};
use behaviour::{BehaviourEvent, MeshBehaviourEvent, make_room};
use bounded::Bounded;
use connections::Peer;
use rivals::Rivals;
use vantage::Vantage;

pub(super) use behaviour::{Behaviour, Parts};
pub(super) use bounded::Dialler;

/// Events waiting for the consumer: connections and refusals come in bursts of at most the number of peers.
const OUTBOX_MAX: usize = 1024;
/// The longest wait for connections to close at shutdown.
const CLOSING_MAX: Duration = Duration::from_millis(500);
/// The swarm sleeps so long when nobody is to be dialled; any command wakes it.
const NOTHING_DUE: Duration = Duration::from_secs(3600);

/// The most dials at once, of the 128 that the swarm allows.
const DIALS_MAX: usize = 96;

/// What the endpoint asks of the task.
#[derive(Debug)]
pub(super) enum Command {
    Publish { kind: Kind, data: Vec<u8>, done: oneshot::Sender<Result<(), PublishError>> },
    Demand { peer: PeerId, waiting: oneshot::Sender<()> },
    RecallRelays(Vec<PeerId>),
}

/// The channels between the task and the rest.
pub(super) struct Wires {
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) members: watch::Receiver<MemberSet>,
    pub(super) kept: watch::Receiver<Option<BTreeSet<SiteId>>>,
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
    /// At its QUIC addresses, while it is connected over TCP alone.
    Quic(PeerId),
    /// A configured address whose peer is not known yet, by its index.
    Seed(usize),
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
    pub(super) twins: Arc<Twins>,
    pub(super) quic: quic::Connections,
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
    bounded: Bounded,
    rivals: Rivals,
    vantage: Vantage,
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
        let mut measure = tokio::time::interval(pings::INTERVAL);
        measure.set_missed_tick_behavior(MissedTickBehavior::Delay);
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
                Ok(()) = self.wires.kept.changed() => self.retarget(),
                () = self.wires.clients.arrived() => self.clients_changed(),
                Some(verdict) = self.wires.verdicts.recv() => self.judge(&verdict),
                () = tokio::time::sleep_until(wake.into()) => self.dial_due(),
                _ = attend.tick() => {
                    self.survey();
                    self.review_rivals();
                    self.attend();
                    self.trim_connections();
                }
                _ = measure.tick() => {
                    self.quic.round_trips().iter().for_each(|(peer, took)| self.peers.note_round_trip(peer, *took));
                }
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
            Command::Demand { peer, waiting } => self.demand(peer, waiting),
            Command::RecallRelays(relays) => {
                self.reach.recalled = relays;
                self.retarget();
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
        self.retarget();
        // A seed may have been refused because its key was not a member's yet.
        for seed in 0..self.seeds.len() {
            self.state.redial.hurry(&Target::Seed(seed), Instant::now());
        }
        self.links.retain_members();
        self.state.pace.retain(|peer| self.peers.member(peer).is_some());
    }

    /// Dials the members that are wanted, and no others.
    fn retarget(&mut self) {
        self.state.bounded.keep(self.wires.kept.borrow_and_update().as_ref(), &self.peers);
        let mut members = self.state.bounded.wanted(&self.peers);
        members.extend(self.reach.recalled.iter().copied().filter(|relay| self.peers.member(relay).is_some()));
        let targets = members.iter().flat_map(|peer| [Target::Member(*peer), Target::Relayed(*peer)]);
        let wanted = |target: &Target| match target {
            Target::Member(peer) | Target::Relayed(peer) => members.contains(peer),
            Target::Quic(_) | Target::Seed(_) => true,
        };
        self.state.redial.want(wanted, targets, Instant::now());
        for (peer, state) in &self.state.peers {
            self.state.redial.established(&Target::Relayed(*peer));
            if state.direct().is_some() {
                self.state.redial.established(&Target::Member(*peer));
            }
        }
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
            self.state.redial.hurry(&Target::Member(*peer), Instant::now());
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
                _ if self.state.dialling.len() >= DIALS_MAX => {
                    self.state.redial.put_off(&target, now);
                    continue;
                }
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
                Target::Quic(peer) => {
                    let addresses = self.peers.addresses(&peer).into_iter().filter(upgrade::is_quic).collect();
                    DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(addresses).build()
                }
                Target::Seed(seed) => DialOpts::unknown_peer_id().address(self.seeds[seed].clone()).build(),
            };
            let connection = options.connection_id();
            self.state.dialling.insert(connection, target);
            if let Err(error) = self.swarm.dial(options) {
                debug!(?target, %error, "cannot dial");
                self.state.dialling.remove(&connection);
                self.state.redial.failed(&target, now, jitter());
            }
        }
        self.end_hopeless_demands();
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
                debug!(net.peer = %peer, %error, "closing a connection after a failed ping");
                self.swarm.close_connection(connection);
            }
            SwarmEvent::Behaviour(BehaviourEvent::Ping(ping::Event { peer, result: Ok(took), .. })) => {
                self.peers.note_round_trip(&peer, took);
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
                self.listens(&address);
                self.wires.listening.send_modify(|all| all.push(address));
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.wires.listening.send_modify(|all| all.retain(|other| *other != address));
            }
            SwarmEvent::ListenerClosed { addresses, reason: Err(error), .. } => {
                warn!(?addresses, %error, "a listener closed");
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
                Ok(_) => debug!(net.peer = %remote_peer_id, "hole punching succeeded"),
                Err(error) => {
                    debug!(net.peer = %remote_peer_id, %error, "hole punching failed: keeping the relayed connection")
                }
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

    fn dial_failed(&mut self, connection: ConnectionId, peer: Option<PeerId>, error: &DialError) {
        debug!(peer = ?peer, %error, "dial failed");
        if let DialError::Denied { cause } = error {
            self.denied(peer, cause);
        }
        if let (Some(peer), DialError::WrongPeerId { address, .. } | DialError::LocalPeerId { address }) = (peer, error)
        {
            self.peers.note_misled(peer, address);
        }
        // Others than ours are AutoNAT's and those of relays and of DCUtR, which see to them themselves.
        if let Some(target) = self.state.dialling.remove(&connection) {
            self.state.redial.failed(&target, Instant::now(), jitter());
            match target {
                Target::Member(peer) if self.peers.circuits(&peer).is_empty() => self.peers.note_undialled(peer),
                Target::Relayed(peer) => self.peers.note_undialled(peer),
                Target::Member(_) | Target::Quic(_) | Target::Seed(_) => {}
            }
            self.end_hopeless_demands();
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
