//! The connections of a site in a large mesh: it keeps some, dials others on demand, and closes those that neither end needs.
//!
//! A site that needs a connection holds a `keep` stream open on it, on which nothing is sent.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use godwit_protocol::{MeshId, SiteId};
use libp2p::PeerId;
use libp2p_stream::Control;
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::{Command, Target, Task};
use crate::peers::{PeerTable, Way};
use crate::stream::{self, OpenError, PeerStream, Versioned};

/// The longest wait for a connection on demand. The site is dialled for this long after the last demand.
const DEMAND: Duration = Duration::from_secs(5);

/// For how long neither end must have needed a connection before it is closed: several times what a `keep` stream takes to open.
const SPARE: Duration = Duration::from_secs(8);

/// The time in which the swarm forgets a closed connection, so that a stream gets another of that peer.
const ANOTHER_CONNECTION: Duration = Duration::from_millis(10);

/// The time in which a connection closes, and may be dialled again.
const CLOSING: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Bounded {
    /// The members to stay connected to; none for all.
    kept: Option<HashSet<PeerId>>,
    /// The members that are dialled on demand: when they were last asked for, and who waits.
    demanded: HashMap<PeerId, (Instant, Vec<oneshot::Sender<()>>)>,
    /// The tasks that hold this site's `keep` streams.
    holding: HashMap<PeerId, AbortOnDropHandle<()>>,
    spare_since: HashMap<PeerId, Instant>,
}

impl Bounded {
    /// The members to dial. One that has not answered stays among them, so that it counts as reachable as soon as it is.
    pub fn wanted(&self, peers: &PeerTable) -> HashSet<PeerId> {
        let Some(kept) = &self.kept else { return peers.members().into_iter().collect() };
        let undialled = peers.undialled();
        kept.iter()
            .chain(self.demanded.keys())
            .chain(&undialled)
            .filter(|peer| peers.member(peer).is_some())
            .copied()
            .collect()
    }

    pub fn keep(&mut self, sites: Option<&BTreeSet<SiteId>>, peers: &PeerTable) {
        self.kept = sites.map(|sites| sites.iter().filter_map(|site| peers.peer(site)).collect());
        peers.set_bounded(sites.is_some());
        if sites.is_none() {
            *self = Self::default();
        }
    }

    pub fn connected(&mut self, peer: &PeerId) {
        self.demanded.get_mut(peer).into_iter().for_each(|(_, waiting)| waiting.clear());
    }
}

/// Has the swarm's task dial members on demand.
#[derive(Clone)]
pub(crate) struct Dialler {
    pub peers: PeerTable,
    pub commands: mpsc::Sender<Command>,
}

impl Dialler {
    /// Opens a stream to a member. The connection may be one that is just closing: a spare one, a relayed one beside a new direct
    /// one, or a probe of AutoNAT. The stream is then opened on the next. That is safe, because nothing is sent before the greeting.
    pub async fn open(
        &self,
        control: &mut Control,
        mesh: &MeshId,
        site: SiteId,
        peer: PeerId,
        protocol: Versioned,
    ) -> Result<PeerStream, OpenError> {
        let mut pauses = [ANOTHER_CONNECTION, CLOSING].into_iter();
        while self.reach(peer).await {
            let opened = stream::open(control, mesh, site, peer, protocol).await;
            let meets_closing = match &opened {
                Err(OpenError::Io { source, .. }) => source.kind() != std::io::ErrorKind::TimedOut,
                Err(error) => matches!(error, OpenError::Refused { .. }),
                // This site's own closing has begun, and takes the stream with it.
                Ok(_) => self.peers.usage().is_closing(&peer),
            };
            let Some(pause) = pauses.next().filter(|_| meets_closing) else { return opened };
            tokio::time::sleep(pause).await;
        }
        Err(OpenError::NotConnected(site))
    }

    /// Whether a member is connected. In a large mesh it is dialled first, unless that has just failed.
    async fn reach(&self, peer: PeerId) -> bool {
        if !self.peers.is_connected(&peer) && self.peers.is_bounded() {
            let (waiting, ended) = oneshot::channel();
            if self.commands.send(Command::Demand { peer, waiting }).await.is_ok() {
                // The task drops the sender when there is nothing more to wait for.
                drop(tokio::time::timeout(scaled(DEMAND), ended).await);
                self.peers.note_undialled(peer);
            }
        }
        self.peers.is_connected(&peer)
    }
}

impl Task {
    pub(super) fn demand(&mut self, peer: PeerId, waiting: oneshot::Sender<()>) {
        if self.state.bounded.kept.is_none() || self.peers.is_connected(&peer) {
            return;
        }
        self.peers.usage().note(peer);
        let now = Instant::now();
        // The pause may follow a closed connection, or a dial from before the member's start. Further demands respect it.
        if !self.state.bounded.demanded.contains_key(&peer)
            && self.peers.member(&peer).is_some_and(|site| self.peers.is_heard(&site))
        {
            self.state.redial.hurry(&Target::Member(peer), now);
            self.state.redial.hurry(&Target::Relayed(peer), now);
        }
        let (asked, all) = self.state.bounded.demanded.entry(peer).or_insert((now, Vec::new()));
        *asked = now;
        all.retain(|earlier| !earlier.is_closed());
        all.push(waiting);
        self.state.redial.want(|_| true, [Target::Member(peer), Target::Relayed(peer)], now);
        self.end_hopeless_demands();
    }

    /// Ends the waits for members whose dials have all failed.
    pub(super) fn end_hopeless_demands(&mut self) {
        let (now, redial, dialling) = (Instant::now(), &self.state.redial, &self.state.dialling);
        // The end of another connection, such as AutoNAT's, pauses a target whose dial is still under way.
        let has_failed = |target: &Target| redial.is_paused(target, now) && !dialling.values().any(|its| its == target);
        for (peer, (_, waiting)) in &mut self.state.bounded.demanded {
            if [Target::Member(*peer), Target::Relayed(*peer)].iter().all(has_failed) {
                waiting.clear();
            }
        }
    }

    /// Holds the connections that this site needs, and closes those that nobody has needed for a while.
    pub(super) fn trim_connections(&mut self) {
        self.peers.usage().forget_unused();
        if self.state.bounded.kept.is_some() {
            self.state.bounded.demanded.retain(|_, (asked, _)| asked.elapsed() < scaled(DEMAND));
            self.retarget();
        }
        let Bounded { kept: Some(kept), holding, spare_since, .. } = &mut self.state.bounded else { return };
        let connected: HashMap<PeerId, Way> =
            self.state.peers.keys().filter_map(|peer| Some((*peer, self.peers.way(peer)?))).collect();
        let circuits =
            connected.values().filter_map(|way| if let Way::Relayed(relay) = way { Some(*relay) } else { None });
        let relays: HashSet<PeerId> = circuits.chain(self.reach.asked_relays()).collect();
        holding.retain(|peer, _| connected.contains_key(peer));
        spare_since.retain(|peer, _| connected.contains_key(peer));
        for peer in connected.into_keys() {
            let (is_used, is_needed_there) = self.peers.usage().of(&peer);
            let is_needed = is_used || kept.contains(&peer) || relays.contains(&peer);
            if !is_needed {
                holding.remove(&peer);
            } else if let Some(site) = self.peers.member(&peer) {
                holding.entry(peer).or_insert_with(|| self.links.hold(site, peer));
            }
            if is_needed || is_needed_there {
                spare_since.remove(&peer);
            } else if spare_since.entry(peer).or_insert_with(Instant::now).elapsed() >= scaled(SPARE)
                && self.peers.usage().begin_closing(peer)
            {
                debug!(net.peer = %peer, "closing a connection that neither end needs");
                // An error says that it is gone already.
                let _ = self.swarm.disconnect_peer_id(peer);
            }
        }
    }
}
