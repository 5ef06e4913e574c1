//! Gives a process that `runc exec` starts the clocks of its restored container.
//!
//! CRIU restores a container into a time namespace that runc does not know of, so this process enters it before executing runc.
//! The namespace shifts process start times, so runc would conclude that the init process's pid has been reused. runc therefore
//! gets a copy of its state with the start time as seen from inside.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use godwit_os::file::WriteOptions;
use nix::sched::{CloneFlags, setns};
use procfs::process::Process;
use serde_json::Value;

const STATE: &str = "state.json";
const START: &str = "init_process_start";

/// Enters the container's time namespace, if it has one, and returns a `--root` for runc that holds the adjusted copy of `state.json`.
pub(crate) fn enter(root: &Path, id: &Path, mut state: Value) -> Option<PathBuf> {
    let pid = i32::try_from(state["init_process_pid"].as_i64()?).ok()?;
    let (init, namespace) = (Process::new(pid).ok()?, format!("/proc/{pid}/ns/time"));
    if fs::read_link(&namespace).ok()? == fs::read_link("/proc/self/ns/time").ok()?
        || state[START] != init.stat().ok()?.starttime
    {
        return None;
    }
    let (inside, own) = (root.join(id).join("time"), File::open("/proc/self/ns/time").ok()?);
    setns(File::open(namespace).ok()?, CloneFlags::empty()).ok()?;
    let mut copy = || {
        state[START] = init.stat().ok()?.starttime.into();
        let directory = inside.join(id);
        fs::create_dir_all(&directory).ok()?;
        godwit_os::file::write(&directory.join(STATE), state.to_string(), WriteOptions::ATOMIC.concurrent()).ok()
    };
    if copy().is_none() {
        // Run the command with the host's clocks rather than fail it.
        setns(own, CloneFlags::empty()).ok()?;
        return None;
    }
    Some(inside)
}
