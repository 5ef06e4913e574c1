//! Notices changes of the vehicle's network, and sets the TUN device's address, by rtnetlink.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use rtnetlink::Handle;
use rtnetlink::MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route, Link};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use tokio::sync::Notify;

/// Notifies `changed` after each change of a link, address or route. It needs no privileges.
///
/// # Errors
/// If the netlink socket cannot be opened.
pub fn watch(changed: Arc<Notify>) -> io::Result<()> {
    let (mut connection, handle, mut changes) =
        rtnetlink::new_multicast_connection(&[Link, Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route])?;
    // A message of a newer kernel that cannot be decoded is a change too.
    connection.set_forward_malformed_unsolicited(true);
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
        for other in addresses(&handle, device).await? {
            if !other.attributes.contains(&AddressAttribute::Local(address.into())) {
                handle.address().del(other).execute().await?;
            }
        }
        handle.address().replace_ip(device, address.into(), prefix).execute().await
    };
    tokio::select! {
        closed = connection => Err(closed.map_or_else(io::Error::other, |()| io::ErrorKind::UnexpectedEof.into())),
        set = set => set.map_err(io::Error::other),
    }
}

/// Lists the IPv4 addresses of a device. The kernel interrupts the dump if an address of any device changes meanwhile.
async fn addresses(handle: &Handle, device: u32) -> Result<Vec<AddressMessage>, rtnetlink::Error> {
    loop {
        let dump = handle.address().dump().match_family(AddressFamily::Inet).match_ifindex(device);
        match dump.execute().try_collect().await {
            Err(rtnetlink::Error::IncompleteDump) => {}
            listed => return listed,
        }
    }
}
