//! Leads new connections for a container that is out of service to others, by DNAT.
//!
//! A fleet's name resolves to its members' own addresses, so that a connection needs no NAT state and survives a move of either
//! end. These rules serve the clients that hold an outdated answer, and those of a container that is updated start-first.
//!
//! Invariant: [isolation](super::isolation) judges a connection with `MARK` by its new destination.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;

use super::bridge_ports::BridgePorts;
use super::conntrack::{self, Flow};
use super::interface::BRIDGE;
use super::netlink::{METRIC_DEVICE, add_mark_rule, default_route, replace};
use super::{Range, nft};
use crate::{Error, Port, Protocol};

const TABLE: &str = "godwit-detours";

/// The bit of a connection's mark which says that it was dialled at a container's address, and not at a published port.
const MARK: u32 = 0x0800_0000;

/// The routing table for ARP requests whose packet mark has that bit.
const ARP_ROUTES: u32 = 104;

/// Adds the route for [`proxy_arp`]. No packet takes it.
pub(super) async fn open(handle: &Handle, range: Range, device: u32) -> Result<(), Error> {
    let failed = |error: &dyn std::error::Error| Error::Network(format!("add the route for proxy ARP: {error}"));
    let route = default_route(AddressFamily::Inet, ARP_ROUTES).destination_prefix(range.network.into(), range.prefix);
    let route = route.map_err(|error| failed(&error))?.priority(METRIC_DEVICE).output_interface(device);
    replace(handle, route).await.map_err(|error| failed(&error))?;
    add_mark_rule(handle, AddressFamily::Inet, ARP_ROUTES, MARK).await.map_err(|error| failed(&error))
}

/// The match of a connection through a published port.
pub(super) fn through_port() -> String {
    format!("ct status dnat ct mark & {MARK} == 0")
}

/// The bits of a client's port that choose its server. Linux prefers even ports, so the lowest is left out.
const PORT_BITS: usize = 0xfe;

/// The interval at which unchanged rules are installed again, because a reload of the host's firewall removes them.
const REINSTALL: Duration = Duration::from_secs(30);

/// The match of a new connection's first packet. Conntrack also takes the later segments of a moved connection for new ones.
const BEGINNINGS: [(Protocol, &str); 2] =
    [(Protocol::Tcp, "tcp flags & (syn | ack) == syn"), (Protocol::Udp, "meta l4proto udp")];

/// Addresses whose new connections go elsewhere.
#[derive(Debug)]
pub enum Detour {
    /// This site's containers reach a fleet's `chosen` members in place of the `absent` ones. Its `members` still reach each other.
    Fleet { members: Vec<Ipv4Addr>, absent: Vec<Ipv4Addr>, chosen: Vec<Ipv4Addr> },
    /// Everyone reaches the container at `to` in place of the one at `from`, also through these ports of this site.
    Substitute { from: Ipv4Addr, to: Ipv4Addr, ports: Vec<Port> },
}

/// The detours in the kernel.
#[derive(Default)]
pub struct Detours {
    /// Their rules, with the time of their installation; none if they are unknown.
    installed: Option<(String, Instant)>,
    /// The addresses that they avoid.
    avoided: BTreeSet<Ipv4Addr>,
}

impl Detours {
    /// Replaces the rules. It changes nothing on a host without the mesh's bridge.
    pub async fn set(&mut self, detours: &[Detour]) -> Result<(), Error> {
        let rules: String = detours.iter().map(Detour::rules).collect();
        let is_current = self
            .installed
            .as_ref()
            .is_some_and(|(old, at)| *old == rules && (rules.is_empty() || at.elapsed() < REINSTALL));
        if is_current || !BridgePorts::has_bridge() {
            return Ok(());
        }
        let avoided: BTreeSet<_> = detours.iter().flat_map(Detour::avoided).copied().collect();
        let mut script =
            ["ip", "bridge"].map(|family| format!("table {family} {TABLE}\ndelete table {family} {TABLE}\n")).concat();
        if !rules.is_empty() {
            script += &format!(
                "table ip {TABLE} {{\nchain detours {{\n{rules}}}\n\
                 chain others {{\ntype nat hook prerouting priority dstnat - 6;\njump detours\n}}\n\
                 chain own {{\ntype nat hook output priority -106;\nip saddr != 127.0.0.0/8 jump detours\n}}\n}}\n"
            );
            script += &proxy_arp(&avoided);
        }
        nft::apply(&script).await?;
        self.installed = Some((rules, Instant::now()));
        let before = std::mem::replace(&mut self.avoided, avoided);
        let changed = &before ^ &self.avoided;
        if !changed.is_empty() {
            // A UDP flow keeps its first server for as long as its client sends.
            let is_misled = move |flow: &Flow| {
                flow.protocol == Protocol::Udp
                    && [flow.original[1], flow.reply[0]].iter().any(|server| changed.contains(server.ip()))
            };
            drop(tokio::task::spawn_blocking(move || conntrack::delete(is_misled)).await);
        }
        Ok(())
    }
}

impl Detour {
    fn avoided(&self) -> &[Ipv4Addr] {
        match self {
            Self::Fleet { absent, .. } => absent,
            Self::Substitute { from, .. } => std::slice::from_ref(from),
        }
    }

    fn rules(&self) -> String {
        let (mut rules, mark) = (String::new(), format!("ct mark set ct mark | {MARK}"));
        let list = |addresses: &[Ipv4Addr]| addresses.iter().map(ToString::to_string).collect::<Vec<_>>();
        for (protocol, begins) in BEGINNINGS {
            match self {
                Self::Fleet { members, absent, chosen } => {
                    let Some(to) = spread(protocol, &list(chosen)).filter(|_| !absent.is_empty()) else { continue };
                    let [members, absent] = [members, absent].map(|addresses| list(addresses).join(", "));
                    rules += &format!(
                        "iifname {BRIDGE} ip daddr {{ {absent} }} ip saddr != {{ {members} }} {begins} {mark} dnat to {to}\n"
                    );
                }
                Self::Substitute { from, to, ports } => {
                    rules += &format!("ip daddr {from} {begins} {mark} dnat to {to}\n");
                    for Port { site, container, .. } in ports.iter().filter(|port| port.protocol == protocol) {
                        rules += &format!(
                            "{begins} {protocol} dport {site} fib daddr type local dnat to {to}:{container}\n"
                        );
                    }
                }
            }
        }
        rules
    }
}

/// Has the bridge answer ARP for containers that may not run. Proxy ARP needs a route to another device, which the mark selects.
fn proxy_arp(addresses: &BTreeSet<Ipv4Addr>) -> String {
    let addresses = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ");
    format!(
        "table bridge {TABLE} {{\nchain requests {{\ntype filter hook input priority filter;\n\
         arp operation request arp daddr ip {{ {addresses} }} meta mark set meta mark | {MARK}\n}}\n}}\n"
    )
}

/// The expression that chooses one of up to 128 servers by the client's port; none without servers. It needs no further module
/// of the kernel, and chooses the same after conntrack has forgotten a flow.
pub(super) fn spread(protocol: Protocol, servers: &[String]) -> Option<String> {
    let elements: Vec<_> =
        (0..=PORT_BITS).step_by(2).zip(servers.iter().cycle()).map(|(bits, to)| format!("{bits} : {to}")).collect();
    (!elements.is_empty()).then(|| format!("{protocol} sport & {PORT_BITS} map {{ {} }}", elements.join(", ")))
}
