//! Rules 4: who may define a fleet and fill its slots, the turns of a rollout, and silent sites.
//!
//! [`Mesh`] reads each state back from its snapshot, and judges the next block with both.

mod budget;

use godwit_protocol::ClientId;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::{Constraints, HostBound};
use godwit_protocol::fleet::{FleetSlot, OnFailure, Rule, Slot, Terms};
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::client::{ClientChange, ClientLabels, ClientRecord, EnrolledBy};
use godwit_protocol::record::fleet::FleetChange::{self, Claim, End, Keep, Remove, Silent};
use godwit_protocol::record::fleet::{Definition, Release, SlotBid, Stage, Target, Verdict};
use godwit_protocol::record::membership::{Change, Member, Role};
use godwit_protocol::record::offer::{Offer, OfferReason};
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::record::revision::{Revision, RevisionChange};
use godwit_protocol::{FleetId, Hash, Message, Millis, PerMille, Signed};

use super::constraints::{NEW, OLD, OTHER, constrain, declare, operator};
use super::returns::moves;
use crate::fleet::{Condition, Fleet, Shortage};
use crate::pending::PendingChanges;
use crate::reboot::tests::{Host, UP, ask, reboots};
use crate::refusal::Refusal;
use crate::state::State;
use crate::testing::{Mesh, bid, container, done, key, member, offer, register, site};

const WEB: FleetId = FleetId([0xf1; 16]);
const OUT_OF_TURN: &str = "it is not the site's turn";
const NOT_ITS_SLOT: &str = "the slot is not this site's to fill";
const NOT_COMMANDING: &str = "the site does not command for the fleet's operator";

fn fleet(mesh: &Mesh) -> &Fleet {
    mesh.state.fleet(&WEB).expect("it is defined")
}

/// The slot that site `n` fills, with container `n`.
fn slot(n: u8) -> Slot {
    Slot::Replica(u16::from(n) + 1)
}

fn say(mesh: &mut Mesh, by: u8, change: FleetChange) {
    mesh.say(by, change.of(WEB));
}

#[track_caller]
fn refuses(mesh: &Mesh, by: u8, message: Message, objection: &'static str) {
    let record = mesh.sign_as(by, mesh.state.next_sequence(&site(by)), mesh.now.after(Millis(1_000)), message);
    assert_eq!(mesh.refusal_of(record), Refusal::Fleet(objection));
}

fn terms(rule: Rule) -> Terms {
    Terms::new(rule, Constraints { operators: List::first([operator(OLD)]), ..Constraints::default() })
}

fn definition(version: u32, terms: Terms) -> Message {
    let (Register { image, profile, .. }, (attributes, changed)) = (register(0), Default::default());
    let target =
        Target::New(Box::new(Release { digest: Hash::ZERO, image, profile, attributes, changed, is_unique: false }));
    FleetChange::Define(Box::new(Definition { version, name: Text::clipped("web"), tenant: None, terms, target }))
        .of(WEB)
}

fn release(mesh: &Mesh) -> Message {
    definition(fleet(mesh).version, fleet(mesh).terms.clone())
}

fn slot_bid(network: u8, load: u8) -> FleetChange {
    FleetChange::Bid(SlotBid { room: 9, network: Hash([network; 32]), load: PerMille(load.into()) })
}

fn attributes(mesh: &Mesh, slot: &Slot) -> Attributes {
    fleet(mesh).member_attributes(slot, fleet(mesh).rollout.target).expect("they fit")
}

fn plain(n: u8, slot: &Slot) -> Register {
    Register { name: Text::clipped(&slot.name("web")), clients: List::default(), ..register(n) }
}

fn registration(mesh: &Mesh, n: u8, slot: &Slot) -> Message {
    Message::Register(plain(n, slot)).with_attributes(attributes(mesh, slot))
}

fn trial(mesh: &Mesh, n: u8, attributes: Attributes) -> Message {
    let next = mesh.state.next_revision(&container(n), mesh.now.after(Millis(1_000))).expect("it is live");
    let signed = Signed::sign(&mesh.state.mesh(), &key(n), Revision { attributes, ..next }).expect("small");
    RevisionChange::Begin(Box::new(signed.into_signed())).into()
}

/// Sites 0 to 2 are of the fleet's operator, site 3 is another's, and site 4 has none.
fn defined(terms: Terms) -> Mesh {
    let mut mesh = Mesh::founded_at(4);
    for (of, by) in [(0, OLD), (1, OLD), (2, OLD), (3, OTHER)] {
        mesh.say(of, declare(&mesh, of, by, None));
    }
    mesh.say(0, definition(0, terms));
    mesh
}

/// Replicas at the first sites, two by default, whose first turns have ended with this verdict.
fn filled(verdict: &Verdict, change: impl FnOnce(&mut Terms)) -> Mesh {
    let mut terms = terms(Rule::Replicas(2));
    change(&mut terms);
    let Rule::Replicas(count) = terms.rule else { panic!("the fleet has no replicas") };
    let mut mesh = defined(terms);
    (0..3).for_each(|n| say(&mut mesh, n, slot_bid(0, n)));
    for n in (0..3).take(count.into()) {
        say(&mut mesh, n, Claim(slot(n), 1));
        mesh.say(n, registration(&mesh, n, &slot(n)));
        say(&mut mesh, n, End(slot(n), 1, verdict.clone()));
    }
    mesh
}

/// Begins the rollout of revision 2: site 0 has its turn, and site 1 waits.
fn rolling(mut mesh: Mesh) -> Mesh {
    mesh.say(0, release(&mesh));
    (0..2).for_each(|n| say(&mut mesh, n, Claim(slot(n), 2)));
    mesh
}

fn agree_that_site_0_is_silent(mesh: &mut Mesh) {
    (1..4).for_each(|n| say(mesh, n, Silent(site(0), Millis(20_000))));
}

#[test]
fn under_rules_5_a_replica_avoids_the_site_of_another_unless_an_operator_prefers_it() {
    for (is_upgraded, prefer, winner) in [(false, None, 1), (true, None, 2), (true, Some(site(1)), 1)] {
        let mut mesh = filled(&Verdict::Passed, |_| ());
        if is_upgraded {
            mesh.say(0, mesh.amendment(MeshChange::Upgrade { rules: 5 }, &[0, 1, 2]));
        }
        let id = mesh.say(0, Message::Offer(Offer { why: OfferReason::Manual { prefer }, ..offer(0, 1, &[1, 2]) }));
        mesh.say(1, bid(id, 100));
        mesh.say(2, bid(id, 900));
        assert_eq!(mesh.state.offer(&id).and_then(|auction| auction.winner()), Some(site(winner)));
    }
}

#[test]
fn a_return_gathers_all_replicas_only_to_undo_a_swap() {
    for (why, is_blocked) in [(OfferReason::Manual { prefer: None }, true), (OfferReason::Drain, false)] {
        let mut mesh = filled(&Verdict::Passed, |_| ());
        mesh.say(0, mesh.amendment(MeshChange::Upgrade { rules: 5 }, &[0, 1, 2]));
        moves(&mut mesh, 0, (0, 1), OfferReason::Drain);
        assert_eq!(fleet(&mesh).sole_site(&mesh.state), Some(site(1)));
        moves(&mut mesh, 1, (1, 0), why);
        assert_eq!(fleet(&mesh).sole_site(&mesh.state), None);
        assert_eq!(mesh.state.due_returns(&site(1), mesh.now)[0].is_blocked, is_blocked);
    }
}

#[test]
fn a_foreign_site_neither_changes_nor_reads_nor_runs_a_fleet() {
    let mesh = defined(terms(Rule::Replicas(2)));
    refuses(&mesh, 3, release(&mesh), NOT_COMMANDING);
    refuses(&mesh, 3, Remove.of(WEB), NOT_COMMANDING);
    refuses(&mesh, 4, release(&mesh), "only a site that commands for an operator defines a fleet");
    for change in [slot_bid(0, 0), Claim(slot(0), 1), Keep(1), FleetChange::Obstacle(1, Text::default())] {
        refuses(&mesh, 3, change.of(WEB), "the fleet's constraints exclude the site");
    }
    assert_eq!([2, 3, 4].map(|n| mesh.state.may_read_fleet(&site(n), fleet(&mesh))), [true, false, false]);
    let by_label = Constraints { require: List::first("role=shop".parse()), ..Constraints::default() };
    refuses(
        &mesh,
        1,
        definition(1, Terms::new(Rule::Replicas(2), by_label)),
        "a fleet's constraints must name sites or operators",
    );
    refuses(&mesh, 1, definition(0, terms(Rule::Replicas(2))), "the fleet has changed meanwhile");
}

#[test]
fn a_member_changes_only_in_its_turn_and_as_its_fleet_is_defined() {
    let mut mesh = rolling(filled(&Verdict::Passed, |_| ()));
    let (own, other) = (attributes(&mesh, &slot(0)), attributes(&mesh, &slot(1)));
    let registers = |register, attributes| Message::Register(register).with_attributes(attributes);
    let (forged, mut larger) = ("the member's name or attributes are not its fleet's", plain(9, &slot(0)));
    larger.profile.gpu = 1;
    for (by, message, objection) in [
        (1, trial(&mesh, 1, other.clone()), OUT_OF_TURN),
        (1, End(slot(0), 2, Verdict::Released).of(WEB), OUT_OF_TURN),
        (1, End(slot(1), 2, Verdict::Failed(Text::default())).of(WEB), OUT_OF_TURN),
        (2, registration(&mesh, 9, &slot(0)), OUT_OF_TURN),
        (0, registration(&mesh, 9, &slot(0)), "the slot has a member"),
        (0, registers(plain(9, &slot(0)), own.clone().without::<Constraints>()), forged),
        (0, registers(plain(9, &slot(1)), own.clone()), forged),
        (0, registers(larger, own.clone()), "the member's limits are not its fleet's"),
        (0, trial(&mesh, 0, own.clone().with(&HostBound)), "the member's attributes are not its fleet's"),
        (0, trial(&mesh, 0, other), "a member stays in its slot"),
        (0, End(slot(0), 2, Verdict::Passed).of(WEB), "no member of the slot has that revision"),
        (0, constrain(Constraints::default()), "a member has its fleet's constraints: update the fleet"),
    ] {
        refuses(&mesh, by, message, objection);
    }
    mesh.say(0, trial(&mesh, 0, own));
    refuses(&mesh, 0, End(slot(0), 2, Verdict::Released).of(WEB), "the member's update has not ended");
    mesh.say(0, RevisionChange::Keep { container: container(0), number: 2 }.into());
    say(&mut mesh, 0, End(slot(0), 2, Verdict::Passed));
    mesh.say(1, trial(&mesh, 1, attributes(&mesh, &slot(1))));
}

#[test]
fn under_rules_3_the_slots_tag_means_nothing() {
    let mut mesh = Mesh::founded_at(3);
    let home = Attributes::default().with(&Home { site: site(0), mandate: None, tenant: None });
    mesh.say(
        0,
        Message::Register(register(1)).with_attributes(home.with(&FleetSlot {
            fleet: WEB,
            slot: slot(0),
            revision: 1,
        })),
    );
    mesh.say(0, constrain(Constraints { pinned: true, ..Constraints::default() }));
    mesh.say(0, Message::Retire(Retire { container: container(1) }));
    assert_eq!(mesh.refusal(0, definition(0, terms(Rule::EverySite))), Refusal::NeedsRules { needed: 4, rules: 3 });
}

#[test]
fn a_snapshot_keeps_a_rollout() {
    let mut mesh = rolling(filled(&Verdict::Passed, |_| ()));
    say(&mut mesh, 1, Silent(site(0), Millis(20_000)));
    let read = State::decode(&mesh.genesis, &mesh.state.encode()).expect("it is valid");
    assert_eq!((read.root(), read.fleet_of(&container(0))), (mesh.state.root(), Some(fleet(&mesh))));
}

#[test]
fn replicas_spread_over_sites_then_over_networks_then_by_load() {
    let mut mesh = defined(terms(Rule::Replicas(5)));
    for (n, network) in [(0, 0), (1, 0), (2, 1)] {
        refuses(&mesh, 0, Claim(slot(0), 1).of(WEB), NOT_ITS_SLOT);
        say(&mut mesh, n, slot_bid(network, n));
    }
    for (n, winner) in (0..).zip([0, 2, 1, 2]) {
        (0..3).filter(|by| *by != winner).for_each(|by| refuses(&mesh, by, Claim(slot(n), 1).of(WEB), NOT_ITS_SLOT));
        say(&mut mesh, winner, Claim(slot(n), 1));
    }
    // Site 0 lets its time pass.
    mesh.now = mesh.now.after(Millis(5_000));
    say(&mut mesh, 1, Claim(slot(4), 1));
}

#[test]
fn a_site_bids_for_no_more_moving_replicas_than_it_may_have() {
    let mut mesh = filled(&Verdict::Passed, |terms| terms.per_site = 1);
    let [first, second] = [0, 1].map(|n| mesh.say(n, Message::Offer(offer(n, 1, &[]))));
    mesh.say(2, bid(first, 0));
    for by in [0, 2] {
        refuses(&mesh, by, bid(second, 0), "the site has as many replicas as the fleet allows");
    }
}

#[test]
fn from_rules_5_on_a_site_fills_its_own_slot_while_its_fleet_changes_elsewhere() {
    let mut mesh = defined(terms(Rule::EverySite));
    let [own, foreign] = [1, 3].map(|n| fleet(&mesh).slot_of(&mesh.state, &site(n)).expect("it is a member"));
    refuses(&mesh, 1, registration(&mesh, 1, &own), OUT_OF_TURN);
    mesh.say(0, mesh.amendment(MeshChange::Upgrade { rules: 5 }, &[0, 1, 2]));
    refuses(&mesh, 1, registration(&mesh, 1, &Slot::Site(Text::clipped("elsewhere"))), OUT_OF_TURN);
    refuses(&mesh, 3, registration(&mesh, 3, &foreign), OUT_OF_TURN);

    let mut pending = PendingChanges::default();
    pending
        .push(&mut mesh.state.clone(), site(1), mesh.now, registration(&mesh, 1, &own))
        .expect("the slot is its own");
    let mut narrower = terms(Rule::EverySite);
    narrower.constraints.sites = List::first([site(0), site(1)]);
    mesh.say(0, definition(1, narrower));
    assert_eq!(pending.project(&mesh.state, site(1), &[]).1, []);
    mesh.say(1, pending.next(&mesh.state, &key(1), mesh.now).expect("it is pending"));
    assert!(fleet(&mesh).is_due(&mesh.state, &container(1)));
    refuses(&mesh, 1, registration(&mesh, 2, &own), OUT_OF_TURN);
}

#[test]
fn sites_of_one_name_each_have_a_slot() {
    let mut mesh = defined(terms(Rule::EverySite));
    mesh.say(0, mesh.membership(0, Change::Put(Member { site: site(1), ..member(0, Role::Validator) }), &[0, 1, 2]));
    refuses(&mesh, 2, Claim(Slot::Site(Text::clipped("site-0")), 1).of(WEB), NOT_ITS_SLOT);
    for n in 0..2 {
        let slot = fleet(&mesh).slot_of(&mesh.state, &site(n)).expect("it is a member");
        say(&mut mesh, n, Claim(slot.clone(), 1));
        mesh.say(n, registration(&mesh, n, &slot));
    }
}

#[test]
fn one_failure_rolls_the_fleet_back_even_to_a_revision_without_a_verdict() {
    for verdict in [Verdict::Passed, Verdict::Released] {
        let mut mesh = rolling(filled(&verdict, |terms| terms.update.starts_first = true));
        mesh.say(0, registration(&mesh, 9, &slot(0)));
        refuses(&mesh, 0, registration(&mesh, 8, &slot(0)), OUT_OF_TURN);
        say(&mut mesh, 0, End(slot(0), 2, Verdict::Failed(Text::default())));
        let Fleet { rollout, turns, members, .. } = fleet(&mesh);
        assert_eq!((rollout.target, rollout.is_rollback, turns.len()), (1, true, 0));
        assert_eq!([0, 1, 9].map(|n| members[&container(n)].stage), [Stage::Serving, Stage::Serving, Stage::Leaving]);
    }
}

fn aim_at(mesh: &mut Mesh, revision: u32) {
    let Fleet { version, name, terms, .. } = fleet(mesh).clone();
    let definition = Definition { version, name, tenant: None, terms, target: Target::Stored(revision) };
    say(mesh, 0, FleetChange::Define(Box::new(definition)));
}

#[test]
fn from_rules_5_on_a_resumed_rollout_keeps_the_failures_of_members_that_get_no_new_trial() {
    for (upgrades, kept) in [(false, 0), (true, 2)] {
        let mut mesh = filled(&Verdict::Failed(Text::default()), |_| ());
        if upgrades {
            mesh.agree(MeshChange::Upgrade { rules: 5 });
        }
        assert!(!fleet(&mesh).is_resumable(&mesh.state));
        aim_at(&mut mesh, 1);
        assert_eq!(fleet(&mesh).rollout.failures.len(), kept);
    }
}

#[test]
fn a_resumed_rollout_tries_a_slot_again_whose_successor_has_failed() {
    let mut mesh = rolling(filled(&Verdict::Passed, |terms| {
        (terms.update.starts_first, terms.update.on_failure) = (true, OnFailure::Continue);
    }));
    mesh.agree(MeshChange::Upgrade { rules: 5 });
    mesh.say(0, registration(&mesh, 9, &slot(0)));
    say(&mut mesh, 0, End(slot(0), 2, Verdict::Failed(Text::default())));
    assert!(fleet(&mesh).is_resumable(&mesh.state));
    aim_at(&mut mesh, 2);
    mesh.say(0, Message::Retire(Retire { container: container(9) }));
    say(&mut mesh, 0, Claim(slot(0), 2));
}

#[test]
fn a_replica_is_replaced_only_if_the_terms_allow_it_and_a_quorum_agrees() {
    let silent = |ms| Silent(site(0), Millis(ms)).of(WEB);
    assert_eq!(filled(&Verdict::Passed, |_| ()).refusal(1, silent(u64::MAX)), Refusal::NoChange);
    let mut mesh = filled(&Verdict::Passed, |terms| terms.replace_after = Some(Millis(30_000)));
    assert_eq!(mesh.refusal(1, silent(29_999)), Refusal::NoChange);
    refuses(&mesh, 4, silent(30_000), "only a validator reports a silent site");
    // The first report expires, and a repeated one counts once.
    for (by, after_ms) in [(3, 0), (1, 20_000), (1, 0), (2, 0), (3, 0)] {
        assert_eq!(fleet(&mesh).vacancy(), None);
        mesh.now = mesh.now.after(Millis(after_ms));
        mesh.say(by, silent(30_000));
    }
    assert_eq!((fleet(&mesh).vacancy(), fleet(&mesh).spare_address(&mesh.state, &slot(0))), (Some(slot(0)), None));
    assert!(mesh.state.has_leftover(site(0), container(0)));
}

#[test]
fn a_silent_suspended_or_removed_site_holds_no_rollout_up() {
    let faults: [fn(&mut Mesh); 3] = [
        agree_that_site_0_is_silent,
        |mesh| _ = mesh.say(1, mesh.accuse(0, 1)),
        |mesh| _ = mesh.say(1, mesh.membership(0, Change::Remove(site(0)), &[1, 2, 3])),
    ];
    for fault in faults {
        let mut mesh = rolling(filled(&Verdict::Passed, |_| ()));
        fault(&mut mesh);
        assert!(fleet(&mesh).turns[&slot(1)].begins.is_some());
    }
}

#[test]
fn a_successor_at_a_silent_site_does_not_hold_up_a_member_that_has_moved() {
    let mut mesh = rolling(filled(&Verdict::Passed, |terms| terms.update.starts_first = true));
    mesh.say(0, registration(&mesh, 9, &slot(0)));
    let id = mesh.say(0, Message::Offer(offer(0, 1, &[])));
    mesh.say(2, bid(id, 0));
    mesh.commit_due();
    agree_that_site_0_is_silent(&mut mesh);
    mesh.say(2, mesh.receipt(id, 1, 2));
    mesh.say(2, done(id));
    agree_that_site_0_is_silent(&mut mesh);
    say(&mut mesh, 2, Claim(slot(0), 2));
}

#[test]
fn a_site_keeps_its_turn_and_its_place_under_a_new_key() {
    let mut mesh =
        rolling(filled(&Verdict::Passed, |terms| terms.constraints.sites = List::first([0, 1, 2].map(site))));
    mesh.say(1, mesh.membership(0, mesh.rotation(0, 9), &[1, 2, 3]));
    let (state, fleet) = (&mesh.state, fleet(&mesh));
    assert_eq!([0, 9].map(|n| state.may_read_fleet(&site(n), fleet) && fleet.allows(state, &site(n))), [false, true]);
    assert_eq!([fleet.home().site, fleet.target().keepers[0], fleet.turns[&slot(0)].site], [site(9); 3]);
}

#[test]
fn a_fleet_follows_the_operator_key_of_its_home_and_not_a_thiefs() {
    let mut mesh = filled(&Verdict::Passed, |_| ());
    mesh.say(2, declare(&mesh, 2, OTHER, Some(OLD)));
    refuses(&mesh, 2, Remove.of(WEB), NOT_COMMANDING);
    mesh.say(0, declare(&mesh, 0, NEW, Some(OLD)));
    assert_eq!(fleet(&mesh).home().realm(), Realm::Operator(operator(NEW)));
    assert_eq!([0, 1, 2].map(|n| mesh.state.may_read_fleet(&site(n), fleet(&mesh))), [true, false, false]);
    mesh.say(1, declare(&mesh, 1, NEW, Some(OLD)));
    mesh.say(1, release(&mesh));
    say(&mut mesh, 1, Claim(slot(1), 2));
    mesh.say(1, trial(&mesh, 1, attributes(&mesh, &slot(1))));
}

#[test]
fn a_site_keeps_its_member_until_it_learns_of_the_new_operator_key() {
    let (mut mesh, slot) = (defined(terms(Rule::EverySite)), Slot::Site(Text::clipped("site-1")));
    say(&mut mesh, 1, Claim(slot.clone(), 1));
    mesh.say(1, registration(&mesh, 1, &slot));
    say(&mut mesh, 1, End(slot, 1, Verdict::Passed));
    mesh.say(0, declare(&mesh, 0, NEW, Some(OLD)));
    mesh.say(0, release(&mesh));
    assert_eq!(fleet(&mesh).members[&container(1)].stage, Stage::Serving);
    say(&mut mesh, 0, Remove);
    assert_eq!(fleet(&mesh).members[&container(1)].stage, Stage::Leaving);
}

fn enrolment(n: u8, label: &str, by: Option<u8>) -> Message {
    let address = register(100 + n).address;
    let attributes = Attributes::default().with(&ClientLabels(List::first([label.parse().expect("valid")])));
    let attributes = by.map(|by| EnrolledBy(operator(by))).iter().fold(attributes, Attributes::with);
    let change = ClientChange::Enroll { client: ClientId([n; 32]), name: Text::clipped("car"), address };
    Message::Client(ClientRecord { change, attributes })
}

#[test]
fn only_the_operators_clients_with_the_label_get_members_and_lose_them_with_either() {
    let clients = List::first(["kind=bus".parse().expect("valid")]);
    let mut mesh = defined(Terms { clients, ..terms(Rule::EachClient) });
    let slot = |n| Slot::Client(ClientId([n; 32]));
    for (by, n, label) in [(0, 1, "kind=bus"), (1, 2, "kind=bus"), (0, 3, "kind=van"), (3, 4, "kind=bus")] {
        mesh.say(by, enrolment(n, label, None));
    }
    refuses(&mesh, 4, enrolment(5, "kind=bus", Some(OLD)), "the enrolment names another operator than the site's");
    refuses(&mesh, 2, Claim(slot(3), 1).of(WEB), "the fleet wants no member in that slot");
    refuses(&mesh, 2, Claim(slot(4), 1).of(WEB), NOT_ITS_SLOT);
    for n in [1, 2] {
        say(&mut mesh, 2, Claim(slot(n), 1));
        refuses(&mesh, 1, Claim(slot(n), 1).of(WEB), "the slot has a turn");
        refuses(&mesh, 2, registration(&mesh, n, &slot(n)), "the member's name or attributes are not its fleet's");
        let bound = Register { clients: List::first(slot(n).client()), ..plain(n, &slot(n)) };
        assert_eq!(slot(n).fleet_name(bound.name.as_str()), Some("web"));
        mesh.say(2, Message::Register(bound).with_attributes(attributes(&mesh, &slot(n))));
        say(&mut mesh, 2, End(slot(n), 1, Verdict::Passed));
    }
    let stages = |mesh: &Mesh| [1, 2].map(|n| fleet(mesh).members[&container(n)].stage);
    let foreign =
        mesh.sign_as(3, mesh.state.next_sequence(&site(3)), mesh.now.after(Millis(1_000)), enrolment(1, "a=b", None));
    assert_eq!(mesh.refusal_of(foreign), Refusal::ClientKnown(ClientId([1; 32])));
    mesh.say(1, enrolment(1, "kind=van", None));
    assert_eq!(stages(&mesh), [Stage::Leaving, Stage::Serving]);
    let change = ClientChange::Unenroll { client: ClientId([2; 32]) };
    mesh.say(1, Message::Client(ClientRecord { change, attributes: Attributes::default() }));
    assert_eq!(stages(&mesh), [Stage::Leaving; 2]);
}

#[test]
fn a_reboot_that_stops_a_replica_waits_for_the_fleets_budget() {
    let mut mesh = filled(&Verdict::Passed, |_| ());
    mesh.say(0, mesh.amendment(MeshChange::Upgrade { rules: 5 }, &[0, 1, 2]));
    mesh.say(0, ask(&[0], false));
    assert!(!reboots(&mut mesh, 0, Host { failing: Some(container(1)), ..UP }));
    assert!(reboots(&mut mesh, 0, UP));
}

#[test]
fn a_site_with_more_replicas_than_the_budget_takes_the_turn_and_restarts_them_one_by_one() {
    let mut mesh = filled(&Verdict::Passed, |_| ());
    let moving = mesh.say(0, Message::Offer(offer(0, 1, &[1, 2])));
    mesh.say(1, bid(moving, 100));
    mesh.say(2, bid(moving, 900));
    mesh.say(1, crate::testing::ready(moving, 1));
    mesh.say(1, mesh.receipt(moving, 1, 1));
    mesh.say(1, done(moving));
    mesh.say(0, mesh.amendment(MeshChange::Upgrade { rules: 5 }, &[0, 1, 2]));
    mesh.say(1, ask(&[1], false));
    assert!(!reboots(&mut mesh, 1, UP) && mesh.state.reboot_turn(mesh.now) == Some(site(1)));
    let needed = |mesh: &Mesh| mesh.state.needed_replicas(&site(1), mesh.now, |_| Condition::Healthy);
    assert_eq!(needed(&mesh), []);
    mesh.say(1, Message::Offer(offer(1, 1, &[])));
    assert_eq!(needed(&mesh), [(container(0), Shortage::LastForNow)]);
}
