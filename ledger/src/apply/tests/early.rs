//! Rules 5: who may end an early attempt.

use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::handoff::early::Early;
use godwit_protocol::record::abort::{NeverYielded, Then};
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::Change;
use godwit_protocol::{Epoch, Message, OfferId};

use super::constraints::{at_sites, confined, constrain};
use super::refuses;
use crate::refusal::Refusal;
use crate::testing::failover::protected_at;
use crate::testing::{Mesh, abort, bid, container, decline, offer, ready, register, site};

fn with(message: Message, tag: Option<impl Tag>) -> Message {
    message.with_attributes(tag.iter().fold(Attributes::default(), Attributes::with))
}

fn registered(rules: u16) -> Mesh {
    let mut mesh = Mesh::founded_at(rules);
    mesh.say(0, Message::Register(register(1)));
    mesh
}

/// Site 0 offers container 1, site 1 wins before site 2, and is ready. `tags` are those of the offer and of the `Ready`.
fn readied(mut mesh: Mesh, tags: [Option<Early>; 2]) -> (Mesh, OfferId) {
    let id = mesh.say(0, with(Message::Offer(offer(1, 1, &[])), tags[0]));
    mesh.say(1, bid(id, 100));
    mesh.say(2, bid(id, 900));
    mesh.commit_due();
    mesh.say(1, with(ready(id, 1), tags[1]));
    (mesh, id)
}

const BOTH: [Option<Early>; 2] = [Some(Early::Offered), Some(Early::Agreed)];

fn owner(mesh: &Mesh) -> Option<(godwit_protocol::SiteId, Epoch)> {
    mesh.state.container(&container(1)).map(|known| (known.owner, known.epoch))
}

#[test]
fn an_attempt_is_early_only_under_rules_5_with_both_consents_and_without_protection() {
    for (mesh, tags, is_early) in [
        (registered(5), BOTH, true),
        (registered(4), BOTH, false),
        (protected_at(5), BOTH, false),
        (registered(5), [None, Some(Early::Agreed)], false),
        (registered(5), [Some(Early::Agreed), None], false),
    ] {
        let (mut mesh, id) = readied(mesh, tags);
        assert_eq!(mesh.state.abandoned(site(0), false).is_empty(), is_early, "{tags:?}");
        assert_eq!(mesh.state.doubts_without(|one| *one != site(0)).is_empty(), is_early, "{tags:?}");
        mesh.say(0, abort(id, 1, Then::End));
        assert_eq!(mesh.state.offer(&id).is_some(), is_early, "{tags:?}");
    }
}

#[test]
fn a_source_that_never_yielded_passes_on_and_the_next_winner_chooses_anew() {
    let (mut mesh, id) = readied(registered(5), BOTH);
    mesh.say(0, with(abort(id, 1, Then::Next), Some(NeverYielded)));
    assert_eq!(mesh.state.taker(&id), None);
    mesh.say(2, ready(id, 2));
    assert_eq!(mesh.state.taker(&id), None);
}

#[test]
fn a_recalled_attempt_is_the_last_of_its_offer() {
    let (mut mesh, id) = readied(registered(5), BOTH);
    mesh.say(0, abort(id, 1, Then::Next));
    refuses(&mut mesh, vec![(0, abort(id, 1, Then::End), Refusal::NoChange)]);
    mesh.say(1, decline(id, 1));
    assert_eq!((mesh.state.offer(&id), owner(&mesh)), (None, Some((site(0), Epoch(1)))));
}

#[test]
fn only_a_recalled_attempt_is_reclaimed_before_its_receipt() {
    let (mut mesh, id) = readied(registered(5), BOTH);
    let reclaim = mesh.reclaim(id, 1, &[0, 1, 2]);
    refuses(&mut mesh, vec![(0, reclaim.clone(), Refusal::NotReceived)]);
    mesh.say(0, abort(id, 1, Then::Next));
    mesh.say(0, reclaim);
    assert_eq!((mesh.state.offer(&id), owner(&mesh)), (None, Some((site(0), Epoch(2)))));
}

#[test]
fn a_container_whose_two_sites_are_lost_is_abandoned_once_the_winner_is_removed() {
    let (mut mesh, id) = readied(registered(5), BOTH);
    assert_eq!(mesh.state.abandoned(site(0), false), []);
    mesh.signers = vec![0, 2, 3];
    mesh.say(2, mesh.membership(0, Change::Remove(site(1)), &[0, 2, 3]));
    mesh.say(2, mesh.amendment(MeshChange::Abandon { site: site(0), restart: false }, &[0, 2, 3]));
    assert_eq!((mesh.state.offer(&id), owner(&mesh)), (None, None));
}

#[test]
fn a_changed_constraint_recalls_the_attempt_and_still_admits_its_receipt() {
    let mut mesh = confined();
    mesh.agree(MeshChange::Upgrade { rules: 5 });
    let (mut mesh, id) = readied(mesh, BOTH);
    mesh.say(0, constrain(at_sites(&[0, 2])));
    assert!(mesh.state.is_recalled(&id));
    mesh.say(1, mesh.receipt(id, 1, 1));
    assert_eq!(owner(&mesh), Some((site(1), Epoch(2))));
}
