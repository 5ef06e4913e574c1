//! IPv6 forwarding, host routes and proxy NDP for containers.
//!
//! The bridge answers neighbour solicitations for containers on other sites, as it answers ARP. Unlike proxy ARP, proxy NDP needs an
//! entry for each address.

use std::fs;
use std::net::{IpAddr, Ipv6Addr};

use rtnetlink::packet_route::neighbour::NeighbourFlags;
use rtnetlink::packet_route::route::RouteType;
use rtnetlink::{Handle, NeighbourMessageBuilder, RouteMessageBuilder};

use super::interface::BRIDGE;
use super::netlink::{METRIC_DEVICE, METRIC_PERSISTENT, PROTOCOL, is_errno, remove, replace};
use super::sysctl;
use crate::Error;

/// Whether new devices have IPv6: `net.ipv6.conf.all.disable_ipv6` takes it from them, while the kernel still has it.
pub fn is_enabled() -> bool {
    fs::read_to_string("/proc/sys/net/ipv6/conf/default/disable_ipv6").is_ok_and(|off| off.trim() == "0")
}

/// Switches forwarding on, without losing the machine's own routers.
pub fn forward() -> Result<(), Error> {
    if !is_enabled() {
        return Ok(());
    }
    keep_accepting_ra()?;
    sysctl::set("net/ipv6/conf/all/forwarding", "1")
}

/// Has the bridge answer neighbour discovery for containers that run elsewhere.
pub fn open() -> Result<(), Error> {
    if !is_enabled() {
        return Ok(());
    }
    // A new bridge inherits the host's default, and no container is a router.
    sysctl::set(&format!("net/ipv6/conf/{BRIDGE}/accept_ra"), "0")?;
    sysctl::set(&format!("net/ipv6/conf/{BRIDGE}/proxy_ndp"), "1")?;
    sysctl::set(&format!("net/ipv6/neigh/{BRIDGE}/proxy_delay"), "0")
}

/// To be called before this machine begins to forward: it would forget the routers that it has heard of, with its own default route,
/// and hear them no more. Where it hears them now it goes on (`accept_ra` in the kernel's ip-sysctl); on the containers' bridge it
/// does not, where any of them could say that it is one.
fn keep_accepting_ra() -> Result<(), Error> {
    for interface in fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten() {
        let name = interface.file_name();
        let is = |what: &str, value: &str| {
            fs::read_to_string(interface.path().join(what)).is_ok_and(|found| found.trim() == value)
        };
        if name != BRIDGE && is("forwarding", "0") && is("accept_ra", "1") {
            sysctl::set(&format!("net/ipv6/conf/{}/accept_ra", name.to_string_lossy()), "2")?;
        }
    }
    Ok(())
}

/// Packets for a container go to the bridge if it is here, else into the device; if there is none, they vanish.
pub(crate) async fn set_route(
    handle: &Handle,
    address: Ipv6Addr,
    is_here: bool,
    device: Option<u32>,
) -> Result<(), rtnetlink::Error> {
    let route = |metric| {
        RouteMessageBuilder::<Ipv6Addr>::new_static()
            .destination_prefix(address, 128)
            .protocol(PROTOCOL)
            .priority(metric)
    };
    if is_here {
        remove(handle, route(METRIC_PERSISTENT)).await?;
    } else {
        replace(handle, route(METRIC_PERSISTENT).kind(RouteType::BlackHole)).await?;
    }
    match device {
        Some(device) => replace(handle, route(METRIC_DEVICE).output_interface(device)).await?,
        None => remove(handle, route(METRIC_DEVICE)).await?,
    }
    // Without a bridge nobody asks.
    let Ok(bridge) = nix::net::if_::if_nametoindex(BRIDGE) else { return Ok(()) };
    let entry = NeighbourMessageBuilder::new().ifindex(bridge).destination(IpAddr::V6(address));
    let entry = entry.flags(NeighbourFlags::Proxy).build();
    if !is_here {
        return handle.neighbour().replace(entry).execute().await;
    }
    match handle.neighbour().del(entry).execute().await {
        Err(error) if is_errno(&error, nix::libc::ENOENT) => Ok(()),
        other => other,
    }
}
