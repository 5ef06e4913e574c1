//! Rules 5: the first site of a drained container.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::handoff::yield_::Yield;
use godwit_protocol::operator::Home;
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::offer::{Offer, OfferReason};
use godwit_protocol::record::register::Retire;
use godwit_protocol::returns::WantedBack;
use godwit_protocol::{Hash, Message, Millis, SiteId};

use crate::testing::{Mesh, bid, container, done, offer, register, site};

/// Moves container `n` from a site that wants its containers back. Returns its first site afterwards.
pub(super) fn moves(mesh: &mut Mesh, n: u8, (from, to): (u8, u8), why: OfferReason) -> Option<SiteId> {
    let epoch = mesh.state.container(&container(n)).expect("it is live").epoch;
    let offered = Message::Offer(Offer { why, ..offer(n, epoch.0, &[]) });
    let offer = mesh.say(from, offered.with_attributes(Attributes::default().with(&WantedBack)));
    mesh.say(to, bid(offer, 0));
    mesh.commit_due();
    let (freeze_ms, collect_ms) = (Millis(1), Millis(1));
    let yielded = Yield { offer, attempt: 1, target: site(to), epoch, root: Hash::ZERO, freeze_ms, collect_ms };
    mesh.say(to, mesh.receipt_of(from, offer, 1, yielded));
    mesh.say(to, done(offer));
    mesh.state.first_site(&container(n))
}

/// A mesh in which a drain has moved container 1 from site 4 to site 1.
fn drained(rules: u16) -> Mesh {
    let mut mesh = Mesh::founded_at(rules);
    let home = Home { site: site(4), mandate: None, tenant: None };
    mesh.say(4, Message::Register(register(1)).with_attributes(Attributes::default().with(&home)));
    moves(&mut mesh, 1, (4, 1), OfferReason::Drain);
    mesh
}

#[test]
fn a_second_drain_keeps_the_first_site_until_the_container_is_there() {
    let mut mesh = drained(5);
    assert_eq!(moves(&mut mesh, 1, (1, 2), OfferReason::Drain), Some(site(4)));
    assert_eq!([1, 2].map(|n| mesh.state.due_returns(&site(n), mesh.now).len()), [0, 1]);
    assert_eq!(moves(&mut mesh, 1, (2, 4), OfferReason::Drain), None);
    assert_eq!(mesh.state.extensions.first_sites.len(), 0);
}

#[test]
fn another_move_or_a_removal_forgets_the_first_site_and_rules_4_keep_none() {
    for why in [OfferReason::Manual { prefer: None }, OfferReason::Unreliable] {
        assert_eq!(moves(&mut drained(5), 1, (1, 2), why), None);
    }
    let mut removed = drained(5);
    removed.say(1, Message::Retire(Retire { container: container(1) }));
    assert_eq!([removed, drained(4)].map(|mesh| mesh.state.extensions.first_sites.len()), [0, 0]);
}

#[test]
fn a_first_site_follows_its_new_key_and_ends_with_its_membership() {
    let mut mesh = drained(5);
    for (change, first) in [(mesh.rotation(4, 9), Some(site(9))), (Change::Remove(site(9)), None)] {
        mesh.say(0, mesh.membership(mesh.state.membership_epoch(), change, &[0, 1, 2]));
        assert_eq!(mesh.state.first_site(&container(1)), first);
    }
}
