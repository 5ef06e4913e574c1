//! Gratuitous ARP on the bridge, for containers that have moved to another site.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrLike, sendto};

use super::interface::{BRIDGE, own_mac};

/// Tells everybody on the bridge that it answers for the address now: a gratuitous ARP request (RFC 5227, section 3).
pub(super) fn announce(socket: &nix::Result<OwnedFd>, address: Ipv4Addr) -> io::Result<()> {
    let socket = socket.as_ref().map_err(|errno| *errno)?;
    let index = nix::net::if_::if_nametoindex(BRIDGE)?;
    let own = own_mac()?;
    let small = |constant: i32| u16::try_from(constant).map_err(io::Error::other);
    let to = nix::libc::sockaddr_ll {
        sll_family: small(nix::libc::AF_PACKET)?,
        sll_protocol: small(nix::libc::ETH_P_ARP)?.to_be(),
        sll_ifindex: i32::try_from(index).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0],
    };
    let size = u32::try_from(size_of_val(&to)).map_err(io::Error::other)?;
    // SAFETY: the pointer is to `to`, an initialised `sockaddr_ll` of `size` bytes that outlives the call, which copies it.
    #[allow(unsafe_code)]
    let to = unsafe { LinkAddr::from_raw((&raw const to).cast(), Some(size)) };
    let to = to.ok_or_else(|| io::Error::other("no link address"))?;
    sendto(socket.as_raw_fd(), &arp_request(own, address), &to, MsgFlags::empty())?;
    Ok(())
}

/// Ethernet and IPv4; who has the address? I have it.
fn arp_request(own: [u8; 6], address: Ipv4Addr) -> [u8; 28] {
    let mut packet = [0; 28];
    packet[..8].copy_from_slice(&[0, 1, 8, 0, 6, 4, 0, 1]);
    packet[8..14].copy_from_slice(&own);
    packet[14..18].copy_from_slice(&address.octets());
    packet[24..].copy_from_slice(&address.octets());
    packet
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_asks_for_the_address_it_has() {
        let own = [2, 0x42, 10, 50, 0, 1];
        let packet = arp_request(own, Ipv4Addr::new(10, 50, 0, 10));
        let expected = [
            &[0, 1, 8, 0, 6, 4, 0, 1][..],
            &[2, 0x42, 10, 50, 0, 1, 10, 50, 0, 10],
            &[0, 0, 0, 0, 0, 0, 10, 50, 0, 10],
        ];
        assert_eq!(packet.as_slice(), expected.concat());
    }
}
