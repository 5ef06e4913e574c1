//! Containers with a baseline. They run `node/runtime/baseline/tests/probe.c`, so each move happens inside a signal handler.

mod kills;
mod ways;

use std::process::Command;

use anyhow::Result;
use godwit_tests::artifacts::{root, run};
use godwit_tests::baseline::{faulting, has_faulting};
use godwit_tests::genesis::Settings;
use godwit_tests::{Lab, Mesh, Node};

/// Builds the image's programs. The second is a 32-bit program that exits at once.
const BUILD: &str = r#"cc -O1 -static -pthread $1 -o probe "$0/node/runtime/baseline/tests/probe.c"
echo '.globl _start; _start: mov $1, %eax; xor %ebx, %ebx; int $0x80' | cc -m32 -nostdlib -static -x assembler -o exit32 -
tar -cf image.tar probe exit32"#;

/// `serve NAME FLAGS` deploys the probe. `ask NAME` has it check itself, and prints `answer N` for the Nth time since its start.
const PRELUDE: &str = r#"set -e; cd /tmp; exec 2>&1
serve() { name=$1; shift; godwit deploy --name $name --memory 64m "$@" probe -- /probe serve /; }
ask() { godwit exec $1 -- /probe masked; echo "answer $(godwit exec $1 -- /probe ask /)."; }
"#;

/// A processor without some instruction sets beyond x86-64-v3, and an older kernel.
const POORER: [&str; 2] = ["TEST_CPU_WITHOUT=avx512,rdtscp", "TEST_KERNEL=6.1"];

const SUPERVISOR_DIED: &str = "the supervisor of its baseline died";

/// A mesh whose site s1 has Docker and the image, and runs the commands. s2 has runc and a poorer machine.
struct Sites(Mesh);

impl Sites {
    /// `further` has the variables of further sites.
    fn up(further: &[&[&str]]) -> Result<Self> {
        let (lab, faulting) = (Lab::up(2 + further.len(), &[])?, faulting());
        let node = |(number, own): (usize, &&[&str])| {
            Node::in_lab(&lab.site(number)).with_variables(&[&[faulting], *own].concat())
        };
        let nodes: Vec<_> = (1..).zip([&[][..], &POORER].iter().chain(further)).map(node).collect();
        nodes[1].run_with(Settings::default().with("engine", "runc").flags());
        let (directory, flag) = (tempfile::tempdir()?, if has_faulting() { "" } else { "-DIMITATED" });
        run(Command::new("sh").args(["-ec", BUILD]).arg(root()).arg(flag).current_dir(&directory))?;
        let image = std::fs::File::open(directory.path().join("image.tar"))?;
        run(lab.site(1).command("docker").args(["import", "-", "probe"]).stdin(image))?;
        Mesh::found(nodes, &Settings::usual()).map(Self)
    }

    fn says(&self, script: &str, expected: &str) -> Result<()> {
        self.0.script_says(PRELUDE, script, expected)
    }

    fn shows(&self, script: &str, expected: &str) -> Result<()> {
        self.0.script_shows(PRELUDE, script, expected)
    }
}

#[test]
fn a_container_with_a_baseline_moves_to_a_poorer_machine_and_back() -> Result<()> {
    let sites = Sites::up(&[])?;
    let mesh = &sites.0;
    sites.says(
        "godwit deploy --name it --memory 64m --restart always probe -- /probe idle; ! pgrep godwit-baseline",
        "",
    )?;
    sites.shows("godwit check it", "`godwit update it --baseline x86-64-v3`")?;
    sites.says("! godwit migrate it --to s2 --wait", "--baseline x86-64-v3")?;
    sites.says(&format!("{} godwit doctor || true", faulting()), "--baseline x86-64-v3")?;

    sites.says("godwit update it --baseline x86-64-v3 -- /probe serve /; ask it", "answer 1.")?;
    sites.says("godwit check it", "s2 live and back its baseline is x86-64-v3")?;
    sites.says("godwit migrate it --to s2 --wait; ask it", "answer 2.")?;
    sites.says("godwit exec it -- /probe cat /proc/cpuinfo | grep -v rdtscp", " avx2 ")?;
    mesh.node(2).stop()?;
    mesh.node(2).start()?;
    sites.shows("godwit check it", "s1 live and back")?;
    sites.says("godwit migrate it --to s1 --wait; ask it", "answer 3.")?;

    sites.says("pkill -KILL -x godwit-baseline", "")?;
    sites.shows("godwit inspect it", &format!("{SUPERVISOR_DIED}, and runs again"))?;
    sites.says("ask it", "answer 1.")?;
    sites.says("godwit deploy --name bad --memory 64m --baseline x86-64-v2 probe -- /probe crash || true", "")?;
    sites.shows("godwit inspect bad; test $(pgrep -cx godwit-baseline) = 1", "SIGSEGV")?;
    sites.says("godwit rm --force bad", "")?;
    mesh.one_copy("it").map(drop)
}
