//! The peer table: the admitted members and clients, and the members' addresses. The swarm's behaviours and the streams
//! share it.
//!
//! Only the swarm's task changes the members and clients, so each connection is checked against one consistent state of
//! the table.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_protocol::record::membership::Role;
use godwit_protocol::{ClientId, SiteId};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::Notify;
use tracing::warn;

use super::identity::{client_of, peer_of, site_of};
use super::usage::Usage;

/// Addresses kept for a peer: the ledger's, at most 8, and as many that were configured.
const ADDRESSES_MAX: usize = 16;

/// For how long an address is left out of a member's dials after another key has answered there.
const MISLED: Duration = Duration::from_secs(60);

/// What the ledger says of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// What it may do.
    pub role: Role,
    /// Where it listens, as the ledger has it.
    pub addresses: Vec<Multiaddr>,
}

/// The members and where they are.
pub type MemberSet = BTreeMap<SiteId, MemberInfo>;

/// Changes of who may report, on their way to the swarm's task: of each client the last, so that there are never more than
/// the mesh has clients.
#[derive(Debug, Default)]
pub struct ClientChanges {
    /// Whether it may.
    waiting: Mutex<BTreeMap<ClientId, bool>>,
    arrived: Notify,
}

impl ClientChanges {
    /// Puts changes in.
    pub fn put(&self, clients: Vec<ClientId>, admitted: bool) {
        if clients.is_empty() {
            return;
        }
        self.waiting.lock().extend(clients.into_iter().map(|client| (client, admitted)));
        self.arrived.notify_one();
    }

    /// Waits until there are any.
    pub async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Takes them all out.
    pub fn take(&self) -> BTreeMap<ClientId, bool> {
        std::mem::take(&mut self.waiting.lock())
    }

    // Its critical sections cannot panic half way.
}

/// In what capacity a peer is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// A site of the mesh.
    Member(SiteId),
    /// A vehicle or device: reports, nothing else.
    Client(ClientId),
    /// The holder of an invitation, by the invitation's key: asks to join, nothing else.
    Invited(SiteId),
}

/// How a member is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// From address to address.
    Direct,
    /// Through a member that relays for it.
    Relayed(PeerId),
}

/// The most members that are remembered as not answering a dial. Each is dialled again every 15 s.
const UNDIALLED_MAX: usize = 32;

/// The table of admitted peers and their addresses. Clones share one table.
#[derive(Clone, Debug, Default)]
pub struct PeerTable(Arc<RwLock<Pages>>, Usage);

#[derive(Debug, Default)]
struct Pages {
    members: HashMap<PeerId, (SiteId, MemberInfo)>,
    /// The members' peers: to make one from a site's key takes ten microseconds, more than all else that sends a packet.
    peers: HashMap<SiteId, PeerId>,
    clients: HashSet<ClientId>,
    invitations: HashSet<SiteId>,
    /// Each member's last round trip, until it is taken.
    round_trips: HashMap<SiteId, Duration>,
    configured: HashMap<PeerId, Vec<Multiaddr>>,
    /// The present addresses that members have signed.
    announced: HashMap<PeerId, Vec<Multiaddr>>,
    /// The members' addresses at which another key has answered, and when.
    misled: HashMap<(PeerId, Multiaddr), Instant>,
    /// This site's own present addresses.
    present: Vec<Multiaddr>,
    connected: HashMap<PeerId, Way>,
    /// The peers with an open connection, also those that have not said which mesh they are of.
    linked: HashSet<PeerId>,
    /// By whom members are relayed that cannot be dialled, as they say.
    relays: HashMap<PeerId, Vec<PeerId>>,
    /// Whether the site keeps only some connections, and dials other members on demand.
    is_bounded: bool,
    /// The members that are up, by what the site has heard of them.
    heard: HashSet<SiteId>,
    /// The members that were up, and no longer are.
    fallen_silent: HashSet<SiteId>,
    /// The members whose last dial has failed, the latest last.
    undialled: VecDeque<PeerId>,
}

impl PeerTable {
    fn read(&self) -> RwLockReadGuard<'_, Pages> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Pages> {
        self.0.write()
    }

    /// Replaces the members; `own` is left out: nobody connects to itself.
    pub fn set_members(&self, members: &MemberSet, own: &PeerId) {
        let members: HashMap<_, _> = members
            .iter()
            .filter_map(|(site, info)| match peer_of(site) {
                Ok(peer) => Some((peer, (*site, info.clone()))),
                Err(error) => {
                    warn!(member = %site, %error, "a member has no usable key");
                    None
                }
            })
            .filter(|(peer, _)| peer != own)
            .collect();
        let mut pages = self.write();
        pages.peers = members.iter().map(|(peer, (site, _))| (*site, *peer)).collect();
        pages.members = members;
        let Pages { members, relays, announced, .. } = &mut *pages;
        // The table starts without members, and what was recalled must last until they are admitted.
        if !members.is_empty() {
            relays.retain(|peer, _| members.contains_key(peer));
            announced.retain(|peer, _| members.contains_key(peer));
        }
    }

    pub(crate) const fn usage(&self) -> &Usage {
        &self.1
    }

    pub(crate) fn set_bounded(&self, is_bounded: bool) {
        self.write().is_bounded = is_bounded;
    }

    pub(crate) fn is_bounded(&self) -> bool {
        self.read().is_bounded
    }

    pub(crate) fn set_heard(&self, heard: HashSet<SiteId>) {
        let pages = &mut *self.write();
        let before = std::mem::replace(&mut pages.heard, heard);
        pages.fallen_silent.extend(before);
        pages.fallen_silent.retain(|site| !pages.heard.contains(site) && pages.peers.contains_key(site));
    }

    /// Whether a member is known to be up.
    pub(crate) fn is_heard(&self, site: &SiteId) -> bool {
        self.read().heard.contains(site)
    }

    /// Whether a member is not connected, and either its gossip has stopped or no member is connected at all.
    pub(crate) fn is_silent(&self, site: &SiteId) -> bool {
        let is_connected = self.peer(site).is_some_and(|peer| self.is_connected(&peer));
        let has_stopped = self.read().fallen_silent.contains(site);
        !is_connected && (has_stopped || self.connected().is_empty())
    }

    /// Whether a member is up, and would be dialled on demand.
    pub(crate) fn may_dial(&self, site: &SiteId) -> bool {
        let pages = self.read();
        let has_failed = pages.peers.get(site).is_some_and(|peer| pages.undialled.contains(peer));
        pages.is_bounded && pages.heard.contains(site) && !has_failed
    }

    /// Notes that a dial has failed, until the member connects or is no longer heard.
    pub(crate) fn note_undialled(&self, peer: PeerId) {
        let pages = &mut *self.write();
        if pages.is_bounded && !pages.connected.contains_key(&peer) && !pages.undialled.contains(&peer) {
            pages.undialled.push_back(peer);
            pages.undialled.drain(..pages.undialled.len().saturating_sub(UNDIALLED_MAX));
        }
    }

    /// The members that are up, and that this site has failed to dial.
    pub(crate) fn undialled(&self) -> Vec<PeerId> {
        let Pages { undialled, members, heard, .. } = &mut *self.write();
        undialled.retain(|peer| members.get(peer).is_some_and(|(site, _)| heard.contains(site)));
        undialled.iter().copied().collect()
    }

    /// Admits and dismisses clients.
    pub fn change_clients(&self, changes: &BTreeMap<ClientId, bool>) {
        let clients = &mut self.write().clients;
        for (client, admitted) in changes {
            if *admitted {
                clients.insert(*client);
            } else {
                clients.remove(client);
            }
        }
    }

    /// Replaces the keys of the invitations.
    pub fn set_invitations(&self, keys: HashSet<SiteId>) {
        self.write().invitations = keys;
    }

    /// Notes a round trip to a peer, if it is a member.
    pub fn note_round_trip(&self, peer: &PeerId, took: Duration) {
        if let Some(site) = self.member(peer) {
            self.write().round_trips.insert(site, took);
        }
    }

    /// The round trips that were measured since the last call.
    #[must_use]
    pub fn take_round_trips(&self) -> HashMap<SiteId, Duration> {
        std::mem::take(&mut self.write().round_trips)
    }

    /// Adds an address that an operator configured or a dial proved.
    pub fn learn(&self, peer: PeerId, address: Multiaddr) {
        let mut pages = self.write();
        let known = pages.configured.entry(peer).or_default();
        if !known.contains(&address) && known.len() < ADDRESSES_MAX / 2 {
            known.push(address);
        }
    }

    /// The peer's standing; a key that is both is a member.
    #[must_use]
    pub fn standing(&self, peer: &PeerId) -> Option<Standing> {
        let pages = self.read();
        let member = pages.members.get(peer).map(|(site, _)| Standing::Member(*site));
        let client = || client_of(peer).ok().filter(|client| pages.clients.contains(client));
        let invited = || site_of(peer).ok().filter(|key| pages.invitations.contains(key));
        member.or_else(|| client().map(Standing::Client)).or_else(|| invited().map(Standing::Invited))
    }

    /// The site, if the peer is a member.
    #[must_use]
    pub fn member(&self, peer: &PeerId) -> Option<SiteId> {
        self.read().members.get(peer).map(|(site, _)| *site)
    }

    /// Whether a site is a member other than this one.
    #[must_use]
    pub fn is_member(&self, site: &SiteId) -> bool {
        self.peer(site).is_some()
    }

    /// The peer of a member other than this site.
    #[must_use]
    pub fn peer(&self, site: &SiteId) -> Option<PeerId> {
        self.read().peers.get(site).copied()
    }

    /// All members but this site.
    #[must_use]
    pub fn members(&self) -> Vec<PeerId> {
        self.read().members.keys().copied().collect()
    }

    /// Where a member may be reached: the addresses that it has announced, the ledger's, then configured ones.
    #[must_use]
    pub fn addresses(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let pages = self.read();
        let Some((_, info)) = pages.members.get(peer) else { return Vec::new() };
        let mut addresses = pages.announced.get(peer).cloned().unwrap_or_default();
        for address in info.addresses.iter().chain(pages.configured.get(peer).into_iter().flatten()) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        // A dial ends with the first address that answers, also if another site has it by now.
        let misleads =
            |address: &Multiaddr| pages.misled.get(&(*peer, address.clone())).is_some_and(|at| at.elapsed() < MISLED);
        if !addresses.iter().all(misleads) {
            addresses.retain(|address| !misleads(address));
        }
        addresses.truncate(ADDRESSES_MAX);
        addresses
    }

    /// Notes that another key has answered a member's dial at an address.
    pub(crate) fn note_misled(&self, peer: PeerId, address: &Multiaddr) {
        let address: Multiaddr = address.iter().filter(|part| !matches!(part, Protocol::P2p(_))).collect();
        let mut pages = self.write();
        pages.misled.retain(|_, at| at.elapsed() < MISLED);
        pages.misled.insert((peer, address), Instant::now());
    }

    /// Replaces the addresses that a member has announced. False if they are the same.
    pub(crate) fn set_announced(&self, peer: PeerId, addresses: Vec<Multiaddr>) -> bool {
        self.write().announced.insert(peer, addresses.clone()) != Some(addresses)
    }

    pub(crate) fn set_present(&self, addresses: Vec<Multiaddr>) {
        self.write().present = addresses;
    }

    pub(crate) fn present(&self) -> Vec<Multiaddr> {
        self.read().present.clone()
    }

    /// The addresses and the relays of the members that have announced any.
    pub(crate) fn announced_ways(&self) -> BTreeMap<SiteId, (Vec<Multiaddr>, Vec<SiteId>)> {
        let pages = self.read();
        let ways = pages.peers.iter().map(|(site, peer)| {
            let relays = pages.relays.get(peer).into_iter().flatten();
            let relays: Vec<SiteId> = relays.filter_map(|relay| site_of(relay).ok()).collect();
            (*site, (pages.announced.get(peer).cloned().unwrap_or_default(), relays))
        });
        ways.filter(|(_, (addresses, relays))| !addresses.is_empty() || !relays.is_empty()).collect()
    }

    /// Restores what a member announced to an earlier process.
    pub(crate) fn recall(&self, peer: PeerId, addresses: Vec<Multiaddr>, relays: Vec<PeerId>) {
        let mut pages = self.write();
        pages.announced.insert(peer, addresses);
        pages.relays.insert(peer, relays);
    }

    /// Notes by whom a member says that it is relayed; gives the peer if that is news.
    pub fn set_relays(&self, site: &SiteId, relays: &[SiteId]) -> Option<PeerId> {
        let relays: Vec<PeerId> = relays.iter().filter_map(|relay| peer_of(relay).ok()).collect();
        let mut pages = self.write();
        let peer = *pages.peers.get(site)?;
        if pages.relays.get(&peer).map_or(&[][..], Vec::as_slice) == relays {
            return None;
        }
        pages.relays.insert(peer, relays);
        Some(peer)
    }

    /// Where a member may be reached through those who relay for it.
    #[must_use]
    pub fn circuits(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let pages = self.read();
        let circuit = |relay: &PeerId| {
            let (_, info) = pages.members.get(relay)?;
            Some(info.addresses.first()?.clone().with_p2p(*relay).ok()?.with(Protocol::P2pCircuit))
        };
        pages.relays.get(peer).into_iter().flatten().filter_map(circuit).collect()
    }

    /// Notes how a member of this mesh is connected; `None`: no longer.
    pub fn set_way(&self, peer: &PeerId, way: Option<Way>) {
        let Pages { connected, undialled, .. } = &mut *self.write();
        undialled.retain(|other| way.is_none() || other != peer);
        match way {
            Some(way) => connected.insert(*peer, way),
            None => connected.remove(peer),
        };
    }

    pub(crate) fn connected(&self) -> Vec<SiteId> {
        let pages = self.read();
        pages.connected.keys().filter_map(|peer| Some(pages.members.get(peer)?.0)).collect()
    }

    /// How a member is connected that is known to be of this mesh.
    #[must_use]
    pub fn way(&self, peer: &PeerId) -> Option<Way> {
        self.read().connected.get(peer).copied()
    }

    pub(crate) fn set_linked(&self, peer: PeerId, is_linked: bool) {
        let linked = &mut self.write().linked;
        if is_linked {
            linked.insert(peer);
        } else {
            linked.remove(&peer);
        }
    }

    /// The members that have an open connection, and have not identified themselves on it.
    pub(crate) fn unidentified(&self) -> Vec<SiteId> {
        let pages = self.read();
        let peers = pages.linked.iter().filter(|peer| !pages.connected.contains_key(peer));
        peers.filter_map(|peer| Some(pages.members.get(peer)?.0)).collect()
    }

    /// Whether a member is connected and known to be of this mesh.
    #[must_use]
    pub fn is_connected(&self, peer: &PeerId) -> bool {
        self.way(peer).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ed25519_dalek::SigningKey;

    fn site(seed: u8) -> SiteId {
        SigningKey::from_bytes(&[seed; 32]).verifying_key().into()
    }

    #[test]
    fn a_key_that_is_both_member_and_client_is_a_member() {
        let peers = PeerTable::default();
        let info = MemberInfo { role: Role::Member, addresses: Vec::new() };
        peers.set_members(&MemberSet::from([(site(1), info)]), &peer_of(&site(9)).unwrap());
        let changes = ClientChanges::default();
        changes.put(vec![ClientId(site(1).0), ClientId(site(2).0), ClientId(site(4).0)], true);
        changes.put(vec![ClientId(site(4).0)], false);
        peers.change_clients(&changes.take());
        assert_eq!(peers.standing(&peer_of(&site(4)).unwrap()), None, "dismissed again");
        assert_eq!(peers.standing(&peer_of(&site(1)).unwrap()), Some(Standing::Member(site(1))));
        assert_eq!(peers.standing(&peer_of(&site(2)).unwrap()), Some(Standing::Client(ClientId(site(2).0))));
        assert_eq!(peers.standing(&peer_of(&site(3)).unwrap()), None);
    }

    #[test]
    fn an_unconnected_member_is_silent_once_its_gossip_stops_or_no_member_is_connected() {
        let (peers, near) = (PeerTable::default(), peer_of(&site(1)).unwrap());
        let info = MemberInfo { role: Role::Member, addresses: Vec::new() };
        peers.set_members(&MemberSet::from([1, 2, 3].map(|n| (site(n), info.clone()))), &peer_of(&site(9)).unwrap());
        let silent = || [1, 2, 3].map(|n| peers.is_silent(&site(n)));
        peers.set_heard(HashSet::from([site(1), site(2)]));
        assert_eq!(silent(), [true; 3], "this site is cut off");
        peers.set_way(&near, Some(Way::Direct));
        assert_eq!(silent(), [false; 3]);
        peers.set_heard(HashSet::new());
        assert_eq!(silent(), [false, true, false], "the third has not been heard yet");
        peers.set_heard(HashSet::from([site(2)]));
        assert_eq!(silent(), [false; 3]);
    }

    #[test]
    fn addresses_are_given_for_members_only_and_bounded() {
        let peers = PeerTable::default();
        let peer = peer_of(&site(1)).unwrap();
        for port in 1..=40_u16 {
            peers.learn(peer, format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap());
        }
        assert!(peers.addresses(&peer).is_empty());
        let info = MemberInfo { role: Role::Member, addresses: vec!["/ip4/10.0.0.1/tcp/1".parse().unwrap()] };
        peers.set_members(&MemberSet::from([(site(1), info)]), &peer_of(&site(9)).unwrap());
        assert_eq!(peers.addresses(&peer).len(), 1 + ADDRESSES_MAX / 2);
    }
}
