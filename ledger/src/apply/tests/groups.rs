//! Rules 3: groups.

use std::convert::Infallible;
use std::sync::LazyLock;

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::{Constraints, Exclusion};
use godwit_protocol::container::{Mode, Profile};
use godwit_protocol::group::GroupMember;
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::protection::{Protection, Recovery};
use godwit_protocol::record::abort::Then;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::failover::FailoverChange::{Evicted, Protect, Suspect};
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::record::trust::TrustChange;
use godwit_protocol::{MeshId, Message, Millis, OfferId, Signed};

use super::refuses;
use crate::audit::Auditor;
use crate::custody::CustodyTracker;
use crate::genesis::VersionedGenesis;
use crate::refusal::Refusal;
use crate::testing::failover::{checkpoint, seek, standby_bid, takeover};
use crate::testing::{Mesh, abort, bid, container, done, key, offer, register, site};

fn joining(register: Register, home: &Home, leader: u8, network: Option<u8>) -> Message {
    let group = GroupMember { name: Text::clipped("web"), leader: container(leader), network: network.map(container) };
    let register = Register { name: Text::clipped(&register.container.short()), ..register };
    Message::Register(register).with_attributes(Attributes::default().with(home).with(&group))
}

fn home(at: u8) -> Home {
    home_of(20, at)
}

fn home_of(operator: u8, at: u8) -> Home {
    static MESH: LazyLock<MeshId> = LazyLock::new(|| Mesh::founded_at(3).state.mesh());
    let mandate = Signed::sign(&MESH, &key(operator), Mandate { site: site(at), commands: true }).unwrap();
    Home { site: site(at), mandate: Some(mandate.into_signed()), tenant: None }
}

pub(super) fn member(n: u8, leader: u8, network: Option<u8>) -> Message {
    joining(Register { address: register(network.unwrap_or(n)).address, ..register(n) }, &home(0), leader, network)
}

fn retire(n: u8) -> Message {
    Message::Retire(Retire { container: container(n) })
}

/// Container 1 leads a group at site 0, in which 2 shares the network of 3.
pub(super) fn grouped() -> Mesh {
    let mut mesh = Mesh::founded_at(3);
    for message in [member(1, 1, None), member(3, 1, None), member(2, 1, Some(3))] {
        mesh.say(0, message);
    }
    mesh
}

fn awarded(mesh: &mut Mesh) -> OfferId {
    let id = mesh.say(0, Message::Offer(offer(1, 1, &[])));
    mesh.say(1, bid(id, 0));
    mesh.commit_due();
    id
}

fn received() -> (Mesh, OfferId) {
    let mut mesh = grouped();
    let id = awarded(&mut mesh);
    mesh.say(1, mesh.receipt(id, 1, 1));
    (mesh, id)
}

#[track_caller]
fn assert_all(mesh: &Mesh, owner: u8, epoch: u64, open: Option<OfferId>) {
    let all: Vec<_> = mesh.state.containers().map(|(_, its)| (its.owner, its.epoch.0, its.open)).collect();
    assert_eq!(all, [(site(owner), epoch, open); 3]);
}

#[test]
fn members_follow_a_receipt_a_return_and_a_reclaim() {
    let (mut mesh, id) = received();
    assert_all(&mesh, 1, 2, Some(id));
    mesh.say(1, done(id));
    assert_all(&mesh, 1, 2, None);

    let (mut mesh, id) = received();
    mesh.say(1, abort(id, 1, Then::End));
    assert_all(&mesh, 0, 3, None);

    let (mut mesh, id) = received();
    mesh.say(0, mesh.reclaim(id, 2, &[0, 2, 3]));
    assert_all(&mesh, 0, 3, None);
}

#[test]
fn a_container_joins_only_its_tenants_group_at_its_site_while_that_rests() {
    let mut mesh = grouped();
    mesh.say(0, Message::Register(register(9)));
    let changed = || Refusal::GroupChanged(Text::clipped("web"));
    let tenant = Home { tenant: Some(Text::clipped("acme")), ..home(0) };
    let other_mode = Register { profile: Profile { mode: Mode::PreCopy, ..register(4).profile }, ..register(4) };
    let cases = vec![
        (0, member(4, 4, None), changed()),
        (0, member(4, 3, None), changed()),
        (0, joining(register(4), &tenant, 1, None), changed()),
        (1, joining(register(4), &home(1), 1, None), Refusal::NotTheOwner(site(0))),
        (0, joining(other_mode, &home(0), 1, None), Refusal::GroupMode(Mode::Hybrid)),
        (0, member(4, 1, Some(9)), Refusal::BadGroup),
        (0, joining(register(4), &home(0), 1, Some(3)), Refusal::BadGroup),
        (0, Message::Offer(offer(3, 1, &[])), Refusal::NotTheLeader(container(1))),
    ];
    refuses(&mut mesh, cases);
    let id = awarded(&mut mesh);
    refuses(&mut mesh, vec![(0, member(4, 1, None), Refusal::GroupMoving), (0, retire(2), Refusal::OfferOpen(id))]);
    mesh.say(0, abort(id, 1, Then::End));
    let more = (10..71).map(|n| mesh.sign(0, member(n, 1, None))).collect();
    mesh.commit(more);
    refuses(&mut mesh, vec![(0, member(4, 1, None), Refusal::GroupFull)]);
}

#[test]
fn a_site_adds_no_member_to_another_operators_group_that_it_runs() {
    let alone = |at| Home { mandate: None, ..home(at) };
    let unknown = Refusal::GroupChanged(Text::clipped("web"));
    for (founder, host, refusal) in [(home(0), home_of(21, 1), unknown), (alone(0), alone(1), Refusal::ForeignGroup)] {
        let mut mesh = Mesh::founded_at(3);
        mesh.say(0, joining(register(1), &founder, 1, None));
        mesh.say(0, joining(register(2), &founder, 1, None));
        let id = awarded(&mut mesh);
        mesh.say(1, mesh.receipt(id, 1, 1));
        mesh.say(1, done(id));
        refuses(&mut mesh, vec![(1, joining(register(4), &host, 1, None), refusal)]);
    }
}

#[test]
fn a_group_outlives_its_leader_and_an_address_its_joiners() {
    let mut mesh = grouped();
    mesh.say(0, retire(1));
    mesh.say(0, member(1, 3, None));
    assert_eq!(mesh.state.group_members(&container(2)), [3, 1, 2].map(container));
    refuses(&mut mesh, vec![(0, retire(3), Refusal::NetworkInUse(Text::clipped(&container(2).short())))]);
    mesh.say(0, retire(2));
    assert_eq!(mesh.state.container_at(&register(3).address), Some(container(3)));
    for message in [retire(3), retire(1), member(3, 3, None)] {
        mesh.say(0, message);
    }
}

#[test]
fn the_constraints_of_any_member_bind_the_group() {
    let mut mesh = grouped();
    let constrain = |constraints| Message::from(TrustChange::Constrain { container: container(2), constraints });
    awarded(&mut mesh);
    mesh.say(0, constrain(Constraints { pinned: true, ..Constraints::default() }));
    assert_all(&mesh, 0, 1, None);
    refuses(&mut mesh, vec![(0, Message::Offer(offer(1, 1, &[])), Refusal::Excluded(Exclusion::Pinned))]);
    mesh.say(0, constrain(Constraints { sites: List::first([0, 2].map(site)), ..Constraints::default() }));
    let id = mesh.say(0, Message::Offer(offer(1, 1, &[2])));
    refuses(&mut mesh, vec![(1, bid(id, 0), Refusal::Excluded(Exclusion::Sites))]);
}

#[test]
fn a_standby_takes_over_all_members_and_the_lost_site_keeps_them_until_the_recovery() {
    let mut mesh = grouped();
    let protection = Some(Protection { recovery: Recovery::Resume, every: Millis(5_000) });
    let protect = |n| Message::from(Protect { container: container(n), protection });
    mesh.say(0, protect(1));
    refuses(&mut mesh, vec![(0, protect(3), Refusal::NotTheLeader(container(1)))]);
    mesh.say(0, seek(&[1]));
    mesh.say(1, standby_bid(mesh.state.height(), false, 0));
    let copy = checkpoint(&mesh, 0);
    mesh.say(1, Suspect { site: site(0) }.into());
    mesh.say(1, takeover(&mesh, &copy, &[1, 2, 3]));
    assert_all(&mesh, 1, 2, None);
    assert_eq!(mesh.state.leftovers().count(), 3);
    refuses(&mut mesh, vec![(0, Evicted { container: container(2) }.into(), Refusal::NoChange)]);
    mesh.say(1, retire(2));
    refuses(&mut mesh, vec![(1, retire(1), Refusal::GroupRecovering)]);
}

#[test]
fn a_group_keeps_its_protection_when_its_members_change_and_its_standby_unless_one_joins() {
    let mut mesh = grouped();
    let protection = Some(Protection { recovery: Recovery::Resume, every: Millis(5_000) });
    mesh.say(0, Protect { container: container(1), protection }.into());
    mesh.say(0, seek(&[1]));
    mesh.say(1, standby_bid(mesh.state.height(), false, 0));
    mesh.say(0, retire(2));
    assert!(mesh.state.keeps_checkpoint(&site(1), &container(1)));

    let new = joining(Register { profile: register(4).profile.protected(), ..register(4) }, &home(0), 1, None);
    let pinned = new.attributes().clone().with(&Constraints { pinned: true, ..Constraints::default() });
    refuses(&mut mesh, vec![(0, new.clone().with_attributes(pinned), Refusal::PinnedAndProtected)]);
    mesh.say(0, new);
    assert!(mesh.state.holders(&container(1)).is_empty());
    mesh.say(0, retire(1));
    assert_eq!(mesh.state.protected(&container(3)).map(|its| its.protection), protection);
}

#[test]
fn operators_restart_or_give_up_a_group_as_a_whole() {
    let abandon = |mesh: &Mesh, restart| mesh.amendment(MeshChange::Abandon { site: site(1), restart }, &[0, 2, 3]);
    let (mut mesh, id) = received();
    mesh.say(1, done(id));
    mesh.say(1, Message::Offer(offer(1, 2, &[])));
    mesh.say(0, abandon(&mesh, true));
    assert_all(&mesh, 0, 3, None);

    let (mut mesh, id) = received();
    mesh.say(1, done(id));
    mesh.say(1, joining(register(4), &home(1), 1, None));
    assert_eq!(mesh.state.abandoned(site(1), true), []);
    mesh.say(0, abandon(&mesh, false));
    assert_eq!(
        (mesh.state.containers().count(), mesh.state.extensions.groups.len(), mesh.state.addresses.len()),
        (0, 0, 0)
    );
    assert_eq!(mesh.state.extensions.group_names.len(), 0);
}

#[test]
fn an_attribute_from_rules_2_forms_no_group() {
    let mut mesh = Mesh::founded_at(2);
    mesh.say(0, joining(register(1), &Home { mandate: None, ..home(0) }, 7, None));
    assert_eq!(mesh.state.group(&container(1)), None);
    mesh.say(0, mesh.amendment(MeshChange::Upgrade { rules: 3 }, &[0, 1, 2]));
    assert_eq!(mesh.state.group(&container(1)), None);
}

#[test]
fn an_audit_shows_the_custody_of_a_follower() {
    let (mut mesh, id) = received();
    mesh.say(1, done(id));
    let mut tracker = CustodyTracker::new(|register: &Register| register.container == container(2));
    let auditor = Auditor::founded(&VersionedGenesis { rules: 3, body: mesh.genesis.clone() }).unwrap();
    let blocks = mesh.chain.iter().cloned().map(Ok::<_, Infallible>);
    auditor.replay(blocks, &mut |_| (), &mut |block, applied| tracker.follow(block, applied)).unwrap();
    let periods = tracker.finish().remove(0).periods;
    let periods: Vec<_> = periods.iter().map(|one| (one.role.name(), one.from.records[0].kind)).collect();
    assert_eq!(
        periods,
        [("owner", "register"), ("winner", "offer"), ("owner", "receipt"), ("former-owner", "receipt")]
    );
}

#[test]
fn a_group_is_found_by_its_name_without_a_scan_of_the_others() {
    let mut mesh = grouped();
    for n in 10..110 {
        let group = GroupMember { name: Text::clipped(&format!("g{n}")), leader: container(n), network: None };
        let register = Register { name: Text::clipped(group.name.as_str()), ..register(n) };
        mesh.say(0, Message::Register(register).with_attributes(Attributes::default().with(&home(0)).with(&group)));
    }
    let (scope, before) = (crate::state::State::name_scope(Some(&home(0))), crate::state::operations());
    let found = ["web", "g77", "other"].map(|name| mesh.state.group_named(scope, name));
    assert_eq!(found, [Some(container(1)), Some(container(77)), None]);
    assert!(crate::state::operations() - before < 10);
}
