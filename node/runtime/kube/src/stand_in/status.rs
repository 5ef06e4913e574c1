//! Writes the part of a stand-in's status that a kubelet would.
//!
//! Invariant: a terminal phase is never changed, and a deleted stand-in gets one only once its containers are removed.

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::StandIn;
use crate::cluster::{Cluster, Error, answer, typed};

/// The exit code that Kubernetes gives a container whose end nobody has seen.
const UNSEEN_END: i32 = 137;

/// The state of a stand-in's containers.
pub enum StandInStatus<'a> {
    /// None is deployed yet, perhaps because of this problem.
    Waiting(Option<&'a str>),
    /// Their site has reported them.
    Reported {
        /// The Pod's phase.
        phase: &'a str,
        /// Its address in the mesh.
        address: &'a str,
        /// Whether its init containers are done.
        is_initialized: bool,
        /// Whether all containers are ready.
        is_ready: bool,
        /// The `ContainerStatus` for a container's name and image.
        container: &'a (dyn Fn(&str, &str) -> Value + Sync),
    },
    /// Their site does not answer, with this message. They may run.
    Unreachable(&'a str),
    /// The ledger has none of them, and never will.
    Removed,
}

fn set_condition(status: &mut PodStatus, kind: &str, fault: Option<(&str, Option<&str>)>, now: &Time) {
    let mut new = PodCondition {
        type_: kind.to_owned(),
        status: if fault.is_none() { "True" } else { "False" }.to_owned(),
        reason: fault.map(|(reason, _)| reason.to_owned()),
        message: fault.and_then(|(_, message)| message).map(str::to_owned),
        last_transition_time: Some(now.clone()),
        ..PodCondition::default()
    };
    let conditions = status.conditions.get_or_insert_default();
    let Some(old) = conditions.iter_mut().find(|old| old.type_ == kind) else { return conditions.push(new) };
    if old.status == new.status {
        new.last_transition_time = old.last_transition_time.take();
    }
    *old = new;
}

fn set_containers(status: &mut PodStatus, pod: &Pod, of: &dyn Fn(&str, &str) -> Value) -> Result<(), Error> {
    let Some(spec) = &pod.spec else { return Ok(()) };
    let list = |all: &Vec<Container>| -> Result<Vec<ContainerStatus>, Error> {
        all.iter().map(|one| typed(of(&one.name, one.image.as_deref().unwrap_or_default()))).collect()
    };
    status.container_statuses = Some(list(&spec.containers)?);
    status.init_container_statuses = spec.init_containers.as_ref().map(list).transpose()?;
    Ok(())
}

fn exit_code(container: &ContainerStatus) -> Option<i32> {
    Some(container.state.as_ref()?.terminated.as_ref()?.exit_code)
}

fn set_removed(status: &mut PodStatus, is_deleted: bool) -> Result<(), Error> {
    let all = status.container_statuses.iter_mut().chain(&mut status.init_container_statuses).flatten();
    for container in all.filter(|container| exit_code(container).is_none()) {
        let end = json!({ "exitCode": UNSEEN_END, "reason": "ContainerStatusUnknown" });
        container.state = Some(typed(json!({ "terminated": end }))?);
        (container.ready, container.started) = (false, Some(false));
    }
    let all_succeeded = |all: &Vec<ContainerStatus>| all.iter().all(|one| exit_code(one) == Some(0));
    let has_succeeded = is_deleted && status.container_statuses.as_ref().is_some_and(all_succeeded);
    status.phase = Some(if has_succeeded { "Succeeded" } else { "Failed" }.to_owned());
    if !is_deleted {
        status.reason = Some("Removed".to_owned());
        status.message = Some("its containers were removed from the mesh".to_owned());
    }
    Ok(())
}

impl StandIn {
    fn next_status(&self, seen: &StandInStatus<'_>, now: &Time) -> Result<PodStatus, Error> {
        let mut status = self.pod.status.clone().unwrap_or_default();
        if self.has_ended() {
            return Ok(status);
        }
        status.start_time.get_or_insert_with(|| now.clone());
        let unready = match *seen {
            StandInStatus::Waiting(message) => {
                let reason = if message.is_some() { "CreateContainerError" } else { "ContainerCreating" };
                let state = json!({ "waiting": { "reason": reason, "message": message } });
                set_containers(
                    &mut status,
                    &self.pod,
                    &|name, image| json!({ "name": name, "image": image, "imageID": "", "ready": false, "restartCount": 0, "state": state, "lastState": {} }),
                )?;
                Some(("ContainersNotReady", message))
            }
            StandInStatus::Reported { phase, address, is_initialized, is_ready, container } => {
                set_containers(&mut status, &self.pod, container)?;
                let has_ended = matches!(phase, "Succeeded" | "Failed");
                if phase == "Running" || (has_ended && !self.is_deleted()) {
                    status.phase = Some(phase.to_owned());
                }
                (status.pod_ip, status.pod_ips) = (Some(address.to_owned()), Some(typed(json!([{ "ip": address }]))?));
                let uninitialized = (!is_initialized).then_some(("ContainersNotInitialized", None));
                set_condition(&mut status, "Initialized", uninitialized, now);
                (!is_ready).then_some((if has_ended { "PodCompleted" } else { "ContainersNotReady" }, None))
            }
            StandInStatus::Unreachable(message) => {
                status.container_statuses.iter_mut().flatten().for_each(|container| container.ready = false);
                Some(("SiteUnreachable", Some(message)))
            }
            StandInStatus::Removed => {
                set_removed(&mut status, self.is_deleted())?;
                Some(("PodCompleted", None))
            }
        };
        let mut gates = self.pod.spec.iter().flat_map(|spec| spec.readiness_gates.iter().flatten());
        let is_gated = gates.any(|gate| self.condition(&gate.condition_type).is_none_or(|it| it.status != "True"));
        set_condition(&mut status, "ContainersReady", unready, now);
        set_condition(&mut status, "Ready", unready.or(is_gated.then_some(("ReadinessGatesNotReady", None))), now);
        Ok(status)
    }
}

impl Cluster {
    /// Writes a stand-in's status, unless it has it.
    ///
    /// # Errors
    /// [`Error::Api`] with the code 409 if the Pod has changed since it was read.
    pub async fn set_stand_in_status(&self, pod: &mut StandIn, seen: StandInStatus<'_>) -> Result<(), Error> {
        let status = pod.next_status(&seen, &Time(Timestamp::now()))?;
        if pod.pod.status.as_ref() != Some(&status) {
            let patch =
                json!({ "metadata": { "resourceVersion": pod.pod.metadata.resource_version }, "status": status });
            let api = self.stand_ins_in(pod.namespace());
            pod.pod = answer(api.patch_status(pod.name(), &PatchParams::default(), &Patch::Merge(patch))).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running() -> StandIn {
        let spec = json!({ "containers": [{ "name": "web" }] });
        StandIn { pod: typed(json!({ "spec": spec, "status": { "phase": "Running" } })).unwrap() }
    }

    fn exited(name: &str, _: &str) -> Value {
        json!({ "name": name, "state": { "terminated": { "exitCode": 0 } } })
    }

    fn reported(phase: &str) -> StandInStatus<'_> {
        let is_ready = phase == "Running";
        StandInStatus::Reported { phase, address: "10.77.0.9", is_initialized: true, is_ready, container: &exited }
    }

    /// The phase and the condition `Ready` afterwards.
    fn see(pod: &mut StandIn, seen: &StandInStatus<'_>) -> String {
        let status = pod.next_status(seen, &Time(Timestamp::UNIX_EPOCH)).unwrap();
        pod.pod.status = Some(status.clone());
        assert_eq!(pod.next_status(seen, &Time(Timestamp::MAX)).unwrap(), status, "it would be written again");
        format!("{} {}", status.phase.unwrap(), pod.condition("Ready").unwrap().status)
    }

    #[test]
    fn neither_a_silent_site_nor_a_deletion_ends_a_pod_that_the_ledger_has() {
        let mut pod = running();
        assert_eq!(see(&mut pod, &StandInStatus::Unreachable("cut")), "Running False");
        assert_eq!(see(&mut pod, &reported("Running")), "Running True");
        pod.pod.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        assert_eq!(see(&mut pod, &reported("Succeeded")), "Running False");
        assert_eq!(see(&mut pod, &StandInStatus::Removed), "Succeeded False");
    }

    #[test]
    fn a_readiness_gate_holds_and_a_removed_pod_stays_failed() {
        let mut pod = running();
        pod.pod.spec.as_mut().unwrap().readiness_gates = typed(json!([{ "conditionType": "balanced" }])).unwrap();
        assert_eq!(see(&mut pod, &reported("Running")), "Running False");
        assert_eq!(see(&mut pod, &StandInStatus::Removed), "Failed False");
        assert_eq!(see(&mut pod, &reported("Running")), "Failed False");
    }
}
