//! Offers ahead of time.

use godwit_protocol::record::offer::{Offer, OfferReason};
use godwit_protocol::report::Report;
use godwit_protocol::{Event, Message, Millis, Signed};

use super::refuses;
use crate::refusal::Refusal;
use crate::testing::{Mesh, bid, done, offer, ready, register, site};

fn registered(rules: u16) -> Mesh {
    let mut mesh = Mesh::founded_at(rules);
    mesh.say(0, Message::Register(register(1)));
    mesh
}

fn approaching(report: &Signed<Report>, to: u8) -> Message {
    let why = OfferReason::Approaching { report: report.clone(), site: site(to) };
    Message::Offer(Offer { why, ..offer(1, 1, &[1, 2, 3]) })
}

#[test]
fn an_offer_ahead_of_time_needs_rules_2_an_eligible_site_and_a_valid_report() {
    let mut mesh = registered(1);
    let early = approaching(&mesh.report(0, mesh.now, &[(1, -70)]), 1);
    refuses(&mut mesh, vec![(0, early, Refusal::NeedsRules { needed: 2, rules: 1 })]);

    let mut mesh = registered(2);
    let (made, report) = (mesh.now, mesh.report(0, mesh.now, &[(1, -70)]));
    let (stranger, mut forged) = (mesh.report(2, made, &[(1, -70)]), report.clone());
    forged.body.sequence += 1;
    let cases = vec![
        (0, approaching(&report, 0), Refusal::NamedSource),
        (0, approaching(&report, 5), Refusal::NamedNotEligible(site(5))),
        (0, approaching(&stranger, 1), Refusal::NotItsClient(stranger.author)),
        (0, approaching(&forged, 1), Refusal::ReportForged),
    ];
    refuses(&mut mesh, cases);
    mesh.now = made.after(Millis(31_000));
    assert!(matches!(mesh.refusal(0, approaching(&report, 1)), Refusal::ReportStale { .. }));
}

#[test]
fn the_predicted_site_wins_and_renews_its_ready_until_the_receipt() {
    let mut mesh = registered(2);
    let report = mesh.report(0, mesh.now, &[(2, i16::MAX), (3, -60)]);
    let offer = mesh.say(0, approaching(&report, 1));
    for (by, load) in [(1, 900), (2, 0), (3, 0)] {
        mesh.say(by, bid(offer, load));
    }
    let award = mesh.state.offer(&offer).and_then(|auction| auction.award.clone()).expect("an award");
    assert_eq!([1, 2, 3].map(|attempt| award.winner(attempt)), [1, 2, 3].map(|n| Some(site(n))));
    for _ in 0..3 {
        let record = mesh.sign(1, ready(offer, 1));
        assert_eq!(mesh.commit(vec![record]), [Event::Readied { offer, attempt: 1 }]);
    }
    refuses(&mut mesh, vec![(2, ready(offer, 1), Refusal::NotTheWinner)]);
    mesh.say(1, mesh.receipt(offer, 1, 1));
    refuses(&mut mesh, vec![(1, ready(offer, 1), Refusal::AlreadyReceived)]);
    mesh.say(1, done(offer));

    let usual = mesh.awarded(2);
    mesh.say(1, ready(usual, 1));
    refuses(&mut mesh, vec![(1, ready(usual, 1), Refusal::AlreadyReady)]);
}
