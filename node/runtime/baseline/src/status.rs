//! Reads single lines of a thread's `/proc/TID/status`. Parsing the whole file would double the cost of a fault.

use std::fs::File;
use std::io::Read;

use libc::c_int;
use nix::errno::Errno;

use crate::tracee::{Tracee, bit};

pub(crate) struct Status(String);

impl Status {
    pub fn of(thread: Tracee) -> nix::Result<Self> {
        let mut bytes = Vec::with_capacity(4096);
        let read = File::open(format!("/proc/{}/status", thread.0)).and_then(|mut file| file.read_to_end(&mut bytes));
        read.map(|_| Self(String::from_utf8_lossy(&bytes).into_owned())).map_err(|_| Errno::ESRCH)
    }

    pub fn line(&self, key: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':')).unwrap_or_default().trim()
    }

    /// The last id on a line. In `NSpid` and `NStgid` that is the one inside the container.
    pub fn id(&self, key: &str) -> i32 {
        self.line(key).rsplit('\t').next().and_then(|id| id.parse().ok()).unwrap_or(0)
    }

    /// Whether the mask on a line, such as `SigCgt`, has a signal.
    pub fn lists(&self, key: &str, signal: c_int) -> bool {
        u64::from_str_radix(self.line(key), 16).is_ok_and(|mask| mask & bit(signal) != 0)
    }

    /// Whether the process neither catches nor ignores a signal.
    pub fn has_default_action(&self, signal: c_int) -> bool {
        !self.lists("SigCgt", signal) && !self.lists("SigIgn", signal)
    }

    pub fn has_exited(&self) -> bool {
        self.line("State").starts_with(['Z', 'X'])
    }
}

/// Whether a thread is a zombie, or is gone.
pub(crate) fn has_exited(thread: Tracee) -> bool {
    Status::of(thread).map_or(true, |status| status.has_exited())
}
