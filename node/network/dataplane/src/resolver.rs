//! Makes the site's DNS server the only one that containers ask.
//!
//! A container's `resolv.conf` names only the gateway: musl asks all servers at once and takes the first answer.
//! While the site's server is down, the kernel passes queries to the host's.

use std::net::{IpAddr, Ipv4Addr};

use godwit_dns::PORT;

use super::firewall::{Firewall, Table, hook};
use super::range::Range;

const TABLE: &str = "godwit-dns";

/// The address of Docker's embedded DNS server, in each container's network namespace.
const EMBEDDED: &str = "127.0.0.11";

/// The conntrack zone of the datagrams that are passed on. A flow keeps its first NAT decision, so without a zone a resolver
/// that keeps its socket would stay with the server that it reached first.
const FALLBACK_ZONE: u16 = 103;

/// Installs the fallback to the host's present name server, and returns a container's name servers. On a kernel that cannot
/// have the fallback, these include the host's.
pub async fn set_up(firewall: &Firewall) -> Vec<String> {
    let (range, mut hosts) = (firewall.range(), godwit_dns::name_servers(&host_resolv_conf()));
    hosts.retain(|server| !server.is_loopback() && !range.holds(*server));
    let upstream = hosts.iter().copied().find(IpAddr::is_ipv4);
    if firewall.update(TABLE, |wanted| wanted.name_server = Some(upstream)).await.is_ok() {
        hosts.clear();
    }
    [IpAddr::from(range.gateway())].iter().chain(hosts.iter().take(2)).map(ToString::to_string).collect()
}

/// The host's search domains and options, with these name servers. A name without a dot is tried as it is first.
pub fn resolv_conf(name_servers: &[String]) -> String {
    let (servers, hosts) = (name_servers.iter().map(|server| format!("nameserver {server}")), host_resolv_conf());
    let kept = hosts.lines().filter(|line| ["search", "domain", "options"].iter().any(|key| line.starts_with(key)));
    servers.chain(kept.chain(["options ndots:0"]).map(str::to_owned)).map(|line| line + "\n").collect()
}

/// The rules for a container's network namespace that lead queries for Docker's embedded server to the site's. Configurations such
/// as nginx's name that address, and a program that began under Docker may have cached it.
pub(crate) fn embedded_rules(range: Range, address: Ipv4Addr) -> String {
    // A packet with a loopback source may not leave, so the source is replaced before conntrack and put back after it. The
    // embedded server's own port is closed. Every rule names its address, by which the preflight check knows them.
    format!(
        "table ip {TABLE}\nflush table ip {TABLE}\ntable ip {TABLE} {{\n\
         chain queries {{\ntype filter hook output priority raw; policy accept;\n\
         ip daddr {EMBEDDED} meta l4proto {{ tcp, udp }} th dport {PORT} ip saddr set {address} accept\n\
         ip daddr {EMBEDDED} drop\n}}\n\
         chain server {{\ntype nat hook output priority -110; policy accept;\n\
         ip daddr {EMBEDDED} dnat to {}\n}}\n\
         chain answers {{\ntype filter hook input priority 200; policy accept;\n\
         ip saddr {EMBEDDED} ip daddr set 127.0.0.1\n}}\n}}\n",
        range.gateway()
    )
}

/// This host's `resolv.conf`, with the upstream servers of systemd-resolved in place of its stub.
fn host_resolv_conf() -> String {
    let files = ["/run/systemd/resolve/resolv.conf", "/etc/resolv.conf"];
    files.iter().find_map(|file| std::fs::read_to_string(file).ok()).unwrap_or_default()
}

/// Passes a query to `upstream` unless a socket is bound to the gateway's address. Precedes the DNAT of published ports.
pub(crate) fn fallback_table(range: Range, upstream: Option<IpAddr>) -> Table {
    Table::new(format!("ip {TABLE}"), upstream.map(|upstream| fallback_chains(range, upstream)).unwrap_or_default())
        .optional(
            "containers ask the host's name servers too, so musl may miss containers' names. Use a kernel with \
             CONFIG_NFT_SOCKET and CONFIG_NF_CONNTRACK_ZONES",
        )
}

fn fallback_chains(range: Range, upstream: IpAddr) -> String {
    let query = format!("ip daddr {} ip saddr {range}", range.gateway());
    let (untracked, translation) = (hook::UNTRACKED, hook::DNS_FALLBACK);
    format!(
        "chain unanswered {{\n{untracked}\n\
         {query} udp dport {PORT} socket wildcard 0 accept\n\
         {query} udp dport {PORT} ct original zone set {FALLBACK_ZONE}\n}}\n\
         chain fallback {{\n{translation}\n\
         {query} ct original zone {FALLBACK_ZONE} dnat to {upstream}\n\
         {query} tcp dport {PORT} socket wildcard 0 accept\n\
         {query} tcp dport {PORT} dnat to {upstream}\n}}\n"
    )
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use super::*;
    use crate::testing::{Namespace, RANGE, connect};

    /// As root: in network namespaces of its own.
    #[test]
    fn a_resolver_that_keeps_its_socket_reaches_the_hosts_server_only_while_the_sites_is_down() {
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            let (outside, outside_sockets, outside_binds) = Namespace::with_socket();
            let (container, container_sockets, container_binds) = Namespace::with_socket();
            connect(&outside, &container);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(Firewall::new(RANGE).open(crate::masquerade::SECTION, |_| ())).unwrap();
            let upstream = Some([192, 0, 2, 2].into());
            runtime.block_on(Firewall::new(RANGE).update(TABLE, |wanted| wanted.name_server = Some(upstream))).unwrap();
            outside_binds.send(([192, 0, 2, 2], PORT).into()).unwrap();
            container_binds.send(([10, 50, 0, 2], 40_000).into()).unwrap();
            let (hosts, resolver) = (outside_sockets.recv().unwrap(), container_sockets.recv().unwrap());
            resolver.connect((RANGE.gateway(), PORT)).unwrap();
            let is_answered_by = |server: &UdpSocket| {
                for socket in [server, &resolver] {
                    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
                }
                resolver.send(&[1]).unwrap();
                server.send_to(&[2], server.recv_from(&mut [0]).expect("the query arrives").1).unwrap();
                resolver.recv(&mut [0]).expect("the answer arrives");
            };
            for _ in 0..2 {
                is_answered_by(&hosts);
                is_answered_by(&UdpSocket::bind((RANGE.gateway(), PORT)).unwrap());
            }
        })
        .join()
        .unwrap();
    }
}
