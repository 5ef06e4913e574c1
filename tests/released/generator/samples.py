"""Writes the values of the golden samples into the directory given as the argument. `sample.rs` adds their bytes.

Fields of one type have different values, so that a swap shows. Signatures inside a value are never verified.
"""

import json
import sys
from pathlib import Path

OUT = Path(sys.argv[1])
FIRST = [json.loads(line) for line in (OUT / "../v1/golden.jsonl").open()]
SECOND = [json.loads(line) for line in (OUT / "../v2/golden.jsonl").open()]
second = lambda name: next(one["value"] for one in SECOND if one["type"] == name)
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
register, capacity, prefix = message("register"), first("Signed<Capacity>"), list(range(1, 9))
position = {"lat_e7": 411496100, "lon_e7": -86109900}

put("Signed<Revision>", {
    "container": CONTAINER, "epoch": 3, "number": 4, "expires": 5, "image": register["image"], "profile": register["profile"],
    "attributes": attributes, "changed": ["image", "env"], "restarts": True, "returns_to": 2,
})
put("Signed<Revocation>", {"site": OTHER})

requirement = {"label": {"key": "region", "value": "north"}, "negated": True}
put("Constraints", {"pinned": True, "sites": [OTHER], "operators": [SITE], "require": [requirement]})
put("HostBound", None)
put("BoundedHistory", None)
put("GroupMember", {"name": "web", "leader": CONTAINER, "network": "c1" * 16})
put("Reservation", {"cpu": 100, "memory": 1 << 24})
put("Summary", {"capacity": capacity["body"], "period": 60000, "silent": [prefix], "report": ROOT})
put("Exclusion", "pinned", "sites", "operators", {"label": requirement})
put("RevisionOutcome", "on-trial", "kept", {"rolled-back": "it has exited"}, "lost")
put("Word", {"news": {"capacity": capacity, "announcement": second("Signed<Announcement>"), "wants_news": True}})
put("LedgerMessage", {"subscribe": {"height": 7}}, "unsubscribe")
put("view::Query", {"serving": OTHER, "transmitters": ["cell-1"], "position": position, "known": [prefix]})
put("Terms", {"repairs": 1, "criu_patches": 2, "is_forced": True})

put("oci::Order", {"do": "finish"})
put("oci::MemberStart", {"network": "/run/netns/web", "ipc": "/run/ipc/web", "layer_note": "/var/lib/godwit/layer"})
put("oci::Remount", *({"from": "/.staged/data", "part": part, "to": "/data", "read_only": True} for part in ("Whole", "Directory", "File")))
put("oci::PreparedTmpfs", {"mount_point": "/tmp", "dir": "/run/godwit/tmpfs", "device": 1, "blocks": 2, "inodes": 3})

spec = second("Spec")
options = {
    **spec["deploy"]["options"], "pod": None, "stop_timeout_s": 20, "named_volumes": {"data": "/dev/volumes/data"},
    "volume_mounts": [{"volume": "data", "path": "/srv/again", "read_only": True, "file": False}],
    "host": {
        "binds": [{"source": "/srv/in", "target": "/in", "read_only": True, "propagation": "rslave", "create": False}],
        "devices": [{"source": "/dev/ttyS0", "target": "/dev/serial", "permissions": "rw"}], "device_rules": ["c 189:* rw"],
        "privileged": True, "namespaces": ["pid", "ipc", "uts", "cgroup"], "unconfined": ["seccomp", "apparmor", "label", "systempaths"],
    },
    "network": {
        "port_addresses": {}, "any_ports": [{"container": 53, "udp": True, "among": [5000, 5010], "address": "127.0.0.1"}],
        "entry_sites": ["porto"], "extra_hosts": ["db=192.0.2.9"], "dns_search": ["example.org"], "dns_options": ["ndots:2"],
        "address": "10.77.1.2", "address_needed_by": "web", "former_address": "10.77.1.3", "disabled": False,
    },
    "sysctls": {"net.core.somaxconn": "1024"}, "group_add": ["video"],
}
put("Spec", {**spec, "deploy": {**spec["deploy"], "options": options}})
put("RunOptions", {
    "group": {"name": "web", "network": "front", "provides_network": True, "ipc": "cache", "provides_ipc": True},
    "network": {"port_addresses": {"8080/tcp": ["127.0.0.1"]}}, "host": {"namespaces": ["network"]},
    "named_volumes": {"pvc+u-1.00000001": "/.unfilled/pvc+u-1.00000001"},
    "pod_member": {
        "container": "db", "containers": [{"name": "db", "mesh_name": "prod.db.db", "role": "main"}], "template_digest": "d1", "has_stand_in": True,
        "volumes": {
            "mounts": [{"source": "data", "is_claim": True, "sub_path": "pg", "path": "/var/lib/db", "read_only": False}],
            "in_memory": {"cache": 4096}, "fs_group": 70, "trusts_root": True,
        },
        "claims": {"data": "pvc+u-1.00000001"},
    },
})
write("golden.jsonl")

# As `volume_for` and `set_volume_record` of the release's node/kube/src/claims.rs write it.
(OUT / "files/persistent-volume.json").write_text(json.dumps({
    "apiVersion": "v1", "kind": "PersistentVolume",
    "metadata": {
        "name": "pvc-u1", "labels": {"godwit.io/provisioned": "true"},
        "annotations": {
            "pv.kubernetes.io/provisioned-by": "godwit.io/volumes", "godwit.io/volume": "pvc+u1.00000007", "godwit.io/site": "porto",
            "godwit.io/height": "41", "godwit.io/holder": "db/u2",
        },
    },
    "spec": {
        "accessModes": ["ReadWriteOnce"], "claimRef": {"name": "data", "namespace": "prod", "uid": "u1"},
        "csi": {"driver": "volumes.godwit.io", "volumeHandle": "pvc+u1"}, "storageClassName": "godwit",
    },
}, indent=1) + "\n")
