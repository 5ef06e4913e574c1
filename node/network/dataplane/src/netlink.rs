//! Netlink helpers: routes, policy rules, addresses and links through `rtnetlink`, and blocking dumps for the other protocols.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use godwit_os::deadline::scaled;
use godwit_os::namespace::in_namespace;
use godwit_protocol::Address;
use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable,
};
use nix::libc::{EBUSY, ENODEV, ENOENT, ESRCH};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressScope};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags};
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol, RouteScope, RouteType};
use rtnetlink::packet_route::rule::{RuleAttribute, RuleMessage};
use rtnetlink::sys::Socket;
use rtnetlink::{
    AddressMessageBuilder, Handle, LinkUnspec, MulticastGroup, NeighbourMessageBuilder, RouteMessageBuilder,
};

use crate::Error;

/// Marks routes as ours (any number the kernel and the usual routing daemons do not use), so that no others are touched.
pub(super) const PROTOCOL: RouteProtocol = RouteProtocol::Other(0x67);

/// The metric of a route that outlives this process.
pub(super) const METRIC_PERSISTENT: u32 = 100;

/// The metric of a route into a TUN device, which disappears with this process. It takes precedence.
pub(super) const METRIC_DEVICE: u32 = 50;

/// The kernel answers a [`session`] at once; one that takes this long is stuck.
const DEADLINE: Duration = Duration::from_secs(15);

/// How often a dump starts again because its entries have changed meanwhile, and the pause before that.
const DUMP_RETRIES: usize = 20;
const DUMP_PAUSE: Duration = Duration::from_millis(5);

/// Whether the kernel has refused a request with this error number.
pub(super) const fn is_errno(error: &rtnetlink::Error, errno: i32) -> bool {
    matches!(error, rtnetlink::Error::NetlinkError(error) if error.code == -errno)
}

/// Collects a dump, and repeats one that a change has interrupted. A socket is busy until the kernel has sent all of the last.
pub(super) async fn list<T, S>(dump: impl Fn() -> S) -> Result<Vec<T>, rtnetlink::Error>
where
    S: Stream<Item = Result<T, rtnetlink::Error>>,
{
    for _ in 0..DUMP_RETRIES {
        match dump().try_collect().await {
            Err(error) if matches!(error, rtnetlink::Error::IncompleteDump) || is_errno(&error, EBUSY) => {}
            listed => return listed,
        }
        tokio::time::sleep(DUMP_PAUSE).await;
    }
    dump().try_collect().await
}

/// The routes of a family that are marked with [`PROTOCOL`], in every table.
pub(super) async fn own_routes(handle: &Handle, family: AddressFamily) -> Result<Vec<RouteMessage>, rtnetlink::Error> {
    list(|| handle.route().dump().match_family(family).match_protocol(PROTOCOL).execute()).await
}

/// All policy rules of a family.
pub(super) async fn rules(handle: &Handle, family: AddressFamily) -> Result<Vec<RuleMessage>, rtnetlink::Error> {
    list(|| handle.rule().dump().match_family(family).execute()).await
}

/// An item for each notification of these groups, on the current tokio runtime. The stream never ends.
pub(super) fn changes(groups: &[MulticastGroup]) -> io::Result<BoxStream<'static, ()>> {
    let (mut monitor, _, changes) = rtnetlink::new_multicast_connection(groups)?;
    // A message of a newer kernel that the library cannot parse is a change too.
    monitor.set_forward_malformed_unsolicited(true);
    tokio::spawn(monitor);
    Ok(changes.map(drop).chain(futures::stream::pending()).boxed())
}

/// Adds a route, or replaces the one with the same destination and metric.
pub(super) async fn replace<T>(handle: &Handle, route: RouteMessageBuilder<T>) -> Result<(), rtnetlink::Error> {
    handle.route().replace(route.build()).execute().await
}

/// Nothing to do if there is none.
pub(super) async fn remove<T>(handle: &Handle, route: RouteMessageBuilder<T>) -> Result<(), rtnetlink::Error> {
    let route = route.kind(RouteType::Unspec).scope(RouteScope::Nowhere).build();
    match handle.route().del(route).execute().await {
        Err(error) if is_errno(&error, ESRCH) => Ok(()),
        other => other,
    }
}

/// A route for all packets, in a table of ours.
pub(super) fn default_route(family: AddressFamily, table: u32) -> RouteMessageBuilder<IpAddr> {
    let mut route = RouteMessageBuilder::<IpAddr>::new_static().table_id(table).protocol(PROTOCOL);
    route.get_mut().header.address_family = family;
    route
}

pub(super) fn host_route(address: Address, metric: u32) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new_static().destination_prefix(address.0, 32).protocol(PROTOCOL).priority(metric)
}

/// Has the kernel answer ARP for an address on an interface while its route leads to another one, or ends that.
pub(super) async fn set_arp_proxy(handle: &Handle, index: u32, address: Ipv4Addr, present: bool) -> Result<(), Error> {
    let entry = NeighbourMessageBuilder::new().ifindex(index).destination(address.into()).flags(NeighbourFlags::Proxy);
    let entry = entry.append_attribute(NeighbourAttribute::Protocol(PROTOCOL)).build();
    let set = if present {
        handle.neighbour().replace(entry).execute().await
    } else {
        handle.neighbour().del(entry).execute().await
    };
    match set {
        Err(error) if is_errno(&error, ENOENT) || is_errno(&error, ENODEV) => Ok(()),
        set => set.map_err(failed(format!("set proxy ARP for {address}"))),
    }
}

/// Deletes all proxy entries, routes and policy rules that are marked with [`PROTOCOL`], in every table. Goes on after a failure: without IPv6
/// there is nothing to list for it.
pub async fn flush(handle: &Handle) {
    let proxies = list(|| handle.neighbour().dump().proxy().execute()).await;
    for proxy in
        proxies.into_iter().flatten().filter(|it| it.attributes.contains(&NeighbourAttribute::Protocol(PROTOCOL)))
    {
        drop(handle.neighbour().del(proxy).execute().await);
    }
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        for route in own_routes(handle, family).await.into_iter().flatten() {
            drop(handle.route().del(route).execute().await);
        }
        let rules = rules(handle, family).await;
        let ours = RuleAttribute::Protocol(PROTOCOL);
        for rule in rules.into_iter().flatten().filter(|rule| rule.attributes.contains(&ours)) {
            drop(handle.rule().del(rule).execute().await);
        }
    }
}

/// Gives an interface an address, as `ip address replace` does. An IPv6 address skips duplicate address detection: it is unique
/// in the mesh, and a restored socket cannot wait for the result.
pub(crate) async fn set_address(handle: &Handle, index: u32, address: IpAddr, prefix: u8) -> Result<(), Error> {
    let mut request = handle.address().replace_ip(index, address, prefix);
    let message = request.message_mut();
    message.attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
    if address.is_ipv6() {
        message.header.flags |= AddressHeaderFlags::NoDad;
    }
    request.execute().await.map_err(failed(format!("add the address {address}/{prefix}")))
}

/// Gives an interface an address that is never chosen as a source.
pub(super) async fn set_host_address(handle: &Handle, index: u32, address: Ipv4Addr) -> Result<(), rtnetlink::Error> {
    let message = AddressMessageBuilder::<Ipv4Addr>::new().ifindex(index).address(address, 32);
    handle.address().replace(message.scope(AddressScope::Host).build()).execute().await
}

/// Deletes an interface, if it exists.
pub async fn delete_link(handle: &Handle, name: &str) -> Result<(), Error> {
    match handle.link().del(LinkUnspec::new_with_name(name).build()).execute().await {
        Err(error) if is_errno(&error, ENODEV) => Ok(()),
        deleted => deleted.map_err(failed(format!("delete {name}"))),
    }
}

/// The index of an interface in this thread's network namespace.
pub(crate) fn index_of(name: &str) -> Result<u32, Error> {
    nix::net::if_::if_nametoindex(name).map_err(failed(format!("find {name}")))
}

/// Turns an error into [`Error::Network`], with the operation that failed.
pub fn failed<E: Display>(operation: impl Display) -> impl FnOnce(E) -> Error {
    move |error| Error::Network(format!("{operation}: {error}"))
}

/// Runs `requests` over a connection of their own, in the network namespace of the process `pid` or else in ours.
///
/// They get a thread to themselves: the kernel carries out a request inside `send`, and takes tens of milliseconds to delete an
/// interface. The socket is closed on return, so it does not keep the namespace alive.
pub async fn session(
    pid: Option<u32>,
    requests: impl AsyncFnOnce(Handle) -> Result<(), Error> + Send + 'static,
) -> Result<(), Error> {
    let run = move || -> io::Result<Result<(), Error>> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let (connection, handle, _) = rtnetlink::new_connection()?;
            tokio::spawn(connection);
            Ok(tokio::time::timeout(scaled(DEADLINE), requests(handle)).await?)
        })
    };
    tokio::task::spawn_blocking(move || match pid {
        Some(pid) => {
            in_namespace(pid, "net", run).map_err(failed(format!("netlink in the namespace of process {pid}")))?
        }
        None => run().map_err(failed("netlink"))?,
    })
    .await?
}

/// Adds an IPv4 and an IPv6 address to the loopback interface of a process's namespace, or removes them. IPv6 may be off.
pub async fn set_loopback_addresses(pid: u32, [four, six]: [IpAddr; 2], present: bool) -> Result<(), Error> {
    const LOOPBACK: u32 = 1;
    session(Some(pid), async move |handle| {
        let set = async |address, prefix| {
            if present {
                handle.address().replace_ip(LOOPBACK, address, prefix).execute().await
            } else {
                handle.address().del_ip(LOOPBACK, address, prefix).execute().await
            }
        };
        let _ = set(six, 128).await;
        set(four, 32).await.map_err(failed(format!("set the address {four}")))
    })
    .await
}

/// Sends a dump request on a connected socket, and passes each message of the answer to `each`.
pub fn dump<T>(kernel: &Socket, request: T, mut each: impl FnMut(T)) -> io::Result<()>
where
    T: NetlinkSerializable + NetlinkDeserializable,
{
    send(kernel, request, NLM_F_DUMP)?;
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

/// Sends a request with further flags.
pub(super) fn send<T: NetlinkSerializable>(kernel: &Socket, request: T, flags: u16) -> io::Result<()> {
    let mut message = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(request));
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    kernel.send(&bytes, 0).map(drop)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testing::{RANGE, become_site, ip};
    use crate::tunnel::Tunnel;
    use crate::{NextHop, Routes};

    /// All routes and policy rules of this thread's network namespace.
    fn routes_and_rules() -> String {
        let script = "for family in -4 -6; do ip $family route show table all; ip $family rule show; done";
        String::from_utf8(Command::new("sh").args(["-c", script]).output().unwrap().stdout).unwrap()
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn a_flush_removes_our_routes_and_rules_and_no_others() {
        std::thread::spawn(|| {
            become_site();
            ip("route add blackhole 198.51.100.0/24 table 103");
            ip("rule add priority 77 fwmark 7 table 77");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let (tunnel, _outgoing) = Tunnel::new();
                let routes = Routes::open(RANGE).unwrap().with_tunnel(&tunnel).await;
                let next_hops = [NextHop::Tunnel, NextHop::Nowhere];
                for (number, next_hop) in (2..).zip(next_hops) {
                    routes.set(Address(Ipv4Addr::new(10, 50, 0, number)), next_hop).await.unwrap();
                }
                let ours = ["proto 103", "10.50.0.2", "10.50.0.3", "fd00:67::a32:3", "lookup 103"];
                let before = routes_and_rules();
                assert!(ours.iter().all(|ours| before.contains(ours)), "{before}");
                let flushed = session(None, async |handle| {
                    flush(&handle).await;
                    Ok(())
                });
                flushed.await.unwrap();
                let after = routes_and_rules();
                assert!(!ours.iter().any(|ours| after.contains(ours)), "{after}");
                assert!(after.contains("198.51.100.0/24") && after.contains("lookup 77"), "{after}");
            });
        })
        .join()
        .unwrap();
    }
}
