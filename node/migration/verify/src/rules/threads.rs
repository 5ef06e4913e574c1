//! The rules for what a thread may do: its credentials, seccomp filters, priority and limits.

use crate::checkpoint::Checkpoint;
use crate::fresh::{Capability, Fresh, Limit};
use crate::refusal::{Refusal, Rule};
use crate::schema::{Credentials, Filter, Signals, Task, Thread};

/// `SCHED_OTHER`, `SCHED_BATCH` and `SCHED_IDLE`; `SCHED_FIFO` and `SCHED_RR`; and the flag `SCHED_RESET_ON_FORK`.
const ORDINARY_POLICIES: [u32; 3] = [0, 3, 5];
const REAL_TIME_POLICIES: [u32; 2] = [1, 2];
const RESET_ON_FORK: u32 = 0x4000_0000;

/// `CLOCK_REALTIME_ALARM` and `CLOCK_BOOTTIME_ALARM`, which wake a suspended host.
const ALARM_CLOCKS: [u32; 2] = [8, 9];

/// `SECBIT_KEEP_CAPS`, the only securebit that needs no capability.
const KEEP_CAPS: u32 = 1 << 4;

const SECCOMP_FILTER: u32 = 2;

/// `SECCOMP_FILTER_FLAG_TSYNC`, `_LOG`, `_SPEC_ALLOW` and `_TSYNC_ESRCH`.
const FILTER_FLAGS: u32 = 0b1_0111;

/// The bytes of a `siginfo_t`, and of a thread's name with its NUL.
const SIGNAL_BYTES: usize = 128;
const NAME_BYTES: usize = 16;

/// The number of signals that can have a handler, and of resource limits.
const ACTIONS: usize = 62;
const LIMITS: usize = 16;

/// `NGROUPS_MAX`.
pub(super) const GROUPS_MAX: usize = 65_536;

pub(super) fn check(checkpoint: &mut Checkpoint, fresh: &Fresh) -> Result<(), Refusal> {
    let filters = checkpoint.filters.get(&0).map_or(&[][..], |image| &image.filters);
    check_filters(filters)?;
    for core in checkpoint.cores.values_mut() {
        core.task.iter_mut().try_for_each(|task| check_task(task, fresh))?;
        core.thread.iter_mut().try_for_each(|thread| check_thread(thread, filters.len(), fresh))?;
    }
    Ok(())
}

fn check_filters(filters: &[Filter]) -> Result<(), Refusal> {
    let previous = |filter: &Filter| filter.previous.map(|index| index as usize);
    // The kernel bounds a chain by 32,768 instructions, and counts five at least for each filter.
    Rule::Seccomp.require(filters.len() <= 8192, "it has too many filters")?;
    filters.iter().try_for_each(|filter| {
        let is_program = filter.program.len().is_multiple_of(8) && (8..=4096 * 8).contains(&filter.program.len());
        let mut chain =
            std::iter::successors(Some(filter), |filter| filters.get(previous(filter)?)).take(filters.len());
        let ends = chain.any(|filter| filter.previous.is_none());
        Rule::Seccomp.require(is_program && ends && filter.flags() & !FILTER_FLAGS == 0, "a filter is malformed")
    })
}

fn check_task(task: &mut Task, fresh: &Fresh) -> Result<(), Refusal> {
    // These would override the fields to which the target adds its own filter.
    let has_old_filter = task.old_seccomp_mode.is_some() || task.old_seccomp_filter.is_some();
    Rule::Seccomp.require(!has_old_filter, "a process names its filter by a legacy field")?;
    let limits = task.limits.as_mut().map_or(&mut [][..], |all| &mut all.limits);
    let has_lengths =
        task.comm.len() < NAME_BYTES && [0, ACTIONS].contains(&task.actions.len()) && limits.len() <= LIMITS;
    Rule::Format
        .require(has_lengths && are_whole(task.pending.as_deref()), "a list of a process has a wrong length")?;
    task.timers.iter().flat_map(|timers| &timers.posix).try_for_each(|timer| check_clock(timer.clock, fresh))?;
    if !fresh.has(Capability::SysResource) {
        for (limit, most) in limits.iter_mut().zip(&fresh.limits) {
            (limit.soft, limit.hard) = (limit.soft.min(*most), limit.hard.min(*most));
        }
        task.oom_score_adj = task.oom_score_adj.map(|score| score.max(fresh.oom_score_adj));
    }
    // A process may set its login id only while it has none.
    (task.cg_set, task.loginuid) = (None, task.loginuid.filter(|_| fresh.lacks_login_id));
    Ok(())
}

pub(super) fn check_clock(clock: u32, fresh: &Fresh) -> Result<(), Refusal> {
    let is_allowed = !ALARM_CLOCKS.contains(&clock) || fresh.has(Capability::WakeAlarm);
    Rule::Scheduling.require(is_allowed, "a timer would wake the host")
}

fn are_whole(pending: Option<&Signals>) -> bool {
    pending.iter().flat_map(|all| &all.signals).all(|signal| signal.info.len() == SIGNAL_BYTES)
}

fn check_thread(thread: &mut Thread, filters: usize, fresh: &Fresh) -> Result<(), Refusal> {
    let has_lengths = thread.comm().len() < NAME_BYTES && are_whole(thread.pending.as_deref());
    Rule::Format.require(has_lengths, "a list of a thread has a wrong length")?;
    let has_filter = match thread.seccomp_mode() {
        SECCOMP_FILTER => (thread.seccomp_filter() as usize) < filters,
        mode => mode < SECCOMP_FILTER,
    };
    Rule::Seccomp.require(has_filter, "a thread has an unknown mode or filter")?;
    check_priority(thread, fresh)?;
    thread.cg_set = None;
    let credentials = thread.credentials.as_mut().ok_or_else(|| Rule::Credentials.broken("a thread has none"))?;
    (credentials.lsm_profile, credentials.lsm_sockcreate, credentials.apparmor_data) = (None, None, None);
    check_credentials(credentials, fresh)
}

fn check_priority(thread: &Thread, fresh: &Fresh) -> Result<(), Refusal> {
    let (policy, may_raise) = (thread.policy() & !RESET_ON_FORK, fresh.has(Capability::SysNice));
    let may_be_real_time = may_raise || (1..=fresh.limit(Limit::RealTimePriority)).contains(&thread.priority().into());
    let has_policy = ORDINARY_POLICIES.contains(&policy) || REAL_TIME_POLICIES.contains(&policy) && may_be_real_time;
    // The limit counts down from a nice value of 20.
    let has_nice =
        thread.nice() >= 0 || may_raise || 20 + u64::from(thread.nice().unsigned_abs()) <= fresh.limit(Limit::Nice);
    Rule::Scheduling.require(has_policy && has_nice, "a thread has a priority that needs SYS_NICE")
}

fn check_credentials(its: &Credentials, fresh: &Fresh) -> Result<(), Refusal> {
    let rule = Rule::Credentials;
    let is_within = |set: &Vec<u32>| match set[..] {
        [low, high] => (u64::from(high) << 32 | u64::from(low)) & !fresh.capabilities == 0,
        _ => false,
    };
    let sets = [&its.inheritable, &its.permitted, &its.effective, &its.bounding];
    let are_within = sets.into_iter().all(is_within) && (its.ambient.is_empty() || is_within(&its.ambient));
    rule.require(are_within, "a thread has a capability that the container lacks")?;
    rule.require(its.securebits & !KEEP_CAPS == 0 || fresh.has(Capability::SetPcap), "a thread has securebits")?;
    let has_user = [its.uid, its.euid, its.suid, its.fsuid] == [fresh.user; 4];
    rule.require(has_user || fresh.has(Capability::SetUid), "a thread has another user, without SETUID")?;
    let has_groups =
        [its.gid, its.egid, its.sgid, its.fsgid].iter().chain(&its.groups).all(|id| fresh.groups.contains(id));
    let are_allowed = its.groups.len() <= GROUPS_MAX && (has_groups || fresh.has(Capability::SetGid));
    rule.require(are_allowed, "a thread has another group, without SETGID")
}
