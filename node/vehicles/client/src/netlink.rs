//! Notices changes of the vehicle's network, and sets the TUN device's address, by rtnetlink.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use rtnetlink::MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route, Link};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::AddressAttribute;
use tokio::sync::Notify;

/// Notifies `changed` after each change of a link, address or route. It needs no privileges.
///
/// # Errors
/// If the netlink socket cannot be opened.
pub fn watch(changed: Arc<Notify>) -> io::Result<()> {
    let (connection, handle, mut changes) =
        rtnetlink::new_multicast_connection(&[Link, Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route])?;
    tokio::spawn(connection);
    tokio::spawn(async move {
        while changes.next().await.is_some() {
            changed.notify_one();
        }
        drop(handle);
    });
    Ok(())
}

/// Makes an address the only IPv4 address of a device. If the device has it already, it keeps it without a gap.
pub(crate) async fn set_address(device: u32, address: Ipv4Addr, prefix: u8) -> io::Result<()> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    let set = async {
        let present: Vec<_> = handle.address().get().set_link_index_filter(device).execute().try_collect().await?;
        for other in present {
            if other.header.family == AddressFamily::Inet
                && !other.attributes.contains(&AddressAttribute::Local(address.into()))
            {
                handle.address().del(other).execute().await?;
            }
        }
        handle.address().add(device, address.into(), prefix).replace().execute().await
    };
    tokio::select! {
        () = connection => Err(io::ErrorKind::UnexpectedEof.into()),
        set = set => set.map_err(io::Error::other),
    }
}
