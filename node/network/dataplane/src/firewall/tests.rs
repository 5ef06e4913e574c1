//! Tests of the rules as a whole. They need root, and run in network namespaces of their own.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};

use godwit_protocol::Address;
use tokio::runtime::Runtime;

use super::*;
use crate::netlink::index_of;
use crate::testing::{Namespace, RANGE, become_site, in_namespace_of, inside, ip, neighbour, runtime};
use crate::{BRIDGE, host_firewall, mac, mute, setup, tunnel};

const CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 2);

/// The site's port that leads to the container's only one.
const PUBLISHED: u16 = 8080;

fn sh(script: &str) -> String {
    let ran = Command::new("sh").args(["-euc", script]).output().unwrap();
    assert!(ran.status.success(), "{script}: {}", String::from_utf8_lossy(&ran.stderr));
    String::from_utf8(ran.stdout).unwrap()
}

/// Runs a test in a thread that is a site with these rules of access.
fn at_site(access: Access, test: impl FnOnce(&Runtime, &Firewall) + Send + 'static) {
    let site = || {
        become_site();
        sh("ip link set lo up; cd /proc/sys/net/ipv6/conf; echo 0 | tee default/accept_dad godwit0/accept_dad");
        let (runtime, firewall) = (runtime(), Firewall::new(RANGE).with_access(access));
        runtime.block_on(setup::configure_host(&firewall)).unwrap();
        test(&runtime, &firewall);
    };
    std::thread::spawn(site).join().unwrap();
}

/// A machine with one socket, and the site's address towards it.
struct Machine {
    namespace: Namespace,
    socket: UdpSocket,
    site: IpAddr,
}

impl Machine {
    /// The second address of a network, which is given without its last digit.
    fn at(cable: &str, network: &str) -> Self {
        let (site, prefix) = (format!("{network}1"), if network.contains(':') { 64 } else { 24 });
        let (namespace, socket) = neighbour(cable, &format!("{network}2/{prefix}"), &site);
        ip(&format!("addr add {site}/{prefix} dev {cable}"));
        Self { namespace, socket, site: site.parse().unwrap() }
    }

    fn container(is_ipv6: bool) -> Self {
        let [own, site] = [CONTAINER, RANGE.gateway()]
            .map(|four| if is_ipv6 { IpAddr::from(RANGE.to_ipv6(four)) } else { IpAddr::from(four) });
        let (namespace, socket) =
            neighbour("k0", &format!("{own}/{}", if is_ipv6 { 64 } else { 16 }), &site.to_string());
        ip(&format!("link set k0 master {BRIDGE}"));
        in_namespace_of(&namespace, &format!("link set eth0 address {}", mac(Address(CONTAINER))));
        let (family, to) = (if is_ipv6 { "ip6" } else { "ip" }, socket.local_addr().unwrap());
        sh(&format!(
            "nft 'table {family} test {{ chain ports {{ type nat hook prerouting priority -100; \
             udp dport {PUBLISHED} dnat to {to}; }}; }}'"
        ));
        Self { namespace, socket, site }
    }

    /// A client of another site. A veth pair stands in for the tunnel.
    fn behind_tunnel(runtime: &Runtime, firewall: &Firewall, network: &str) -> Self {
        let client = Self::at(tunnel::DEVICE, network);
        // Only the marks may lead there.
        ip(&format!("route del {network}0/{} dev {}", if client.site.is_ipv6() { 64 } else { 24 }, tunnel::DEVICE));
        let device = index_of(tunnel::DEVICE).unwrap();
        runtime.block_on(async { firewall.set_tunnel(&connect().unwrap(), device).await }).unwrap();
        client
    }

    fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    fn published(&self) -> SocketAddr {
        SocketAddr::new(self.site, PUBLISHED)
    }

    /// Sends a datagram that `server` must get next, and awaits the answer. Returns the source that the server has seen.
    #[track_caller]
    fn asks(&self, to: SocketAddr, server: &Self) -> IpAddr {
        // A flow of its own, since conntrack remembers what became of earlier ones.
        let own = SocketAddr::new(self.address().ip(), 0);
        let socket = inside(&self.namespace, move || UdpSocket::bind(own).unwrap()).join().unwrap();
        socket.set_read_timeout(self.socket.read_timeout().unwrap()).unwrap();
        socket.send_to(b"?", to).unwrap();
        let mut question = [0];
        let (_, client) = server.socket.recv_from(&mut question).expect("the question arrives");
        assert_eq!(&question, b"?", "a datagram from {client} has passed");
        server.socket.send_to(b"!", client).unwrap();
        socket.recv(&mut [0]).expect("the answer arrives");
        client.ip()
    }
}

#[test]
fn the_outside_reaches_only_what_is_published_unless_its_network_is_routed() {
    for (networks, routed) in [
        (["192.0.2.", "203.0.113.", "198.51.100."], "203.0.113.0/24"),
        (["2001:db8:1::", "2001:db8:2::", "2001:db8:3::"], "2001:db8:2::/64"),
    ] {
        at_site(Access { routed: vec![routed.parse().unwrap()], node: None }, move |runtime, firewall| {
            let (stranger, friend) = (Machine::at("c0", networks[0]), Machine::at("c1", networks[1]));
            let container = Machine::container(stranger.site.is_ipv6());
            let gateway = UdpSocket::bind((container.site, 7777)).unwrap();
            gateway.set_nonblocking(true).unwrap();
            // The first exchange fills the caches of neighbours, so that later datagrams keep their order.
            stranger.asks(stranger.published(), &container);
            for closed in [container.address(), gateway.local_addr().unwrap()] {
                stranger.socket.send_to(b"x", closed).unwrap();
            }
            stranger.asks(stranger.published(), &container);
            assert!(gateway.recv(&mut [0]).is_err(), "the gateway's address is open");

            container.asks(stranger.address(), &stranger);
            friend.asks(container.address(), &container);
            Machine::behind_tunnel(runtime, firewall, networks[2]).asks(container.address(), &container);
        });
    }
}

#[test]
fn a_detour_opens_no_port_to_the_outside() {
    at_site(Access::default(), |runtime, firewall| {
        let (stranger, container) = (Machine::at("c0", "192.0.2."), Machine::container(false));
        let from = Ipv4Addr::new(10, 50, 0, 3);
        let detours = vec![crate::detour::Detour::Substitute { from, to: CONTAINER }];
        runtime.block_on(firewall.update("godwit-detours", |wanted| wanted.detours = Some(detours))).unwrap();
        stranger.asks(stranger.published(), &container);
        stranger.socket.send_to(b"x", (from, container.address().port())).unwrap();
        stranger.asks(stranger.published(), &container);
    });
}

#[test]
fn nobody_outside_passes_for_a_container() {
    at_site(Access { routed: vec!["0.0.0.0/0".parse().unwrap()], node: None }, |_, _| {
        let (forger, container) = (Machine::at("c0", "192.0.2."), Machine::container(false));
        forger.asks(container.address(), &container);
        in_namespace_of(&forger.namespace, "addr add 10.50.0.9/32 dev eth0");
        let forged = inside(&forger.namespace, || UdpSocket::bind("10.50.0.9:0").unwrap()).join().unwrap();
        for to in [container.address(), forger.published()] {
            forged.send_to(b"x", to).unwrap();
        }
        forger.asks(container.address(), &container);
    });
}

#[test]
fn a_connection_outlasts_a_time_in_which_its_client_used_another_gateway() {
    at_site(Access { routed: vec!["192.0.2.0/24".parse().unwrap()], node: None }, |runtime, firewall| {
        let (client, far) = (Machine::at("c0", "192.0.2."), Machine::behind_tunnel(runtime, firewall, "198.51.100."));
        in_namespace_of(&far.namespace, &format!("addr add {CONTAINER}/32 dev eth0"));
        ip(&format!("route add {CONTAINER} dev {}", tunnel::DEVICE));
        ip(&format!(
            "link add other netns {} type veth peer name other netns {}",
            client.namespace.thread, far.namespace.thread
        ));
        let listener = inside(&far.namespace, || TcpListener::bind((CONTAINER, 80)).unwrap()).join().unwrap();
        let asking = inside(&client.namespace, || TcpStream::connect((CONTAINER, 80)).unwrap()).join().unwrap();
        let answering = listener.accept().unwrap().0;
        let exchange = || {
            for (mut from, mut to) in [(&asking, &answering), (&answering, &asking)] {
                to.set_read_timeout(client.socket.read_timeout().unwrap()).unwrap();
                from.write_all(b"?").unwrap();
                to.read_exact(&mut [0]).expect("the byte arrives");
            }
        };
        exchange();
        for verb in ["add", "del"] {
            for (machine, peer) in [(&client, CONTAINER.into()), (&far, client.address().ip())] {
                in_namespace_of(&machine.namespace, "link set other up");
                in_namespace_of(&machine.namespace, &format!("route {verb} {peer} dev other"));
            }
            exchange();
        }
    });
}

#[test]
fn a_reply_that_the_last_site_sends_back_leaves_at_the_clients_gateway() {
    at_site(Access { routed: vec!["192.0.2.0/24".parse().unwrap()], node: None }, |runtime, firewall| {
        let (client, container) = (Machine::at("c0", "192.0.2."), Machine::container(false));
        let last_site = Machine::behind_tunnel(runtime, firewall, "198.51.100.");
        let (asker, server) = (client.address(), container.address());
        let pass_on = |from: SocketAddr, to: SocketAddr| {
            in_namespace_of(&last_site.namespace, &format!("addr add {}/32 dev eth0", from.ip()));
            inside(&last_site.namespace, move || UdpSocket::bind(from)?.send_to(b"?", to)).join().unwrap().unwrap();
        };
        let receives = |machine: &Machine| machine.socket.recv(&mut [0]).map(drop);
        client.socket.send_to(b"?", server).unwrap();
        receives(&container).unwrap();
        container.socket.send_to(b"!", asker).unwrap();
        receives(&client).unwrap();

        // The container has returned. Its last site sends on a question that it has held, and then gets the answer.
        pass_on(asker, server);
        receives(&container).expect("the held question arrives");
        in_namespace_of(&last_site.namespace, &format!("addr del {}/32 dev eth0", asker.ip()));
        pass_on(server, asker);
        receives(&client).expect("the answer that has come back arrives");
        container.socket.send_to(b"!", asker).unwrap();
        receives(&client).expect("the next answer arrives");
    });
}

#[test]
fn the_pods_of_a_node_reach_containers_with_the_sites_address() {
    let node = Ipv4Addr::new(192, 0, 2, 1);
    at_site(Access { routed: Vec::new(), node: Some(node) }, move |_, _| {
        let (_lan, pod) = (Machine::at("c0", "192.0.2."), Machine::at("lxc1", "10.244.0."));
        let container = Machine::container(false);
        assert_eq!(pod.asks(container.address(), &container), node);
    });
}

/// The sorted lines of the site's own tables, of iptables' rules, of the policy rules and of the routes for replies.
fn all_rules() -> Vec<String> {
    let listed = sh("nft list tables | grep godwit | while read -r table; do nft list $table; done
        for program in iptables-save ip6tables-save; do $program | grep -e ^-A; done
        for family in -4 -6; do ip $family rule; ip $family route show table 103; done");
    let mut lines = Vec::from_iter(listed.lines().map(str::to_owned));
    lines.sort_unstable();
    lines
}

#[test]
fn all_rules_return_after_any_damage_and_intact_ones_are_left_alone() {
    at_site(Access::default(), |runtime, firewall| {
        let mut complete = None;
        let mut round = || {
            runtime.block_on(async {
                firewall.restore_all_tables().await.unwrap();
                firewall.restore_policy_rules().await.unwrap();
                host_firewall::restore(firewall, &mut complete).await.unwrap();
            });
        };
        let whole = all_rules();
        for damage in [
            // Before the table was ever listed.
            "nft flush table inet godwit-access",
            "nft flush table inet godwit-access",
            "nft insert rule inet godwit-access from-outside accept",
            "nft add chain ip godwit-freeze more",
            "nft flush ruleset",
            "iptables -F; iptables -t nat -F",
            "ip6tables -F",
            "ip rule del priority 102; ip -6 rule del priority 101; ip route flush table 103",
        ] {
            sh(damage);
            round();
            assert_eq!(all_rules(), whole, "after {damage}");
        }
        sh("nft 'add table ip other; add element ip godwit-freeze muted { 10.50.0.2 }'");
        let before = crate::upkeep::nftables_generation().unwrap();
        round();
        assert_eq!(crate::upkeep::nftables_generation().unwrap(), before);
    });
}

#[test]
fn a_restart_replaces_former_tables_and_keeps_what_it_has_not_learnt() {
    at_site(Access::default(), |runtime, earlier| {
        runtime.block_on(mute::mute(earlier, CONTAINER)).unwrap();
        let kept = ["inet godwit-tenants", "ip godwit-lan-192.0.2.9", "ip godwit-detours", "ip other"];
        let former = ["ip godwit0", "ip6 godwit0", "inet godwit0"];
        for table in kept.iter().chain(&former) {
            sh(&format!("nft add table {table}"));
        }
        sh("ip rule add priority 103 fwmark 0x1000000/0x1000000 lookup 103 protocol 103");

        let firewall = Firewall::new(RANGE).with_access(Access::default());
        runtime.block_on(setup::configure_host(&firewall)).unwrap();
        runtime.block_on(firewall.restore_all_tables()).unwrap();
        let tables = runtime.block_on(nft::tables()).unwrap();
        let has = |table: &&str| tables.iter().any(|found| found == table);
        assert!(kept.iter().all(has) && !former.iter().any(has), "{tables:?}");
        assert!(sh("nft list set ip godwit-freeze muted").contains("10.50.0.2"));
        assert!(!sh("ip rule").contains("0x1000000/"));

        // A table that is installed again gets new handles.
        let handles = || sh("nft --handle list table inet godwit-access; nft --handle list table ip godwit-replies");
        let before = handles();
        runtime.block_on(firewall.update("godwit-detours", |wanted| wanted.detours = Some(Vec::new()))).unwrap();
        assert_eq!(handles(), before);
        assert!(!sh("nft list tables").contains("detours"));

        runtime.block_on(delete_tables()).unwrap();
        assert!(!sh("nft list tables").contains("godwit"));
    });
}

#[test]
fn a_change_keeps_dynamic_sets_and_a_refused_table_fails_only_its_own_section() {
    at_site(Access::default(), |runtime, firewall| {
        let set = |table: Table| {
            let tables = [table, Table::new("bridge godwit-test", "")];
            runtime.block_on(firewall.update("godwit-test", |wanted| wanted.isolation = Some(tables)))
        };
        let with_port = |port: u16| {
            format!(
                "set seen {{ type inet_service; flags dynamic, timeout; }}\n\
                 set open {{ type inet_service; elements = {{ {port} }}; }}\n"
            )
        };
        set(Table::new("ip godwit-test", with_port(1001))).unwrap();
        sh("nft add element ip godwit-test seen '{ 1009 }'");
        set(Table::new("ip godwit-test", with_port(1002))).unwrap();
        let listed = sh("nft list table ip godwit-test");
        assert!(listed.contains("1009") && listed.contains("1002") && !listed.contains("1001"), "{listed}");

        assert!(set(Table::new("ip godwit-test", "nonsense")).is_err());
        runtime.block_on(setup::configure_host(firewall)).unwrap();
        let failure = runtime.block_on(firewall.restore_all_tables()).unwrap_err().to_string();
        assert!(failure.contains("ip godwit-test"), "{failure}");
        set(Table::new("ip godwit-test", "nonsense").or(with_port(1003))).unwrap();
        runtime.block_on(firewall.restore_all_tables()).unwrap();
    });
}

#[test]
fn a_site_starts_without_masquerading_of_ipv6_but_not_without_that_of_ipv4() {
    for (family, starts) in [("ip6", true), ("ip", false)] {
        at_site(Access::default(), move |runtime, _| {
            // The kernel refuses every change of a table that another program owns.
            let table = format!("table {family} {}", crate::masquerade::SECTION);
            sh(&format!("nft delete {table}"));
            let mut owner = Command::new("nft").arg("--interactive").stdin(Stdio::piped()).spawn().unwrap();
            writeln!(owner.stdin.as_mut().unwrap(), "add {table} {{ flags owner; }}").unwrap();
            sh(&format!("timeout 60 sh -c 'until nft list {table}; do sleep 0.05; done'"));
            let configured = runtime.block_on(setup::configure_host(&Firewall::new(RANGE)));
            // This closes its input.
            owner.wait().unwrap();
            assert_eq!(configured.is_ok(), starts, "{configured:?}");
        });
    }
}

/// Imitations of other programs: their marks, policy rules and kernel settings, beside an uplink `c0` with a strict reverse path
/// filter. Tailscale has an exit node. Cilium's identity has all bits that the site uses, and Calico's mark that of a seen packet.
const NEIGHBOURS: [(&str, &str); 4] = [
    (
        "Tailscale",
        "ip route add default dev vpn0 table 52; ip route add throw 192.0.2.0/24 table 52
        ip route add throw 100.64.0.0/24 table 52; ip rule add priority 5270 lookup 52
        iptables -I FORWARD -i tailscale0 -j MARK --set-xmark 0x40000/0xff0000
        iptables -t nat -I POSTROUTING -m mark --mark 0x40000/0xff0000 -j MASQUERADE",
    ),
    (
        "wg-quick",
        "ip route add default dev vpn0 table 51820
        ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0
        nft 'table ip wg { chain c { type filter hook prerouting priority -150; meta l4proto udp meta mark set ct mark; }; }'",
    ),
    ("Cilium", "nft 'table ip c { chain c { type filter hook prerouting priority -400; iifname c0 meta mark set 0xff340f00; }; }'"),
    ("Calico", "nft 'table ip c { chain c { type filter hook prerouting priority -400; iifname c0 meta mark set 0x03000000; }; }'"),
];

#[test]
fn containers_and_other_programs_keep_their_packets_with_the_tunnel_up_and_down() {
    for (program, imitation) in NEIGHBOURS {
        eprintln!("beside {program}");
        at_site(Access::default(), move |runtime, firewall| {
            let (lan, tailnet) = (Machine::at("c0", "192.0.2."), Machine::at("tailscale0", "100.64.0."));
            let (container, far) =
                (Machine::container(false), Machine::behind_tunnel(runtime, firewall, "198.51.100."));
            sh("ip route add default via 192.0.2.2; ip link add vpn0 type veth peer name vpn1
                ip link set vpn0 up; ip link set vpn1 up
                sysctl -qw net.ipv4.conf.all.src_valid_mark=1 net.ipv4.conf.c0.rp_filter=1");
            sh(imitation);
            runtime.block_on(firewall.restore_policy_rules()).unwrap();
            far.asks(container.address(), &container);
            for is_up in [true, false] {
                if !is_up {
                    ip(&format!("link del {}", tunnel::DEVICE));
                }
                lan.asks(lan.published(), &container);
                container.asks(lan.address(), &lan);
                assert_eq!(tailnet.asks(tailnet.published(), &container), tailnet.address().ip());
                // This packet has the other program's mark, and is none of the site's.
                lan.asks(tailnet.address(), &tailnet);
            }
        });
    }
}

#[test]
fn the_policy_rules_return_behind_a_vpn_that_has_gone_and_report_one_that_leaves_no_room() {
    at_site(Access::default(), |runtime, firewall| {
        let (usual, restore) = (sh("ip rule"), || runtime.block_on(firewall.restore_policy_rules()));
        sh("ip rule add not fwmark 51820 table 51820");
        restore().unwrap();
        let moved = sh("ip rule");
        assert!(moved.find("lookup 103") < moved.find("lookup 51820"), "{moved}");
        sh("ip rule del table 51820; ip rule add priority 1 from 192.0.2.0/24 table 7");
        restore().unwrap();
        sh("ip rule del table 7");
        assert_eq!(sh("ip rule"), usual);
        sh("ip rule add priority 1 table 7");
        assert!(restore().is_err());
    });
}
