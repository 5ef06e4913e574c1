//! Blocking netlink requests, because this runtime has no async one.

use std::io;

use nix::libc::NETLINK_ROUTE;
use rtnetlink::packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::sys::{Socket, SocketAddr};

/// Sends a request with further flags in this thread's network namespace, and waits for its outcome.
pub(crate) fn request(object: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
    let mut request = NetlinkMessage::from(object);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    let (kernel, mut bytes) = (Socket::new(NETLINK_ROUTE)?, Vec::new());
    request.emit(&mut bytes).map_err(io::Error::other)?;
    kernel.send_to(&bytes, &SocketAddr::new(0, 0), 0)?;
    let answer = NetlinkMessage::<RouteNetlinkMessage>::deserialize(kernel.recv_from_full()?.0);
    match answer.map_err(io::Error::other)?.payload {
        NetlinkPayload::Error(error) if !error.is_ack() => Err(error.to_io()),
        _ => Ok(()),
    }
}

/// Does what `ip address replace` does.
pub(crate) fn set_address(mut address: AddressMessage) -> io::Result<()> {
    address.attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
    request(RouteNetlinkMessage::NewAddress(address), NLM_F_CREATE | NLM_F_REPLACE)
}

/// Does what `ip route replace` does.
pub(crate) fn set_route(route: RouteMessage) -> io::Result<()> {
    request(RouteNetlinkMessage::NewRoute(route), NLM_F_CREATE | NLM_F_REPLACE)
}
