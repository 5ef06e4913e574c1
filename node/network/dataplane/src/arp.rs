//! ARP packets, and gratuitous ARP on the bridge for containers that have moved to another site.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrLike, sendto};

use super::interface::{BRIDGE, own_mac};

pub(super) const ETHERTYPE: u16 = 0x0806;

/// The bytes before the operation's last, in a packet for Ethernet and IPv4.
const HEADER: [u8; 7] = [0, 1, 8, 0, 6, 4, 0];

/// An ARP packet (RFC 826), without the target's MAC address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packet {
    pub is_reply: bool,
    pub mac: [u8; 6],
    pub sender: Ipv4Addr,
    pub target: Ipv4Addr,
}

impl Packet {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (operation, rest) = bytes.strip_prefix(&HEADER)?.split_first()?;
        let address = |at: usize| Some(Ipv4Addr::from(*rest.get(at..)?.first_chunk::<4>()?));
        Some(Self { is_reply: *operation == 2, mac: *rest.first_chunk()?, sender: address(6)?, target: address(16)? })
    }

    pub fn to_bytes(self) -> [u8; 28] {
        let mut packet = [0; 28];
        packet[..7].copy_from_slice(&HEADER);
        packet[7] = 1 + u8::from(self.is_reply);
        packet[8..14].copy_from_slice(&self.mac);
        packet[14..18].copy_from_slice(&self.sender.octets());
        packet[24..].copy_from_slice(&self.target.octets());
        packet
    }
}

/// Tells everybody on the bridge that it answers for the address now: a gratuitous ARP request (RFC 5227, section 3).
pub(super) fn announce(socket: &nix::Result<OwnedFd>, address: Ipv4Addr) -> io::Result<()> {
    let socket = socket.as_ref().map_err(|errno| *errno)?;
    let index = nix::net::if_::if_nametoindex(BRIDGE)?;
    let (packet, to) = (arp_request(own_mac()?, address), broadcast(index, ETHERTYPE)?);
    sendto(socket.as_raw_fd(), &packet, &to, MsgFlags::empty())?;
    Ok(())
}

/// The broadcast address of an interface, for frames of this type.
pub(super) fn broadcast(index: u32, ethertype: u16) -> io::Result<LinkAddr> {
    let to = nix::libc::sockaddr_ll {
        sll_family: u16::try_from(nix::libc::AF_PACKET).map_err(io::Error::other)?,
        sll_protocol: ethertype.to_be(),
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
    to.ok_or_else(|| io::Error::other("no link address"))
}

/// Ethernet and IPv4; who has the address? I have it.
pub(super) fn arp_request(own: [u8; 6], address: Ipv4Addr) -> [u8; 28] {
    Packet { is_reply: false, mac: own, sender: address, target: address }.to_bytes()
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
