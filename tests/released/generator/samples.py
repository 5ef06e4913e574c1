"""Writes the values of the golden samples into the directory given as the argument. `sample.rs` adds their bytes.

Fields of one type have different values, so that a swap shows. Signatures inside a value are never verified.
"""

import json
import sys
from pathlib import Path

OUT = Path(sys.argv[1])
FIRST = [json.loads(line) for line in (OUT / "../v1/golden.jsonl").open()]
first = lambda name: next(one["value"] for one in FIRST if one["type"] == name)
message = lambda kind: next(one["value"][kind] for one in FIRST if one["type"] == "Message" and kind in one["value"])
hash_ = lambda byte: f"{byte:02x}" * 32
SITE, OTHER = first("Signed<Yield>")["author"], first("Signed<Yield>")["body"]["target"]
signed = lambda body: {"body": body, "author": SITE, "signature": first("Signed<Yield>")["signature"]}
CONTAINER, OFFER, RECORD, CLIENT, ROOT = "c0" * 16, hash_(15), hash_(16), hash_(0xC1), hash_(17)
samples = []


def put(name, *values):
    samples.extend({"type": name, "value": value} for value in values)
    return values[0]


def write(file):
    (OUT / file).write_text("".join(json.dumps(one) + "\n" for one in samples))
    samples.clear()


attributes = [{"tag": 7, "critical": False, "value": [1, 255]}, {"tag": 60000, "critical": True, "value": []}]
share = lambda n: {"total": 9 * n, "used": 3 * n, "reserved": n}
outlook, prefix, image = {"failures": 40, "down_ppm": 13000}, list(range(1, 9)), message("register")["image"]
needs, report, position = message("offer")["needs"], first("Signed<Report>"), {"lat_e7": 411496100, "lon_e7": -86109900}

mandate = signed(put("Signed<Mandate>", {"site": OTHER, "commands": True}))
changes = [
    {"upgrade": {"rules": 2}},
    {"parameters": [{"key": "policy", "value": "eco"}, {"key": "lease_ms", "value": None}]},
    {"abandon": {"site": OTHER, "restart": True}},
]
proposal = put("Signed<MeshProposal>", *({"epoch": 4, "change": change, "attributes": attributes} for change in changes))
checkpoint = put("Signed<Checkpoint>", *(
    {"container": CONTAINER, "epoch": 3, "term": 4, "sequence": 5, "lease_membership": 6, "taken": 7, "content": content, "root": ROOT}
    for content in ("memory", "files", "stopped")
))
grant = put("Signed<Grant>", {"site": OTHER, "membership": 4, "nonce": 5, "duration": 6000})
approval = put("Signed<TakeoverApproval>", {"site": OTHER, "suspicion": RECORD, "membership": 4})
put("Signed<Announcement>", {"sequence": 5, "attributes": attributes})
attachment = signed(put("Signed<Attachment>", {"sequence": 5, "at": 6, "site": OTHER}))
fix = signed(put("Signed<Fix>", {"sequence": 5, "at": 6, "position": position}))

put("Software", {"version": "0.1.0", "newest_rules": 2})
put("Streams", [{"name": "precopy", "oldest": 1, "newest": 2, "handoff": True}])
put("RestoreHost", {"cgroup": 2, "page_size": 4096, "criu": 40200})
put("SiteStatus", {"rules": 2, "draining": True, "engine_absent": False})
put("Coverage", {"position": position, "cells": ["cell-1"], "access": ["192.0.2.7:4102"]})
home = put("Home", {"site": OTHER, "mandate": mandate, "tenant": "acme"}, {"site": OTHER, "mandate": None, "tenant": None})
flags = ("asleep", "occupied", "red", "stopping")
put("SiteTraits", *({
    "class": "cloud", **{flag: flag == on for flag in flags}, "thresholds": {"cpu": 1, "memory": 2, "gpu": 3, "gpu_memory": 4},
    "gpu": {"compute": share(5), "memory": share(7)}, "milliwatts_per_core": 8, "outlook": outlook,
} for on in flags[:3]))
put("RoundTrips", [[prefix, 1300]])
put("Quote", {"class": "edge", "asleep": True, "latency_us": 1, "warm": 2, "outlook": outlook, "milliwatts": 3})
put("OfferFacts", {"demand": {"cpu": 1, "memory": 2, "gpus": 3, "gpu_compute": 4, "gpu_memory": 5}, "audience": [OTHER], "edge_only": True})
put("Omissions", [[prefix, why] for why in "asleep not-accepting platform full policy outranked silent".split()])
put("ImageVariants", [["aarch64", image]])
put("Urgency", {"profile": "camera", "priority": 8})
put("Instance", {"profile": hash_(1), "revision": hash_(2), "delay": 3})
put("Fallback", {"outlook": outlook, "load": 250})
put("Witnessed", [[prefix, outlook]])
put("Naming", {"project": "shop", "aliases": ["db"], "volumes": ["data"]})
put("AddedCapabilities", 1 << 19)
put("ClusterNode", {"cluster": "north", "node": "node-1"})
put("PodHome", {"cluster": "north", "namespace": "prod"})

put("Why", {"approaching": {"report": report, "site": OTHER}}, {"consolidate": {"load": 90}}, "return", "displaced", "unreliable")
model = lambda curve: {"curve": curve, "least_cpu": 100, "most_cpu": 900, "margin": 120}
profile = {
    "name": "camera", "cpu": 1000, "memory": 1 << 27, "gpu": 1, "kind": "stateless", "priority": 8, "deadline": 50,
    "service": {
        "image": "camera:2", "command": ["--fast"], "port": 8080, "publish": True, "max_containers": 3, "idle": 60000, "move_time": 700,
        "workloads": [
            {"name": "small", "model": model({"exponential": {"a_us": 9, "rate_milli": 13}}), "points": [[200, 70000]]},
            {"name": "large", "model": model({"inverse": {"a_us": 4, "b_us": -5}}), "points": []},
        ],
    },
}
protection, standby_bid = {"recovery": "resume", "every": 5000}, {"same_network": True, "load": 250}
clients = [
    {"enroll": {"client": CLIENT, "name": "car-7", "address": "10.77.9.1"}}, {"unenroll": {"client": CLIENT}},
    {"bind": {"container": CONTAINER, "clients": [CLIENT]}},
]
failovers = [
    *({"protect": {"container": CONTAINER, "protection": one}} for one in (protection, {"recovery": "restart", "every": 1000}, None)),
    {"seek-standby": {"container": CONTAINER, "needs": needs, "named": [OTHER]}},
    {"standby-bid": {"container": CONTAINER, "round": 7, "bid": standby_bid}}, {"appoint-standby": {"container": CONTAINER, "round": 7}},
    {"suspect": {"site": OTHER}}, {"alive": {"suspicion": RECORD}},
    {"takeover": {"epoch": 3, "suspicion": RECORD, "checkpoint": signed(checkpoint), "approvals": [signed(approval)]}},
    {"evicted": {"container": CONTAINER}}, {"leases-ended": {"membership": 4}},
]
amend = put(
    "Message",
    {"amend": {"proposal": proposal, "approvals": [signed(proposal)]}},
    *({"tagged": {"message": {kind: message(kind)}, "attributes": attributes}}
      for kind in "register retire offer bid decline ready receipt abort done".split()),
    *({"client": {"change": change, "attributes": attributes}} for change in clients),
    *({"profile": {"home": home, "change": change, "attributes": attributes}}
      for change in ({"add": profile}, {"replace": {**profile, "service": None}}, {"remove": hash_(1)})),
    *({"failover": {"change": change, "attributes": attributes}} for change in failovers),
)
parts = "predicted preferred cloud signal asleep cluster network load latency downtime time warm availability risk energy record"
terms = [{"part": part, "value": 3, "points": -4} for part in parts.split()]
put(
    "Event",
    {"ended": {"offer": OFFER, "reason": "owner-lost"}}, {"amended": {"change": changes[0]}},
    {"container-tagged": {"container": CONTAINER, "attributes": attributes}}, {"offer-tagged": {"offer": OFFER, "attributes": attributes}},
    {"client-changed": {"change": clients[0]}},
    {"scored": {"offer": OFFER, "policy": "weighted", "cards": [{"site": OTHER, "terms": terms}]}},
    *({"scored": {"offer": OFFER, "policy": policy, "cards": []}} for policy in "balance eco deadline reliable classic".split()),
    {"protected": {"container": CONTAINER, "protection": protection}}, {"standby-appointed": {"container": CONTAINER, "standby": OTHER}},
    {"suspicion": {"site": OTHER, "by": SITE}},
    {"taken-over": {"record": RECORD, "container": CONTAINER, "from": SITE, "owner": OTHER, "epoch": 3, "checkpoint": checkpoint}},
)
put("Word", {"attachment": attachment}, {"fix": fix}, *({"failover": one} for one in (
    {"lease-request": {"nonce": 5, "height": 7, "membership": 4, "duration": 6000}}, {"grant": signed(grant)},
    {"approval-request": approval}, {"approval": signed(approval)},
)))
put("Uplink", {"Attach": {"attachment": attachment, "round": 2}}, {"Report": report}, {"Fix": fix}, {"Ping": 3})
put("Downlink", {"Attached": {"round": 2}}, {"Pong": {"echo": 3, "height": 7, "version": 9}})

put("Parameters", [["lease_ms", "9000"], ["policy", "eco"]])
put("TrackRecord", {"discount": 250, "at": 6})
put("state::StoredProfile", {"home": home, "profile": profile, "attributes": attributes})
put("state::Enrollment", {"name": "car-7", "address": "10.77.9.1", "home": OTHER, "attributes": attributes})
put("state::OfferAttributes", {"offer": attributes, "bids": [[OTHER, attributes[:1]]]})
put("state::Protected", {
    "protection": protection, "standby": {"site": OTHER, "term": 4, "former_owners": [[2, SITE]]},
    "auction": {"round": 7, "closes": 9, "needs": needs, "named": [OTHER], "bids": [[SITE, standby_bid]]},
})
put("state::Standing", {"suspicion": [RECORD, OTHER], "refuted": [[SITE, 6]], "last_takeover": 7})
put("state::TakenOver", {"record": RECORD, "from": OTHER, "checkpoint": checkpoint})
put("state::Leftover", {"site": OTHER, "container": CONTAINER})
put("state::FormerValidators", {"membership": 4, "validators": [[SITE, True], [OTHER, False]]})

running = {"container": CONTAINER, "serves": True, "cpu": 1, "memory": 2, "gpu": 3, "backlog": 4, "priority": 5, "deadline": 6, "delay": 7, "move_time": 8}
put("Candidate", {
    "site": OTHER, "is_cloud": True, "round_trip": 1, "cpu": share(2), "memory": share(5), "gpu": share(7), "cpu_limit": 500,
    "memory_limit": 600, "may_start": False, "containers": [running],
})
put("Failure", *({"site": OTHER, "kind": kind, "start": 6, "end": 7} for kind in "crash reboot engine isolated silent handoff".split()))
put("client::Status", {
    "client": CLIENT, "address": "10.77.9.1", "serving": "porto", "rtt_ms": 1.5, "signals": [{"site": "porto", "dbm": -71}],
    "containers": [{"name": "counter", "aliases": ["db"], "address": "10.77.1.2", "site": "faro"}],
})
put("fence::Deadline", {"wall_ms": 1, "uptime_ms": 2})
put("oci::Settings", {"criu": "/usr/sbin/criu", "deadline_scale": 2})
put("pod::Ticket", {
    "container": "c0ffee", "address": "10.77.1.2", "prefix": 16, "root": "/var/lib/godwit/root", "handoff": "/run/godwit/handoff",
    "mounts": [{"destination": "/data", "type": "bind", "source": "/var/lib/godwit/volume", "options": ["rbind"]}], "pid_file": "/run/godwit/pid",
})
put("pod::Created", {"record": "/run/runc/state.json", "bundle": "/run/bundle"})
options = {
    "user": "app", "workdir": "/srv", "entrypoint": ["/bin/app"], "labels": {"tier": "db"}, "cap_add": ["SYS_PTRACE"], "cap_drop": ["MKNOD"],
    "no_new_privileges": True, "ulimits": {"nofile": {"soft": 1024, "hard": 4096}}, "tmpfs": {"/tmp": "size=1m"}, "shm_size_bytes": 1 << 20,
    "read_only": True, "init": True, "stop_signal": "SIGINT", "restart": "on-failure:3",
    "health": {"command": ["/bin/check"], "interval_ms": 1000, "timeout_ms": 2000, "start_period_ms": 3000, "retries": 4},
    "files": [{"path": "/run/secrets/key", "content": "c2VjcmV0", "mode": 256, "uid": 1, "gid": 2}],
    "named_volumes": {"data": "/srv/data"}, "volume_prefix": "shop-db", "pod": {"namespace": "prod", "name": "db", "uid": "u-1", "template": "{}"},
}
put("Spec", {"deploy": {**first("Spec")["deploy"], "options": options, "volume_scope": hash_(3)}, "image": image})
write("golden.jsonl")
