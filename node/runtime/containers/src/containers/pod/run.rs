//! The progress of each container of a Pod, and the rules for their order.
//!
//! Invariant: knows nothing of disks, engines or clocks.

use godwit_options::Role;
use godwit_protocol::Time;
use serde::{Deserialize, Serialize};

/// The progress of one container of a Pod. It is stored, and travels, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodRun {
    pub stage: RunStage,
    /// The starts after its first, at all sites.
    pub restarts: u32,
    /// The time of its last start, which identifies that run.
    pub started: Option<Time>,
    /// Whether this run's `postStart` hook has ended.
    pub is_hooked: bool,
    /// Whether this run has passed its startup probe.
    pub is_up: bool,
    pub is_ready: bool,
    pub stop: Option<RunStop>,
    /// Its last exit.
    pub exit: Option<RunExit>,
    /// The short runs and failed starts in a row, and the end of their back-off.
    pub short_runs: u32,
    pub due: Time,
    /// Whether its Pod is being deleted.
    pub is_terminated: bool,
    /// The last failure of a start, probe or hook. It may quote the container's output, so it is never logged.
    pub warning: Option<RunWarning>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunStage {
    /// It has not run since the Pod's cold start.
    #[default]
    Waiting,
    Running,
    /// It has exited, and will be restarted.
    BackOff,
    /// It has exited, and will not.
    Done,
}

/// A graceful stop that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunStop {
    pub next: StopStep,
    /// The end of the grace period.
    pub by: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StopStep {
    Hook,
    Signal,
    Kill,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunExit {
    pub code: i32,
    pub was_oom_killed: bool,
    /// Whether its command could not be executed.
    #[serde(default)]
    pub is_start_error: bool,
    pub started: Time,
    pub at: Time,
}

impl RunExit {
    /// containerd's exit code for a command that could not be executed.
    pub const START_ERROR: i32 = 128;
}

/// The reason and the message of a Kubernetes Event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunWarning {
    pub reason: String,
    pub message: String,
    pub at: Time,
}

impl PodRun {
    /// Notes a start, unless that was done.
    pub fn begin(&mut self, now: Time) {
        if self.stage != RunStage::Running {
            self.restarts = self.restarts.saturating_add(self.started.is_some().into());
            (self.started, self.warning) = (Some(now), None);
            self.enter(RunStage::Running);
        }
    }

    pub const fn enter(&mut self, stage: RunStage) {
        (self.stage, self.is_hooked, self.is_up, self.is_ready, self.stop) = (stage, false, false, false, None);
    }

    /// Begins a graceful stop, or shortens the one that is under way.
    pub fn stop_by(&mut self, by: Time) {
        let stop = self.stop.get_or_insert(RunStop { next: StopStep::Hook, by });
        (stop.by, self.is_ready) = (stop.by.min(by), false);
    }

    pub fn has_succeeded(&self) -> bool {
        self.stage == RunStage::Done
            && self.exit.is_some_and(|exit| exit.code == 0 && Some(exit.started) == self.started)
    }

    /// Whether nothing has started or ended since an earlier reading.
    pub fn continues(&self, earlier: &Self) -> bool {
        (self.stage, self.started) == (earlier.stage, earlier.started)
    }
}

/// A container's progress with its place in the Pod, which each site takes from the specification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRun {
    pub name: String,
    pub role: Role,
    /// Its index in the order of starts, and the number of the Pod's containers.
    pub position: usize,
    pub count: usize,
    pub run: PodRun,
}

/// The progress of those containers of a Pod that are deployed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodProgress(pub Vec<MemberRun>);

impl PodProgress {
    fn with_role(&self, role: Role) -> impl Iterator<Item = &PodRun> {
        self.0.iter().filter(move |one| one.role == role).map(|one| &one.run)
    }

    pub fn is_whole(&self) -> bool {
        self.0.first().is_some_and(|one| self.0.len() >= one.count)
    }

    /// Whether no container is to be started any more.
    pub fn is_over(&self) -> bool {
        self.0.iter().any(|one| one.run.is_terminated)
            || self.with_role(Role::Init).any(|run| run.stage == RunStage::Done && !run.has_succeeded())
            || self.is_whole() && self.with_role(Role::Main).all(|run| run.stage == RunStage::Done)
    }

    /// A sidecar's exit code does not count.
    pub fn has_succeeded(&self) -> bool {
        self.is_whole() && self.with_role(Role::Init).chain(self.with_role(Role::Main)).all(PodRun::has_succeeded)
    }

    /// Whether it is a container's turn to start. A restart does not wait for a sidecar that is restarting too.
    pub fn may_start(&self, member: &MemberRun) -> bool {
        let lets_it = |earlier: &MemberRun| match earlier.role {
            Role::Init => earlier.run.has_succeeded(),
            Role::Sidecar => earlier.run.is_up || member.run.stage == RunStage::BackOff,
            Role::Main => true,
        };
        self.is_whole() && !self.is_over() && self.0.iter().filter(|one| one.position < member.position).all(lets_it)
    }

    /// Whether it is a container's turn to get its stop signal. At the Pod's end a sidecar outlasts all that follow it.
    pub fn may_signal(&self, member: &MemberRun) -> bool {
        let needs_it = |one: &MemberRun| one.position > member.position && one.run.stage == RunStage::Running;
        member.role != Role::Sidecar || !self.is_over() || !self.0.iter().any(needs_it)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod() -> PodProgress {
        let member =
            |(position, role)| MemberRun { name: String::new(), role, position, count: 4, run: PodRun::default() };
        PodProgress(
            [Role::Init, Role::Sidecar, Role::Sidecar, Role::Main].into_iter().enumerate().map(member).collect(),
        )
    }

    fn end(run: &mut PodRun, code: i32) {
        run.begin(Time(0));
        run.exit = Some(RunExit { code, ..RunExit::default() });
        run.enter(RunStage::Done);
    }

    fn turns(pod: &PodProgress) -> usize {
        pod.0.iter().filter(|one| pod.may_start(one)).count()
    }

    #[test]
    fn containers_start_in_order_and_sidecars_stop_in_reverse() {
        let mut pod = pod();
        assert_eq!([turns(&PodProgress(pod.0[1..].to_vec())), turns(&pod)], [0, 1]);
        end(&mut pod.0[0].run, 0);
        for sidecar in [1, 2] {
            pod.0[sidecar].run.begin(Time(1));
            assert_eq!(turns(&pod), sidecar + 1, "its startup probe has not passed");
            pod.0[sidecar].run.is_up = true;
        }
        assert_eq!(turns(&pod), 4);
        assert!(pod.may_signal(&pod.0[1]), "after a failed liveness probe");
        end(&mut pod.0[3].run, 0);
        assert_eq!([1, 2].map(|index| pod.may_signal(&pod.0[index])), [false, true]);
        end(&mut pod.0[2].run, 143);
        assert!(pod.may_signal(&pod.0[1]) && pod.has_succeeded() && turns(&pod) == 0);
    }

    #[test]
    fn an_init_container_that_fails_for_good_fails_its_pod() {
        let mut pod = pod();
        end(&mut pod.0[0].run, 3);
        assert!(pod.is_over() && !pod.has_succeeded() && turns(&pod) == 0);
    }

    #[test]
    fn a_start_counts_once_and_a_repeated_stop_keeps_the_earlier_deadline() {
        let mut run = PodRun::default();
        end(&mut run, 1);
        for at in [5, 6].map(Time) {
            run.begin(at);
            run.stop_by(at);
        }
        assert_eq!((run.restarts, run.started, run.stop.map(|stop| stop.by)), (1, Some(Time(5)), Some(Time(5))));
    }
}
