//! Continuously checks that no container runs at two of a lab's sites at once, however briefly.
//!
//! [`Mesh::one_copy`](crate::Mesh::one_copy) checks only the final state, and misses two copies that ran side by side
//! for seconds and may have given their clients different answers. The test workload's clock thread wakes every
//! millisecond wherever a copy runs, and the kernel counts the wake-ups, so the check asks no site, engine or client.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The test workload, as the kernel names its processes.
const PROGRAM: &str = "workload";

/// Between two looks.
const PAUSE: Duration = Duration::from_millis(50);

/// Between two searches for processes, which cost more than a look.
const SEARCH: Duration = Duration::from_secs(1);

/// A look that takes longer proves nothing: a container that moves stands still for some 60 ms, and may have run at its
/// source when that was looked at, and at its target when that was.
const AT_ONCE: Duration = Duration::from_millis(20);

/// So often, at least, have the threads of a copy that runs waited for something since the last look. Those of one that
/// is captured, restored or killed may have, too, but not for two looks on end.
const AWAKE: u64 = 20;

/// Each site's `/proc`, kept open: its path has the pid of the site's init, which another process may get after a power cut.
type Directories = BTreeMap<String, Arc<File>>;
type Sites = Arc<Mutex<Directories>>;

/// A thread that looks until this goes, or until it has seen two copies.
pub struct Watch {
    sites: Sites,
    stop: Arc<AtomicBool>,
    seen: Arc<OnceLock<String>>,
    thread: Option<JoinHandle<()>>,
}

/// What there is to look at.
struct Looks {
    sites: Sites,
    searched: Option<Instant>,
    /// Keeps the paths of the last search valid.
    directories: Directories,
    /// By the container's host name, which is the same everywhere, and by site.
    copies: BTreeMap<(String, String), Running>,
}

/// A container at a site.
#[derive(Default)]
struct Running {
    processes: Vec<PathBuf>,
    /// How often each of their threads had waited for something by the last look.
    waits: BTreeMap<PathBuf, u64>,
    /// For how many looks on end it has run.
    looks: u32,
}

impl Watch {
    /// Begins to look at sites: their names, and where their `/proc` is.
    pub fn over(sites: Vec<(String, PathBuf)>) -> Self {
        let (stop, seen) = (Arc::new(AtomicBool::new(false)), Arc::new(OnceLock::new()));
        let sites: Sites = Arc::new(Mutex::new(sites.into_iter().filter_map(opened).collect()));
        let (stopped, told) = (Arc::clone(&stop), Arc::clone(&seen));
        let mut looks =
            Looks { sites: Arc::clone(&sites), searched: None, directories: BTreeMap::new(), copies: BTreeMap::new() };
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) && told.get().is_none() {
                if let Some(twins) = looks.look() {
                    eprintln!("{twins}");
                    let _ = told.set(twins);
                }
                thread::sleep(PAUSE);
            }
        });
        Self { sites, stop, seen, thread: Some(thread) }
    }

    /// A site was started anew: where its `/proc` is now.
    pub fn is_at(&self, site: &str, processes: PathBuf) {
        self.sites.lock().unwrap_or_else(PoisonError::into_inner).extend(opened((site.to_owned(), processes)));
    }

    /// Which container ran twice, where and when, if one did.
    pub fn twins(&self) -> Option<&str> {
        self.seen.get().map(String::as_str)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Looks {
    /// Looks once. If a container has run at two sites since the last look but one, says so.
    fn look(&mut self) -> Option<String> {
        if self.searched.is_none_or(|searched| searched.elapsed() > SEARCH) {
            self.search();
            self.searched = Some(Instant::now());
        }
        let began = Instant::now();
        self.copies.values_mut().for_each(Running::look);
        if began.elapsed() > AT_ONCE {
            self.copies.values_mut().for_each(|copy| copy.looks = 0);
        }
        // Copies of one container follow each other.
        let running: Vec<&(String, String)> =
            self.copies.iter().filter(|(_, copy)| copy.looks > 1).map(|(at, _)| at).collect();
        let twins = running.windows(2).find(|two| two[0].0 == two[1].0)?;
        let ((container, one), (_, other)) = (twins[0], twins[1]);
        Some(format!("two copies of {container} ran at once, at {one} and at {other}, at {}", time_of_day()))
    }

    fn search(&mut self) {
        self.copies.values_mut().for_each(|copy| copy.processes.clear());
        self.directories.clone_from(&self.sites.lock().unwrap_or_else(PoisonError::into_inner));
        for (site, directory) in &self.directories {
            for process in numbered(&Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string())) {
                // What cannot be read has ended. Not its arguments: a page of its memory may still be on its way.
                let read = |file: &str| fs::read_to_string(process.join(file)).unwrap_or_default();
                if read("comm").trim_end() == PROGRAM {
                    let mut container = read("root/etc/hostname").trim_end().to_owned();
                    // A replica with this directory may run beside its replacement, which has another address.
                    if process.join("root/replaceable").is_dir() {
                        let hosts = read("root/etc/hosts");
                        let own = hosts.lines().find(|line| line.split_whitespace().any(|name| name == container));
                        container = own.map_or(container, str::to_owned);
                    }
                    self.copies.entry((container, site.clone())).or_default().processes.push(process);
                }
            }
        }
        self.copies.retain(|_, copy| !copy.processes.is_empty());
    }
}

impl Running {
    fn look(&mut self) {
        let threads = self.processes.iter().flat_map(|process| numbered(&process.join("task")));
        let waits: BTreeMap<PathBuf, u64> =
            threads.filter_map(|thread| waited(&thread).map(|count| (thread, count))).collect();
        let since = |(thread, count): (&PathBuf, &u64)| Some(count.saturating_sub(*self.waits.get(thread)?));
        let awake: u64 = waits.iter().filter_map(since).sum();
        self.looks = if awake >= AWAKE { self.looks + 1 } else { 0 };
        self.waits = waits;
    }
}

/// Opens a site's `/proc`; none if the site is down.
fn opened((site, processes): (String, PathBuf)) -> Option<(String, Arc<File>)> {
    Some((site, Arc::new(File::open(processes).ok()?)))
}

/// What the kernel shows in this directory by number: processes, or threads.
fn numbered(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let numbers = entries.filter(|entry| entry.file_name().to_str().is_some_and(|name| name.parse::<u32>().is_ok()));
    numbers.map(|entry| entry.path()).collect()
}

/// How often a thread has let go of its processor to wait for something.
fn waited(thread: &Path) -> Option<u64> {
    let status = fs::read_to_string(thread.join("status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse().ok()
}

/// As the sites' logs have it.
fn time_of_day() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = now.as_secs();
    format!("{:02}:{:02}:{:02}.{:03}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60, now.subsec_millis())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::{Child, Command, Stdio};

    use anyhow::{Context, Result, ensure};
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;
    use tempfile::TempDir;

    use super::*;
    use crate::artifacts;
    use crate::wait::{LONG, until};

    /// A workload on this machine, in a directory that shows no other process: to the watch, a copy at a site of its own.
    struct Alone {
        process: Child,
        dir: TempDir,
    }

    impl Alone {
        fn start() -> Result<Self> {
            let dir = tempfile::tempdir().context("a folder")?;
            let (program, file) = (artifacts::godwit()?.with_file_name(PROGRAM), dir.path().join("journal"));
            let mut command = Command::new(&program);
            command.args(["--port", "0", "--file"]).arg(&file);
            let process = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn();
            let process = process.with_context(|| format!("{}: cargo build --workspace", program.display()))?;
            let alone = Self { process, dir };
            let pid = alone.process.id().to_string();
            symlink(Path::new("/proc").join(&pid), alone.dir.path().join(&pid)).context("show the process")?;
            until("the workload to begin", LONG, || {
                ensure!(file.exists(), "it has not written anything");
                Ok(())
            })?;
            Ok(alone)
        }

        fn signal(&self, signal: Signal) -> Result<()> {
            kill(Pid::from_raw(i32::try_from(self.process.id())?), signal).with_context(|| format!("send {signal}"))
        }
    }

    impl Drop for Alone {
        fn drop(&mut self) {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }

    #[test]
    fn two_copies_are_seen_when_they_run_at_once_and_not_when_one_follows_the_other() -> Result<()> {
        let (source, target) = (Alone::start()?, Alone::start()?);
        target.signal(Signal::SIGSTOP)?;
        let site = |name: &str, copy: &Alone| (name.to_owned(), copy.dir.path().to_owned());
        // The path of a site without power comes to lead to another site, as a reused pid does.
        let reused = source.dir.path().join("reused");
        fs::create_dir(&reused)?;
        let watch = Watch::over(vec![site("s1", &source), site("s2", &target), ("s3".to_owned(), reused.clone())]);
        fs::remove_dir(&reused).and_then(|()| symlink(source.dir.path(), &reused))?;
        thread::sleep(SEARCH);
        let quiet = |what: &str| -> Result<()> {
            // Some looks.
            thread::sleep(PAUSE * 8);
            ensure!(watch.twins().is_none(), "{what}: {:?}", watch.twins());
            Ok(())
        };
        quiet("the source runs")?;
        source.signal(Signal::SIGSTOP)?;
        quiet("neither runs")?;
        target.signal(Signal::SIGCONT)?;
        quiet("the target runs")?;

        source.signal(Signal::SIGCONT)?;
        let said = until("two copies to be seen", LONG, || watch.twins().context("none yet"))?;
        ensure!(said.contains("at s1 and at s2"), "{said}");
        Ok(())
    }
}
