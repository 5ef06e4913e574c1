//! Tests of the site state machine: offers, bids and reservations.

mod ahead;
mod alone;
mod deadline;
mod devices;
mod files;
mod groups;
mod guests;
mod machines;
mod mesh;
mod neighbours;
mod only_copies;
mod placement;
mod requested;
mod resources;
mod returns;
mod versions;

use alloc::vec;
use alloc::vec::Vec;

use ed25519_dalek::SigningKey;

use super::*;
use crate::auction::award::{Award, Ranked};
use crate::bounded::List;
use crate::container::{Image, Kind, Mode, Needs, Profile};
use crate::event::EndReason;
use crate::handoff::direct::DirectMessage;
use crate::handoff::{JournalEntry, Stage};
use crate::id::{Hash, ImageId, MeshId};
use crate::record::amendment::MeshChange;
use crate::record::bid::{Bid, Decline, Reason};
use crate::record::done::{Done, Spans};
use crate::record::offer::{Offer, OfferReason};
use crate::record::register::Register;
use crate::report::Signal;
use crate::signed::Signed;
use crate::units::{Dbm, PerMille};
use crate::version::{NEWEST_RULES, Software};

const MESH: MeshId = MeshId([1; 32]);
const START: Time = Time(1_000_000);
const GIB: u64 = 1 << 30;
const ME: u8 = 0;

fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n + 1; 32])
}

fn site(n: u8) -> SiteId {
    key(n).verifying_key().into()
}

fn client() -> SigningKey {
    SigningKey::from_bytes(&[99; 32])
}

fn id(n: u8) -> ContainerId {
    ContainerId([n; 16])
}

fn offer_id(n: u8) -> OfferId {
    OfferId([n; 32])
}

fn config() -> Config {
    let platform =
        Platform { architecture: Text::clipped("x86_64"), cpu_features: List::default(), kernel: (6, 1), criu: 31_700 };
    Config {
        me: site(ME),
        address: Address([192, 0, 2, 1].into()),
        network: Text::clipped("here"),
        platform,
        gpu_state: false,
        limits: Limits::default(),
        patience: Timeouts::default(),
        window: Millis(1_000),
        gossip: Millis(5_000),
        stale: Millis(15_000),
    }
}

/// A load with `used` of 10 GiB in use, and 1 GiB for each container.
fn load(used: u64, containers: &[u8]) -> Load {
    let each = |n: &u8| (id(*n), Use { cpu: MilliCpu(100), memory: Bytes(GIB), layer: Bytes(0) });
    Load {
        cpu: Share { total: MilliCpu(10_000), used: MilliCpu(0), reserved: MilliCpu(0) },
        memory: Share { total: Bytes(10 * GIB), used: Bytes(used * GIB), reserved: Bytes(0) },
        containers: containers.iter().map(each).collect(),
        ..Load::default()
    }
}

fn register(n: u8) -> Register {
    Register {
        container: id(n),
        name: Text::clipped("counter"),
        image: Image { id: ImageId([9; 32]), reference: Text::default() },
        profile: Profile {
            cpu: MilliCpu(100),
            memory: Bytes(GIB),
            gpu: 0,
            kind: Kind::Stateful,
            mode: Mode::Hybrid,
            max_delay_ms: Millis(u64::from(n)),
            max_downtime_ms: Millis(0),
            max_dependency_ms: Millis(0),
        },
        address: Address([10, 77, 1, n].into()),
        clients: List::first([client().verifying_key().into()]),
    }
}

/// Another site's offer of container `n`, with `memory` in GiB.
fn foreign(n: u8, memory: u64, named: &[u8]) -> Offer {
    Offer {
        container: id(n),
        epoch: Epoch(1),
        source_address: Address([192, 0, 2, 2].into()),
        size: Bytes(GIB),
        cpu: MilliCpu(100),
        gpu: 0,
        memory: Bytes(memory * GIB),
        why: OfferReason::Overload { cpu: PerMille(0), memory: PerMille(600) },
        needs: Needs {
            architecture: Text::clipped("x86_64"),
            cpu_features: List::default(),
            kernel: (6, 1),
            criu: 31_700,
            image: ImageId([9; 32]),
        },
        named: List::first(named.iter().map(|n| site(*n))),
        window: Millis(1_000),
    }
}

fn members_of(many: u8) -> BTreeMap<SiteId, Role> {
    (0..many).map(|n| (site(n), Role::Member)).collect()
}

/// A site that places by the simplest policy, and moves nothing ahead of time.
fn classic_site(me: u8) -> Site {
    let mut site = Site::new(Config { me: site(me), ..config() }, 0).with_mobility(Mobility::Reactive);
    site.placement.strategy.policy = crate::policy::Policy::Classic;
    site
}

/// The site under test, and its clock.
struct Bench {
    site: Site,
    now: Time,
}

impl Bench {
    fn of(members: u8) -> Self {
        Self::among(members_of(members))
    }

    fn among(members: BTreeMap<SiteId, Role>) -> Self {
        Self::at(ME, members)
    }

    fn at(me: u8, members: BTreeMap<SiteId, Role>) -> Self {
        let mut site = classic_site(me);
        site.recover(START, members, BTreeMap::new(), vec![], &[]);
        Self { site, now: START }
    }

    /// A site that has owned these containers for longer than the dwell time.
    fn owning(members: u8, containers: &[u8]) -> Self {
        let mut bench = Self::of(members);
        for n in containers {
            bench.sees(Event::Registered { owner: site(ME), register: register(*n) });
        }
        bench.later(60_000);
        bench
    }

    /// Puts the site under these rules, with the default policy.
    fn under(mut self, rules: u16) -> Self {
        self.sees(Event::Amended { change: MeshChange::Upgrade { rules } });
        self
    }

    fn later(&mut self, ms: u64) -> &mut Self {
        self.now = self.now.after(Millis(ms));
        self
    }

    /// The effects of an input, without gossip and notices.
    fn on(&mut self, input: Input) -> Vec<Effect> {
        let mut effects = self.site.step(self.now, input);
        effects.retain(|effect| !matches!(effect, Effect::Gossip(_) | Effect::Announce(_) | Effect::Tell(_)));
        effects
    }

    fn sees(&mut self, event: Event) -> Vec<Effect> {
        let time = self.now;
        self.on(Input::Ledger { time, event })
    }

    fn loaded(&mut self, used: u64, containers: &[u8]) -> Vec<Effect> {
        self.on(Input::Load(load(used, containers)))
    }

    fn hears(&mut self, n: u8, used: u64) {
        self.hears_platform(n, used, config().platform);
        let attributes = Attributes::default().with(&Software { version: Text::default(), newest_rules: NEWEST_RULES });
        // A test's own announcement at the same time replaces this one.
        let announcement = Announcement { sequence: self.now.0 - 1, attributes };
        self.on(Input::Announcement(Signed::sign(&MESH, &key(n), announcement).unwrap()));
    }

    fn hears_platform(&mut self, n: u8, used: u64, platform: Platform) {
        let load = load(used, &[]);
        let capacity = Capacity {
            sequence: self.now.0,
            at: self.now,
            address: Address([192, 0, 2, n].into()),
            network: Text::clipped("here"),
            cpu: load.cpu,
            memory: load.memory,
            gpu: load.gpu,
            platform,
            accepting: true,
            height: crate::vote::Height(0),
            relays: List::default(),
        };
        self.on(Input::Capacity(Signed::sign(&MESH, &key(n), capacity).unwrap()));
    }

    fn opens(&mut self, offer: u8, source: u8, body: Offer) -> Vec<Effect> {
        if !self.site.containers.contains_key(&body.container) {
            let profile = Profile { cpu: body.cpu, memory: body.memory, gpu: body.gpu, ..register(offer).profile };
            let register = Register { container: body.container, profile, ..register(offer) };
            self.sees(Event::Registered { owner: site(source), register });
        }
        let closes = self.now.after(body.window);
        self.sees(Event::Opened { offer: offer_id(offer), source: site(source), body, closes })
    }

    /// Commits an offer of this site and awards it to site 1.
    fn sells(&mut self, offer: u8, body: &Offer) {
        self.opens(offer, ME, body.clone());
        let award = Award { ranking: vec![Ranked { site: site(1), score: 1 }] };
        self.sees(Event::Awarded { offer: offer_id(offer), award });
    }

    /// Commits an offer of this site and ends it without a migration.
    fn keeps(&mut self, offer: u8, body: &Offer, reason: EndReason) {
        self.opens(offer, ME, body.clone());
        self.sees(Event::Ended { offer: offer_id(offer), reason });
    }

    fn reserved(&self) -> u64 {
        self.site.capacity(self.now).expect("it was measured").memory.reserved.0 / GIB
    }

    fn reports(&mut self, sequence: u64, here: i16, there: i16) -> Vec<Effect> {
        let signals =
            List::first([Signal { site: site(ME), dbm: Dbm(here) }, Signal { site: site(1), dbm: Dbm(there) }]);
        let report = Report { sequence, at: self.now, signals };
        self.on(Input::Report(Signed::sign(&MESH, &client(), report).unwrap()))
    }
}

fn offers(effects: &[Effect]) -> Vec<&Offer> {
    let mut offers = vec![];
    for effect in effects {
        if let Effect::Append(message) = effect
            && let Message::Offer(offer) = message.untagged()
        {
            offers.push(offer);
        }
    }
    offers
}

fn offered(effects: &[Effect]) -> Vec<ContainerId> {
    offers(effects).iter().map(|offer| offer.container).collect()
}

fn bid(effects: &[Effect]) -> Option<Bid> {
    match effects {
        [Effect::Journal(JournalEntry::Bid { .. }), Effect::Append(message)] => {
            if let Message::Bid(bid) = message.untagged() { Some(*bid) } else { None }
        }
        _ => None,
    }
}

fn abort(effects: &[Effect]) -> Option<&crate::record::abort::Abort> {
    effects.iter().find_map(|effect| {
        let Effect::Append(message) = effect else { return None };
        if let Message::Abort(abort) = message.untagged() { Some(abort) } else { None }
    })
}

fn closed(offer: u8) -> Event {
    let offer = offer_id(offer);
    Event::Closed { offer, done: Done { offer, spans: Spans::default(), bytes: Bytes(0), late_root: Hash::ZERO } }
}

fn declined(effects: &[Effect]) -> Option<&Reason> {
    match effects {
        [Effect::Append(Message::Decline(Decline { reason, .. }))] => Some(reason),
        _ => None,
    }
}

#[test]
fn overload_that_lasts_offers_the_most_tolerant_until_relieved() {
    let mut bench = Bench::owning(4, &[1, 2, 3]);
    assert!(offered(&bench.loaded(6, &[1, 2, 3])).is_empty(), "a peak moves nothing");
    let effects = bench.later(3_000).loaded(6, &[1, 2, 3]);
    assert_eq!(offered(&effects), [id(3)]);
    assert!(matches!(offers(&effects)[0].why, OfferReason::Overload { memory: PerMille(600), .. }));
    assert!(offered(&bench.later(1_000).loaded(6, &[1, 2, 3])).is_empty(), "one after the other");
    bench.sells(7, offers(&effects)[0]);
    let effects = bench.loaded(6, &[1, 2, 3]);
    assert_eq!(offered(&effects), [id(2)], "while the first is on its way");
    bench.sells(8, offers(&effects)[0]);
    assert!(offered(&bench.loaded(6, &[1, 2, 3])).is_empty(), "no more than needed");
}

#[test]
fn overload_moves_nothing_that_came_just_now() {
    let mut bench = Bench::of(4);
    bench.sees(Event::Registered { owner: site(ME), register: register(1) });
    bench.loaded(9, &[1]);
    assert!(offered(&bench.later(29_999).loaded(9, &[1])).is_empty());
    assert_eq!(offered(&bench.later(1).loaded(9, &[1])), [id(1)]);
}

#[test]
fn a_red_site_offers_until_use_is_below_the_limit_by_the_hysteresis() {
    let mut bench = Bench::owning(4, &[1, 2]);
    bench.loaded(6, &[]);
    bench.later(3_000).loaded(6, &[]);
    let effects = bench.loaded(5, &[1, 2]);
    assert_eq!(offered(&effects), [id(2)], "still red at the limit");
    bench.sells(7, offers(&effects)[0]);
    bench.loaded(4, &[1]);
    assert!(offered(&bench.later(3_000).loaded(5, &[1])).is_empty(), "green again");
}

#[test]
fn what_was_handed_over_counts_as_gone_before_its_memory_is_free() {
    let mut bench = Bench::owning(4, &[1, 2, 3]);
    bench.loaded(6, &[1, 2, 3]);
    bench.later(3_000);
    for n in [7, 8] {
        let effects = bench.loaded(6, &[1, 2, 3]);
        let body = offers(&effects)[0];
        bench.sells(n, body);
        let (offer, container) = (offer_id(n), body.container);
        bench.sees(Event::Received { offer, attempt: 1, container, owner: site(1), epoch: Epoch(2) });
    }
    assert!(offered(&bench.later(1_000).loaded(6, &[1, 2, 3])).is_empty());
}

#[test]
fn a_container_follows_its_client_only_to_a_site_that_it_hears_better_by_the_margin() {
    let takes = |signals: &[(u8, i16)]| {
        let mut bench = Bench::of(3);
        bench.loaded(1, &[]);
        let signals = List::first(signals.iter().map(|(n, dbm)| Signal { site: site(*n), dbm: Dbm(*dbm) }));
        let report = Report { sequence: 1, at: bench.now, signals };
        let why = OfferReason::Mobility { report: Signed::sign(&MESH, &client(), report).unwrap().into_signed() };
        bid(&bench.opens(7, 1, Offer { why, ..foreign(7, 1, &[ME]) })).is_some()
    };
    assert!(takes(&[(1, -100), (2, -60), (ME, -94)]));
    assert!(!takes(&[(1, -100), (2, -60), (ME, -95)]), "it would soon go back, if the best site is full");
    assert!(takes(&[(2, -60), (ME, -110)]), "it does not hear the source any more");
    assert!(!takes(&[(1, -100), (2, -60)]), "it does not hear this site at all");
}

#[test]
fn a_container_does_not_go_to_a_site_that_has_left_the_mesh_since_its_award() {
    let mut bench = Bench::owning(4, &[1]);
    bench.loaded(1, &[1]);
    let effects = bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None }));
    bench.opens(7, ME, offers(&effects)[0].clone());
    let ranking = vec![Ranked { site: site(1), score: 2 }, Ranked { site: site(2), score: 1 }];
    bench.sees(Event::Awarded { offer: offer_id(7), award: Award { ranking } });
    assert_eq!(bench.on(Input::Tick), []);
    bench.sees(Event::MembershipChanged { change: crate::record::membership::Change::Remove(site(1)) });
    let effects = bench.on(Input::Tick);
    let next = crate::record::abort::Then::Next;
    assert!(effects.len() == 1 && abort(&effects).is_some_and(|abort| abort.then == next), "{effects:?}");
}

#[test]
fn a_gpu_is_not_free_because_its_container_is_idle() {
    let mut bench = Bench::of(3);
    bench.site.config.gpu_state = true;
    let register = Register { profile: Profile { gpu: 1, ..register(1).profile }, ..register(1) };
    bench.sees(Event::Registered { owner: site(ME), register });
    bench.on(Input::Load(Load { gpu: Share { total: 1, used: 0, reserved: 0 }, ..load(1, &[1]) }));
    assert_eq!(declined(&bench.opens(7, 1, Offer { gpu: 1, ..foreign(7, 1, &[ME]) })), Some(&Reason::Gpu));
}

#[test]
fn an_offer_names_at_least_three_sites_or_all_that_are_heard() {
    let drain = Input::Operator(OperatorCommand::Drain(true));
    let named = |members: u8, heard: &[(u8, u64)]| {
        let mut bench = Bench::owning(members, &[1]);
        bench.loaded(1, &[1]);
        heard.iter().for_each(|(n, used)| bench.hears(*n, *used));
        let effects = bench.on(drain.clone());
        offers(&effects)[0].named.to_vec()
    };
    assert_eq!(named(6, &[(1, 3), (2, 1), (3, 10), (4, 10)]).len(), 3, "two are able, one more fills up");
    assert_eq!(named(6, &[(1, 3), (2, 1), (3, 2), (4, 0)]), [site(4), site(2), site(3), site(1)], "least loaded first");
    assert_eq!(named(3, &[(1, 3), (2, 1)]), [site(2), site(1)], "all there are");
    assert_eq!(named(6, &[(1, 3), (2, 1)]), [site(2), site(1)], "the others are listed as silent");
    assert_eq!(named(2, &[(1, 1), (7, 1)]), [site(1)], "no stranger");
}

#[test]
fn the_site_that_the_client_hears_best_is_named_however_loaded_it_is() {
    let mut bench = Bench::owning(21, &[7]);
    bench.loaded(1, &[7]);
    // Twenty sites are able; the client's best is the most loaded of them.
    (1..=20).for_each(|n| bench.hears(n, if n == 1 { 3 } else { 0 }));
    let effects = bench.reports(1, -110, -60);
    let named = &offers(&effects)[0].named;
    assert_eq!(named.first(), Some(&site(1)));
}

#[test]
fn only_a_large_change_of_the_cpu_load_is_news() {
    let mut bench = Bench::of(2);
    bench.loaded(1, &[]);
    let with_load = |percent: u32| {
        let mut capacity = bench.site.capacity(bench.now).unwrap();
        capacity.cpu.used.0 = capacity.cpu.total.0 / 100 * percent;
        capacity
    };
    assert_eq!([20, 30].map(|percent| knowledge::differs(&with_load(5), &with_load(percent))), [false, true]);
}

#[test]
fn stale_gossip_names_nobody() {
    let mut bench = Bench::owning(2, &[1]);
    bench.hears(1, 1);
    bench.later(15_001);
    let effects = bench.on(Input::Operator(OperatorCommand::Drain(true)));
    assert!(offers(&effects)[0].named.is_empty());
}

#[test]
fn a_drained_site_offers_all_and_takes_nothing() {
    let mut bench = Bench::owning(3, &[1, 2]);
    bench.loaded(1, &[1, 2]);
    let effects = bench.on(Input::Operator(OperatorCommand::Drain(true)));
    assert_eq!(offered(&effects), [id(1)]);
    assert!(offered(&bench.on(Input::Tick)).is_empty(), "one after the other");
    bench.sells(9, offers(&effects)[0]);
    assert_eq!(offered(&bench.on(Input::Tick)), [id(2)], "while the first is on its way");
    assert_eq!(declined(&bench.opens(7, 1, foreign(7, 1, &[ME]))), Some(&Reason::Draining));
    bench.on(Input::Operator(OperatorCommand::Drain(false)));
    assert!(bid(&bench.opens(8, 1, foreign(8, 1, &[ME]))).is_some());
}

#[test]
fn a_drain_prepares_four_containers_at_once() {
    let mut bench = Bench::owning(3, &[1, 2, 3, 4, 5]);
    bench.loaded(1, &[1, 2, 3, 4, 5]);
    let mut effects = bench.on(Input::Operator(OperatorCommand::Drain(true)));
    for number in 1..=4 {
        assert_eq!(offered(&effects), [id(number)]);
        bench.sells(10 + number, offers(&effects)[0]);
        effects = bench.on(Input::Tick);
    }
    assert!(offered(&effects).is_empty());
}

#[test]
fn a_site_without_criu_offers_no_stateful_container() {
    let mut bench = Bench::owning(3, &[1]);
    bench.site.config.platform.criu = 0;
    assert!(!bench.site.is_movable(&id(1)));
    assert!(offers(&bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None }))).is_empty());
    assert!(offers(&bench.on(Input::Operator(OperatorCommand::Drain(true)))).is_empty());
}

fn flags(names: &str) -> List<Text<24>, { crate::container::MAX_CPU_FEATURES }> {
    List::first(names.split_whitespace().map(Text::clipped))
}

/// The reason why a site with the CPU flags `target` declines a container from a site with the flags `source`.
fn declines(architecture: &str, target: &str, source: &str) -> Option<Reason> {
    let mut bench = Bench::of(3);
    let mut offer = foreign(7, 1, &[ME]);
    (offer.needs.architecture, offer.needs.cpu_features) = (Text::clipped(architecture), flags(source));
    let platform = &mut bench.site.config.platform;
    (platform.architecture, platform.cpu_features) = (Text::clipped(architecture), flags(target));
    bench.loaded(1, &[]);
    let effects = bench.opens(7, 1, offer);
    assert_ne!(bid(&effects).is_some(), declined(&effects).is_some());
    declined(&effects).cloned()
}

#[test]
fn a_target_needs_the_instruction_sets_of_the_source_and_none_of_the_flags_that_kernels_make_up() {
    assert_eq!(declines("x86_64", "avx2 sse2", "avx2 hypervisor invpcid_single sse2 xsaves"), None);
    assert_eq!(declines("x86_64", "sse2", "avx512f sse2"), Some(Reason::CpuFeature(Text::clipped("avx512f"))));
    assert_eq!(declines("aarch64", "asimd", "asimd sve"), Some(Reason::CpuFeature(Text::clipped("sve"))));

    let mut bench = Bench::owning(3, &[1]);
    bench.site.config.platform.cpu_features = flags("avx2 hypervisor invpcid_single");
    let effects = bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None }));
    assert_eq!(offers(&effects)[0].needs.cpu_features, flags("avx2"));
}

#[test]
fn a_site_without_an_engine_declines_for_that_reason_before_any_other() {
    let mut bench = Bench::of(3);
    bench.on(Input::Load(Load { engine_absent: true, ..load(1, &[]) }));
    let mut offer = foreign(7, 1, &[ME]);
    offer.needs.cpu_features = flags("3dnow");
    let effects = bench.opens(7, 1, offer);
    assert!(matches!(declined(&effects), Some(Reason::Failed(why)) if why.as_str().contains("no container engine")));
}

#[test]
fn a_bid_predicts_the_longer_downtime_of_a_source_without_pagemap_scan() {
    let predicted = |kernel| {
        let mut bench = Bench::of(3);
        bench.site.config.platform.kernel = (6, 12);
        bench.loaded(1, &[]);
        let mut offer = foreign(7, 1, &[ME]);
        offer.needs.kernel = kernel;
        bid(&bench.opens(7, 1, offer)).unwrap().downtime_ms
    };
    assert_eq!(predicted((6, 6)), predicted((6, 7)).plus(Millis(150)));
}

#[test]
fn a_drained_site_does_not_offer_what_has_stopped() {
    let mut bench = Bench::owning(3, &[1, 2]);
    bench.loaded(1, &[2]);
    let effects = bench.on(Input::Operator(OperatorCommand::Drain(true)));
    assert_eq!(offered(&effects), [id(2)]);
    bench.sells(7, offers(&effects)[0]);
    bench.loaded(1, &[1, 2]);
    assert_eq!(offered(&bench.on(Input::Tick)), [id(1)], "it runs again");
}

#[test]
fn whatever_its_offer_claims_room_is_kept_for_what_a_container_was_registered_with() {
    let mut bench = Bench::of(3);
    bench.loaded(1, &[]);
    bench.sees(Event::Registered { owner: site(1), register: foreign_register(7, 3) });
    assert!(bid(&bench.opens(7, 1, foreign(7, 0, &[ME]))).is_some());
    assert_eq!(bench.reserved(), 3);
    bench.sees(Event::Registered { owner: site(1), register: foreign_register(8, 8) });
    assert!(declined(&bench.opens(8, 1, foreign(8, 0, &[ME]))).is_some());
}

#[test]
fn a_fruitless_offer_is_made_again_only_after_a_while_that_grows_until_somebody_asks() {
    let mut bench = Bench::owning(3, &[1]);
    let drain = Input::Operator(OperatorCommand::Drain(true));
    let mut effects = bench.on(drain.clone());
    for (n, rest) in (7..).zip([30, 60, 120, 240, 480, 900, 900]) {
        bench.keeps(n, offers(&effects)[0], EndReason::NoBids);
        assert!(offered(&bench.later(rest * 1_000).on(Input::Tick)).is_empty(), "within {rest} s");
        effects = bench.later(1).on(Input::Tick);
        assert_eq!(offered(&effects), [id(1)], "after {rest} s");
    }
    bench.keeps(20, offers(&effects)[0], EndReason::NoBids);
    assert!(offered(&bench.on(drain)).is_empty());
    assert_eq!(offered(&bench.later(30_001).on(Input::Tick)), [id(1)]);
}

#[test]
fn what_nobody_had_room_for_is_offered_again_when_another_has_moved() {
    let mut bench = Bench::owning(3, &[1, 2, 3]);
    let effects = bench.on(Input::Operator(OperatorCommand::Drain(true)));
    bench.sells(7, offers(&effects)[0]);
    for (n, reason) in [(8, EndReason::NoBids), (9, EndReason::Aborted(Reason::Silent))] {
        let effects = bench.on(Input::Tick);
        bench.keeps(n, offers(&effects)[0], reason);
    }
    assert!(offered(&bench.on(Input::Tick)).is_empty());
    bench.sees(Event::Received { offer: offer_id(7), attempt: 1, container: id(1), owner: site(1), epoch: Epoch(2) });
    bench.sees(closed(7));
    let effects = bench.on(Input::Tick);
    assert_eq!(offered(&effects), [id(2)]);
    bench.sells(10, offers(&effects)[0]);
    assert!(offered(&bench.on(Input::Tick)).is_empty(), "the third did not stay for want of room");
}

#[test]
fn what_nobody_had_room_for_is_offered_again_when_a_site_gains_room_for_it() {
    let mut bench = Bench::owning(3, &[1]);
    bench.loaded(1, &[1]);
    let mut effects = bench.on(Input::Operator(OperatorCommand::Drain(true)));
    for (n, rest) in (7..).zip([30, 60, 120, 240]) {
        bench.keeps(n, offers(&effects)[0], EndReason::NoBids);
        effects = bench.later(rest * 1_000 + 1).on(Input::Tick);
    }
    bench.keeps(11, offers(&effects)[0], EndReason::NoBids);
    bench.later(60_000).hears(1, 10);
    assert!(offered(&bench.on(Input::Tick)).is_empty(), "it does not fit");
    bench.later(1_000).hears(1, 4);
    effects = bench.on(Input::Tick);
    assert_eq!(offered(&effects), [id(1)]);
    bench.keeps(12, offers(&effects)[0], EndReason::NoBids);
    for _ in 0..6 {
        bench.later(10_000).hears(1, 4);
        assert!(offered(&bench.on(Input::Tick)).is_empty(), "it does not want it");
    }
    assert_eq!(offered(&bench.later(1).on(Input::Tick)), [id(1)]);
}

/// The ledger decides at once, and a move takes two seconds.
#[test]
fn a_drain_fills_all_other_sites_side_by_side_and_goes_on_as_soon_as_one_has_room() {
    let all: Vec<u8> = (1..=12).collect();
    let mut mesh: Vec<Bench> = (0..4).map(|n| Bench::at(n, members_of(4))).collect();
    for bench in &mut mesh {
        bench.loaded(1, &all);
        for n in &all {
            // A site has ten cores, and so room for one container at a time.
            let profile = Profile { cpu: MilliCpu(6_000), ..register(*n).profile };
            bench.sees(Event::Registered { owner: site(ME), register: Register { profile, ..register(*n) } });
        }
    }
    let tell = |mesh: &mut Vec<Bench>, event: Event| mesh.iter_mut().for_each(|bench| drop(bench.sees(event.clone())));
    let mut effects = mesh[0].on(Input::Operator(OperatorCommand::Drain(true)));
    let (mut made, mut moved, mut most) = (0, 0, 0_usize);
    let mut moving = vec![];
    // Run for 15 s, half the backoff after a failed offer.
    for _ in 0..60 {
        let mut auctions = vec![];
        for body in offers(&effects) {
            made += 1;
            let mut bids = vec![];
            for (n, bench) in (0..).zip(&mut mesh) {
                bids.extend(bid(&bench.opens(made, ME, body.clone())).map(|bid| (site(n), bid)));
            }
            auctions.push((made, body, bids));
        }
        for (n, body, bids) in auctions {
            let offer = offer_id(n);
            for (bidder, bid) in &bids {
                tell(&mut mesh, Event::BidPlaced { bidder: *bidder, bid: *bid });
            }
            let award = crate::auction::close(&Hash::ZERO, &offer, body, &bids);
            if let Some(winner) = award.winner(1) {
                tell(&mut mesh, Event::Awarded { offer, award });
                moving.push((mesh[0].now.after(Millis(2_000)), n, body.container, winner));
            } else {
                tell(&mut mesh, Event::Ended { offer, reason: EndReason::NoBids });
            }
        }
        most = most.max(moving.len());
        for bench in &mut mesh {
            bench.later(250);
        }
        while moving.first().is_some_and(|(until, ..)| *until <= mesh[0].now) {
            let (_, n, container, owner) = moving.remove(0);
            tell(&mut mesh, Event::Received { offer: offer_id(n), attempt: 1, container, owner, epoch: Epoch(2) });
            tell(&mut mesh, closed(n));
            moved += 1;
        }
        effects = mesh[0].on(Input::Tick);
    }
    assert_eq!((moved, most), (12, 3));
}

#[test]
fn an_operator_moves_one_container_and_only_ones_own() {
    let mut bench = Bench::owning(3, &[1, 2]);
    bench.sees(Event::Registered { owner: site(1), register: register(5) });
    let wish = |n| Input::Operator(OperatorCommand::Migrate { container: id(n), prefer: Some(site(2)) });
    let effects = bench.on(wish(1));
    assert_eq!(offered(&effects), [id(1)]);
    assert_eq!(offers(&effects)[0].why, OfferReason::Manual { prefer: Some(site(2)) });
    assert!(bench.on(wish(1)).is_empty(), "it is on its way");
    assert!(bench.on(wish(5)).is_empty(), "it is another's");
}

#[test]
fn a_refused_offer_frees_the_container_for_the_next() {
    let mut bench = Bench::owning(3, &[1]);
    let wish = Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None });
    let effects = bench.on(wish.clone());
    let refused = Message::Offer(offers(&effects)[0].clone());
    assert!(bench.on(wish.clone()).is_empty());
    bench.on(Input::Refused(refused));
    assert_eq!(offered(&bench.on(wish)), [id(1)]);
}

#[test]
fn a_container_follows_its_client() {
    let mut bench = Bench::owning(3, &[1]);
    assert!(bench.reports(1, -90, -60).is_empty(), "well served here");
    let effects = bench.reports(2, -100, -60);
    assert_eq!(offered(&effects), [id(1)]);
    let OfferReason::Mobility { report } = &offers(&effects)[0].why else { panic!("not for mobility") };
    assert_eq!(report.body.sequence, 2);
}

#[test]
fn a_container_follows_its_client_however_long_nobody_took_it_for_an_overload() {
    let mut bench = Bench::owning(3, &[1]);
    bench.loaded(9, &[1]);
    for n in 7..10 {
        let effects = bench.later(120_001).loaded(9, &[1]);
        bench.keeps(n, offers(&effects)[0], EndReason::NoBids);
    }
    assert!(offered(&bench.later(30_001).loaded(9, &[1])).is_empty());
    assert_eq!(offered(&bench.reports(1, -100, -60)), [id(1)]);
}

#[test]
fn an_old_report_moves_nothing() {
    let mut bench = Bench::owning(3, &[1]);
    assert!(bench.reports(5, -90, -60).is_empty());
    assert!(bench.reports(4, -100, -60).is_empty());
}

#[test]
fn a_report_reaches_the_owner_elsewhere() {
    let mut bench = Bench::of(3);
    bench.sees(Event::Registered { owner: site(1), register: register(5) });
    let effects = bench.reports(1, -100, -60);
    assert!(matches!(&effects[..], [Effect::Say { to, word: DirectMessage::Report(_) }] if *to == site(1)));
}

#[test]
fn a_report_reaches_who_owns_a_container_of_its_client_by_now() {
    let told = |bench: &mut Bench, sequence| -> BTreeSet<SiteId> {
        let owner = |effect: Effect| if let Effect::Say { to, .. } = effect { Some(to) } else { None };
        bench.reports(sequence, -60, -100).into_iter().filter_map(owner).collect()
    };
    let mut bench = Bench::of(4);
    bench.sees(Event::Registered { owner: site(1), register: register(5) });
    bench.sees(Event::Registered { owner: site(2), register: register(6) });
    bench.sees(Event::Registered { owner: site(3), register: Register { clients: List::default(), ..register(7) } });
    assert_eq!(told(&mut bench, 1), BTreeSet::from([site(1), site(2)]));
    bench.sees(Event::Retired { owner: site(1), container: id(5) });
    assert_eq!(told(&mut bench, 2), BTreeSet::from([site(2)]));
    let known = std::mem::replace(&mut bench.site, classic_site(ME)).containers;
    bench.site.recover(bench.now, members_of(4), known, vec![], &[]);
    assert_eq!(told(&mut bench, 3), BTreeSet::from([site(2)]), "after a restart, too");
}

#[test]
fn a_destination_that_would_pass_its_own_threshold_declines_by_name() {
    let mut bench = Bench::of(3);
    bench.loaded(3, &[]);
    assert_eq!(declined(&bench.opens(7, 1, foreign(7, 3, &[ME]))), Some(&Reason::Memory));
    assert!(bench.opens(8, 1, foreign(8, 3, &[2])).is_empty(), "nobody waits for a site that is not named");
    let bid = bid(&bench.opens(9, 1, foreign(9, 2, &[ME]))).expect("it fits");
    assert_eq!(bid.load, PerMille(500));
}

#[test]
fn who_is_not_named_bids_only_when_too_few_have_by_half_the_window() {
    let bid_placed = |n: u8| Event::BidPlaced {
        bidder: site(n),
        bid: Bid {
            offer: offer_id(8),
            same_network: true,
            load: PerMille(0),
            downtime_ms: Millis(1),
            total_ms: Millis(1),
        },
    };
    let late = |bids: &[u8], named: &[u8]| {
        let mut bench = Bench::owning(6, &[]);
        bench.loaded(1, &[]);
        let at_once = bench.opens(8, 1, foreign(8, 1, named));
        bids.iter().for_each(|n| drop(bench.sees(bid_placed(*n))));
        let before = bench.later(499).on(Input::Tick);
        let after = bench.later(1).on(Input::Tick);
        let again = bench.later(300).on(Input::Tick);
        (bid(&at_once).is_some(), bid(&before).is_some(), bid(&after).is_some(), bid(&again).is_some())
    };
    assert_eq!(late(&[], &[ME, 2, 3]), (true, false, false, false), "asked");
    assert_eq!(late(&[], &[]), (true, false, false, false), "everybody is asked");
    assert_eq!(late(&[2], &[2, 3, 4]), (false, false, true, false), "two of three are silent");
    assert_eq!(late(&[2, 3, 4], &[2, 3, 4, 5]), (false, false, false, false), "there are runners-up enough");
}

#[test]
fn who_is_not_named_does_not_bid_on_what_is_awarded() {
    let mut bench = Bench::owning(6, &[]);
    bench.loaded(1, &[]);
    bench.opens(8, 1, foreign(8, 1, &[2, 3]));
    bench.sees(Event::Ended { offer: offer_id(8), reason: EndReason::NoBids });
    assert_eq!(bid(&bench.later(600).on(Input::Tick)), None);
}

#[test]
fn reservations_sum_up_until_nothing_more_fits() {
    let mut bench = Bench::of(3);
    bench.loaded(2, &[]);
    assert!(bid(&bench.opens(7, 1, foreign(7, 2, &[]))).is_some());
    assert!(bid(&bench.opens(8, 1, foreign(8, 1, &[]))).is_some());
    assert_eq!(bench.reserved(), 3);
    assert_eq!(declined(&bench.opens(9, 1, foreign(9, 1, &[ME]))), Some(&Reason::Memory));
    bench.sees(Event::Ended { offer: offer_id(7), reason: EndReason::NoBids });
    assert_eq!(bench.reserved(), 1);
    assert!(bid(&bench.opens(10, 1, foreign(10, 2, &[]))).is_some());
}

#[test]
fn a_refused_bid_frees_what_it_reserved_unless_it_is_in_the_ledger() {
    let mut bench = Bench::of(3);
    bench.loaded(2, &[]);
    let mut place = |n: u8, committed: bool| {
        let bid = bid(&bench.opens(n, 1, foreign(n, 1, &[]))).expect("it fits");
        if committed {
            bench.sees(Event::BidPlaced { bidder: site(ME), bid });
        }
        let effects = bench.on(Input::Refused(Message::Bid(bid)));
        (effects, bench.reserved())
    };
    let (effects, reserved) = place(7, false);
    assert_eq!((effects, reserved), (vec![Effect::Journal(JournalEntry::Closed { offer: offer_id(7) })], 0));
    assert_eq!(place(8, true), (vec![], 1));
}

#[test]
fn a_bid_that_was_given_up_and_is_committed_all_the_same_still_wins_if_it_fits() {
    let mut bench = Bench::of(3);
    bench.loaded(2, &[]);
    let bid = bid(&bench.opens(7, 1, foreign(7, 1, &[]))).expect("it fits");
    bench.on(Input::Refused(Message::Bid(bid)));
    bench.sees(Event::BidPlaced { bidder: site(ME), bid });
    assert_eq!(bench.reserved(), 0, "what was kept free for it may be promised to others by now");
    let award = Award { ranking: vec![Ranked { site: site(ME), score: 1 }] };
    let effects = bench.sees(Event::Awarded { offer: offer_id(7), award });
    assert!(matches!(&effects[..], [Effect::Do(task)] if matches!(task.action, Action::Prepare { .. })));
    assert_eq!(bench.reserved(), 1);
}

#[test]
fn a_runner_up_that_has_filled_up_meanwhile_passes() {
    let mut bench = Bench::of(3);
    bench.loaded(2, &[]);
    let bid = bid(&bench.opens(7, 1, foreign(7, 2, &[]))).expect("it fits");
    bench.sees(Event::BidPlaced { bidder: site(ME), bid });
    let ranking = vec![Ranked { site: site(2), score: 2 }, Ranked { site: site(ME), score: 1 }];
    bench.sees(Event::Awarded { offer: offer_id(7), award: Award { ranking } });
    assert_eq!(bench.reserved(), 0, "only the winner keeps it");
    bench.loaded(4, &[]);
    let passed = Event::Passed { offer: offer_id(7), attempt: 2, winner: site(ME), reason: Reason::Silent };
    assert_eq!(declined(&bench.sees(passed)), Some(&Reason::Memory));
}

#[test]
fn a_container_does_not_come_back_before_its_last_handoff_is_settled_here() {
    let mut bench = Bench::owning(3, &[1]);
    bench.loaded(1, &[1]);
    let effects = bench.on(Input::Operator(OperatorCommand::Migrate { container: id(1), prefer: None }));
    let body = offers(&effects)[0].clone();
    bench.opens(7, ME, body);
    let award = Award { ranking: vec![Ranked { site: site(1), score: 1 }] };
    bench.sees(Event::Awarded { offer: offer_id(7), award });
    bench.sees(Event::Received { offer: offer_id(7), attempt: 1, container: id(1), owner: site(1), epoch: Epoch(2) });
    bench.sees(closed(7));
    let back = foreign(1, 1, &[ME]);
    assert!(matches!(declined(&bench.opens(8, 1, back.clone())), Some(Reason::Failed(_))));
    bench.sees(Event::Ended { offer: offer_id(8), reason: EndReason::NoBids });
    bench.on(Input::Outcome { offer: offer_id(7), action: Action::Release, outcome: Outcome::Settled });
    assert!(bid(&bench.opens(9, 1, back)).is_some());
}

#[test]
fn an_observer_does_not_bid() {
    let members = [(site(ME), Role::Observer), (site(1), Role::Member)].into();
    let mut bench = Bench::among(members);
    bench.loaded(1, &[]);
    assert!(bench.opens(7, 1, foreign(7, 1, &[ME])).is_empty());
}

#[test]
fn after_a_restart_only_promises_that_still_bind_are_settled() {
    let freeze = |n| JournalEntry::Freeze { offer: offer_id(n), container: id(n), attempt: 1 };
    let promises = [
        freeze(1),
        freeze(2),
        JournalEntry::Closed { offer: offer_id(2) },
        JournalEntry::Bid { offer: offer_id(3), container: id(3) },
    ];
    let mut bench = Bench::of(3);
    let known = Known {
        register: register(1),
        owner: site(ME),
        epoch: Epoch(1),
        open: None,
        since: START,
        asked: None,
        tried: None,
    };
    let effects = bench.site.recover(START, members_of(3), [(id(1), known)].into(), vec![], &promises);
    let done = |effect: &Effect| match effect {
        Effect::Do(task) => Some((task.container, task.action)),
        _ => None,
    };
    let done: Vec<_> = effects.iter().filter_map(done).collect();
    assert_eq!(done, [(id(1), Action::Thaw), (id(3), Action::Discard)]);
}

#[test]
fn a_site_that_does_not_know_the_ledger_neither_undoes_what_it_promised_nor_answers_what_was_long_ago() {
    let mut bench = Bench { site: classic_site(ME), now: START };
    bench.loaded(1, &[]);
    bench.sees(Event::Registered { owner: site(1), register: register(7) });
    assert!(bench.opens(7, 1, foreign(7, 1, &[ME])).is_empty());
    assert!(bench.later(60_000).on(Input::Tick).is_empty() && !bench.site.is_awake());
    bench.site.recover(bench.now, members_of(3), BTreeMap::new(), vec![], &[]);
    assert!(bench.site.is_awake());
    bench.sees(Event::Registered { owner: site(1), register: register(8) });
    assert!(bid(&bench.opens(8, 1, foreign(8, 1, &[ME]))).is_some(), "what it has was measured meanwhile");
}

/// A site that knows these containers of site 1, none of them on offer.
fn foreign_bench(containers: &[u8], memory: u64) -> Bench {
    let mut bench = Bench::of(3);
    bench.loaded(2, &[]);
    for n in containers {
        bench.sees(Event::Registered { owner: site(1), register: foreign_register(*n, memory) });
    }
    bench
}

fn foreign_register(n: u8, memory: u64) -> Register {
    Register { profile: Profile { memory: Bytes(memory * GIB), ..register(n).profile }, ..register(n) }
}

impl Bench {
    fn overhears(&mut self, offer: u8, source: u8, body: Offer) -> Vec<Effect> {
        let expires = self.now.after(Millis(30_000));
        self.on(Input::Heard { offer: offer_id(offer), source: site(source), body, expires })
    }
}

const CLOSED: fn(u8) -> Effect = |n| Effect::Journal(JournalEntry::Closed { offer: offer_id(n) });

#[test]
fn an_offer_that_is_heard_before_its_commit_is_bid_for_once() {
    let mut bench = foreign_bench(&[7], 2);
    let early = bid(&bench.overhears(7, 1, foreign(7, 2, &[ME]))).expect("it fits");
    assert_eq!(bench.reserved(), 2, "kept from the bid on");
    assert!(bench.overhears(7, 1, foreign(7, 2, &[ME])).is_empty(), "gossip repeats itself");
    assert!(bench.opens(7, 1, foreign(7, 2, &[ME])).is_empty(), "no second bid");
    bench.sees(Event::BidPlaced { bidder: site(ME), bid: early });
    assert_eq!(bench.reserved(), 2);
    bench.later(90_000).on(Input::Tick);
    assert_eq!(bench.reserved(), 2, "committed, it does not lapse");
    let award = Award { ranking: vec![Ranked { site: site(ME), score: 1 }] };
    let effects = bench.sees(Event::Awarded { offer: offer_id(7), award });
    assert!(matches!(&effects[..], [Effect::Do(task)] if matches!(task.action, Action::Prepare { .. })));
}

#[test]
fn an_offer_that_is_heard_and_cannot_be_taken_is_declined_once() {
    let mut bench = foreign_bench(&[7, 8], 4);
    assert_eq!(declined(&bench.overhears(7, 1, foreign(7, 4, &[ME]))), Some(&Reason::Memory));
    assert!(bench.opens(7, 1, foreign(7, 4, &[ME])).is_empty(), "no second answer");
    // If the early decline was refused, the site declines again at the commit.
    assert!(declined(&bench.overhears(8, 1, foreign(8, 4, &[ME]))).is_some());
    bench.on(Input::Refused(Message::Decline(Decline { offer: offer_id(8), attempt: 0, reason: Reason::Memory })));
    assert!(declined(&bench.opens(8, 1, foreign(8, 4, &[ME]))).is_some());
}

#[test]
fn an_offer_that_is_never_committed_reserves_until_it_has_expired() {
    let mut bench = foreign_bench(&[7, 8], 2);
    bench.overhears(7, 1, foreign(7, 2, &[ME]));
    assert!(bench.later(30_000).on(Input::Tick).is_empty());
    assert_eq!((bench.later(1).on(Input::Tick), bench.reserved()), (vec![CLOSED(7)], 0));
    // A distant expiry is capped: the reservation lasts no longer than a correct site's record could.
    let expires = bench.now.after(Millis(600_000));
    bench.on(Input::Heard { offer: offer_id(8), source: site(1), body: foreign(8, 2, &[]), expires });
    assert!(bench.later(60_000).on(Input::Tick).is_empty());
    assert_eq!(bench.later(1).on(Input::Tick), [CLOSED(8)]);
    // If the offer is committed after all, the site bids again.
    assert!(bid(&bench.opens(8, 1, foreign(8, 2, &[]))).is_some());
}

#[test]
fn an_early_bid_that_is_refused_frees_what_it_reserved_and_is_made_again_at_the_commit() {
    let mut bench = foreign_bench(&[7], 2);
    let early = bid(&bench.overhears(7, 1, foreign(7, 2, &[]))).expect("it fits");
    assert_eq!((bench.on(Input::Refused(Message::Bid(early))), bench.reserved()), (vec![CLOSED(7)], 0));
    assert!(bid(&bench.opens(7, 1, foreign(7, 2, &[]))).is_some());
}

#[test]
fn of_two_offers_of_a_container_the_one_that_is_committed_is_bid_for() {
    let mut bench = foreign_bench(&[7], 2);
    assert!(bid(&bench.overhears(1, 1, foreign(7, 2, &[ME]))).is_some());
    assert!(bench.overhears(2, 1, foreign(7, 2, &[ME])).is_empty(), "one at a time");
    let effects = bench.opens(2, 1, foreign(7, 2, &[ME]));
    assert_eq!((effects.first(), bid(&effects[1..]).is_some()), (Some(&CLOSED(1)), true));
    assert_eq!(bench.reserved(), 2, "and not twice");
}

/// Without the wait, a retried discard of the first handoff would delete the running copy that the second brought.
#[test]
fn a_bid_that_is_committed_after_all_waits_until_an_earlier_handoff_of_the_container_is_settled_here() {
    let body = foreign(7, 2, &[]);
    let mine = Award { ranking: vec![Ranked { site: site(ME), score: 1 }] };
    let promise = |n| JournalEntry::Bid { offer: offer_id(n), container: id(7) };
    let discarded = |outcome| Input::Outcome { offer: offer_id(2), action: Action::Discard, outcome };
    let failed = || discarded(Outcome::Failed(Reason::Failed(Text::clipped("drop"))));
    let open = Open {
        id: offer_id(1),
        source: site(1),
        body: body.clone(),
        award: Some(mine.clone()),
        bidders: vec![site(ME)],
        attempt: 1,
        stage: Stage::Awarded,
    };
    for restarts in [false, true] {
        let mut bench = foreign_bench(&[7], 2);
        let late = bid(&bench.overhears(1, 1, body.clone())).expect("it fits");
        let first = bid(&bench.opens(2, 1, body.clone())[1..]).expect("the other is given up");
        bench.sees(Event::BidPlaced { bidder: site(ME), bid: first });
        bench.sees(Event::Awarded { offer: offer_id(2), award: mine.clone() });
        bench.sees(Event::Ended { offer: offer_id(2), reason: EndReason::Aborted(Reason::Silent) });
        bench.on(failed());
        assert_eq!(bench.opens(1, 1, body.clone()), []);
        assert_eq!(bench.sees(Event::BidPlaced { bidder: site(ME), bid: late }), []);
        assert_eq!(bench.sees(Event::Awarded { offer: offer_id(1), award: mine.clone() }), []);
        if restarts {
            let promises = [promise(1), JournalEntry::Closed { offer: offer_id(1) }, promise(2)];
            let known = std::mem::replace(&mut bench.site, classic_site(ME)).containers;
            let open = vec![open.clone()];
            let effects = bench.site.recover(bench.now, members_of(3), known, open, &promises);
            let is_discard = |task: &handoff::Task| task.offer == offer_id(2) && task.action == Action::Discard;
            assert!(matches!(&effects[..], [Effect::Do(task)] if is_discard(task)), "{effects:?}");
        }
        let effects = bench.on(discarded(Outcome::Settled));
        assert_eq!(effects[..2], [CLOSED(2), Effect::Journal(promise(1))]);
        assert!(matches!(declined(&effects[2..]), Some(Reason::Failed(_))), "nobody vouches for it any more");
    }
}

#[test]
fn what_is_not_its_authors_to_offer_or_comes_from_this_site_is_not_answered_early() {
    let mut bench = foreign_bench(&[7], 2);
    let stale = Offer { epoch: Epoch(2), ..foreign(7, 1, &[ME]) };
    assert!(bench.overhears(1, 2, foreign(7, 1, &[ME])).is_empty(), "another's container");
    assert!(bench.overhears(1, 1, foreign(6, 1, &[ME])).is_empty(), "no container");
    assert!(bench.overhears(1, 1, stale).is_empty(), "another epoch");
    bench.opens(2, 1, foreign(7, 4, &[]));
    assert!(bench.overhears(1, 1, foreign(7, 1, &[ME])).is_empty(), "it is on offer already");
    let mut own = Bench::owning(3, &[5]);
    own.loaded(1, &[]);
    assert!(own.overhears(1, ME, foreign(5, 1, &[])).is_empty());
}

/// A container of another site.
fn foreign_known(n: u8) -> Known {
    let register = foreign_register(n, 2);
    Known { register, owner: site(1), epoch: Epoch(1), open: None, since: START, asked: None, tried: None }
}

#[test]
fn a_bid_from_before_a_restart_whose_offer_is_committed_after_it_is_kept() {
    let mut bench = foreign_bench(&[7], 2);
    let early = bid(&bench.overhears(7, 1, foreign(7, 2, &[ME]))).expect("it fits");
    let promises = [JournalEntry::Bid { offer: offer_id(7), container: id(7) }];
    let mut again = Bench { site: classic_site(ME), now: bench.now };
    let known = foreign_known(7);
    let effects = again.site.recover(again.now, members_of(3), [(id(7), known)].into(), vec![], &promises);
    assert!(matches!(&effects[..], [Effect::Do(task)] if task.action == Action::Discard), "nobody knows the offer yet");
    again.loaded(2, &[]);
    let settled = Input::Outcome { offer: offer_id(7), action: Action::Discard, outcome: Outcome::Settled };
    assert_eq!(again.on(settled), [CLOSED(7)]);
    assert!(bid(&again.opens(7, 1, foreign(7, 2, &[ME]))).is_some());
    again.sees(Event::BidPlaced { bidder: site(ME), bid: early });
    assert_eq!(again.reserved(), 2);
}

#[test]
fn a_bid_that_is_committed_while_what_it_left_is_discarded_is_stood_by_afterwards() {
    let award = Award { ranking: vec![Ranked { site: site(2), score: 2 }, Ranked { site: site(ME), score: 1 }] };
    let passed = Event::Passed { offer: offer_id(7), attempt: 2, winner: site(ME), reason: Reason::Silent };
    let body = foreign(7, 2, &[ME]);
    let bid =
        Bid { offer: offer_id(7), same_network: true, load: PerMille(0), downtime_ms: Millis(0), total_ms: Millis(0) };
    let promise = JournalEntry::Bid { offer: offer_id(7), container: id(7) };
    // `before` is the number of events that are committed before the discard ends.
    for before in 1..=3_usize {
        let mut bench = Bench { site: classic_site(ME), now: START };
        bench.site.recover(START, members_of(3), BTreeMap::new(), vec![], core::slice::from_ref(&promise));
        bench.loaded(2, &[]);
        bench.opens(7, 1, body.clone());
        let mut events = vec![
            Event::BidPlaced { bidder: site(ME), bid },
            Event::Awarded { offer: offer_id(7), award: award.clone() },
            passed.clone(),
        ];
        let after = events.split_off(before);
        for event in events {
            assert_eq!(bench.sees(event), [], "one task of a handoff at a time");
        }
        let settled = Input::Outcome { offer: offer_id(7), action: Action::Discard, outcome: Outcome::Settled };
        let mut effects = bench.on(settled);
        assert_eq!(effects[..2], [CLOSED(7), Effect::Journal(promise.clone())]);
        effects.drain(..2);
        effects.extend(after.into_iter().flat_map(|event| bench.sees(event)));
        let answers = match &effects[..] {
            [Effect::Do(task)] => before < 3 && task.action == Action::Prepare { source: site(1) },
            _ => before == 3 && matches!(declined(&effects), Some(Reason::Failed(_))),
        };
        assert!(answers, "after {before}: {effects:?}");
    }
}

#[test]
fn a_bid_that_was_given_up_and_is_in_the_ledger_after_a_restart_is_promised_again() {
    let body = foreign(7, 2, &[ME]);
    let open = |stage, attempt| Open {
        id: offer_id(7),
        source: site(1),
        body: body.clone(),
        award: (attempt > 0).then(|| Award { ranking: vec![Ranked { site: site(ME), score: 1 }] }),
        bidders: vec![site(ME)],
        attempt,
        stage,
    };
    let known = || [(id(7), foreign_known(7))].into();
    let promise = JournalEntry::Bid { offer: offer_id(7), container: id(7) };
    let closed = [promise.clone(), JournalEntry::Closed { offer: offer_id(7) }];
    // The journal keeps the entries of closed offers until it is rewritten, so test with and without them.
    for promises in [&closed[..], &[]] {
        let mut bench = Bench::of(3);
        let effects = bench.site.recover(START, members_of(3), known(), vec![open(Stage::Bidding, 0)], promises);
        assert_eq!(effects, [Effect::Journal(promise.clone())]);
        bench.loaded(2, &[]);
        assert_eq!(bench.reserved(), 0, "what was kept free for it may be promised to others by now");
        let award = Award { ranking: vec![Ranked { site: site(ME), score: 1 }] };
        bench.sees(Event::Awarded { offer: offer_id(7), award });
        assert_eq!(bench.reserved(), 2);

        let mut won = Bench::of(3);
        let effects = won.site.recover(START, members_of(3), known(), vec![open(Stage::Awarded, 1)], promises);
        assert_eq!(effects[0], Effect::Journal(promise.clone()));
        assert!(matches!(declined(&effects[1..]), Some(Reason::Failed(_))), "nothing vouches for it yet");
    }
}

/// A site's answer to an offer of 1 GiB with this migration mode and downtime limit.
fn answered(mode: Mode, max_downtime_ms: u64) -> Result<Bid, Reason> {
    let mut bench = Bench::of(3);
    let mut register = register(7);
    (register.profile.mode, register.profile.max_downtime_ms) = (mode, Millis(max_downtime_ms));
    bench.sees(Event::Registered { owner: site(1), register });
    bench.loaded(1, &[]);
    let effects = bench.opens(7, 1, foreign(7, 1, &[ME]));
    bid(&effects).ok_or_else(|| declined(&effects).cloned().expect("it bids or declines"))
}

#[test]
fn a_site_declines_what_it_predicts_to_stand_still_for_longer_than_its_profile_allows() {
    let modes = [Mode::Hybrid, Mode::PostCopy, Mode::PreCopy, Mode::StopAndCopy];
    let still = modes.map(|mode| answered(mode, 0).expect("nothing limits it").downtime_ms);
    assert!(still[0] == still[1] && still.is_sorted() && still[2] < still[3], "{still:?}");
    for (mode, still) in modes.into_iter().zip(still) {
        assert_eq!(answered(mode, still.0).expect("it is within the limit").downtime_ms, still);
        assert_eq!(answered(mode, still.0 - 1), Err(Reason::Downtime(still)));
        assert!(answered(mode, 0).expect("nothing limits it").total_ms > still);
    }
}

#[test]
fn what_a_container_keeps_in_its_gpus_moves_only_between_sites_that_can_move_it() {
    for (kind, gpu_state, moves) in
        [(Kind::Stateful, false, false), (Kind::Stateful, true, true), (Kind::Stateless, false, true)]
    {
        let mut bench = Bench::of(3);
        bench.site.config.gpu_state = gpu_state;
        let mut register = register(7);
        (register.profile.kind, register.profile.gpu) = (kind, 1);
        bench.sees(Event::Registered { owner: site(1), register: register.clone() });
        register.container = id(8);
        bench.sees(Event::Registered { owner: site(ME), register });
        bench.on(Input::Load(Load { gpu: Share { total: 2, used: 0, reserved: 0 }, ..load(1, &[8]) }));
        let effects = bench.opens(7, 1, Offer { gpu: 1, ..foreign(7, 1, &[ME]) });
        assert_eq!(bid(&effects).is_some(), moves, "{kind:?}");
        assert_eq!(declined(&effects), (!moves).then_some(&Reason::GpuState));
        assert_eq!(bench.site.is_movable(&id(8)), moves);
        assert_eq!(bench.on(Input::Operator(OperatorCommand::Drain(true))).is_empty(), !moves, "{kind:?}");
    }
}
