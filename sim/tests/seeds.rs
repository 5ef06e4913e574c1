//! Fixed seeds; `godwit-sim --seed N --trace FILE` shows how one went.

use godwit_protocol::Millis;
use godwit_sim::byzantine::Behaviour;
use godwit_sim::campaign::{Total, Until, campaign};
use godwit_sim::marks::Mark;
use godwit_sim::plan::{
    ALONE_SEEDS, BOUNDED_SEEDS, EARLY_SEEDS, FLEET_SEEDS, REBOOT_SEEDS, SLEEP_SEEDS, STRANGER_SEEDS, WRITE_SEEDS,
};
use godwit_sim::world::Traffic;
use godwit_sim::{Faults, Plan, Summary, World};

fn run(plan: Plan) -> Summary {
    World::new(plan, false).run()
}

/// Runs seeds on all cores; all of them must be clean.
fn all(first: u64, runs: u64, plan: impl Fn(u64) -> Plan + Sync) -> Total {
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (total, _) = campaign(first, Until::Runs(runs), threads, plan, |_, _| ());
    let broken: Vec<String> =
        total.broken.iter().map(|(plan, violation)| format!("{violation}\n  replay: godwit-sim {plan}")).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    total
}

#[test]
fn without_faults_every_award_is_handed_over() {
    // A rolling upgrade restarts sites, which is a fault.
    for plan in (0..6).map(|seed| Plan::new(seed, Faults::NONE)).filter(|plan| !plan.upgrades()) {
        let summary = run(plan);
        assert_eq!(summary.violations, Vec::<String>::new());
        assert!(summary.received > 0, "{summary:?}");
        assert_eq!(summary.received, summary.closed, "{summary:?}");
        assert_eq!((summary.passed, summary.returned), (0, 0), "{summary:?}");
    }
}

/// For the default suite.
#[test]
fn promises_hold_on_a_sample_of_seeds() {
    let total = all(0, 12, |seed| Plan { protected: seed % 4 == 1, ..Plan::drawn(seed) });
    assert!(total.received > 20, "{total:?}");
}

#[test]
fn early_handoffs_keep_one_copy_on_a_sample_of_seeds() {
    for first in [EARLY_SEEDS, ALONE_SEEDS + EARLY_SEEDS] {
        let total = all(first, 4, Plan::drawn);
        assert!(total.marks.count(Mark::ResumedEarly) > 0, "{total:?}");
    }
}

#[test]
fn promises_hold_with_bounded_neighbourhoods() {
    let total = all(BOUNDED_SEEDS, 8, |seed| Plan { protected: seed % 4 == 1, ..Plan::drawn(seed) });
    assert!(
        [Mark::DialledOnDemand, Mark::SilenceReported].iter().all(|mark| total.marks.count(*mark) > 0),
        "{total:?}"
    );
    let liars: Vec<_> = [0, 4, 5, 6].map(|site| (site, Behaviour::LyingNeighbour)).into();
    let total = all(BOUNDED_SEEDS, 2, |seed| Plan { sites: 10, liars: liars.clone(), ..Plan::new(seed, Faults::NONE) });
    assert!(total.received > 5, "{total:?}");
}

#[test]
fn no_container_runs_twice_while_sites_work_alone_pass_seats_on_and_recover() {
    let total = all(ALONE_SEEDS, 32, Plan::drawn);
    let common = [
        Mark::RevivedAlone,
        Mark::RevivalWaits,
        Mark::OfferRenounced,
        Mark::ChangedAlone,
        Mark::PendingRenamed,
        Mark::PendingReaddressed,
        Mark::PendingVolumeRenamed,
        Mark::VolumeMoved,
        Mark::SeatPassed,
        Mark::TwoThirdsDecide,
        Mark::QuorumRecovered,
        Mark::ClockCorrected,
        Mark::TimeSetBack,
    ];
    for mark in common {
        assert!(total.marks.count(mark) > 0, "{} was never reached", mark.name());
    }
}

#[test]
fn slots_fill_and_rollouts_end_on_a_sample_of_seeds() {
    let total = all(FLEET_SEEDS, 10, Plan::drawn);
    for mark in [Mark::SpecificationRefused, Mark::UpdatedInPlace, Mark::StartedFirst, Mark::MemberMoved] {
        assert!(total.marks.count(mark) > 0, "{} was never reached", mark.name());
    }
}

#[test]
fn slots_fill_and_rollouts_end_whatever_goes_wrong() {
    let total = all(FLEET_SEEDS + 10, 100, Plan::drawn);
    let of_fleets = Mark::SpecificationServed..=Mark::LiveReplicaReplaced;
    for mark in Mark::ALL.iter().filter(|mark| of_fleets.contains(mark) && **mark != Mark::SpecificationLost) {
        assert!(total.marks.count(*mark) > 0, "{} was never reached", mark.name());
    }
}

#[test]
fn sleepers_wake_once_and_whole_on_a_sample_of_seeds() {
    let total = all(SLEEP_SEEDS, 12, Plan::drawn);
    for mark in [Mark::Woken, Mark::SleeperMoved, Mark::SleeperTakenOver] {
        assert!(total.marks.count(mark) > 0, "{} was never reached", mark.name());
    }
}

#[test]
fn reboots_keep_the_quorum_and_containers_return_on_a_sample_of_seeds() {
    let total = all(REBOOT_SEEDS, 24, Plan::drawn);
    for mark in Mark::ALL.iter().filter(|mark| (Mark::Rebooted..=Mark::ReturnedAfterDrain).contains(mark)) {
        assert!(total.marks.count(*mark) > 0, "{} was never reached", mark.name());
    }
}

#[test]
fn a_stranger_takes_and_blocks_nothing_on_a_sample_of_seeds() {
    let total = all(STRANGER_SEEDS, 12, Plan::drawn);
    for mark in Mark::ALL.iter().filter(|mark| (Mark::SuccessorNamed..=Mark::OrphansDropped).contains(mark)) {
        assert!(total.marks.count(*mark) > 0, "{} was never reached", mark.name());
    }
}

#[test]
fn no_acknowledged_write_is_lost_on_a_sample_of_seeds() {
    // These seeds have containers without and with groups and updates.
    let total = all(WRITE_SEEDS + 492, 16, Plan::drawn);
    for mark in [Mark::ReplyStalled, Mark::RolesSwapped, Mark::TakenOverInStep] {
        assert!(total.marks.count(mark) > 0, "{} was never reached", mark.name());
    }
}

#[test]
fn a_replica_that_finds_no_bidder_does_not_keep_its_slots_surplus_member() {
    all(FLEET_SEEDS + 1_431, 1, Plan::drawn);
}

#[test]
fn an_idle_members_traffic_and_connections_do_not_grow_with_the_mesh() {
    let [small, large] = [32, 96].map(|sites| Traffic::measure(sites, 0, Millis(60_000)).unwrap().member);
    assert!(large.bytes_per_second < small.bytes_per_second * 5 / 4 && large.connections < 24, "{small:?}, {large:?}");
}

#[test]
fn promises_hold_whatever_goes_wrong() {
    let mut total = all(0, 60, Plan::drawn);
    let stormy = all(1_000, 30, |seed| Plan { faults: Faults::ALL, ..Plan::drawn(seed) });
    total.marks.add(&stormy.marks);
    // The seeds must reach the rare paths too, or they prove nothing about them.
    let common = [
        Mark::TargetDiesBeforeYield,
        Mark::TargetDiesAfterYield,
        Mark::RestoreFails,
        Mark::RestoreFailsBeforeCommit,
        Mark::TargetDiesDuringFill,
        Mark::SourceDiesDuringFill,
        Mark::Undecided,
        Mark::RunnerUp,
        Mark::RestartInHandoff,
        Mark::DiskFull,
        Mark::HostLost,
        Mark::WarmReused,
        Mark::Reproposal,
        Mark::WalReplay,
        Mark::MempoolFull,
        Mark::UpgradeInHandoff,
        Mark::InstalledLate,
        Mark::ParameterSet,
        Mark::FrozenOnArrival,
        Mark::AbortedOnTurn,
        Mark::OfferDisplaced,
        Mark::RestartWhileWaiting,
    ];
    for mark in common {
        assert!(total.marks.count(mark) > 0, "{} was never reached", mark.name());
    }
    assert!(total.received + stormy.received > 300, "{total:?}");
}

#[test]
fn no_site_is_served_a_container_that_excludes_it() {
    let total = all(0, 8, |n| {
        let (seed, liars) = (3 * n + 1, vec![(0, Behaviour::Trespasser), (4, Behaviour::Trespasser)]);
        Plan { liars, protected: n % 4 == 0, active: Millis(60_000), ..Plan::new(seed, Faults::drawn(seed)) }
    });
    assert!([Mark::ExcludedBid, Mark::ConfinedServed].iter().all(|mark| total.marks.count(*mark) > 10), "{total:?}");
}

#[test]
fn only_the_owner_of_a_protected_container_is_reachable_whatever_goes_wrong() {
    let mut total = all(0, 12, |seed| Plan { protected: true, ..Plan::drawn(seed) });
    // With few other faults the ledger goes on, and most outages end in a recovery.
    let few = |seed| Plan::new(seed, Faults { crash: 1, ..Faults::NONE });
    total.marks.add(&all(0, 48, |seed| Plan { protected: true, sites: 4, active: Millis(40_000), ..few(seed) }).marks);
    let faults = [
        Mark::TakenFromDeadMachine,
        Mark::TakenFromCutOff,
        Mark::TakenFromDeadProcess,
        Mark::EvictedRunning,
        Mark::StandbyLosesPower,
        Mark::OwnerDiesInCheckpoint,
        Mark::TakeoverEndsOffer,
        Mark::CheckpointOutlivesMove,
        Mark::FormerStandbyTakesOver,
        Mark::PassedOn,
        Mark::OwnCopyResumes,
        Mark::SourceResumes,
        Mark::MemoryLost,
        Mark::CheckpointInOffer,
        Mark::FenceClosed,
        Mark::UnfencedWithoutLease,
        Mark::SuspicionRefuted,
    ];
    for mark in faults {
        assert!(total.marks.count(mark) > 0, "{} was never reached", mark.name());
    }
    let calm = run(Plan { protected: true, ..Plan::new(0, Faults::NONE) });
    assert_eq!((calm.violations, calm.takeovers, calm.marks.count(Mark::SuspicionRefuted)), (vec![], 0, 0));
}

#[test]
fn nobody_who_lies_makes_an_honest_site_break_a_promise() {
    for behaviour in Behaviour::ALL {
        // As a validator, as a member, and as both at once with faults besides.
        let as_validator = |seed| Plan { liars: vec![(0, *behaviour)], ..Plan::new(seed, Faults::NONE) };
        let as_member = |seed| Plan { liars: vec![(4, *behaviour)], ..Plan::new(seed, Faults::NONE) };
        let stormy =
            |seed| Plan { liars: vec![(1, *behaviour), (4, *behaviour)], ..Plan::new(seed, Faults::drawn(seed)) };
        let total = all(0, 2, as_validator);
        all(10, 1, as_member);
        all(20, 2, stormy);
        let noticed = match behaviour {
            Behaviour::BadProposer => Some(Mark::BadProposal),
            Behaviour::EquivocatingVoter => Some(Mark::Equivocation),
            Behaviour::Flooder => Some(Mark::MempoolFull),
            Behaviour::Replayer => Some(Mark::Forgery),
            _ => None,
        };
        if let Some(mark) = noticed {
            assert!(total.marks.count(mark) > 0, "{} was not noticed", behaviour.name());
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_events() {
    let plan = |seed| Plan { faults: Faults::ALL, ..Plan::drawn(seed) };
    let (once, again) = (run(plan(7)), run(plan(7)));
    assert_eq!(once, again);
    assert_ne!(once.trace_hash, run(plan(8)).trace_hash);
}

#[test]
fn a_removal_and_a_demotion_of_one_site_do_not_undo_each_other_for_ever() {
    all(BOUNDED_SEEDS + 171, 1, Plan::drawn);
}

#[test]
fn a_bid_is_judged_without_the_room_that_its_step_reserves_for_a_requested_one() {
    all(BOUNDED_SEEDS + 1_408, 1, Plan::drawn);
}

#[test]
fn a_validator_that_withholds_blocks_keeps_no_site_from_catching_up() {
    all(BOUNDED_SEEDS + 399, 1, Plan::drawn);
}

#[test]
fn a_registration_that_was_submitted_twice_is_not_committed_after_its_removal() {
    all(ALONE_SEEDS + 1_888, 1, Plan::drawn);
}

#[test]
fn a_pledged_site_catches_up_although_the_others_have_pruned_its_recovery() {
    all(ALONE_SEEDS + 1_048, 1, Plan::drawn);
}

#[test]
fn a_site_that_has_missed_a_recovery_catches_up_before_it_takes_part_in_the_next() {
    all(ALONE_SEEDS + EARLY_SEEDS + 990, 1, Plan::drawn);
}
