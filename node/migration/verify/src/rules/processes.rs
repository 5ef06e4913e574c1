//! The rules for the inventory, the process tree and its namespaces.

use std::collections::BTreeSet;

use crate::checkpoint::Checkpoint;
use crate::refusal::{Refusal, Rule};
use crate::schema::{Ids, Inventory};

const PROCESSES_MAX: usize = 4096;

/// `CRTOOLS_IMAGES_V1_1`. Under the older version CRIU would frame every image differently.
const VERSION: u32 = 2;

/// `NETWORK_LOCK_SKIP`. The inventory overrides the request, and any other method runs a firewall program as root.
const NO_NETWORK_LOCK: u32 = 2;

/// The states of a process in `criu/include/pid.h`.
const ALIVE: u32 = 1;
const DEAD: u32 = 2;
const STOPPED: u32 = 3;

pub(super) fn check_inventory(inventory: &mut Inventory) -> Result<(), Refusal> {
    let is_current = inventory.version == VERSION && inventory.fdinfo_per_id() && inventory.ns_per_id();
    Rule::Inventory.require(is_current, "its images have another version")?;
    let has_plugins = inventory.plugins.as_ref().is_some_and(|plugins| !plugins.names.is_empty());
    Rule::Inventory.require(!has_plugins, "it needs a plugin, as for the state of a GPU")?;
    *inventory = Inventory {
        version: VERSION,
        fdinfo_per_id: Some(true),
        ns_per_id: Some(true),
        root_ids: inventory.root_ids.take(),
        dump_uptime: inventory.dump_uptime,
        network_lock_method: Some(NO_NETWORK_LOCK),
        // Without this list CRIU would load all plugins.
        plugins: Some(Box::default()),
        ..Inventory::default()
    };
    Ok(())
}

pub(super) fn check_tree(checkpoint: &mut Checkpoint) -> Result<(), Refusal> {
    // CRIU leaves the id of a zombie's one thread uninitialised.
    for process in checkpoint.processes.values_mut().flatten().filter(|process| process.threads.len() == 1) {
        process.threads = vec![process.pid];
    }
    let (rule, processes) = (Rule::Processes, checkpoint.processes());
    rule.require((1..=PROCESSES_MAX).contains(&processes.len()), "it has no process, or more than 4096")?;
    let (mut parents, mut threads) = (BTreeSet::new(), BTreeSet::new());
    for (index, process) in processes.iter().enumerate() {
        let has_parent =
            if index == 0 { (process.pid, process.ppid) == (1, 0) } else { parents.contains(&process.ppid) };
        rule.require(has_parent, "a process does not descend from the container's first")?;
        let is_listed_once = process.threads.iter().all(|thread| *thread > 0 && threads.insert(u64::from(*thread)));
        rule.require(is_listed_once && process.threads.first() == Some(&process.pid), "a thread is listed wrongly")?;

        let (pid, core_of) = (u64::from(process.pid), |thread: &u32| checkpoint.cores.get(&(*thread).into()));
        let state = core_of(&process.pid).and_then(|core| Some(core.task.as_ref()?.state));
        let is_whole = match state {
            Some(DEAD) => {
                index > 0
                    && process.threads.len() == 1
                    && core_of(&process.pid).is_some_and(|core| core.thread.is_none())
            }
            Some(ALIVE | STOPPED) => {
                parents.insert(process.pid);
                let has_state = |thread| {
                    core_of(thread).is_some_and(|core| {
                        core.thread.is_some()
                            && core.x86.is_some() != core.arm.is_some()
                            && core.task.is_some() == (*thread == process.pid)
                    })
                };
                process.threads.iter().all(has_state)
                    && checkpoint.ids.contains_key(&pid)
                    && checkpoint.memories.contains_key(&pid)
                    && checkpoint.directories.contains_key(&pid)
            }
            _ => false,
        };
        rule.require(is_whole, "a process lacks one of its images")?;
    }
    rule.require(checkpoint.cores.keys().eq(&threads), "it has a thread outside of its processes")
}

/// Returns the ids of the container's namespaces.
///
/// The inventory has the ids of the namespaces in which CRIU runs. For each other id CRIU creates a namespace, and fills it from
/// images, with the host's `ip` and `iptables` for a network.
pub(super) fn check_namespaces(checkpoint: &Checkpoint) -> Result<Ids, Refusal> {
    let rule = Rule::Namespaces;
    let (own, first) = (checkpoint.inventory.root_ids.as_deref(), checkpoint.ids.get(&1));
    let (own, first) = own.zip(first).ok_or_else(|| rule.broken("it names no namespaces"))?;
    let inherited = |ids: &Ids| [ids.net_ns, ids.uts_ns, ids.user_ns];
    rule.require(inherited(first) == inherited(own), "it brings a network, UTS or user namespace")?;
    let is_new = |its: Option<u32>, own| its.is_some() && its != own;
    rule.require(
        is_new(first.pid_ns, own.pid_ns) && is_new(first.mnt_ns, own.mnt_ns),
        "it is in the host's namespaces",
    )?;
    let all = |ids: &Ids| (inherited(ids), [ids.pid_ns, ids.mnt_ns, ids.ipc_ns, ids.cgroup_ns, ids.time_ns]);
    let is_one_set = checkpoint.ids.values().all(|ids| all(ids) == all(first));
    rule.require(is_one_set, "a process has a namespace of its own").map(|()| first.clone())
}
