"""Writes ../paths/v4/*.rs from the rustdoc JSON of the release."""

import json
import re
import textwrap

from release import CRATES, RELEASE, TESTS, rustdoc

YIELD = "godwit_protocol::yield_::Yield"
STREAMS = "std::io::Empty, std::io::Sink"
TEXT, PATH = "String::new()", "std::path::PathBuf::new()"

# Exists only with the feature `planted`.
OMITTED = {"godwit_protocol::planted::plant"}

# Their functions serve this project's own tests.
HARNESSES = {"godwit_sim", "godwit_tests"}

# A program gets these from Godwit, and passes them on. They may grow.
MADE_BY_GODWIT = re.compile(r"godwit::(config|cli|daemon)::.*|godwit::api::(routes::Api|view::.*View)|godwit_client::status::.*")

# The bodies of the API's requests.
BODIES = {name for file in (RELEASE / "node/src/api").rglob("*.rs") for name in re.findall(r"request_body = (\w+)", file.read_text())}

# A generic type is named with these arguments.
TYPE_ARGUMENTS = {
    "Reply": "u8",
    "Seats": "'static, fn(&godwit_protocol::SiteId) -> Sighting",
    "Containers": "godwit::runtime::docker::DockerRuntime",
    "Journal": "u8",
    "List": "u8, 1",
    "Text": "1",
    "Share": "u16",
    "Signed": YIELD,
    "Verified": YIELD,
    "Blocks": "'static, godwit_ledger::store::Memory",
    "Sender": STREAMS,
    "Session": STREAMS,
    "Scene": "'static",
    "Working": "'static",
    "Backlog": "u8",
    "Received": "u8",
    "CustodyTracker": "fn(&godwit_protocol::record::register::Register) -> bool",
    **dict.fromkeys("Tcp Document Bidder OfferContext Prospect Resident View TxToken TimedCommand StandInStatus".split(), "'static"),
}

# A generic method cannot be named without its types, so it is called. Arguments that are not listed are `any()`.
CALLS = {
    "Kept::ask": {"<>": "u8"},
    "Accepted::new": {"hashes": "[]", "operators": "[]"},
    "State::free_address": {"is_reserved": "|_| true"},
    "Endpoint::serve_clock": {"heard": "|_, _| ()"},
    "Endpoint::serve_transfers": {"serve": "|_, _| async {}"},
    "MobilePod::scheduling": {"pods": "[]"},
    "Scheduling::limited_to": {"allows": "|_| true"},
    "Containers::open": {"connect": "std::future::pending()"},
    "ApiProblem::new": {"error": TEXT},
    "ApiProblem::remedy": {"remedy": TEXT},
    "Check::new": {"name": TEXT, "found": TEXT, "remedy": TEXT},
    "Config::load": {"environment": "[]"},
    "Config::api_socket": {"environment": "[]"},
    "PendingRestore::fill": {"news": "|_| ()"},
    "Journal::open": {"path": PATH},
    "SiteHandle::ask": {"<>": "u8", "ask": "|_| any()"},
    "Entrance::arrive": {"packets": "[]"},
    "CliError::file": {"path": PATH},
    "Pull::run": {"progress": "|_| ()"},
    "List::first": {"items": "[]"},
    "Target::step": {"fits": "|| any()"},
    "Auditor::run": {"blocks": "[Ok::<Vec<u8>, std::io::Error>(any())]"},
    "State::from_chunks": {"<>": "Vec<u8>"},
    "Wal::open": {"over": "|_| true"},
    "Network::run_until": {"condition": "|_| true"},
    "Server::new": {"tasks": "[]"},
    "Criu::at": {"program": PATH},
    "Criu::in_namespaces": {"paths": f"[{PATH}]"},
    "Site::until": {"wanted": "|_| Some(())"},
    "Endpoint::serve": {"serve": "|_, _| async {}"},
    "Receiver::greet": {"<>": STREAMS},
    "Receiver::round": {"<>": STREAMS},
    "Receiver::apply": {"changes": "std::io::empty()"},
    "Link::say": {"<>": "u8"},
    "Link::hear": {"<>": "u8"},
    "Dice::pick": {"<>": "u8"},
    "Dice::bytes": {"<>": "1"},
    "Node::command": {"program": TEXT},
    "Node::ask": {"<>": "u8"},
    "Mesh::until": {"poll": "|_| Ok(())"},
    "Lab::backbone": {"program": TEXT},
    "Site::command": {"program": TEXT},
    "Host::command": {"program": TEXT},
    "Writer::start": {"write": "|_| any()"},
    "Settings::with": {"value": TEXT},
    "CheckResult::new": {"name": TEXT, "found": TEXT, "remedy": TEXT},
    "RunOptions::check": {"volumes": "std::iter::empty()"},
    "PendingRestore::repair": {"carried": "|| any()"},
    "BriefDump::run": {"<>": "u8", "while_frozen": "|_| any()"},
    "WarmStore::evict": {"purpose": "|_| any()"},
    "WarmCopies::evict": {"purpose": "|_| any()"},
    **{f"Attributes::{name}": {"<>": "godwit_protocol::operator::Home"} for name in ("with", "get", "has", "try_with", "without")},
    "Auditor::replay": {"blocks": "[Ok::<Vec<u8>, std::io::Error>(any())]"},
    "Failover::with_verdicts": {"verdicts": "[]"},
    "HeldRestore::release_telling": {"check": "|_| any()", "running": "|_| any()"},
    "HeldRestore::finish_if": {"check": "|_| any()"},
    "Endpoint::set_heard": {"sites": "[]"},
    "Store::receive_and_inspect": {"read": "std::io::empty()", "write": "std::io::sink()", "accept": "|_, _| any()", "stored": "|_| any()"},
    "Mesh::sees": {"check": "|_| true"},
    "Witnessed::worst": {"outlooks": "[]"},
    "Omissions::least_named": {"eligible": "std::iter::empty()"},
    "Term::linear": {"value": "0_i64"},
    "Trajectory::next_by_signals": {"is_member": "|_| true"},
    "Trajectory::next_by_course": {"sites": "std::iter::empty()"},
    "HeldRestore::release_if": {"check": "|_| any()"},
    "Obstacle::of": {"object": TEXT},
    "Obstacle::of_container": {"object": TEXT},
    "Endpoint::serve_invited": {"serve": "|_, _| async {}"},
    "Backlog::remove": {"is_done": "|_| true"},
    "Channel::send_message": {"<>": "", "message": "&0_u8"},
    "Channel::receive": {"<>": "u8"},
    "Application::run": {"done": "|_| ()"},
    "Detector::retain": {"is_member": "|_| true"},
    "Log::retain": {"keep": "|_| true"},
    "Store::receive": {"read": "std::io::empty()", "write": "std::io::sink()", "accept": "|_, _| any()", "stored": "|_| ()"},
    "Node::apply": {"<>": "", "objects": "&0_u8"},
    "Vehicle::command": {"program": TEXT},
    "Vehicle::open": {"open": "|| Ok(())"},
}

# Methods of one instance of a generic type.
INSTANCES = {"Share::load_with": [f"Share::<godwit_protocol::{unit}>::load_with" for unit in ("MilliCpu", "Bytes")]}


def parts(item):
    ((kind, inner),) = item["inner"].items()
    return kind, inner


def wrap(text, indent):
    return textwrap.wrap(text, 120, initial_indent=indent, subsequent_indent=indent + "    ", break_long_words=False)


def named_types(value):
    """The ids of the types in a part of a signature. The type in a `Reply` is an answer, which a program only reads."""
    if isinstance(value, dict):
        path = value.get("resolved_path")
        if path:
            yield path["id"]
        if not (path and path["path"].endswith("Reply")):
            yield from named_types(list(value.values()))
    elif isinstance(value, list):
        for inner in value:
            yield from named_types(inner)


def inputs():
    """The defining paths of the types that public functions take, and of those in their public fields."""
    wanted, contents = [], {}
    for document in map(rustdoc, (crate for crate in CRATES if crate not in HARNESSES)):
        index, paths = document["index"], document["paths"]
        where = lambda keys: [tuple(paths[str(key)]["path"]) for key in keys if str(key) in paths]
        of_traits = {key for item in index.values() if "impl" in item["inner"] and item["inner"]["impl"]["trait"] for key in item["inner"]["impl"]["items"]}

        def fields(item):
            kind, inner = parts(item)
            if kind == "struct_field":
                return where(named_types(inner))
            shape = inner.get("kind")
            keys = inner.get("variants", []) if not isinstance(shape, dict) else next(iter(shape.values()))
            keys = keys["fields"] if isinstance(keys, dict) else keys
            return [path for key in keys if str(key) in index for path in fields(index[str(key)])]

        for key, item in index.items():
            kind, inner = parts(item)
            if kind == "function" and item["id"] not in of_traits and item["crate_id"] == 0:
                wanted += where(named_types(inner["sig"]["inputs"]))
            elif kind in ("struct", "enum") and key in paths:
                contents[where([key])[0]] = fields(item)
    wanted += [path for path in contents if path[:3] == ("godwit", "api", "view") and path[-1] in BODIES]
    found = set()
    while wanted:
        path = wanted.pop()
        if path not in found and not MADE_BY_GODWIT.fullmatch("::".join(path)):
            found.add(path)
            wanted += contents.get(path, [])
    return found


INPUTS = inputs()


class Crate:
    def __init__(self, name):
        document = rustdoc(name)
        self.paths = document["paths"]
        self.index, self.seen, self.blocks = document["index"], set(), []
        self.module(name, self.item(document["root"]))

    def item(self, key):
        return self.index.get(str(key))

    def fields(self, kind):
        if not isinstance(kind, dict):
            return []
        ((shape, inner),) = kind.items()
        return [self.item(key)["name"] for key in (inner if shape == "tuple" else inner["fields"]) if key is not None]

    def members(self, name, item):
        kind, inner = parts(item)
        if kind == "trait":
            items = [self.item(key) for key in inner["items"]]
            types = " ".join(one["name"] for one in items if parts(one)[0] == "assoc_type")
            values = " ".join(one["name"] for one in items if parts(one)[0] != "assoc_type")
            return f"() {{ of_trait({name}: [{types}] {values}) }}"
        groups = {"fields": self.fields(inner.get("kind")), "variants": [], "methods": [], "calls": []}
        if self.must_be_built(item):
            groups = {"literal": groups.pop("fields"), **groups}
        for variant in map(self.item, inner.get("variants", [])):
            fields = " ".join(self.fields(parts(variant)[1]["kind"]))
            groups["variants"].append(variant["name"] + (f"{{{fields}}}" if fields else ""))
        blocks = [parts(self.item(key))[1] for key in inner["impls"]]
        for method in (self.item(key) for block in blocks if not block["trait"] for key in block["items"]):
            self.method(f"{item['name']}::{method['name']}", method, groups)
        listed = " ".join(f"{group}({' '.join(names)})" for group, names in groups.items() if names)
        arguments = f"<{TYPE_ARGUMENTS[item['name']]}>" if inner["generics"]["params"] else ""
        return listed and f"{name}{arguments} {{ {listed} }}"

    def must_be_built(self, item):
        kind, inner = parts(item)
        if kind != "struct" or not isinstance(inner["kind"], dict) or "non_exhaustive" in json.dumps(item["attrs"]):
            return False
        shape = next(iter(inner["kind"].values()))
        is_open = None not in shape if isinstance(shape, list) else not shape["has_stripped_fields"]
        return is_open and tuple(self.paths.get(str(item["id"]), {"path": []})["path"]) in INPUTS

    def method(self, key, method, groups):
        function = method["inner"].get("function")
        if key in INSTANCES:
            groups["calls"] += [f"{path};" for path in INSTANCES[key] if f"{path};" not in groups["calls"]]
        elif key == "Server::run" and function["generics"]["params"]:
            # No public type implements `Names`.
            groups["calls"].append("{ fn run(names: impl Names) { T::run(any(), names); } };")
        elif function and any("lifetime" not in one["kind"] for one in function["generics"]["params"]):
            given, inputs = CALLS[key], function["sig"]["inputs"]
            types = f"::<{given['<>']}>" if given.get("<>") else ""
            is_generic = lambda kind: "impl_trait" in kind or "generic" in kind or "<>" in given
            arguments = ", ".join(given[name] if name in given and is_generic(kind) else "any()" for name, kind in inputs)
            groups["calls"].append(f"T::{method['name']}{types}({arguments});")
        else:
            groups["methods"].append(method["name"])

    def exported(self, module):
        for item in map(self.item, parts(module)[1]["items"]):
            kind, inner = parts(item)
            if kind == "use" and inner["is_glob"]:
                yield from self.exported(self.item(inner["id"]))
            else:
                yield item

    def module(self, path, module):
        named = {}
        for item in self.exported(module):
            kind, inner = parts(item)
            name, item = (inner["name"], self.item(inner["id"])) if kind == "use" else (item["name"], item)
            if f"{path}::{name}" not in OMITTED:
                named.setdefault(name, []).append(item)
        lines, modules = wrap(f"use {path}::{{{', '.join(sorted(named))}}};", "    "), []
        for name, item in ((name, item) for name in sorted(named) for item in named[name] if item):
            kind = parts(item)[0]
            if kind == "module":
                modules.append((f"{path}::{name}", item))
            elif kind in ("struct", "enum", "trait") and item["id"] not in self.seen:
                self.seen.add(item["id"])
                lines += wrap(self.members(name, item), "    ")
        if named:
            self.blocks.append((path, "\n".join(["module! {", *lines, "}"])))
        for inside in modules:
            self.module(*inside)


files = {}
for crate in CRATES:
    for path, block in Crate(crate).blocks:
        file = "node_runtime" if path.startswith("godwit::runtime") else crate.partition("_")[2] or "node"
        files.setdefault(file, [f"//! The public paths of `{path}` at 5fa9fb9b. Generated; do not edit.\n"]).append(block)
for file, blocks in files.items():
    (TESTS / f"paths/v4/{file}.rs").write_text("\n".join(blocks) + "\n")
