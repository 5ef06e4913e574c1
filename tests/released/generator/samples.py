"""Writes the values of the golden samples into the directory given as the argument. `sample.rs` adds their bytes.

Fields of one type have different values, so that a swap shows. Signatures inside a value are never verified.
"""

import json
import sys
from pathlib import Path

OUT = Path(sys.argv[1])
FIRST = [json.loads(line) for line in (OUT / "../v1/golden.jsonl").open()]
FOURTH = [json.loads(line) for line in (OUT / "../v4/golden.jsonl").open()]
first = lambda name: next(one["value"] for one in FIRST if one["type"] == name)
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


budget = {"containers": 10, "cpu": 4000, "memory": 4096, "gpus": 1}
partners = [{"operator": OTHER, "budget": budget, **flags} for flags in one_hot("may_run_ours", "with_memory")]
put("Signed<Agreements>", {"version": 2, "partners": partners})
put("DefinedBy", {"site": SITE, "operator": OTHER})
put("LanAddress", {"lan": "shop", "address": "192.168.1.50"})
put("Early", "Offered", "Agreed", "Recalled")
put("ResumedEarly", 9)
for marker in ("WantedBack", "Returning"):
    put(marker, None)
put("RunTimeout", 600000)
calendar = put("BackupCalendar", {"at": "02:30 Europe/Berlin", "keep_daily": 7, "keep_weekly": 4, "keep_monthly": 12})

features = list(range(1, 13))
maskings = ("Unsupported", "NoFaulting", "Faulting")
traits = {"features": features, "registers": 231, "address_bits": 47, "missing_diag": 2}
switches = one_hot("can_dump", "fills_late", "turns_off_pointer_authentication")
put("MachineTraits", *({**traits, **flags, "masking": masking} for flags, masking in zip(switches, maskings)))
needs = {
    "architecture": "x86_64", "features": features, "registers": 231, "address_bits": 47, "kernel": [6, 12], "criu": 40201,
    "host": [2, 4096], "sockets": 3, "supervised": None,
}
put("OfferedNeeds", {"needs": needs, "allows_one_way": True, "one_way": [list(range(8))]})

put("Word", *({"early": {"offer": OFFER, "attempt": 2, "signal": signal}} for signal in ("ping", "pong", "recall")))
put("Promise", {"refusal": {"offer": OFFER, "container": CONTAINER, "attempt": 2}})
put("Promise", {"early-resume": {"yielded": first("Signed<Yield>"), "at": 9}})
steps = [{"wait": "a"}, {"take": ROOT}, {"go": "b"}, "end", {"fail": "c"}]
changes = [{"ask": {"sites": [SITE], "if_needed": True, "timeout": 9}}, "cancel", *({"step": [7, step]} for step in steps)]
put("Message", *({"reboot": {"change": change, "attributes": []}} for change in changes))

spec = next(one["value"] for one in FOURTH if one["type"] == "Spec")
options = spec["deploy"]["options"]
options["host"].update({"docker_api": "/var/run/docker.sock", "baseline": "x86-64-v3"})
options["host"]["backup"]["calendar"] = calendar
options["network"].update({"dns": ["192.0.2.53"], "lan_address": "192.168.1.50"})
put("Spec", spec)
put("RunOptions", {"host": {"schedule": "0/15 * * * *", "run_timeout_ms": 600000}})
write("golden.jsonl")
