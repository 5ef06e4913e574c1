//! A ledger that is upgraded to rules 2 to 5, and then has every kind of record and awards under every policy.

use godwit_ledger::block::Height;
use godwit_ledger::testing::failover::{seek, standby_bid};
use godwit_ledger::testing::*;
use godwit_protocol::abort::Then;
use godwit_protocol::application::{AddedCapabilities, Naming};
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::availability::{Outlook, Witnessed};
use godwit_protocol::cluster::ClusterNode;
use godwit_protocol::evidence::Evidence;
use godwit_protocol::group::GroupMember;
use godwit_protocol::handoff::Promise;
use godwit_protocol::policy::reservation::Reservation;
use godwit_protocol::record::trust::Revocation;
use godwit_protocol::membership::{Change, Role};
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::policy::facts::{OfferFacts, Omissions, Quote};
use godwit_protocol::policy::reliable::Fallback;
use godwit_protocol::profile::{Urgency, profile_id};
use godwit_protocol::protection::{Checkpoint, Content, TakeoverApproval};
use godwit_protocol::record::offer::Offer;
use godwit_protocol::vote::Proposal;
use godwit_protocol::yield_::Yield;
use godwit_protocol::{ClientId, Epoch, Hash, Message, Millis, OfferId, OperatorId, Signed};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{rules_4, rules_5};

pub struct History {
    pub mesh: Mesh,
    /// Site 0's journal.
    pub journal: Vec<Promise>,
    /// A height at which every table of the state has entries.
    pub snapshot: Height,
    /// The recovery's block, after which a container is in doubt.
    pub recovery: Hash,
    /// An offer that `weighted` has awarded.
    pub explained: OfferId,
    /// The record of a takeover.
    pub takeover: OfferId,
}

#[track_caller]
pub fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Attributes with one value.
#[track_caller]
pub fn tagged<T: Tag>(value: Value) -> Attributes {
    Attributes::default().with(&parse::<T>(value))
}

/// An attribute of a later release.
pub fn unknown() -> Attributes {
    parse(json!([{ "tag": 60_000, "critical": false, "value": [1, 2, 3] }]))
}

pub fn change(mesh: &mut Mesh, change: Change) {
    mesh.say(0, mesh.membership(mesh.state.membership_epoch(), change, &mesh.signers));
}

pub fn amend(mesh: &mut Mesh, change: Value) {
    mesh.say(0, mesh.amendment(parse(change), &mesh.signers));
}

pub fn set(mesh: &mut Mesh, key: &str, value: &str) {
    amend(mesh, json!({ "parameters": [{ "key": key, "value": value }] }));
}

pub fn failover(mesh: &mut Mesh, by: u8, change: Value) -> OfferId {
    mesh.say(by, parse(json!({ "failover": { "change": change, "attributes": [] } })))
}

pub fn wait(mesh: &mut Mesh, ms: u64) {
    mesh.now = mesh.now.after(Millis(ms));
}

pub fn yielded(offer: OfferId, target: u8) -> Yield {
    let (freeze_ms, collect_ms, root) = (Millis(7), Millis(5), Hash::of(b"manifest"));
    Yield { offer, attempt: 1, target: site(target), epoch: Epoch(1), freeze_ms, collect_ms, root }
}

pub fn home(mesh: &Mesh, n: u8, tenant: Option<&str>) -> Home {
    let mandate = Signed::sign(&mesh.state.mesh(), &key(50), Mandate { site: site(n), commands: true }).unwrap();
    Home { site: site(n), mandate: Some(mandate.into_signed()), tenant: parse(json!(tenant)) }
}

pub fn registration(mesh: &Mesh, by: u8, n: u8) -> Message {
    let mut body = register(n);
    body.name = parse(json!(format!("plain-{n}")));
    Message::Register(body).with_attributes(Attributes::default().with(&home(mesh, by, None)))
}

pub fn deploy(mesh: &mut Mesh, by: u8, n: u8) {
    // Container 20 is started anew at its home, which a named volume would prevent.
    let volumes = Vec::from_iter((n != 20).then(|| format!("data-{n}")));
    let attributes = rules_4::actor(by)
        .with(&home(mesh, by, Some("acme")))
        .with(&parse::<Naming>(json!({ "project": "shop", "aliases": ["db"], "volumes": volumes })))
        .with(&parse::<Urgency>(json!({ "profile": "camera", "priority": 8 })))
        .with(&AddedCapabilities(1 << 19));
    let mut body = register(n);
    body.name = parse(json!(format!("counter-{n}")));
    mesh.say(by, Message::Register(body).with_attributes(attributes));
}

/// Moves a container at its first epoch, up to the receipt. Every record has an attribute.
pub fn hand_over(mesh: &mut Mesh, n: u8, from: u8, to: u8) -> OfferId {
    let mut named: Vec<u8> = (0..4).filter(|other| ![from, to].contains(other)).take(2).collect();
    named.push(to);
    let id = mesh.say(from, Message::Offer(offer(n, 1, &named)));
    let receipt = mesh.receipt_of(from, id, 1, yielded(id, to));
    let said =
        [(named[0], decline(id, 0)), (named[1], decline(id, 0)), (to, bid(id, 100)), (to, ready(id, 1)), (to, receipt)];
    let records = said.into_iter().map(|(by, message)| mesh.sign(by, message.with_attributes(unknown()))).collect();
    mesh.commit(records);
    id
}

/// Offers container 10 to five sites. Between them, their bids give every term of a score a value, and pass its bounds.
pub fn auction(mesh: &mut Mesh, why: Value, more: Attributes) -> OfferId {
    let node = |cluster: &str, n: u8| tagged::<ClusterNode>(json!({ "cluster": cluster, "node": format!("node-{n}") }));
    let demand = json!({ "cpu": 500, "memory": 1 << 26, "gpus": 0, "gpu_compute": 0, "gpu_memory": 0 });
    let attributes = node("north", 0)
        .with(&Witnessed::worst([(site(2), Outlook { failures: 900, down_ppm: 61_000 })], &[]))
        .with(&parse::<OfferFacts>(json!({ "demand": demand, "audience": [site(1)], "edge_only": false })))
        .with(&parse::<Omissions>(json!([[site(7).0[..8], "silent"]])))
        .merged(&more);
    let body = Offer { why: parse(why), ..offer(10, 1, &[1, 2, 3, 4, 6]) };
    let id = mesh.say(0, Message::Offer(body).with_attributes(attributes));
    let quote = |class: &str, asleep: bool, [latency_us, warm, failures, down_ppm, milliwatts]: [u32; 5]| {
        let outlook = json!({ "failures": failures, "down_ppm": down_ppm });
        tagged::<Quote>(json!({
            "class": class, "asleep": asleep, "latency_us": latency_us, "warm": warm, "outlook": outlook, "milliwatts": milliwatts,
        }))
    };
    let bids = [
        (1, true, 310, 170, 2_300, quote("edge", false, [3_700, 1_000, 40, 13_000, 4_100]).merged(&node("north", 1))),
        (2, false, 130, 930, 11_900, quote("edge", false, [23_900, 370, 7, 900, 17_300]).merged(&node("south", 2))),
        (3, true, 770, 410, 5_300, quote("edge", true, [1_300, 1_700, 0, 47_000, 2_900])),
        (4, false, 50, 1_u64 << 40, 31_000, quote("cloud", false, [71_000, 0, 24_000, 290_000, 53_000])),
        (6, false, 1_190, 70, 1_100, Attributes::default()),
    ];
    let records = bids.into_iter().map(|(by, same_network, load, downtime_ms, total_ms, attributes)| {
        let bid = json!({ "offer": id, "same_network": same_network, "load": load, "downtime_ms": downtime_ms, "total_ms": total_ms });
        mesh.sign(by, parse::<Message>(json!({ "bid": bid })).with_attributes(attributes))
    });
    let records = records.collect();
    mesh.commit(records);
    id
}

/// The winner of each auction stays silent, which gives it a track record for the next.
pub fn policies(mesh: &mut Mesh) -> OfferId {
    let fallback = tagged::<Fallback>(json!({ "outlook": { "failures": 11, "down_ppm": 1_700 }, "load": 230 }));
    let mut first = None;
    deploy(mesh, 0, 10);
    for (policy, reason) in [
        ("", "drain"),
        ("", "mobility"),
        ("", "approaching"),
        ("", "manual"),
        ("balance", "overload"),
        ("eco", "consolidate"),
        ("deadline", "displaced"),
        ("reliable", "unreliable"),
        ("", "return"),
        ("classic", "approaching"),
        ("", "manual"),
        ("weighted", "drain"),
    ] {
        if !policy.is_empty() {
            set(mesh, "policy", policy);
        }
        if policy == "weighted" {
            let names = ["latency", "load", "network", "downtime", "time", "warm", "availability", "energy", "record"];
            let weight =
                |(n, name): (u32, &str)| json!({ "key": format!("weight.{name}"), "value": (n * 37).to_string() });
            amend(mesh, json!({ "parameters": (1..).zip(names).map(weight).collect::<Vec<_>>() }));
        }
        let report = mesh.report(0, mesh.now, &[(0, -101), (1, -83), (2, -67), (3, 70), (4, -230)]);
        let why = match reason {
            "mobility" => json!({ reason: { "report": report } }),
            "approaching" => json!({ reason: { "report": report, "site": site(2) } }),
            "manual" => json!({ reason: { "prefer": site(6) } }),
            "overload" => json!({ reason: { "cpu": 610, "memory": 720 } }),
            "consolidate" => json!({ reason: { "load": 90 } }),
            _ => json!(reason),
        };
        let id = auction(mesh, why, if reason == "unreliable" { fallback.clone() } else { Attributes::default() });
        first.get_or_insert(id);
        let ends = [abort(id, 1, Then::Next).with_attributes(unknown()), abort(id, 2, Then::End)];
        let ends = ends.map(|message| mesh.sign(0, message));
        mesh.commit(ends.to_vec());
        wait(mesh, 410_000);
    }
    amend(
        mesh,
        json!({ "parameters": [{ "key": "weight.load", "value": null }, { "key": "later.release", "value": "x" }] }),
    );
    first.unwrap()
}

pub fn clients_and_profiles(mesh: &mut Mesh) {
    let client = |n: u8| ClientId::from(client_key(n).verifying_key());
    let enroll = |n: u8| json!({ "enroll": { "client": client(n), "name": format!("car-{n}"), "address": format!("10.77.9.{n}") } });
    for (by, change) in [
        (4, enroll(2)),
        (4, enroll(3)),
        (1, json!({ "unenroll": { "client": client(3) } })),
        (0, json!({ "bind": { "container": container(10), "clients": [client(2)] } })),
    ] {
        mesh.say(by, parse(json!({ "client": { "change": change, "attributes": unknown() } })));
    }
    let model = |curve: Value| json!({ "curve": curve, "least_cpu": 100, "most_cpu": 1000, "margin": 120 });
    let service = json!({
        "image": "camera:2", "command": ["--fast"], "port": 8080, "publish": true, "max_containers": 3, "idle": 60_000, "move_time": 700,
        "workloads": [
            { "name": "small", "model": model(json!({ "exponential": { "a_us": 90_000, "rate_milli": 1_300 } })), "points": [[200, 70_000]] },
            { "name": "large", "model": model(json!({ "inverse": { "a_us": 40_000, "b_us": 5_000 } })), "points": [] },
        ],
    });
    let profile = |name: &str, service: &Value| {
        json!({
            "name": name, "cpu": 1000, "memory": 1 << 27, "gpu": 0, "kind": "stateless", "priority": 8, "deadline": 50, "service": service,
        })
    };
    let (ours, theirs, plain) = (home(mesh, 4, Some("acme")), home(mesh, 6, Some("acme")), home(mesh, 4, None));
    for (by, home, change) in [
        (4, &ours, json!({ "add": profile("camera", &Value::Null) })),
        (6, &theirs, json!({ "replace": profile("camera", &service) })),
        (4, &plain, json!({ "add": profile("batch", &Value::Null) })),
        (4, &plain, json!({ "add": profile("gone", &Value::Null) })),
        (4, &plain, json!({ "remove": profile_id(&plain, "gone") })),
    ] {
        mesh.say(by, parse(json!({ "profile": { "home": home, "change": change, "attributes": unknown() } })));
    }
}

/// A record of the ledger's test helpers, for container `n`.
pub fn about(n: u8, message: Message) -> Message {
    let text = json!(message).to_string().replace(&container(1).to_string(), &container(n).to_string());
    serde_json::from_str(&text).unwrap()
}

/// Site 4 deploys and protects a container, and seeks a standby. Gives the round.
pub fn protect(mesh: &mut Mesh, n: u8, recovery: &str, named: &[u8], bids: &[(u8, bool, u16)]) -> Height {
    deploy(mesh, 4, n);
    failover(
        mesh,
        4,
        json!({ "protect": { "container": container(n), "protection": { "recovery": recovery, "every": 5_000 } } }),
    );
    mesh.say(4, about(n, seek(named)).with_attributes(unknown()));
    let round = mesh.state.height();
    let bids = bids.iter().map(|(by, same, load)| mesh.sign(*by, about(n, standby_bid(round, *same, *load)))).collect();
    mesh.commit(bids);
    round
}

pub fn take_over(mesh: &mut Mesh, n: u8, by: u8, content: Content, approvers: &[u8]) -> OfferId {
    let (state, id) = (&mesh.state, container(n));
    let (known, membership) = (state.container(&id).unwrap(), state.membership_epoch());
    let (term, taken, root) = (state.standby(&id).unwrap().term, state.time(), Hash::of(b"copy"));
    let body = Checkpoint {
        container: id,
        epoch: Epoch(1),
        term,
        sequence: 7,
        lease_membership: membership,
        taken,
        content,
        root,
    };
    let checkpoint = Signed::sign(&state.mesh(), &key(4), body).unwrap().into_signed();
    let suspicion = state.suspicion(&known.owner).unwrap();
    let approval = TakeoverApproval { site: known.owner, suspicion, membership };
    let approvals: Vec<_> =
        approvers.iter().map(|n| Signed::sign(&state.mesh(), &key(*n), approval).unwrap().into_signed()).collect();
    let takeover =
        json!({ "epoch": known.epoch, "suspicion": suspicion, "checkpoint": checkpoint, "approvals": approvals });
    failover(mesh, by, json!({ "takeover": takeover }))
}

pub fn suspect(mesh: &mut Mesh, by: u8, n: u8) -> OfferId {
    failover(mesh, by, json!({ "suspect": { "site": site(n) } }))
}

pub fn epoch(mesh: &Mesh, n: u8) -> Epoch {
    mesh.state.container(&container(n)).unwrap().epoch
}

pub fn confirm(mesh: &mut Mesh, by: u8, n: u8) {
    let term = mesh.state.standby(&container(n)).unwrap().term;
    failover(mesh, by, json!({ "confirm-copy": { "container": container(n), "term": term } }));
}

pub fn pass_on(mesh: &mut Mesh, by: u8, n: u8, cause: &str) {
    let body = json!({ "container": container(n), "epoch": epoch(mesh, n), "cause": cause, "reason": "it has failed" });
    failover(mesh, by, json!({ "pass-on": body }));
}

pub fn recovered(mesh: &mut Mesh, by: u8, n: u8, outcome: Value) {
    let body = json!({ "container": container(n), "epoch": epoch(mesh, n), "outcome": outcome, "copy_taken": 7 });
    failover(mesh, by, json!({ "recovered": body }));
}

pub fn unprotect(mesh: &mut Mesh, by: u8, n: u8) {
    failover(mesh, by, json!({ "protect": { "container": container(n), "protection": null } }));
}

pub fn revision(mesh: &mut Mesh, by: u8, change: Value) {
    mesh.say(by, parse(json!({ "revision": { "change": change, "attributes": unknown() } })));
}

/// The home, which is also the owner, begins the next revision. Gives its number.
pub fn revise(mesh: &mut Mesh, by: u8, n: u8) -> u32 {
    let mut next = mesh.state.next_revision(&container(n), mesh.now.after(Millis(60_000))).unwrap();
    let number = next.number;
    (next.image.id.0[0], next.profile.memory.0) = (u8::try_from(number).unwrap(), u64::from(number) << 24);
    (next.changed, next.restarts) = (parse(json!(["image", "memory"])), true);
    let signed = Signed::sign(&mesh.state.mesh(), &key(by), next).unwrap().into_signed();
    revision(mesh, by, json!({ "begin": signed }));
    number
}

pub fn keep(mesh: &mut Mesh, by: u8, n: u8) {
    let number = revise(mesh, by, n);
    revision(mesh, by, json!({ "keep": { "container": container(n), "number": number } }));
}

pub fn failovers(mesh: &mut Mesh) -> OfferId {
    set(mesh, "lease_ms", "9000");
    // Site 7 wins by its network and its load, and takes over after a refuted suspicion and a change of the validators.
    let round = protect(mesh, 20, "resume", &[1, 2, 6, 7], &[(6, true, 10), (7, false, 800), (2, false, 900)]);
    wait(mesh, 2_000);
    failover(mesh, 4, json!({ "appoint-standby": { "container": container(20), "round": round } }));
    confirm(mesh, 4, 20);
    keep(mesh, 4, 20);
    let suspicion = suspect(mesh, 7, 4);
    failover(mesh, 4, json!({ "alive": { "suspicion": suspicion } }));
    let membership = mesh.state.membership_epoch();
    change(mesh, Change::Put(member(9, Role::Validator)));
    mesh.signers = vec![0, 1, 2, 3];
    for by in 1..=3 {
        failover(mesh, by, json!({ "leases-ended": { "membership": membership } }));
    }
    let suspicion = suspect(mesh, 1, 4);
    let takeover = take_over(mesh, 20, 7, Content::Memory, &[0, 1, 2, 3]);
    // The standby fails, the former owner fails too, and the standby restarts the newer revision from its files.
    failover(mesh, 4, json!({ "alive": { "suspicion": suspicion } }));
    pass_on(mesh, 7, 20, "no-memory");
    pass_on(mesh, 4, 20, "no-start");
    revision(mesh, 7, json!({ "restore": { "container": container(20), "epoch": epoch(mesh, 20), "number": 2 } }));
    recovered(mesh, 7, 20, json!({ "restarted": "its checkpoint is damaged" }));
    failover(mesh, 4, json!({ "evicted": { "container": container(20) } }));
    unprotect(mesh, 7, 20);
    // A rebooted owner passes a container to its standby, and takes it back when that falls silent.
    protect(mesh, 21, "restart", &[6], &[(6, false, 0)]);
    confirm(mesh, 4, 21);
    pass_on(mesh, 4, 21, "no-memory");
    let (suspicion, membership) = (suspect(mesh, 4, 6), mesh.state.membership_epoch());
    let approval = TakeoverApproval { site: site(6), suspicion: parse(json!(suspicion)), membership };
    let approvals = [0, 1, 3, 9].map(|n| Signed::sign(&mesh.state.mesh(), &key(n), approval).unwrap().into_signed());
    let body =
        json!({ "container": container(21), "epoch": epoch(mesh, 21), "suspicion": suspicion, "approvals": approvals });
    failover(mesh, 4, json!({ "take-back": body }));
    recovered(mesh, 4, 21, json!("resumed"));
    failover(mesh, 6, json!({ "alive": { "suspicion": suspicion } }));
    pass_on(mesh, 4, 21, "stale-copies");
    recovered(mesh, 4, 21, json!("stopped"));
    // The operators give up site 7's containers: one starts anew at its home, and one leaves the mesh.
    deploy(mesh, 7, 22);
    for restart in [true, false] {
        amend(mesh, json!({ "abandon": { "site": site(7), "restart": restart } }));
    }
    // Equal bids for a standby, and a protection that ends.
    protect(mesh, 23, "resume", &[2, 3, 6, 7], &[(2, false, 5), (3, false, 5), (6, false, 5), (7, false, 5)]);
    unprotect(mesh, 4, 23);
    mesh.say(4, parse::<Message>(json!({ "retire": { "container": container(23) } })).with_attributes(unknown()));
    // These stay until the snapshot: a standby that has seen a move, a suspicion, and an open auction for a standby.
    protect(mesh, 24, "resume", &[6], &[(6, false, 0)]);
    confirm(mesh, 4, 24);
    let moved = hand_over(mesh, 24, 4, 7);
    mesh.say(7, done(moved));
    suspect(mesh, 6, 7);
    protect(mesh, 25, "restart", &[6, 7], &[(6, true, 300)]);
    takeover
}

pub fn trust(mesh: &mut Mesh, by: u8, change: Value) {
    mesh.say(by, parse(json!({ "trust": { "change": change, "attributes": unknown() } })));
}

pub fn operator(n: u8) -> OperatorId {
    key(n).verifying_key().into()
}

pub fn declare(mesh: &mut Mesh, n: u8, by: u8, replaces: Option<u8>) {
    let mandate = Signed::sign(&mesh.state.mesh(), &key(by), Mandate { site: site(n), commands: true }).unwrap();
    let replaced = Vec::from_iter(replaces.map(|old| json!({ "old": operator(old), "new": operator(by) })));
    let labels = json!([{ "key": "region", "value": if n < 2 { "north" } else { "south" } }]);
    trust(mesh, n, json!({ "declare": { "mandate": mandate.into_signed(), "labels": labels, "replaced": replaced } }));
}

/// Declarations, a replaced key, a revocation, and constraints that exclude sites from an auction.
pub fn operators(mesh: &mut Mesh) {
    for (n, by) in [(0, 50), (1, 50), (2, 51), (3, 51), (4, 50)] {
        declare(mesh, n, by, None);
    }
    declare(mesh, 2, 52, Some(51));
    let revocation = Signed::sign(&mesh.state.mesh(), &key(52), Revocation { site: site(3) }).unwrap();
    trust(mesh, 2, json!({ "revoke": revocation.into_signed() }));
    deploy(mesh, 0, 40);
    let constraints = json!({
        "pinned": false, "sites": [site(0), site(1), site(2), site(4)], "operators": [operator(50)],
        "require": [{ "label": { "key": "region", "value": "south" }, "negated": true }],
    });
    trust(mesh, 0, json!({ "constrain": { "container": container(40), "constraints": constraints } }));
    let id = mesh.say(0, Message::Offer(offer(40, 1, &[1])));
    mesh.say(1, bid(id, 100));
    let constraints = json!({ "pinned": true, "sites": [], "operators": [], "require": [] });
    trust(mesh, 0, json!({ "constrain": { "container": container(40), "constraints": constraints } }));
}

/// A group of three moves and loses its leader. Another container has a revision of each outcome, the last on trial.
pub fn groups_and_revisions(mesh: &mut Mesh) {
    for (n, network) in [(41, None), (43, None), (42, Some(43))] {
        let group = json!({ "name": "web", "leader": container(41), "network": network.map(container) });
        let attributes = tagged::<GroupMember>(group)
            .with(&home(mesh, 0, None))
            .with(&parse::<Reservation>(json!({ "cpu": 100, "memory": 1 << 24 })));
        let mut body = register(n);
        (body.name, body.address) = (parse(json!(format!("member-{n}"))), register(network.unwrap_or(n)).address);
        mesh.say(0, Message::Register(body).with_attributes(attributes));
    }
    let moved = hand_over(mesh, 41, 0, 1);
    mesh.say(1, done(moved));
    mesh.say(1, parse(json!({ "retire": { "container": container(41) } })));
    deploy(mesh, 0, 44);
    keep(mesh, 0, 44);
    let number = revise(mesh, 0, 44);
    revision(mesh, 0, json!({ "roll-back": { "container": container(44), "number": number, "reason": "it has exited" } }));
    revise(mesh, 0, 44);
}

/// Sites 0 and 1 are the validators at the end.
pub fn history() -> History {
    let mut mesh = Mesh::with(&[(4, Role::Member), (5, Role::Observer), (6, Role::Member), (7, Role::Member)]);
    // A handoff spans all upgrades.
    let left = mesh.received(1);
    amend(&mut mesh, json!({ "upgrade": { "rules": 2 } }));
    // A protected container spans the later three.
    protect(&mut mesh, 19, "resume", &[6], &[(6, false, 0)]);
    amend(&mut mesh, json!({ "upgrade": { "rules": 3 } }));
    amend(&mut mesh, json!({ "upgrade": { "rules": 4 } }));
    amend(&mut mesh, json!({ "upgrade": { "rules": 5 } }));
    mesh.say(1, done(left));
    set(&mut mesh, "neighbours", "20");
    // A handoff stands still for longer than its bid said, one takes longer, and one is reclaimed.
    deploy(&mut mesh, 1, 2);
    let came = hand_over(&mut mesh, 2, 1, 0);
    let Message::Done(mut slow) = done(came) else { unreachable!() };
    slow.spans.switch_ms = Millis(700);
    mesh.say(0, Message::Done(slow).with_attributes(unknown()));
    deploy(&mut mesh, 0, 3);
    let late = hand_over(&mut mesh, 3, 0, 6);
    wait(&mut mesh, 19_000);
    mesh.say(6, done(late));
    deploy(&mut mesh, 0, 4);
    let reclaimed = hand_over(&mut mesh, 4, 0, 2);
    mesh.say(0, mesh.reclaim(reclaimed, 2, &[0, 1, 2]));
    // Every winner declines, and then nobody bids.
    let declined = mesh.awarded(5);
    while let Some(open) = mesh.state.offer(&declined) {
        let (attempt, winner) = (open.attempt, (1..=3).find(|n| open.winner() == Some(site(*n))).unwrap());
        mesh.say(winner, decline(declined, attempt));
    }
    mesh.say(0, Message::Offer(offer(5, 1, &[])));
    mesh.commit_due();

    let explained = policies(&mut mesh);
    clients_and_profiles(&mut mesh);
    operators(&mut mesh);
    groups_and_revisions(&mut mesh);
    rules_4::volumes(&mut mesh);
    rules_4::users(&mut mesh, explained);
    rules_4::fleets(&mut mesh);
    rules_5::moves(&mut mesh);
    rules_5::agreements_and_reboots(&mut mesh);
    let takeover = failovers(&mut mesh);

    // The fifth validator is removed for its votes, which leaves a former validator set.
    mesh.say(0, mesh.accuse(9, mesh.state.height().0));
    mesh.signers = vec![0, 1, 2];
    let open = auction(&mut mesh, json!({ "manual": { "prefer": null } }), Attributes::default());
    let snapshot = mesh.state.height();
    mesh.say(0, abort(open, 1, Then::End));
    // The validators stay four while a container is protected.
    for (by, n) in [(4, 19), (4, 21), (7, 24), (4, 25)] {
        unprotect(&mut mesh, by, n);
    }
    let [one, other] = [1, 2].map(|n| {
        let body = Proposal { height: snapshot, round: 1, block: Hash([n; 32]), polka: None, proposer: site(3) };
        Signed::sign(&mesh.state.mesh(), &key(3), body).unwrap().into_signed()
    });
    mesh.say(0, Message::Evidence(Evidence::Proposals(one, other)));
    let rotation = mesh.rotation(2, 8);
    change(&mut mesh, rotation);
    mesh.signers = vec![0, 1, 8];
    // Site 4 is the home of containers, which follow its key.
    let rotation = mesh.rotation(4, 10);
    change(&mut mesh, rotation);
    change(&mut mesh, Change::Remove(site(3)));
    change(&mut mesh, Change::Put(member(8, Role::Member)));
    mesh.signers = vec![0, 1];
    let recovery = rules_4::seats_and_recovery(&mut mesh);
    // Site 0 must be the next proposer, so that its write-ahead log holds a block.
    for n in 30..45 {
        if crate::site::log(&mesh).is_empty() {
            let message = registration(&mesh, 7, n);
            rules_4::say(&mut mesh, 7, message);
        }
    }

    let Message::Receipt(receipt) = mesh.receipt_of(1, came, 1, yielded(came, 0)) else { unreachable!() };
    let journal = vec![
        Promise::Freeze { offer: left, container: container(1), attempt: 1 },
        Promise::Yield(yielded(left, 1)),
        Promise::Closed { offer: left },
        Promise::Bid { offer: came, container: container(2) },
        Promise::Receipt { attempt: 1, yielded: receipt.yielded.clone() },
        Promise::Resume { offer: came },
        Promise::Closed { offer: came },
        Promise::Abort { offer: open },
        Promise::Closed { offer: open },
        Promise::Renounce { offer: explained, container: container(10) },
        Promise::Closed { offer: explained },
        Promise::Refusal { offer: late, container: container(3), attempt: 1 },
        Promise::Closed { offer: late },
        Promise::EarlyResume { yielded: receipt.yielded, at: FOUNDED },
        Promise::Closed { offer: came },
    ];
    History { mesh, journal, snapshot, recovery, explained, takeover }
}
