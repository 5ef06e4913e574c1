//! The part of the history with the records that came with rules 4.

use godwit_ledger::block::Committed;
use godwit_ledger::state::State;
use godwit_ledger::testing::*;
use godwit_ledger::{recover, rules};
use godwit_protocol::actor::Actor;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::fleet::Slot;
use godwit_protocol::record::client::{ClientLabels, EnrolledBy};
use godwit_protocol::record::quorum_recovery::Consent;
use godwit_protocol::record::register::ActedAt;
use godwit_protocol::record::user::ProviderChoice;
use godwit_protocol::volume::VolumeId;
use godwit_protocol::{ClientId, FleetId, Hash, Message, Millis, OfferId, Signed};
use serde_json::{Value, json};

use crate::history::{amend, declare, deploy, home, operator, parse, revision, set, tagged, unknown, wait};

pub fn actor(by: u8) -> Attributes {
    let via = [json!("password"), json!("token"), json!("oidc"), json!({ "socket": 1000 }), json!("kubernetes")];
    let entry = json!({ "sequence": 7, "time": 1_000_500 });
    unknown().with(&parse::<Actor>(json!({ "name": "ana", "via": via[usize::from(by % 5)], "site": site(by), "entry": entry })))
}

fn record(mesh: &mut Mesh, by: u8, kind: &str, change: Value) {
    mesh.say(by, parse(json!({ kind: { "change": change, "attributes": actor(by) } })));
}

fn retire(mesh: &mut Mesh, by: u8, n: u8) {
    mesh.say(by, parse::<Message>(json!({ "retire": { "container": container(n) } })).with_attributes(actor(by).with(&ActedAt(FOUNDED))));
}

/// Leaves an entry of each origin, and of each status but that of a lost volume, which an abandoned site adds.
pub fn volumes(mesh: &mut Mesh) {
    let scope = State::name_scope(Some(&home(mesh, 4, Some("acme"))));
    let id = |name: &str| VolumeId::new(scope, name);
    let step = |mesh: &mut Mesh, by: u8, name: &str, step: Value| {
        let entry = mesh.state.kept_volume(&id(name), &site(4)).unwrap().entry.clone();
        record(mesh, by, "volume", json!({ "step": [entry, step] }));
    };
    record(mesh, 4, "volume", json!({ "declare": { "volumes": [id("old"), id("spare"), id("gone")], "is_complete": true } }));
    record(mesh, 4, "volume", json!({ "declare": { "volumes": [VolumeId::new(Hash::ZERO, "late")], "is_complete": false } }));
    record(mesh, 4, "volume", json!({ "rescope": { "from": Hash::ZERO, "to": scope } }));
    deploy(mesh, 4, 50);
    retire(mesh, 4, 50);
    step(mesh, 4, "data-50", json!({ "yield": site(1) }));
    step(mesh, 4, "data-50", json!("abort"));
    step(mesh, 4, "data-50", json!({ "yield": site(3) }));
    step(mesh, 3, "data-50", json!("receipt"));
    step(mesh, 4, "old", json!({ "yield": site(7) }));
    step(mesh, 0, "spare", json!({ "give-up": "acme" }));
    step(mesh, 4, "gone", json!("forget"));
}

pub fn users(mesh: &mut Mesh, attributed: OfferId) {
    record(mesh, 4, "user", json!({ "log-head": { "log": Hash([1; 32]), "links": 9, "dropped": 2, "hash": Hash([2; 32]) } }));
    record(mesh, 3, "user", json!({ "attribution": attributed }));
    // No site that the tests start has this operator, so none asks the provider.
    let settings = json!({ "issuer": "https://id.example.org", "client_id": "godwit" }).to_string();
    for (version, settings) in [(1, None), (2, Some(settings))] {
        let choice: ProviderChoice = parse(json!({ "version": version, "settings": settings }));
        let signed = Signed::sign(&mesh.state.mesh(), &key(52), choice).unwrap().into_signed();
        record(mesh, 2, "user", json!({ "provider": signed }));
    }
}

struct Fleet(FleetId, &'static str);

impl Fleet {
    fn say(&self, mesh: &mut Mesh, by: u8, change: Value) {
        mesh.say(by, parse(json!({ "fleet": { "fleet": self.0, "change": change, "attributes": unknown() } })));
    }

    fn define(&self, mesh: &mut Mesh, rule: Value, target: Value) {
        let policy = |parallelism: u8, on_failure: &str| {
            json!({ "parallelism": parallelism, "delay": 5, "monitor": 7, "starts_first": false, "tolerated": 100, "on_failure": on_failure })
        };
        let terms = json!({
            "rule": rule, "constraints": { "pinned": false, "sites": [site(2), site(4), site(6)], "operators": [], "require": [] },
            "clients": [{ "label": { "key": "kind", "value": "van" }, "negated": false }], "per_site": 2,
            "replace_after": rule.is_object().then_some(3_600_000), "update": policy(1, "roll-back"), "rollback": policy(2, "pause"),
            "is_stopped": false,
        });
        let version = mesh.state.fleet(&self.0).map_or(0, |fleet| fleet.version);
        self.say(mesh, 4, json!({ "define": { "version": version, "name": self.1, "tenant": null, "terms": terms, "target": target } }));
    }

    fn attributes(&self, mesh: &Mesh, slot: &Slot, revision: u32) -> Attributes {
        mesh.state.fleet(&self.0).unwrap().member_attributes(slot, revision).unwrap()
    }

    fn fill(&self, mesh: &mut Mesh, by: u8, slot: &Slot, n: u8) {
        self.say(mesh, by, json!({ "claim": [slot, 1] }));
        let mut body = register(n);
        (body.name, body.clients) = (parse(json!(slot.name(self.1))), parse(json!(slot.client().as_slice())));
        mesh.say(by, Message::Register(body).with_attributes(self.attributes(mesh, slot, 1)));
        self.say(mesh, by, json!({ "end": [slot, 1, "passed"] }));
    }
}

fn release(n: u8, volumes: &[&str]) -> Value {
    let (body, attributes) = (register(0), tagged::<Naming>(json!({ "project": "shop", "aliases": [], "volumes": volumes })));
    json!({ "new": {
        "digest": Hash([n; 32]), "image": body.image, "profile": body.profile, "attributes": attributes, "changed": ["env"], "is_unique": false,
    } })
}

/// A fleet of each rule. The replicas' rollout fails and is rolled back, and a silent site loses its replica.
pub fn fleets(mesh: &mut Mesh) {
    let (web, slots) = (Fleet(FleetId([0xf1; 16]), "web"), [1, 2].map(Slot::Replica));
    web.define(mesh, json!({ "replicas": 2 }), release(1, &[]));
    web.say(mesh, 2, json!({ "keep": 1 }));
    let bid = |by: u8| json!({ "bid": { "room": 3, "network": Hash([by; 32]), "load": by * 10 } });
    [2, 4, 6].into_iter().for_each(|by| web.say(mesh, by, bid(by)));
    web.fill(mesh, 2, &slots[0], 60);
    web.fill(mesh, 4, &slots[1], 61);
    web.define(mesh, json!({ "replicas": 2 }), release(2, &[]));
    web.say(mesh, 2, json!({ "claim": [slots[0], 2] }));
    web.say(mesh, 4, json!({ "claim": [slots[1], 2] }));
    web.say(mesh, 2, json!({ "stage": [container(60), "withdrawn"] }));
    let mut next = mesh.state.next_revision(&container(60), mesh.now.after(Millis(60_000))).unwrap();
    next.attributes = web.attributes(mesh, &slots[0], 2);
    let signed = Signed::sign(&mesh.state.mesh(), &key(2), next).unwrap().into_signed();
    revision(mesh, 2, json!({ "begin": signed }));
    revision(mesh, 2, json!({ "keep": { "container": container(60), "number": 2 } }));
    web.say(mesh, 2, json!({ "end": [slots[0], 2, "passed"] }));
    web.say(mesh, 4, json!({ "end": [slots[1], 2, { "failed": "it has exited" }] }));
    web.say(mesh, 2, json!({ "claim": [slots[0], 1] }));
    web.say(mesh, 2, json!({ "end": [slots[0], 1, "released"] }));
    for by in [0, 1, 3] {
        web.say(mesh, by, json!({ "silent": [site(2), 3_700_000] }));
    }
    web.define(mesh, json!({ "replicas": 3 }), json!("same"));
    web.define(mesh, json!({ "replicas": 3 }), json!({ "stored": 2 }));
    // These stay until the snapshot: a turn, a bid, an obstacle and a report.
    web.say(mesh, 4, json!({ "claim": [slots[1], 2] }));
    web.say(mesh, 6, bid(6));
    web.say(mesh, 2, json!({ "obstacle": [2, "its port is taken"] }));
    web.say(mesh, 3, json!({ "silent": [site(4), 20_000] }));

    let till = Fleet(FleetId([0xf2; 16]), "till");
    till.define(mesh, json!("every-site"), release(3, &["sales"]));
    till.fill(mesh, 4, &parse(json!({ "site": "site-4" })), 62);
    till.say(mesh, 4, json!({ "stage": [container(62), "leaving"] }));
    till.say(mesh, 0, json!("remove"));
    retire(mesh, 4, 62);

    let (guide, van) = (Fleet(FleetId([0xf3; 16]), "guide"), ClientId::from(client_key(4).verifying_key()));
    let attributes = tagged::<ClientLabels>(json!([{ "key": "kind", "value": "van" }])).with(&EnrolledBy(operator(50)));
    let enroll = json!({ "enroll": { "client": van, "name": "van-4", "address": "10.77.9.4" } });
    mesh.say(4, parse(json!({ "client": { "change": enroll, "attributes": attributes } })));
    guide.define(mesh, json!("each-client"), release(4, &["trips"]));
    guide.fill(mesh, 4, &Slot::Client(van), 63);
    for stage in ["resting", "serving"] {
        guide.say(mesh, 4, json!({ "stage": [container(63), stage] }));
    }
}

fn append(mesh: &mut Mesh, committed: Committed) {
    mesh.state = mesh.judge(&committed.block).unwrap().state;
    mesh.chain.push(committed);
}

/// Replaces `Mesh::say` after a recovery, which the release's public test mesh cannot follow.
pub fn say(mesh: &mut Mesh, by: u8, message: Message) {
    wait(mesh, 10);
    let record = mesh.sign_as(by, mesh.state.next_sequence(&site(by)), mesh.now.after(Millis(60_000)), message);
    let (block, _, refused) = rules::build(&mesh.state, site(0), mesh.now, vec![record]);
    assert_eq!(refused, []);
    let certificate = mesh.certify(&block, &mesh.signers);
    append(mesh, Committed { block, certificate });
}

/// Site 6 gets a seat and is lost during a handoff. Sites 0 and 1 recover, reclaim the container, and set the time back.
pub fn seats_and_recovery(mesh: &mut Mesh) -> Hash {
    declare(mesh, 6, 50, None);
    set(mesh, "validators", "3");
    amend(mesh, json!({ "seats": { "seated": [site(6)], "unseated": [] } }));
    mesh.signers = vec![0, 1, 6];
    set(mesh, "validators", "0");
    deploy(mesh, 1, 70);
    let id = mesh.say(1, Message::Offer(offer(70, 1, &[0, 6, 7])));
    mesh.say(0, decline(id, 0));
    mesh.say(7, decline(id, 0));
    mesh.say(6, bid(id, 100));
    mesh.say(6, ready(id, 1));

    let state = &mesh.state;
    let plan = recover::plan(state, site(0), &[site(6)].into()).unwrap();
    let consent = Signed::sign(&state.mesh(), &key(50), Consent { plan: plan.id(&state.mesh()) }).unwrap();
    let tips = [0, 1, 7].map(|n| recover::sign_tip(state, &key(n), &plan)).to_vec();
    let block = recover::build(state, &key(0), mesh.now, (plan, vec![consent.into_signed()]), tips).unwrap();
    let signatures = [0, 1].map(|n| recover::sign(state, &key(n), &block).unwrap()).to_vec();
    append(mesh, recover::certify(block, signatures).unwrap());
    mesh.signers = vec![0, 1];
    let (recovery, now) = (mesh.state.tip(), mesh.now);

    wait(mesh, 86_400_000);
    say(mesh, 0, mesh.amendment(parse(json!({ "reclaim": { "container": container(70) } })), &[0, 1]));
    mesh.now = now;
    say(mesh, 0, mesh.amendment(parse(json!("set-time-back")), &[0, 1]));
    recovery
}
