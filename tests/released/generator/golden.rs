//! Samples of every public type that is signed, stored or sent. Fields of one type have different values, so that a swap
//! shows.

use godwit::chunks::wire;
use godwit_ledger::attested::Attested;
use godwit_ledger::block::Committed;
use godwit_ledger::bundle::Bundle;
use godwit_ledger::record::Record;
use godwit_ledger::replica::LedgerMessage;
use godwit_ledger::testing::{client_key, key, site};
use godwit_protocol::signed::signing_bytes;
use godwit_protocol::*;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};

use crate::describe::{MESH, hex};

fn id(byte: u8) -> String {
    hex(&[byte; 32])
}

#[derive(Default)]
pub struct Samples(pub Vec<Value>);

impl Samples {
    /// Canonical bytes. `values` is a JSON array.
    fn put<T: Serialize + DeserializeOwned>(&mut self, name: &str, values: Value) {
        for value in from_value::<Vec<T>>(values).expect(name) {
            self.0.push(json!({ "type": name, "value": value, "bytes": hex(&encode(&value).unwrap()) }));
        }
    }

    /// Types that are stored or sent as JSON.
    fn json<T: Serialize + DeserializeOwned>(&mut self, name: &str, values: Value) {
        for value in from_value::<Vec<T>>(values).expect(name) {
            self.0.push(json!({ "type": name, "value": value }));
        }
    }

    /// The same as `put`, with the bytes that the signature covers.
    fn signed<T: Signable + DeserializeOwned>(&mut self, name: &str, body: Value) -> Value
    where
        T::Author: From<ed25519_dalek::VerifyingKey>,
    {
        let key = if name == "Signed<Report>" { client_key(0) } else { key(0) };
        let signed = Signed::sign(&MESH, &key, from_value::<T>(body).expect(name)).unwrap().into_signed();
        let covered = hex(&signing_bytes(&MESH, &signed.body).unwrap());
        self.0
            .push(json!({ "type": name, "value": signed, "bytes": hex(&encode(&signed).unwrap()), "signed": covered }));
        json!(signed)
    }
}

pub fn samples() -> Samples {
    let mut all = Samples::default();
    let (offer, other, root, container) = (id(0x0f), site(1), id(0x11), hex(&[0xc0; 16]));

    let yielded = json!({ "offer": offer, "attempt": 2, "target": other, "epoch": 3, "freeze_ms": 4, "collect_ms": 5, "root": root });
    let signed_yield = all.signed::<yield_::Yield>("Signed<Yield>", yielded.clone());
    let report = all.signed::<report::Report>(
        "Signed<Report>",
        json!({ "sequence": 1, "at": 1_700_000_000_000_u64, "signals": [{ "site": other, "dbm": -71 }] }),
    );
    all.signed::<capacity::Capacity>("Signed<Capacity>", json!({
        "sequence": 1, "at": 2, "address": "192.0.2.1", "network": "harbour",
        "cpu": { "total": 4000, "used": 300, "reserved": 200 },
        "memory": { "total": 1_u64 << 33, "used": 1 << 20, "reserved": 7 },
        "gpu": { "total": 8, "used": 4, "reserved": 3 },
        "platform": { "architecture": "x86_64", "cpu_features": ["avx2", "sse4_2"], "kernel": [6, 12], "criu": 40200 },
        "accepting": true, "height": 9, "relays": [other],
    }));
    let prevote = all.signed::<vote::Vote>(
        "Signed<Vote>",
        json!({ "kind": "prevote", "height": 7, "round": 2, "block": null, "validator": site(0) }),
    );
    let precommit = all.signed::<vote::Vote>(
        "Signed<Vote>",
        json!({ "kind": "precommit", "height": 7, "round": 2, "block": root, "validator": site(0) }),
    );
    let proposals = [json!(null), json!(1)].map(|polka| {
        all.signed::<vote::Proposal>(
            "Signed<vote::Proposal>",
            json!({ "height": 7, "round": 2, "block": root, "polka": polka, "proposer": site(0) }),
        )
    });
    let consent =
        all.signed::<abort::ReclaimApproval>("Signed<ReclaimApproval>", json!({ "offer": offer, "epoch": 3 }));
    let rotation = all.signed::<membership::Rotation>("Signed<Rotation>", json!({ "old": other }));
    let member = json!({ "site": other, "role": "member", "name": "porto", "addresses": ["/ip4/192.0.2.7/tcp/4101"] });
    let change = json!({ "epoch": 4, "change": { "put": member } });
    let approval = all.signed::<membership::Proposal>("Signed<membership::Proposal>", change.clone());
    let record = all.signed::<Record>(
        "Signed<Record>",
        json!({ "sequence": 5, "expires": 6, "message": { "retire": { "container": container } } }),
    );

    let profile = json!({ "cpu": 500, "memory": 1 << 26, "gpu": 1, "kind": "stateful", "mode": "pre-copy", "max_delay_ms": 100, "max_downtime_ms": 200, "max_dependency_ms": 300 });
    let image = json!({ "id": id(0x1a), "reference": "counter:1" });
    let register = json!({ "container": container, "name": "counter", "image": image, "profile": profile, "address": "10.77.1.2", "clients": [id(0xc1)] });
    let body = json!({
        "container": container, "epoch": 3, "source_address": "192.0.2.1", "size": 1 << 20, "cpu": 500, "gpu": 1, "memory": 1 << 26, "why": "drain",
        "needs": { "architecture": "x86_64", "cpu_features": ["avx2"], "kernel": [5, 10], "criu": 31700, "image": id(0x1a) },
        "named": [other], "window": 1000,
    });
    let bid = json!({ "offer": offer, "same_network": true, "load": 250, "downtime_ms": 50, "total_ms": 700 });
    let spans = json!({ "prepare_ms": 1, "freeze_ms": 2, "collect_ms": 3, "send_ms": 4, "pull_ms": 5, "commit_ms": 6, "switch_ms": 7, "restore_ms": 8, "fill_ms": 9, "total_ms": 10 });
    let done = json!({ "offer": offer, "spans": spans, "bytes": 11, "late_root": root });
    let award = json!({ "ranking": [{ "site": other, "score": -250 }] });
    all.put::<container::Profile>("Profile", json!([profile]));
    all.put::<container::Kind>("Kind", json!(["stateless", "stateful"]));
    all.put::<container::Mode>("Mode", json!(["restart", "stop-and-copy", "pre-copy", "post-copy", "hybrid"]));
    all.put::<membership::Role>("Role", json!(["validator", "member", "observer"]));
    all.put::<membership::Change>("Change", json!([{ "put": member }, { "remove": other }, { "rotate": rotation }]));
    all.put::<offer::Why>(
        "Why",
        json!([
            { "overload": { "cpu": 600, "memory": 700 } }, { "mobility": { "report": report } }, "drain",
            { "manual": { "prefer": null } }, { "manual": { "prefer": other } },
        ]),
    );
    all.put::<bid::Reason>("Reason", json!([
        "cpu", "memory", "gpu", "draining", "architecture", { "cpu-feature": "avx2" }, "kernel", "criu", { "image": "absent" },
        { "failed": "no space" }, "silent", "operator", { "downtime": 900 }, "gpu-state",
    ]));
    all.put::<Message>("Message", json!([
        { "register": register }, { "retire": { "container": container } }, { "offer": body }, { "bid": bid },
        { "decline": { "offer": offer, "attempt": 2, "reason": "gpu" } }, { "ready": { "offer": offer, "attempt": 2 } },
        { "receipt": { "offer": offer, "attempt": 2, "yielded": signed_yield } },
        { "abort": { "offer": offer, "attempt": 2, "then": "next", "reason": "silent" } },
        { "abort": { "offer": offer, "attempt": 2, "then": "end", "reason": "silent" } },
        { "done": done }, { "reclaim": { "offer": offer, "approvals": [consent] } },
        { "membership": { "proposal": change, "approvals": [approval] } },
        { "evidence": { "votes": [prevote, precommit] } }, { "evidence": { "proposals": proposals } },
    ]));
    all.put::<Event>("Event", json!([
        { "registered": { "owner": other, "register": register } }, { "retired": { "owner": other, "container": container } },
        { "opened": { "offer": offer, "source": other, "body": body, "closes": 9 } }, { "bid-placed": { "bidder": other, "bid": bid } },
        { "declined": { "offer": offer, "site": other, "reason": "gpu" } }, { "awarded": { "offer": offer, "award": award } },
        { "passed": { "offer": offer, "attempt": 2, "winner": other, "reason": "silent" } }, { "readied": { "offer": offer, "attempt": 2 } },
        { "received": { "offer": offer, "attempt": 2, "container": container, "owner": other, "epoch": 3 } },
        { "closed": { "offer": offer, "done": done } }, { "ended": { "offer": offer, "reason": "no-bids" } },
        { "ended": { "offer": offer, "reason": { "none-left": "gpu" } } }, { "ended": { "offer": offer, "reason": { "aborted": "gpu" } } },
        { "returned": { "offer": offer, "container": container, "owner": other, "epoch": 3, "possible_loss": true } },
        { "membership-changed": { "change": { "remove": other } } },
        { "punished": { "site": other, "height": 7, "sentence": "removed" } }, { "punished": { "site": other, "height": 7, "sentence": "suspended" } },
    ]));
    all.put::<word::Word>("Word", json!([
        { "yield": signed_yield }, { "report": report }, { "image-wanted": { "offer": offer } }, { "preparing": { "offer": offer, "attempt": 2 } },
    ]));
    all.put::<handoff::Promise>("Promise", json!([
        { "bid": { "offer": offer, "container": container } }, { "freeze": { "offer": offer, "container": container, "attempt": 2 } },
        { "yield": yielded }, { "receipt": { "attempt": 2, "yielded": signed_yield } }, { "resume": { "offer": offer } },
        { "abort": { "offer": offer } }, { "closed": { "offer": offer } },
    ]));
    all.put::<manifest::Manifest>(
        "Manifest",
        json!([{ "files": [{ "path": "images/core.img", "size": 3, "chunks": [root] }] }]),
    );

    let header = json!({ "rules": 1, "mesh": MESH, "height": 7, "parent": id(1), "time": 8, "proposer": other, "validators": id(2), "records": id(3), "state": id(4) });
    let certificate =
        json!({ "height": 7, "round": 2, "block": root, "signatures": [[site(0), precommit["signature"]]] });
    let committed = json!({ "block": { "header": header, "records": [record] }, "certificate": certificate });
    let attested = json!({ "header": header, "certificate": certificate, "inclusion": { "index": 1, "count": 2, "path": [id(5)] }, "record": record });
    let genesis = json!({ "name": "harbour", "founded": 9, "network": "10.77.0.0", "prefix": 16, "clock_bound_ms": 500, "members": [member] });
    all.put::<godwit_ledger::genesis::Genesis>("Genesis", json!([genesis]));
    all.put::<Committed>("Committed", json!([committed]));
    all.put::<Attested>("Attested", json!([attested]));
    all.put::<Bundle>("Bundle", json!([{ "genesis": genesis, "lineage": [attested], "attested": attested }]));
    all.put::<LedgerMessage>("LedgerMessage", json!([
        { "vote": { "vote": prevote, "eager": true } },
        { "proposal": { "proposal": proposals[1], "header": header, "records": [{ "Known": id(6) }, { "Whole": record }] } },
        { "records-wanted": { "block": root, "places": [0, 300] } }, { "records-given": { "block": root, "records": [record] } },
        { "polka": certificate }, { "rounds": { "height": 7, "round": 2, "skip": true, "votes": [prevote] } },
        { "status": { "height": 7, "tip": root } }, { "fetch": { "from": 7, "most": 64 } }, { "blocks": [committed] },
        { "records": [record] }, { "pruned": { "base": 7 } }, { "snapshot-wanted": { "trusted": 7 } }, { "snapshot": null },
        { "snapshot": { "header": header, "certificate": certificate, "lineage": [attested], "chunks": [id(7)] } },
        { "chunk-wanted": { "height": 7, "index": 2 } }, { "chunk": { "height": 7, "index": 2, "bytes": [1, 255] } },
    ]));
    all.put::<godwit_ledger::store::Place>("store::Place", json!([{ "height": 7, "index": 2 }]));
    all.put::<godwit_ledger::state::Seat>("state::Seat", json!([{ "since": 7, "until": 9, "suspended": true }]));
    all.put::<godwit_ledger::state::Author>(
        "state::Author",
        json!([{ "top": 20, "used": Vec::from_iter(1..=16), "open_offers": 30, "containers": 40 }]),
    );
    all.put::<godwit_ledger::state::Phase>("state::Phase", json!(["bidding", "awarded", "ready", "received"]));
    all.put::<godwit_ledger::state::Container>(
        "state::Container",
        json!([{ "owner": other, "epoch": 3, "register": register, "open": offer, "last_done": id(8) }]),
    );
    all.put::<godwit_ledger::state::Auction>("state::Auction", json!([{
        "source": site(0), "body": body, "opened": 8, "closes": 9, "bids": [[other, bid]], "declines": [[site(2), "gpu"]],
        "award": award, "attempt": 2, "phase": "ready",
    }]));

    let refusals = ["malformed", "forged", "not-its-own", "replayed", "too-often"].map(|why| json!({ "refused": why }));
    all.put::<godwit_net::report::Answer>("report::Answer", json!([&[json!("accepted")][..], &refusals].concat()));
    all.put::<wire::Request>("chunks::Request", json!([
        { "Open": { "offer": offer, "part": "spec" } }, { "Open": { "offer": offer, "part": "checkpoint" } },
        { "Chunk": { "file": 1, "chunk": 2 } }, { "Layers": [id(9)] }, { "Coming": { "offer": offer, "part": "image" } },
    ]));
    all.put::<wire::Refused>("chunks::Refused", json!(["not-offered", "no-such-chunk", "unreadable", "nonsense"]));

    let stdio = json!(["/dev/null", "pipe:[101]", "pipe:[102]"]);
    all.json::<godwit_oci::link::Said>("oci::Said", json!([
        { "is": "prepared", "container": "c0ffee", "holder": 7 }, { "is": "ready", "holder": 7 }, { "is": "held", "pid": 8 },
        { "is": "running", "pid": 8 }, { "is": "failed", "why": "no space" },
    ]));
    all.json::<godwit_oci::link::Order>("oci::Order", json!([
        { "do": "expect", "stdio": stdio, "work": "/run/godwit/work", "lazy": true }, { "do": "restore", "images": "/run/godwit/images" },
        { "do": "release" }, { "do": "cancel" },
    ]));
    all.json::<godwit::runtime::engine::Container>("engine::Container", json!([json!("absent"), json!("prepared"), json!("running"), json!({ "ended": { "code": 137 } })].map(|state| json!({
        "id": "c0ffee", "state": state, "pid": 7, "started_at": "2020-01-01T00:00:00Z", "upper": "/var/lib/godwit/upper",
        "merged": "/var/lib/godwit/merged", "volumes": [["/data", "/var/lib/godwit/volume"]], "log": "/var/lib/godwit/log", "spec": "{}",
    }))));
    all.json::<godwit::runtime::Frozen>("runtime::Frozen", json!([{ "stop_ms": 1, "copy_ms": 2 }]));
    all.json::<godwit::runtime::depart::Init>("depart::Init", json!([{ "pid": 7, "started": 8 }]));
    let kinds = [
        "invalid",
        "unauthorized",
        "not-found",
        "method",
        "conflict",
        "too-large",
        "media-type",
        "failed",
        "unavailable",
        "timeout",
    ];
    all.json::<godwit::api::Fault>(
        "api::Fault",
        json!(kinds.map(|kind| json!({ "kind": kind, "error": "cause", "remedy": "remedy" }))),
    );

    let deploy = json!({
        "container": container, "name": "counter", "image": "counter:1", "command": ["--port", "80"], "env": ["KEY=value"],
        "ports": [{ "site": 8080, "container": 80, "protocol": "tcp" }, { "site": 5353, "container": 53, "protocol": "udp" }],
        "volumes": ["/data"], "cpu": 500, "memory": 1 << 26, "gpu": 1, "address": "10.77.1.2", "hostname": "counter-1", "kind": "stateful",
    });
    all.json::<godwit::runtime::Spec>("Spec", json!([{ "deploy": deploy, "image": image }]));
    all
}
