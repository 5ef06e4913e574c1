//! Rules 6: only the standby that is in step takes over.

use godwit_protocol::protection::{Checkpoint, Protection, Recovery};
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::failover::FailoverChange::{self, Suspect};
use godwit_protocol::record::failover::{CopyStatus, Currency};
use godwit_protocol::record::recovery::{PassCause, RecoveryOutcome};
use godwit_protocol::{Message, Millis, Signed};

use super::refuses;
use super::succession::{confirm, epoch, pass_on, receive, recovered, take_over};
use crate::refusal::Refusal;
use crate::state::State;
use crate::testing::failover::{checkpoint, protected_at, seek, standby_bid, takeover};
use crate::testing::{Mesh, container, done, site};

fn status(mesh: &Mesh, currency: Currency) -> Message {
    let (container, follows) = (container(1), mesh.state.in_step(&container(1)).map(|entry| entry.since));
    FailoverChange::CopyStatus(CopyStatus { container, epoch: epoch(mesh), follows, process: 7, currency }).into()
}

fn in_step(mesh: &Mesh) -> Message {
    status(mesh, Currency::InStep { term: mesh.state.standby(&container(1)).unwrap().term })
}

#[test]
fn rules_5_refuses_the_record() {
    let mut mesh = protected_at(5);
    let cases = vec![(0, in_step(&mesh), Refusal::NeedsRules { needed: 6, rules: 5 })];
    refuses(&mut mesh, cases);
}

#[test]
fn a_stale_copy_is_kept_and_neither_taken_over_nor_passed_to() {
    let mut mesh = protected_at(6);
    let (id, copy) = (container(1), checkpoint(&mesh, 0));
    mesh.say(0, in_step(&mesh));
    assert_eq!(mesh.state.protector(&id), Some((site(1), copy.body.term)));
    mesh.say(0, status(&mesh, Currency::Stale));
    assert!(mesh.state.keeps_checkpoint(&site(1), &id) && mesh.state.protector(&id).is_none());
    assert_eq!(State::decode(&mesh.genesis, &mesh.state.encode()).unwrap().in_step(&id), mesh.state.in_step(&id));

    mesh.say(1, Suspect { site: site(0) }.into());
    let cases = vec![(1, takeover(&mesh, &copy, &[1, 2, 3]), Refusal::StaleCopy)];
    refuses(&mut mesh, cases);
    mesh.say(0, pass_on(&mesh, PassCause::NoStart));
    assert_eq!(mesh.state.container(&id).unwrap().owner, site(0));
}

#[test]
fn operators_who_give_up_the_owner_get_the_stale_copy_and_may_then_give_that_up_too() {
    let mut mesh = protected_at(6);
    let abandon = |mesh: &Mesh| mesh.amendment(MeshChange::Abandon { site: site(0), restart: false }, &[1, 2, 3]);
    mesh.say(0, in_step(&mesh));
    mesh.say(0, status(&mesh, Currency::Stale));
    mesh.say(1, abandon(&mesh));
    assert_eq!(mesh.state.check_copy(&site(1), &checkpoint(&mesh, 0)), Ok(()));
    mesh.say(1, abandon(&mesh));
    assert!(mesh.state.container(&container(1)).is_none());
}

#[test]
fn any_checkpoint_counts_for_a_container_that_rewinds() {
    let protection = Some(Protection { recovery: Recovery::Rewind, every: Millis(5_000) });
    let rewind = Message::from(FailoverChange::Protect { container: container(1), protection });
    refuses(&mut protected_at(5), vec![(0, rewind.clone(), Refusal::NeedsRules { needed: 6, rules: 5 })]);
    let mut mesh = protected_at(6);
    mesh.say(0, status(&mesh, Currency::Stale));
    mesh.say(0, rewind);
    assert_eq!(mesh.state.check_copy(&site(1), &checkpoint(&mesh, 0)), Ok(()));
    let late = status(&mesh, Currency::Stale);
    refuses(&mut mesh, vec![(0, late, Refusal::StatusOvertaken)]);
}

#[test]
fn a_delayed_record_does_not_undo_a_later_one() {
    let mut mesh = protected_at(6);
    let delayed = in_step(&mesh);
    mesh.say(0, status(&mesh, Currency::Stale));
    let still = status(&mesh, Currency::StillInStep);
    refuses(&mut mesh, vec![(0, delayed, Refusal::StatusOvertaken), (0, still, Refusal::StaleCheckpoint)]);
}

#[test]
fn a_replaced_standby_stays_in_step_until_the_next_is() {
    let mut mesh = protected_at(6);
    let (id, copy) = (container(1), checkpoint(&mesh, 0));
    mesh.say(0, in_step(&mesh));
    mesh.say(0, seek(&[2]));
    mesh.say(2, standby_bid(mesh.state.height(), false, 0));
    let cases = vec![(0, confirm(&mesh), Refusal::StaleCopy)];
    refuses(&mut mesh, cases);
    assert_eq!(mesh.state.check_copy(&site(1), &copy), Ok(()));
    assert_eq!(mesh.state.check_copy(&site(2), &checkpoint(&mesh, 0)), Err(Refusal::StaleCopy));
    mesh.say(0, in_step(&mesh));
    assert_eq!(mesh.state.standby_in_step(&id), Some(site(2)));
    assert!(!mesh.state.keeps_checkpoint(&site(1), &id));
}

#[test]
fn the_source_of_a_move_to_the_standby_is_in_step_with_a_checkpoint_of_its_own_files() {
    let mut mesh = protected_at(6);
    let (id, earlier) = (container(1), checkpoint(&mesh, 0));
    mesh.say(0, in_step(&mesh));
    let offer = receive(&mut mesh, 0, 1);
    mesh.say(1, done(offer));
    assert_eq!(mesh.state.standby_in_step(&id), Some(site(0)));
    assert!(!mesh.state.keeps_checkpoint(&site(1), &id));
    assert_eq!(mesh.state.check_copy(&site(0), &earlier), Err(Refusal::StaleCheckpoint));
    let (term, epoch) = mesh.state.swapped_role(&site(0), &id).unwrap();
    assert_eq!(epoch, earlier.body.epoch);
    let own = Signed { body: Checkpoint { term, ..earlier.body }, ..earlier };
    assert_eq!(mesh.state.check_copy(&site(0), &own), Ok(()));
    mesh.say(1, status(&mesh, Currency::StillInStep));
    mesh.say(1, status(&mesh, Currency::Stale));
    assert!(mesh.state.has_stale_copy(&id), "operators who give up the owner get it");
}

#[test]
fn a_new_owner_changes_nothing_while_a_former_owners_copy_counts() {
    let mut mesh = protected_at(6);
    let copy = checkpoint(&mesh, 0);
    mesh.say(0, in_step(&mesh));
    take_over(&mut mesh, 1, &copy);
    let cases = vec![(1, status(&mesh, Currency::Stale), Refusal::Recovering(container(1)))];
    refuses(&mut mesh, cases);
    mesh.say(1, recovered(&mesh, RecoveryOutcome::Resumed));
    mesh.say(1, status(&mesh, Currency::Stale));

    let offer = receive(&mut mesh, 1, 2);
    let cases = vec![(2, status(&mesh, Currency::Stale), Refusal::OfferOpen(offer))];
    refuses(&mut mesh, cases);
}
