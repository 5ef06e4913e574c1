//! Prediction, offers ahead of time, and following attached clients.

use super::*;
use crate::policy::mobility::{DISPLACED, TURNED};
use crate::record::abort::{Abort, Then};
use crate::vehicle::{Coverage, Position};

/// The owner of container 1 in a mesh of four.
fn owner(mobility: Mobility) -> Bench {
    let mut bench = Bench::of(4).under(NEWEST_RULES);
    bench.site = bench.site.with_mobility(mobility);
    bench.sees(Event::Registered { owner: site(ME), register: register(1) });
    bench.loaded(1, &[1]);
    bench
}

/// An owner whose attached client approaches site 1, and the offer that it has made.
fn offering() -> (Bench, Offer) {
    let mut bench = owner(Mobility::Predictive);
    bench.attaches(&client(), ME);
    let offer = offers(&bench.drives(12, approach))[0].clone();
    (bench, offer)
}

/// As [`offering`], with offer 7 ready at site 1.
fn waiting() -> Bench {
    let (mut bench, offer) = offering();
    bench.sells(7, &offer);
    assert_eq!(bench.readied(), []);
    bench
}

/// Site 1 as the winner of offer 7, prepared.
fn winner() -> Bench {
    let mut bench = Bench::at(1, members_of(4)).under(NEWEST_RULES);
    bench.site = bench.site.with_mobility(Mobility::Predictive);
    bench.loaded(1, &[]);
    bench.sells(7, &offering().1);
    assert_eq!(readies(&bench.on(prepared())), 1);
    bench
}

fn prepared() -> Input {
    Input::Outcome { offer: offer_id(7), action: Action::Prepare { source: site(ME) }, outcome: Outcome::Prepared }
}

/// The signals of this site and site 1, which cross at step 30.
fn approach(step: i16) -> (i16, i16) {
    (-55 - step / 2, -85 + step / 2)
}

impl Bench {
    fn attaches(&mut self, client: &SigningKey, to: u8) -> Vec<Effect> {
        let attachment = Attachment { sequence: self.later(1).now.0, at: self.now, site: site(to) };
        self.on(Input::Attached(Signed::sign(&MESH, client, attachment).unwrap()))
    }

    /// Reports and ticks every 250 ms.
    fn drives(&mut self, steps: i16, signals: impl Fn(i16) -> (i16, i16)) -> Vec<Effect> {
        let mut effects = vec![];
        for (here, there) in (0..steps).map(signals) {
            let sequence = self.later(250).now.0;
            effects.extend(self.reports(sequence, here, there));
            effects.extend(self.on(Input::Tick));
        }
        effects
    }

    fn readied(&mut self) -> Vec<Effect> {
        self.sees(Event::Readied { offer: offer_id(7), attempt: 1 })
    }

    /// Commits the `Abort` among the effects, which must have this reason.
    fn withdraws(&mut self, effects: &[Effect], why: &str) -> Vec<Effect> {
        let Abort { offer, then, reason, .. } = abort(effects).expect("an abort").clone();
        assert_eq!((then, &reason, freezes(effects)), (Then::End, &Reason::Failed(Text::clipped(why)), false));
        self.sees(Event::Ended { offer, reason: EndReason::Aborted(reason) })
    }

    fn restarts(&mut self, journal: &[JournalEntry]) -> Vec<Effect> {
        let fresh = Site::new(self.site.config.clone(), 0);
        let old = std::mem::replace(&mut self.site, fresh);
        self.site.recover_extensions(old.versions.ledger);
        self.site.recover(self.now, old.members, old.containers, old.offers.into_values().collect(), journal)
    }
}

fn freezes(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::Journal(JournalEntry::Freeze { .. })))
}

fn readies(effects: &[Effect]) -> usize {
    effects.iter().filter(|effect| matches!(effect, Effect::Append(Message::Ready(_)))).count()
}

fn approached(effects: &[Effect]) -> Vec<Option<SiteId>> {
    offers(effects).into_iter().map(Offer::approached).collect()
}

#[test]
fn only_a_predictive_site_offers_ahead_and_only_off_never_moves() {
    use Mobility::{Off, Predictive, Reactive};
    for (mobility, ahead, reacts) in [(Predictive, true, true), (Reactive, false, true), (Off, false, false)] {
        let effects = owner(mobility).drives(12, approach);
        assert_eq!(approached(&effects), Vec::from_iter(ahead.then_some(Some(site(1)))), "{mobility:?}");
        let effects = owner(mobility).later(30_000).reports(1, -100, -60);
        assert_eq!(approached(&effects), Vec::from_iter(reacts.then_some(None)), "{mobility:?}");
    }
}

#[test]
fn a_course_predicts_where_signals_do_not() {
    let at = |metres: i32| Position { lat_e7: metres * 90, lon_e7: 0 };
    let coverage = |metres| Coverage { position: Some(at(metres)), ..Coverage::default() };
    let mut bench = owner(Mobility::Predictive);
    bench.site = bench.site.with_coverage(coverage(0));
    let announcement = Announcement { sequence: 1, attributes: Attributes::default().with(&coverage(150)) };
    bench.on(Input::Announcement(Signed::sign(&MESH, &key(2), announcement).unwrap()));
    let mut effects = bench.reports(1, -60, -90);
    for metres in [-25, -12] {
        let fix = Fix { sequence: bench.later(1_000).now.0, at: bench.now, position: at(metres) };
        effects.extend(bench.on(Input::Fix(Signed::sign(&MESH, &client(), fix).unwrap())));
    }
    assert_eq!(approached(&effects), [Some(site(2))]);
}

#[test]
fn the_source_freezes_when_its_client_attaches_and_ready_is_fresh() {
    assert!(freezes(&waiting().attaches(&client(), 1)));

    let mut bench = waiting();
    let effects = bench.drives(40, |step| approach(12 + step));
    assert!(!freezes(&effects) && abort(&effects).is_none(), "signals do not stand in for an attachment");
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Say { to, .. } if *to == site(1))), "relayed reports");
    assert_eq!(bench.attaches(&client(), 1), [], "the `Ready` is stale");
    assert!(freezes(&bench.readied()));
}

#[test]
fn a_client_that_never_attaches_arrives_by_the_margin() {
    let mut bench = owner(Mobility::Predictive);
    let offer = offers(&bench.drives(12, approach))[0].clone();
    bench.sells(7, &offer);
    bench.drives(22, |step| approach(12 + step));
    assert!(!freezes(&bench.readied()));
    assert!(freezes(&bench.drives(7, |step| approach(34 + step))));
}

#[test]
fn a_turn_ends_the_offer_and_does_not_delay_the_next() {
    let mut bench = waiting();
    let effects = bench.drives(48, |step| approach(12 - step));
    bench.withdraws(&effects, TURNED);
    assert_eq!(approached(&bench.drives(20, approach)), [Some(site(1))]);

    let mut bench = waiting();
    let effects = bench.attaches(&client(), 2);
    bench.withdraws(&effects, TURNED);
    assert_eq!(approached(&bench.later(2_000).on(Input::Tick)), [Some(site(2))]);
}

#[test]
fn an_offer_ends_when_its_client_falls_silent_or_its_winner_does() {
    let mut bench = waiting();
    let effects = bench.later(5_001).on(Input::Tick);
    bench.withdraws(&effects, TURNED);

    let mut bench = waiting();
    bench.later(2_001).attaches(&client(), 1);
    assert_eq!(bench.later(30_000).on(Input::Tick), []);
    assert_eq!(abort(&bench.later(1).on(Input::Tick)).map(|abort| &abort.reason), Some(&Reason::Silent));
}

#[test]
fn a_waiting_offer_yields_to_an_operator_a_drain_and_an_overload() {
    let why = |effects: &[Effect]| offers(effects)[0].why.clone();
    let mut bench = waiting();
    let effects = bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: Some(site(3)) }));
    assert_eq!(why(&bench.withdraws(&effects, DISPLACED)), OfferReason::Manual { prefer: Some(site(3)) });

    let mut bench = waiting();
    bench.on(Input::Operator(OperatorCommand::Drain(true)));
    let effects = bench.on(Input::Tick);
    bench.withdraws(&effects, DISPLACED);
    assert_eq!(why(&bench.on(Input::Tick)), OfferReason::Drain);

    let mut bench = waiting();
    bench.site.config.limits.dwell = Millis(0);
    bench.loaded(9, &[1]);
    let effects = bench.later(3_000).loaded(9, &[1]);
    bench.withdraws(&effects, DISPLACED);
    assert!(matches!(why(&bench.loaded(9, &[1])), OfferReason::Overload { .. }));
}

#[test]
fn a_withdrawal_outlasts_the_commit_of_the_offer_and_its_award() {
    let (mut bench, offer) = offering();
    assert_eq!(bench.site.make_way(bench.now, &id(1)), []);
    assert!(bench.site.is_offered_ahead(bench.now, &id(1)));
    assert_eq!(abort(&bench.opens(7, ME, offer)).map(|abort| abort.attempt), Some(0));
    let award = Award { ranking: vec![Ranked { site: site(1), score: 1 }] };
    let effects = bench.sees(Event::Awarded { offer: offer_id(7), award });
    assert_eq!(abort(&effects).map(|abort| abort.attempt), Some(1));
    bench.withdraws(&effects, DISPLACED);
    assert!(!bench.site.is_offered_ahead(bench.now, &id(1)) && bench.site.may_offer(bench.now, &id(1)));
}

#[test]
fn a_container_follows_an_attachment_after_a_damping_time_whatever_the_signal() {
    for (there, quiet) in [(-40, 1), (-50, 7)] {
        let mut bench = owner(Mobility::Predictive);
        bench.attaches(&client(), 1);
        assert_eq!(approached(&bench.drives(quiet, |_| (-50, there))), []);
        let effects = bench.drives(1, |_| (-50, there));
        bench.sells(7, offers(&effects)[0]);
        assert!(freezes(&bench.readied()));
    }
}

#[test]
fn a_client_that_flaps_at_an_edge_causes_no_offer() {
    let mut bench = owner(Mobility::Predictive);
    for (turn, steps) in (0..20).zip([40, 6, 20, 40].into_iter().cycle()) {
        let mut effects = bench.attaches(&client(), turn % 2);
        effects.extend(bench.drives(steps, |step| (-100 + step % 3, -98 - step % 4)));
        assert_eq!(approached(&effects), [], "turn {turn}");
    }
}

#[test]
fn offers_to_a_site_that_declines_back_off() {
    let mut bench = owner(Mobility::Predictive);
    bench.attaches(&client(), 1);
    let mut made = 0;
    for _ in 0..240 {
        for offer in offers(&bench.drives(1, |_| (-80, -60))) {
            made += 1;
            bench.keeps(made, offer, EndReason::NoBids);
        }
    }
    assert_eq!(made, 6, "after 1, 2, 4, 8 and 16 s");
}

#[test]
fn a_container_goes_where_most_of_its_clients_are() {
    let mut bench = owner(Mobility::Predictive);
    let keys = [50, 51, 52].map(key);
    let clients = List::first(keys.iter().map(|key| key.verifying_key().into()));
    bench
        .sees(Event::ClientChanged { change: crate::record::client::ClientChange::Bind { container: id(1), clients } });
    for (sites, expected) in [([1, ME, ME], None), ([1, 2, ME], None), ([1, 2, 2], Some(Some(site(2))))] {
        let mut effects = vec![];
        for (key, to) in keys.iter().zip(sites) {
            effects.extend(bench.attaches(key, to));
            let report = Report { sequence: bench.now.0, at: bench.now, signals: List::default() };
            effects.extend(bench.on(Input::Report(Signed::sign(&MESH, key, report).unwrap())));
        }
        effects.extend(bench.later(2_000).on(Input::Tick));
        assert_eq!(approached(&effects), Vec::from_iter(expected), "{sites:?}");
    }
}

#[test]
fn only_the_predicted_site_bids() {
    let offer = Offer { named: List::first([1, 2, 3].map(site)), ..offering().1 };
    for (me, bids) in [(1, true), (2, false)] {
        let mut bench = Bench::at(me, members_of(4));
        bench.loaded(1, &[]);
        assert_eq!(bid(&bench.opens(7, ME, offer.clone())).is_some(), bids);
    }
}

#[test]
fn the_winner_renews_ready_a_few_times_as_the_client_nears_and_when_it_attaches() {
    let mut bench = winner();
    assert_eq!(readies(&bench.drives(18, approach)), 0);
    assert!((1..=3).contains(&readies(&bench.drives(14, |step| approach(18 + step)))));
    assert!(readies(&bench.drives(80, |step| approach(32 + step))) <= 16);

    let effects = winner().later(1_000).attaches(&client(), 1);
    assert!(matches!(&effects[0], Effect::Say { to, word: DirectMessage::Attachment(_) } if *to == site(ME)));
    assert_eq!(readies(&effects), 1);
}

#[test]
fn the_next_offer_follows_done_unless_the_container_was_sent_away() {
    let ahead = offering().1;
    for (why, expected) in [(ahead.why.clone(), vec![Some(site(1))]), (OfferReason::Drain, vec![])] {
        let mut bench = owner(Mobility::Predictive);
        bench.sees(Event::Registered { owner: site(2), register: register(1) });
        bench.opens(7, 2, Offer { why, named: List::first([site(3)]), ..ahead.clone() });
        bench.sees(Event::Received {
            offer: offer_id(7),
            attempt: 1,
            container: id(1),
            owner: site(ME),
            epoch: Epoch(2),
        });
        assert_eq!(approached(&bench.drives(12, approach)), []);
        assert_eq!(approached(&bench.sees(closed(7))), expected);
    }
}

#[test]
fn a_restart_while_waiting_ends_the_offer_at_the_source_and_prepares_again_at_the_winner() {
    let effects = waiting().restarts(&[]);
    assert!(abort(&effects).is_some() && !freezes(&effects));

    let mut bench = winner();
    bench.readied();
    bench.restarts(&[JournalEntry::Bid { offer: offer_id(7), container: id(1) }]);
    assert_eq!(readies(&bench.later(1_000).attaches(&client(), 1)), 0);
    assert_eq!(readies(&bench.on(prepared())), 1);
}

impl Bench {
    fn vouches(&mut self) -> Vec<Effect> {
        let voucher = Report { sequence: self.later(1).now.0, at: self.now, signals: List::default() };
        self.on(Input::Report(Signed::sign(&MESH, &client(), voucher).unwrap()))
    }

    fn sleeps(&mut self, memory: Bytes) {
        self.loaded(1, &[]);
        self.on(Input::Observed(Observation::Asleep(register(1).container, Some((Epoch(1), memory)))));
    }
}

fn signals_in(offer: &Offer) -> usize {
    let (OfferReason::Mobility { report } | OfferReason::Approaching { report, .. }) = &offer.why else { panic!() };
    report.body.signals.len()
}

#[test]
fn no_offer_has_the_signals_of_a_client_that_vouches() {
    let mut ahead = owner(Mobility::Predictive);
    ahead.attaches(&client(), ME);
    ahead.vouches();
    assert_eq!(signals_in(offers(&ahead.drives(12, approach))[0]), 0);

    let mut reactive = owner(Mobility::Reactive);
    reactive.later(600_000).vouches();
    assert_eq!(signals_in(offers(&reactive.drives(1, |_| (-110, -60)))[0]), 0);
}

#[test]
fn full_reports_replace_a_stale_voucher_only_if_no_other_follows() {
    let mut bench = owner(Mobility::Reactive);
    bench.vouches();
    assert!(offers(&bench.later(600_000).drives(10, |_| (-110, -60))).is_empty());
    assert!(!offers(&bench.drives(10, |_| (-110, -60))).is_empty());
}

#[test]
fn a_sleeper_follows_an_attachment_at_once_with_the_needs_of_its_checkpoint_and_no_prediction() {
    let mut bench = owner(Mobility::Predictive);
    bench.sleeps(Bytes(1 << 20));
    bench.attaches(&client(), ME);
    bench.vouches();
    assert!(offers(&bench.drives(12, approach)).is_empty());
    let effects = bench.attaches(&client(), 2);
    let offer = offers(&effects)[0];
    assert!(offer.approached() == Some(site(2)) && !offer.needs.is_for_files(), "{offer:?}");
}

#[test]
fn a_sleeper_without_room_to_wake_is_offered() {
    let (mut bench, id) = (owner(Mobility::Off), register(1).container);
    bench.sleeps(Bytes(1 << 20));
    assert_eq!(bench.site.room_to_wake(bench.now, &id, Bytes(0)), (true, true));
    assert_eq!(bench.site.room_to_wake(bench.now, &id, Bytes(1 << 50)), (false, false));
    bench.sleeps(Bytes(1 << 50));
    assert_eq!(bench.site.room_to_wake(bench.now, &id, Bytes(0)), (false, false));
    assert!(matches!(offers(&bench.on(Input::Displace(id)))[0].why, OfferReason::Overload { .. }));
}
