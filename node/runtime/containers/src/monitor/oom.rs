//! Reads the OOM killer's reports from the kernel's log.
//!
//! An engine only says that memory ran out, and under cgroup v1 not even that if it was the whole machine's. The log names the
//! victim's cgroup and the one that was full, under both versions, and outlasts them.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// A kill explains an exit for this long: a program may shut down in order after it has lost a child.
const RECENT: Duration = Duration::from_secs(60);

/// The kernel reports at most two kills a second, so this covers [`RECENT`].
const KILLS_MAX: usize = 256;

/// The most records that one refresh reads, so that a flood of messages does not hold up its caller.
const RECORDS_MAX: usize = 4096;

/// The memory that has run out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shortage {
    /// The container's limit.
    Limit,
    /// The machine's memory, or that of a cgroup around all containers.
    Site,
}

/// The kills since the log was opened.
#[derive(Default)]
pub struct OomLog {
    /// None where the log cannot be read, as in most containers.
    kmsg: Option<File>,
    kills: VecDeque<OomKill>,
}

struct OomKill {
    read: Instant,
    victim_cgroup: String,
    /// None if the machine was full.
    full_cgroup: Option<String>,
}

impl OomLog {
    pub fn open() -> Self {
        let kmsg = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open("/dev/kmsg");
        let kmsg = kmsg.and_then(|mut kmsg| kmsg.seek(SeekFrom::End(0)).map(|_| kmsg));
        Self { kmsg: kmsg.ok(), kills: VecDeque::new() }
    }

    /// Reads the new records. Never blocks.
    pub fn refresh(&mut self) {
        let mut record = [0; 8192];
        for _ in 0..RECORDS_MAX {
            match self.kmsg.as_mut().map(|kmsg| kmsg.read(&mut record)) {
                Some(Ok(length @ 1..)) => self.add(&String::from_utf8_lossy(&record[..length])),
                // Unread records were overwritten. The next read gives the oldest that is left.
                Some(Err(error)) if error.kind() == ErrorKind::BrokenPipe => {}
                _ => return,
            }
        }
    }

    fn add(&mut self, record: &str) {
        let Some(report) = record.split_once(';').and_then(|(_, text)| text.strip_prefix("oom-kill:")) else { return };
        // The rest has the victim's name, which it chooses itself.
        let Some((fields, _)) = report.split_once(",task=") else { return };
        let field = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name)).map(str::to_owned);
        let Some(victim_cgroup) = field("task_memcg=") else { return };
        self.kills.truncate(KILLS_MAX - 1);
        self.kills.push_front(OomKill { read: Instant::now(), victim_cgroup, full_cgroup: field("oom_memcg=") });
    }

    /// The shortage behind the last recent kill after `since`, in the cgroup whose path contains `name`.
    pub fn shortage(&self, name: &str, since: Option<Instant>) -> Option<Shortage> {
        let mut recent = self.kills.iter().filter(|kill| Some(kill.read) > since && kill.read.elapsed() < RECENT);
        let kill = recent.find(|kill| kill.victim_cgroup.contains(name))?;
        // A Pod's cgroup has the same limit as its container's, and is full first.
        let is_pod =
            |full: &str| full.contains("kubepods") && Path::new(&kill.victim_cgroup).parent() == Some(Path::new(full));
        let is_own = kill.full_cgroup.as_deref().is_some_and(|full| full.contains(name) || is_pod(full));
        Some(if is_own { Shortage::Limit } else { Shortage::Site })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_is_blamed_on_the_cgroup_that_was_full() {
        let (limit, site) = (Some(Shortage::Limit), Some(Shortage::Site));
        for (fields, expected) in [
            ("oom_memcg=/docker/ab12,task_memcg=/docker/ab12,task=a", limit),
            ("oom_memcg=/system.slice/docker-ab12.scope,task_memcg=/system.slice/docker-ab12.scope/init,task=a", limit),
            ("oom_memcg=/kubepods/pod7,task_memcg=/kubepods/pod7/ab12,task=a", limit),
            ("oom_memcg=/kubepods,task_memcg=/kubepods/pod7/ab12,task=a", site),
            ("oom_memcg=/docker,task_memcg=/docker/ab12,task=a", site),
            ("global_oom,task_memcg=/docker/ab12,task=,oom_memcg=ab12", site),
            ("global_oom,task_memcg=/docker/cd34,task=ab12", None),
        ] {
            let mut log = OomLog::default();
            log.add(&format!("6,9,51,-;oom-kill:constraint=X,cpuset=ab12,mems_allowed=0,{fields},pid=7,uid=0\n"));
            assert_eq!(log.shortage("ab12", None), expected, "{fields}");
            assert_eq!(log.shortage("ab12", Some(Instant::now())), None, "it explains no later run's exit");
        }
    }
}
