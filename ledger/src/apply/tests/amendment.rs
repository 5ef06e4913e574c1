//! Upgrades, mesh parameters and attributes.

use godwit_protocol::attributes::{Attribute, Attributes};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::parameters::Setting;
use godwit_protocol::record::abort::Then;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::register::Retire;
use godwit_protocol::version::NEWEST_RULES;
use godwit_protocol::{Event, Message};

use super::refuses;
use crate::apply::attributes::MAX_BID_ATTRIBUTES;
use crate::audit::{Auditor, audit};
use crate::block::Committed;
use crate::genesis::VersionedGenesis;
use crate::light::bundle::Bundle;
use crate::light::certified_record::CertifiedRecord;
use crate::merkle::records_root;
use crate::refusal::Refusal;
use crate::rules::{BadBlock, build};
use crate::testing::{Mesh, abort, bid, container, offer, register, site};

const QUORUM: &[u8] = &[0, 1, 2];
const UPGRADE: MeshChange = MeshChange::Upgrade { rules: 2 };

fn set(key: &str, value: &str) -> MeshChange {
    MeshChange::Parameters(List::first([Setting { key: Text::clipped(key), value: Some(Text::clipped(value)) }]))
}

/// An attribute of a later release.
fn future(bytes: usize) -> Attributes {
    Attributes::new(vec![Attribute { tag: 900, critical: true, value: List::first(vec![7; bytes]) }]).expect("small")
}

fn amend(mesh: &mut Mesh, change: MeshChange) {
    let message = mesh.amendment(change, QUORUM);
    mesh.say(0, message);
}

fn blocks(mesh: &Mesh) -> impl Iterator<Item = Result<Committed, std::io::Error>> {
    mesh.chain.clone().into_iter().map(Ok)
}

fn proves(mesh: &Mesh, height: usize) -> bool {
    let attested = CertifiedRecord::of(&mesh.chain[height - 1], 0).expect("a record");
    let bundle = Bundle { genesis: mesh.genesis.clone(), lineage: Default::default(), attested };
    let read = Bundle::from_bytes(&bundle.to_bytes().expect("small")).expect("a proof");
    read.check().is_ok_and(|proved| proved.mesh == mesh.state.mesh())
}

#[test]
fn an_upgrade_acts_from_the_next_height_and_keeps_audits_and_proofs_valid() {
    let mut mesh = Mesh::founded_at(1);
    let open = mesh.offered(1);
    let (id, tagged) = (mesh.state.mesh(), Message::Register(register(2)).with_attributes(future(1)));
    let too_early = Refusal::NeedsRules { needed: 2, rules: 1 };
    let parameters = mesh.amendment(set("max_open_offers", "1"), QUORUM);
    refuses(&mut mesh, vec![(0, tagged.clone(), too_early.clone()), (0, parameters, too_early.clone())]);

    let upgrade = mesh.amendment(UPGRADE, QUORUM);
    let records = vec![mesh.sign(0, upgrade), mesh.sign(0, tagged.clone())];
    let (events, refused) = mesh.commit_what_holds(mesh.now, records);
    assert_eq!(events, [Event::Amended { change: UPGRADE }]);
    assert_eq!(refused.into_iter().map(|(_, why)| why).collect::<Vec<_>>(), [too_early]);

    mesh.say(0, tagged);
    mesh.say(1, bid(open, 100).with_attributes(future(1)));
    let rules: Vec<u16> = mesh.chain.iter().map(|committed| committed.block.header.rules).collect();
    assert_eq!((rules, mesh.state.mesh()), (vec![1, 1, 1, 2, 2], id));
    assert_eq!(audit(&mesh.versioned(), blocks(&mesh)).expect("it is honest").root, mesh.state.root());
    assert!((1..=5).all(|height| proves(&mesh, height)));
}

#[test]
fn a_mesh_founded_at_rules_2_is_another_mesh_that_is_audited_and_proved() {
    let mut mesh = Mesh::founded_at(2);
    assert_ne!(mesh.state.mesh(), mesh.genesis.mesh());
    mesh.say(0, Message::Register(register(1)).with_attributes(future(1)));
    let genesis = VersionedGenesis { rules: 2, body: mesh.genesis.clone() };
    assert!(Auditor::founded(&genesis).expect("a genesis").run(blocks(&mesh), &mut |_| {}).is_ok());
    assert!(audit(&mesh.genesis.clone().into(), blocks(&mesh)).is_err());
    assert!(proves(&mesh, 1));
    assert!(Auditor::founded(&VersionedGenesis { rules: NEWEST_RULES + 1, ..genesis }).is_err());
}

#[test]
fn an_amendment_needs_a_quorum_and_serves_once() {
    let mut mesh = Mesh::founded_at(1);
    let (few, upgrade) = (mesh.amendment(UPGRADE, &[0, 1]), mesh.amendment(UPGRADE, QUORUM));
    let too_few = Refusal::TooFewApprovals { votes: 2, of: 4 };
    refuses(&mut mesh, vec![(0, few, too_few), (4, upgrade.clone(), Refusal::NotAValidator)]);
    mesh.say(0, upgrade.clone());
    let back = mesh.amendment(MeshChange::Upgrade { rules: 1 }, QUORUM);
    let replayed = Refusal::WrongMembership { current: 1, got: 0 };
    refuses(&mut mesh, vec![(0, upgrade, replayed), (0, back, Refusal::NoUpgrade { rules: 2 })]);
}

#[test]
fn an_upgrade_to_unknown_rules_is_reported_as_too_new_and_not_as_a_bad_block() {
    let mut mesh = Mesh::founded_at(NEWEST_RULES);
    let upgrade = mesh.amendment(MeshChange::Upgrade { rules: NEWEST_RULES + 1 }, QUORUM);
    let record = mesh.sign(0, upgrade);
    let (mut block, ..) = build(&mesh.state, site(0), mesh.now, []);
    block.header.records = records_root(&[mesh.id(&record)]);
    block.records = List::first([record.into_signed()]);
    let refused = mesh.judge(&block).expect_err("unknown rules");
    assert_eq!(refused, BadBlock::Rules(NEWEST_RULES + 1));
    assert!(refused.to_string().ends_with("upgrade godwit"));
}

#[test]
fn a_parameter_changes_what_the_ledger_accepts_and_an_unknown_one_is_kept() {
    let mut mesh = Mesh::founded_at(2);
    mesh.offered(1);
    mesh.say(0, Message::Register(register(2)));
    amend(&mut mesh, set("max_open_offers", "1"));
    amend(&mut mesh, set("later.policy", "eco"));
    assert_eq!(mesh.state.parameters().get("later.policy").map(Text::as_str), Some("eco"));
    let same = mesh.amendment(set("max_open_offers", "1"), QUORUM);
    let second = Message::Offer(offer(2, 1, &[]));
    refuses(&mut mesh, vec![(0, second, Refusal::TooManyOffers(1)), (0, same, Refusal::NoChange)]);
    let invalid = mesh.amendment(set("max_open_offers", "none"), QUORUM);
    assert!(matches!(mesh.refusal(0, invalid), Refusal::Parameter(_)));
}

#[test]
fn attributes_stay_in_the_state_unchanged_for_as_long_as_their_subject() {
    let mut mesh = Mesh::founded_at(2);
    mesh.say(0, Message::Register(register(1)).with_attributes(future(1)));
    let id = mesh.say(0, Message::Offer(offer(1, 1, &[1, 2, 3])).with_attributes(future(2)));
    let large = bid(id, 100).with_attributes(future(MAX_BID_ATTRIBUTES + 1));
    refuses(&mut mesh, vec![(1, large, Refusal::BidAttributes { most: MAX_BID_ATTRIBUTES })]);
    mesh.say(1, bid(id, 100).with_attributes(future(3)));
    let kept = mesh.state.offer_attributes(&id).expect("it has some");
    assert_eq!((&kept.offer, &kept.bids[..]), (&future(2), &[(site(1), future(3))][..]));
    assert_eq!(mesh.state.container_attributes(&container(1)), &future(1));

    mesh.commit_due();
    mesh.say(0, abort(id, 1, Then::End));
    mesh.say(0, Message::Retire(Retire { container: container(1) }));
    assert!(mesh.state.offer_attributes(&id).is_none() && mesh.state.container_attributes(&container(1)).is_empty());
}

#[test]
fn an_upgrade_needs_validators_owners_and_bidders_but_no_idle_member() {
    let mut mesh = Mesh::new();
    let needed = |mesh: &Mesh| [3, 4, 5].map(|n| mesh.state.needed_for_upgrade().contains(&site(n)));
    let id = mesh.offered(1);
    assert_eq!(needed(&mesh), [true, false, false]);
    mesh.say(4, bid(id, 100));
    assert_eq!(needed(&mesh), [true, true, false]);
    let mut mesh = Mesh::new();
    mesh.say(4, Message::Register(register(1)));
    assert_eq!(needed(&mesh), [true, true, false]);
}
