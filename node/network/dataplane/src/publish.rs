//! Publishes the ports of a local container by DNAT, in an nftables table that is replaced and removed as a whole.

use std::net::{IpAddr, Ipv4Addr};

use godwit_options::NetworkOptions;
use godwit_protocol::Address;

use super::nft;
use crate::{Error, Port};

/// Makes the table lead these ports to the address, and no others. DNAT does not keep a server of the host from binding
/// such a port later, and that server then gets the clients from other machines. It gets none on loopback, so the caller must
/// hold a [reservation](super::reservation) of each port that has such an address.
pub async fn publish(
    table: &str,
    address: Address,
    ports: &[Port],
    network: &NetworkOptions,
    gateway: Ipv4Addr,
) -> Result<(), Error> {
    let at = |port: &Port| {
        let mut addresses = port.socket_addresses(network);
        addresses.extend(port.overlaps_resolver(network).then_some(None));
        addresses
    };
    publish_at(table, address, ports, at, gateway).await
}

/// As [`publish`], at the host's addresses that `addresses` gives for each port; none stands for all but loopback.
pub async fn publish_at(
    table: &str,
    address: Address,
    ports: &[Port],
    addresses: impl Fn(&Port) -> Vec<Option<IpAddr>>,
    gateway: Ipv4Addr,
) -> Result<(), Error> {
    let [mut to, mut own, mut requests, mut replies] = [const { String::new() }; 4];
    for port @ Port { site, container, protocol } in ports {
        let translation = format!("{protocol} dport {site} dnat to {address}:{container}");
        for at in addresses(port) {
            let only = match at {
                None => port.except_resolver(gateway),
                Some(IpAddr::V6(at)) => {
                    tracing::warn!(%address, %at, port = site, "a port is not published at its IPv6 address");
                    continue;
                }
                // A packet with a loopback source may not leave, so its source is replaced before conntrack and put back
                // after it. The alternative, `route_localnet`, would open the host's loopback to containers.
                Some(at) if at.is_loopback() => {
                    requests += &format!("ip daddr {at} {protocol} dport {site} ip saddr set {gateway}\n");
                    own += &format!("ip daddr {at} {translation}\n");
                    replies +=
                        &format!("ip saddr {at} ip daddr {gateway} {protocol} sport {site} ip daddr set 127.0.0.1\n");
                    continue;
                }
                Some(at) => format!("ip daddr {at} "),
            };
            to += &format!("{only}fib daddr type local {translation}\n");
            own += &format!("ip daddr != 127.0.0.0/8 {only}fib daddr type local {translation}\n");
        }
    }
    let loopback =
        [("requests", "output priority raw", requests), ("replies", "input priority 200", replies)]
            .map(|(name, hook, rules)| {
                if rules.is_empty() { rules } else { format!("chain {name} {{\ntype filter hook {hook};\n{rules}}}\n") }
            })
            .concat();
    let rules = |first: &str| {
        format!(
            "table ip {table}\ndelete table ip {table}\ntable ip {table} {{\n\
         chain others {{\ntype nat hook prerouting priority dstnat; policy accept;\n{first}{to}}}\n\
         chain own {{\ntype nat hook output priority -100; policy accept;\n{own}}}\n{loopback}}}\n"
        )
    };
    match nft::apply(&rules("fib daddr type local socket wildcard { 0, 1 } accept\n")).await {
        // Not every kernel looks up sockets for its firewall (NFT_SOCKET).
        Err(_) => nft::apply(&rules("")).await,
        done => done,
    }
}

impl Port {
    /// The match that keeps queries for the site's DNS server out of a rule for this port.
    pub(super) fn except_resolver(&self, gateway: Ipv4Addr) -> String {
        if self.site == godwit_dns::PORT { format!("ip daddr != {gateway} ") } else { String::new() }
    }

    /// Refuses a port that [`publish`] would leave out altogether.
    pub fn check_dnat(&self, network: &NetworkOptions) -> Result<(), Error> {
        if self.addresses(network).iter().all(|at| at.is_some_and(|at| at.is_ipv6())) {
            let why = format!("port {} needs an IPv4 address, with runc and in a shared network", self.site);
            return Err(Error::Unsupported(why));
        }
        Ok(())
    }
}

/// Removes the table, if it exists.
pub async fn unpublish(table: &str) -> Result<(), Error> {
    nft::apply(&format!("table ip {table}\ndelete table ip {table}\n")).await
}
