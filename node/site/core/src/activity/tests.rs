//! Every pair of the table, the rules that hold across its rows, and the life of a claim.

use std::path::Path;
use std::sync::Arc;

use godwit_containers::Range;
use godwit_containers::config::{Config, EngineKind};
use godwit_containers::lazy::LazyRuntime;
use godwit_dataplane::tunnel::Tunnel;
use godwit_protocol::MeshId;

use super::*;

const WEB: ContainerId = ContainerId([1; 16]);
const SIDECAR: ContainerId = ContainerId([2; 16]);

/// The requests that may give a container processes.
const STARTS: [Request; 7] = {
    use Request::*;
    [Start, Update, StartFirst, Wake, PolicyStart, JobRun, Revive]
};

/// A runtime whose engine never answers.
pub fn absent_engine(root: &Path) -> Arc<LazyRuntime> {
    let mesh = MeshId([1; 32]);
    let range = Range::of(&mesh, [10, 77, 0, 0].into(), 16);
    let config = Config {
        state: root.join("engine"),
        run: root.join("run"),
        criu: "criu".into(),
        mesh,
        range,
        tunnel: Tunnel::new().0,
        firewall: godwit_dataplane::Firewall::new(range),
    };
    Arc::new(LazyRuntime::new(EngineKind::Docker(root.join("no-engine.sock")), config))
}

/// An activity's row in the manual, which lists each request that does not simply go.
fn row(activity: Activity) -> String {
    let cell = |is_shown: fn(Decision) -> bool| {
        let names = Request::ALL.iter().filter_map(|&request| {
            let whose = match [true, false].map(|is_own| is_shown(decide(request, activity, is_own))) {
                [true, true] => "",
                [true, false] => "¹",
                [false, true] => "²",
                [false, false] => return None,
            };
            Some(format!("{request:?}{whose}"))
        });
        names.collect::<Vec<_>>().join(", ")
    };
    let (refused, waits) = (cell(|it| it == Decision::Refuse), cell(|it| it == Decision::Wait));
    format!("| {activity:?} | {refused} | {waits} | {} |\n", cell(|it| matches!(it, Decision::First(_))))
}

#[test]
fn every_pair_is_decided_as_the_manual_says() {
    for &activity in Activity::ALL {
        for &request in Request::ALL {
            let [own, other] = [true, false].map(|is_own| decide(request, activity, is_own));
            println!("{request:?} during {activity:?}: {own:?}; of another member: {other:?}");
        }
    }
    let rows: String = Activity::ALL.iter().copied().map(row).collect();
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/design/activities.md"));
    assert!(manual.unwrap().contains(&rows), "the table of docs/design/activities.md differs from:\n{rows}");
}

#[test]
fn a_step_is_taken_only_for_the_activity_that_it_ends() {
    for (&activity, &request) in Activity::ALL.iter().flat_map(|one| Request::ALL.iter().map(move |other| (one, other)))
    {
        for is_own in [true, false] {
            let Decision::First(step) = decide(request, activity, is_own) else { continue };
            let ended: &[_] = match step {
                Step::Wake => &[Activity::FallingAsleep, Activity::Asleep, Activity::Waking],
                Step::Withdraw => &[Activity::EarlyOffer],
                Step::Cancel => &[Activity::Update],
            };
            assert!(ended.contains(&activity), "{request:?} during {activity:?}");
        }
    }
}

#[test]
fn nothing_starts_a_container_that_may_run_elsewhere_or_is_being_removed() {
    use Activity::*;
    for activity in [Elsewhere, Handoff, Arrival, Frozen, Takeover, Registration] {
        for request in STARTS {
            let decision = decide(request, activity, true);
            assert!(matches!(decision, Decision::Wait | Decision::Refuse), "{request:?} during {activity:?}");
        }
    }
}

#[test]
fn a_container_that_is_being_replaced_neither_moves_nor_sleeps_nor_is_replaced_twice() {
    use Request::*;
    for activity in [Activity::Update, Activity::StartFirst, Activity::Restore] {
        for request in [Migrate, Offer, Sleep, IdleSleep, ShutdownSleep, Remove, ForceRemove, Restore] {
            for is_own in [true, false] {
                assert_ne!(decide(request, activity, is_own), Decision::Go, "{request:?} during {activity:?}");
            }
        }
        for request in [Update, StartFirst, Readdress] {
            assert_ne!(decide(request, activity, true), Decision::Go, "{request:?} during {activity:?}");
        }
    }
}

#[test]
fn no_file_is_written_into_a_layer_that_is_being_replaced() {
    for activity in [Activity::Update, Activity::StartFirst, Activity::Restore, Activity::FleetTurn] {
        assert_ne!(decide(Request::WriteFiles, activity, true), Decision::Go, "{activity:?}");
    }
    for request in [Request::Update, Request::StartFirst, Request::Restore, Request::Readdress] {
        assert_ne!(decide(request, Activity::FileWrite, true), Decision::Go, "{request:?}");
    }
}

#[test]
fn an_update_is_not_cancelled_for_a_request_that_is_refused() {
    let found = Request::ForceRemove.of(WEB).judge(&[WEB, SIDECAR], |_, activity| activity == Activity::Update);
    assert_eq!(found, Err(Hindrance { decision: Decision::Refuse, activity: Activity::Update, container: SIDECAR }));
}

#[test]
fn an_offer_that_is_not_withdrawn_refuses_the_request() {
    let decision = |waived| {
        let has = |_: &ContainerId, activity| matches!(activity, Activity::EarlyOffer | Activity::Handoff);
        Ask { waived, ..Request::Stop.of(WEB) }.judge(&[WEB], has).unwrap_err().decision
    };
    assert_eq!(decision(vec![]), Decision::First(Step::Withdraw));
    assert_eq!(decision(vec![Step::Withdraw]), Decision::Refuse);
}

#[tokio::test]
async fn a_restore_keeps_out_all_but_its_own_steps_until_its_last_claim_is_dropped() {
    let root = tempfile::tempdir().unwrap();
    let (claims, holder) = (Claims::new(absent_engine(root.path())), Some(Holder::unique()));
    let ask = |request: Request, container, holder| {
        claims.grant(&Ask { holder, ..request.of(container) }, &[WEB, SIDECAR], &|_, _| false).map_err(|it| it.activity)
    };
    let claim = ask(Request::Restore, WEB, holder).unwrap();
    let clone = claim.clone();
    drop(claim);
    for request in [Request::Start, Request::CopyFiles, Request::PolicyStart, Request::Restore] {
        for other in [None, Some(Holder::unique())] {
            assert_eq!(ask(request, SIDECAR, other).err(), Some(Activity::Restore), "{request:?}");
        }
    }
    assert!(ask(Request::ForceRemove, WEB, holder).is_ok());
    assert_eq!(claims.hindering(Request::Offer), [(WEB, Activity::Restore)].into());
    drop(clone);
    assert!(ask(Request::Start, WEB, None).is_ok() && claims.hindering(Request::Offer).is_empty());
}

#[tokio::test]
async fn a_short_command_counts_as_a_use_and_a_backup_does_not() {
    let root = tempfile::tempdir().unwrap();
    let claims = Claims::new(absent_engine(root.path()));
    for ask in [Request::Exec.of(WEB), Request::BackUp.of(SIDECAR)] {
        claims.grant(&ask, &[], &|_, _| false).unwrap();
    }
    assert_eq!((claims.take_used(), claims.take_used()), ([WEB].into(), [].into()));
}
