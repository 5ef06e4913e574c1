use godwit_dataplane::tunnel::Packet;
use proptest::prelude::*;

use super::return_paths::CONNECTIONS_MAX;
use super::*;
use crate::tests::RANGE;

const ME: SiteId = SiteId([1; 32]);
const OTHER: SiteId = SiteId([2; 32]);
const GATEWAY: SiteId = SiteId([3; 32]);

/// The addresses of a local container, a container at another site, and a client outside the mesh.
const HERE: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 2);
const THERE: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 3);
const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);

fn places() -> Places {
    let mut places = Places::new(ME, RANGE);
    places.container_at(HERE, ME);
    places.container_at(THERE, OTHER);
    places
}

fn packet(from: Ipv4Addr, to: Ipv4Addr, ports: [u16; 2]) -> Vec<u8> {
    let mut packet = vec![0; 40];
    packet[0] = 0x45;
    packet[3] = 40;
    packet[9] = TCP;
    packet[12..16].copy_from_slice(&from.octets());
    packet[16..20].copy_from_slice(&to.octets());
    packet[20..22].copy_from_slice(&ports[0].to_be_bytes());
    packet[22..24].copy_from_slice(&ports[1].to_be_bytes());
    packet
}

fn admitted(places: &mut Places, packet: &[u8], site: SiteId) -> bool {
    places.admit(Header::of(packet).expect("a packet"), site)
}

#[test]
fn a_packet_for_a_container_goes_to_its_site_and_follows_it() {
    let mut places = places();
    let sent = packet(CLIENT, THERE, [5, 80]);
    assert_eq!(places.onward(&sent), Onward::To(OTHER));
    places.container_at(THERE, GATEWAY);
    assert_eq!(places.onward(&sent), Onward::To(GATEWAY));
    places.container_at(THERE, ME);
    assert_eq!(places.onward(&sent), Onward::Nowhere);
}

#[test]
fn packets_that_come_ahead_of_a_container_wait_for_it_and_never_go_back() {
    let (mut places, ahead) = (places(), Packet::from(packet(CLIENT, THERE, [1, 2])));
    let header = Header::of(&ahead).unwrap();
    for arrives in [false, true] {
        assert!(places.take_ahead(header, OTHER, &ahead), "a late one of an earlier attempt");
        places.begin_attempt(THERE, OTHER, ME);
        assert!(places.take_ahead(header, OTHER, &ahead) && !places.take_ahead(header, GATEWAY, &ahead));
        places.container_at(THERE, if arrives { ME } else { OTHER });
        assert_eq!(places.end_attempt(THERE).len(), usize::from(arrives));
    }
    assert!(!places.take_ahead(header, OTHER, &ahead));
}

#[test]
fn the_winner_of_an_early_attempt_may_send_as_the_container_until_that_fails() {
    let (mut places, header) = (places(), Header::of(&packet(THERE, HERE, [1, 2])).unwrap());
    places.begin_attempt(THERE, OTHER, GATEWAY);
    assert!(places.may_send(header, GATEWAY));
    places.end_attempt(THERE);
    assert!(!places.may_send(header, GATEWAY));
}

#[test]
fn who_speaks_first_after_a_move_asks_the_site_that_it_came_from() {
    let mut places = Places { routed: vec![IpAddr::V4(CLIENT).into()], ..places() };
    let reply = packet(THERE, CLIENT, [80, 5]);
    assert_eq!(places.onward(&packet(HERE, CLIENT, [80, 5])), Onward::Ask(None, CLIENT.into()), "it was always here");
    places.container_at(THERE, ME);
    assert_eq!(places.onward(&reply), Onward::Ask(Some(OTHER), CLIENT.into()));
    // After the container has moved on, this site still passes its replies to the site that it came from.
    places.container_at(THERE, GATEWAY);
    assert_eq!(places.onward(&reply), Onward::To(OTHER));
}

#[test]
fn a_reply_to_a_client_outside_the_routed_networks_never_leaves_the_tunnel() {
    let mut places = places();
    assert_eq!(places.onward(&packet(HERE, CLIENT, [80, 5])), Onward::Nowhere);
    places.container_at(THERE, ME);
    assert_eq!(places.onward(&packet(THERE, CLIENT, [80, 5])), Onward::To(OTHER));
}

#[test]
fn a_reply_goes_back_through_the_site_that_its_connection_came_through() {
    let mut places = places();
    let reply = packet(HERE, CLIENT, [80, 5]);
    assert!(admitted(&mut places, &packet(CLIENT, HERE, [5, 80]), GATEWAY));
    assert!(admitted(&mut places, &packet(CLIENT, HERE, [6, 80]), OTHER));
    assert_eq!(places.onward(&reply), Onward::To(GATEWAY));
    assert_eq!(places.onward(&packet(HERE, CLIENT, [80, 6])), Onward::To(OTHER));
    let mut fragment = packet(HERE, CLIENT, [7, 7]);
    fragment[7] = 185;
    assert_eq!(places.onward(&fragment), Onward::To(OTHER), "as the last one to speak");
    let mut first = reply;
    first[6] = 0x20;
    assert_eq!([first, fragment].map(|part| places.onward(&part)), [Onward::To(GATEWAY); 2], "as its first fragment");
}

#[test]
fn connections_outlive_a_change_of_the_key_of_the_site_that_they_go_through() {
    let mut places = places();
    places.container_at(THERE, ME);
    assert!(admitted(&mut places, &packet(CLIENT, HERE, [5, 80]), OTHER));
    places.renamed(OTHER, GATEWAY);
    assert_eq!(places.onward(&packet(HERE, CLIENT, [80, 5])), Onward::To(GATEWAY));
    let first = places.onward(&packet(THERE, CLIENT, [80, 6]));
    assert_eq!(first, Onward::To(GATEWAY), "it came from there");
}

#[test]
fn a_container_is_known_by_its_ipv6_address_too() {
    let mut places = places();
    let six = |from: Ipv6Addr, to: Ipv6Addr| {
        let mut packet = vec![0; 60];
        (packet[0], packet[5], packet[6]) = (0x60, 20, TCP);
        packet[8..24].copy_from_slice(&from.octets());
        packet[24..40].copy_from_slice(&to.octets());
        packet
    };
    let client = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 9);
    assert_eq!(places.onward(&six(client, RANGE.to_ipv6(THERE))), Onward::To(OTHER));
    assert!(admitted(&mut places, &six(client, RANGE.to_ipv6(HERE)), GATEWAY));
    assert_eq!(places.onward(&six(RANGE.to_ipv6(HERE), client)), Onward::To(GATEWAY));
    assert!(!admitted(&mut places, &six(client, client), GATEWAY));
}

#[test]
fn errors_and_fragments_over_ipv6_return_through_the_site_of_their_flow() {
    let (mut places, client, here) = (places(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 9), RANGE.to_ipv6(HERE));
    let six = |[from, to]: [Ipv6Addr; 2], protocol: u8, payload: &[u8]| {
        let head = [0x60, 0, 0, 0, 0, u8::try_from(payload.len()).unwrap(), protocol, 64];
        [&head[..], &from.octets(), &to.octets(), payload].concat()
    };
    let request = six([client, here], UDP, &[0, 5, 0, 80, 0, 8, 0, 0]);
    assert!(admitted(&mut places, &request, GATEWAY));
    assert!(admitted(&mut places, &six([client, here], UDP, &[0, 6, 0, 80, 0, 8, 0, 0]), OTHER));
    let replies = [
        (ICMPV6, [&[1, 4, 0, 0, 0, 0, 0, 0][..], &request].concat()),
        (FRAGMENT, vec![UDP, 0, 0, 1, 0, 0, 0, 7, 0, 80, 0, 5, 0, 16, 0, 0]),
        (FRAGMENT, vec![UDP, 0, 0, 8, 0, 0, 0, 7, 9, 9, 9, 9, 9, 9, 9, 9]),
        (FRAGMENT, vec![UDP, 0, 0, 16, 0, 0, 0, 7, 9]),
    ];
    for (protocol, payload) in replies {
        assert_eq!(places.onward(&six([here, client], protocol, &payload)), Onward::To(GATEWAY), "{payload:?}");
    }
}

#[test]
fn what_is_neither_for_a_container_nor_from_one_is_not_admitted() {
    let mut places = places();
    let stranger = Ipv4Addr::new(198, 51, 100, 1);
    assert!(!admitted(&mut places, &packet(CLIENT, stranger, [5, 22]), OTHER));
    assert!(admitted(&mut places, &packet(THERE, CLIENT, [80, 5]), OTHER), "a reply to somebody here");
    assert!(admitted(&mut places, &packet(THERE, HERE, [5, 80]), OTHER));
    assert_eq!(places.return_paths.entries(), 0, "containers are found by their own addresses");
}

#[test]
fn no_other_site_reaches_the_services_of_this_one() {
    let mut places = places();
    let (gateway, everybody) = (RANGE.gateway(), Ipv4Addr::new(10, 50, 255, 255));
    for to in [IpAddr::from(gateway), RANGE.to_ipv6(gateway).into(), everybody.into()] {
        for from in [IpAddr::from(THERE), RANGE.to_ipv6(THERE).into(), CLIENT.into()] {
            let header = Header { from, to, protocol: TCP, ports: [5, 22] };
            assert!(!places.admit(header, OTHER), "{header:?}");
        }
    }
}

#[test]
fn ways_back_are_bounded_and_the_oldest_are_forgotten() {
    let mut places = places();
    let from = |number: usize| Ipv4Addr::from_bits(0xc633_0000 + u32::try_from(number).expect("few"));
    for number in 0..4 * CONNECTIONS_MAX {
        assert!(admitted(&mut places, &packet(from(number), HERE, [5, 80]), OTHER));
        assert!(places.return_paths.entries() <= 2 * CONNECTIONS_MAX);
    }
    assert_eq!(places.onward(&packet(HERE, from(0), [80, 5])), Onward::Nowhere);
    assert_eq!(places.onward(&packet(HERE, from(4 * CONNECTIONS_MAX - 1), [80, 5])), Onward::To(OTHER));
}

proptest! {
    #[test]
    fn any_bytes_are_a_packet_or_none(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        if let Some(header) = Header::of(&bytes) {
            prop_assert_eq!(header.answer().answer(), header);
        }
    }
}
