//! The description of a container that has just started, against which a checkpoint is checked.

use std::path::PathBuf;

/// What a fresh start of the container has at this site.
#[derive(Clone, Debug, Default)]
pub struct Fresh {
    /// The bounding set of capabilities.
    pub capabilities: u64,
    /// The user's id.
    pub user: u32,
    /// The primary group and the supplementary ones.
    pub groups: Vec<u32>,
    /// The hard resource limits, by their numbers in getrlimit(2).
    pub limits: Vec<u64>,
    /// The value of `/proc/PID/oom_score_adj`.
    pub oom_score_adj: i32,
    /// Whether `/proc/PID/loginuid` is unset.
    pub lacks_login_id: bool,
    /// The host's `vm.mmap_min_addr`.
    pub lowest_address: u64,
    /// The size of a page in bytes.
    pub page_size: u64,
    /// The mounts. Of several at one mount point the last one counts.
    pub mounts: Vec<FreshMount>,
}

/// A mount of a fresh container.
#[derive(Clone, Debug, Default)]
pub struct FreshMount {
    /// The mount point in the container.
    pub point: Vec<u8>,
    /// The type of the file system, as `mountinfo` names it.
    pub file_system: String,
    /// The part of the file system that is mounted.
    pub root: Vec<u8>,
    /// Those of `MS_RDONLY`, `MS_NOSUID`, `MS_NODEV` and `MS_NOEXEC` that it has.
    pub flags: u32,
    /// The key by which CRIU finds the mount, if that is external.
    pub key: Option<String>,
    /// The place at which this process sees the files of the root or of an external mount.
    pub files: Option<PathBuf>,
}

/// The capabilities that rules ask for, by their numbers in capabilities(7).
#[derive(Clone, Copy, Debug)]
pub(crate) enum Capability {
    SetGid = 6,
    SetUid = 7,
    SetPcap = 8,
    NetAdmin = 12,
    NetRaw = 13,
    IpcLock = 14,
    SysAdmin = 21,
    SysNice = 23,
    SysResource = 24,
    WakeAlarm = 35,
    BlockSuspend = 36,
}

/// The resource limits that rules ask for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    LockedMemory = 8,
    Nice = 13,
    RealTimePriority = 14,
}

impl Fresh {
    pub(crate) const fn has(&self, capability: Capability) -> bool {
        self.capabilities >> capability as u32 & 1 != 0
    }

    pub(crate) fn limit(&self, limit: Limit) -> u64 {
        self.limits.get(limit as usize).copied().unwrap_or(0)
    }
}
