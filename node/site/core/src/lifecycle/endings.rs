//! Finds the cause of each exit of a local container, for the site's report, its log and its metrics.
//!
//! Invariant: an exit is judged once, and before the restart policy acts on it: a start erases the engine's evidence.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use godwit_api::view::{EndCause, Health};
use godwit_config::storage::layout::ENDINGS;
use godwit_config::storage::markers::Markers;
use godwit_containers::containers::job::StopCause;
use godwit_containers::monitor::oom::OomLog;
use godwit_containers::traits::{ExitDetails, ExitOrigin, LifecycleOps, StateOps};
use godwit_containers::{Error, ErrorKind, State};
use godwit_options::clock::now;
use godwit_protocol::{Bytes, ContainerId, Epoch, Time};
use tracing::warn;

use super::ending_book::EndingBook;
use super::{Lifecycle, LifecycleHost};
use crate::activity::{Activity, Request};
use crate::context::SiteContext;
use crate::lifecycle::jobs::is_job;
use crate::loop_core::LoopCore;
use crate::metrics::CRASH_LOOP;
use crate::states::ending::Ending;

/// The endings of this site's containers, and the evidence for the next ones.
pub struct Endings {
    book: EndingBook,
    kernel: OomLog,
    runs: BTreeMap<ContainerId, Run>,
    /// The containers that have not run since the site's reboot.
    rebooted: BTreeSet<ContainerId>,
    /// The services that have not been seen running since the engine was last absent. It may have stopped them.
    unseen: BTreeSet<ContainerId>,
}

#[derive(Default)]
struct Run {
    /// Observations from before this time are of an earlier run.
    began: Option<Instant>,
    /// Kills from before this time were in an earlier run.
    previous_ended: Option<Instant>,
    unhealthy_since: Option<Time>,
}

impl Endings {
    pub(super) fn open(context: &SiteContext) -> Self {
        let (state, has_rebooted) = (context.ledger.borrow().clone(), context.has_rebooted());
        let rebooted = state.containers().filter(|(_, known)| has_rebooted && known.owner == context.me);
        Self {
            book: EndingBook::open(Markers(context.config.data_dir.join(ENDINGS))),
            kernel: OomLog::open(),
            runs: BTreeMap::new(),
            unseen: BTreeSet::new(),
            rebooted: rebooted.map(|(id, _)| *id).collect(),
        }
    }

    /// The exit codes of the containers that have ended by themselves, and have not run since.
    pub(super) fn finished(&self, core: &LoopCore) -> BTreeMap<ContainerId, i64> {
        let owned = core.ledger.state().containers_of(&core.context.me);
        owned.filter_map(|(id, known)| Some((*id, self.book.own_exit(id, known.epoch)?))).collect()
    }

    /// Clears a container's failures after an update or a restart.
    pub fn reset(&mut self, container: ContainerId) {
        self.kernel.refresh();
        self.book.clear(container);
        let now = Some(Instant::now());
        self.runs.insert(container, Run { began: now, previous_ended: now, ..Run::default() });
    }

    /// Whether the engine was asked before the container's present run began.
    pub(super) fn is_outdated(&self, container: &ContainerId, asked: Instant) -> bool {
        self.runs.get(container).is_some_and(|run| Some(asked) < run.began)
    }

    pub(super) fn runs(&mut self, container: ContainerId) {
        self.rebooted.remove(&container);
        self.book.started(container, now());
    }

    pub(super) fn fails_its_check(&mut self, core: &LoopCore, container: ContainerId) {
        self.runs.entry(container).or_default().unhealthy_since = Some(now());
        if !core.has(&container, Activity::Update) {
            count(core, container, &Ending::new(Epoch(0), EndCause::Unhealthy, None));
        }
    }

    /// Judges an exit, unless that was done or must wait.
    pub(super) fn exited(&mut self, core: &LoopCore, container: ContainerId, code: i64, details: &ExitDetails) {
        let (context, known) = (&core.context, self.book.cause(&container));
        let ordered = match context.disk.has_stopped(&container) {
            true => Some(EndCause::DiskFull),
            false => context.stopped().has(&container).then_some(EndCause::Stopped),
        };
        let is_judged = known.is_some() && (ordered.is_none() || ordered == known);
        // A handoff stops a stateless container, and never for lack of memory.
        let may_be_moving = !core.allows(&container, Request::Access) && !details.was_oom_killed;
        if is_judged || may_be_moving || !core.allows(&container, Request::RecordExit) {
            return;
        }
        self.kernel.refresh();
        let since = self.runs.entry(container).or_default().previous_ended.replace(Instant::now());
        let shortage = details.cgroup_name.as_ref().and_then(|name| self.kernel.shortage(name, since));
        let is_interrupted = self.unseen.remove(&container) && !details.was_oom_killed
            || details.origin == ExitOrigin::LostInMove
            || self.rebooted.contains(&container) && (code != 0 || !is_job(core.ledger.state(), &container))
            || context.ended().has(&container);
        let last_run = context.runtime.job_logs().get(container).and_then(|mut log| log.runs.pop());
        let has_timed_out = last_run.is_some_and(|run| run.stopped_for == Some(StopCause::TimeLimit));
        let cause =
            ordered.or(has_timed_out.then_some(EndCause::Crashed)).or(is_interrupted.then_some(EndCause::Interrupted));
        let cause = cause.or_else(|| super::pod::ends_with_its_pod(core, container).then_some(EndCause::Stopped));
        let cause = cause.unwrap_or(cause_of(code, details.was_oom_killed || shortage.is_some()));
        let has_lost_supervisor = details.has_lost_supervisor;
        let ending = self.note(
            core,
            container,
            Ending { shortage, has_lost_supervisor, has_timed_out, ..Ending::new(Epoch(0), cause, Some(code)) },
        );
        if let Some(ending) = ending.filter(|_| details.origin != ExitOrigin::Elsewhere) {
            count(core, container, &ending);
        }
    }

    /// The cause with which a job's run has ended; none while that cannot be judged.
    pub fn end_of_run(
        &mut self,
        core: &LoopCore,
        container: ContainerId,
        code: i64,
        details: &ExitDetails,
    ) -> Option<EndCause> {
        // A run that began and ended while the daemon was down has left the ending of the run before.
        if self.book.code(&container) != Some(code) {
            self.book.started(container, now());
        }
        self.exited(core, container, code, details);
        self.book.cause(&container)
    }

    /// Replaces the ending of a job that is no longer stopped.
    pub fn awaits_its_time(&mut self, core: &LoopCore, container: ContainerId) {
        self.note(core, container, Ending::new(Epoch(0), EndCause::Completed, self.book.code(&container)));
    }

    /// Completes an ending from the ledger, and stores it.
    fn note(&mut self, core: &LoopCore, container: ContainerId, ending: Ending) -> Option<Ending> {
        let state = core.ledger.state();
        let known = state.container(&container).filter(|known| known.owner == core.context.me)?;
        let ending = Ending { epoch: known.epoch, limit: known.register.profile.memory, ..ending };
        self.book.ended(container, ending, state.revision(&container), now());
        Some(ending)
    }
}

/// The cause of an exit that nobody has ordered. Code 137 alone is any SIGKILL.
const fn cause_of(code: i64, was_oom_killed: bool) -> EndCause {
    match (code, was_oom_killed) {
        (0, _) => EndCause::Completed,
        (_, true) => EndCause::OutOfMemory,
        (_, false) => EndCause::Crashed,
    }
}

fn count(core: &LoopCore, container: ContainerId, ending: &Ending) {
    core.context.metrics.count_ending(ending.cause);
    // The other causes are logged where they arise.
    if matches!(ending.cause, EndCause::Crashed | EndCause::OutOfMemory | EndCause::Unhealthy) {
        warn!(%container, name = %core.history.container(&container), "a container {}", ending.event());
    }
}

impl LifecycleHost {
    /// Brings the endings in line with the ledger, and sets the gauge of failing containers.
    pub(super) fn follow_endings(&mut self, core: &LoopCore) {
        let (state, endings) = (core.ledger.state(), &mut self.endings);
        endings.kernel.refresh();
        endings.runs.retain(|id, _| core.owns(id));
        endings.rebooted.retain(|id| core.owns(id));
        if core.load.engine_absent {
            let owned = state.containers_of(&core.context.me).map(|(id, _)| *id);
            endings.unseen.extend(owned.filter(|id| !is_job(state, id) && endings.book.cause(id).is_none()));
        } else {
            endings.unseen.retain(|id| core.owns(id) && !core.load.containers.contains_key(id));
        }
        if core.site.is_awake() {
            let owned =
                |id: &ContainerId| Some((state.container(id).filter(|_| core.owns(id))?.epoch, state.revision(id)));
            endings.book.follow(now(), owned);
        }
        let reported = self.reported_endings(core);
        let failing = reported.iter().filter(|(id, ending)| ending.is_problem(self.endings.book.cause(id).is_some()));
        let kinds = failing.map(|(_, ending)| if ending.is_loop { CRASH_LOOP } else { ending.cause.name() });
        core.context.metrics.set_failing(&kinds.collect::<Vec<_>>());
    }

    pub(super) fn reported_endings(&self, core: &LoopCore) -> BTreeMap<ContainerId, Ending> {
        let Self { endings, supervisor, .. } = self;
        let mut reported = endings.book.report(now(), |id, code| supervisor.restarts_after(id, code));
        for (id, run) in &endings.runs {
            if supervisor.status(id).0 == Some(Health::Unhealthy)
                && endings.book.cause(id).is_none()
                && reported.get(id).is_none_or(|ending| !ending.is_loop)
                && let Some(known) = core.ledger.state().container(id)
            {
                let ending = Ending::new(known.epoch, EndCause::Unhealthy, None);
                reported.insert(*id, Ending { at: run.unhealthy_since, ..ending });
            }
        }
        reported.retain(|id, _| !core.has(id, Activity::Update));
        reported
    }
}

impl Lifecycle {
    /// Records the result of a start. A run may be too short for any inspection to see it.
    pub(super) fn note_start(&self, container: ContainerId, started: &Result<(), Error>) {
        let began = Instant::now();
        match started.as_ref().map_err(|error| &error.cause) {
            Ok(()) => self.event_loop.tell(move |host, _| {
                host.endings.runs.entry(container).or_default().began = Some(began);
                host.endings.runs(container);
                host.supervisor.reset_health(&container);
            }),
            Err(cause) if cause.is_unclear() || matches!(cause, ErrorKind::StillRunning | ErrorKind::NoLease) => {}
            Err(_) => self.event_loop.tell(move |host, core| {
                host.endings.note(core, container, Ending::new(Epoch(0), EndCause::StartFailed, None));
                core.context.metrics.count_ending(EndCause::StartFailed);
            }),
        }
    }

    /// Explains the exit of a container with this memory limit, in words that follow its name; none unless it has exited.
    pub async fn why_ended(&self, container: ContainerId, limit: Bytes) -> Option<String> {
        let State::Ended { code } = self.context.runtime.state(container).await.ok()? else { return None };
        let details = self.context.runtime.exit_details(container).await.unwrap_or_default();
        let ending = Ending::new(Epoch(0), cause_of(code, details.was_oom_killed), Some(code));
        Some(Ending { limit, ..ending }.event())
    }
}
