use super::*;
use crate::bounded::{List, Text};
use crate::container::Needs;
use crate::id::Hash;
use crate::record::done::Spans;
use crate::record::offer::OfferReason;
use crate::site::FileFootprint;
use crate::{Address, Epoch, ImageId, MilliCpu};

const NOW: Time = Time(1_000_000);
const MEMORY: Bytes = Bytes(256 << 20);
const SMALL: Footprint = Footprint { processes: 1, threads: 1, mappings: 20, descriptors: 5 };
const LARGE: Footprint = Footprint { processes: 15, threads: 15, mappings: 3_700, descriptors: 400 };

fn offer() -> Offer {
    let (architecture, image) = (Text::clipped("x86_64"), ImageId([0; 32]));
    Offer {
        container: ContainerId([1; 16]),
        epoch: Epoch(1),
        source_address: Address([192, 0, 2, 1].into()),
        size: MEMORY,
        cpu: MilliCpu(0),
        gpu: 0,
        memory: MEMORY,
        why: OfferReason::Drain,
        needs: Needs { architecture, cpu_features: List::default(), kernel: PAGEMAP_SCAN, criu: 0, image },
        named: List::default(),
        window: Millis(1_000),
    }
}

fn moved(bytes: u64, fill_ms: u64) -> Done {
    let spans = Spans { prepare_ms: Millis(PREPARE_MS), fill_ms: Millis(fill_ms), ..Spans::default() };
    Done { offer: OfferId([1; 32]), spans, bytes: Bytes(bytes), late_root: Hash::ZERO }
}

fn stood(ms: u64) -> Done {
    Done { spans: Spans { switch_ms: Millis(ms), ..Spans::default() }, ..moved(0, 0) }
}

fn paced(moves: impl IntoIterator<Item = Done>) -> Pace {
    let mut pace = Pace::default();
    moves.into_iter().for_each(|done| pace.learn(NOW, Mode::Hybrid, &offer(), None, &done));
    pace
}

fn nearby(footprint: Footprint) -> Basis {
    Basis {
        source_kernel: None,
        facts: DowntimeFacts { footprint, ..DowntimeFacts::default() },
        data: DataFootprint::default(),
        files: FileBytes::default(),
        image: Bytes(0),
        link: None,
        places_late: false,
        is_early: false,
        source_us: 0,
        quorum_us: 0,
    }
}

fn predicted(pace: &Pace, mode: Mode, basis: &Basis) -> u64 {
    pace.forecast(NOW, mode, MEMORY, MEMORY, Some(basis)).downtime_ms.0
}

#[test]
fn the_pace_is_the_median_of_the_last_moves_and_small_ones_say_nothing() {
    let rate = |moves: &[Done]| paced(moves.iter().copied()).rates.median(NOW);
    assert_eq!(rate(&[moved(1 << 20, 1), moved(1 << 30, 0)]), None);
    let mut moves = [5, 1_000, 7].map(|rate| moved(rate << 24, 1 << 24)).to_vec();
    assert_eq!(rate(&moves), Some(7));
    moves.extend([moved(3 << 24, 1 << 24); REMEMBERED]);
    assert_eq!(rate(&moves), Some(3));
    assert_eq!(paced(moves).rates.0.len(), REMEMBERED);
}

#[test]
fn a_standstill_is_predicted_from_those_that_were_measured() {
    let mut pace = paced([stood(110), stood(0), stood(500), stood(90)]);
    for (mode, took) in [(Mode::StopAndCopy, 9_000), (Mode::Restart, 3_000)] {
        pace.learn(NOW, mode, &offer(), None, &stood(took));
    }
    assert_eq!(pace.forecast(NOW, Mode::Hybrid, MEMORY, MEMORY, None).downtime_ms, Millis(110));
    assert_eq!(standstill(Mode::Hybrid, MEMORY), Millis(STANDSTILL_MS));
    assert!(standstill(Mode::StopAndCopy, MEMORY) > Millis(2_000));
}

#[test]
fn a_slow_arrival_is_forgotten_though_no_other_follows_it() {
    let pace = paced([stood(572), moved(1 << 30, 100_000)]);
    let predicted = |now| pace.forecast(now, Mode::StopAndCopy, MEMORY, MEMORY, None).downtime_ms;
    assert!(predicted(NOW.after(FRESH)) > Millis(20_000));
    assert_eq!(predicted(NOW.after(FRESH).after(Millis(1))), standstill(Mode::StopAndCopy, MEMORY));
}

#[test]
fn the_arrival_of_a_large_container_does_not_raise_the_bid_for_a_small_one() {
    let (mut pace, small, large) = (Pace::default(), nearby(SMALL), nearby(LARGE));
    let [before, long] = [&small, &large].map(|basis| predicted(&pace, Mode::Hybrid, basis));
    assert!(long > 3 * before);
    pace.learn(NOW, Mode::Hybrid, &offer(), Some(&large), &stood(long));
    assert!(predicted(&pace, Mode::Hybrid, &small).abs_diff(before) <= 1);
}

#[test]
fn a_slow_site_bids_more_for_every_container() {
    let (mut pace, small, large) = (Pace::default(), nearby(SMALL), nearby(LARGE));
    let [short, long] = [&small, &large].map(|basis| predicted(&pace, Mode::Hybrid, basis));
    pace.learn(NOW, Mode::Hybrid, &offer(), Some(&small), &stood(3 * short));
    assert!(predicted(&pace, Mode::Hybrid, &large).abs_diff(3 * long) < long / 10);
}

#[test]
fn a_container_that_costs_more_than_its_footprint_takes_that_to_the_next_site() {
    let (mut pace, mut basis) = (paced([stood(STANDSTILL_MS); 3]), nearby(SMALL));
    let usual = predicted(&pace, Mode::Hybrid, &basis);
    pace.learn(NOW, Mode::Hybrid, &offer(), Some(&basis), &stood(4 * usual));
    assert_eq!(predicted(&pace, Mode::Hybrid, &basis), usual);
    basis.facts.moves = pace.local[&offer().container].moves.clone();
    assert!(predicted(&Pace::default(), Mode::Hybrid, &basis).abs_diff(4 * usual) <= 1);
}

#[test]
fn distance_and_writes_add_to_the_downtime() {
    let (pace, near) = (Pace::default(), nearby(SMALL));
    let far = Basis { source_us: 100_000, quorum_us: 100_000, ..near.clone() };
    let added = predicted(&pace, Mode::Hybrid, &far) - predicted(&pace, Mode::Hybrid, &near);
    assert!((150..200).contains(&added), "{added}");
    let early = Basis { is_early: true, ..far };
    assert_eq!(predicted(&pace, Mode::Hybrid, &early) - predicted(&pace, Mode::Hybrid, &near), 50);
    let writing = |rate| Basis { facts: DowntimeFacts { dirty_rate: Some(Bytes(rate)), ..near.facts.clone() }, ..near };
    let [idle, busy] = [0, 100 << 20].map(|rate| predicted(&pace, Mode::PreCopy, &writing(rate)));
    assert!(busy > idle + 150, "{idle} and {busy}");
}

#[test]
fn a_measured_link_and_a_lacking_image_count_in_the_total() {
    let total = |basis| Pace::default().forecast(NOW, Mode::Hybrid, MEMORY, MEMORY, Some(&basis)).total_ms.0;
    let radio = Basis { link: Some(Bytes(2_500_000)), ..nearby(Footprint::default()) };
    assert!((MEMORY.0 / 2_500..MEMORY.0 / 2_500 + 1_000).contains(&total(radio.clone())));
    assert_eq!(total(Basis { image: Bytes(100_000_000), ..radio.clone() }) - total(radio), 16_000 + 2_500);
}

#[test]
fn pages_that_are_placed_after_the_resume_add_no_downtime() {
    let downtime = |places_late| {
        let mut basis = Basis { places_late, ..nearby(Footprint::default()) };
        basis.facts.dirty_rate = Some(Bytes(1 << 20));
        Pace::default().forecast(NOW, Mode::PreCopy, MEMORY, MEMORY, Some(&basis)).downtime_ms.0
    };
    assert_eq!(downtime(false) - downtime(true), MEMORY.0 / PLACED_PER_MS);
}

#[test]
fn connections_last_writes_and_untracked_files_add_to_the_downtime() {
    let added = |files, connections| {
        let basis = Basis { data: DataFootprint { files, connections }, ..nearby(SMALL) };
        let [with, without] = [basis, nearby(SMALL)].map(|basis| predicted(&Pace::default(), Mode::Hybrid, &basis));
        with - without
    };
    let tracked = FileFootprint { size: Bytes(4_000_000_000), names: 200_000, ..FileFootprint::default() };
    assert_eq!(added(tracked, 0), 0);
    assert_eq!(added(tracked, 1_000), 140);
    assert_eq!(added(FileFootprint { write_rate: Bytes(220_000_000), ..tracked }, 0), 600 + 33);
    assert_eq!(added(FileFootprint { untracked_names: tracked.names, ..tracked }, 0), 1_000);
    assert_eq!(added(FileFootprint { untracked_changed: tracked.size, ..tracked }, 0), 2_000);
    let most = Bytes(u64::MAX);
    let lie =
        FileFootprint { size: most, names: 0, write_rate: most, untracked_names: most.0, untracked_changed: most };
    assert!(added(lie, u32::MAX) > 1_000_000);
}

#[test]
fn a_move_that_took_as_long_as_its_connections_predicted_changes_no_prediction() {
    let data = DataFootprint { connections: 10_000, ..DataFootprint::default() };
    let (mut pace, mut crowded) = (Pace::default(), Basis { data, ..nearby(SMALL) });
    let before = predicted(&pace, Mode::Hybrid, &crowded);
    pace.learn(NOW, Mode::Hybrid, &offer(), Some(&crowded), &stood(before));
    crowded.facts.moves = pace.local[&offer().container].moves.clone();
    assert!(predicted(&pace, Mode::Hybrid, &crowded).abs_diff(before) <= 3);
}

#[test]
fn a_burst_of_writes_that_had_ended_by_the_freeze_makes_no_later_move_seem_free() {
    let files = FileFootprint { size: Bytes(1 << 32), write_rate: Bytes(1 << 30), ..FileFootprint::default() };
    let (mut pace, burst) = (Pace::default(), Basis { data: DataFootprint { files, connections: 0 }, ..nearby(SMALL) });
    pace.learn(NOW, Mode::Hybrid, &offer(), Some(&burst), &stood(100));
    assert!(pace.local.get(&offer().container).is_none_or(|local| local.moves.is_empty()));
}
