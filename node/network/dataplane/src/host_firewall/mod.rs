//! Keeps the host's own firewall open for the mesh's packets, across its starts, reloads and flushes.
//!
//! A packet must pass every nftables table. ufw, and firewalld with its iptables backend, share the tables of `iptables`, where
//! the site's rules come first. With its default backend [`firewalld`] has a table of its own.
//!
//! Invariant: no port of the host is opened, except those of DNS and of the notices for containers.

pub mod firewalld;

use std::time::Duration;

use tracing::warn;

use super::iptables::{self, DOCKER_CHAIN};
use super::upkeep::Checked;
use super::{Range, ipv6, tunnel};
use crate::Error;

/// The interval at which the host's firewall is checked for changes.
const CHECK: Duration = Duration::from_secs(5);

/// The tables and chains that are watched. Listing all would be slow on a Kubernetes node.
const WATCHED: [[&str; 2]; 4] =
    [["filter", "INPUT"], ["filter", "FORWARD"], ["filter", DOCKER_CHAIN], ["nat", "POSTROUTING"]];

/// Opens the host's firewall, and opens it again after each change. Never returns.
pub async fn keep_open(range: Range, has_docker: bool) {
    let routes_directly = listing(["raw", "PREROUTING"]).await.contains(&range.to_string());
    let (mut policies, mut complete, mut last_failure) = (firewalld::Policies::new(range), None, None);
    let mut checked = Checked::default();
    loop {
        let reopen = async {
            let (found, mut reopened) = (watched_rules().await, Ok(()));
            if complete.as_ref() != Some(&found) {
                if routes_directly {
                    iptables::allow_direct_routing(range).await;
                }
                reopened = open_iptables(range, has_docker).await;
                // The rules are known to be complete only if nothing was added, and nobody has changed them meanwhile.
                complete = (reopened.is_ok() && watched_rules().await == found).then_some(found);
            }
            reopened
        };
        let reopened = checked.after_change(reopen).await;
        let failure = reopened.and(policies.keep().await).err().map(|error| error.to_string());
        if let Some(error) = failure.as_ref().filter(|_| failure != last_failure) {
            warn!(%error, "cannot open the host's firewall for containers");
        }
        last_failure = failure;
        tokio::time::sleep(CHECK).await;
    }
}

/// Undoes [`keep_open`], except for the rules that [`iptables::close`] deletes and the site's own nftables tables.
pub async fn close(range: Range) -> Result<(), Error> {
    for (program, rule) in resumed_connections(range).into_iter().chain([past_reverse_path_filter()]) {
        succeeds(program, &format!("-D {rule}")).await;
    }
    firewalld::remove().await
}

async fn open_iptables(range: Range, has_docker: bool) -> Result<(), Error> {
    let chain = if has_docker { iptables::chain_beside_docker().await? } else { "FORWARD" };
    iptables::open(range, chain).await?;
    if chain == DOCKER_CHAIN {
        // Those from a time without Docker's chains would let containers into its other networks.
        for end in ["-s", "-d"] {
            succeeds("iptables", &format!("-D FORWARD {end} {range} -j ACCEPT")).await;
        }
    }
    let mut rules = Vec::from(resumed_connections(range));
    // Before version 27 Docker has no chains for IPv6, which ufw drops all the same.
    if ipv6::is_enabled() && !succeeds("ip6tables", &format!("-C FORWARD -j {DOCKER_CHAIN}")).await {
        rules.extend(["-s", "-d"].map(|end| ("ip6tables", format!("FORWARD {end} {}/64 -j ACCEPT", range.six))));
    }
    if succeeds("ip6tables", "-C PREROUTING -t mangle -m rpfilter --validmark --invert -j DROP").await {
        rules.push(past_reverse_path_filter());
    }
    for (program, rule) in rules {
        // Not every kernel has IPv6 or the socket match.
        if !succeeds(program, &format!("-C {rule}")).await && !succeeds(program, &format!("-I {rule}")).await {
            tracing::debug!(program, rule, "network.rule_refused");
        }
    }
    Ok(())
}

/// Accepts a container's segments for an open connection of this host. Docker deletes the conntrack entry when the container
/// moves, so the firewall would take them for a new connection.
fn resumed_connections(range: Range) -> [(&'static str, String); 2] {
    [("iptables", range.to_string()), ("ip6tables", format!("{}/64", range.six))].map(|(program, range)| {
        (program, format!("INPUT -s {range} -p tcp --tcp-flags SYN,ACK ACK -m socket -j ACCEPT"))
    })
}

/// With its iptables backend, firewalld checks a tunnelled packet's reverse path before the packet has the mark that leads back.
fn past_reverse_path_filter() -> (&'static str, String) {
    ("ip6tables", format!("PREROUTING -t mangle -i {} -j ACCEPT", tunnel::DEVICE))
}

async fn succeeds(program: &str, arguments: &str) -> bool {
    let arguments: Vec<&str> = arguments.split(' ').collect();
    iptables::run(program, &arguments).await.is_ok_and(|output| output.status.success())
}

async fn watched_rules() -> String {
    let mut rules = String::new();
    for chain in WATCHED {
        rules += &listing(chain).await;
    }
    rules
}

/// The rules of an iptables chain; empty if it is absent.
pub async fn listing([table, chain]: [&str; 2]) -> String {
    let listed = iptables::run("iptables", &["-t", table, "-S", chain]).await;
    listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}
