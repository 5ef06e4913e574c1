"""Runs the release's unit tests of `apply` with a recording test mesh, and writes those that reach rules 3 into a file."""

import json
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
        step["genesis"] = hex(&self.genesis).into();
        self.trace.0.borrow_mut().push(step);
    }
}
"""
EDITS = {
    "    sequence: u64,\n}": "    sequence: u64,\n    trace: Trace,\n}",
    "            sequence: 0,\n": "            sequence: 0,\n            trace: Trace::default(),\n",
    "        let certificate = self.certify(&block, &self.signers);\n": """
        self.trace(serde_json::json!({ "block": hex(&block), "events": applied.events }));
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
program = WORK / "ledger-tests"
if not program.exists():
    compiler("godwit_ledger", "rustc", "--test", source / "lib.rs", "-o", program, *externs("serde_json", "proptest", "tempfile"), *native_directories())
command = [program, "apply::tests::", "--nocapture", "--test-threads=1", "--skip=::random::", "--skip=in_any_order"]
with open(sys.argv[1], "w") as out:
    for line in subprocess.check_output(command, text=True).splitlines():
        trace = json.loads(line[6:]) if line.startswith("TRACE ") else {"steps": []}
        steps = trace["steps"]
        # The long ones repeat a record to reach a limit.
        if any(step["rules"] == 3 for step in steps) and len(line) < 200_000:
            founding = {key: steps[0][key] for key in ("rules", "genesis")}
            steps = [{key: value for key, value in step.items() if key not in founding} for step in steps]
            out.write(json.dumps({"name": trace["name"].removeprefix("apply::tests::"), **founding, "steps": steps}, separators=(",", ":")) + "\n")
