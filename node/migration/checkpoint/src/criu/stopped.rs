//! Reads from a dump which processes a signal had stopped. `/proc` cannot tell while CRIU traces them.

use std::fs;
use std::path::Path;

use super::protobuf::{MAGIC, held, number, record};
use super::tree::inner_pid;

/// Fields of `core.proto`.
const TASK_CORE: usize = 3;
const TASK_STATE: usize = 1;

/// `COMPEL_TASK_STOPPED` of CRIU's `task-state.h`.
const STOPPED: usize = 3;

/// Whether the frozen process with this id on the host was stopped before the dump. False if its image cannot be read.
pub(super) fn was_stopped(images: &Path, pid: u32) -> bool {
    let core = inner_pid(pid).ok().and_then(|pid| fs::read(images.join(format!("core-{pid}.img"))).ok());
    core.and_then(|core| number(&held(record(&core, MAGIC)?, TASK_CORE)?, TASK_STATE)) == Some(STOPPED)
}
