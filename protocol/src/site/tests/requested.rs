//! An operator's migration to one site, and back to a site that has not cleaned up yet.

use super::mesh::{Mesh, edge};
use super::*;
use crate::record::abort::{Abort, Then};
use crate::record::offer::{PreferredOnly, SECOND_WINDOW};

fn award(sites: &[u8]) -> Award {
    Award { ranking: sites.iter().map(|n| Ranked { site: site(*n), score: 1 }).collect() }
}

fn migrate_to(n: u8) -> Input {
    Input::Operator(OperatorCommand::MigrateTo { container: id(1), target: site(n) })
}

fn does(effects: &[Effect], is_wanted: fn(&Action) -> bool) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::Do(task) if is_wanted(&task.action)))
}

fn ends_the_offer(effects: &[Effect]) -> bool {
    effects.len() == 1 && matches!(abort(effects), Some(Abort { then: Then::End, .. }))
}

/// This site's offer 7, which only site 2 may win.
fn offering_to_site_2() -> Bench {
    let mut bench = Bench::owning(4, &[1]).under(NEWEST_RULES);
    bench.loaded(1, &[1]);
    let effects = bench.on(migrate_to(2));
    let [Effect::Append(message)] = &effects[..] else { panic!("{effects:?}") };
    assert!(message.attributes().has::<PreferredOnly>());
    bench.sees(Event::OfferTagged { offer: offer_id(7), attributes: message.attributes().clone() });
    bench.opens(7, ME, offers(&effects)[0].clone());
    bench
}

#[test]
fn a_container_moves_to_the_named_site_or_not_at_all() {
    let mut mesh = Mesh::new(&[], &[edge(0), edge(0), edge(30), edge(0)]);
    mesh.deploy(0, 1).run(6);
    mesh.input(3, Input::Operator(OperatorCommand::Drain(true)));
    mesh.input(0, migrate_to(3));
    assert_eq!(mesh.run(2).targets(), [0_usize; 0]);
    mesh.input(0, migrate_to(2));
    assert_eq!(mesh.run(2).targets(), [2]);
}

#[test]
fn under_classic_an_offer_names_the_preferred_site_although_it_seems_full() {
    let mut bench = Bench::owning(6, &[1]);
    bench.loaded(1, &[1]);
    (1..=5).for_each(|n| bench.hears(n, if n == 5 { 10 } else { 1 }));
    let effects = bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: Some(site(5)) }));
    assert_eq!((offers(&effects)[0].named.len(), offers(&effects)[0].named[0]), (5, site(5)));
}

#[test]
fn an_operators_offer_after_one_without_bids_waits_longer_for_the_sites_that_it_names() {
    for (is_heard, expected) in [(true, SECOND_WINDOW), (false, config().window)] {
        let mut bench = Bench::owning(3, &[1]);
        bench.loaded(1, &[1]);
        (1..=2).filter(|_| is_heard).for_each(|n| bench.hears(n, 1));
        let first = offers(&bench.on(migrate_to(2)))[0].clone();
        bench.keeps(7, &first, EndReason::NoBids);
        assert_eq!((first.window, offers(&bench.on(migrate_to(2)))[0].window), (config().window, expected));
    }
}

#[test]
fn an_offer_carries_the_files_and_connections_from_which_a_site_predicts() {
    let mut bench = Bench::owning(3, &[1]).under(NEWEST_RULES);
    bench.loaded(1, &[1]);
    bench.on(Input::Observed(Observation::Footprint(id(1), Footprint::default())));
    let predicted = |bench: &Bench| bench.site.predict_downtime(bench.now, &id(1), Bytes(0)).0;
    let (idle, files) = (predicted(&bench), FileFootprint { untracked_names: 20_000, ..FileFootprint::default() });
    bench.on(Input::Observed(Observation::Files(id(1), files)));
    bench.on(Input::Observed(Observation::Connections(id(1), 1_000)));
    assert_eq!(predicted(&bench) - idle, 100 + 140);
    let effects = bench.on(migrate_to(2));
    let [Effect::Append(message)] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!(message.attributes().get(), Some(DataFootprint { files, connections: 1_000 }));
}

/// A site that ignores the attribute can bid and win.
#[test]
fn the_source_serves_no_other_winner_also_after_a_restart() {
    let mut bench = offering_to_site_2();
    assert!(ends_the_offer(&bench.sees(Event::Awarded { offer: offer_id(7), award: award(&[1]) })));
    assert_eq!(bench.sees(Event::Readied { offer: offer_id(7), attempt: 1 }), []);

    let before = std::mem::replace(&mut bench.site, Site::new(config(), 0));
    bench.site.recover_extensions(before.versions.ledger);
    let open = before.offers.into_values().map(|open| Open { stage: Stage::Awarded, ..open }).collect();
    assert!(ends_the_offer(&bench.site.recover(bench.now, members_of(4), before.containers, open, &[])));
}

#[test]
fn a_runner_up_that_is_ready_before_the_thaw_gets_no_freeze() {
    let (mut bench, offer) = (offering_to_site_2(), offer_id(7));
    let awarded = bench.sees(Event::Awarded { offer, award: award(&[2, 1]) });
    assert!(does(&awarded, |action| matches!(action, Action::Serve { .. })));
    assert!(does(&bench.sees(Event::Readied { offer, attempt: 1 }), |action| matches!(action, Action::Freeze { .. })));
    bench.sees(Event::Passed { offer, attempt: 2, winner: site(1), reason: Reason::Silent });
    bench.sees(Event::Readied { offer, attempt: 2 });
    assert!(ends_the_offer(&bench.on(Input::Outcome { offer, action: Action::Thaw, outcome: Outcome::Resumed })));
}

#[test]
fn a_site_bids_for_an_operator_during_its_cleanup_and_prepares_after_it() {
    for (is_awarded_first, prefer) in [(true, Some(site(ME))), (false, Some(site(ME))), (true, None)] {
        let mut bench = Bench::owning(3, &[1]);
        bench.loaded(1, &[1]);
        bench.sells(7, &foreign(1, 1, &[1]));
        let (container, owner, epoch) = (id(1), site(1), Epoch(2));
        bench.sees(Event::Received { offer: offer_id(7), attempt: 1, container, owner, epoch });
        bench.sees(closed(7));

        let back = Offer { why: OfferReason::Manual { prefer }, epoch, ..foreign(1, 1, &[ME]) };
        let effects = bench.opens(8, 1, back);
        let [Effect::Append(record)] = &effects[..] else { panic!("{effects:?}") };
        let Message::Bid(bid) = *record.untagged() else { panic!("{record:?}") };
        assert_eq!(bench.reserved(), 1);
        assert_eq!(bench.sees(Event::BidPlaced { bidder: site(ME), bid }), []);
        let awarded = Event::Awarded { offer: offer_id(8), award: award(&[ME, 2]) };
        if is_awarded_first {
            assert_eq!(bench.sees(awarded.clone()), [], "the cleanup would delete the new copy");
        }
        let mut effects =
            bench.on(Input::Outcome { offer: offer_id(7), action: Action::Release, outcome: Outcome::Settled });
        if !is_awarded_first {
            effects.extend(bench.sees(awarded));
        }
        assert_eq!(effects[..2], [CLOSED(7), Effect::Journal(JournalEntry::Bid { offer: offer_id(8), container })]);
        assert!(does(&effects[2..], |action| matches!(action, Action::Prepare { .. })), "{effects:?}");
        assert_eq!(bench.reserved(), 1);
    }
}
