//! The part of the history with the records that came with rules 5.

use godwit_ledger::testing::*;
use godwit_protocol::abort::Then;
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::handoff::early::{Early, ResumedEarly};
use godwit_protocol::hosting::Agreements;
use godwit_protocol::lan::{LanAddress, label};
use godwit_protocol::record::offer::{Offer, OfferReason};
use godwit_protocol::record::trust::TrustChange;
use godwit_protocol::returns::WantedBack;
use godwit_protocol::{Hash, Message, OfferId, Signed};
use serde_json::{Value, json};

use crate::history::{home, operator, parse, registration, set, tagged, trust, unknown, yielded};
use crate::rules_4::actor;

fn with(message: Message, tag: impl Tag) -> Message {
    message.with_attributes(unknown().with(&tag))
}

/// Site 0 is drained of a new container, and site 1 agrees to an early attempt.
fn readied(mesh: &mut Mesh, n: u8) -> OfferId {
    mesh.say(0, registration(mesh, 0, n));
    let offered = Message::Offer(Offer { why: OfferReason::Drain, ..offer(n, 1, &[1, 2, 3]) });
    let id = mesh.say(0, offered.with_attributes(Attributes::default().with(&Early::Offered).with(&WantedBack)));
    mesh.say(2, decline(id, 0));
    mesh.say(3, decline(id, 0));
    mesh.say(1, bid(id, 100));
    mesh.say(1, with(ready(id, 1), Early::Agreed));
    id
}

/// An early handoff whose container is to return, one that is recalled, and a container with a LAN address.
pub fn moves(mesh: &mut Mesh) {
    set(mesh, "return_after_ms", "3600000");
    let id = readied(mesh, 80);
    mesh.say(1, with(mesh.receipt_of(0, id, 1, yielded(id, 1)), ResumedEarly(mesh.now)));
    mesh.say(1, done(id));
    assert_eq!(mesh.state.first_site(&container(80)), Some(site(0)));
    let id = readied(mesh, 81);
    mesh.say(0, abort(id, 1, Then::Next));
    mesh.say(1, decline(id, 1));

    let mut declaration = mesh.state.declaration(&site(1)).unwrap().clone();
    declaration.labels = parse(json!([declaration.labels[0], label(&parse(json!("shop")))]));
    mesh.say(1, TrustChange::Declare(declaration).into());
    let attributes = tagged::<LanAddress>(json!({ "lan": "shop", "address": "192.168.1.50" })).with(&home(mesh, 1, None));
    let mut body = register(82);
    body.name = parse(json!("printer"));
    mesh.say(1, Message::Register(body).with_attributes(attributes));
}

fn reboot(mesh: &mut Mesh, by: u8, change: Value) {
    mesh.say(by, parse(json!({ "reboot": { "change": change, "attributes": actor(by) } })));
}

fn step(mesh: &mut Mesh, by: u8, step: Value) {
    let since = mesh.state.reboot_round(&site(by)).unwrap().since;
    reboot(mesh, by, json!({ "step": [since, step] }));
}

/// One operator hosts another. Its rounds of reboots reach each stage.
pub fn agreements_and_reboots(mesh: &mut Mesh) {
    let budget = json!({ "containers": 10, "cpu": 4000, "memory": 1_u64 << 33, "gpus": 1 });
    let partner = json!({ "operator": operator(52), "budget": budget, "may_run_ours": true, "with_memory": false });
    let all: Agreements = parse(json!({ "version": 1, "partners": [partner] }));
    let signed = Signed::sign(&mesh.state.mesh(), &key(50), all).unwrap().into_signed();
    trust(mesh, 0, json!({ "agree": signed }));

    let ask = |sites: &[u8]| {
        json!({ "ask": { "sites": Vec::from_iter(sites.iter().map(|n| site(*n))), "if_needed": true, "timeout": 600_000 } })
    };
    reboot(mesh, 0, ask(&[4]));
    reboot(mesh, 0, json!("cancel"));
    reboot(mesh, 0, ask(&[1, 0, 4]));
    step(mesh, 1, json!({ "wait": "a site is silent" }));
    step(mesh, 1, json!({ "take": Hash([1; 32]) }));
    step(mesh, 1, json!({ "go": "one container restarts" }));
    step(mesh, 1, json!("end"));
    step(mesh, 0, json!("end"));
    step(mesh, 4, json!({ "fail": "it has no systemd" }));
}
