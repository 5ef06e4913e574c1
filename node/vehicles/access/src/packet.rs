//! Reads and updates the header of an IPv4 packet (RFC 791, section 3.1).

use bytes::Bytes;
use godwit_protocol::Address;

/// The MTU of the containers' bridge.
pub const PACKET_MAX: usize = 1500;

/// The vehicle's MTU, which also bounds the TCP segments that containers send to it. Such a packet fits one datagram on
/// a path of 1500 bytes.
pub const MTU: u16 = 1400;

const HEADER: usize = 20;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// The source and destination of a whole IPv4 packet without options, which could route it by its source.
#[must_use]
pub fn addresses(packet: &[u8]) -> Option<(Address, Address)> {
    let header = packet.first_chunk::<HEADER>()?;
    let short = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let address = |at: usize| Address([header[at], header[at + 1], header[at + 2], header[at + 3]].into());
    // The overlay ends the stream of a site that sends a truncated transport header.
    let transport = match (header[9], short(6) & 0x1fff) {
        (TCP, 0) => 20,
        (UDP, 0) => 8,
        _ => 0,
    };
    let is_whole = usize::from(short(2)) == packet.len() && (HEADER + transport..=PACKET_MAX).contains(&packet.len());
    (header[0] == 0x45 && is_whole).then(|| (address(12), address(16)))
}

/// The packet with its time to live lowered by one (RFC 1141). None if that has run out.
pub(crate) fn forwarded(packet: &[u8]) -> Option<Bytes> {
    let mut packet = packet.to_vec();
    let header = packet.first_chunk_mut::<HEADER>()?;
    header[8] = header[8].checked_sub(1).filter(|left| *left > 0)?;
    let (sum, carry) = u16::from_be_bytes([header[10], header[11]]).overflowing_add(0x0100);
    header[10..12].copy_from_slice(&(sum + u16::from(carry)).to_be_bytes());
    Some(packet.into())
}
