//! Carries the scheduling settings of a thread that CRIU leaves out: I/O priority, timer slack and CPU affinity.

use std::fs;
use std::io;

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::{Pid, SysconfVar, sysconf};
use procfs::process::Process;
use serde::{Deserialize, Serialize};

/// I/O priority constants of `linux/ioprio.h`.
const IOPRIO_WHO_PROCESS: libc::c_int = 1;
const IOPRIO_CLASS_SHIFT: u32 = 13;
const IOPRIO_CLASS_RT: libc::c_long = 1;

const DEFAULT_SLACK_NS: u64 = 50_000;

/// A thread's scheduling settings. Each is `None` if it has the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Scheduling {
    io_priority: Option<libc::c_long>,
    timer_slack_ns: Option<u64>,
    cpus: Option<Vec<usize>>,
}

impl Scheduling {
    pub fn of(thread: u32) -> Self {
        // SAFETY: `ioprio_get` takes no pointers.
        let priority = unsafe { libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, thread) };
        let slack = fs::read_to_string(slack_file(thread)).ok().and_then(|slack| slack.trim().parse().ok());
        let online = sysconf(SysconfVar::_NPROCESSORS_ONLN).ok().flatten().and_then(|n| usize::try_from(n).ok());
        let cpus = sched_getaffinity(Pid::from_raw(thread.cast_signed()))
            .map(|set| (0..CpuSet::count()).filter(|cpu| set.is_set(*cpu) == Ok(true)).collect::<Vec<_>>());
        Self {
            io_priority: (priority >> IOPRIO_CLASS_SHIFT > 0).then_some(priority),
            // A real-time thread reports a timer slack of 0.
            timer_slack_ns: slack.filter(|slack| ![0, DEFAULT_SLACK_NS].contains(slack)),
            cpus: cpus.ok().filter(|cpus| Some(cpus.len()) < online),
        }
    }

    pub fn repair(&self, thread: u32) -> io::Result<()> {
        // Never set the real-time I/O class: it needs a capability, and the source's claim is untrusted.
        if let Some(priority) =
            self.io_priority.filter(|priority| priority >> IOPRIO_CLASS_SHIFT & 7 != IOPRIO_CLASS_RT)
        {
            // SAFETY: `ioprio_set` takes no pointers.
            Errno::result(unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, thread, priority) })?;
        }
        if let Some(slack) = self.timer_slack_ns {
            fs::write(slack_file(thread), slack.to_string())?;
        }
        if let Some(cpus) = &self.cpus {
            let mut set = CpuSet::new();
            cpus.iter().try_for_each(|cpu| set.set(*cpu))?;
            match sched_setaffinity(Pid::from_raw(thread.cast_signed()), &set) {
                // `EINVAL` means that this host has none of these CPUs; the thread keeps its affinity.
                Ok(()) | Err(Errno::EINVAL) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }
}

/// All scheduling settings of a thread, for the inventory.
pub(super) fn describe(thread: u32) -> Option<Vec<(String, String)>> {
    let stat = Process::new(thread.cast_signed()).and_then(|task| task.task_from_tid(task.pid)?.stat()).ok()?;
    let Scheduling { io_priority, timer_slack_ns, cpus } = Scheduling::of(thread);
    let settings = [
        ("Nice", Some(stat.nice.to_string())),
        ("Policy", stat.policy.map(|policy| policy.to_string())),
        ("RealTimePriority", stat.rt_priority.map(|priority| priority.to_string())),
        ("IoPriority", io_priority.map(|priority| priority.to_string())),
        ("TimerSlack", timer_slack_ns.map(|slack| slack.to_string())),
        ("Cpus", cpus.map(|cpus| cpus.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))),
    ];
    Some(settings.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect())
}

fn slack_file(thread: u32) -> String {
    format!("/proc/{thread}/timerslack_ns")
}
