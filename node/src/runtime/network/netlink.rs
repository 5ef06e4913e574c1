//! Blocking netlink dumps, for the protocols that `rtnetlink` does not speak.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use godwit_protocol::Address;
use rtnetlink::packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable,
};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{RouteProtocol, RouteScope, RouteType};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute};
use rtnetlink::sys::Socket;
use rtnetlink::{Handle, RouteMessageBuilder};

/// Marks routes as ours (any number the kernel and the usual routing daemons do not use), so that no others are touched.
pub(in crate::runtime) const PROTOCOL: RouteProtocol = RouteProtocol::Other(0x67);

/// The metric of a route that lasts.
pub(super) const METRIC_PERSISTENT: u32 = 100;

/// The metric of a route into a device that goes with this process: it goes before the other.
pub(super) const METRIC_DEVICE: u32 = 50;

pub(super) async fn replace<T>(handle: &Handle, route: RouteMessageBuilder<T>) -> Result<(), rtnetlink::Error> {
    handle.route().add(route.build()).replace().execute().await
}

/// Nothing to do if there is none.
pub(super) async fn remove<T>(handle: &Handle, route: RouteMessageBuilder<T>) -> Result<(), rtnetlink::Error> {
    let route = route.kind(RouteType::Unspec).scope(RouteScope::NoWhere).build();
    match handle.route().del(route).execute().await {
        Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::ESRCH => Ok(()),
        other => other,
    }
}

/// A route for all packets, in a table of ours.
pub(super) fn default_route(family: AddressFamily, table: u32) -> RouteMessageBuilder<IpAddr> {
    let mut route = RouteMessageBuilder::<IpAddr>::new().table_id(table).protocol(PROTOCOL);
    route.get_mut().header.address_family = family;
    route
}

/// Packets with this bit in their mark have routes in a table of their own. The rule that says so has the table's number, too.
pub(super) async fn add_mark_rule(
    handle: &Handle,
    family: AddressFamily,
    table: u32,
    mark: u32,
) -> Result<(), rtnetlink::Error> {
    let mut rule = handle.rule().add().table_id(table).priority(table).fw_mark(mark).action(RuleAction::ToTable);
    rule.message_mut().header.family = family;
    rule.message_mut().attributes.extend([RuleAttribute::FwMask(mark), RuleAttribute::Protocol(PROTOCOL)]);
    match rule.execute().await {
        Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::EEXIST => Ok(()),
        other => other,
    }
}

pub(super) fn host_route(address: Address, metric: u32) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(address.0, 32).protocol(PROTOCOL).priority(metric)
}

/// Sends a dump request on a connected socket, and passes each message of the answer to `each`.
pub(in crate::runtime) fn dump<T>(kernel: &Socket, request: T, mut each: impl FnMut(T)) -> io::Result<()>
where
    T: NetlinkSerializable + NetlinkDeserializable,
{
    let mut message = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(request));
    message.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    kernel.send(&bytes, 0)?;
    loop {
        let (answer, _) = kernel.recv_from_full()?;
        let mut rest = &answer[..];
        while !rest.is_empty() {
            let message = NetlinkMessage::<T>::deserialize(rest).map_err(io::Error::other)?;
            match message.payload {
                NetlinkPayload::InnerMessage(inner) => each(inner),
                NetlinkPayload::Done(_) => return Ok(()),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                _ => {}
            }
            rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
