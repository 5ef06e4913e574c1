//! Leads new connections for a container that is out of service to others, by DNAT.
//!
//! A fleet's name resolves to its members' own addresses, so that a connection needs no NAT state and survives a move of either
//! end. These rules serve the clients that hold an outdated answer, and those of a container that is updated start-first.
//!
//! Invariant: [isolation](super::isolation) judges a connection with `MARK` by its new destination.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::bridge_ports::BridgePorts;
use super::conntrack::{self, Flow};
use super::firewall::{Firewall, Table, hook, mark};
use super::interface::BRIDGE;
use crate::{Error, Protocol};

const SECTION: &str = "godwit-detours";

/// The bit of a connection's mark which says that it was dialled at a container's address, and not at a published port.
const MARK: u32 = 0x0800_0000;

/// The match of a connection through a published port.
pub(super) fn through_port() -> String {
    format!("ct status dnat ct mark & {MARK} == 0")
}

/// The bits of a client's port that choose its server. Linux prefers even ports, so the lowest is left out.
const PORT_BITS: usize = 0xfe;

/// The match of a new connection's first packet. Conntrack also takes the later segments of a moved connection for new ones.
const BEGINNINGS: [(Protocol, &str); 2] =
    [(Protocol::Tcp, "tcp flags & (syn | ack) == syn"), (Protocol::Udp, "meta l4proto udp")];

/// Addresses whose new connections go elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Detour {
    /// This site's containers reach a fleet's `chosen` members in place of the `absent` ones. Its `members` still reach each other.
    Fleet { members: Vec<Ipv4Addr>, absent: Vec<Ipv4Addr>, chosen: Vec<Ipv4Addr> },
    /// Everyone reaches the container at `to` in place of the one at `from`.
    Substitute { from: Ipv4Addr, to: Ipv4Addr },
}

/// The detours in the kernel.
pub struct Detours {
    firewall: Firewall,
    /// Those that were installed last; none if they are unknown.
    installed: Option<Vec<Detour>>,
    /// The addresses that they avoid.
    avoided: BTreeSet<Ipv4Addr>,
}

impl Detours {
    pub const fn new(firewall: Firewall) -> Self {
        Self { firewall, installed: None, avoided: BTreeSet::new() }
    }

    /// Replaces the rules. It changes nothing on a host without the mesh's bridge.
    pub async fn set(&mut self, detours: &[Detour]) -> Result<(), Error> {
        if self.installed.as_deref() == Some(detours) || !BridgePorts::has_bridge() {
            return Ok(());
        }
        self.installed = None;
        self.firewall.update(SECTION, |wanted| wanted.detours = Some(detours.to_vec())).await?;
        self.installed = Some(detours.to_vec());
        let before = std::mem::replace(&mut self.avoided, avoided(detours));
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
                Self::Substitute { from, to } => rules += &format!("ip daddr {from} {begins} {mark} dnat to {to}\n"),
            }
        }
        rules
    }
}

fn avoided(detours: &[Detour]) -> BTreeSet<Ipv4Addr> {
    detours.iter().flat_map(Detour::avoided).copied().collect()
}

/// The table that translates, and the one that has the bridge answer ARP for containers that may not run. Proxy ARP needs a route to
/// another device, and the mark of replies selects one into the tunnel.
pub(crate) fn tables(detours: &[Detour]) -> [Table; 2] {
    let rules: String = detours.iter().map(Detour::rules).collect();
    let translation = format!(
        "chain detours {{\n{rules}}}\nchain from-others {{\n{}\njump detours\n}}\n\
         chain from-host {{\n{}\nip saddr != 127.0.0.0/8 jump detours\n}}\n",
        hook::DETOURS,
        hook::DETOURS_OUTPUT
    );
    let proxy_arp = format!(
        "chain proxy-arp {{\n{}\narp operation request arp daddr ip {} meta mark set meta mark | {}\n}}\n",
        hook::BRIDGE_INPUT,
        super::nft::list(avoided(detours)),
        mark::REPLY
    );
    [("ip", translation), ("bridge", proxy_arp)].map(|(family, body)| {
        Table::new(format!("{family} {SECTION}"), if rules.is_empty() { "" } else { body.as_str() })
    })
}

/// The expression that chooses one of up to 128 servers by the client's port; none without servers. It needs no further module
/// of the kernel, and chooses the same after conntrack has forgotten a flow.
pub(super) fn spread(protocol: Protocol, servers: &[String]) -> Option<String> {
    let elements: Vec<_> =
        (0..=PORT_BITS).step_by(2).zip(servers.iter().cycle()).map(|(bits, to)| format!("{bits} : {to}")).collect();
    (!elements.is_empty()).then(|| format!("{protocol} sport & {PORT_BITS} map {{ {} }}", elements.join(", ")))
}
