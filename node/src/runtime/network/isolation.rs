//! The nftables rules that keep containers from using other addresses than their own, and that isolate [zones](Zone) from each other.
//! Those for zones exist only while the mesh has containers to keep apart.
//!
//! The `inet` table passes a routed packet between two containers only if their zones reach each other. It lists containers of
//! the whole mesh, so a handoff does not change it. An address that it does not list is on the shared network only, so the
//! rules at a container's own site suffice, whatever other sites know.
//!
//! The `bridge` table ties each port to its container's addresses, and marks the frames that it has checked. A packet without
//! that mark reaches no container, so a new port is closed until it is identified. The table also keeps broadcasts, ARP and
//! link-local traffic within those bounds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::Ipv4Addr;

use godwit_protocol::Address;

use super::bridge_ports::Ports;
use super::interface::{BRIDGE, mac};
use super::nft;
use super::range::Range;
use super::zone::Zone;
use crate::runtime::ErrorKind;

const TABLE: &str = "godwit-tenants";

/// The bit of a packet's mark which says that its source address is its port's.
const CHECKED: u32 = 0x0400_0000;

/// The addresses that the rules treat specially.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenancy {
    /// The zone of each container, unless it can count as [`Zone::UNKNOWN`].
    pub zones: BTreeMap<Ipv4Addr, Zone>,
    /// Vehicles. Their gateway checks which containers they may reach.
    pub clients: BTreeSet<Ipv4Addr>,
}

/// The rules in the kernel.
pub(crate) struct Isolation {
    range: Range,
    /// The script of the `inet` table, which is costly to make.
    addresses: String,
    tenancy: Tenancy,
    /// The scripts that were applied last; empty if that is unknown.
    applied: [String; 2],
}

impl Isolation {
    pub fn new(range: Range) -> Self {
        let tenancy = Tenancy::default();
        Self { range, addresses: address_rules(range, &tenancy), tenancy, applied: Default::default() }
    }

    /// Whether the mesh has containers to keep apart.
    pub fn is_active(&self) -> bool {
        !self.tenancy.zones.is_empty()
    }

    /// Replaces the addresses for the next [`Self::apply`].
    pub fn set(&mut self, tenancy: Tenancy) {
        if tenancy != self.tenancy {
            (self.addresses, self.tenancy) = (address_rules(self.range, &tenancy), tenancy);
        }
    }

    /// Has the next [`Self::apply`] restore the tables if a flush of the host's firewall has removed them.
    pub async fn check(&mut self) {
        let expected = self.applied.iter().filter(|script| script.contains("chain")).count();
        let is_whole = |tables: String| tables.lines().filter(|line| line.ends_with(TABLE)).count() == expected;
        if expected > 0 && !nft::run(&["list", "tables"], "").await.is_ok_and(is_whole) {
            self.applied = Default::default();
        }
    }

    /// Replaces the tables that have changed, in one transaction.
    pub async fn apply(&mut self, ports: &Ports) -> Result<(), ErrorKind> {
        let wanted = [self.addresses.clone(), port_rules(self.range, &self.tenancy, ports)];
        let changed = wanted.iter().zip(&self.applied).filter(|(wanted, applied)| wanted != applied);
        let script: String = changed.map(|(wanted, _)| wanted.as_str()).collect();
        if !script.is_empty() {
            self.applied = Default::default();
            nft::apply(&script).await?;
            self.applied = wanted;
        }
        Ok(())
    }
}

fn address_rules(range: Range, tenancy: &Tenancy) -> String {
    if tenancy.zones.is_empty() {
        return deletion("inet");
    }
    let (six, to_six) = (format!("{}/64", range.six), |address: &Ipv4Addr| range.to_ipv6(*address));
    let groups = grouped(tenancy.zones.iter().map(|(address, zone)| (*zone, *address)));
    let members = || groups.values().enumerate().flat_map(|(number, group)| group.iter().map(move |one| (one, number)));
    let confined = within(&groups, |zone| !zone.reaches(Zone::UNKNOWN));
    let broadcast = Ipv4Addr::from_bits(range.network.to_bits() | !range.mask());
    let mut body = [
        set("set", "neutral", "ipv4_addr", tenancy.clients.iter().chain(&[range.gateway(), broadcast])),
        set("set", "members4", "ipv4_addr", &confined),
        set("set", "members6", "ipv6_addr", confined.iter().map(to_six)),
    ]
    .concat();
    for (number, zone) in groups.keys().enumerate() {
        // A zone on the shared network reaches all but the confined, and lists only its exceptions.
        let is_shared = zone.reaches(Zone::UNKNOWN);
        let reached = within(&groups, |other| zone.reaches(other) && !(is_shared && other.reaches(Zone::UNKNOWN)));
        body += &format!("chain tenant{number} {{\n");
        if !reached.is_empty() {
            body +=
                &format!("ip daddr {} accept\nip6 daddr {} accept\n", list(&reached), list(reached.iter().map(to_six)));
        }
        body += if is_shared { "ip daddr @members4 drop\nip6 daddr @members6 drop\n}\n" } else { "drop\n}\n" };
    }
    let chains = members().map(|(address, number)| format!("{address} : goto tenant{number}"));
    body += &set("map", "tenants4", "ipv4_addr : verdict", chains);
    let chains = members().map(|(address, number)| format!("{} : goto tenant{number}", to_six(address)));
    body += &set("map", "tenants6", "ipv6_addr : verdict", chains);
    let gateway = to_six(&range.gateway());
    // A connection through a published port gets the site's address as its source, so that it is an outsider's at every site.
    let published = format!("ct status dnat ip saddr {range} ip daddr {range}");
    format!(
        "{}table inet {TABLE} {{\n{body}\
         chain forward {{\ntype filter hook forward priority filter - 10; policy accept;\n\
         iifname {BRIDGE} ip daddr {range} meta mark & {CHECKED} == 0 drop\n\
         iifname {BRIDGE} ip6 daddr {six} meta mark & {CHECKED} == 0 drop\n\
         ct status dnat accept\n\
         ip saddr @neutral accept\nip daddr @neutral accept\nip6 saddr {gateway} accept\n\
         ip daddr {range} ip saddr vmap @tenants4\nip6 daddr {six} ip6 saddr vmap @tenants6\n\
         ip saddr {range} ip daddr @members4 drop\nip6 saddr {six} ip6 daddr @members6 drop\n}}\n\
         chain published {{\ntype nat hook postrouting priority srcnat - 2; policy accept;\n\
         {published} ip saddr @members4 snat ip to ct original ip daddr\n\
         {published} ip daddr @members4 snat ip to ct original ip daddr\n}}\n}}\n",
        deletion("inet")
    )
}

/// The chain `frames` of the bridge passes every IPv4 frame for a container to the host. So the only such frames between ports
/// are those that `br_netfilter` bridges after DNAT, and these pass the `inet` table too.
fn port_rules(range: Range, tenancy: &Tenancy, ports: &Ports) -> String {
    if tenancy.zones.is_empty() && ports.is_empty() {
        return deletion("bridge");
    }
    let quoted = |name: &String| format!("\"{name}\"");
    let with = |value: &dyn Fn(Ipv4Addr) -> String| -> Vec<String> {
        ports.iter().map(|(name, address)| format!("{} . {}", quoted(name), value(*address))).collect()
    };
    let macs: BTreeSet<String> = ports.values().map(|address| mac(Address(*address))).collect();
    let mut body = [
        set("set", "ports", "ifname", ports.keys().map(quoted)),
        set("set", "macs", "ether_addr", macs),
        set("set", "owners", "ifname . ether_addr", with(&|address| mac(Address(address)))),
        set("set", "sources4", "ifname . ipv4_addr", with(&|address| address.to_string())),
        set("set", "sources6", "ifname . ipv6_addr", with(&|address| range.to_ipv6(address).to_string())),
    ]
    .concat();
    body += &format!(
        "chain sources {{\ntype filter hook prerouting priority dstnat - 10; policy accept;\n\
         iifname != @ports ether saddr @macs drop\niifname != @ports accept\n\
         iifname . ether saddr != @owners drop\n\
         meta mark set meta mark | {CHECKED}\n\
         meta protocol arp accept\n\
         meta protocol ip iifname . ip saddr @sources4 accept\n\
         meta protocol ip6 iifname . ip6 saddr @sources6 accept\n\
         meta protocol ip6 ip6 saddr {{ ::, fe80::/10 }} accept\ndrop\n}}\n"
    );
    if tenancy.zones.is_empty() {
        return format!("{}table bridge {TABLE} {{\n{body}}}\n", deletion("bridge"));
    }
    let mut chains = Vec::new();
    let zone_at = |address| tenancy.zones.get(address).copied().unwrap_or(Zone::UNKNOWN);
    let groups = grouped(ports.iter().map(|(name, address)| (zone_at(address), quoted(name))));
    for (number, (zone, group)) in groups.iter().enumerate() {
        let reached = list(within(&groups, |other| zone.reaches(other)));
        body += &format!("chain tenant{number} {{\noifname {reached} accept\ndrop\n}}\n");
        chains.extend(group.iter().map(|port| format!("{port} : goto tenant{number}")));
    }
    body += &set("map", "tenants", "ifname : verdict", chains);
    let flooded = "oifname @ports ether daddr @macs oifname . ether daddr != @owners drop";
    format!(
        "{}table bridge {TABLE} {{\n{body}\
         chain neighbours {{\ntype filter hook forward priority filter; policy accept;\n\
         ether type ip oifname . ether daddr @owners accept\n{flooded}\n\
         iifname vmap @tenants\noifname @ports drop\n}}\n\
         chain flooding {{\ntype filter hook output priority filter; policy accept;\n{flooded}\n}}\n}}\n",
        deletion("bridge")
    )
}

/// Deletes a table. Naming it first creates it, so this succeeds if it is absent.
fn deletion(family: &str) -> String {
    format!("table {family} {TABLE}\ndelete table {family} {TABLE}\n")
}

/// The values of each key.
fn grouped<K: Ord, V>(pairs: impl Iterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut groups = BTreeMap::<K, Vec<V>>::new();
    pairs.for_each(|(key, value)| groups.entry(key).or_default().push(value));
    groups
}

/// The members of the zones that `is_chosen` accepts.
fn within<V: Clone>(groups: &BTreeMap<Zone, Vec<V>>, is_chosen: impl Fn(Zone) -> bool) -> Vec<V> {
    groups.iter().filter(|(zone, _)| is_chosen(**zone)).flat_map(|(_, group)| group).cloned().collect()
}

/// Declares a named set or map, which may be empty.
fn set(kind: &str, name: &str, types: &str, elements: impl IntoIterator<Item = impl Display>) -> String {
    let mut elements = elements.into_iter().peekable();
    let elements = if elements.peek().is_some() { format!("elements = {}\n", list(elements)) } else { String::new() };
    format!("{kind} {name} {{\ntype {types}\n{elements}}}\n")
}

fn list(elements: impl IntoIterator<Item = impl Display>) -> String {
    format!("{{ {} }}", elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use godwit_protocol::{Hash, MeshId};

    use super::*;

    /// As root, in a network namespace of its own. `tests/lab/operators/` sends packets through the rules.
    #[test]
    fn the_kernel_takes_the_rules_with_and_without_ports_and_none_stay_without_containers() {
        let range = Range::of(&MeshId([7; 32]), Ipv4Addr::new(10, 77, 0, 0), 16);
        let address = |n: u8| Ipv4Addr::new(10, 77, 0, n);
        let [one, two] = [1, 2].map(|n| Hash([n; 32]));
        let zones = [Zone::Tenant(one), Zone::Operator(two), Zone::Shared(two), Zone::Shared(one), Zone::Homeless];
        let zones = (3..8).map(address).zip(zones).collect();
        let (some, none) = (Tenancy { zones, clients: [address(9)].into() }, Tenancy::default());
        let ports: Ports = [2, 3, 4, 5].map(|n| (format!("veth{n}"), address(n))).into();
        let rules = |tenancy, ports| address_rules(range, tenancy) + &port_rules(range, tenancy, ports);
        let no_ports = Ports::new();
        let script = r#"for rules; do printf %s "$rules" | nft -f -; nft list tables | wc -l; done"#;
        let ran = Command::new("unshare")
            .args(["--net", "sh", "-euc", script, "sh"])
            .args([rules(&some, &no_ports), rules(&some, &ports), rules(&none, &ports), rules(&none, &no_ports)])
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&ran.stdout), "2\n2\n1\n0\n", "{}", String::from_utf8_lossy(&ran.stderr));
    }
}
