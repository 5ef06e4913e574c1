//! Reads the state of a Pod's containers from their site, and mirrors it in the stand-in's status and in Events.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use godwit_api::operation::{Operation, Target};
use godwit_api::view::{ContainerState, ContainerView, Health};
use godwit_daemon_core::lifecycle::pod::{PodPhase, PodReport};
use godwit_kube::{MobilePod, StandIn, StandInStatus};
use serde_json::Value;

use super::status::event;
use super::{Controller, Failure};

/// The time that a site gets to send a report.
const REPORTING: Duration = Duration::from_secs(3);

/// The age at which a report is read again although the mesh shows no change.
const FRESH: Duration = Duration::from_secs(4);

/// A Pod is not ready once its site has sent no report for this long.
const SILENCE: Duration = Duration::from_secs(20);

/// Minimum interval between two Events about the failures of one container.
const WARNING: Duration = Duration::from_secs(30);

/// The last report of a Pod's site.
#[derive(Default)]
pub(super) struct LastReport {
    pub report: Option<PodReport>,
    /// The time at which it is read again, unless the members' states change before.
    due: Option<Instant>,
    states: Vec<(ContainerState, Option<Health>, u32)>,
    /// The start and the cause of a series of failed requests.
    failing: Option<(Instant, String)>,
    /// For each container, the time of the last recorded warning, by its site's clock and by this one's.
    warned: HashMap<String, (u64, Instant)>,
}

impl Controller {
    /// Renews a report that is due, and records its new warnings. `members` begins with the Pod's first container.
    pub(super) async fn read_report(&self, object: &MobilePod, members: &[&ContainerView], last: &mut LastReport) {
        let states: Vec<_> = members.iter().map(|one| (one.state, one.health, one.restarts)).collect();
        let (first, began) = (members[0], Instant::now());
        if states == last.states && last.due.is_some_and(|due| began < due) {
            return;
        }
        let answer = if first.state == ContainerState::Unknown && !first.local {
            Err("it is not heard".to_owned())
        } else {
            let asked =
                self.site.command::<PodReport>(REPORTING, Target::Container(first.container), Operation::PodReport);
            asked.await.map_err(|problem| problem.error)
        };
        let is_changing = answer.as_ref().is_ok_and(|report| !report.is_ready && !report.is_down);
        (last.states, last.due) = (states, (!is_changing).then(|| Instant::now() + FRESH));
        match answer {
            Ok(report) => (last.report, last.failing) = (Some(report), None),
            Err(cause) => last.failing = Some((last.failing.as_ref().map_or(began, |(since, _)| *since), cause)),
        }
        let Some(report) = &last.report else { return };
        for member in report.members.iter().take(members.len()) {
            let Some(warning) = &member.run.warning else { continue };
            if last.warned.get(&member.name).is_none_or(|(at, when)| *at != warning.at.0 && when.elapsed() > WARNING) {
                let mut step = event(&warning.reason, &format!("{}: {}", member.name, warning.message), true);
                step.at_ms = warning.at.0;
                if self.cluster.record(object, &step).await.is_ok() {
                    last.warned.insert(member.name.clone(), (warning.at.0, Instant::now()));
                }
            }
        }
        last.warned.retain(|name, _| report.members.iter().any(|member| member.name == *name));
    }

    /// Writes the status of a stand-in whose first container is or was in the ledger. `problem` keeps others from being deployed.
    pub(super) async fn mirror(
        &self,
        object: &MobilePod,
        pod: &mut StandIn,
        last: &LastReport,
        problem: Option<&str>,
    ) -> Result<(), Failure> {
        match (&last.failing, &last.report, &object.status.address) {
            (Some((since, cause)), ..) if since.elapsed() > SILENCE => {
                let site = object.status.site.as_deref().unwrap_or_default();
                let message = format!("its containers may run, but their site {site} sends no report: {cause}");
                self.cluster.set_stand_in_status(pod, StandInStatus::Unreachable(&message)).await?;
            }
            (None, Some(report), Some(address)) => {
                let container = |name: &str, image: &str| -> Value {
                    let mut status = report.container_status(name, image);
                    if problem.is_some() && report.members.iter().all(|member| member.name != name) {
                        status["state"]["waiting"] =
                            serde_json::json!({ "reason": "CreateContainerError", "message": problem });
                    }
                    status
                };
                let phase = match report.phase {
                    PodPhase::Pending => "Pending",
                    // Containers that exit because their object is deleted have not completed their work.
                    PodPhase::Succeeded if !object.is_deleted() => "Succeeded",
                    PodPhase::Failed if !object.is_deleted() => "Failed",
                    _ => "Running",
                };
                let (is_initialized, is_ready) = (report.is_initialized, report.is_ready);
                let seen = StandInStatus::Reported { phase, address, is_initialized, is_ready, container: &container };
                self.cluster.set_stand_in_status(pod, seen).await?;
            }
            _ => {}
        }
        Ok(())
    }
}
