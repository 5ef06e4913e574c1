//! The mesh's bridge, and a veth pair for each container, with every engine.
//!
//! A container's network namespace exists only while it has a process, so a reboot leaves nothing to clean up.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use godwit_oci::endpoint::{self, Addressing, Endpoint};
use godwit_oci::lan::Assignment;
use godwit_options::NetworkOptions;
use godwit_protocol::{Address, ContainerId};
use nix::net::if_::InterfaceFlags;
use rtnetlink::{Handle, LinkBridge, LinkUnspec};
use tokio::task::spawn_blocking;

use crate::bridge_ports::BridgePorts;
use crate::interface::{mac_bytes, own_mac};
use crate::netlink::{self, failed, index_of};
use crate::{BRIDGE, Error, Firewall, Range, ipv6, link_local, resolver, setup};

/// Begins the name of each container's veth.
const PREFIX: &str = "gw";

/// The digits of a container's id that follow the prefix. Names of interfaces have at most 15 letters.
const DIGITS: usize = 12;

/// The pause after a failure to create the bridge again.
const RETRY: Duration = Duration::from_secs(5);

/// Creates the bridge with the mesh's range, opens the firewall for it, and attaches the containers that have lost it. Idempotent.
pub async fn open(firewall: &Firewall) -> Result<(), Error> {
    open_with(firewall, mac_bytes(Address(firewall.range().gateway()))).await
}

async fn open_with(firewall: &Firewall, mac: [u8; 6]) -> Result<(), Error> {
    let range = firewall.range();
    netlink::session(None, async move |handle| set_up_bridge(&handle, range, mac).await).await?;
    spawn_blocking(attach_all).await?.map_err(failed(format!("attach the containers to {BRIDGE}")))?;
    setup::configure_host(firewall).await
}

/// Creates the bridge again as soon as it is deleted, as by Docker with its network of an earlier release. Never returns.
pub async fn keep(firewall: &Firewall) {
    let range = firewall.range();
    let mut links = BridgePorts::watch(range).inspect_err(|error| tracing::warn!(%error, "cannot watch {BRIDGE}")).ok();
    let (mut mac, mut is_whole) = (mac_bytes(Address(range.gateway())), true);
    loop {
        if !is_whole || index_of(BRIDGE).is_err() {
            let opened = open_with(firewall, mac).await;
            is_whole = opened.inspect_err(|error| tracing::warn!(%error, "cannot create {BRIDGE} again")).is_ok();
        }
        // Containers have cached this address for the gateway, and for all that run elsewhere.
        mac = own_mac().unwrap_or(mac);
        match &mut links {
            Some(links) if is_whole => links.changed().await,
            _ => tokio::time::sleep(RETRY).await,
        }
    }
}

/// A container's place on the bridge.
pub fn endpoint(container: ContainerId, address: Address, network: &NetworkOptions, range: Range) -> Endpoint {
    let gateway = range.gateway();
    let six = Addressing { address: range.to_ipv6(address.0), prefix: 64, gateway: range.to_ipv6(gateway) };
    Endpoint {
        bridge: BRIDGE.to_owned(),
        veth: veth(container),
        mac: mac_bytes(address),
        four: Addressing { address: address.0, prefix: range.prefix, gateway },
        six: ipv6::is_enabled().then_some(six),
        lan: network.lan_address.map(|address| Assignment { address, gateway }),
        rules: resolver::embedded_rules(range, address.0),
    }
}

/// Connects the network namespace of the process `pid` to the bridge. Idempotent.
pub async fn plug(
    container: ContainerId,
    address: Address,
    network: &NetworkOptions,
    range: Range,
    pid: u32,
) -> Result<(), Error> {
    let endpoint = endpoint(container, address, network, range);
    spawn_blocking(move || endpoint.connect(pid)).await?.map_err(failed(format!("connect {address} to {BRIDGE}")))
}

/// Whether a container has a veth on the bridge.
pub fn is_plugged(container: ContainerId) -> bool {
    endpoint::is_attached(&veth(container))
}

/// Deletes the veth of a container whose processes are gone. The kernel keeps its namespace while it still ends its connections.
pub async fn unplug(container: ContainerId) -> Result<(), Error> {
    let veth = veth(container);
    netlink::session(None, async move |handle| netlink::delete_link(&handle, &veth).await).await
}

async fn set_up_bridge(handle: &Handle, range: Range, mac: [u8; 6]) -> Result<(), Error> {
    if index_of(BRIDGE).is_err() {
        // Without a fixed MAC address a bridge takes one from its ports, and containers would have to ARP again as those change.
        let bridge = LinkBridge::new(BRIDGE).address(mac.to_vec()).up();
        handle.link().add(bridge.build()).execute().await.map_err(failed(format!("create {BRIDGE}")))?;
    }
    let (bridge, gateway) = (index_of(BRIDGE)?, range.gateway());
    let up = handle.link().set(LinkUnspec::new_with_ifindex(bridge).up().build());
    up.execute().await.map_err(failed(format!("bring {BRIDGE} up")))?;
    netlink::set_address(handle, bridge, gateway.into(), range.prefix).await?;
    if ipv6::is_enabled() {
        netlink::set_address(handle, bridge, range.to_ipv6(gateway).into(), 64).await?;
        // Neighbour discovery for a forwarded packet needs a link-local address. The kernel would add it only with the first container,
        // and then keep it tentative for up to 2 s.
        netlink::set_address(handle, bridge, link_local::of(Address(gateway)).into(), 64).await?;
    }
    Ok(())
}

/// Attaches the veths that were on a bridge before: only those are up.
fn attach_all() -> io::Result<()> {
    let is_id = |digits: &str| digits.len() == DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let up = nix::ifaddrs::getifaddrs()?.filter(|link| link.flags.contains(InterfaceFlags::IFF_UP));
    let names: BTreeSet<String> = up.map(|link| link.interface_name).collect();
    for name in names.iter().filter(|name| name.strip_prefix(PREFIX).is_some_and(is_id)) {
        // Its container may exit meanwhile.
        endpoint::attach(name, BRIDGE).or_else(|error| if index_of(name).is_ok() { Err(error) } else { Ok(()) })?;
    }
    Ok(())
}

fn veth(container: ContainerId) -> String {
    format!("{PREFIX}{}", &container.to_string()[..DIGITS])
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;

    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::testing::{Namespace, RANGE, inside, ip};

    const CONTAINER: ContainerId = ContainerId([0xab; 16]);
    const ADDRESS: Address = Address(std::net::Ipv4Addr::new(10, 50, 0, 7));

    /// As root: in a network namespace of its own, whose interfaces `/sys` shows, with the bridge.
    fn at_site(test: impl Future<Output = ()> + Send + 'static) {
        let site = || {
            unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("root may make namespaces");
            let (nothing, own) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
            mount(nothing, "/", nothing, own, nothing).expect("root may mount");
            mount(nothing, "/sys", Some("sysfs"), MsFlags::empty(), nothing).expect("root may mount");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            // Docker's bridge has a random MAC address.
            runtime.block_on(open_with(&Firewall::new(RANGE), [2, 1, 2, 3, 4, 5])).unwrap();
            runtime.block_on(test);
        };
        std::thread::spawn(site).join().expect("as promised");
    }

    /// The output of a shell command, if it succeeds.
    fn sh(script: &str) -> Option<String> {
        let output = Command::new("sh").args(["-c", script]).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    fn assert_shows(script: &str, expected: &[&str]) {
        let shown = sh(script).expect(script);
        assert!(expected.iter().all(|part| shown.contains(part)), "{script}: {shown}");
    }

    /// A new namespace with its loopback interface up, and what precedes a command in it.
    fn namespace() -> (Namespace, String) {
        let (namespace, ..) = Namespace::with_socket();
        let enter = format!("nsenter --target {} --net", namespace.thread);
        assert_shows(&format!("{enter} ip link set lo up"), &[]);
        (namespace, enter)
    }

    async fn plug_in(namespace: &Namespace, network: &NetworkOptions) {
        plug(CONTAINER, ADDRESS, network, RANGE, namespace.thread.unsigned_abs()).await.unwrap();
    }

    /// Asks the address of Docker's DNS server from a container, and answers at the gateway's.
    fn assert_resolves(container: &Namespace) {
        let server = UdpSocket::bind((RANGE.gateway(), godwit_dns::PORT)).unwrap();
        let asker = inside(container, || UdpSocket::bind("0.0.0.0:0").unwrap()).join().unwrap();
        for socket in [&server, &asker] {
            socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        }
        asker.connect("127.0.0.11:53").and_then(|()| asker.send(&[1])).unwrap();
        server.send_to(&[2], server.recv_from(&mut [0]).expect("the query arrives").1).unwrap();
        asker.recv(&mut [0]).expect("the answer arrives");
    }

    #[test]
    fn a_container_is_plugged_in_and_out() {
        at_site(async {
            open(&Firewall::new(RANGE)).await.unwrap();
            assert_shows(&format!("ip address show {BRIDGE}"), &["inet 10.50.0.1/16 scope global", ",UP"]);
            let (container, enter) = namespace();
            let network = NetworkOptions { lan_address: Some([192, 0, 2, 7].into()), ..NetworkOptions::default() };
            for _ in 0..2 {
                plug_in(&container, &network).await;
            }
            let peer = ["link/ether 02:42:0a:32:00:07", "inet 10.50.0.7/16 scope global", "inet 192.0.2.7/32", ",UP"];
            assert_shows(&format!("{enter} ip address show eth0"), &peer);
            assert_shows(&format!("{enter} ip route"), &["default via 10.50.0.1 dev eth0", "src 192.0.2.7"]);
            if ipv6::is_enabled() {
                let [own, gateway] = [ADDRESS.0, RANGE.gateway()].map(|address| RANGE.to_ipv6(address));
                assert_shows(&format!("ip address show {BRIDGE}"), &[&format!("{gateway}/64 scope global nodad")]);
                assert_shows(&format!("{enter} ip address show eth0"), &[&format!("{own}/64 scope global nodad")]);
                assert_shows(&format!("{enter} ip -6 route"), &[&format!("default via {gateway} dev eth0")]);
            }
            let show_veth = format!("ip -details link show {}", veth(CONTAINER));
            assert_shows(&show_veth, &["master godwit0", "LOWER_UP", "hairpin on"]);
            assert_resolves(&container);
            for _ in 0..2 {
                unplug(CONTAINER).await.unwrap();
            }
            assert_eq!(sh(&show_veth), None);
        });
    }

    #[test]
    fn an_empty_bridge_has_a_usable_link_local_address() {
        at_site(async {
            if ipv6::is_enabled() {
                assert_shows(
                    &format!("ip -6 address show {BRIDGE} scope link -tentative"),
                    &["fe80::42:aff:fe32:1/64"],
                );
            }
        });
    }

    #[test]
    fn a_new_run_without_ipv6_takes_the_veth_of_one_that_is_still_closing() {
        at_site(async {
            let ((earlier, in_earlier), (later, in_later)) = (namespace(), namespace());
            sh(&format!("{in_later} sh -c 'echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6'"));
            for run in [&earlier, &later] {
                plug_in(run, &NetworkOptions::default()).await;
            }
            assert_eq!(sh(&format!("{in_earlier} ip link show eth0")), None);
            assert_resolves(&later);
        });
    }

    #[test]
    fn a_container_with_an_interface_of_docker_keeps_it() {
        at_site(async {
            let (container, enter) = namespace();
            ip(&format!("link add vethd up master {BRIDGE} type veth peer name eth0 netns {}", container.thread));
            // 0.4.0 had Docker give each container the MAC address that goes with its address.
            for step in ["address add 10.50.0.7/16 dev eth0", "link set eth0 address 02:42:0a:32:00:07 up"] {
                assert_shows(&format!("{enter} ip {step}"), &[]);
            }
            plug_in(&container, &NetworkOptions::default()).await;
            assert!(!is_plugged(CONTAINER));
            assert_resolves(&container);
        });
    }

    #[test]
    fn a_deleted_bridge_returns_with_its_address_and_its_containers() {
        at_site(async {
            let (container, _) = namespace();
            plug_in(&container, &NetworkOptions::default()).await;
            tokio::spawn(async { keep(&Firewall::new(RANGE)).await });
            tokio::time::sleep(Duration::from_millis(1)).await;
            ip(&format!("link delete {BRIDGE}"));
            while !is_plugged(CONTAINER) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            assert_shows(&format!("ip link show {BRIDGE}"), &["link/ether 02:01:02:03:04:05"]);
            assert_resolves(&container);
        });
    }
}
