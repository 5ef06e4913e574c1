//! Applies a site's ceilings for resource limits: to the options of a new container, and to restored processes.

use std::io;

use godwit_options::Ulimit;
use procfs::process::Process;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setpriority_process};

use super::SiteLimits;

/// `SCHED_OTHER`, `SCHED_BATCH` and `SCHED_IDLE`.
const ORDINARY_POLICIES: [u32; 3] = [0, 3, 5];

/// The limits on resources that a container shares with its host. The others bound only the process itself.
fn resource(name: &str) -> Option<Resource> {
    Some(match name {
        "core" => Resource::Core,
        "memlock" => Resource::Memlock,
        "msgqueue" => Resource::Msgqueue,
        "nice" => Resource::Nice,
        "nofile" => Resource::Nofile,
        "nproc" => Resource::Nproc,
        "rtprio" => Resource::Rtprio,
        "sigpending" => Resource::Sigpending,
        _ => return None,
    })
}

/// Whether the setting `ulimit_ceilings` may name this limit.
pub fn has_ceiling(name: &str) -> bool {
    resource(name).is_some() && !["nice", "rtprio"].contains(&name)
}

fn lowered(limit: Rlimit, most: u64) -> [u64; 2] {
    [limit.current, limit.maximum].map(|value| value.unwrap_or(u64::MAX).min(most))
}

impl SiteLimits {
    fn ceilings(&self) -> impl Iterator<Item = (&String, Resource, u64)> {
        self.ulimits.iter().filter_map(|(name, most)| Some((name, resource(name)?, *most)))
    }

    /// A value for each limit that has a ceiling. It is this process's own, if that is lower: a ceiling never raises a limit.
    pub fn default_ulimits(&self) -> impl Iterator<Item = (&String, Ulimit)> {
        self.ceilings().map(|(name, resource, most)| {
            let [soft, hard] = lowered(getrlimit(resource), most).map(u64::cast_signed);
            (name, Ulimit { soft, hard })
        })
    }

    /// Lowers the limits and priorities that a checkpoint has given to a process that has not run yet.
    pub fn confine(&self, process: u32) -> io::Result<()> {
        let pid = Pid::from_raw(process.cast_signed()).ok_or(io::ErrorKind::InvalidInput)?;
        let process = Process::new(process.cast_signed()).map_err(io::Error::other)?;
        // A zombie never runs again, and has the limits of CRIU.
        if process.stat().map_err(io::Error::other)?.state == 'Z' {
            return Ok(());
        }
        let present = process.limits().map_err(io::Error::other)?;
        for (_, resource, most) in self.ceilings() {
            let limit = limit_in(&present, resource);
            if limit.maximum.is_none_or(|hard| hard > most) {
                let [current, maximum] = lowered(limit, most).map(Some);
                prlimit(Some(pid), resource, Rlimit { current, maximum })?;
            }
        }
        for thread in process.tasks().map_err(io::Error::other)?.filter(|_| self.is_unprioritised) {
            let stat = thread.and_then(|thread| thread.stat()).map_err(io::Error::other)?;
            if stat.policy.is_some_and(|policy| !ORDINARY_POLICIES.contains(&policy)) {
                return Err(io::Error::other("it has a real-time thread, and `guest_privileges` lacks `realtime`"));
            }
            if stat.nice < 0 {
                setpriority_process(Pid::from_raw(stat.pid), 0)?;
            }
        }
        Ok(())
    }
}

fn limit_in(limits: &procfs::process::Limits, resource: Resource) -> Rlimit {
    let limit = match resource {
        Resource::Core => limits.max_core_file_size,
        Resource::Memlock => limits.max_locked_memory,
        Resource::Msgqueue => limits.max_msgqueue_size,
        Resource::Nice => limits.max_nice_priority,
        Resource::Nofile => limits.max_open_files,
        Resource::Nproc => limits.max_processes,
        Resource::Rtprio => limits.max_realtime_priority,
        Resource::Sigpending => limits.max_pending_signals,
        _ => return Rlimit { current: None, maximum: None },
    };
    let [current, maximum] = [limit.soft_limit, limit.hard_limit].map(|value| match value {
        procfs::process::LimitValue::Value(value) => Some(value),
        procfs::process::LimitValue::Unlimited => None,
    });
    Rlimit { current, maximum }
}
