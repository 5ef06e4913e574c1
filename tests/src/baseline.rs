//! Labs whose containers have a baseline, on hosts with CPUID faulting or without.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::artifacts::output;
use crate::genesis::Settings;
use crate::lab::Lab;
use crate::mesh::Mesh;
use crate::node::Node;
use crate::wait::LONG;

/// The baseline of the applications' tests and of the benchmark.
pub const LEVEL: &str = "x86-64-v3";

/// Ten moves between the first two sites, which end at the first.
pub const TEN_MOVES: &[(&str, &str)] = [[("s1", "s2"), ("s2", "s1")]; 5].as_flattened();

/// Prints the name and the tracer of each thread in the site's containers that sees a baseline's `/proc/cpuinfo`.
const TRACERS: &str = r#"set +e
for process in /proc/[0-9]*; do
  [ "$process/ns/pid" -ef /proc/1/ns/pid ] && continue
  grep -qs 'Godwit baseline CPU' "$process/root/proc/cpuinfo" || continue
  for tracer in $(sed -n 's/^TracerPid:\t//p' "$process"/task/*/status); do
    echo "$process $(cat "$process/comm"): traced by $tracer $(cat "/proc/$tracer/comm" "/proc/$tracer/cmdline" | tr '\0\n' '  ')"
  done
done
exit 0"#;

/// Whether tests use real CPUID faulting: the host has it, and `GODWIT_TEST_IMITATE_FAULTING` is not 1.
#[must_use]
pub fn has_faulting() -> bool {
    let is_imitated = std::env::var("GODWIT_TEST_IMITATE_FAULTING").is_ok_and(|value| value == "1");
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    !is_imitated && cpuinfo.split_whitespace().any(|flag| flag == "cpuid_fault")
}

/// The variable with which a daemon can apply a baseline on this host, for [`Node::with_variables`]. Prints a line if it
/// selects the imitation.
#[must_use]
pub fn faulting() -> &'static str {
    if has_faulting() {
        return "TEST_CPUID_FAULTING=real";
    }
    eprintln!("CPUID faulting is IMITATED in this test");
    "TEST_CPUID_FAULTING=imitated"
}

impl Mesh {
    /// A lab with one site for each of these engines. Each site's default baseline is [`LEVEL`].
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn with_baseline(engines: &[&str]) -> Result<Self> {
        let (lab, variable) = (Lab::up(engines.len(), &[])?, faulting());
        let nodes = (1..).zip(engines).map(|(number, engine)| {
            let node = Node::in_lab(&lab.site(number)).with_variables(&[variable]);
            node.run_with(Settings::default().with("engine", engine).flags());
            node
        });
        Self::found(nodes.collect(), &Settings::usual().with("baseline", LEVEL))
    }

    /// Checks that `godwit check` names [`LEVEL`] as the container's baseline, that its processes see the baseline's
    /// `/proc/cpuinfo`, and that a supervisor traces all of their threads. No other container at its site may have a baseline.
    ///
    /// # Errors
    /// What does not hold.
    pub fn has_baseline(&self, container: &str) -> Result<()> {
        self.until("the container has its baseline", LONG, |mesh| {
            let owner = mesh.named(&mesh.node(1).container(container)?.owner_name)?;
            // The exit code says whether the container can move, which is not the question here.
            let printed = output(owner.godwit()?.args(["--json", "check", container]))?;
            let check: Value = serde_json::from_slice(&printed.stdout).with_context(|| format!("{printed:?}"))?;
            ensure!(check["baseline"].as_str().is_some_and(|baseline| baseline.contains(LEVEL)), "{check}");
            let threads = owner.site().shell(TRACERS)?;
            ensure!(!threads.is_empty(), "no process at {} sees a baseline's /proc/cpuinfo", owner.name);
            ensure!(threads.lines().all(|line| line.contains("godwit-baseline")), "not all are supervised:\n{threads}");
            Ok(())
        })
    }
}
