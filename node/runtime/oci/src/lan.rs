//! Gives a container's network namespace its LAN address, and makes that the source of all that leaves the mesh.
//!
//! The site asks for it by the marker `RUN/lan-addresses/ID`. This runtime applies the marker at `start`, because newer versions of
//! Docker create the interface only after the hooks of `create`. The site itself configures the namespaces that it connects or restores into.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use nix::sched::{CloneFlags, setns};
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rtnetlink::sys::{Socket, SocketAddr};
use rtnetlink::{AddressMessageBuilder, RouteMessageBuilder};
use serde::{Deserialize, Serialize};

/// The directory of the markers, in the site's run directory.
pub const MARKERS: &str = "lan-addresses";

/// The fields of a marker that concern the container's namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The container's LAN address.
    pub address: Ipv4Addr,
    /// The next hop of its default route.
    pub gateway: Ipv4Addr,
}

impl Assignment {
    /// Configures the network namespace of a process. Idempotent.
    ///
    /// # Errors
    /// If the namespace is gone, or has no interface yet.
    pub fn apply(self, pid: u64) -> io::Result<()> {
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        let inside = move || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            let index = nix::net::if_::if_nametoindex("eth0")?;
            let mut address = AddressMessageBuilder::<Ipv4Addr>::new().index(index).address(self.address, 32).build();
            address.attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
            replace(RouteNetlinkMessage::NewAddress(address))?;
            let route = RouteMessageBuilder::<Ipv4Addr>::new().gateway(self.gateway).pref_source(self.address);
            replace(RouteNetlinkMessage::NewRoute(route.build()))
        };
        std::thread::spawn(inside).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Applies the marker of the container with this handoff directory, if it has one.
pub(crate) fn apply_marker(handoff: &Path, pid: u64) -> io::Result<()> {
    let Some((all, id)) = handoff.parent().zip(handoff.file_name()) else { return Ok(()) };
    match fs::read(all.with_file_name(MARKERS).join(id)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        marker => serde_json::from_slice::<Assignment>(&marker?)?.apply(pid),
    }
}

/// Creates or replaces an address or a route, without an async runtime.
fn replace(object: RouteNetlinkMessage) -> io::Result<()> {
    let mut request = NetlinkMessage::from(object);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE;
    request.finalize();
    let (kernel, mut bytes) = (Socket::new(NETLINK_ROUTE)?, vec![0; request.buffer_len()]);
    request.serialize(&mut bytes);
    kernel.send_to(&bytes, &SocketAddr::new(0, 0), 0)?;
    let answer = NetlinkMessage::<RouteNetlinkMessage>::deserialize(&kernel.recv_from_full()?.0);
    match answer.map_err(io::Error::other)?.payload {
        NetlinkPayload::Error(error) if error.code.is_some() => Err(error.to_io()),
        _ => Ok(()),
    }
}
