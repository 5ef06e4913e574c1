"""Runs the release's unit tests of the ledger with a recording test mesh, and writes those that reach rules 5 into a file."""

import json
import re
import shutil
import subprocess
import sys

from release import RELEASE, WORK, compiler, externs, native_directories

RECORDER = """
#[derive(Default)]
struct Trace(std::cell::RefCell<Vec<serde_json::Value>>);

fn hex(value: &impl serde::Serialize) -> String {
    godwit_protocol::encode(value).unwrap().iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Drop for Trace {
    fn drop(&mut self) {
        let name = std::thread::current().name().unwrap().to_owned();
        println!("\\nTRACE {}", serde_json::json!({ "name": name, "steps": *self.0.borrow() }));
    }
}

impl Mesh {
    fn trace(&self, mut step: serde_json::Value) {
        step["rules"] = self.state.rules().into();
        step["before"] = if self.state.height().0 == 0 { None } else { Some(Hash::of(&self.state.encode()).to_string()) }.into();
        step["genesis"] = hex(&self.genesis).into();
        self.trace.0.borrow_mut().push(step);
    }
}
"""
EDITS = {
    "    sequence: u64,\n}": "    sequence: u64,\n    trace: Trace,\n}",
    "            sequence: 0,\n": "            sequence: 0,\n            trace: Trace::default(),\n",
    "        let certificate = self.certify(&block, &self.signers);\n": """
        self.trace(serde_json::json!({ "block": hex(&block), "events": applied.events, "after": Hash::of(&snapshot) }));
        let certificate = self.certify(&block, &self.signers);
""",
    "        let (empty, _, _) = build(": """
        self.trace(serde_json::json!({ "refused": hex(&record.clone().into_signed()), "at": at }));
        let (empty, _, _) = build(""",
}

source = WORK / "ledger"
shutil.copytree(RELEASE / "ledger/src", source, dirs_exist_ok=True)
text = (source / "testing.rs").read_text()
for old, new in EDITS.items():
    assert text.count(old) == 1, old
    text = text.replace(old, new)
(source / "testing.rs").write_text(text + RECORDER)
# Only the tests that are run are compiled: others need proptest, which the programs' build lacks.
for file in source.rglob("*.rs"):
    if file.relative_to(source).parts[0].removesuffix(".rs") not in ("apply", "recover", "seats", "pending", "failover", "reboot", "ephemeral"):
        file.write_text(re.sub(r"#\[cfg\(test\)\](\n(pub\S* )?mod (tests|released))", r"#[cfg(any())]\1", file.read_text()))
file = source / "apply/tests.rs"
file.write_text(re.sub(r"(?m)^mod (?!clock|fleets|users|volumes|constraints|early|lan|returns|strangers)\w+;", "", file.read_text()))
program = WORK / "ledger-tests"
if not program.exists():
    compiler("godwit_ledger", "rustc", "--test", source / "lib.rs", "-o", program, *externs("serde_json", "tempfile"), *native_directories())


def unbroken(steps):
    """The steps up to the one before which the test has changed the state without a block."""
    state = None
    for step in steps:
        if step.pop("before") != state:
            return
        state = step.pop("after", state)
        yield step


modules = [f"apply::tests::{name}::" for name in ("clock", "fleets", "users", "volumes", "early", "lan", "returns", "strangers")]
modules += ["recover::tests::", "seats::tests::", "pending::tests::", "failover::tests::exemptions::", "reboot::tests::", "ephemeral::tests::"]
scenarios = []
for line in subprocess.check_output([program, *modules, "--nocapture", "--test-threads=1"], text=True).splitlines():
    trace = json.loads(line[6:]) if line.startswith("TRACE ") else {"steps": []}
    steps = list(unbroken(trace["steps"]))
    # The long ones repeat a record to reach a limit.
    if any(step["rules"] == 5 for step in steps) and len(line) < 200_000:
        founding = {key: steps[0][key] for key in ("rules", "genesis")}
        steps = [{key: value for key, value in step.items() if key not in founding} for step in steps]
        scenarios.append({"name": trace["name"].replace("::tests", "").removeprefix("apply::"), **founding, "steps": steps})
# A scenario with which another begins adds nothing.
kept = []
for one in sorted(scenarios, key=lambda one: -len(one["steps"])):
    if not any(other["steps"][: len(one["steps"])] == one["steps"] for other in kept):
        kept.append(one)
with open(sys.argv[1], "w") as out:
    out.writelines(json.dumps(one, separators=(",", ":")) + "\n" for one in sorted(kept, key=lambda one: one["name"]))
