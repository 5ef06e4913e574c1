use std::convert::Infallible;

use godwit_protocol::operator::Mandate;
use godwit_protocol::record::abort::{NeverYielded, Then};
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::record::trust::{Declaration, KeyReplacement, TrustChange};

use super::*;
use crate::audit::{Auditor, Fault, Finding};
use crate::light::bundle::{BadBundle, Bundle};
use crate::light::certified_record::CertifiedRecord;
use crate::light::validator_chain::{BadLineage, BadLink};
use crate::testing::failover::protected_at;
use crate::testing::seats::{OURS, THEIRS, operator, sites};
use crate::testing::{Mesh, abort, container, key, member, ready, register, site};

#[test]
fn the_survivors_and_the_initiator_continue_with_all_containers_and_without_the_lost() {
    for (lost, taking_part) in [(&[1, 2, 3][..], &[0][..]), (&[2, 3], &[0, 1]), (&[], &[0, 1, 2, 3])] {
        let mut mesh = Mesh::founded_at(4);
        mesh.say(3, Message::Register(register(1)));
        mesh.recover(lost, taking_part);
        mesh.say(0, Message::Register(register(2)));
        let seen = (mesh.numbers(), mesh.state.banned().collect(), mesh.state.container_count());
        assert_eq!(seen, (taking_part.to_vec(), sites(lost), 2));
    }
}

#[test]
fn a_member_recovers_from_the_loss_of_the_sole_validator() {
    let mesh = Mesh::operated(4, &[OURS; 2]);
    let plan = plan(&mesh.state, site(1), &sites(&[0])).unwrap();
    let tips = vec![sign_tip(&mesh.state, &key(1), &plan)];
    let block = build(&mesh.state, &key(1), mesh.now, (plan, vec![]), tips).unwrap();
    assert_eq!(mesh.judge(&block).unwrap().state.validators(), [site(1)]);
}

#[test]
fn a_banned_key_writes_nothing_and_is_never_admitted_again() {
    let mut mesh = Mesh::founded_at(4);
    mesh.recover(&[1, 2, 3], &[0]);
    mesh.say(0, mesh.membership(1, Change::Remove(site(2)), &[0]));
    for (by, message, refusal) in [
        (1, Message::Register(register(1)), Refusal::Observer(site(1))),
        (0, mesh.membership(2, Change::Put(member(1, Role::Member)), &[0]), Refusal::Banned(site(1))),
        (0, mesh.membership(2, Change::Put(member(2, Role::Member)), &[0]), Refusal::Banned(site(2))),
        (0, mesh.membership(2, mesh.rotation(1, 9), &[0]), Refusal::Banned(site(1))),
        (0, mesh.membership(2, mesh.rotation(4, 2), &[0]), Refusal::Banned(site(2))),
    ] {
        assert_eq!(mesh.refusal(by, message), refusal);
    }
}

#[test]
fn a_plan_accounts_for_every_validator_and_serves_in_one_epoch() {
    let mesh = Mesh::founded_at(4);
    let (good, list) = (mesh.plan(&[2, 3]), |numbers: &[u8]| List::first(sites(numbers)));
    let unfit = Refusal::Recovery("a new validator is lost, an observer, or no member");
    for (plan, refusal) in [
        (RecoveryPlan { epoch: 1, ..good.clone() }, Refusal::WrongMembership { current: 0, got: 1 }),
        (
            RecoveryPlan { lost: List::first([site(2); 2]), ..good.clone() },
            Refusal::Recovery("its sites are not sorted"),
        ),
        (RecoveryPlan { lost: list(&[2, 3, 4]), ..good.clone() }, Refusal::Recovery("a lost site is no validator")),
        (RecoveryPlan { lost: list(&[2]), ..good.clone() }, Refusal::Recovery("a validator is neither lost nor kept")),
        (RecoveryPlan { validators: list(&[0, 1, 2]), ..good.clone() }, unfit.clone()),
        (RecoveryPlan { validators: list(&[0, 1, 5]), ..good.clone() }, unfit.clone()),
        (RecoveryPlan { validators: list(&[0, 1, 9]), ..good.clone() }, unfit),
        (RecoveryPlan { initiator: site(4), ..good }, Refusal::Recovery("its initiator is none of the new validators")),
    ] {
        assert_eq!(mesh.state.check_recovery_plan(&plan), Err(refusal));
    }
    let old = plan(&Mesh::founded_at(3).state, site(0), &sites(&[2, 3]));
    assert_eq!(old, Err(Refusal::NeedsRules { needed: 4, rules: 3 }));
}

#[test]
fn the_block_is_built_on_the_highest_tip_with_those_of_all_survivors() {
    let mut mesh = Mesh::founded_at(4);
    let (plan, earlier) = (mesh.plan(&[2, 3]), mesh.state.clone());
    mesh.say(2, Message::Register(register(1)));
    let state = mesh.state.clone();
    mesh.say(2, Message::Register(register(2)));
    let tip = |state: &State, n| sign_tip(state, &key(n), &plan);
    let invalid = Some("a tip is forged, or is above the last block");
    for (by, others, objection) in [
        (0, vec![tip(&state, 1)], None),
        (0, vec![tip(&earlier, 1), tip(&earlier, 4)], None),
        (1, vec![tip(&state, 1)], Some("its author is not its initiator")),
        (0, vec![tip(&state, 4)], Some("a new validator has signed no tip")),
        (0, vec![tip(&state, 1), tip(&earlier, 1)], Some("its tips are not sorted")),
        (0, vec![tip(&mesh.state, 1)], invalid),
        (0, vec![tip(&state, 1), tip(&state, 2)], invalid),
        (0, vec![Signed { author: site(1), ..tip(&state, 4) }], invalid),
        (0, vec![sign_tip(&state, &key(1), &mesh.plan(&[3]))], invalid),
    ] {
        let built = build(&state, &key(by), mesh.now, (plan.clone(), vec![]), [others, vec![tip(&state, 0)]].concat());
        assert_eq!(built.err(), objection.map(Refusal::Recovery));
    }
}

#[test]
fn exactly_the_new_validators_certify_it() {
    let mesh = Mesh::founded_at(4);
    let block = mesh.recovery(&[2, 3], &[0, 1]).block;
    for (signers, holds) in [(&[0, 1][..], true), (&[0], false), (&[0, 0], false), (&[0, 2], false), (&[], false)] {
        let signatures = signers.iter().map(|n| sign(&mesh.state, &key(*n), &block).unwrap()).collect();
        assert_eq!(certify(block.clone(), signatures).is_ok(), holds, "{signers:?}");
    }
}

#[test]
fn neither_the_mempool_nor_a_proposer_takes_its_record() {
    let mesh = Mesh::founded_at(4);
    let record = mesh.recovery(&[1, 2, 3], &[0]).block.records[0].clone().verify(&mesh.state.mesh()).unwrap();
    assert_eq!(mesh.state.check(&record, mesh.now), Err(Refusal::NotByConsensus));
    assert!(rules::build(&mesh.state, site(0), mesh.now, [record]).0.records.is_empty());
}

#[test]
fn auditors_light_clients_and_proofs_stop_at_a_recovery_unless_it_is_accepted() {
    // The second recovery leaves the validators as they are.
    for (lost, taking_part) in [(&[1, 2, 3][..], &[0][..]), (&[], &[0, 1, 2, 3])] {
        let mut mesh = Mesh::founded_at(4);
        mesh.say(1, Message::Register(register(1)));
        let plan = mesh.recover(lost, taking_part);
        let at = Break::at(mesh.state.header().unwrap());
        mesh.say(0, Message::Register(register(2)));
        let at_break = |bad| match bad {
            BadLineage::Link { source: BadLink::Recovery(at), .. } => at,
            other => panic!("{other:?}"),
        };
        for (accepted, passes) in [
            (Accepted::default(), false),
            (Accepted::new([mesh.state.tip()], [operator(THEIRS)]), false),
            (Accepted::new([at.block], []), true),
            (Accepted::new([plan], []), true),
            (Accepted::new([], [operator(OURS)]), true),
        ] {
            let auditor = Auditor::founded(&mesh.versioned()).unwrap().accepting(accepted.clone());
            let audited = match auditor.run(mesh.chain.iter().cloned().map(Ok::<_, Infallible>), &mut |_| ()) {
                Ok(report) => Ok(report.recoveries),
                Err(Finding { fault: Fault::Recovery(at), .. }) => Err(at),
                Err(other) => panic!("{other:?}"),
            };
            let followed = mesh.lineage().follow_accepting(&mesh.versioned(), &accepted);
            let followed = followed.map(|validators| validators.recoveries().to_vec()).map_err(at_break);
            let prove = |index: usize| {
                let attested = CertifiedRecord::of(&mesh.chain[index], 0).unwrap();
                let bundle = Bundle { genesis: mesh.genesis.clone(), lineage: mesh.lineage(), attested };
                match bundle.check_accepting(&accepted) {
                    Ok(proved) => Ok(proved.recoveries),
                    Err(BadBundle::Lineage(bad)) => Err(at_break(bad)),
                    Err(other) => panic!("{other:?}"),
                }
            };
            let expected = if passes { Ok(vec![at]) } else { Err(at) };
            assert_eq!(vec![audited, followed, prove(1), prove(2)], vec![expected; 4], "{accepted:?}");
        }
    }
}

#[test]
fn a_consent_counts_only_for_its_plan_and_by_a_key_that_was_not_replaced() {
    let mut mesh = Mesh::operated(4, &[OURS]);
    let (id, plan) = (mesh.state.mesh(), mesh.plan(&[]));
    let consent = |by, plan| Signed::sign(&id, &key(by), Consent { plan }).unwrap().into_signed();
    let (before, good) = (mesh.state.clone(), consent(OURS, plan.id(&id)));
    let mandate = Signed::sign(&id, &key(THEIRS), Mandate { site: site(0), commands: true }).unwrap().into_signed();
    let replaced = List::first([KeyReplacement { old: operator(OURS), new: operator(THEIRS) }]);
    mesh.say(0, TrustChange::Declare(Declaration { mandate: Some(mandate), labels: List::default(), replaced }).into());
    for (state, consent, counts) in [
        (&before, good.clone(), true),
        (&before, consent(OURS, Hash::ZERO), false),
        (&before, Signed { author: operator(OURS), ..consent(THEIRS, plan.id(&id)) }, false),
        (&mesh.state, good, false),
    ] {
        assert_eq!(Accepted::new([], [operator(OURS)]).under(state).has_plan(&id, &plan, &[consent]), counts);
    }
}

/// Site 0 may have yielded container 1 to site 1.
fn readied() -> (Mesh, godwit_protocol::OfferId) {
    let mut mesh = Mesh::founded_at(4);
    let offer = mesh.awarded(1);
    mesh.say(1, ready(offer, 1));
    (mesh, offer)
}

#[test]
fn a_container_is_in_doubt_if_a_site_that_did_not_sign_may_have_got_it() {
    let mut awarded = Mesh::founded_at(4);
    awarded.awarded(1);
    let mut suspected = protected_at(4);
    suspected.say(1, FailoverChange::Suspect { site: site(0) }.into());
    type Sites<'a> = &'a [u8];
    let cases: [(_, _, Sites<'_>, Sites<'_>, _); 7] = [
        ("no `Ready` allows a freeze", awarded, &[1, 2, 3], &[0], false),
        ("the winner is lost", readied().0, &[1, 2, 3], &[0], true),
        ("the winner signs", readied().0, &[2, 3], &[0, 1], false),
        ("the standby is lost with a quorum", protected_at(4), &[1, 2, 3], &[0], true),
        ("the standby signs", protected_at(4), &[2, 3], &[0, 1], false),
        ("the lost could approve no takeover", protected_at(4), &[1], &[0, 2, 3], false),
        ("the survivors may have approved one", suspected, &[1], &[0, 2, 3], true),
    ];
    for (case, mut mesh, lost, taking_part, is_in_doubt) in cases {
        let foreseen = doubts(&mesh.state, &sites(taking_part));
        mesh.recover(lost, taking_part);
        let expected = Vec::from_iter(is_in_doubt.then_some((container(1), site(1))));
        assert_eq!((&foreseen, &mesh.state.in_doubt().collect()), (&expected, &expected), "{case}");
    }
}

#[test]
fn no_receipt_is_committed_while_a_source_that_did_not_sign_may_have_resumed_its_copy() {
    for is_ready in [false, true] {
        let mut mesh = Mesh::founded_at(4);
        let offer = mesh.awarded(1);
        if is_ready {
            mesh.say(1, ready(offer, 1));
        }
        mesh.recover(&[0, 2, 3], &[1]);
        if !is_ready {
            let record = mesh.sign(1, ready(offer, 1));
            assert_eq!(mesh.commit_what_holds(mesh.now.after(Millis(10)), vec![record]).1, []);
        }
        assert_eq!(mesh.state.in_doubt().collect::<Vec<_>>(), [(container(1), site(0))]);
        let receipt = mesh.sign(1, mesh.receipt(offer, 1, 1));
        assert_eq!(mesh.state.check(&receipt, mesh.now), Err(Refusal::InDoubt(site(0))));
    }
}

#[test]
fn a_handoff_in_doubt_ends_only_by_a_reclaim_or_if_its_source_has_not_yielded() {
    let never = |offer| abort(offer, 1, Then::End).with_attributes(Attributes::default().with(&NeverYielded));
    let reclaim = MeshChange::Reclaim { container: container(1) };
    for (is_reclaimed, recoveries) in [(false, 1), (true, 1), (true, 2)] {
        let (mut mesh, offer) = readied();
        mesh.recover(&[1, 2, 3], &[0]);
        if recoveries == 2 {
            mesh.recover(&[], &[0]);
        }
        for then in [Then::End, Then::Next] {
            assert_eq!(mesh.refusal(0, abort(offer, 1, then)), Refusal::InDoubt(site(1)));
        }
        assert_eq!(mesh.state.in_doubt().count(), 1, "after {recoveries} recoveries");
        mesh.say(0, if is_reclaimed { mesh.amendment(reclaim.clone(), &[0]) } else { never(offer) });
        let known = mesh.state.container(&container(1)).unwrap();
        assert_eq!((known.owner, known.open), (site(0), None));
        assert_eq!(mesh.refusal(0, mesh.amendment(reclaim.clone(), &[0])), Refusal::NotInDoubt);
    }
}
