//! Finds the processes that were started in a container from outside. They do not descend from its first process, so no dump has them.
//!
//! Those of the site and of the engine, which are health checks, probes and `godwit exec`, are ended before the freeze. Any other
//! is an obstacle. All calls block.

use std::collections::BTreeSet;
use std::fs;

use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::inventory::Obstacle;
use godwit_oci::external::ContainerView;
use procfs::process::{Process, Stat};

use super::process::Init;
use crate::{ErrorKind, exec};

type Query = dyn Fn() -> Option<Vec<i32>> + Send;

/// Tells the foreign processes of one container apart.
#[derive(Default)]
pub(crate) struct ForeignProcesses {
    engine_checks: Option<Box<Query>>,
}

impl ForeignProcesses {
    /// `query` lists the pids of the engine's running checks.
    pub(crate) fn with_checks(query: impl Fn() -> Option<Vec<i32>> + Send + 'static) -> Self {
        Self { engine_checks: Some(Box::new(query)) }
    }

    /// Names a process that neither the site nor the engine has started.
    pub fn obstacle(&self, init: Init) -> Result<Option<Obstacle>, ErrorKind> {
        // The engine forgets a check as soon as that has exited.
        let runs = |leader: &Stat| Process::new(leader.pid).is_ok_and(|process| process.is_alive());
        let other = leaders(init)?.into_iter().find(|leader| !self.is_managed(leader) && runs(leader));
        let object = "was started in the container from outside, as by `docker exec`, and would be lost";
        Ok(other.map(|leader| Obstacle::of(leader.pid.unsigned_abs(), object, "end it first").passing()))
    }

    /// Kills what the site and the engine have started.
    pub fn end_sessions(&self, init: Init) -> Result<(), ErrorKind> {
        leaders(init)?.iter().filter(|leader| self.is_managed(leader)).for_each(|leader| exec::end_session(leader.pid));
        Ok(())
    }

    fn is_managed(&self, leader: &Stat) -> bool {
        stat(leader.ppid).is_some_and(|runc| runc.ppid.unsigned_abs() == std::process::id())
            || self.engine_checks.as_ref().and_then(|query| query()).is_some_and(|pids| pids.contains(&leader.pid))
    }
}

/// The foreign processes whose parent is outside the container. One that runc is still setting up has run nothing, and does not count.
fn leaders(init: Init) -> Result<Vec<Stat>, ErrorKind> {
    let namespace = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let members = ContainerView::by(init.pid.cast_signed()).map_err(|_| ErrorKind::NotRunning)?.inside();
    let family: BTreeSet<i32> = Tree::of(init.pid)?.pids().map(u32::cast_signed).collect();
    // Godwit's own helpers join the container's cgroups, but not its namespace.
    let own = namespace(init.pid.cast_signed()).ok_or(ErrorKind::NotRunning)?;
    let is_inside = |pid: i32| members.contains(&pid) && namespace(pid).is_some_and(|its| its == own);
    let foreign = members.difference(&family).copied().filter(|pid| is_inside(*pid)).filter_map(stat);
    Ok(foreign.filter(|one| !is_inside(one.ppid) && !one.comm.starts_with("runc:[")).collect())
}

fn stat(pid: i32) -> Option<Stat> {
    Process::new(pid).ok()?.stat().ok()
}
