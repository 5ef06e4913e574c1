//! Derives from the addresses at which peers see this site which of them should probe it, and which addresses it announces.
//!
//! Sites behind one router can dial each other, which says nothing about the rest of the mesh. So if some peers see this site at
//! an address that is not its own, they are beyond its router, and only they probe.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use libp2p::{Multiaddr, PeerId};

use super::Task;
use crate::addresses::ip_of;

/// The interfaces whose addresses are announced.
const INTERFACES_MAX: usize = 2;

#[derive(Default)]
pub(super) struct Vantage {
    /// AutoNAT's servers.
    probers: HashSet<PeerId>,
    /// The own addresses at which peers have seen this site. A container bridge's is not among them.
    seen_at: BTreeSet<IpAddr>,
    /// The router's address, as most peers saw it last.
    outside: Option<IpAddr>,
}

/// Each directly connected peer, with the addresses at which it sees this site.
type Views = Vec<(PeerId, Vec<IpAddr>)>;

fn is_private(ip: &IpAddr) -> bool {
    match ip {
        // The last range is 100.64.0.0/10, of carrier-grade NAT.
        IpAddr::V4(ip) => {
            ip.is_private() || ip.is_loopback() || ip.is_link_local() || matches!(ip.octets(), [100, 64..=127, _, _])
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

fn is_translated(ip: &IpAddr, own: &BTreeSet<IpAddr>) -> bool {
    !own.contains(ip) && !ip.is_loopback()
}

/// The peers beyond this site's router. None for a site that is seen at a public IPv4 address of its own: there the translation
/// is at the peer's end.
fn beyond_router(views: &Views, own: &BTreeSet<IpAddr>) -> HashSet<PeerId> {
    let is_public = |ip: &IpAddr| ip.is_ipv4() && own.contains(ip) && !is_private(ip);
    if views.iter().any(|(_, seen)| seen.iter().any(is_public)) {
        return HashSet::new();
    }
    let beyond = views.iter().filter(|(_, seen)| seen.iter().all(|ip| is_translated(ip, own)));
    beyond.map(|(peer, _)| *peer).collect()
}

impl Task {
    /// Brings AutoNAT's servers and this site's present addresses up to date.
    pub(super) fn survey(&mut self) {
        let listening = self.wires.listening.borrow().clone();
        let own: BTreeSet<IpAddr> = listening.iter().filter_map(ip_of).collect();
        let views = self.state.peers.iter().map(|(peer, state)| (*peer, state.sees_us_at().collect::<Vec<_>>()));
        let views: Views = views.filter(|(_, seen)| !seen.is_empty()).collect();
        self.choose_probers(&views, &own);
        self.note_present(&views, &own, &listening);
    }

    /// Surveys at once when the first peer connects, so that the first probe need not wait.
    pub(super) fn survey_if_alone(&mut self) {
        if self.state.vantage.probers.is_empty() {
            self.survey();
        }
    }

    fn choose_probers(&mut self, views: &Views, own: &BTreeSet<IpAddr>) {
        let beyond = beyond_router(views, own);
        let has_router = !beyond.is_empty();
        let probers = if has_router { beyond } else { views.iter().map(|(peer, _)| *peer).collect() };
        let autonat = &mut self.swarm.behaviour_mut().mesh.inner.autonat;
        self.state.vantage.probers.difference(&probers).for_each(|peer| autonat.remove_server(peer));
        probers.iter().for_each(|peer| autonat.add_server(*peer, None));
        self.state.vantage.probers = probers;
        // A peer behind the same router has probed before one beyond it connected. Withdrawing the address repeats the probe.
        let is_inside = |address: &Multiaddr| ip_of(address).is_some_and(|ip| own.contains(&ip) && is_private(&ip));
        if let Some(address) = autonat.public_address().cloned().filter(|address| has_router && is_inside(address)) {
            self.swarm.remove_external_address(&address);
        }
    }

    fn note_present(&mut self, views: &Views, own: &BTreeSet<IpAddr>, listening: &[Multiaddr]) {
        let vantage = &mut self.state.vantage;
        let mut outside: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for ip in views.iter().flat_map(|(_, seen)| seen) {
            if is_translated(ip, own) {
                *outside.entry(*ip).or_default() += 1;
            } else {
                vantage.seen_at.insert(*ip);
            }
        }
        vantage.seen_at.retain(|ip| own.contains(ip));
        vantage.outside = outside.into_iter().max_by_key(|(_, count)| *count).map(|(ip, _)| ip).or(vantage.outside);
        // Only a router that forwards the port is worth dialling.
        let outside = vantage.outside.filter(|_| self.reach.directly() == Some(true));
        let mut present: Vec<Multiaddr> = Vec::new();
        for ip in outside.iter().chain(vantage.seen_at.iter().take(INTERFACES_MAX)) {
            let is_alike = |its: IpAddr| its == *ip || (!own.contains(ip) && its.is_ipv4() == ip.is_ipv4());
            let alike = listening.iter().filter(|listener| ip_of(listener).is_some_and(is_alike));
            for address in alike.filter_map(|listener| listener.replace(0, |_| Some((*ip).into()))) {
                if !present.contains(&address) {
                    present.push(address);
                }
            }
        }
        self.peers.set_present(present);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of the peers that see a site at these addresses are beyond its router.
    fn beyond(own: &str, seen: &[&str]) -> Vec<bool> {
        let views: Views = seen.iter().map(|ip| (PeerId::random(), vec![ip.parse().unwrap()])).collect();
        let beyond = beyond_router(&views, &BTreeSet::from([own.parse().unwrap()]));
        views.iter().map(|(peer, _)| beyond.contains(peer)).collect()
    }

    #[test]
    fn a_peer_behind_the_same_router_does_not_decide_whether_a_site_needs_a_relay() {
        assert_eq!(beyond("192.168.1.2", &["192.168.1.2", "198.51.100.7"]), [false, true]);
        assert_eq!(beyond("10.0.0.1", &["10.0.0.1", "127.0.0.1"]), [false, false], "a mesh within one network");
        assert_eq!(beyond("198.51.100.7", &["198.51.100.7", "192.168.1.1"]), [false, false], "the peer's router");
    }
}
