"""Writes ../paths/v2/*.rs from the rustdoc JSON of the release."""

import textwrap

from release import CRATES, TESTS, rustdoc

YIELD = "godwit_protocol::yield_::Yield"
STREAMS = "std::io::Empty, std::io::Sink"
TEXT, PATH = "String::new()", "std::path::PathBuf::new()"

# Exists only with the feature `planted`.
OMITTED = {"godwit_protocol::planted::plant"}

# A generic type is named with these arguments.
TYPE_ARGUMENTS = {
    "Reply": "u8",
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
    **dict.fromkeys("Tcp Document Bidder OfferContext Prospect Resident View TxToken".split(), "'static"),
}

# A generic method cannot be named without its types, so it is called. Arguments that are not listed are `any()`.
CALLS = {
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
    **{f"Attributes::{name}": {"<>": "godwit_protocol::operator::Home"} for name in ("with", "get", "has")},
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


class Crate:
    def __init__(self, name):
        document = rustdoc(name)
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
        for variant in map(self.item, inner.get("variants", [])):
            fields = " ".join(self.fields(parts(variant)[1]["kind"]))
            groups["variants"].append(variant["name"] + (f"{{{fields}}}" if fields else ""))
        blocks = [parts(self.item(key))[1] for key in inner["impls"]]
        for method in (self.item(key) for block in blocks if not block["trait"] for key in block["items"]):
            self.method(f"{item['name']}::{method['name']}", method, groups)
        listed = " ".join(f"{group}({' '.join(names)})" for group, names in groups.items() if names)
        arguments = f"<{TYPE_ARGUMENTS[item['name']]}>" if inner["generics"]["params"] else ""
        return listed and f"{name}{arguments} {{ {listed} }}"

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
        files.setdefault(file, [f"//! The public paths of `{path}` at bf16ee0. Generated; do not edit.\n"]).append(block)
for file, blocks in files.items():
    (TESTS / f"paths/v2/{file}.rs").write_text("\n".join(blocks) + "\n")
