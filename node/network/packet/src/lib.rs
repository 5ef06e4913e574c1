//! An IP packet with the virtio header of a TUN device, which says what work the kernel has left undone.
//!
//! A kernel hands up to 64 KiB of one TCP or UDP flow to a device as one packet, with an unfinished checksum. Another kernel takes
//! that packet as it is, so a tunnel need neither segment it nor sum its bytes. The header is `struct virtio_net_hdr`, little-endian.
//!
//! Invariant: a [`Packet`]'s header can have a kernel do only two things: finish the TCP or UDP checksum in its own field, and cut the
//! payload into a bounded number of segments. Any other position would let a peer change a packet after the firewall has passed it.
//!
//! Non-goal: checking the IP packet itself.

#[cfg(target_endian = "big")]
compile_error!("a TUN device's virtio header has the host's byte order, and sites exchange it in little-endian");

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::hash::Hash;
use std::ops::Deref;

use bytes::Bytes;
use tun_rs::{
    VIRTIO_NET_HDR_GSO_TCPV4, VIRTIO_NET_HDR_GSO_TCPV6, VIRTIO_NET_HDR_GSO_UDP_L4, VIRTIO_NET_HDR_LEN, VirtioNetHdr,
    checksum, gso_split,
};

/// The bytes of the virtio header.
pub const HEADER_BYTES: usize = VIRTIO_NET_HDR_LEN;

/// The longest IP packet (RFC 791, section 3.1).
pub const IP_BYTES_MAX: usize = 65_535;

/// The virtio header's flag for an unfinished checksum, and its type for a packet that needs no segmentation.
const NEEDS_CSUM: u8 = 1;
const GSO_NONE: u8 = 0;

/// The most TCP segments in a packet: 64 KiB at the default segment size of 536 bytes.
const TCP_SEGMENTS_MAX: usize = 128;
/// The most UDP datagrams in a packet that every kernel takes.
const UDP_SEGMENTS_MAX: usize = 64;

const TCP: u8 = 6;
const UDP: u8 = 17;

/// An IP packet behind its virtio header. It dereferences to the IP packet. Clones share the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet(Bytes);

impl Packet {
    /// Checks a virtio header against the IP packet behind it. Returns `None` unless the header is allowed.
    #[must_use]
    pub fn parse(with_header: Bytes) -> Option<Self> {
        let fits = (HEADER_BYTES..=HEADER_BYTES + IP_BYTES_MAX).contains(&with_header.len());
        fits.then_some(Self(with_header)).filter(|packet| packet.is_plain() || packet.has_allowed_offload().is_some())
    }

    /// Adds what was read from this host's TUN device to `packets`. An offload that peers would refuse, such as that of a tunnel
    /// inside the packet, is done here.
    pub fn read(with_header: &[u8], packets: &mut VecDeque<Self>) {
        let bytes = Bytes::copy_from_slice(with_header);
        match Self::parse(bytes.clone()) {
            Some(packet) => packets.push_back(packet),
            None if bytes.len() >= HEADER_BYTES => packets.extend(Self(bytes).segments()),
            None => {}
        }
    }

    /// The virtio header and the IP packet, as a TUN device takes them.
    #[must_use]
    pub fn with_header(&self) -> &[u8] {
        &self.0
    }

    /// A copy that does not keep alive the larger buffer which this packet may be a part of.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Whether it holds several UDP datagrams, which a TUN device takes only from Linux 6.2.
    #[must_use]
    pub fn is_udp_batch(&self) -> bool {
        self.header().gso_type == VIRTIO_NET_HDR_GSO_UDP_L4
    }

    /// What the packets of one direction of a connection share: addresses, protocol and ports. Fragments have only addresses.
    #[must_use]
    pub fn flow(&self) -> impl Hash {
        let addresses = self.get(if self.is_ipv6() { 8..40 } else { 12..20 });
        (addresses, self.transport().map(|(protocol, start)| (protocol, self.get(start..start + 4))))
    }

    /// The plain packets that a kernel would put on a wire, with their checksums.
    #[must_use]
    pub fn segments(&self) -> Vec<Self> {
        let header = self.header();
        if self.is_plain() {
            vec![self.clone()]
        } else if header.gso_type == GSO_NONE {
            self.with_checksum(header).into_iter().collect()
        } else {
            self.split(header).unwrap_or_default()
        }
    }

    fn is_plain(&self) -> bool {
        self.0.starts_with(&[0; HEADER_BYTES])
    }

    fn is_ipv6(&self) -> bool {
        self.first().is_some_and(|first| first >> 4 == 6)
    }

    fn header(&self) -> VirtioNetHdr {
        VirtioNetHdr::decode(&self.0).expect("every packet has a header")
    }

    /// The protocol and offset of a TCP or UDP header that directly follows the IP header. A fragment has none.
    fn transport(&self) -> Option<(u8, usize)> {
        let &[first, _, _, _, _, _, seventh, eighth, _, protocol] = self.first_chunk::<10>()?;
        let (protocol, start) = match first >> 4 {
            4 if (seventh & 0x3f, eighth) == (0, 0) => (protocol, usize::from(first & 0xf) * 4),
            6 => (seventh, 40),
            _ => return None,
        };
        (start >= 20 && [TCP, UDP].contains(&protocol)).then_some((protocol, start))
    }

    /// The offset of the payload behind the TCP or UDP header at `start`.
    fn payload_offset(&self, protocol: u8, start: usize) -> Option<usize> {
        let length = match protocol {
            TCP => Some(usize::from(*self.get(start + 12)? >> 4) * 4).filter(|length| *length >= 20)?,
            _ => 8,
        };
        Some(start + length).filter(|payload| *payload <= self.len())
    }

    fn has_allowed_offload(&self) -> Option<()> {
        let (header, (protocol, start)) = (self.header(), self.transport()?);
        let payload = self.len() - self.payload_offset(protocol, start)?;
        let (field, gso_type, segments_max) = match (protocol, self.is_ipv6()) {
            (TCP, false) => (16, VIRTIO_NET_HDR_GSO_TCPV4, TCP_SEGMENTS_MAX),
            (TCP, true) => (16, VIRTIO_NET_HDR_GSO_TCPV6, TCP_SEGMENTS_MAX),
            _ => (6, VIRTIO_NET_HDR_GSO_UDP_L4, UDP_SEGMENTS_MAX),
        };
        let sums = (header.flags, usize::from(header.csum_start), header.csum_offset) == (NEEDS_CSUM, start, field);
        let is_single = (header.gso_type, header.gso_size) == (GSO_NONE, 0);
        let splits =
            header.gso_type == gso_type && (1..=usize::from(header.gso_size) * segments_max).contains(&payload);
        (sums && (is_single || splits) && usize::from(header.hdr_len) <= self.len()).then_some(())
    }

    fn with_checksum(&self, header: VirtioNetHdr) -> Option<Self> {
        let mut bytes = [&[0; HEADER_BYTES][..], &self[..]].concat();
        if header.flags & NEEDS_CSUM != 0 {
            let (summed, field) = (bytes.get_mut(HEADER_BYTES + usize::from(header.csum_start)..)?, header.csum_offset);
            // The field has the sum of the pseudo-header. UDP takes zero for no checksum (RFC 768).
            let sum = Some(!checksum(summed, 0)).filter(|sum| *sum != 0).unwrap_or(u16::MAX);
            *summed.get_mut(usize::from(field)..)?.first_chunk_mut::<2>()? = sum.to_be_bytes();
        }
        Some(Self(bytes.into()))
    }

    fn split(&self, header: VirtioNetHdr) -> Option<Vec<Self>> {
        // The kernel's `hdr_len` is only a hint, and may include payload.
        let headers = self.payload_offset(if self.is_udp_batch() { UDP } else { TCP }, header.csum_start.into())?;
        let header = VirtioNetHdr { hdr_len: u16::try_from(headers).ok()?, ..header };
        let (payload, size) = (self.len() - headers, usize::from(header.gso_size).max(1));
        let mut segments = vec![vec![0; HEADER_BYTES + headers + size.min(payload)]; payload.div_ceil(size)];
        let mut lengths = vec![0; segments.len()];
        gso_split(&mut self.to_vec(), header, &mut segments, &mut lengths, HEADER_BYTES, self.is_ipv6()).ok()?;
        let cut = |(segment, length): (Vec<u8>, usize)| Self(Bytes::from(segment).slice(..HEADER_BYTES + length));
        Some(segments.into_iter().zip(lengths).map(cut).collect())
    }
}

impl Deref for Packet {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }
}

/// A plain IP packet, with nothing left to do.
impl From<&[u8]> for Packet {
    fn from(packet: &[u8]) -> Self {
        Self([&[0; HEADER_BYTES][..], packet].concat().into())
    }
}

impl From<Vec<u8>> for Packet {
    fn from(packet: Vec<u8>) -> Self {
        Self::from(&packet[..])
    }
}
