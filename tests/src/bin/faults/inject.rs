//! Injects a fault, and reverts it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use anyhow::{Context, Result, ensure};
use godwit_tests::wait::until;
use godwit_tests::{Node, Site, Workload};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::fault::{Harm, Program, Side};
use super::{RATE, SITES};

/// How long it is looked for a process that is to die.
const HUNT: Duration = Duration::from_secs(5);

/// Between two looks for it.
const LOOK: Duration = Duration::from_millis(1);

/// On a site's disk.
const DISK: &str = "/var/lib/godwit";

/// Where a site's sockets, records and what moves are.
const MEMORY: &str = "/run";

/// The two sites of a move, and what moves.
pub struct Parties<'a> {
    pub source: &'a Node,
    pub target: &'a Node,
    pub workload: &'a Workload,
    /// Their processes' namespaces, source and target: asking for one takes as long as a container stands still.
    namespaces: [PathBuf; 2],
}

impl<'a> Parties<'a> {
    /// # Errors
    /// When a site is off.
    pub fn new(source: &'a Node, target: &'a Node, workload: &'a Workload) -> Result<Self> {
        let namespace = |node: &Node| {
            let path = format!("/proc/{}/ns/pid", node.site().init()?);
            fs::read_link(&path).with_context(|| format!("read {path}"))
        };
        Ok(Self { source, target, workload, namespaces: [namespace(source)?, namespace(target)?] })
    }

    pub fn node(&self, side: Side) -> &Node {
        match side {
            Side::Source => self.source,
            Side::Target => self.target,
        }
    }

    fn namespace(&self, side: Side) -> &Path {
        match side {
            Side::Source => &self.namespaces[0],
            Side::Target => &self.namespaces[1],
        }
    }
}

/// A fault that can happen at once.
pub struct Armed<'a> {
    harm: Harm,
    parties: &'a Parties<'a>,
    /// A shell in a site that waits for a line: to start one there takes longer than a container stands still.
    shell: Option<Child>,
}

impl<'a> Armed<'a> {
    /// Before the move: what it takes that the fault can happen.
    ///
    /// # Errors
    /// When a site does not do it.
    pub fn new(harm: Harm, parties: &'a Parties<'a>) -> Result<Self> {
        let script = match harm {
            Harm::Kill(side, Program::Engine) => Some((side, "kill -KILL $(cat /run/docker.pid)".to_owned())),
            Harm::FullDisk(side) => Some((side, fill(DISK))),
            Harm::FullMemory(side) => Some((side, fill(MEMORY))),
            Harm::Corrupt => {
                // It is to travel once more, and slowly, or all of it is gone before a bit is flipped.
                parties.target.site().shell("docker rmi -f $(docker images -aq) >/dev/null 2>&1 || true")?;
                parties.source.site().lab().adjust(SITES, &["--rate", "10mbit"])?;
                None
            }
            _ => None,
        };
        let shell = script.map(|(side, script)| waiting(parties.node(side).site(), &script)).transpose()?;
        Ok(Self { harm, parties, shell })
    }

    /// Does it; whether it could be done: a process that is to die may have done its work before.
    ///
    /// # Errors
    /// When it fails.
    pub fn fire(self) -> Result<bool> {
        let parties = self.parties;
        let (source, target) = (parties.source.site(), parties.target.site());
        if let Some(mut shell) = self.shell {
            shell.stdin.take().context("no stdin")?.write_all(b"\n").context("tell the shell")?;
            let status = shell.wait().context("wait for the shell")?;
            ensure!(status.success(), "{:?}: {status}", self.harm);
            return Ok(true);
        }
        match self.harm {
            Harm::Kill(side, Program::Godwit) => parties.node(side).kill()?,
            Harm::Kill(side, program) => return shoot(parties.namespace(side), program),
            Harm::Cut => source.lab().cut(source, target)?,
            Harm::CutOff(Side::Source) => source.lab().cut_off(source)?,
            Harm::CutOff(Side::Target) => target.lab().cut_off(target)?,
            Harm::Slow(rate) => source.lab().adjust(SITES, &["--rate", rate])?,
            Harm::Corrupt => return corrupt(parties.source),
            Harm::Churn => parties.workload.churn(true)?,
            Harm::Traced => source.trace()?,
            Harm::FullDisk(_) | Harm::FullMemory(_) => return Ok(false),
        }
        Ok(true)
    }
}

/// Runs a script in a site once it is given a line.
fn waiting(site: &Site, script: &str) -> Result<Child> {
    let mut command = site.command("sh");
    let child = command.args(["-euc", &format!("read go\n{script}")]).stdin(Stdio::piped()).spawn();
    child.with_context(|| format!("start {command:?}"))
}

/// Nothing more fits into the file system in memory at `at`: what is written meanwhile makes it larger than it was.
fn fill(at: &str) -> String {
    format!(
        "for try in $(seq 50); do
           used=$(df -k --output=used {at} | tail -n 1)
           mount -o remount,size=$((used))k {at} 2>/dev/null && exit 0
         done; exit 1"
    )
}

/// Undoes it.
///
/// # Errors
/// When that fails.
pub fn heal(harm: Harm, parties: &Parties) -> Result<()> {
    let site = |side| parties.node(side).site();
    let lab = parties.source.site().lab();
    match harm {
        Harm::Kill(side, Program::Godwit) => parties.node(side).start(),
        Harm::Kill(side, Program::Engine) => lab.power_on(site(side)),
        Harm::Kill(..) => Ok(()),
        Harm::Cut | Harm::CutOff(_) => lab.heal(),
        Harm::Slow(_) | Harm::Corrupt => lab.adjust(SITES, &["--rate", RATE]),
        Harm::FullDisk(side) => grow(site(side), DISK),
        Harm::FullMemory(side) => grow(site(side), MEMORY),
        Harm::Churn => parties.workload.churn(false),
        Harm::Traced => site(Side::Source).trace_no_more(),
    }
}

fn grow(site: &Site, at: &str) -> Result<()> {
    site.shell(&format!("mount -o remount,size=50% {at}")).map(drop)
}

/// Kills all processes of this program in a site as soon as there is one.
fn shoot(namespace: &Path, program: Program) -> Result<bool> {
    let began = Instant::now();
    while began.elapsed() < HUNT {
        let found = processes(namespace, program)?;
        for pid in &found {
            // One that has just ended by itself is as dead.
            let _ = kill(*pid, Signal::SIGKILL);
        }
        if !found.is_empty() {
            return Ok(true);
        }
        thread::sleep(LOOK);
    }
    Ok(false)
}

fn processes(namespace: &Path, program: Program) -> Result<Vec<Pid>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").context("read /proc")? {
        let entry = entry.context("read /proc")?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let ours = || -> io::Result<bool> {
            let line = fs::read(entry.path().join("cmdline"))?;
            let arguments: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
            Ok(is(program, &arguments) && fs::read_link(entry.path().join("ns/pid"))? == namespace)
        };
        // Most processes that cannot be read have ended.
        if ours().unwrap_or(false) {
            found.push(Pid::from_raw(pid));
        }
    }
    Ok(found)
}

fn is(program: Program, arguments: &[&[u8]]) -> bool {
    let has = |wanted: &str| arguments.contains(&wanted.as_bytes());
    let called = |name: &str| arguments.first().is_some_and(|own| own.ends_with(name.as_bytes()));
    match program {
        Program::Holder => has("hold-dump"),
        Program::Guard => has("guard-pages"),
        Program::Criu => called("criu") && has("swrk"),
        Program::Runtime => called("godwit-runtime") && has("start"),
        Program::Godwit | Program::Engine => false,
    }
}

/// Flips a bit in the middle of what the source serves of the image, as soon as that is there.
fn corrupt(source: &Node) -> Result<bool> {
    let flip = r#"
        file=$(find /var/lib/godwit/handoffs -path '*/image/*' -type f -size +64k | head -n 1)
        [ -n "$file" ]
        middle=$(($(stat -c %s "$file") / 2))
        byte=$(od -An -tu1 -j "$middle" -N1 "$file")
        printf "$(printf '\\%03o' $((byte ^ 1)))" | dd of="$file" bs=1 seek="$middle" conv=notrunc status=none"#;
    Ok(until("an image to corrupt", HUNT, || source.site().shell(flip)).is_ok())
}
