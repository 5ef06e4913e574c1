//! Netlink helpers: routes, policy rules, addresses and links through `rtnetlink`, and blocking dumps for the other protocols.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures::StreamExt;
use godwit_os::deadline::scaled;
use godwit_os::namespace::in_namespace;
use godwit_protocol::Address;
use rtnetlink::packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable,
};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags};
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol, RouteScope, RouteType};
use rtnetlink::packet_route::rule::RuleAttribute;
use rtnetlink::sys::Socket;
use rtnetlink::{Handle, IpVersion, LinkUnspec, RouteMessageBuilder};

use crate::Error;

/// Marks routes as ours (any number the kernel and the usual routing daemons do not use), so that no others are touched.
pub(super) const PROTOCOL: RouteProtocol = RouteProtocol::Other(0x67);

/// The metric of a route that outlives this process.
pub(super) const METRIC_PERSISTENT: u32 = 100;

/// The metric of a route into a TUN device, which disappears with this process. It takes precedence.
pub(super) const METRIC_DEVICE: u32 = 50;

/// The kernel answers a [`session`] at once; one that takes this long is stuck.
const DEADLINE: Duration = Duration::from_secs(15);

/// Adds a route, or replaces the one with the same destination and metric.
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

pub(super) fn host_route(address: Address, metric: u32) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(address.0, 32).protocol(PROTOCOL).priority(metric)
}

/// Has the kernel answer ARP for an address on an interface while its route leads to another one, or ends that.
pub(super) async fn set_arp_proxy(handle: &Handle, index: u32, address: Ipv4Addr, present: bool) -> Result<(), Error> {
    let mut add = handle.neighbours().add(index, address.into()).flags(NeighbourFlags::Proxy).replace();
    add.message_mut().attributes.push(NeighbourAttribute::Protocol(PROTOCOL));
    let set =
        if present { add.execute().await } else { handle.neighbours().del(add.message_mut().clone()).execute().await };
    match set {
        Err(rtnetlink::Error::NetlinkError(error))
            if [nix::libc::ENOENT, nix::libc::ENODEV].contains(&-error.raw_code()) =>
        {
            Ok(())
        }
        set => set.map_err(failed(format!("set proxy ARP for {address}"))),
    }
}

/// Deletes all proxy entries, routes and policy rules that are marked with [`PROTOCOL`], in every table. Goes on after a failure: without IPv6
/// there is nothing to list for it.
pub async fn flush(handle: &Handle) {
    let proxies: Vec<_> = handle.neighbours().get().proxies().execute().collect().await;
    for proxy in
        proxies.into_iter().flatten().filter(|it| it.attributes.contains(&NeighbourAttribute::Protocol(PROTOCOL)))
    {
        drop(handle.neighbours().del(proxy).execute().await);
    }
    for (family, version) in [(AddressFamily::Inet, IpVersion::V4), (AddressFamily::Inet6, IpVersion::V6)] {
        let mut query = RouteMessage::default();
        query.header.address_family = family;
        let routes: Vec<_> = handle.route().get(query).execute().collect().await;
        for route in routes.into_iter().flatten().filter(|route| route.header.protocol == PROTOCOL) {
            drop(handle.route().del(route).execute().await);
        }
        let rules: Vec<_> = handle.rule().get(version).execute().collect().await;
        let ours = RuleAttribute::Protocol(PROTOCOL);
        for rule in rules.into_iter().flatten().filter(|rule| rule.attributes.contains(&ours)) {
            drop(handle.rule().del(rule).execute().await);
        }
    }
}

/// Gives an interface an address, as `ip address replace` does. An IPv6 address skips duplicate address detection: it is unique
/// in the mesh, and a restored socket cannot wait for the result.
pub(crate) async fn set_address(handle: &Handle, index: u32, address: IpAddr, prefix: u8) -> Result<(), Error> {
    let mut request = handle.address().add(index, address, prefix).replace();
    let message = request.message_mut();
    message.attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
    if address.is_ipv6() {
        message.header.flags |= AddressHeaderFlags::Nodad;
    }
    request.execute().await.map_err(failed(format!("add the address {address}/{prefix}")))
}

/// Deletes an interface, if it exists.
pub async fn delete_link(handle: &Handle, name: &str) -> Result<(), Error> {
    match handle.link().del_with_message(LinkUnspec::new_with_name(name).build()).execute().await {
        Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::ENODEV => Ok(()),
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
            let mut add = handle.address().add(LOOPBACK, address, prefix).replace();
            if present { add.execute().await } else { handle.address().del(add.message_mut().clone()).execute().await }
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
