//! Networking without Docker: the mesh's bridge, a veth pair for each container, and DNAT for its published ports.
//!
//! A container's network namespace exists only while it has a process, so a reboot leaves nothing to clean up.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use godwit_options::NetworkOptions;
use godwit_protocol::{Address, ContainerId};
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol};
use rtnetlink::{Handle, LinkBridge, LinkUnspec, LinkVeth, RouteMessageBuilder};

use crate::interface::mac_bytes;
use crate::netlink::{self, failed, index_of};
use crate::publish::{publish, unpublish};
use crate::{BRIDGE, Range, ipv6, lan, setup};
use crate::{Error, Port};

/// The container's end of its veth pair.
const PEER: &str = "eth0";

/// The chain for the mesh's accept rules: without Docker there is no `DOCKER-USER`.
const CHAIN: &str = "FORWARD";

/// Creates the bridge with the mesh's range, and opens the firewall for it. Idempotent.
pub async fn open(range: Range) -> Result<(), Error> {
    let exists = interface(BRIDGE).exists();
    netlink::session(None, async move |handle| set_up_bridge(&handle, range, exists).await).await?;
    setup::configure_host(range, CHAIN).await
}

/// Connects the network namespace of the process `pid` to the bridge, and publishes its ports at their addresses. Idempotent.
pub async fn plug(
    container: ContainerId,
    address: Address,
    ports: &[Port],
    network: &NetworkOptions,
    range: Range,
    pid: u32,
) -> Result<(), Error> {
    let veth = veth(container);
    if interface(&veth).join("master").exists() {
        return Ok(());
    }
    unplug(container).await?;
    let name = veth.clone();
    netlink::session(None, async move |handle| add_veth(&handle, &name, address, pid).await).await?;
    netlink::session(Some(pid), async move |handle| set_up_peer(&handle, address, range).await).await?;
    lan::assign(range, network, pid).await?;
    if !ports.is_empty() {
        publish(&table(container), address, ports, network, range.gateway()).await?;
    }
    // Last, because it marks the container as connected.
    netlink::session(None, async move |handle| attach_to_bridge(&handle, &veth).await).await
}

/// Replaces the ports of a namespace, if it is connected.
pub async fn republish(
    container: ContainerId,
    address: Address,
    ports: &[Port],
    network: &NetworkOptions,
    range: Range,
) -> Result<(), Error> {
    if ports.is_empty() || !interface(&veth(container)).exists() {
        return unpublish(&table(container)).await;
    }
    publish(&table(container), address, ports, network, range.gateway()).await
}

/// What is left of a container's network, whose processes are gone; a kernel that still ends its connections keeps it for a
/// while.
pub async fn unplug(container: ContainerId) -> Result<(), Error> {
    let veth = veth(container);
    netlink::session(None, async move |handle| netlink::delete_link(&handle, &veth).await).await?;
    unpublish(&table(container)).await
}

async fn set_up_bridge(handle: &Handle, range: Range, exists: bool) -> Result<(), Error> {
    let gateway = range.gateway();
    if !exists {
        // Without a fixed MAC address a bridge takes one from its ports, and containers would have to ARP again as those change.
        let bridge = LinkBridge::new(BRIDGE).address(mac_bytes(Address(gateway)).to_vec());
        handle.link().add(bridge.build()).execute().await.map_err(failed(format!("create {BRIDGE}")))?;
    }
    let bridge = set_up(handle, BRIDGE).await?;
    netlink::set_address(handle, bridge, gateway.into(), range.prefix).await?;
    if ipv6::is_enabled() {
        netlink::set_address(handle, bridge, range.to_ipv6(gateway).into(), 64).await?;
    }
    Ok(())
}

/// Creates a veth pair whose peer is [`PEER`] in the network namespace of the process `pid`.
async fn add_veth(handle: &Handle, name: &str, address: Address, pid: u32) -> Result<(), Error> {
    let peer = LinkUnspec::new_with_name(PEER).address(mac_bytes(address).to_vec()).setns_by_pid(pid);
    let pair = LinkVeth::new(name, PEER).set_info_data(InfoData::Veth(InfoVeth::Peer(peer.build())));
    handle.link().add(pair.build()).execute().await.map_err(failed(format!("create {name}")))
}

/// Inside the container's namespace: its addresses and default routes.
async fn set_up_peer(handle: &Handle, address: Address, range: Range) -> Result<(), Error> {
    // Marked as `ip route add` marks them.
    let add_route = async |mut route: RouteMessage| {
        route.header.protocol = RouteProtocol::Boot;
        handle.route().add(route).execute().await.map_err(failed("add the container's default route"))
    };
    let peer = set_up(handle, PEER).await?;
    netlink::set_address(handle, peer, address.0.into(), range.prefix).await?;
    add_route(RouteMessageBuilder::<Ipv4Addr>::new().gateway(range.gateway()).build()).await?;
    if ipv6::is_enabled() {
        netlink::set_address(handle, peer, range.to_ipv6(address.0).into(), 64).await?;
        add_route(RouteMessageBuilder::<Ipv6Addr>::new().gateway(range.to_ipv6(range.gateway())).build()).await?;
    }
    Ok(())
}

async fn attach_to_bridge(handle: &Handle, veth: &str) -> Result<(), Error> {
    let port = LinkUnspec::new_with_index(index_of(veth)?).controller(index_of(BRIDGE)?).up();
    handle.link().set(port.build()).execute().await.map_err(failed(format!("attach {veth} to {BRIDGE}")))
}

/// Brings an interface up, and returns its index.
async fn set_up(handle: &Handle, name: &str) -> Result<u32, Error> {
    let index = index_of(name)?;
    let request = handle.link().set(LinkUnspec::new_with_index(index).up().build());
    request.execute().await.map_err(failed(format!("bring {name} up")))?;
    Ok(index)
}

/// Names of interfaces have at most 15 letters.
fn veth(container: ContainerId) -> String {
    format!("gw{:.12}", container.to_string())
}

fn table(container: ContainerId) -> String {
    format!("godwit-runc-{:.12}", container.to_string())
}

fn interface(name: &str) -> PathBuf {
    Path::new("/sys/class/net").join(name)
}

#[cfg(test)]
mod tests {
    use godwit_protocol::MeshId;
    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::Protocol;

    /// Gives this thread a network of its own, and a file system of this kind as `/sys`. It takes root.
    fn apart(sys: &str) {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("root may make namespaces");
        let (nothing, own) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
        mount(nothing, "/", nothing, own, nothing).expect("root may mount");
        mount(nothing, "/sys", Some(sys), MsFlags::empty(), nothing).expect("root may mount");
    }

    /// The output of a shell command, if it succeeds.
    fn sh(script: &str) -> Option<String> {
        let output = std::process::Command::new("sh").args(["-c", script]).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    fn assert_shows(script: &str, expected: &[&str]) {
        let shown = sh(script).expect(script);
        assert!(expected.iter().all(|part| shown.contains(part)), "{script}: {shown}");
    }

    #[test]
    fn a_veth_that_the_kernel_is_removing_counts_as_unplugged() {
        std::thread::spawn(|| {
            // That moment, made to last.
            apart("tmpfs");
            let container = ContainerId([0xab; 16]);
            std::fs::create_dir_all(interface(&veth(container))).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(unplug(container)).unwrap();
        })
        .join()
        .expect("as promised");
    }

    #[test]
    fn a_container_is_plugged_in_and_out_with_its_ports() {
        std::thread::spawn(|| {
            // What lies below /sys is of the network in which that was mounted.
            apart("sysfs");
            let mut inside = std::process::Command::new("unshare").args(["--net", "sleep", "100"]).spawn().unwrap();
            let pid = inside.id();
            let range = Range::of(&MeshId([7; 32]), [10, 50, 0, 0].into(), 16);
            let (container, address) = (ContainerId([0xab; 16]), Address([10, 50, 0, 7].into()));
            let ports = [Port { site: 8080, container: 80, protocol: Protocol::Tcp }];
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                for _ in 0..2 {
                    open(range).await.unwrap();
                }
                let bridge = ["link/ether 02:42:0a:32:00:01", "inet 10.50.0.1/16 scope global", ",UP"];
                assert_shows(&format!("ip address show {BRIDGE}"), &bridge);
                // Until it has left this namespace.
                while std::fs::read_link(format!("/proc/{pid}/ns/net")).unwrap()
                    == std::fs::read_link("/proc/thread-self/ns/net").unwrap()
                {
                    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                }
                for _ in 0..2 {
                    plug(container, address, &ports, &NetworkOptions::default(), range, pid).await.unwrap();
                }
                let ip = format!("nsenter --target {pid} --net ip");
                let peer = ["link/ether 02:42:0a:32:00:07", "inet 10.50.0.7/16 scope global", ",UP"];
                assert_shows(&format!("{ip} address show eth0"), &peer);
                assert_shows(&format!("{ip} route"), &["default via 10.50.0.1 dev eth0"]);
                if ipv6::is_enabled() {
                    let [own, gateway] = [address.0, range.gateway()].map(|address| range.to_ipv6(address));
                    assert_shows(&format!("ip address show {BRIDGE}"), &[&format!("{gateway}/64 scope global nodad")]);
                    assert_shows(&format!("{ip} address show eth0"), &[&format!("{own}/64 scope global nodad")]);
                    assert_shows(&format!("{ip} -6 route"), &[&format!("default via {gateway} dev eth0")]);
                }
                let show_veth = format!("ip link show {}", veth(container));
                let show_ports = format!("nft list table ip {}", table(container));
                assert_shows(&show_veth, &["master godwit0", "LOWER_UP"]);
                assert_shows(&show_ports, &["dnat to 10.50.0.7:80"]);
                for _ in 0..2 {
                    unplug(container).await.unwrap();
                }
                assert_eq!((sh(&show_veth), sh(&show_ports)), (None, None));
            });
            inside.kill().unwrap();
            inside.wait().unwrap();
        })
        .join()
        .expect("as promised");
    }
}
