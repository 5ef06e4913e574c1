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
use super::interface::{BRIDGE, mac};
use super::internal::{self, ServedPorts};
use super::nft::{self, set};
use super::range::Range;
use super::upkeep::Checked;
use super::zone::{Networks, Reach, Zone};
use crate::Error;

const TABLE: &str = "godwit-tenants";

/// The bit of a packet's mark which says that its source address is its port's.
const CHECKED: u32 = 0x0400_0000;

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
    range: Range,
    /// The script of the `inet` table, which is costly to make.
    addresses: String,
    tenancy: Tenancy,
    /// The scripts that were applied last; empty if that is unknown.
    applied: [String; 2],
    checked: Checked,
}

impl Isolation {
    pub fn new(range: Range) -> Self {
        let tenancy = Tenancy::default();
        let (applied, checked) = Default::default();
        Self { range, addresses: address_rules(range, &tenancy), tenancy, applied, checked }
    }

    /// Whether the mesh has containers to keep apart.
    pub fn is_active(&self) -> bool {
        self.tenancy.is_divided()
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
        let check = async { nft::run(&["list", "tables"], "").await.is_ok_and(is_whole).then_some(()).ok_or(()) };
        if expected > 0 && self.checked.after_change(check).await.is_err() {
            self.applied = Default::default();
        }
    }

    /// Replaces the tables that have changed, in one transaction.
    pub async fn apply(&mut self, ports: &Ports) -> Result<(), Error> {
        let wanted = [self.addresses.clone(), port_rules(self.range, &self.tenancy, ports)];
        let changed = wanted.iter().zip(&self.applied).filter(|(wanted, applied)| wanted != applied);
        let script: String = changed.map(|(wanted, _)| wanted.as_str()).collect();
        if !script.is_empty() {
            self.applied = Default::default();
            match nft::apply(&script).await {
                Err(_) if script.contains(internal::REJECT) => {
                    nft::apply(&script.replace(internal::REJECT, "drop")).await?
                }
                applied => applied?,
            }
            self.applied = wanted;
        }
        Ok(())
    }
}

fn address_rules(range: Range, tenancy: &Tenancy) -> String {
    if !tenancy.is_divided() {
        return deletion("inet");
    }
    let broadcast = Ipv4Addr::from_bits(range.network.to_bits() | !range.mask());
    let body = [
        set("set", "neutral", "ipv4_addr", tenancy.clients.iter().chain(&[range.gateway(), broadcast])),
        address_chains(range, "tenant", &tenancy.zones),
        address_chains(range, "network", &tenancy.networks),
        internal::chains(range, &tenancy.internal, tenancy.lan_addresses.values().copied().collect()),
    ];
    format!("{}table inet {TABLE} {{\n{}}}\n", deletion("inet"), body.concat())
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
    // A connection through a published port gets the site's address as its source, so that it is an outsider's at every site.
    let by_port = super::detour::through_port();
    let published = format!("{by_port} ip saddr {range} ip daddr {range}");
    format!(
        "{body}chain {name}-forward {{\ntype filter hook forward priority filter - 10; policy accept;\n\
         iifname {BRIDGE} ip daddr {range} meta mark & {CHECKED} == 0 drop\n\
         iifname {BRIDGE} ip6 daddr {six} meta mark & {CHECKED} == 0 drop\n\
         {by_port} accept\n\
         ip saddr @neutral accept\nip daddr @neutral accept\nip6 saddr {gateway} accept\n\
         ip daddr {range} ip saddr vmap @{name}s4\nip6 daddr {six} ip6 saddr vmap @{name}s6\n\
         ip saddr {range} ip daddr @{confined4} drop\nip6 saddr {six} ip6 daddr @{confined6} drop\n}}\n\
         chain {name}-published {{\ntype nat hook postrouting priority srcnat - 2; policy accept;\n\
         {published} ip saddr @{confined4} snat ip to ct original ip daddr\n\
         {published} ip saddr != @neutral ip daddr @{confined4} snat ip to ct original ip daddr\n}}\n"
    )
}

/// The chain `frames` of the bridge passes every IPv4 frame for a container to the host. So the only such frames between ports
/// are those that `br_netfilter` bridges after DNAT, and these pass the `inet` table too.
fn port_rules(range: Range, tenancy: &Tenancy, ports: &Ports) -> String {
    if !tenancy.is_divided() && ports.is_empty() {
        return deletion("bridge");
    }
    let with = |value: &dyn Fn(Ipv4Addr) -> String| -> Vec<String> {
        ports.iter().map(|(name, address)| format!("{} . {}", quoted(name), value(*address))).collect()
    };
    let macs: BTreeSet<String> = ports.values().map(|address| mac(Address(*address))).collect();
    // With its LAN address as the source, a container would reach the mesh as an outsider, whom isolation lets pass.
    let lan_sources = ports
        .iter()
        .filter_map(|(name, address)| Some(format!("{} . {}", quoted(name), tenancy.lan_addresses.get(address)?)));
    let gateway = range.gateway();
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
        "chain sources {{\ntype filter hook prerouting priority dstnat - 10; policy accept;\n\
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
        body += &format!("chain flooding {{\ntype filter hook output priority filter; policy accept;\n{FLOODED}\n}}\n");
    }
    format!("{}table bridge {TABLE} {{\n{body}}}\n", deletion("bridge"))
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
    format!(
        "{body}chain {name}-neighbours {{\ntype filter hook forward priority filter; policy accept;\n\
         ether type ip oifname . ether daddr @owners accept\n{FLOODED}\n\
         iifname vmap @{name}s\noifname @ports drop\n}}\n"
    )
}

fn quoted(port: impl Display) -> String {
    format!("\"{port}\"")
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
    use std::process::Command;

    use godwit_protocol::{Hash, MeshId};

    use super::*;
    use crate::testing::{RANGE, become_site, in_namespace_of, ip, neighbour, runtime};
    use crate::zone::Network;
    use crate::{Protocol, sysctl};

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
        let (some, none) = (
            Tenancy {
                zones,
                networks,
                internal,
                clients: [address(9)].into(),
                lan_addresses: [(address(2), [192, 168, 1, 50].into())].into(),
            },
            Tenancy::default(),
        );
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
            let mut isolation = Isolation::new(RANGE);
            isolation.set(Tenancy { zones: zones.into(), ..Tenancy::default() });
            runtime().block_on(isolation.apply(&ports)).unwrap();
            assert_eq!([first_heard(), first_heard()], [friend.local_addr().unwrap(); 2]);
        })
        .join()
        .unwrap();
    }
}
