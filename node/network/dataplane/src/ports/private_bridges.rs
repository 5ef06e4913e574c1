//! Recognises the clients on a private bridge of the host: Docker's own containers, and virtual machines.
//!
//! Another program masquerades such a bridge, and Linux ends a masqueraded connection when its route leads to another device, which
//! every move and every freeze causes. So the rules of the ports translate these clients first. They cannot keep their address: Docker
//! drops the packets for it from other devices.
//!
//! A bridge is private unless it leads to a LAN: it has the site's address, or a port that is neither a veth nor a tap device.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};

use super::SECTION;
use crate::firewall::connect;
use crate::interface::local_networks;
use crate::netlink::{self, failed};
use crate::nft::list;
use crate::{Error, Firewall};

/// The pause between a change of the host's links and their listing, so that the start of many containers causes few listings.
const SETTLING: Duration = Duration::from_secs(1);

/// The match of these clients' packets. It holds for a new private bridge at once.
pub(super) fn clients(lan_bridges: &BTreeSet<String>) -> String {
    let names = list(lan_bridges.iter().map(|name| format!("\"{name}\"")));
    let others = if lan_bridges.is_empty() { String::new() } else { format!(" iifname != {names}") };
    format!("meta iifkind \"bridge\"{others}")
}

impl Firewall {
    /// Follows the host's bridges while the site has a table of ports. Never returns.
    pub(crate) async fn keep_lan_bridges(&self) {
        let changes = netlink::changes(&[MulticastGroup::Link, MulticastGroup::Ipv4Ifaddr]);
        let mut changes = changes.unwrap_or_else(|_| futures::stream::pending().boxed());
        loop {
            if let Some(site) = self.site_of_ports()
                && let Some(bridges) = lan_bridges(site).await
            {
                // The keeper of the tables reports a refusal.
                drop(self.update(SECTION, |wanted| wanted.lan_bridges = bridges).await);
            }
            changes.next().await;
            tokio::time::sleep(SETTLING).await;
            while changes.next().now_or_never().is_some() {}
        }
    }

    /// The site's address in the present table of ports.
    pub(super) fn site_of_ports(&self) -> Option<Ipv4Addr> {
        let mut site = None;
        self.note(|wanted| site = wanted.ports.as_ref().map(|ports| ports.site));
        site
    }
}

/// The names of the bridges that lead to a LAN. `None` if the kernel does not list its links.
pub(super) async fn lan_bridges(site: Ipv4Addr) -> Option<BTreeSet<String>> {
    let links =
        links().await.inspect_err(|error| tracing::warn!(%error, "cannot tell the host's private bridges")).ok()?;
    let own = local_networks().into_iter().find(|network| network.own == site.to_bits());
    Some(leading_to_lan(&links, own.as_ref().map(|network| network.interface.as_str())))
}

async fn links() -> Result<Vec<Link>, Error> {
    let handle = connect()?;
    let links = netlink::list(|| handle.link().dump().execute()).await.map_err(failed("list the links"))?;
    Ok(links.into_iter().map(Link::from).collect())
}

fn leading_to_lan(links: &[Link], with_site_address: Option<&str>) -> BTreeSet<String> {
    let uplinks = links.iter().filter(|link| !matches!(link.kind, Some(InfoKind::Veth | InfoKind::Tun)));
    let with_uplink: BTreeSet<u32> = uplinks.filter_map(|link| link.bridge).collect();
    let leads_to_lan = |link: &&Link| with_uplink.contains(&link.index) || with_site_address == Some(&link.name);
    let bridges = links.iter().filter(|link| link.kind == Some(InfoKind::Bridge)).filter(leads_to_lan);
    // nft cannot quote these characters.
    bridges.map(|link| link.name.clone()).filter(|name| !name.contains(['"', '*', '\\'])).collect()
}

#[derive(Default)]
struct Link {
    index: u32,
    name: String,
    /// `None` for a physical device.
    kind: Option<InfoKind>,
    /// The index of the device whose port this is.
    bridge: Option<u32>,
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Self {
        let mut link = Self { index: message.header.index, ..Self::default() };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Controller(index) => link.bridge = Some(index),
                LinkAttribute::LinkInfo(infos) => {
                    link.kind =
                        infos.into_iter().find_map(|it| if let LinkInfo::Kind(it) = it { Some(it) } else { None });
                }
                _ => {}
            }
        }
        link
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_leads_to_a_lan_by_its_ports_or_the_sites_address_whatever_its_name() {
        let bridge = |index, name: &str| Link { index, name: name.into(), kind: Some(InfoKind::Bridge), bridge: None };
        let port = |bridge, kind| Link { kind, bridge: Some(bridge), ..Link::default() };
        let bridges = [bridge(1, "virbr0"), bridge(2, "shop"), bridge(3, "vms"), bridge(4, "br0"), bridge(5, "vmbr1")];
        let ports = [
            port(1, None),
            port(1, Some(InfoKind::Tun)),
            port(2, Some(InfoKind::Veth)),
            port(3, Some(InfoKind::Tun)),
            port(4, Some(InfoKind::Veth)),
            port(5, Some(InfoKind::Vlan)),
        ];
        let links = Vec::from_iter(bridges.into_iter().chain(ports));
        assert_eq!(Vec::from_iter(leading_to_lan(&links, Some("br0"))), ["br0", "virbr0", "vmbr1"]);
    }
}
