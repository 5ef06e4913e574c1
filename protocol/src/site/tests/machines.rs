//! Offers and bids between unlike machines.

use super::versions::{HOST, appended, capabilities, refusal};
use super::*;
use crate::attributes::Attributes;
use crate::handoff::Action;
use crate::machine::{CpuFeatures, MachineTraits, Misfit, SocketKinds};
use crate::protection::Recovery;
use crate::version::{Announcement, SiteStatus};

/// A machine with these instruction sets.
pub(super) fn traits(flags: &[&str]) -> MachineTraits {
    let flags: Vec<_> = flags.iter().copied().map(Text::clipped).collect();
    MachineTraits {
        masking: crate::machine::Masking::Unsupported,
        features: CpuFeatures::of_flags("x86_64", &flags),
        registers: 0b11,
        address_bits: 47,
        can_dump: true,
        fills_late: true,
        turns_off_pointer_authentication: true,
        missing_diag: SocketKinds::default(),
    }
}

/// A site on this kernel that runs container 1, among four.
pub(super) fn owner(kernel: (u16, u16), traits: MachineTraits, allows_one_way: bool) -> Bench {
    let mut bench = Bench::owning(4, &[1]).capable().under(NEWEST_RULES);
    bench.site.config.platform.kernel = kernel;
    bench.site = bench.site.with_machine(traits, allows_one_way);
    bench.loaded(1, &[1]);
    bench
}

impl Bench {
    /// Hears a site with this kernel.
    pub(super) fn hears_machine(&mut self, n: u8, kernel: (u16, u16), traits: Option<MachineTraits>) {
        self.later(1).hears_platform(n, 1, Platform { kernel, ..config().platform });
        let attributes = capabilities(HOST, 1, 1).announced(SiteStatus {
            rules: NEWEST_RULES,
            draining: false,
            engine_absent: false,
        });
        let announcement =
            Announcement { sequence: self.now.0, attributes: traits.iter().fold(attributes, Attributes::with) };
        self.on(Input::Announcement(Signed::sign(&MESH, &key(n), announcement).unwrap()));
    }

    /// Offers container 1 for a reason, and returns the offer with its attributes.
    fn offers_for(&mut self, why: OfferReason) -> (Offer, Attributes) {
        let offer = self.site.draft(id(1), why).unwrap();
        let message = appended(vec![self.site.submit(self.now, offer, &Attributes::default())]);
        let Message::Offer(offer) = message.untagged() else { panic!("{message:?}") };
        (offer.clone(), message.attributes().clone())
    }

    fn opens_tagged(&mut self, source: u8, (body, attributes): (Offer, Attributes)) -> Vec<Effect> {
        self.sees(Event::OfferTagged { offer: offer_id(7), attributes });
        self.opens(7, source, body)
    }

    /// Whether this site serves the first of a ranking for its offer.
    fn serves(&mut self, why: OfferReason, ranking: &[u8]) -> bool {
        let offer = self.offers_for(why);
        self.opens_tagged(ME, offer);
        let award = Award { ranking: ranking.iter().map(|n| Ranked { site: site(*n), score: 1 }).collect() };
        let is_serve =
            |effect: &Effect| matches!(effect, Effect::Do(task) if matches!(task.action, Action::Serve { .. }));
        self.sees(Event::Awarded { offer: offer_id(7), award }).iter().any(is_serve)
    }
}

/// Why a site on this machine declines the offer of site 1, on Linux 6.12 without further instruction sets.
fn answer(kernel: (u16, u16), own: MachineTraits, (body, attributes): (Offer, Attributes)) -> Option<Reason> {
    let mut bench = owner(kernel, own, false);
    bench.hears_machine(1, (6, 12), Some(traits(&[])));
    let effects =
        bench.opens_tagged(1, (Offer { container: id(7), named: List::first([site(ME)]), ..body }, attributes));
    declined(&effects).cloned().or_else(|| refusal(effects).map(|other| panic!("{other}")))
}

const MANUAL: OfferReason = OfferReason::Manual { prefer: None };
const OVERLOAD: OfferReason = OfferReason::Overload { cpu: PerMille(0), memory: PerMille(600) };

#[test]
fn an_older_kernel_takes_a_container_that_started_on_it_or_is_forced() {
    let (older, mut newer) = (owner((6, 1), traits(&[]), false), owner((6, 12), traits(&[]), false));
    assert_eq!(answer((6, 1), traits(&[]), newer.offers_for(MANUAL)), Some(Reason::Kernel));
    newer.site.force_migration(id(1), true);
    assert_eq!(answer((6, 1), traits(&[]), newer.offers_for(MANUAL)), None);
    assert_eq!(answer((6, 1), traits(&[]), newer.offers_for(OfferReason::Drain)), Some(Reason::Kernel));
    newer.on(Input::Observed(Observation::Needs([(id(1), older.site.process_needs(&id(1)))].into())));
    assert_eq!(answer((6, 1), traits(&[]), newer.offers_for(OfferReason::Drain)), None);
}

#[test]
fn a_bidder_with_more_register_state_declines_even_a_forced_offer() {
    let mut source = owner((6, 12), traits(&[]), true);
    source.site.force_migration(id(1), true);
    let reason = answer((6, 12), MachineTraits { registers: 0xe3, ..traits(&["avx512f"]) }, source.offers_for(MANUAL));
    assert_eq!(reason, Some(Misfit::MoreRegisters("AVX-512").into()));
}

#[test]
fn only_an_operator_or_a_setting_sends_a_container_one_way() {
    for (why, allows_one_way, goes) in
        [(OVERLOAD, false, false), (OVERLOAD, true, true), (MANUAL, false, true), (OfferReason::Drain, false, true)]
    {
        let mut source = owner((6, 12), traits(&[]), allows_one_way);
        source.hears_machine(2, (6, 12), Some(traits(&["aes"])));
        let offer = source.offers_for(why.clone());
        assert_eq!(offer.1.get::<OfferedNeeds>().unwrap().is_one_way(&site(2)), goes, "{why:?}");
        assert_eq!(answer((6, 12), traits(&["aes"]), offer).is_none(), goes, "{why:?}");
    }
}

#[test]
fn a_source_passes_over_a_one_way_winner() {
    let preferred = OfferReason::Manual { prefer: Some(site(1)) };
    for (why, ranking, is_served) in [
        (OVERLOAD, &[1][..], false),
        (OVERLOAD, &[2, 1], true),
        (OfferReason::Drain, &[1], true),
        (OfferReason::Drain, &[1, 2], false),
        (preferred, &[1, 2], true),
    ] {
        let mut source = owner((6, 1), traits(&[]), false);
        source.hears_machine(1, (6, 12), Some(traits(&["aes"])));
        source.hears_machine(2, (6, 12), Some(traits(&[])));
        assert_eq!(source.serves(why.clone(), ranking), is_served, "{why:?} {ranking:?}");
    }
}

#[test]
fn a_site_without_userfaultfd_takes_pre_copy_and_predicts_its_downtime() {
    let (usual, without) = (traits(&[]), MachineTraits { fills_late: false, ..traits(&[]) });
    let downtime = |own| bid(&owner((6, 12), own, false).opens(7, 1, foreign(7, 1, &[ME]))).unwrap().downtime_ms;
    assert!(downtime(without) > downtime(usual));
    let mut source = owner((6, 12), usual, false);
    source.hears_machine(1, (6, 12), Some(without));
    let modes = [Mode::Hybrid, Mode::PostCopy, Mode::StopAndCopy];
    assert_eq!(
        modes.map(|mode| source.site.mode_towards(&site(1), mode)),
        [Mode::PreCopy, Mode::PreCopy, Mode::StopAndCopy]
    );
    assert_eq!(modes.map(|mode| source.site.mode_towards(&site(2), mode)), modes);
}

#[test]
fn a_far_standby_is_left_out_unless_it_is_the_nearest_on_another_network() {
    let mut bench = owner((6, 12), traits(&[]), false);
    for (n, micros) in [(1, 400), (2, 5_000), (3, 30_000)] {
        bench.hears_machine(n, (6, 12), Some(traits(&[])));
        bench.site.sample_round_trip(site(n), micros);
    }
    let near = |bench: &Bench| {
        let mut candidates = vec![site(1), site(2), site(3)];
        bench.site.retain_near_standbys(&mut candidates);
        candidates
    };
    assert_eq!(near(&bench), [site(1), site(2)]);
    bench.site.peers.get_mut(&site(3)).unwrap().capacity.network = Text::clipped("elsewhere");
    assert_eq!(near(&bench), [site(1), site(2), site(3)]);
}

#[test]
fn a_standby_stops_fitting_when_its_machine_changes() {
    let mut bench = owner((6, 12), traits(&[]), false);
    let candidates = |bench: &Bench, recovery| bench.site.standby_candidates(bench.now, &id(1), recovery).unwrap().1;
    bench.hears_machine(1, (6, 12), Some(traits(&["aes"])));
    assert_eq!(
        (bench.site.standby_misfit(&id(1), &site(1)), candidates(&bench, Recovery::Resume)),
        (None, vec![site(1)])
    );
    bench.hears_machine(1, (6, 1), Some(traits(&[])));
    assert!(matches!(bench.site.standby_misfit(&id(1), &site(1)), Some(Misfit::Kernel { .. })));
    assert_eq!([Recovery::Resume, Recovery::Restart].map(|it| candidates(&bench, it).len()), [0, 1]);
}
