//! Makes the link-local address of an arriving container usable before its sockets are restored.
//!
//! The kernel derives the address from the MAC address, so it is the same at every site. But it adds it up to a second after the
//! link comes up, and duplicate address detection keeps it tentative for up to two more.

use std::net::Ipv6Addr;

use godwit_protocol::Address;

use super::interface::mac_bytes;
use super::netlink;
use crate::Error;

const INTERFACE: &str = "eth0";

/// `IFA_F_TENTATIVE` and `IFA_F_NODAD`.
const TENTATIVE: u32 = 0x40;
const NO_DETECTION: u32 = 0x02;

/// Adds the address without duplicate address detection in a process's namespace, unless it is usable or IPv6 is off there.
pub async fn settle(pid: u32, address: Address) -> Result<(), Error> {
    let own = of(address);
    // Address, interface index, prefix length, scope, flags and interface.
    let listed = std::fs::read_to_string(format!("/proc/{pid}/net/if_inet6")).unwrap_or_default();
    let line = listed.lines().find(|line| line.starts_with(&format!("{:032x}", own.to_bits())));
    let flags = line.and_then(|line| u32::from_str_radix(line.split_whitespace().nth(4)?, 16).ok());
    if !listed.contains(INTERFACE) || flags.is_some_and(|flags| flags & (TENTATIVE | NO_DETECTION) != TENTATIVE) {
        return Ok(());
    }
    netlink::session(Some(pid), async move |handle| {
        let index = netlink::index_of(INTERFACE)?;
        // Replacing it would not end the detection. It may not be there yet.
        let _ = handle.address().del_ip(index, own.into(), 64).execute().await;
        netlink::set_address(&handle, index, own.into(), 64).await
    })
    .await
}

/// The modified EUI-64 address (RFC 4291, appendix A).
pub(crate) fn of(address: Address) -> Ipv6Addr {
    let mac = mac_bytes(address);
    [0xfe, 0x80, 0, 0, 0, 0, 0, 0, mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]].into()
}
