//! The site's iptables rules, which accept the mesh's packets.
//!
//! These rules must be in iptables, because they have to come before those of Docker and of the host's firewall. All others
//! are in nftables tables of Godwit's own.

use std::process::Output;

use godwit_os::deadline::program::{RunError, within};
use godwit_os::deadline::scaled;
use tokio::process::Command;

use super::firewall::mark;
use super::interface::BRIDGE;
use super::nft::FIREWALL_DEADLINE;
use super::range::Range;
use super::{ipv6, packet_buffer, tunnel};
use crate::Error;

/// Where Docker wants what an operator says of forwarded packets: before all rules of its own.
pub(crate) const DOCKER_CHAIN: &str = "DOCKER-USER";

/// The chain in which Docker before version 29 drops the packets for its own networks. From version 28 on others do so too.
const DOCKER_ISOLATION: &str = "DOCKER-ISOLATION-STAGE-2";

/// Packets that no later rule may refuse: which end of theirs is in the mesh's range, and what else they are.
type Passing = [(&'static str, &'static [&'static str])];

/// All, where nobody else lets them through.
const ALL: &Passing = &[("-s", &[]), ("-d", &[])];

/// Those that precede Docker's rules, which would refuse answers to its containers, and the ports that these have published. A
/// container's other new connections are accepted [behind those rules](behind_docker).
const BESIDE_DOCKER: &Passing = &[
    ("-s", &["!", "-i", BRIDGE]),
    ("-s", &["-i", BRIDGE, "-m", "conntrack", "--ctstate", "ESTABLISHED,RELATED,DNAT"]),
    ("-d", &[]),
];

/// The packets that 0.4.0 masqueraded here.
const FORMER_MASQUERADING: [&[&str]; 4] = [
    &["-p", "tcp", "--syn"],
    &["-p", "udp", "--dport", "0:32767"],
    &["-p", "udp", "--sport", "32768:65535"],
    &["-p", "icmp"],
];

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
        self.apply_at(command, None).await
    }

    async fn apply_at(&self, command: &str, position: Option<&str>) -> Result<(), Error> {
        let arguments: Vec<&str> = ["-t", self.table, command, &self.chain]
            .into_iter()
            .chain(position)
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
pub(crate) async fn chain_beside_docker(program: &str) -> Result<&'static str, Error> {
    let asks = run(program, &["-C", "FORWARD", "-j", DOCKER_CHAIN]).await?;
    Ok(if asks.status.success() { DOCKER_CHAIN } else { "FORWARD" })
}

/// Accepts the mesh's packets. Safe to repeat.
pub(crate) async fn open(range: Range) -> Result<(), Error> {
    let [four, six] = families(range);
    forward(&four).await?;
    for rule in name_service(range) {
        rule.add("-I").await?;
    }
    if ipv6::is_enabled() {
        // Not every kernel has ip6tables, and such a one drops nothing there.
        let has_tables = run(six.0, &["-S", "FORWARD"]).await.is_ok_and(|listed| listed.status.success());
        if has_tables {
            forward(&six).await?;
        }
        if reverse_path_filter().apply("-C").await.is_ok() {
            past_reverse_path_filter().add("-I").await?;
        }
    }
    Ok(())
}

async fn forward(family: &Family) -> Result<(), Error> {
    let chain = chain_beside_docker(family.0).await?;
    for rule in forwarding(family, chain, if chain == DOCKER_CHAIN { BESIDE_DOCKER } else { ALL }) {
        rule.add("-I").await?;
    }
    if chain != DOCKER_CHAIN {
        return Ok(());
    }
    let [isolation, accept] = behind_docker(family);
    let has_isolation = run(family.0, &["-S", DOCKER_ISOLATION]).await?.status.success();
    for rule in has_isolation.then_some(isolation).into_iter().chain([accept]) {
        if rule.apply("-C").await.is_err() {
            let position = after_dockers_jumps(&listing(family.0, ["filter", "FORWARD"]).await).to_string();
            rule.apply_at("-I", Some(&position)).await?;
        }
    }
    // Those from a time without Docker's chains would let containers into its networks.
    for rule in forwarding(family, "FORWARD", ALL) {
        rule.delete().await;
    }
    Ok(())
}

/// The position in `FORWARD` behind the last jump to one of Docker's own chains. Docker puts them back in front when it starts.
fn after_dockers_jumps(listing: &str) -> usize {
    let rules = listing.lines().filter(|line| line.starts_with("-A "));
    rules.zip(2..).filter(|(rule, _)| rule.contains("-j DOCKER-")).last().map_or(1, |(_, position)| position)
}

/// Exempts packets that come out of the hold device from connection tracking.
pub(crate) async fn untrack_held_packets() -> Result<(), Error> {
    notrack().add("-I").await
}

/// Accepts the packets of LAN addresses, by their mark. Safe to repeat.
pub(super) async fn accept_lan_packets() -> Result<(), Error> {
    lan_packets(chain_beside_docker("iptables").await?, mark::CILIUM).add("-I").await
}

/// Deletes the rules of 0.4.0 that this release has replaced, or that match packets which it does not accept.
pub(crate) async fn delete_former(range: Range) -> Result<(), Error> {
    for packets in FORMER_MASQUERADING {
        masquerading(range, packets).delete().await;
    }
    for chain in [DOCKER_CHAIN, "FORWARD"] {
        if lan_packets(chain, 0).apply("-C").await.is_ok() {
            accept_lan_packets().await?;
            lan_packets(chain, 0).delete().await;
        }
    }
    for (program, range) in families(range) {
        let resumed = ["-s", &range, "-p", "tcp", "--tcp-flags", "SYN,ACK", "ACK", "-m", "socket", "-j", "ACCEPT"];
        Rule::new(program, "filter", "INPUT", &[&resumed]).delete().await;
    }
    Ok(())
}

/// Deletes every rule that this module can add, and those of 0.4.0.
pub(crate) async fn close(range: Range) {
    drop(delete_former(range).await);
    let mut rules = vec![notrack(), past_reverse_path_filter()];
    for family in &families(range) {
        rules.extend(forwarding(family, DOCKER_CHAIN, BESIDE_DOCKER));
        rules.extend(forwarding(family, "FORWARD", ALL));
        rules.extend(behind_docker(family));
        // 0.4.0 kept a network of Docker 27 open with this one.
        rules.push(Rule::new(family.0, "raw", "PREROUTING", &[&["-d", &family.1, "-j", "ACCEPT"]]));
    }
    rules.extend(name_service(range));
    rules.extend([DOCKER_CHAIN, "FORWARD"].map(|chain| lan_packets(chain, mark::CILIUM)));
    for rule in rules {
        rule.delete().await;
    }
}

/// A program, and the mesh's range in its address family.
type Family = (&'static str, String);

fn families(range: Range) -> [Family; 2] {
    [("iptables", range.to_string()), ("ip6tables", format!("{}/64", range.six))]
}

fn forwarding((program, range): &Family, chain: &str, passing: &Passing) -> Vec<Rule> {
    let rule = |&(end, which): &(&str, &[&str])| {
        Rule::new(program, "filter", chain, &[&[end, range.as_str()], which, &["-j", "ACCEPT"]])
    };
    passing.iter().map(rule).collect()
}

/// Keeps containers' new connections from Docker's networks, and accepts the others. The operator's rules in [`DOCKER_CHAIN`] come first.
fn behind_docker((program, range): &Family) -> [Rule; 2] {
    [DOCKER_ISOLATION, "ACCEPT"]
        .map(|target| Rule::new(program, "filter", "FORWARD", &[&["-s", range.as_str(), "-i", BRIDGE, "-j", target]]))
}

fn masquerading(range: Range, packets: &[&str]) -> Rule {
    let range = range.to_string();
    let outside = ["-s", &range, "!", "-d", &range, "!", "-o", BRIDGE];
    Rule::new("iptables", "nat", "POSTROUTING", &[&outside, packets, &["-j", "MASQUERADE"]])
}

/// Lets containers reach the site's DNS server and its notices through the host's firewall.
fn name_service(range: Range) -> [Rule; 3] {
    let to = ["-i", BRIDGE, "-d", &range.gateway().to_string(), "-p"];
    super::GATEWAY_PORTS.map(|(protocol, port)| {
        Rule::new("iptables", "filter", "INPUT", &[&to, &[protocol, "--dport", &port.to_string(), "-j", "ACCEPT"]])
    })
}

/// Accepts the packets with the mark of LAN addresses, and with none of the bits `foreign`.
fn lan_packets(chain: &str, foreign: u32) -> Rule {
    let bits = format!("{:#x}/{:#x}", mark::LAN, mark::LAN | foreign);
    Rule::new("iptables", "filter", chain, &[&["-m", "mark", "--mark", &bits, "-j", "ACCEPT"]])
}

/// The rule by which firewalld, with its iptables backend, checks the reverse path of IPv6.
fn reverse_path_filter() -> Rule {
    Rule::new("ip6tables", "mangle", "PREROUTING", &[&["-m", "rpfilter", "--validmark", "--invert", "-j", "DROP"]])
}

/// That rule meets a tunnelled packet before the packet has the mark that leads back.
fn past_reverse_path_filter() -> Rule {
    Rule::new("ip6tables", "mangle", "PREROUTING", &[&["-i", tunnel::DEVICE, "-j", "ACCEPT"]])
}

fn notrack() -> Rule {
    Rule::new("iptables", "raw", "PREROUTING", &[&["-i", packet_buffer::DEVICE, "-j", "CT", "--notrack"]])
}

/// The rules of a chain; empty if it is absent.
pub async fn listing(program: &str, [table, chain]: [&str; 2]) -> String {
    let listed = run(program, &["-t", table, "-S", chain]).await;
    listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

pub async fn run(program: &str, arguments: &[&str]) -> Result<Output, Error> {
    let ran = within(scaled(FIREWALL_DEADLINE), Command::new(program).arg("-w").args(arguments)).output().await;
    ran.map_err(|error| match error {
        RunError::Deadline(deadline) => Error::Deadline(deadline),
        error => Error::Network(format!("run {program}: {error}")),
    })
}
