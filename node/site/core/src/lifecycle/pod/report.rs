//! The state of a Pod as its site reports it, and its translation into Kubernetes' container statuses.

use godwit_containers::containers::pod::{MemberRun, PodProgress, PodRun, RunExit, RunStage};
use godwit_options::Role;
use godwit_protocol::{ContainerId, Millis, Time};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use time::OffsetDateTime;

/// The reason of the warning about a start that has failed.
pub(super) const START_FAILED: &str = "Failed";

/// A deleted Pod's container counts as down this long after its grace period, so that the removal can end it.
const OVERDUE: Millis = Millis(30_000);

/// The answer to `Operation::PodReport`. It travels as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodReport {
    pub phase: PodPhase,
    pub is_initialized: bool,
    pub is_ready: bool,
    /// Whether no container runs or will run.
    pub is_down: bool,
    pub members: Vec<MemberReport>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodPhase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    pub container: ContainerId,
    /// Its name in the Pod template.
    pub name: String,
    /// Whether it is one of `initContainers`, as a sidecar is.
    pub is_init: bool,
    pub run: PodRun,
}

impl PodReport {
    pub(super) fn new(mut members: Vec<(ContainerId, MemberRun)>, now: Time) -> Self {
        for (_, one) in &mut members {
            // Kubernetes shows an init container as ready once it has succeeded.
            one.run.is_ready |= one.role == Role::Init && one.run.has_succeeded();
        }
        let pod = PodProgress(members.iter().map(|(_, one)| one.clone()).collect());
        let mains = || pod.0.iter().filter(|one| one.role == Role::Main);
        let is_overdue = |run: &PodRun| run.is_terminated && run.stop.is_some_and(|stop| now.since(stop.by) > OVERDUE);
        let is_down = pod.is_over() && pod.0.iter().all(|one| one.run.stage == RunStage::Done || is_overdue(&one.run));
        let has_begun = |one: &MemberRun| one.run.started.is_some() && one.run.stage != RunStage::Waiting;
        let phase = match is_down {
            true if pod.has_succeeded() => PodPhase::Succeeded,
            true => PodPhase::Failed,
            false if pod.is_whole() && mains().all(|one| one.run.started.is_some()) => PodPhase::Running,
            false => PodPhase::Pending,
        };
        let report = |(container, MemberRun { name, role, run, .. })| MemberReport {
            container,
            name,
            is_init: role != Role::Main,
            run,
        };
        Self {
            phase,
            is_initialized: mains().any(|one| has_begun(one) || pod.may_start(one)),
            is_ready: pod.is_whole() && pod.0.iter().all(|one| one.run.is_ready),
            is_down,
            members: members.into_iter().map(report).collect(),
        }
    }

    /// The `ContainerStatus` of a container of the template, which need not be deployed yet.
    pub fn container_status(&self, name: &str, image: &str) -> Value {
        let member = self.members.iter().find(|one| one.name == name);
        let run = member.map(|one| one.run.clone()).unwrap_or_default();
        let waiting = |reason: &str| json!({ "waiting": { "reason": reason } });
        let failure = run.warning.as_ref().filter(|warning| warning.reason == START_FAILED);
        let terminated = |exit| terminated(exit, failure.map(|failure| failure.message.as_str()));
        let state = match (run.stage, run.exit, failure) {
            (RunStage::Running, ..) => json!({ "running": { "startedAt": run.started.and_then(timestamp) } }),
            (RunStage::Done, Some(exit), _) => terminated(exit),
            (.., Some(failure)) => json!({ "waiting": { "reason": "RunContainerError", "message": failure.message } }),
            (RunStage::BackOff, ..) => waiting("CrashLoopBackOff"),
            _ if self.members.iter().any(|one| one.is_init) => waiting("PodInitializing"),
            _ => waiting("ContainerCreating"),
        };
        let mut status = json!({
            "name": name,
            "image": image,
            "imageID": "",
            "ready": run.is_ready,
            "started": run.is_up,
            "restartCount": i32::try_from(run.restarts).unwrap_or(i32::MAX),
            "state": state,
            "lastState": run.exit.filter(|_| run.stage != RunStage::Done).map_or_else(|| json!({}), terminated),
        });
        if let Some(member) = member {
            status["containerID"] = format!("godwit://{}", member.container).into();
        }
        status
    }
}

/// `failure` is the reason of the last start that has failed.
fn terminated(exit: RunExit, failure: Option<&str>) -> Value {
    let reason = match exit.code {
        0 => "Completed",
        _ if exit.is_start_error => "StartError",
        _ if exit.was_oom_killed => "OOMKilled",
        _ => "Error",
    };
    let (started, finished) = (timestamp(exit.started), timestamp(exit.at));
    let mut state = json!({ "exitCode": exit.code, "reason": reason, "startedAt": started, "finishedAt": finished });
    if let Some(failure) = failure.filter(|_| exit.is_start_error) {
        state["message"] = failure.into();
    }
    json!({ "terminated": state })
}

/// A time as the API server stores it, in whole seconds.
fn timestamp(time: Time) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp((time.0 / 1000).try_into().ok()?).ok()?;
    Some(format!("{}T{:02}:{:02}:{:02}Z", time.date(), time.hour(), time.minute(), time.second()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(sidecar: RunStage, code: i32) -> PodReport {
        let member = |position, name: &str, role, stage, code| {
            let exit = Some(RunExit { code, at: Time(61_500), ..RunExit::default() });
            let run = PodRun { stage, exit, started: Some(Time(0)), ..PodRun::default() };
            (ContainerId([1; 16]), MemberRun { name: name.into(), role, position, count: 2, run })
        };
        let work = member(1, "work", Role::Main, RunStage::Done, code);
        PodReport::new(vec![member(0, "proxy", Role::Sidecar, sidecar, 143), work], Time(0))
    }

    #[test]
    fn a_job_ends_after_its_sidecar_with_the_exit_code_of_its_main_container() {
        let reports = [job(RunStage::Running, 0), job(RunStage::Done, 0), job(RunStage::Done, 7)];
        assert_eq!(reports.each_ref().map(|one| one.phase), [PodPhase::Running, PodPhase::Succeeded, PodPhase::Failed]);
        let ended = &reports[2].container_status("work", "busybox")["state"]["terminated"];
        assert_eq!((&ended["exitCode"], &ended["finishedAt"]), (&json!(7), &json!("1970-01-01T00:01:01Z")));
    }
}
