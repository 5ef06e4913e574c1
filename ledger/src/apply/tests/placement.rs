//! Awards under the placement policies, and track records.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::parameters::Setting;
use godwit_protocol::policy::Policy;
use godwit_protocol::policy::facts::{Quote, SiteClass};
use godwit_protocol::policy::score::total;
use godwit_protocol::policy::track_record::HALF_LIFE;
use godwit_protocol::record::abort::Then;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::offer::{Offer, OfferReason};
use godwit_protocol::{Event, Message, Millis, OfferId, SiteId};

use super::refuses;
use crate::refusal::Refusal;
use crate::testing::{Mesh, abort, bid, decline, done, offer, register, site};

const NEAR: Quote = Quote { latency_us: 1_000, ..Quote::MISSING };

fn set(mesh: &mut Mesh, key: &str, value: &str) {
    let setting = Setting { key: Text::clipped(key), value: Some(Text::clipped(value)) };
    mesh.say(0, mesh.amendment(MeshChange::Parameters(List::first([setting])), &[0, 1, 2]));
}

/// The events of the block that closes an auction in which sites 1 to 3 bid these loads and quotes.
fn auction(mesh: &mut Mesh, bids: [(u16, Quote); 3]) -> Vec<Event> {
    let offer = mesh.offered(1);
    let sign =
        |(by, (load, quote))| mesh.sign(by, bid(offer, load).with_attributes(Attributes::default().with(&quote)));
    let records = (1..).zip(bids).map(sign).collect();
    mesh.commit(records)
}

fn ranking(events: &[Event]) -> Vec<SiteId> {
    let Some(Event::Awarded { award, .. }) = events.last() else { panic!("no award in {events:?}") };
    award.ranking.iter().map(|ranked| ranked.site).collect()
}

fn discounts(mesh: &Mesh) -> [u16; 3] {
    [1, 2, 3].map(|n| mesh.state.discount(&site(n), mesh.now).0)
}

#[test]
fn the_policy_in_force_ranks_the_bids_by_their_quotes() {
    let bids =
        [(100, Quote { latency_us: 40_000, ..NEAR }), (300, NEAR), (0, Quote { class: SiteClass::Cloud, ..NEAR })];
    for (key, value, expected) in [
        ("policy", "weighted", [2, 1, 3]),
        ("weight.latency", "0", [1, 2, 3]),
        ("policy", "balance", [1, 2, 3]),
        ("policy", "eco", [2, 1, 3]),
        ("policy", "classic", [3, 1, 2]),
    ] {
        let mut mesh = Mesh::founded_at(2);
        set(&mut mesh, key, value);
        let events = auction(&mut mesh, bids);
        assert_eq!(ranking(&events), expected.map(site), "{key}={value}");
        assert_eq!(events.iter().any(|event| matches!(event, Event::Scored { .. })), value != "classic");
    }
}

#[test]
fn the_terms_before_an_award_add_up_to_its_scores() {
    let events = auction(&mut Mesh::founded_at(2), [(100, NEAR), (200, NEAR), (300, Quote::MISSING)]);
    let [.., Event::Scored { policy, cards, .. }, Event::Awarded { award, .. }] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(*policy, Policy::Weighted);
    assert!(
        cards.iter().map(|card| (card.site, total(&card.terms))).eq(award.ranking.iter().map(|it| (it.site, it.score)))
    );
}

#[test]
fn a_winner_that_does_not_deliver_loses_the_next_close_auction_until_its_discount_has_decayed() {
    let mut mesh = Mesh::founded_at(2);
    let first = mesh.awarded(1);
    mesh.say(0, abort(first, 1, Then::Next));
    mesh.say(2, decline(first, 2));
    assert_eq!(discounts(&mesh), [250, 0, 0], "a runner-up reserved nothing");
    let winner = |mesh: &Mesh, offer: OfferId| mesh.state.offer(&offer).and_then(|auction| auction.winner());
    let second = mesh.awarded(2);
    assert_eq!(winner(&mesh, second), Some(site(2)));
    mesh.now = mesh.now.after(Millis(2 * HALF_LIFE.0));
    let third = mesh.awarded(3);
    assert_eq!(winner(&mesh, third), Some(site(1)));
}

#[test]
fn a_handoff_that_belies_its_bid_counts_whatever_its_winner_reports() {
    let after = |rules, delay, switch_ms| {
        let mut mesh = Mesh::founded_at(rules);
        let offer = mesh.received(1);
        mesh.now = mesh.now.after(Millis(delay));
        let Message::Done(mut report) = done(offer) else { unreachable!() };
        report.spans.switch_ms = Millis(switch_ms);
        mesh.say(1, Message::Done(report));
        discounts(&mesh)[0]
    };
    assert_eq!(after(2, 0, 300), 0);
    assert_eq!(after(2, 0, 3_000), 112);
    assert!(after(2, 60_000, 0) > 90, "block times show the delay");
    assert_eq!(after(1, 60_000, 3_000), 0, "rules 1 keep no track record");
}

#[test]
fn a_track_record_follows_a_new_key_and_ends_with_the_membership() {
    let mut mesh = Mesh::founded_at(2);
    let offer = mesh.received(1);
    mesh.say(1, abort(offer, 1, Then::End));
    mesh.say(0, mesh.membership(0, mesh.rotation(1, 9), &[0, 1, 2]));
    assert_eq!((discounts(&mesh)[0], mesh.state.discount(&site(9), mesh.now).0), (0, 250));
    mesh.signers = vec![0, 2, 3];
    mesh.say(0, mesh.membership(1, Change::Remove(site(9)), &[0, 2, 3]));
    assert_eq!(mesh.state.discount(&site(9), mesh.now).0, 0);
}

#[test]
fn an_elective_offer_needs_rules_2() {
    let mut mesh = Mesh::founded_at(1);
    mesh.say(0, Message::Register(register(1)));
    let message = Message::Offer(Offer { why: OfferReason::Return, ..offer(1, 1, &[1, 2, 3]) });
    refuses(&mut mesh, vec![(0, message, Refusal::NeedsRules { needed: 2, rules: 1 })]);
}
