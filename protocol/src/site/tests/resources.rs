//! Reservations, measured use, and the migrations that may pass a site's thresholds.

use super::*;
use crate::policy::reservation::Reservation;

const MARGIN: u64 = 16 << 20;

fn registers(bench: &mut Bench, owner: u8, (cpu, memory): (u32, u64), reservation: Reservation) {
    let profile = Profile { cpu: MilliCpu(cpu), memory: Bytes(memory), ..register(7).profile };
    bench.sees(Event::Registered { owner: site(owner), register: Register { profile, ..register(7) } });
    bench.sees(Event::ContainerTagged { container: id(7), attributes: Attributes::default().with(&reservation) });
}

fn reserving(cpu: u32, memory: u64) -> Reservation {
    Reservation { cpu: Some(MilliCpu(cpu)), memory: Some(Bytes(memory)) }
}

#[test]
fn an_offer_carries_the_reservation_or_else_the_limit_or_else_the_measured_use() {
    let measured = GIB + GIB / 4 + MARGIN;
    for (limits, reservation, expected) in [
        ((900, 4 * GIB), Reservation::default(), (900, 4 * GIB)),
        ((900, 4 * GIB), reserving(50, 2 * GIB), (50, 2 * GIB)),
        ((0, 0), Reservation::default(), (125, measured)),
        ((0, 0), reserving(50, GIB / 2), (50, measured)),
        ((110, GIB), reserving(0, 0), (110, GIB)),
    ] {
        let mut bench = Bench::of(3);
        registers(&mut bench, ME, limits, reservation);
        bench.loaded(1, &[7]);
        let offer = bench.site.draft(id(7), OfferReason::Drain).unwrap();
        assert_eq!((offer.cpu.0, offer.memory.0), expected);
    }
}

#[test]
fn a_requested_migration_is_declined_only_if_the_container_does_not_fit() {
    let (chosen, manual) = (foreign(7, 0, &[]).why, OfferReason::Manual { prefer: None });
    for (why, cpu_used, cpu_limit, memory, is_taken) in [
        (chosen.clone(), 0, 0, 1, true),
        (chosen.clone(), 0, 0, 2, false),
        (chosen, 10_000, 0, 1, false),
        (OfferReason::Drain, 10_000, 0, 6, true),
        (OfferReason::Drain, 0, 0, 7, false),
        (manual.clone(), 9_000, 1_000, 6, true),
        (manual, 9_500, 1_000, 1, false),
    ] {
        let (mut bench, mut load) = (Bench::of(3), load(4, &[]));
        load.cpu.used = MilliCpu(cpu_used);
        bench.on(Input::Load(load));
        registers(&mut bench, 1, (cpu_limit, 0), Reservation::default());
        let offer = Offer { why, ..foreign(7, memory, &[ME]) };
        assert_eq!(bid(&bench.opens(7, 1, offer.clone())).is_some(), is_taken, "{offer:?}");
    }
}

#[test]
fn a_site_keeps_the_unused_part_of_a_running_containers_reservation() {
    let mut bench = Bench::of(3);
    registers(&mut bench, ME, (0, 0), reserving(0, 3 * GIB));
    bench.loaded(1, &[7]);
    assert_eq!(bench.reserved(), 2);
    bench.loaded(1, &[]);
    assert_eq!(bench.reserved(), 0);
}

#[test]
fn a_guest_without_a_limit_is_declined_if_the_sites_ceiling_would_kill_it() {
    for (limit, memory, is_taken) in [(0, 1, true), (0, 2, false), (2 * GIB, 2, true)] {
        let mut bench = Bench::of(3);
        bench.site = bench.site.with_guest_memory(Bytes(GIB));
        bench.loaded(1, &[]);
        registers(&mut bench, 1, (0, limit), Reservation::default());
        assert_eq!(bid(&bench.opens(7, 1, foreign(7, memory, &[ME]))).is_some(), is_taken);
    }
}

#[test]
fn a_reservation_above_the_limit_keeps_only_the_limit() {
    let mut bench = Bench::of(3);
    registers(&mut bench, ME, (300, 2 * GIB), reserving(u32::MAX, u64::MAX));
    bench.loaded(1, &[7]);
    assert_eq!((bench.site.capacity(bench.now).unwrap().cpu.reserved.0, bench.reserved()), (200, 1));
}

#[test]
fn a_standby_keeps_room_for_the_reported_use_within_the_limit_and_a_guests_ceiling() {
    for (limit, reserved, ceiling, expected) in [(0, 0, 9, 5), (3, 1, 9, 3), (0, 6, 9, 6), (8, 1, 2, 2), (8, 3, 2, 3)] {
        let mut bench = Bench::of(3);
        bench.site = bench.site.with_guest_memory(Bytes(ceiling * GIB));
        bench.loaded(1, &[]);
        registers(&mut bench, 1, (0, limit * GIB), reserving(0, reserved * GIB));
        bench.site.note_standby_memory(id(7), Bytes(4 * GIB));
        assert_eq!(bench.reserved(), 0);
        bench.site.keep_room_for([id(7)].into());
        assert_eq!(bench.reserved(), expected);
    }
}

#[test]
fn a_site_that_has_just_started_bids_by_its_first_sample_and_claims_no_lack_of_room() {
    let unmeasured = Reason::Failed(Text::clipped("it has just started, and has not measured its load yet"));
    let (mut bench, sample) = (Bench::of(3), load(1, &[]));
    assert_eq!(declined(&bench.opens(4, 1, foreign(4, 1, &[ME]))), Some(&unmeasured));

    bench.site = bench.site.with_first_sample(sample.cpu, sample.memory);
    assert_eq!(bench.site.capacity(bench.now), None, "the sample is not gossiped");
    assert!(bid(&bench.opens(5, 1, foreign(5, 3, &[ME]))).is_some());
    assert_eq!(declined(&bench.opens(6, 1, foreign(6, 3, &[ME]))), Some(&unmeasured), "the bid has reserved its room");
    assert_eq!(declined(&bench.opens(7, 1, Offer { gpu: 1, ..foreign(7, 1, &[ME]) })), Some(&unmeasured));

    bench.loaded(4, &[]);
    assert_eq!(declined(&bench.opens(8, 1, foreign(8, 1, &[ME]))), Some(&Reason::Memory));
}
