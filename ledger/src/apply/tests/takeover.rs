//! Protection, the auction for a standby, suspicions and takeovers.

use godwit_protocol::container::Mode;
use godwit_protocol::event::EndReason;
use godwit_protocol::protection::{Checkpoint, Content, Protection, Recovery};
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::failover::FailoverChange::{self, Alive, Evicted, LeasesEnded, Protect, Suspect};
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::{Epoch, Event, Message, Millis, Signed};

use super::refuses;
use crate::block::Height;
use crate::refusal::Refusal;
use crate::state::State;
use crate::testing::failover::{checkpoint, protected, seek, standby_bid, takeover};
use crate::testing::{Mesh, bid, container, done, key, member, offer, register, site};

fn protect(every: u64) -> Message {
    Protect {
        container: container(1),
        protection: Some(Protection { recovery: Recovery::Resume, every: Millis(every) }),
    }
    .into()
}

fn suspect(mesh: &mut Mesh, by: u8, owner: u8) -> FailoverChange {
    mesh.say(by, Suspect { site: site(owner) }.into());
    Alive { suspicion: mesh.state.suspicion(&site(owner)).unwrap() }
}

#[test]
fn the_owner_protects_a_container_and_a_site_on_another_network_wins_the_standbys_role() {
    let mut mesh = Mesh::founded_at(2);
    mesh.say(0, Message::Register(register(1)));
    let interval = Refusal::CheckpointInterval { least: Millis(1_000), most: Millis(86_400_000) };
    let cases = vec![
        (1, protect(5_000), Refusal::NotTheOwner(site(0))),
        (0, protect(999), interval),
        (0, seek(&[1]), Refusal::NotProtected(container(1))),
    ];
    refuses(&mut mesh, cases);
    mesh.say(0, protect(5_000));
    assert_eq!(mesh.state.container(&container(1)).unwrap().register.profile.mode, Mode::PreCopy);
    mesh.say(0, seek(&[1, 2]));
    let round = mesh.state.height();
    mesh.say(1, standby_bid(round, true, 10));
    let cases = vec![
        (0, seek(&[0]), Refusal::NamedNotEligible(site(0))),
        (3, standby_bid(round, false, 0), Refusal::NotNamed),
        (1, standby_bid(round, false, 0), Refusal::AlreadyBid),
        (2, standby_bid(Height(0), false, 0), Refusal::BiddingOver),
        (0, FailoverChange::AppointStandby { container: container(1), round }.into(), Refusal::NotAwarded),
    ];
    refuses(&mut mesh, cases);
    mesh.say(2, standby_bid(round, false, 900));
    assert_eq!(mesh.state.standby(&container(1)).unwrap().site, site(2));
}

#[test]
fn a_takeover_needs_the_open_suspicion_a_quorum_and_the_owners_checkpoint() {
    let mut mesh = protected();
    let copy = checkpoint(&mesh, 0);
    let alive = suspect(&mut mesh, 1, 0);
    let changed = |by, body| Signed::sign(&mesh.state.mesh(), &key(by), body).unwrap().into_signed();
    let with = |copy: &Signed<Checkpoint>| takeover(&mesh, copy, &[1, 2, 3]);
    let forged = Signed { body: Checkpoint { sequence: 9, ..copy.body }, ..copy.clone() };
    let cases = vec![
        (2, with(&copy), Refusal::NotTheStandby),
        (1, takeover(&mesh, &copy, &[1, 2]), Refusal::TooFewApprovals { votes: 2, of: 4 }),
        (1, with(&changed(1, copy.body)), Refusal::StaleCheckpoint),
        (1, with(&changed(0, Checkpoint { term: Height(1), ..copy.body })), Refusal::StaleCheckpoint),
        (1, with(&changed(0, Checkpoint { content: Content::Stopped, ..copy.body })), Refusal::WasStopped),
        (1, with(&forged), Refusal::CheckpointForged),
        (2, Suspect { site: site(0) }.into(), Refusal::NoChange),
        (1, alive.clone().into(), Refusal::NotSuspected),
    ];
    let late = with(&copy);
    refuses(&mut mesh, cases);
    mesh.say(0, alive.into());
    refuses(
        &mut mesh,
        vec![(1, late.clone(), Refusal::NotSuspected), (1, Suspect { site: site(0) }.into(), Refusal::JustRefuted)],
    );
    suspect(&mut mesh, 2, 0);
    refuses(&mut mesh, vec![(1, late, Refusal::NotSuspected)]);

    mesh.say(1, takeover(&mesh, &copy, &[1, 2, 3]));
    let known = mesh.state.container(&container(1)).unwrap();
    assert_eq!((known.owner, known.epoch, mesh.state.standby(&container(1))), (site(1), Epoch(2), None));
    assert_eq!(mesh.state.standing(&site(0)).unwrap().last_takeover, mesh.state.height());
    assert_eq!(State::decode(mesh.state.founding(), &mesh.state.encode()).unwrap().root(), mesh.state.root());

    // The lost site gets the container back only after it has ended its copy.
    let back = mesh.say(1, Message::Offer(offer(1, 2, &[])));
    refuses(&mut mesh, vec![(0, bid(back, 0), Refusal::HasLeftover)]);
    mesh.say(0, Evicted { container: container(1) }.into());
    mesh.say(0, bid(back, 0));
}

#[test]
fn a_checkpoint_outlives_a_move_and_its_takeover_ends_the_handoff() {
    let mut mesh = protected();
    let copy = checkpoint(&mesh, 0);
    let id = mesh.say(0, Message::Offer(offer(1, 1, &[1, 2, 3])));
    for (by, load) in [(1, 900), (2, 0), (3, 900)] {
        mesh.say(by, bid(id, load));
    }
    mesh.say(2, mesh.receipt(id, 1, 2));
    suspect(&mut mesh, 1, 2);
    let record = mesh.sign(1, takeover(&mesh, &copy, &[0, 1, 3]));
    let events = mesh.commit(vec![record]);
    assert!(
        matches!(
            &events[..],
            [Event::TakenOver { epoch: Epoch(3), .. }, Event::Ended { reason: EndReason::OwnerLost, .. }]
        ),
        "{events:?}"
    );
    refuses(&mut mesh, vec![(2, done(id), Refusal::UnknownOffer(id))]);
}

#[test]
fn after_a_change_of_the_validators_a_takeover_waits_until_the_former_leases_have_ended() {
    let mut mesh = protected();
    let copy = checkpoint(&mesh, 0);
    mesh.say(0, mesh.membership(0, Change::Put(member(4, Role::Validator)), &[0, 1, 2]));
    suspect(&mut mesh, 1, 0);
    assert_eq!(mesh.state.check_copy(&site(1), &checkpoint(&mesh, 0)), Ok(()), "the owner has a lease of the new set");
    refuses(&mut mesh, vec![(4, LeasesEnded { membership: 0 }.into(), Refusal::NoChange)]);
    for by in [1, 2, 3] {
        let early = takeover(&mesh, &copy, &[1, 2, 3, 4]);
        refuses(&mut mesh, vec![(1, early, Refusal::FormerLeases(0))]);
        mesh.say(by, LeasesEnded { membership: 0 }.into());
    }
    mesh.say(1, takeover(&mesh, &copy, &[1, 2, 3, 4]));
}

#[test]
fn operators_give_up_a_lost_sites_containers() {
    let mut mesh = Mesh::founded_at(2);
    mesh.say(0, Message::Register(register(1)));
    mesh.say(0, Message::Offer(offer(1, 1, &[])));
    let abandon = |mesh: &Mesh, restart| mesh.amendment(MeshChange::Abandon { site: site(0), restart }, &[1, 2, 3]);
    // No other site is its home.
    let restart = abandon(&mesh, true);
    refuses(&mut mesh, vec![(1, restart, Refusal::NoChange)]);
    mesh.say(1, abandon(&mesh, false));
    assert_eq!((mesh.state.containers().count(), mesh.state.offers().count()), (0, 0));
    assert!(mesh.state.has_leftover(site(0), container(1)));
}
