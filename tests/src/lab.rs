//! Creates a lab for a test, and tears it down however the test ends.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::Serialize;

use crate::artifacts::{self, run};
use crate::unforeseen;
use crate::watch::Watch;

/// What runs containers at all sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Engine {
    /// Its daemon.
    Docker,
    /// Without a daemon.
    Runc,
    /// The kubelet of a cluster.
    #[value(skip)]
    Kubernetes,
}

/// A running lab. Taken down when the last handle goes, or with the process.
///
/// That last drop panics if a dump or a restore has failed which the test has not [caused](Lab::injects_faults).
#[derive(Clone)]
pub struct Lab(Arc<Inner>);

struct Inner {
    name: String,
    logs: PathBuf,
    keeper: Child,
    /// Whether each site has an ext4 of its own.
    has_disks: bool,
    /// Of all its sites, once they are up.
    watch: OnceLock<Watch>,
    /// The failed dumps and restores up to the first injected fault.
    before_faults: OnceLock<Vec<String>>,
    /// The failed dumps and restores that the test has asked for.
    expected: Mutex<Vec<String>>,
}

/// With a limit of its own a site measures itself; without one, the whole machine and all that runs on it.
const OWN: [&str; 4] = ["--cpus", "2", "--memory", "4g"];

const TRACE: &str = "pid=$(pgrep -x workload)
    setsid strace -f -p $pid -o /dev/null </dev/null >/dev/null 2>&1 & echo $! >/run/strace.pid
    for try in $(seq 200); do grep -q '^TracerPid:.[1-9]' /proc/$pid/status && exit 0; sleep 0.05; done; exit 1";

/// One site of a lab.
#[derive(Clone)]
pub struct Site {
    lab: Lab,
    /// `s1`, `s2` and so on.
    pub name: String,
}

/// The command itself.
#[must_use]
pub fn program() -> PathBuf {
    artifacts::root().join("deploy/lab/lab")
}

/// The options of `lab up` for a radio link between any two sites: 20 Mbit/s, a round trip of 60 ms, and 2 % loss each way.
pub const LOSSY_LINK: [&str; 6] = ["--rate", "20mbit", "--delay", "15ms", "--loss", "1"];

/// The options of `lab up` with which a [power cut](Lab::power_off) loses the writes that were not synced.
pub const OWN_DISKS: [&str; 2] = ["--disk", "8G"];

impl Lab {
    /// Brings up `sites` sites with the built `godwit` in them; `options` as `lab up` takes them.
    ///
    /// # Errors
    /// When the lab does not come up.
    pub fn up(sites: usize, options: &[&str]) -> Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        // A letter and at most eight more: the process, and which lab of the process.
        let name = format!("e{:x}x{}", std::process::id() & 0xff_ffff, NEXT.fetch_add(1, Ordering::Relaxed) % 10);
        let logs = artifacts::scratch(&name)?;
        eprintln!("lab {name}; logs in {}", logs.display());
        let keeper = keep(&name, &logs)?;
        let lab = Self(Arc::new(Inner {
            name,
            logs,
            keeper,
            has_disks: options.contains(&"--disk"),
            watch: OnceLock::new(),
            before_faults: OnceLock::new(),
            expected: Mutex::default(),
        }));
        lab.run(Path::new("up"), |up| {
            up.arg(sites.to_string()).arg("--bin").arg(artifacts::godwit()?).args(OWN).args(options);
            Ok(())
        })?;
        let watched = (1..=sites).map(|number| lab.site(number)).map(|site| Ok((site.name.clone(), site.processes()?)));
        let _ = lab.0.watch.set(Watch::over(watched.collect::<Result<_>>()?));
        Ok(lab)
    }

    /// Its name among the machine's labs.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// A site, by its number from 1.
    #[must_use]
    pub fn site(&self, number: usize) -> Site {
        Site { lab: self.clone(), name: format!("s{number}") }
    }

    /// Where this lab's logs go.
    #[must_use]
    pub fn logs(&self) -> &Path {
        &self.0.logs
    }

    /// Which container ran at two sites at once, if one ever did: where, and when.
    #[must_use]
    pub fn twins(&self) -> Option<&str> {
        self.0.watch.get().and_then(Watch::twins)
    }

    /// Lets dumps and restores fail from now on. The harness's own cuts, kills and losses of power call this.
    pub fn injects_faults(&self) {
        self.0.failures();
    }

    /// Excuses only the dumps and restores that have failed with these words so far.
    ///
    /// # Errors
    /// When there is none.
    pub fn expect_failure(&self, words: &str) -> Result<()> {
        let mut found = unforeseen::in_logs(&self.0.logs);
        found.retain(|line| line.contains(words));
        anyhow::ensure!(!found.is_empty(), "no dump or restore has failed with `{words}`");
        self.0.expected.lock().unwrap_or_else(PoisonError::into_inner).extend(found);
        Ok(())
    }

    /// The lab's command for this lab.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = Command::new(program());
        command.env("GODWIT_LAB_NAME", &self.0.name);
        command
    }

    /// Changes what `lab up` set: `options` as it takes them.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn adjust(&self, sites: usize, options: &[&str]) -> Result<()> {
        run(self.command().arg("up").arg(sites.to_string()).args(options)).map(drop)
    }

    /// Installs Debian packages in all running sites.
    ///
    /// # Errors
    /// When they cannot be had.
    pub fn add(&self, packages: &[&str]) -> Result<()> {
        run(self.command().arg("add").args(packages)).map(drop)
    }

    /// Stops all traffic between two sites.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn cut(&self, a: &Site, b: &Site) -> Result<()> {
        self.injects_faults();
        run(self.command().args(["cut", &a.name, &b.name])).map(drop)
    }

    /// Stops all traffic between a site and all others.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn cut_off(&self, site: &Site) -> Result<()> {
        self.injects_faults();
        run(self.command().args(["cut", &site.name])).map(drop)
    }

    /// Cuts a site's power: all that runs there is gone, and what it had in memory. Its disk stays. With [`OWN_DISKS`] that
    /// loses its unsynced writes; otherwise the machine's page cache keeps them.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn power_off(&self, site: &Site) -> Result<()> {
        self.injects_faults();
        run(self.command().args([if self.0.has_disks { "power-cut" } else { "kill" }, &site.name])).map(drop)
    }

    /// Starts what is off in a site: all of it, or its engine.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn power_on(&self, site: &Site) -> Result<()> {
        run(self.command().args(["start", &site.name]))?;
        if let Some(watch) = self.0.watch.get() {
            watch.is_at(&site.name, site.processes()?);
        }
        Ok(())
    }

    /// Undoes all cuts.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn heal(&self) -> Result<()> {
        run(self.command().arg("heal")).map(drop)
    }

    /// A command on the network between the sites, where clients are.
    #[must_use]
    pub fn backbone(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = self.command();
        command.arg("backbone").arg(program);
        command
    }

    fn run(&self, what: &Path, fill: impl FnOnce(&mut Command) -> Result<()>) -> Result<()> {
        let mut command = self.command();
        command.arg(what);
        fill(&mut command)?;
        run(&mut command).with_context(|| format!("lab {}", self.0.name)).map(drop)
    }
}

/// A process in a session of its own that takes the lab down when its standard input ends: when we let go of it, or die
/// of anything, be it Ctrl-C, a time limit or SIGKILL.
fn keep(name: &str, logs: &Path) -> Result<Child> {
    let log = std::fs::File::create(logs.join("down.log")).context("create down.log")?;
    Command::new("setsid")
        .args(["sh", "-c", "cat >/dev/null; exec \"$0\" down"])
        .arg(program())
        .env("GODWIT_LAB_NAME", name)
        .stdin(Stdio::piped())
        .stdout(log.try_clone().context("down.log")?)
        .stderr(log)
        .spawn()
        .context("start the lab's keeper")
}

impl Inner {
    fn failures(&self) -> &[String] {
        self.before_faults.get_or_init(|| unforeseen::in_logs(&self.logs))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let mut failures = self.failures().to_vec();
        failures.retain(|line| !self.expected.get_mut().is_ok_and(|expected| expected.contains(line)));
        // Before its sites go.
        drop(self.watch.take());
        drop(self.keeper.stdin.take());
        if !self.keeper.wait().is_ok_and(|status| status.success()) {
            eprintln!("the lab did not go down cleanly: see {}", self.logs.join("down.log").display());
        }
        assert!(
            failures.is_empty() || std::thread::panicking(),
            "`godwit check` has not foreseen:\n{}",
            failures.join("\n")
        );
    }
}

impl Site {
    /// The lab it is part of.
    #[must_use]
    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    /// A command in the site.
    #[must_use]
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = self.lab.command();
        command.args(["exec", &self.name]).arg(program);
        command
    }

    /// Runs a shell script in the site.
    ///
    /// # Errors
    /// When it fails.
    pub fn shell(&self, script: &str) -> Result<String> {
        run(self.command("sh").args(["-euc", script])).with_context(|| format!("in site {}", self.name))
    }

    /// Syncs its disk. Docker syncs no image, so a [power cut](Lab::power_off) would damage one that the test has just loaded.
    ///
    /// # Errors
    /// When the site is off.
    pub fn sync(&self) -> Result<()> {
        self.shell("sync --file-system /var/lib/docker").map(drop)
    }

    /// Has strace hold the only workload. A process has one tracer: while that is strace, it cannot be CRIU.
    ///
    /// # Errors
    /// When it does not.
    pub fn trace(&self) -> Result<()> {
        self.lab.injects_faults();
        self.shell(TRACE).map(drop)
    }

    /// Ends [`Site::trace`].
    ///
    /// # Errors
    /// When strace has ended already.
    pub fn trace_no_more(&self) -> Result<()> {
        self.shell("kill $(cat /run/strace.pid); rm /run/strace.pid").map(drop)
    }

    /// Its first process, as this machine counts it.
    ///
    /// # Errors
    /// When the site is off.
    pub fn init(&self) -> Result<u32> {
        let said = run(self.lab.command().args(["pid", &self.name]))?;
        said.trim().parse().with_context(|| format!("lab pid says {said}"))
    }

    /// Where its `/proc` is on this machine, until it is started anew.
    fn processes(&self) -> Result<PathBuf> {
        Ok(format!("/proc/{}/root/proc", self.init()?).into())
    }

    /// Makes userfaultfd(2) fail in the programs that the site starts from now on.
    ///
    /// # Errors
    /// When the site is off.
    pub fn refuse_userfaultfd(&self) -> Result<()> {
        run(self.lab.command().args(["no-userfaultfd", &self.name])).map(drop)
    }

    /// Gives it another address in `10.99.0.0/24`, at once and for its later starts.
    ///
    /// # Errors
    /// When another site has that address.
    pub fn change_address(&self, address: &str) -> Result<()> {
        run(self.lab.command().args(["address", &self.name, address])).map(drop)
    }

    /// Shifts the wall clock of `godwit` in this site from the true time. A daemon that was started before the site's first
    /// shift, which may be 0, keeps the true time until it is restarted.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn shift_clock(&self, seconds: i64) -> Result<()> {
        run(self.lab.command().args(["clock", &self.name, &seconds.to_string()])).map(drop)
    }

    /// Replaces its `/etc/godwit` and `/var/lib/godwit` by a copy of another site's. Neither daemon may be running.
    ///
    /// # Errors
    /// When either site is off.
    pub fn clone_disk_of(&self, original: &Self) -> Result<()> {
        run(self.lab.command().args(["clone", &original.name, &self.name])).map(drop)
    }

    /// Its address on the network between the sites, before any [`Site::change_address`].
    #[must_use]
    pub fn address(&self) -> String {
        format!("10.99.0.{}", &self.name[1..])
    }

    /// Copies a file into the site, where it outlasts a power cut.
    ///
    /// # Errors
    /// When it cannot be read here or written there.
    pub fn put(&self, content: &[u8], path: &str) -> Result<()> {
        use std::io::Write;
        let mut command = self.command("sh");
        command.args(["-euc", "mkdir -p \"$(dirname \"$0\")\"; cat >\"$0\"", path]).stdin(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("start {command:?}"))?;
        let written = child.stdin.take().context("no stdin")?.write_all(content);
        let status = child.wait().context("wait")?;
        written.with_context(|| format!("write {path} in site {}", self.name))?;
        anyhow::ensure!(status.success(), "write {path} in site {}: {status}", self.name);
        if self.lab.0.has_disks { self.sync() } else { Ok(()) }
    }
}
