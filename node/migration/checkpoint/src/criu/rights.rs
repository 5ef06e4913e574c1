//! A container's privileges on this host, which tasks restored from another site must not exceed.

use std::fs;
use std::io;

use super::{Error, Tree};
use crate::dirty::target::status_line;

/// The upper bound on the privileges of a process and its descendants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rights {
    /// Bit mask of the capabilities that the process has or can gain.
    pub capabilities: u64,
    /// Whether `no_new_privs` is set, so that `execve` grants no privileges.
    pub no_new_privs: bool,
    /// Whether seccomp restricts the process's system calls.
    pub filtered: bool,
}

impl Rights {
    pub const ALL: Self = Self { capabilities: u64::MAX, no_new_privs: false, filtered: false };

    /// Reads a container's privileges from its placeholder process, `holder`.
    pub fn given(holder: u32) -> Result<Self, Error> {
        let rights = fs::read(format!("/proc/{holder}/status")).and_then(|status| Self::read(&status));
        rights.map_err(Error::system("read the privileges of the container's holder process"))
    }

    /// Fails if `/proc` shows that any restored thread exceeds these privileges.
    pub fn check(&self, tasks: &Tree) -> Result<(), Error> {
        let threads = |pid| fs::read_dir(format!("/proc/{pid}/task"));
        let check = |status: &[u8]| {
            let has_ended = status_line(status, "State:").is_some_and(|state| state.starts_with('Z'));
            Ok::<_, io::Error>(if has_ended { None } else { Self::read(status)?.beyond(self) })
        };
        for pid in tasks.pids() {
            for thread in threads(pid).map_err(Error::system("list the restored threads"))? {
                let more = thread.and_then(|thread| check(&fs::read(thread.path().join("status"))?));
                if let Some(more) = more.map_err(Error::system("read a restored thread's privileges"))? {
                    return Err(Error::Exceeds { more });
                }
            }
        }
        Ok(())
    }

    fn beyond(&self, limit: &Self) -> Option<&'static str> {
        let excesses = [
            ("capabilities", self.capabilities & !limit.capabilities != 0),
            ("system calls", limit.filtered && !self.filtered),
            ("privileges", limit.no_new_privs && !self.no_new_privs),
        ];
        excesses.into_iter().find_map(|(more, exceeds)| exceeds.then_some(more))
    }

    /// Parses the privileges in the text of `/proc/PID/status`.
    fn read(status: &[u8]) -> io::Result<Self> {
        let line = |name: &str| status_line(status, name);
        let set = |name: &str| u64::from_str_radix(&line(name)?, 16).ok();
        let sets = ["CapInh:", "CapPrm:", "CapEff:", "CapBnd:", "CapAmb:"];
        let capabilities = sets.into_iter().try_fold(0, |all, name| Some(all | set(name)?));
        Ok(Self {
            capabilities: capabilities.ok_or(io::ErrorKind::InvalidData)?,
            no_new_privs: line("NoNewPrivs:").is_some_and(|set| set == "1"),
            filtered: line("Seccomp:").is_some_and(|mode| mode != "0"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_that_cannot_be_read_are_not_taken_for_none() {
        let status = "CapInh:\t0000000000000000\nCapPrm:\t0000000000000001\nCapEff:\t0000000000000000\n\
            CapBnd:\t00000000a80425fb\nCapAmb:\t0000000000000000\nNoNewPrivs:\t1\nSeccomp:\t2\nSeccomp_filters:\t1\n";
        let rights = Rights { capabilities: 0xa804_25fb, no_new_privs: true, filtered: true };
        assert_eq!(Rights::read(status.as_bytes()).unwrap(), rights);
        assert!(Rights::read(status.replace("CapBnd", "CapNew").as_bytes()).is_err());
    }
}
