//! Configures the host for the mesh's bridge: forwarding, proxy ARP, and the firewall rules that do not depend on a container.

use std::net::Ipv4Addr;

use godwit_protocol::Address;

use super::firewall::{Firewall, Table, access, hook};
use super::interface::{BRIDGE, mac, own_mac};
use super::range::Range;
use super::{host_firewall, ipv6, packet_buffer, resolver, sysctl};
use crate::Error;

/// The table that exempts held packets from conntrack. Kernels lack it or its twin in iptables, as NVIDIA's for Jetson does.
pub(crate) const HELD: &str = "godwit-held";

/// Sets the kernel's parameters and installs the rules that depend on no container. Safe to repeat.
///
/// # Errors
/// [`Error::Network`] says what is refused.
pub async fn configure_host(firewall: &Firewall) -> Result<(), Error> {
    enable_forwarding()?;
    sysctl::enable_per_netns_tcp_table()?;
    // Loose: while routes move, packets come and go on different ways.
    for interface in ["all", BRIDGE] {
        sysctl::set(&format!("net/ipv4/conf/{interface}/rp_filter"), "0")?;
    }
    route_bridged_frames(firewall).await?;
    firewall.require(&[access::SECTION, super::masquerade::SECTION]).await?;
    ipv6::open()?;
    sysctl::set(&format!("net/ipv4/conf/{BRIDGE}/proxy_arp"), "1")?;
    sysctl::set(&format!("net/ipv4/neigh/{BRIDGE}/proxy_delay"), "0")?;
    resolver::set_up(firewall).await;
    host_firewall::open(firewall).await
}

/// Exempts packets that come out of the hold device from connection tracking, which they passed on their way in.
pub(crate) fn held_table() -> Table {
    Table::new(format!("inet {HELD}"), untrack_held()).optional("held packets are exempted from conntrack by iptables")
}

fn untrack_held() -> String {
    format!("chain untrack-held {{ {} iifname {} notrack; }}", hook::UNTRACKED, packet_buffer::DEVICE)
}

/// The same as a command for `nft --check`.
pub fn notrack_rules() -> String {
    format!("table inet {HELD} {{ {}; }}", untrack_held())
}

/// Switches on forwarding of IPv4 and IPv6. Docker with its nftables backend leaves that to the host, and without it does not
/// restore the network of an earlier release after a reboot.
pub fn enable_forwarding() -> Result<(), Error> {
    sysctl::set("net/ipv4/ip_forward", "1")?;
    ipv6::forward()
}

/// Frames that containers send each other go through this host.
async fn route_bridged_frames(firewall: &Firewall) -> Result<(), Error> {
    let own = own_mac().map_err(|error| Error::Network(format!("read the MAC address of {BRIDGE}: {error}")))?;
    // Nobody wants to be told of a shorter way.
    for interface in ["all", BRIDGE] {
        sysctl::set(&format!("net/ipv4/conf/{interface}/send_redirects"), "0")?;
    }
    firewall.open(BRIDGE, |wanted| wanted.bridge = Some(own)).await
}

/// The table for a bridge with this MAC address.
pub(crate) fn frames_table(range: Range, own: [u8; 6]) -> Table {
    // Not every kernel tells bridges apart (NFT_BRIDGE_META). Uplinks and virtual machines are no containers.
    Table::new(format!("bridge {BRIDGE}"), frames(range, own, &format!("ibrname != {BRIDGE}"))).or(frames(
        range,
        own,
        "iifkind != veth",
    ))
}

/// The containers' [addresses](mac) become the bridge's own. Only they themselves can say, over IPv6,
/// that they are still there. What comes from `elsewhere` is left alone: this host's routers may be on another bridge.
///
/// A container that claimed its neighbour's address would get what is for that one. So whatever it says by ARP (RFC
/// 826) or neighbour discovery (RFC 4861, section 4), the MAC address that goes with the claimed one is put in: an
/// honest one has said the same. It has no other option to send, and is no router. `meta` sees through an empty VLAN
/// tag, as the host does.
fn frames(range: Range, own: [u8; 6], elsewhere: &str) -> String {
    let own = own.map(|byte| format!("{byte:02x}")).join(":");
    let mask = range.mask();
    let [a, b, c, d] = mask.to_be_bytes();
    let first = mac(Address(Ipv4Addr::from_bits(range.network.to_bits() & mask)));
    let containers = format!("ether daddr & ff:ff:{a:02x}:{b:02x}:{c:02x}:{d:02x} == {first}");
    let (six, becomes) = (range.six, format!("meta pkttype set host ether daddr set {own}"));
    let (six_network, header) = (six.to_bits() >> 64, hook::BRIDGE_FRAMES);
    format!(
        "chain route-frames {{\n{header}\n\
         meta {elsewhere} accept\n\
         meta protocol arp arp saddr ip {range} @nh,64,16 set 0x0242 @nh,80,32 set @nh,112,32\n\
         meta protocol ip6 icmpv6 type {{ nd-router-solicit, nd-router-advert, nd-redirect }} drop\n\
         ip6 length > 32 icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} drop\n\
         ip6 saddr {six}/64 icmpv6 type nd-neighbor-solicit @th,208,16 set 0x0242 @th,224,32 set @nh,160,32\n\
         meta protocol ip6 icmpv6 type nd-neighbor-advert @th,64,64 {six_network:#x} \
         @th,208,16 set 0x0242 @th,224,32 set @th,160,32\n\
         {containers} ether type ip {becomes}\n\
         icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept\n\
         {containers} ip6 daddr {six}/64 {becomes}\n}}\n"
    )
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv6Addr, UdpSocket};
    use std::time::Duration;

    use tun_rs::{DeviceBuilder, Layer};

    use super::*;
    use crate::iptables::{DOCKER_CHAIN, chain_beside_docker, run as iptables};
    use crate::testing::{Namespace, RANGE, become_site, in_namespace_of, inside, ip};
    use crate::{NextHop, Routes};

    #[test]
    fn frames_for_all_containers_of_the_range_and_no_others_are_this_hosts() {
        let rules = frames(RANGE, [2, 0, 0, 0, 0, 1], "iifkind != veth");
        assert!(rules.contains("ether daddr & ff:ff:ff:ff:00:00 == 02:42:0a:32:00:00 ether type ip"), "{rules}");
        assert!(rules.contains("ether daddr set 02:00:00:00:00:01"), "{rules}");
        let odd = Range { network: Ipv4Addr::new(10, 50, 16, 0), prefix: 20, ..RANGE };
        let rules = frames(odd, [2, 0, 0, 0, 0, 1], "iifkind != veth");
        assert!(rules.contains("& ff:ff:ff:ff:f0:00 == 02:42:0a:32:10:00 "), "{rules}");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn a_host_hears_its_routers_on_another_bridge_than_the_containers() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(route_bridged_frames(&Firewall::new(RANGE))).expect("nftables is there");
            let cable = DeviceBuilder::new().name("u0").layer(Layer::L2).build_sync().expect("root may make a device");
            ip("link add uplink type bridge");
            ip("link set u0 master uplink up");
            ip("link set uplink up");

            // A router says to all that it is one (RFC 4861, section 4.2).
            let mut frame = vec![0x33, 0x33, 0, 0, 0, 1, 2, 0, 0, 0, 0, 9, 0x86, 0xdd, 0x60, 0, 0, 0, 0, 16, 58, 255];
            for address in ["fe80::9", "ff02::1"] {
                frame.extend(address.parse::<Ipv6Addr>().expect("an address").octets());
            }
            frame.extend([134, 0, 0x35, 0x1f, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0]);
            // The bridge takes a while to come up.
            let is_heard = (0..500).any(|_| {
                cable.send(&frame).expect("sent");
                std::thread::sleep(Duration::from_millis(20));
                let routes = std::fs::read_to_string("/proc/thread-self/net/ipv6_route").expect("Linux");
                routes.contains("fe800000000000000000000000000009")
            });
            assert!(is_heard);
        })
        .join()
        .expect("as promised");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn packets_for_containers_pass_whether_or_not_docker_keeps_a_firewall() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let open = async || {
                    let chain = chain_beside_docker("iptables").await.expect("iptables is there");
                    configure_host(&Firewall::new(RANGE)).await.expect("it takes the rules");
                    let rules = iptables("iptables", &["-S", chain]).await.expect("iptables is there");
                    assert!(String::from_utf8_lossy(&rules.stdout).contains("-d 10.50.0.0/16 -j ACCEPT"), "{rules:?}");
                    chain
                };
                assert_eq!(open().await, "FORWARD");
                for docker in [&["-N", DOCKER_CHAIN][..], &["-I", "FORWARD", "-j", DOCKER_CHAIN]] {
                    assert!(iptables("iptables", docker).await.expect("iptables is there").status.success());
                }
                assert_eq!(open().await, DOCKER_CHAIN);
            });
        })
        .join()
        .expect("as promised");
    }

    /// A container on its bridge.
    fn plug(number: u8) -> Namespace {
        let (namespace, ..) = Namespace::with_socket();
        let address = Ipv4Addr::new(10, 50, 0, number);
        ip(&format!("link add k{number} type veth peer name c{number} netns {}", namespace.thread));
        ip(&format!("link set k{number} master {BRIDGE} up"));
        in_namespace_of(&namespace, &format!("link set c{number} address {} up", mac(Address(address))));
        in_namespace_of(&namespace, &format!("addr add {address}/16 dev c{number}"));
        in_namespace_of(&namespace, &format!("addr add {}/64 dev c{number} nodad", RANGE.to_ipv6(address)));
        namespace
    }

    /// A container's socket.
    fn listen(container: &Namespace, address: IpAddr) -> UdpSocket {
        let bound = inside(container, move || UdpSocket::bind((address, 7777)).expect("it has the address"));
        let socket = bound.join().expect("bound");
        socket.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
        socket
    }

    /// Two containers on a site's bridge. As root: in network namespaces of its own.
    #[test]
    fn what_a_neighbour_sends_waits_while_a_container_stands_still() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let (first, second) = (plug(2), plug(3));
            let neighbour = listen(&first, [10, 50, 0, 2].into());
            let container = listen(&second, [10, 50, 0, 3].into());
            neighbour.connect("10.50.0.3:7777").expect("a route");
            let hear = || {
                let mut byte = [0];
                container.recv(&mut byte).map(|_| byte[0])
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let routes = Routes::open(RANGE).expect("netlink");
                for _ in 0..2 {
                    route_bridged_frames(routes.firewall()).await.expect("nftables is there");
                }
                let address = Address(Ipv4Addr::new(10, 50, 0, 3));
                neighbour.send(&[1]).expect("sent");
                assert_eq!(hear().expect("the container is running"), 1);
                routes.set(address, NextHop::Nowhere).await.expect("held");
                neighbour.send(&[2]).expect("sent");
                tokio::time::sleep(Duration::from_millis(100)).await;
                container.set_nonblocking(true).expect("set");
                assert!(hear().is_err(), "it stands still");
                container.set_nonblocking(false).expect("set");
                routes.set(address, NextHop::Here).await.expect("released");
                assert_eq!(hear().expect("it was held"), 2);
                assert_eq!(neighbour.take_error().expect("asked").map(|error| error.to_string()), None);
            });
        })
        .join()
        .expect("as promised");
    }

    /// As above, but one gives itself the other's addresses.
    #[test]
    fn a_container_that_claims_its_neighbours_address_does_not_get_its_packets() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let (thief, owner) = (plug(2), plug(3));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(route_bridged_frames(&Firewall::new(RANGE))).expect("nftables is there");
            let (site, own) = (RANGE.gateway(), Ipv4Addr::new(10, 50, 0, 3));
            let four = (IpAddr::from(site), IpAddr::from(own), "16");
            let six = (IpAddr::from(RANGE.to_ipv6(site)), IpAddr::from(RANGE.to_ipv6(own)), "64 nodad");
            for (site, own, prefix) in [four, six] {
                let sender = UdpSocket::bind((site, 7777)).expect("it has the address");
                let container = listen(&owner, own);
                let reach = || {
                    sender.send_to(&[1], (own, 7777)).expect("sent");
                    container.recv(&mut [0]).expect("nobody else gets it");
                };
                reach();
                in_namespace_of(&thief, &format!("addr add {own}/{prefix} dev c2"));
                listen(&thief, own).send_to(&[2], (site, 7777)).expect("sent");
                // The site has its time to believe it.
                std::thread::sleep(Duration::from_millis(100));
                reach();
            }
        })
        .join()
        .expect("as promised");
    }
}
