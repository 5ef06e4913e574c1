//! Sample packets, for tests.

use super::{NEEDS_CSUM, Packet, TCP, VIRTIO_NET_HDR_GSO_TCPV4, checksum};

/// The payload of each segment of [`tcp`].
pub const SEGMENT: u16 = 1000;

/// An offloaded TCP packet from this port of 10.50.0.2 to port 80 of 10.50.0.3.
///
/// # Panics
/// If the payload does not fit into an IP packet.
#[must_use]
pub fn tcp(port: u16, payload: &[u8]) -> Packet {
    let length = u16::try_from(40 + payload.len()).expect("it fits");
    let (gso_type, size) =
        if payload.len() > usize::from(SEGMENT) { (VIRTIO_NET_HDR_GSO_TCPV4, SEGMENT) } else { (0, 0) };
    let mut bytes = vec![NEEDS_CSUM, gso_type];
    bytes.extend([40, size, 20, 16].into_iter().flat_map(u16::to_le_bytes));
    let mut ip = [0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, TCP, 0, 0, 10, 50, 0, 2, 10, 50, 0, 3];
    ip[2..4].copy_from_slice(&length.to_be_bytes());
    let sum = !checksum(&ip, 0);
    ip[10..12].copy_from_slice(&sum.to_be_bytes());
    let pseudo_header = checksum(&ip[12..], u64::from(TCP) + u64::from(length - 20));
    bytes.extend(ip);
    bytes.extend([port, 80, 0, 0, 0, 0, 0x5010, 1000, pseudo_header, 0].into_iter().flat_map(u16::to_be_bytes));
    bytes.extend(payload);
    Packet::parse(bytes.into()).expect("as a kernel makes it")
}
