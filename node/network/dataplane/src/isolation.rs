//! The nftables rules that keep containers from using other addresses than their own, and that isolate [zones](Zone) and [`Networks`].
//! Those for isolation exist only while the mesh has containers to keep apart.
//!
//! The `inet` table passes a routed packet between two containers only if their zones and networks allow it. It lists containers of
//! the whole mesh, so a handoff does not change it. An address that it does not list is on the shared and the default network only, so the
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
use super::firewall::mark::CHECKED;
use super::firewall::{Firewall, Table, hook};
use super::interface::{BRIDGE, mac};
use super::internal::{self, ServedPorts};
use super::nft::set;
use super::range::Range;
use super::zone::{Networks, Reach, Zone};
use crate::Error;

const SECTION: &str = "godwit-tenants";

/// Keeps a frame that the bridge floods from the ports of other containers than its addressee.
const FLOODED: &str = "oifname @ports ether daddr @macs oifname . ether daddr != @owners drop";

/// The addresses that the rules treat specially.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tenancy {
    /// The zone of each container, unless it can count as unknown.
    pub zones: BTreeMap<Ipv4Addr, Zone>,
    /// Likewise its networks.
    pub networks: BTreeMap<Ipv4Addr, Networks>,
    /// The containers whose networks are all internal.
    pub internal: BTreeMap<Ipv4Addr, ServedPorts>,
    /// Vehicles. Their gateway checks which containers they may reach.
    pub clients: BTreeSet<Ipv4Addr>,
    /// The LAN address of each container that has one.
    pub lan_addresses: BTreeMap<Ipv4Addr, Ipv4Addr>,
}

impl Tenancy {
    fn is_divided(&self) -> bool {
        !(self.zones.is_empty() && self.networks.is_empty() && self.internal.is_empty())
    }
}

/// The rules in the kernel.
pub struct Isolation {
    firewall: Firewall,
    /// The `inet` table, which is costly to make.
    addresses: Table,
    tenancy: Tenancy,
}

impl Isolation {
    pub fn new(firewall: Firewall) -> Self {
        let tenancy = Tenancy::default();
        Self { addresses: address_table(firewall.range(), &tenancy), firewall, tenancy }
    }

    /// Whether the mesh has containers to keep apart.
    pub fn is_active(&self) -> bool {
        self.tenancy.is_divided()
    }

    /// Replaces the addresses for the next [`Self::apply`].
    pub fn set(&mut self, tenancy: Tenancy) {
        if tenancy != self.tenancy {
            (self.addresses, self.tenancy) = (address_table(self.firewall.range(), &tenancy), tenancy);
        }
    }

    /// Restores the tables at once if a flush of the host's firewall has removed them. The next [`Self::apply`] reports a failure.
    pub async fn check(&self) {
        drop(self.firewall.restore(SECTION).await);
    }

    /// Replaces the tables that have changed, in one transaction.
    pub async fn apply(&self, ports: &Ports) -> Result<(), Error> {
        let bridge = Table::new(format!("bridge {SECTION}"), port_rules(self.firewall.range(), &self.tenancy, ports));
        self.firewall.update(SECTION, |wanted| wanted.isolation = Some([self.addresses.clone(), bridge])).await
    }
}

fn address_table(range: Range, tenancy: &Tenancy) -> Table {
    let body = address_rules(range, tenancy);
    let table = Table::new(format!("inet {SECTION}"), body.as_str());
    if body.contains(internal::REJECT) { table.or(body.replace(internal::REJECT, "drop")) } else { table }
}

fn address_rules(range: Range, tenancy: &Tenancy) -> String {
    if !tenancy.is_divided() {
        return String::new();
    }
    let broadcast = Ipv4Addr::from_bits(range.network.to_bits() | !range.mask());
    let body = [
        set("set", "neutral", "ipv4_addr", tenancy.clients.iter().chain(&[range.gateway(), broadcast])),
        unchecked_chain(range),
        address_chains(range, "tenant", &tenancy.zones),
        address_chains(range, "network", &tenancy.networks),
        internal::chains(range, &tenancy.internal, tenancy.lan_addresses.values().copied().collect()),
    ];
    body.concat()
}

/// Keeps a port that is not identified yet from other containers. The chain is early, because wg-quick overwrites the marks of UDP.
fn unchecked_chain(range: Range) -> String {
    let (six, gateway, header) = (range.six, range.gateway(), hook::UNTRACKED);
    format!(
        "chain unchecked-sources {{\n{header}\niifname != {BRIDGE} accept\nmeta mark & {CHECKED} != 0 accept\n\
         ip daddr {range} ip daddr != {gateway} drop\nip6 daddr {six}/64 ip6 daddr != {} drop\n}}\n",
        range.to_ipv6(gateway)
    )
}

/// The sets and chains of one division, whose names begin with `name`.
fn address_chains<R: Reach>(range: Range, name: &str, sides: &BTreeMap<Ipv4Addr, R>) -> String {
    if sides.is_empty() {
        return String::new();
    }
    let (six, to_six) = (format!("{}/64", range.six), |address: &Ipv4Addr| range.to_ipv6(*address));
    let groups = grouped(sides.iter().map(|(address, side)| (side, *address)));
    let members = || groups.values().enumerate().flat_map(|(number, group)| group.iter().map(move |one| (one, number)));
    let confined: Vec<_> = sides.iter().filter(|(_, side)| !side.is_open()).map(|(address, _)| *address).collect();
    let [confined4, confined6] = [4, 6].map(|family| format!("{name}-confined{family}"));
    let mut body = set("set", &confined4, "ipv4_addr", &confined);
    body += &set("set", &confined6, "ipv6_addr", confined.iter().map(to_six));
    let all_but_confined = format!("ip daddr @{confined4} drop\nip6 daddr @{confined6} drop\n}}\n");
    let (sets4, rules4) = accepting(&format!("{name}-set4"), ("ip daddr", "ipv4_addr"), &groups, Ipv4Addr::to_string);
    let (sets6, rules6) =
        accepting(&format!("{name}-set6"), ("ip6 daddr", "ipv6_addr"), &groups, |address| to_six(address).to_string());
    body.extend([sets4, sets6]);
    for (number, side) in groups.keys().enumerate() {
        // An open side also reaches the addresses that are not listed.
        let rest = if side.is_open() { all_but_confined.as_str() } else { "drop\n}\n" };
        body += &format!("chain {name}{number} {{\n{}{}{rest}", rules4[number], rules6[number]);
    }
    let chains = members().map(|(address, number)| format!("{address} : goto {name}{number}"));
    body += &set("map", &format!("{name}s4"), "ipv4_addr : verdict", chains);
    let chains = members().map(|(address, number)| format!("{} : goto {name}{number}", to_six(address)));
    body += &set("map", &format!("{name}s6"), "ipv6_addr : verdict", chains);
    let gateway = to_six(&range.gateway());
    let (by_port, forward) = (super::detour::through_port(), hook::ISOLATION_FORWARD);
    format!(
        "{body}chain {name}-forward {{\n{forward}\n\
         {by_port} accept\n\
         ip saddr @neutral accept\nip daddr @neutral accept\nip6 saddr {gateway} accept\n\
         ip daddr {range} ip saddr vmap @{name}s4\nip6 daddr {six} ip6 saddr vmap @{name}s6\n\
         ip saddr {range} ip daddr @{confined4} drop\nip6 saddr {six} ip6 daddr @{confined6} drop\n}}\n"
    )
}

/// The chain `route-frames` of the bridge passes every IPv4 frame for a container to the host. So the only such frames between ports
/// are those that `br_netfilter` bridges after DNAT, and these pass the `inet` table too.
fn port_rules(range: Range, tenancy: &Tenancy, ports: &Ports) -> String {
    if !tenancy.is_divided() && ports.is_empty() {
        return String::new();
    }
    let with = |value: &dyn Fn(Ipv4Addr) -> String| -> Vec<String> {
        ports.iter().map(|(name, address)| format!("{} . {}", quoted(name), value(*address))).collect()
    };
    let macs: BTreeSet<String> = ports.values().map(|address| mac(Address(*address))).collect();
    // With its LAN address as the source, a container would reach the mesh as an outsider, whom isolation lets pass.
    let lan_sources = ports
        .iter()
        .filter_map(|(name, address)| Some(format!("{} . {}", quoted(name), tenancy.lan_addresses.get(address)?)));
    let (gateway, sources) = (range.gateway(), hook::BRIDGE_SOURCES);
    let mut body = [
        set("set", "ports", "ifname", ports.keys().map(quoted)),
        set("set", "macs", "ether_addr", macs),
        set("set", "owners", "ifname . ether_addr", with(&|address| mac(Address(address)))),
        set("set", "sources4", "ifname . ipv4_addr", with(&|address| address.to_string())),
        set("set", "lan-sources", "ifname . ipv4_addr", lan_sources),
        set("set", "sources6", "ifname . ipv6_addr", with(&|address| range.to_ipv6(address).to_string())),
    ]
    .concat();
    body += &format!(
        "chain sources {{\n{sources}\n\
         iifname != @ports ether saddr @macs drop\niifname != @ports accept\n\
         iifname . ether saddr != @owners drop\n\
         meta mark set meta mark | {CHECKED}\n\
         meta protocol arp accept\n\
         meta protocol ip iifname . ip saddr @sources4 accept\n\
         meta protocol ip iifname . ip saddr @lan-sources ip daddr != {range} accept\n\
         meta protocol ip iifname . ip saddr @lan-sources ip daddr {gateway} accept\n\
         meta protocol ip6 iifname . ip6 saddr @sources6 accept\n\
         meta protocol ip6 ip6 saddr {{ ::, fe80::/10 }} accept\ndrop\n}}\n"
    );
    if tenancy.is_divided() {
        body += &port_chains("tenant", &tenancy.zones, ports);
        body += &port_chains("network", &tenancy.networks, ports);
        body += &format!("chain flooding {{\n{}\n{FLOODED}\n}}\n", hook::BRIDGE_OUTPUT);
    }
    body
}

/// The chains of one division for frames between ports.
fn port_chains<R: Reach>(name: &str, sides: &BTreeMap<Ipv4Addr, R>, ports: &Ports) -> String {
    if sides.is_empty() {
        return String::new();
    }
    let (mut chains, unknown) = (Vec::new(), R::unknown());
    let groups = grouped(ports.iter().map(|(port, address)| (sides.get(address).unwrap_or(&unknown), quoted(port))));
    let (mut body, rules) = accepting(&format!("{name}-set"), ("oifname", "ifname"), &groups, String::clone);
    for (number, group) in groups.values().enumerate() {
        body += &format!("chain {name}{number} {{\n{}drop\n}}\n", rules[number]);
        chains.extend(group.iter().map(|port| format!("{port} : goto {name}{number}")));
    }
    body += &set("map", &format!("{name}s"), "ifname : verdict", chains);
    let forward = hook::BRIDGE_FORWARD;
    format!(
        "{body}chain {name}-neighbours {{\n{forward}\n\
         ether type ip oifname . ether daddr @owners accept\n{FLOODED}\n\
         iifname vmap @{name}s\noifname @ports drop\n}}\n"
    )
}

fn quoted(port: impl Display) -> String {
    format!("\"{port}\"")
}

/// The values of each key.
fn grouped<K: Ord, V>(pairs: impl Iterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut groups = BTreeMap::<K, Vec<V>>::new();
    pairs.for_each(|(key, value)| groups.entry(key).or_default().push(value));
    groups
}

/// Declares each [`Reach::Set`] once, so that the script is linear in the containers' memberships. Also returns, for each side in
/// order, the rules that accept what it reaches.
fn accepting<R: Reach, V>(
    prefix: &str,
    (selector, kind): (&str, &str),
    groups: &BTreeMap<&R, Vec<V>>,
    show: impl Fn(&V) -> String,
) -> (String, Vec<String>) {
    let memberships = groups.iter().flat_map(|(side, group)| side.sets().into_iter().map(move |key| (key, group)));
    let (mut sets, mut rules) = (String::new(), BTreeMap::<R::Set, String>::new());
    for (number, (key, members)) in grouped(memberships).into_iter().enumerate() {
        let elements: Vec<String> = members.into_iter().flatten().map(&show).collect();
        // The kernel finds a set by a linear search, so a single element gets none.
        let operand = if let [only] = elements.as_slice() {
            only.clone()
        } else {
            sets += &set("set", &format!("{prefix}-{number}"), kind, &elements);
            format!("@{prefix}-{number}")
        };
        rules.insert(key, format!("{selector} {operand} accept\n"));
    }
    let mut chains = Vec::new();
    for side in groups.keys() {
        chains.push(side.reached_sets().iter().filter_map(|key| rules.get(key).cloned()).collect::<String>());
    }
    (sets, chains)
}

#[cfg(test)]
mod tests {
    use godwit_protocol::{Hash, MeshId};

    use super::*;
    use crate::testing::{RANGE, become_site, in_namespace_of, ip, neighbour, runtime};
    use crate::zone::Network;
    use crate::{Protocol, nft, sysctl};

    /// As root, in a network namespace of its own.
    #[test]
    fn the_kernel_takes_the_rules_with_and_without_ports_and_none_stay_without_containers() {
        let range = Range::of(&MeshId([7; 32]), Ipv4Addr::new(10, 77, 0, 0), 16);
        let address = |n: u8| Ipv4Addr::new(10, 77, 0, n);
        let [one, two] = [1, 2].map(|n| Hash([n; 32]));
        let zones = [Zone::Tenant(one), Zone::Operator(two), Zone::Shared(two), Zone::Shared(one), Zone::Homeless];
        let zones = (3..8).map(address).zip(zones).collect();
        let named = Network::Named(one, "back".to_owned());
        let networks = [[named.clone()].into(), [named, Network::Default].into(), [].into()].map(Networks);
        let networks = (3..6).map(address).zip(networks).collect();
        let internal = [(address(3), vec![(Protocol::Tcp, 80); 2])].into();
        let lan_addresses = [(address(2), [192, 168, 1, 50].into())].into();
        let tenancy = Tenancy { zones, networks, internal, clients: [address(9)].into(), lan_addresses };
        let ports: Ports = [2, 3, 4, 5].map(|n| (format!("veth{n}"), address(n))).into();
        std::thread::spawn(move || {
            become_site();
            let (runtime, mut isolation) = (runtime(), Isolation::new(Firewall::new(range)));
            let tables = |isolation: &Isolation, ports: &Ports| {
                runtime.block_on(isolation.apply(ports)).unwrap();
                runtime.block_on(nft::tables()).unwrap().len()
            };
            isolation.set(tenancy);
            assert_eq!([tables(&isolation, &Ports::new()), tables(&isolation, &ports)], [2, 2]);
            isolation.set(Tenancy::default());
            assert_eq!([tables(&isolation, &ports), tables(&isolation, &Ports::new())], [1, 0]);
        })
        .join()
        .unwrap();
    }

    #[test]
    fn the_rules_grow_linearly_with_containers_on_a_shared_and_a_private_network() {
        let range = Range::of(&MeshId([7; 32]), Ipv4Addr::new(10, 77, 0, 0), 16);
        let size = |count: u8| {
            let (mut tenancy, mut ports) = (Tenancy::default(), Ports::new());
            for n in 1..=count {
                let (address, named) = (Ipv4Addr::new(10, 77, 1, n), |name: String| Network::Named(Hash::ZERO, name));
                tenancy.networks.insert(address, Networks([named("all".to_owned()), named(n.to_string())].into()));
                tenancy
                    .zones
                    .insert(address, if n > count / 2 { Zone::Homeless } else { Zone::Operator(Hash([n; 32])) });
                ports.insert(format!("veth{n}"), address);
            }
            address_rules(range, &tenancy).len() + port_rules(range, &tenancy, &ports).len()
        };
        assert!(size(200) < 5 * size(50), "{} and {} bytes", size(50), size(200));
    }

    /// Three containers on a site's bridge. As root: in network namespaces of their own.
    #[test]
    fn a_container_hears_its_own_tenant_and_no_other() {
        std::thread::spawn(|| {
            become_site();
            for device in ["all", BRIDGE] {
                sysctl::set(&format!("net/ipv4/conf/{device}/send_redirects"), "0").unwrap();
            }
            let address = |n: u8| Ipv4Addr::new(10, 50, 0, n);
            let [(_server, server), (_friend, friend), (_stranger, stranger)] = [2, 3, 4].map(|n| {
                let (namespace, socket) = neighbour(&format!("k{n}"), &format!("{}/16", address(n)), "10.50.0.1");
                ip(&format!("link set k{n} master {BRIDGE}"));
                in_namespace_of(&namespace, &format!("link set eth0 address {}", mac(Address(address(n)))));
                // A site routes the packets between its containers.
                in_namespace_of(&namespace, &format!("route add {} via 10.50.0.1", address(2)));
                (namespace, socket)
            });
            let first_heard = || {
                for sender in [&stranger, &friend] {
                    sender.send_to(&[1], (address(2), 7777)).unwrap();
                }
                server.recv_from(&mut [0]).expect("a datagram arrives").1
            };
            let heard = BTreeSet::from([first_heard(), server.recv_from(&mut [0]).expect("both arrive").1]);
            assert_eq!(heard.len(), 2);

            let zones = [(2, 1), (3, 1), (4, 2)].map(|(n, tenant)| (address(n), Zone::Tenant(Hash([tenant; 32]))));
            let ports: Ports = [2, 3, 4].map(|n| (format!("k{n}"), address(n))).into();
            let mut isolation = Isolation::new(Firewall::new(RANGE));
            isolation.set(Tenancy { zones: zones.into(), ..Tenancy::default() });
            runtime().block_on(isolation.apply(&ports)).unwrap();
            assert_eq!([first_heard(), first_heard()], [friend.local_addr().unwrap(); 2]);
            // As wg-quick does with a default route.
            let overwrite = "table ip wg { chain c { type filter hook prerouting priority -150; \
                meta l4proto udp meta mark set ct mark; }; }\n";
            runtime().block_on(nft::apply(overwrite)).unwrap();
            assert_eq!([first_heard(), first_heard()], [friend.local_addr().unwrap(); 2]);
        })
        .join()
        .unwrap();
    }
}
