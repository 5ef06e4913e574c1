//! The addresses that the ledger does not have: a site's present ones, which it announces, and the address book that it keeps
//! across restarts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use godwit_protocol::SiteId;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::neighbourhood::PresentAddresses;
use godwit_protocol::version::Announcement;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use serde::{Deserialize, Serialize};

use crate::Endpoint;
use crate::identity::peer_of;
use crate::peers::PeerTable;
use crate::swarm::Command;

/// What a site has learnt of the ways to its peers, to be stored until its next start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressBook {
    /// The members that relay for this site.
    relays: Vec<SiteId>,
    members: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    site: SiteId,
    addresses: Vec<String>,
    relays: Vec<SiteId>,
}

impl AddressBook {
    /// Keeps an earlier book's relays while this site has none and may need some, as it does while it is cut off.
    #[must_use]
    pub fn or_relays_of(mut self, earlier: &Self, reach: &crate::Reach) -> Self {
        if self.relays.is_empty() && reach.directly != Some(true) {
            self.relays.clone_from(&earlier.relays);
        }
        self
    }
}

pub(crate) fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// The addresses that name an IP address and a port, and neither a peer nor a relay.
fn parsed<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<Multiaddr> {
    let is_plain = |address: &Multiaddr| {
        ip_of(address).is_some() && !address.iter().any(|part| matches!(part, Protocol::P2p(_) | Protocol::P2pCircuit))
    };
    texts.filter_map(|text| text.parse::<Multiaddr>().ok()).filter(is_plain).collect()
}

/// Notes the addresses in a member's verified announcement; gives the peer if they are news.
pub(crate) fn learn_announced(peers: &PeerTable, site: &SiteId, announcement: &Announcement) -> Option<PeerId> {
    let PresentAddresses(texts) = announcement.attributes.get::<PresentAddresses>()?;
    let peer = peers.peer(site)?;
    peers.set_announced(peer, parsed(texts.iter().map(|text| text.as_str()))).then_some(peer)
}

/// Addresses that name their peer go into the peer table; the others have to be dialled to learn who is there.
pub(crate) fn known_seeds(peers: &PeerTable, addresses: Vec<Multiaddr>) -> Vec<Multiaddr> {
    let mut seeds = Vec::new();
    for mut address in addresses {
        match address.pop() {
            Some(Protocol::P2p(peer)) => peers.learn(peer, address),
            Some(part) => seeds.push(address.with(part)),
            None => {}
        }
    }
    seeds
}

impl Endpoint {
    /// The addresses at which peers see this site, for its announcements. None if the ledger has them all.
    #[must_use]
    pub fn present_addresses(&self) -> Option<PresentAddresses> {
        let (present, members) = (self.0.peers.present(), self.0.members.borrow());
        let is_listed =
            |address: &Multiaddr| members.get(&self.0.site).is_some_and(|own| own.addresses.contains(address));
        let texts = present.iter().filter_map(|address| Text::new(&address.to_string()).ok());
        (!present.iter().all(is_listed)).then(|| PresentAddresses(List::first(texts)))
    }

    /// This site's relays, and the addresses and relays that members have announced.
    #[must_use]
    pub fn address_book(&self) -> AddressBook {
        let ways: BTreeMap<_, _> = self.0.peers.announced_ways();
        let members = ways.into_iter().map(|(site, (addresses, relays))| Entry {
            site,
            addresses: addresses.iter().map(ToString::to_string).collect(),
            relays,
        });
        AddressBook { relays: self.reach().hidden_behind(), members: members.collect() }
    }

    /// Takes up the address book of an earlier process. Call it before the first [`Endpoint::admit`].
    pub fn recall(&self, book: &AddressBook) {
        let peers_of = |sites: &[SiteId]| sites.iter().filter_map(|site| peer_of(site).ok()).collect::<Vec<_>>();
        for entry in &book.members {
            if let Ok(peer) = peer_of(&entry.site) {
                self.0.peers.recall(peer, parsed(entry.addresses.iter().map(String::as_str)), peers_of(&entry.relays));
            }
        }
        // The queue is empty at the start.
        drop(self.0.commands.try_send(Command::RecallRelays(peers_of(&book.relays))));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use godwit_protocol::attributes::Attributes;

    use super::*;
    use crate::testing::{MESH, QUIC, Site, site, soon};
    use crate::{MemberInfo, MemberSet};

    async fn until<T>(mut found: impl FnMut() -> Option<T>) -> T {
        soon(async {
            loop {
                match found() {
                    Some(value) => return value,
                    None => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        })
        .await
    }

    #[tokio::test]
    async fn a_site_that_has_moved_is_dialled_at_its_announced_address_also_after_the_diallers_restart() {
        let (peer, moved) = (Site::start(1, MESH, QUIC).await, Site::start(2, MESH, QUIC).await);
        let mut far = Site::start(3, MESH, QUIC).await;
        // The ledger's address of the second site now belongs to the first. Nobody dials the third.
        let nowhere = MemberInfo { addresses: Vec::new(), ..far.as_member().1 };
        let members: MemberSet = [peer.as_member(), (site(2), peer.as_member().1), (site(3), nowhere)].into();
        far.net.keep(Some(BTreeSet::from([site(2)])));
        for net in [&peer.net, &moved.net, &far.net] {
            net.admit(members.clone());
        }
        let present = until(|| moved.net.present_addresses()).await;
        assert_eq!(peer.net.present_addresses(), None, "the ledger has its address");

        let attributes = Attributes::default().with(&present);
        let announcement = Announcement { sequence: 1, attributes };
        until(|| learn_announced(&far.net.0.peers, &site(2), &announcement)).await;
        far.connected(site(2)).await;

        let book = far.net.address_book();
        far.net.shutdown().await;
        let mut far = Site::start(3, MESH, QUIC).await;
        far.net.recall(&book);
        far.net.keep(Some(BTreeSet::from([site(2)])));
        far.net.admit(members);
        far.connected(site(2)).await;
    }

    #[tokio::test]
    async fn a_hidden_site_of_a_large_mesh_returns_to_its_relay_though_that_is_no_neighbour() {
        let reach = crate::ReachSettings { reachable: Some(true), ..Default::default() };
        let relay = Site::with(crate::NetConfig { reach, ..crate::testing::config(1, MESH, Some(QUIC)) }).await;
        let hidden = Site::hidden(2);
        hidden.net.recall(&AddressBook { relays: vec![site(1)], members: Vec::new() });
        hidden.net.keep(Some(BTreeSet::new()));
        crate::testing::admit_each_other(&[&relay, &hidden]);
        until(|| (hidden.net.address_book().relays == [site(1)]).then_some(())).await;
    }
}
