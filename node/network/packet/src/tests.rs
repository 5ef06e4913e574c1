use std::hash::{BuildHasher, RandomState};

use proptest::prelude::*;

use super::testing::{SEGMENT, tcp};
use super::*;

fn changed(packet: &Packet, changes: &[(usize, u8)]) -> Vec<u8> {
    let mut bytes = packet.with_header().to_vec();
    for (at, value) in changes {
        bytes[*at] = *value;
    }
    bytes
}

fn has_valid_checksums(segment: &Packet) -> bool {
    let pseudo_header = checksum(&segment[12..20], u64::from(TCP) + segment.len() as u64 - 20);
    [checksum(&segment[..20], 0), checksum(&segment[20..], pseudo_header.into())] == [u16::MAX; 2]
}

#[test]
fn segments_have_the_payload_in_order_and_valid_checksums() {
    for length in [0, 1, 999, 1000, 1001, 65_495] {
        let payload: Vec<u8> = (0..251).cycle().take(length).collect();
        let segments = tcp(7, &payload).segments();
        assert_eq!(segments.len(), length.div_ceil(SEGMENT.into()).max(1));
        assert!(segments.iter().all(|segment| segment.is_plain() && has_valid_checksums(segment)), "{length}");
        assert_eq!(segments.iter().flat_map(|segment| segment[40..].to_vec()).collect::<Vec<u8>>(), payload);
    }
}

#[test]
fn a_header_that_does_not_fit_its_packet_is_refused() {
    let packet = tcp(7, &[1; 5000]);
    let wrong: [(&str, &[(usize, u8)]); 12] = [
        ("segments without a checksum", &[(0, 0)]),
        ("an unknown flag", &[(0, 5)]),
        ("IPv6's type", &[(1, VIRTIO_NET_HDR_GSO_TCPV6)]),
        ("UDP's type", &[(1, VIRTIO_NET_HDR_GSO_UDP_L4)]),
        ("headers beyond the end", &[(3, 0xff)]),
        ("empty segments", &[(4, 0), (5, 0)]),
        ("too many segments", &[(4, 1), (5, 0)]),
        ("a checksum over the address", &[(6, 0)]),
        ("a checksum over the port", &[(8, 2)]),
        ("a fragment", &[(HEADER_BYTES + 6, 0x20)]),
        ("ICMP", &[(HEADER_BYTES + 9, 1)]),
        ("a short TCP header", &[(HEADER_BYTES + 32, 0x40)]),
    ];
    for (name, changes) in wrong {
        assert!(Packet::parse(changed(&packet, changes).into()).is_none(), "{name}");
    }
    for length in [0, HEADER_BYTES - 1, HEADER_BYTES + IP_BYTES_MAX + 1] {
        assert!(Packet::parse(vec![0; length].into()).is_none(), "{length}");
    }
}

#[test]
fn an_offload_that_peers_would_refuse_is_done_before_it_leaves() {
    let mut packets = VecDeque::new();
    Packet::read(&changed(&tcp(7, &[1; 5000]), &[(4, 10), (5, 0)]), &mut packets);
    assert_eq!(packets.len(), 500);
    assert!(packets.iter().all(|segment| segment.is_plain() && has_valid_checksums(segment)));
}

#[test]
fn a_flow_is_told_by_its_ports_and_all_fragments_share_one() {
    let hasher = RandomState::new();
    let flow = |packet: Packet| hasher.hash_one(packet.flow());
    assert_eq!(flow(tcp(7, &[])), flow(tcp(7, &[1; 5000])));
    assert_ne!(flow(tcp(7, &[])), flow(tcp(8, &[])));
    let fragment = |port, at| Packet::from(&changed(&tcp(port, &[]), &[(HEADER_BYTES + at, 0x20)])[HEADER_BYTES..]);
    assert_eq!(flow(fragment(7, 6)), flow(fragment(8, 7)));
}

proptest! {
    /// Whoever sends a packet is a member, and may still be malicious.
    #[test]
    fn any_accepted_packet_has_a_bounded_number_of_segments(
        changes in proptest::collection::vec((0..HEADER_BYTES + 40, any::<u8>()), 0..4),
        length in 0_usize..4000,
    ) {
        let mut bytes = changed(&tcp(7, &[1; 3000]), &changes);
        bytes.truncate(length);
        Packet::read(&bytes, &mut VecDeque::new());
        if let Some(packet) = Packet::parse(bytes.into()) {
            prop_assert!(packet.segments().len() <= TCP_SEGMENTS_MAX);
        }
    }
}
