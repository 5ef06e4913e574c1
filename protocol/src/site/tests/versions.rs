//! Announcements, and the attributes of offers and bids.

use alloc::string::{String, ToString};

use super::*;
use crate::attributes::Attribute;
use crate::handoff::Action;
use crate::policy::facts::{Omission, Omissions};
use crate::version::{
    Capabilities, FIRST_RULES, OLDEST_PEER_RULES, OLDEST_RUN_RULES, RestoreHost, SiteStatus, Software, StreamVersions,
    Streams,
};

pub(super) const HOST: RestoreHost = RestoreHost { cgroup: 2, page_size: 4096, criu: 31_700 };

pub(super) fn capabilities(host: RestoreHost, oldest: u16, newest: u16) -> Capabilities {
    let pull = StreamVersions { name: Text::clipped("pull"), oldest, newest, handoff: true };
    let software = Software { version: Text::clipped("0.5.0"), newest_rules: NEWEST_RULES };
    Capabilities { software, streams: Streams(List::first([pull])), host }
}

impl Bench {
    pub(super) fn capable(mut self) -> Self {
        self.site = self.site.with_capabilities(capabilities(HOST, 1, 1));
        self.loaded(1, &[]);
        self
    }

    fn hears_announcement(&mut self, n: u8, capabilities: &Capabilities) {
        let attributes =
            capabilities.announced(SiteStatus { rules: NEWEST_RULES, draining: false, engine_absent: false });
        let announcement = Announcement { sequence: self.now.0, attributes };
        self.on(Input::Announcement(Signed::sign(&MESH, &key(n), announcement).unwrap()));
    }
}

#[test]
fn an_offer_names_the_sites_that_are_heard_and_lists_the_silent_one() {
    let mut bench = Bench::owning(4, &[1]).capable().under(NEWEST_RULES);
    bench.loaded(1, &[1]);
    [1, 2].into_iter().for_each(|n| bench.hears(n, 1));
    let effects = bench.on(Input::Operator(OperatorCommand::Drain(true)));
    let mut named = offers(&effects)[0].named.to_vec();
    named.sort_by_key(|named| *named != site(1));
    assert_eq!(named, [site(1), site(2)]);
    let omissions = appended(effects).attributes().get::<Omissions>().unwrap_or_default();
    assert_eq!(omissions.of(&site(3)), Some(Omission::Silent));
}

pub(super) fn appended(effects: Vec<Effect>) -> Message {
    let appended = |effect| if let Effect::Append(message) = effect { Some(message) } else { None };
    effects.into_iter().find_map(appended).expect("a record")
}

pub(super) fn refusal(effects: Vec<Effect>) -> Option<String> {
    match appended(effects) {
        Message::Decline(Decline { reason: Reason::Failed(text), .. }) => Some(text.to_string()),
        message => (message.name() != "bid").then(|| message.name().to_string()),
    }
}

#[test]
fn a_target_declines_another_host_or_stream_version_by_announcement_or_by_the_offer() {
    for (source, expected) in [
        (capabilities(HOST, 1, 2), None),
        (capabilities(RestoreHost { cgroup: 1, ..HOST }, 1, 1), Some("cgroup v1")),
        (capabilities(RestoreHost { page_size: 16_384, ..HOST }, 1, 1), Some("16 KiB")),
        (capabilities(HOST, 2, 3), Some("`pull` stream")),
    ] {
        let (mut announced, mut tagged, mut early) = [(); 3].map(|()| Bench::of(3).capable()).into();
        let (offer, body, attributes) = (offer_id(7), foreign(7, 1, &[ME]), source.for_handoff());
        announced.hears_announcement(1, &source);
        tagged.sees(Event::OfferTagged { offer, attributes: attributes.clone() });
        early.sees(Event::Registered { owner: site(1), register: register(7) });
        let expires = START.after(Millis(30_000));
        let heard = early.on(Input::HeardTagged { offer, source: site(1), body: body.clone(), attributes, expires });
        for effects in [announced.opens(7, 1, body.clone()), tagged.opens(7, 1, body), heard] {
            let refusal = refusal(effects);
            assert_eq!(refusal.is_some(), expected.is_some(), "{refusal:?}");
            assert!(refusal.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}

#[test]
fn a_stateless_container_moves_between_cgroup_versions() {
    let mut bench = Bench::of(3).capable();
    bench.hears_announcement(1, &capabilities(RestoreHost { cgroup: 1, ..HOST }, 1, 1));
    let profile = Profile { kind: Kind::Stateless, mode: Mode::Restart, ..register(7).profile };
    bench.sees(Event::Registered { owner: site(1), register: Register { profile, ..register(7) } });
    assert_eq!(refusal(bench.opens(7, 1, foreign(7, 1, &[ME]))), None);
}

#[test]
fn an_unknown_attribute_is_declined_only_if_it_is_critical() {
    for critical in [false, true] {
        let attributes = Attributes::new(vec![Attribute { tag: 900, critical, value: List::default() }]).unwrap();
        let on_offer = Event::OfferTagged { offer: offer_id(7), attributes: attributes.clone() };
        for event in [on_offer, Event::ContainerTagged { container: id(7), attributes }] {
            let mut bench = Bench::of(3).capable();
            bench.sees(event);
            let refusal = refusal(bench.opens(7, 1, foreign(7, 1, &[ME])));
            assert_eq!(refusal.is_some_and(|text| text.contains("attribute 900")), critical);
        }
    }
}

#[test]
fn offers_and_bids_describe_their_host() {
    let mut bench = Bench::owning(3, &[1]).capable();
    let offer = appended(bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None })));
    let bid = appended(bench.opens(7, 1, foreign(7, 1, &[ME])));
    assert_eq!([offer, bid].map(|record| record.attributes().get()), [Some(HOST); 2]);
}

#[test]
fn a_site_neither_offers_nor_bids_until_the_upgrade() {
    for rules in FIRST_RULES..OLDEST_RUN_RULES {
        let mut bench = Bench::owning(3, &[1, 2, 3]).capable().under(rules);
        [1, 2].into_iter().for_each(|n| bench.hears(n, 0));
        let refusal = refusal(bench.opens(7, 1, foreign(7, 1, &[ME])));
        assert!(refusal.is_some_and(|text| text.contains("`godwit upgrade`")), "rules {rules}");

        let mut effects = bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None }));
        effects.extend(bench.reports(1, -100, -60));
        effects.extend(bench.loaded(9, &[1, 2, 3]));
        effects.extend(bench.later(3_000).loaded(9, &[1, 2, 3]));
        effects.extend(bench.on(Input::Operator(OperatorCommand::Drain(true))));
        assert_eq!(offered(&effects), [], "rules {rules}");

        let mut effects = bench.sees(Event::Amended { change: MeshChange::Upgrade { rules: OLDEST_RUN_RULES } });
        effects.extend(bench.on(Input::Tick));
        assert_eq!(offered(&effects).len(), 1, "the drain begins at once");
    }
}

#[test]
fn a_member_is_ready_for_new_rules_only_while_it_announces_them() {
    let mut bench = Bench::of(3).capable();
    bench.hears_announcement(1, &capabilities(HOST, 1, 1));
    let ready = |bench: &Bench| [ME, 1, 2].map(|n| bench.site.is_ready_for(bench.now, &site(n), NEWEST_RULES));
    assert_eq!(ready(&bench), [true, true, false]);
    assert_eq!(ready(bench.later(16_000)), [true, false, false]);
}

#[test]
fn a_source_does_not_name_sites_that_cannot_restore_its_container() {
    let mut bench = Bench::owning(6, &[1]).capable();
    for n in 1..6 {
        bench.hears(n, 1);
        bench.hears_announcement(n, &capabilities(RestoreHost { cgroup: if n == 2 { 1 } else { 2 }, ..HOST }, 1, 1));
    }
    let effects = bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None }));
    let named = &offers(&effects)[0].named;
    assert!(named.len() == 4 && !named.contains(&site(2)), "{named:?}");
}

#[test]
fn a_site_of_a_release_before_0_4_0_is_neither_named_nor_served_and_its_offers_are_declined() {
    for (newest_rules, takes_part) in [(OLDEST_PEER_RULES - 1, false), (OLDEST_PEER_RULES, true)] {
        let mut other = capabilities(HOST, 1, 1);
        other.software.newest_rules = newest_rules;
        let mut source = Bench::owning(5, &[1]).capable().under(OLDEST_PEER_RULES);
        source.loaded(1, &[1]);
        // With fewer able sites the offer would name the others too.
        let usual = capabilities(HOST, 1, 1);
        for (n, release) in [(1, &other), (2, &usual), (3, &usual), (4, &usual)] {
            source.hears(n, 1);
            source.hears_announcement(n, release);
        }
        let effects = source.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None }));
        let offer = offers(&effects)[0].clone();
        assert_eq!([1, 2].map(|n| offer.named.contains(&site(n))), [takes_part, true]);

        source.opens(7, ME, offer);
        let award = Award { ranking: [1, 2].map(|n| Ranked { site: site(n), score: 1 }).into_iter().collect() };
        let is_serve =
            |effect: &Effect| matches!(effect, Effect::Do(task) if matches!(task.action, Action::Serve { .. }));
        assert_eq!(source.sees(Event::Awarded { offer: offer_id(7), award }).iter().any(is_serve), takes_part);

        let mut bidder = Bench::of(3).capable().under(OLDEST_PEER_RULES);
        bidder.hears_announcement(1, &other);
        let refusal = refusal(bidder.opens(7, 1, foreign(7, 1, &[ME])));
        assert_eq!(refusal.map(|text| text.contains("before 0.4.0")), (!takes_part).then_some(true));
    }
}

#[test]
fn a_site_knows_its_own_attributes_while_their_repetition_is_due() {
    let mut bench = Bench::of(3).capable();
    bench.on(Input::Tick);
    let announced = bench.site.last_announced(&site(ME)).clone();
    assert_ne!(&announced, Attributes::NONE);
    bench.site.repeat_news();
    assert_eq!(bench.site.last_announced(&site(ME)), &announced);
}

#[test]
fn a_site_announces_its_transfer_limit_and_predicts_within_it() {
    let [mut source, mut bidder] = [1, ME].map(|me| Bench::at(me, members_of(3)).capable());
    source.site = source.site.with_transfer_limit(Some(Bytes(500_000)));
    source.on(Input::Tick);
    let announced = source.site.last_announced(&site(1)).get();
    assert_eq!(announced, Some(links::TransferLimit(Bytes(500_000))));

    bidder.site = bidder.site.with_transfer_limit(Some(Bytes(1_000_000)));
    bidder.on(Input::Observed(Observation::LinkRate(site(2), Bytes(700_000))));
    let links = [1, 2].map(|n| bidder.site.link_from(bidder.now, &site(n)));
    assert_eq!(links.map(|link| (link.rate.0, link.is_measured)), [(1_000_000, false), (700_000, true)]);
}
