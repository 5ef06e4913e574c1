//! Checks that the simulator catches each deliberate bug. A checker that misses a bug in wrong code proves nothing about
//! correct code.
//!
//! `cargo test --workspace --features godwit-sim/planted --test planted -- --nocapture` prints the seeds that catch them.

use godwit_protocol::Millis;
use godwit_protocol::planted::{Bug, plant};
use godwit_sim::byzantine::Behaviour;
use godwit_sim::campaign::run;
use godwit_sim::plan::{ALONE_SEEDS, EARLY_SEEDS, STRANGER_SEEDS, WRITE_SEEDS};
use godwit_sim::shrink::shrink;
use godwit_sim::{Faults, Plan};
use parking_lot::Mutex;

/// A bug is planted in the whole process, and `cargo test` runs tests as threads of one: they take turns.
static PLANTING: Mutex<()> = Mutex::new(());

/// Seeds after which a bug counts as not caught.
const MAX_SEEDS: usize = 2_000;

/// Where the search starts: a seed that caught the bug. If a change to the simulator makes it miss, the search goes on from
/// there, and the test prints the seed to put here.
const fn known_seed(bug: Bug) -> u64 {
    match bug {
        Bug::IgnoreConstraints => 1,
        Bug::ApproveWithoutWaiting => 3,
        Bug::CrashThaws => 5,
        Bug::ResumeWithoutAbort | Bug::ClockOfReproposals => 6,
        Bug::DoneBeforeFilled => 7,
        Bug::EvictEarly => 23,
        Bug::StaleYield => 30,
        Bug::ForgetGrants => 48,
        Bug::LeaseFromAnswer => 121,
        Bug::ActOnLostLedger => 105,
        Bug::TakeoverAfterAlive => 109,
        Bug::QuorumOffByOne => 209,
        Bug::ReviveAfterYield => ALONE_SEEDS + 55,
        Bug::ResumeOnTimeout => EARLY_SEEDS + 13,
        Bug::RefusalNotJournaled => EARLY_SEEDS + 15,
        Bug::ConstraintEndsEarlyAttempt => EARLY_SEEDS + 2,
        Bug::AcceptHomeless | Bug::NoShareOfClients | Bug::ClaimBlocksVolume | Bug::ForgetVolumesOperator => {
            STRANGER_SEEDS
        }
        Bug::RevokedSiteInherits => STRANGER_SEEDS + 1,
        Bug::CountFleetsByKey | Bug::KeepOrphanedFleets => STRANGER_SEEDS + 4,
        Bug::AnySiteInherits => STRANGER_SEEDS + 19,
        Bug::TakeOverStaleCopy => WRITE_SEEDS,
        Bug::GoOnBeforeStaleCommits => WRITE_SEEDS + 19,
        _ => 0,
    }
}

#[test]
fn every_planted_bug_is_caught() {
    let _planting = PLANTING.lock();
    let (mut missed, mut broken) = (Vec::new(), Vec::new());
    for bug in Bug::ALL {
        plant(Some(bug));
        let protected = matches!(
            bug,
            Bug::LeaseFromAnswer
                | Bug::ApproveWithoutWaiting
                | Bug::ForgetGrants
                | Bug::TakeoverAfterAlive
                | Bug::DropFormerStandby
                | Bug::EvictEarly
        );
        let caught = (known_seed(bug)..).take(MAX_SEEDS).find_map(|seed| {
            let plan = if protected {
                // Few other faults, which would delay a takeover until any lease has ended.
                let faults = Faults { crash: 1, ..Faults::NONE };
                Plan { protected, sites: 4, active: Millis(40_000), ..Plan::new(seed, faults) }
            } else if matches!(bug, Bug::IgnoreConstraints | Bug::ConstraintEndsEarlyAttempt) {
                Plan { liars: vec![(4, Behaviour::Trespasser)], ..Plan::new(seed, Faults::NONE) }
            } else if bug == Bug::ReviveAfterYield || seed >= STRANGER_SEEDS {
                Plan::drawn(seed)
            } else {
                Plan { faults: if seed % 2 == 0 { Faults::ALL } else { Faults::drawn(seed) }, ..Plan::drawn(seed) }
            };
            let violation = run(&plan).violations.first()?.clone();
            Some((seed, plan, violation))
        });
        let Some((seed, plan, violation)) = caught else {
            missed.push(bug);
            continue;
        };
        println!("{bug:?}: caught by seed {seed}: {violation}");
        // What breaks without the bug as well is a defect of its own, and does not show that the bug is seen.
        plant(None);
        let alone = run(&plan).violations.into_iter();
        broken.extend(alone.map(|violation| format!("{violation}\n  replay: godwit-sim {plan}")));
    }
    assert!(missed.is_empty(), "not caught in {MAX_SEEDS} seeds: {missed:?}");
    assert!(broken.is_empty(), "without any bug planted: {}", broken.join("\n"));
}

#[test]
fn a_failing_run_is_made_smaller() {
    let _planting = PLANTING.lock();
    plant(Some(Bug::CrashThaws));
    let mut plans = (0..).take(MAX_SEEDS).map(|seed| Plan { sites: 7, containers: 6, ..Plan::new(seed, Faults::ALL) });
    let plan = plans.find(|plan| !run(plan).violations.is_empty()).expect("the bug is caught");
    let (smaller, violation) = shrink(&plan, |_, _| ()).expect("the bug is caught");
    assert!(violation.contains("two copies"), "{violation}");
    assert!(smaller.sites < plan.sites && smaller.active < plan.active, "{smaller}");
    assert!(run(&smaller).violations.contains(&violation), "the smaller plan fails in the same way again: {smaller}");
}
