//! Samples the site's capacity and usage once a second.
//!
//! If the site's cgroup has limits, they are the site's capacity and the cgroup's usage is the site's. Otherwise the
//! whole machine counts. The engine reports the usage of each container: see
//! [`LifecycleOps::usage`](crate::traits::LifecycleOps::usage).
//!
//! Reclaimable memory (page cache) does not count as used; otherwise every site would be full after a few hours.

pub(crate) mod cdi;
pub(crate) mod cgroup;
pub(crate) mod devices;
pub(crate) mod diag;
pub mod files;
pub mod gpu;
mod host;
pub(crate) mod jetson;
pub mod machine;
pub mod oom;
pub mod platform;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use godwit_protocol::capacity::Share;
use godwit_protocol::{Bytes, MilliCpu};
use nix::time::ClockId;
use parking_lot::Mutex;
pub use platform::{platform, restore_host};
use serde::{Deserialize, Serialize};
pub use tokio::sync::watch;

/// How often the site's load is sampled: often enough to see an overload within the second, seldom enough to cost nothing.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// The memory that the daemon's buffers leave free: enough for a restore, and for what parallel pre-copies take between two checks.
const SPARE_MEMORY: Bytes = Bytes(128 << 20);

/// What the site has and uses; `reserved` is zero, reservations are the site's own knowledge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteLoad {
    /// Processors; use is the mean over the last interval, without godwit's own.
    pub cpu: Share<MilliCpu>,
    /// Memory without page cache.
    pub memory: Share<Bytes>,
    /// GPUs; one counts as used while a process computes on it.
    pub gpu: Share<u16>,
    /// The GPUs' busy time and memory.
    #[serde(default)]
    pub gpu_use: godwit_protocol::policy::room::GpuUse,
}

/// What is measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    /// The root of this process's cgroup namespace where it is limited, else the machine. Not the process's own cgroup:
    /// that of a service holds godwit alone, while its containers live beside it.
    #[default]
    Auto,
    /// The machine.
    Host,
    /// These cgroup directories: one of cgroup v2, or several of v1 (`memory`, `cpu`, `cpuacct`).
    Cgroup(Vec<PathBuf>),
}

/// Why the site's load is unknown.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel's own figures cannot be read.
    #[error("read {what}")]
    Procfs {
        /// The file.
        what: &'static str,
        /// The cause.
        source: procfs::ProcError,
    },
    /// A file of a cgroup cannot be read.
    #[error("read {}", path.display())]
    Cgroup {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// A file of a cgroup says something else than expected.
    #[error("{} holds `{said}`, which is not a number", path.display())]
    Figure {
        /// The file.
        path: PathBuf,
        /// Its content, or the part of it.
        said: String,
    },
    /// The configured cgroup is none, or lacks a controller.
    #[error("no configured cgroup has {0}")]
    Missing(&'static str),
    /// The sampling thread is gone.
    #[error("sample the site's load")]
    Thread(#[source] tokio::task::JoinError),
}

/// Processor time used so far, and memory; what the differences are made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reading {
    cpu_total: MilliCpu,
    cpu_time: Duration,
    memory_total: Bytes,
    memory_used: Bytes,
}

/// All memory of the machine, or of the cgroup that the site is confined to. Without bound if it cannot be read.
pub(crate) fn site_memory() -> Bytes {
    site_reading().map_or(Bytes(u64::MAX), |reading| reading.memory_total)
}

/// As [`site_memory`], for the CPUs. With cgroup v1 the kernel refuses a container a higher limit.
pub(crate) fn site_cpu() -> MilliCpu {
    site_reading().map_or(MilliCpu(u32::MAX), |reading| reading.cpu_total)
}

fn site_reading() -> Option<Reading> {
    let host = host::read().ok();
    let confined = host.zip(cgroup::Cgroup::of_namespace().ok().flatten()).and_then(|(host, it)| it.read(&host).ok());
    confined.or(host)
}

/// Whether the machine, and the cgroup that the site is confined to, have [`SPARE_MEMORY`] left. True if that cannot be read.
pub(crate) fn has_spare_memory() -> bool {
    let Ok(host) = host::read() else { return true };
    let free = |reading: Reading| reading.memory_total.minus(reading.memory_used);
    let confined = cgroup::Cgroup::of_namespace().ok().flatten();
    let within = confined.and_then(|it| it.read(&host).ok().map(free));
    within.into_iter().chain([free(host)]).all(|free| free >= SPARE_MEMORY)
}

/// Measures the site's load; each sample is about the time since the one before.
#[derive(Debug)]
pub struct Sampler {
    cgroup: Option<cgroup::Cgroup>,
    /// Whether this process is part of what is measured.
    is_within: bool,
    before: Spent,
}

/// Processor time used until some moment.
#[derive(Clone, Copy, Debug)]
struct Spent {
    at: Instant,
    all: Duration,
    /// By this process.
    own: Duration,
}

impl Spent {
    /// What all but this process have used since. It takes most of a core while a container moves, and a site that sheds
    /// containers for that only has more to do.
    fn since(&self, before: &Self) -> MilliCpu {
        let (all, own) = (self.all.saturating_sub(before.all), self.own.saturating_sub(before.own));
        milli_cpu(all.saturating_sub(own), self.at.duration_since(before.at))
    }
}

impl Sampler {
    /// Finds out what to measure and takes the first reading.
    ///
    /// # Errors
    /// [`Error`] if there are no figures to be had.
    pub fn new(scope: &Scope) -> Result<Self, Error> {
        let cgroup = match scope {
            Scope::Host => None,
            Scope::Auto => cgroup::Cgroup::of_namespace()?.filter(cgroup::Cgroup::is_limited),
            Scope::Cgroup(dirs) => Some(cgroup::Cgroup::at(dirs)?),
        };
        let is_within = !matches!(scope, Scope::Cgroup(_));
        let before = Spent { at: Instant::now(), all: Duration::ZERO, own: Duration::ZERO };
        let mut sampler = Self { cgroup, is_within, before };
        sampler.before = sampler.spent(&sampler.read()?);
        Ok(sampler)
    }

    /// The load since the last sample.
    ///
    /// # Errors
    /// [`Error`] if a figure cannot be read.
    pub fn sample(&mut self) -> Result<SiteLoad, Error> {
        let reading = self.read()?;
        let now = self.spent(&reading);
        let used = now.since(&std::mem::replace(&mut self.before, now));
        let (gpu, gpu_use) = gpu::sums(devices::sample().devices.iter().map(|one| &one.device));
        Ok(SiteLoad {
            cpu: Share { total: reading.cpu_total, used, reserved: MilliCpu(0) },
            memory: Share { total: reading.memory_total, used: reading.memory_used, reserved: Bytes(0) },
            gpu,
            gpu_use,
        })
    }

    fn read(&self) -> Result<Reading, Error> {
        let host = host::read()?;
        match &self.cgroup {
            None => Ok(host),
            Some(cgroup) => cgroup.read(&host),
        }
    }

    fn spent(&self, reading: &Reading) -> Spent {
        // CRIU and other helpers take little beside this process.
        let own = ClockId::CLOCK_PROCESS_CPUTIME_ID.now().ok().filter(|_| self.is_within);
        Spent { at: Instant::now(), all: reading.cpu_time, own: own.map_or(Duration::ZERO, Duration::from) }
    }
}

/// Processor time per time, in thousandths of a core; zero for no time.
pub(crate) fn milli_cpu(busy: Duration, passed: Duration) -> MilliCpu {
    let share = (busy.as_nanos() * 1000).checked_div(passed.as_nanos()).unwrap_or(0);
    MilliCpu(u32::try_from(share).unwrap_or(u32::MAX))
}

/// Samples every [`INTERVAL`] until the last receiver is dropped. A sample that fails is logged, and the last one stands.
///
/// # Errors
/// As [`Sampler::new`] and the first [`Sampler::sample`].
pub async fn watch(scope: Scope) -> Result<watch::Receiver<SiteLoad>, Error> {
    let sampler = on_thread(move || {
        let mut sampler = Sampler::new(&scope)?;
        std::thread::sleep(Duration::from_millis(50)); // so that the first sample is about something
        let load = sampler.sample()?;
        Ok((sampler, load))
    });
    let (sampler, first) = sampler.await?;
    let (sender, receiver) = watch::channel(first);
    let sampler = std::sync::Arc::new(Mutex::new(sampler));
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + INTERVAL, INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = sender.closed() => return,
            }
            let sampler = sampler.clone();
            match on_thread(move || sampler.lock().sample()).await {
                Ok(load) => drop(sender.send(load)),
                Err(error) => {
                    tracing::warn!(error = &error as &dyn std::error::Error, "monitor.sample")
                }
            }
        }
    });
    Ok(receiver)
}

/// A GPU driver may take its time to answer: never on the threads that serve the network.
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(Error::Thread)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_use_is_time_per_time() {
        let ms = Duration::from_millis;
        assert_eq!(milli_cpu(ms(500), ms(1000)), MilliCpu(500));
        assert_eq!(milli_cpu(ms(3000), ms(1000)), MilliCpu(3000));
        assert_eq!(milli_cpu(ms(1), ms(0)), MilliCpu(0));
        assert_eq!(milli_cpu(Duration::MAX, Duration::from_nanos(1)), MilliCpu(u32::MAX));
    }

    #[test]
    fn what_godwit_takes_itself_is_no_use_of_the_site() {
        let (begin, ms) = (Instant::now(), Duration::from_millis);
        let spent = |at, all, own| Spent { at: begin + ms(at), all: ms(all), own: ms(own) };
        let before = spent(0, 90_000, 5_000);
        // The two are measured by different clocks.
        for (all, own, others) in [(92_300, 5_000, 2_300), (92_300, 5_700, 1_600), (90_000, 5_010, 0)] {
            assert_eq!(spent(1_000, all, own).since(&before), MilliCpu(others));
        }
    }

    #[tokio::test]
    async fn this_machine_can_be_watched() {
        let load = *watch(Scope::Host).await.unwrap().borrow();
        assert!(load.cpu.total >= MilliCpu(1000), "{load:?}");
        assert!(load.memory.used > Bytes(0) && load.memory.used < load.memory.total, "{load:?}");
    }

    #[test]
    fn busy_programs_show_as_processor_use() {
        let mut sampler = Sampler::new(&Scope::Host).unwrap();
        let mut busy = std::process::Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        std::thread::sleep(Duration::from_millis(300));
        let load = sampler.sample();
        busy.kill().unwrap();
        busy.wait().unwrap();
        // One busy core; how much of it the program got, on a machine shared with other tests, is not ours to say.
        assert!(load.unwrap().cpu.used > MilliCpu(50));
    }
}
