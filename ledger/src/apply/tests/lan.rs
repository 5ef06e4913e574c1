//! Rules 5: LAN addresses.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::Exclusion::{LanAddressTaken, OtherLan};
use godwit_protocol::lan::{LAN_RULES, LanAddress, label};
use godwit_protocol::record::register::Retire;
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::{Address, Message};

use crate::refusal::Refusal::{Excluded, NotRevisable};
use crate::testing::{Mesh, bid, container, offer, register, site};

const ADDRESS: Address = Address(std::net::Ipv4Addr::new(192, 168, 1, 50));

fn registration(n: u8, lan: &str) -> Message {
    let address = LanAddress { lan: Text::clipped(lan), address: ADDRESS };
    Message::Register(register(n)).with_attributes(Attributes::default().with(&address))
}

/// Sites 0 and 1 are on the LAN `shop`, where container 1 has the address. Site 2 is on the LAN `depot`.
fn two_lans(rules: u16) -> Mesh {
    let mut mesh = Mesh::founded_at(rules);
    for (of, lan) in [(0, "shop"), (1, "shop"), (2, "depot")] {
        let labels = List::first([label(&Text::clipped(lan))]);
        mesh.say(of, TrustChange::Declare(Declaration { labels, ..Declaration::default() }).into());
    }
    mesh.say(0, registration(1, "shop"));
    mesh
}

#[test]
fn an_address_is_unique_on_its_lan_until_its_container_is_removed() {
    let mut mesh = two_lans(LAN_RULES);
    assert_eq!(mesh.refusal(1, registration(2, "shop")), Excluded(LanAddressTaken(ADDRESS)));
    assert_eq!(mesh.refusal(1, registration(2, "depot")), Excluded(OtherLan(ADDRESS)));
    mesh.say(2, registration(2, "depot"));
    mesh.say(0, Message::Retire(Retire { container: container(1) }));
    mesh.say(1, registration(3, "shop"));
}

#[test]
fn only_a_site_on_the_lan_may_bid_and_no_revision_lifts_that() {
    let mut mesh = two_lans(LAN_RULES);
    let mut revision = mesh.state.next_revision(&container(1), mesh.now).unwrap();
    assert_eq!(mesh.state.check_revision(&revision), Ok(()));
    revision.attributes = Attributes::default();
    assert_eq!(mesh.state.check_revision(&revision), Err(NotRevisable("LAN address")));
    let id = mesh.say(0, Message::Offer(offer(1, 1, &[])));
    assert_eq!(mesh.refusal(2, bid(id, 0)), Excluded(OtherLan(ADDRESS)));
    mesh.say(1, bid(id, 0));
}

#[test]
fn earlier_rules_ignore_the_attribute() {
    let mut mesh = two_lans(LAN_RULES - 1);
    mesh.say(2, registration(2, "shop"));
    assert!(mesh.state.allows(&container(1), &site(2)));
}
