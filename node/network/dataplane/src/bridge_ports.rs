//! Identifies the container behind each port of the bridge, by the MAC address of the veth's other end.
//!
//! The site derives that MAC address from the container's IP address. A container can forge both in its frames, but it lacks
//! `CAP_NET_ADMIN` to change its interface.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::{Handle, LinkBridgePort, LinkGetRequest, MulticastGroup};

use super::interface::BRIDGE;
use super::netlink::{self, failed};
use super::range::Range;
use crate::Error;

/// Containers' addresses, by the names of their ports.
pub type Ports = BTreeMap<String, Ipv4Addr>;

/// Watches the bridge's ports.
pub struct BridgePorts {
    range: Range,
    handle: Handle,
    changes: BoxStream<'static, ()>,
    ports: Ports,
}

impl BridgePorts {
    /// Subscribes to changes of this host's links, on the current tokio runtime.
    pub fn watch(range: Range) -> Result<Self, Error> {
        let (queries, handle, _) = rtnetlink::new_connection().map_err(failed("open a netlink socket"))?;
        tokio::spawn(queries);
        let changes = netlink::changes(&[MulticastGroup::Link]).map_err(failed("watch the links"))?;
        Ok(Self { range, handle, changes, ports: Ports::new() })
    }

    /// Whether the bridge exists, and has a container on it.
    pub fn is_in_use() -> bool {
        !port_names().is_empty()
    }

    /// Whether the bridge exists.
    pub fn has_bridge() -> bool {
        Path::new("/sys/class/net").join(BRIDGE).exists()
    }

    /// Waits until a link has changed.
    pub async fn changed(&mut self) {
        self.changes.next().await;
        while self.changes.next().now_or_never().is_some() {}
    }

    /// The ports that are identified, and whether all are. An engine attaches a port before it configures the other end.
    pub async fn scan(&mut self) -> (&Ports, bool) {
        let names = port_names();
        let known = std::mem::take(&mut self.ports);
        for name in &names {
            let address = match known.get(name) {
                Some(address) => Some(*address),
                None => identify(&self.handle, name).await.filter(|address| self.range.admits(*address)),
            };
            self.ports.extend(address.map(|address| (name.clone(), address)));
        }
        (&self.ports, self.ports.len() == names.len())
    }
}

/// Lets the bridge send a frame back to the container with one of these addresses that it came from. With `br_netfilter`, a
/// container's connection to its own entry port takes that path.
pub async fn enable_hairpin(addresses: BTreeSet<Ipv4Addr>) -> Result<(), Error> {
    if addresses.is_empty() {
        return Ok(());
    }
    netlink::session(None, async move |handle| {
        for name in port_names() {
            let mode = Path::new("/sys/class/net").join(&name).join("brport/hairpin_mode");
            if fs::read_to_string(&mode).is_ok_and(|mode| mode.trim() == "0")
                && identify(&handle, &name).await.is_some_and(|address| addresses.contains(&address))
            {
                let port = LinkBridgePort::new(netlink::index_of(&name)?).hairpin(true).build();
                handle.link().set_port(port).execute().await.map_err(failed(format!("set hairpin mode on {name}")))?;
            }
        }
        Ok(())
    })
    .await
}

fn port_names() -> Vec<String> {
    let entries = fs::read_dir(format!("/sys/class/net/{BRIDGE}/brif")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

async fn identify(handle: &Handle, port: &str) -> Option<Ipv4Addr> {
    // The name goes into firewall rules.
    if !port.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
        return None;
    }
    let (mut peer, mut namespace) = (None, None);
    for attribute in attributes(handle.link().dump().match_name(port)).await {
        match attribute {
            LinkAttribute::Link(index) => peer = Some(index),
            LinkAttribute::LinkNetNsId(id) => namespace = Some(id),
            _ => {}
        }
    }
    let mut query = handle.link().dump().match_ifindex(peer?);
    query.message_mut().attributes.push(LinkAttribute::IfNetNsId(namespace?));
    attributes(query).await.into_iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(mac) => <[u8; 4]>::try_from(mac.strip_prefix(&[0x02, 0x42])?).ok().map(Ipv4Addr::from),
        _ => None,
    })
}

/// The attributes of one link; none if it is gone.
async fn attributes(query: LinkGetRequest) -> Vec<LinkAttribute> {
    query.execute().boxed().next().await.and_then(Result::ok).map(|link| link.attributes).unwrap_or_default()
}
