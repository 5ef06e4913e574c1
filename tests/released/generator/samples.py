"""Writes the values of the golden samples into the directory given as the argument. `sample.rs` adds their bytes.

Fields of one type have different values, so that a swap shows. Signatures inside a value are never verified.
"""

import json
import sys
from pathlib import Path

OUT = Path(sys.argv[1])
FIRST = [json.loads(line) for line in (OUT / "../v1/golden.jsonl").open()]
THIRD = [json.loads(line) for line in (OUT / "../v3/golden.jsonl").open()]
third = lambda name: next(one["value"] for one in THIRD if one["type"] == name)
first = lambda name: next(one["value"] for one in FIRST if one["type"] == name)
message = lambda kind: next(one["value"][kind] for one in FIRST if one["type"] == "Message" and kind in one["value"])
hash_ = lambda byte: f"{byte:02x}" * 32
SITE, OTHER = first("Signed<Yield>")["author"], first("Signed<Yield>")["body"]["target"]
CONTAINER, OFFER, RECORD, CLIENT, ROOT = "c0" * 16, hash_(15), hash_(16), hash_(0xC1), hash_(17)
one_hot = lambda *names: [{name: name == chosen for name in names} for chosen in names]
samples = []


def put(name, *values):
    samples.extend({"type": name, "value": value} for value in values)
    return values[0]


def write(file):
    (OUT / file).write_text("".join(json.dumps(one) + "\n" for one in samples))
    samples.clear()


register, label = message("register"), {"key": "kind", "value": "van"}

put("Signed<Consent>", {"plan": ROOT})
put("Signed<Tip>", {"plan": ROOT, "height": 7, "block": RECORD})
put("Signed<ProviderChoice>", {"version": 2, "settings": "{}"})

vias = ["password", "token", "oidc", {"socket": 1000}, "kubernetes"]
put("Actor", *({"name": "ana", "via": via, "site": SITE, "entry": {"sequence": 1, "time": 2}} for via in vias))
portion, build = put("Portion", {"share": 250, "memory": 4096}), {"driver": 580, "model": "Orin"}
device = {
    "kind": "nvidia.com/gpu", "name": "0", "build": build, "has_checkpoints": True, "load": 1, "memory": 2, "used_memory": 3,
    "is_unified": False, "reserved": portion,
}
put("SiteDevices", [device])
put("DeviceNeeds", {"kinds": [["nvidia.com/gpu", 2]], "portion": portion})
put("Hooked", {"releases": True})
put("OfferedDevices", *(
    {"builds": [build], "reserved": portion, "used": {"share": 1, "memory": 2}, **flags}
    for flags in one_hot("holds", "keeps", "has_hooks", "may_checkpoint")
))
put("BidDevices", *({"way": way, "devices": [device]} for way in ("alive", "driver", "hooks", "restart")))
put("FleetSlot", *({"fleet": "f1" * 16, "slot": slot, "revision": 3} for slot in ({"replica": 2}, {"site": "faro"}, {"client": CLIENT})))
put("FileMove", *one_hot("is_stopped", "may_restart", "is_asleep"))
for marker in ("RestartOnDrain", "MayRestart", "ChosenPreCopy", "NeverYielded"):
    put(marker, None)
put("PresentAddresses", ["/ip4/192.0.2.1/tcp/4100"])
put("EnrolledBy", SITE)
put("ClientLabels", [label])
put("LastRecovery", {"height": 7, "plan": ROOT})
put("ActedAt", 9)
put("Candidacy", "Willing", "Unfit", "Unwilling", "Leaving")
put("FileBytes", 4096)
put("LinkRate", {"rate": 125000, "is_measured": True})
backup = put("BackupSchedule", {"store": "vault", "every_ms": 3600000, "keep": 7, "memory": True})
schedule = put("JobSchedule", "30 2 * * * Europe/Berlin")
put("SleepAfter", 600000)

put("Promise", {"renounce": {"offer": OFFER, "container": CONTAINER}})
put("Event", {"quorum-recovered": {"plan": {"epoch": 3, "initiator": SITE, "lost": [OTHER], "validators": [SITE]}}})
put("join::Token", {"secret": ROOT, "mesh": RECORD, "site": SITE, "addresses": ["192.0.2.1:4190"]})
put("StoppedContainers", {"variant": 2, "echo": 7, "containers": [CONTAINER]})
put("MeshTime", {"variant": 3, "echo": 7, "time": 9})
put("ContainerNotices", {"variant": 4, "echo": 7, "notices": [{"container": CONTAINER, "is_asleep": True, "moving_to": SITE}]})
put("sleep::Phase", "falling", "asleep", "waking")
put("PendingChanges", [{"container": CONTAINER, "message": {"register": register}, "acted": 9, "awaits_restart": True, "address": "10.77.1.9"}])
put("Terms", {**third("Terms"), "has_gpu_state": True})
kinds = "attached detached running moving moved asleep stopped removed".split()
put("client::Event", *({"event": kind, "container": "web", "site": "faro", "to": "porto"} for kind in kinds))

spec = third("Spec")
options = spec["deploy"]["options"]
options["host"].update({
    "backup": backup, "device_kinds": {"example.org/npu": 1}, "may_restart": True,
    "hooks": {"before_move": ["release"], "after_move": ["load"], "timeout_ms": 5000},
})
options["network"]["networks"] = {"back": {"internal": True, "aliases": ["db"]}}
put("Spec", spec)
toleration = {"key": "edge", "operator": "Equal", "value": "yes", "effect": "NoExecute", "tolerationSeconds": 30}
put("RunOptions", {
    "host": {"device_share": {"share_m": 250, "memory_bytes": 4096}, "schedule": schedule, "sleep_after_ms": 600000},
    "pod_member": {**third("RunOptions")["pod_member"], "scheduling": {"tolerations": [toleration], "priority_class": "high"}},
})
write("golden.jsonl")
