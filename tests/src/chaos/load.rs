//! The load that competes with the sites for the processors.

use std::num::NonZero;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, Scope};

use anyhow::{Context, Result};

use super::SITES;
use crate::Lab;

/// The CPU hierarchy of cgroup v1 and of v2, each with its weight file and the weight of one thread.
const WEIGHTS: [(&str, &str, usize); 2] =
    [("/sys/fs/cgroup/cpu", "cpu.shares", 1024), ("/sys/fs/cgroup", "cpu.weight", 100)];

/// Starts one busy thread for each processor, and gives each site the weight of one such thread.
///
/// By default the whole lab has that weight, which is two thirds of a core on a machine with two. Heartbeats and
/// checkpoints can use all of that, and then no time for recovery holds.
pub fn start<'scope>(scope: &'scope Scope<'scope, '_>, lab: &Lab, stop: &'scope AtomicBool) -> Result<()> {
    for (hierarchy, file, weight) in WEIGHTS {
        let path = format!("{hierarchy}/godwit-{}/{file}", lab.name());
        if Path::new(&path).exists() {
            std::fs::write(&path, (SITES * weight).to_string()).with_context(|| format!("write {path}"))?;
        }
    }
    for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
        scope.spawn(|| while !stop.load(Relaxed) {});
    }
    Ok(())
}
