//! The site's iptables rules: accept the mesh's packets, and masquerade connections that containers open to the outside.
//!
//! These rules must be in iptables, because they have to come before those of Docker and of the host's firewall. All others
//! are in nftables tables of Godwit's own.

use std::process::Output;

use godwit_os::deadline::program::{RunError, within};
use godwit_os::deadline::scaled;
use tokio::process::Command;

use super::interface::BRIDGE;
use super::nft::FIREWALL_DEADLINE;
use super::packet_buffer;
use super::range::Range;
use crate::Error;

/// Where Docker wants what an operator says of forwarded packets: before all rules of its own.
pub(crate) const DOCKER_CHAIN: &str = "DOCKER-USER";

/// Packets that no later rule may refuse: which end of theirs is in the mesh's range, and what else they are.
type Passing = [(&'static str, &'static [&'static str])];

/// All, where nobody else lets them through.
const ALL: &Passing = &[("-s", &[]), ("-d", &[])];

/// Docker's own rules let containers reach all but its other networks: what those here begin is left to them. They would refuse
/// answers to containers there, too, and ports that these have published.
const BESIDE_DOCKER: &Passing = &[
    ("-s", &["!", "-i", BRIDGE]),
    ("-s", &["-i", BRIDGE, "-m", "conntrack", "--ctstate", "ESTABLISHED,RELATED,DNAT"]),
    ("-d", &[]),
];

/// What looks like the beginning of a connection. A datagram from a fixed port to an ephemeral one is taken for the answer of a
/// container's own server to a client from before a move, and keeps its address.
const BEGINNINGS: [&[&str]; 4] = [
    &["-p", "tcp", "--syn"],
    &["-p", "udp", "--dport", "0:32767"],
    &["-p", "udp", "--sport", "32768:65535"],
    &["-p", "icmp"],
];

/// A former rule for UDP, which can outlive an upgrade.
const FORMER_BEGINNING: &[&str] = &["-p", "udp", "--dport", "0:1023"];

/// The bit of a packet's mark by which the rules of a [LAN address](super::lan) have iptables accept it.
pub(super) const LAN_MARK: &str = "0x20000000";

/// One rule of `iptables` or `ip6tables`.
struct Rule {
    program: &'static str,
    table: &'static str,
    chain: String,
    matches: Vec<String>,
}

impl Rule {
    fn new(program: &'static str, table: &'static str, chain: &str, matches: &[&[&str]]) -> Self {
        Self {
            program,
            table,
            chain: chain.to_owned(),
            matches: matches.concat().into_iter().map(str::to_owned).collect(),
        }
    }

    /// Runs `command` on it: `-C`, `-I`, `-A` or `-D`.
    async fn apply(&self, command: &str) -> Result<(), Error> {
        let arguments: Vec<&str> = ["-t", self.table, command, &self.chain]
            .into_iter()
            .chain(self.matches.iter().map(String::as_str))
            .collect();
        let output = run(self.program, &arguments).await?;
        if output.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(Error::Network(format!("{} {}: {}", self.program, arguments.join(" "), stderr.trim())))
    }

    /// Inserts (`-I`) or appends (`-A`) it, unless it is there.
    async fn add(&self, command: &str) -> Result<(), Error> {
        if self.apply("-C").await.is_ok() { Ok(()) } else { self.apply(command).await }
    }

    /// Deletes it, if it is there.
    async fn delete(&self) {
        drop(self.apply("-D").await);
    }
}

/// Where a site's own rules belong beside Docker's. If that keeps no firewall (`"iptables": false`), or keeps it by
/// nftables, it has no place for them: then it is the same as without Docker.
pub async fn chain_beside_docker() -> Result<&'static str, Error> {
    let asks = run("iptables", &["-C", "FORWARD", "-j", DOCKER_CHAIN]).await?;
    Ok(if asks.status.success() { DOCKER_CHAIN } else { "FORWARD" })
}

/// Accepts the mesh's packets in `chain`, and masquerades outgoing connections. Safe to repeat.
pub async fn open(range: Range, chain: &str) -> Result<(), Error> {
    for rule in forwarding(range, chain, if chain == DOCKER_CHAIN { BESIDE_DOCKER } else { ALL }) {
        match rule.add("-I").await {
            // Engines that keep no firewall for IPv6 have no such chain.
            Err(error) if rule.program == "ip6tables" => tracing::debug!(%error, "network.ipv6"),
            added => added?,
        }
    }
    if chain == DOCKER_CHAIN {
        // An earlier version's: it let containers here reach all ports of Docker's others.
        for rule in forwarding(range, chain, &ALL[..1]) {
            rule.delete().await;
        }
    }
    for rule in name_service(range) {
        rule.add("-I").await?;
    }
    masquerade(range).await
}

/// What containers begin outside has this site's address.
pub(crate) async fn masquerade(range: Range) -> Result<(), Error> {
    masquerading(range, FORMER_BEGINNING).delete().await;
    for rule in BEGINNINGS.map(|beginning| masquerading(range, beginning)) {
        rule.add("-A").await?;
    }
    Ok(())
}

/// Exempts packets that come out of the hold device from connection tracking.
pub(crate) async fn untrack_held_packets() -> Result<(), Error> {
    notrack().add("-I").await
}

/// Keeps containers reachable on a network that Docker 27 or older created. From version 28 on, Docker drops packets for their
/// addresses in the `raw` table unless they come from its bridge. A kernel without that table has no such rules either.
pub async fn allow_direct_routing(range: Range) {
    for rule in direct_routing(range) {
        if let Err(error) = rule.add("-I").await {
            tracing::debug!(%error, "network.direct_routing");
        }
    }
}

/// Accepts the packets that have [`LAN_MARK`]. Safe to repeat.
pub(super) async fn accept_lan_packets() -> Result<(), Error> {
    lan_packets(chain_beside_docker().await?).add("-I").await
}

/// Deletes every rule that this module can add.
pub async fn close(range: Range) {
    let forwarding = forwarding(range, DOCKER_CHAIN, BESIDE_DOCKER).chain(forwarding(range, "FORWARD", ALL));
    let masquerading = BEGINNINGS.into_iter().chain([FORMER_BEGINNING]).map(|beginning| masquerading(range, beginning));
    for rule in forwarding.chain(masquerading).chain(name_service(range)).chain(direct_routing(range)).chain([
        notrack(),
        lan_packets(DOCKER_CHAIN),
        lan_packets("FORWARD"),
    ]) {
        rule.delete().await;
    }
}

/// Each program with the mesh's range in its address family.
fn families(range: Range) -> [(&'static str, String); 2] {
    [("iptables", range.to_string()), ("ip6tables", format!("{}/64", range.six))]
}

fn forwarding(range: Range, chain: &str, passing: &'static Passing) -> impl Iterator<Item = Rule> {
    passing.iter().flat_map(move |&(end, which)| {
        families(range)
            .map(|(program, range)| Rule::new(program, "filter", chain, &[&[end, &range], which, &["-j", "ACCEPT"]]))
    })
}

fn masquerading(range: Range, beginning: &[&str]) -> Rule {
    let range = range.to_string();
    let outside = ["-s", &range, "!", "-d", &range, "!", "-o", BRIDGE];
    Rule::new("iptables", "nat", "POSTROUTING", &[&outside, beginning, &["-j", "MASQUERADE"]])
}

/// Lets containers reach the site's DNS server and its notices through the host's firewall.
fn name_service(range: Range) -> [Rule; 3] {
    let to = ["-i", BRIDGE, "-d", &range.gateway().to_string(), "-p"];
    super::GATEWAY_PORTS.map(|(protocol, port)| {
        Rule::new("iptables", "filter", "INPUT", &[&to, &[protocol, "--dport", &port.to_string(), "-j", "ACCEPT"]])
    })
}

fn direct_routing(range: Range) -> [Rule; 2] {
    families(range).map(|(program, range)| Rule::new(program, "raw", "PREROUTING", &[&["-d", &range, "-j", "ACCEPT"]]))
}

fn lan_packets(chain: &str) -> Rule {
    Rule::new(
        "iptables",
        "filter",
        chain,
        &[&["-m", "mark", "--mark", &format!("{LAN_MARK}/{LAN_MARK}"), "-j", "ACCEPT"]],
    )
}

fn notrack() -> Rule {
    Rule::new("iptables", "raw", "PREROUTING", &[&["-i", packet_buffer::DEVICE, "-j", "CT", "--notrack"]])
}

pub async fn run(program: &str, arguments: &[&str]) -> Result<Output, Error> {
    let ran = within(scaled(FIREWALL_DEADLINE), Command::new(program).arg("-w").args(arguments)).output().await;
    ran.map_err(|error| match error {
        RunError::Deadline(deadline) => Error::Deadline(deadline),
        error => Error::Network(format!("run {program}: {error}")),
    })
}
