//! Warns in a running stand-in's Events if its NetworkPolicies, ConfigMaps or Secrets differ from those of its start. The Pod
//! runs on, because only a new Pod gets the new ones. `godwit health` fails if it has too much access, or old values.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::operation::{Operation, Target};
use godwit_api::view::{Problem, SpecView};
use godwit_daemon_core::keeper::Retry;
use godwit_kube::template::short_name;
use godwit_kube::{Error, MobilePod, StandIn};
use godwit_options::{OpenPorts, PodMember};

use super::status::event;
use super::{ANSWER, Controller, REMINDING, repeat_after};

/// Interval between two checks of all stand-ins.
const CHECKING: Duration = Duration::from_secs(30);

const CHANGED: &str = "its NetworkPolicies have changed, and it keeps the open ports of its start: replace the Pod";

const REPLACE: &str = "replace the Pod, with `kubectl rollout restart` or `kubectl delete pod`";

/// The reasons of the Events.
const NOT_ENFORCED: &str = "NotEnforced";
const OLD_VALUES: &str = "OldValues";

/// The time of the last warning, by the Pod's uid and the Event's reason.
type Warned = HashMap<(String, &'static str), Instant>;

/// The result of one check of a Pod.
#[derive(Default)]
struct Finding {
    /// The message of an Event.
    warning: Option<String>,
    /// What `godwit health` says after the Pod's name.
    problem: Option<String>,
}

impl Controller {
    pub(super) fn warn_of_outdated_pods(self: &Arc<Self>) {
        let keeper =
            self.context.keepers.define("kubernetes-policies", "check the NetworkPolicies, ConfigMaps and Secrets");
        keeper.retrying(Retry::up_to(CHECKING)).spawn((Arc::clone(self), Warned::new()), |(this, warned)| {
            Box::pin(async move { repeat_after(CHECKING, this.check_stand_ins(warned).await) })
        });
    }

    async fn check_stand_ins(&self, warned: &mut Warned) -> Result<(), Error> {
        warned.retain(|_, at| at.elapsed() < REMINDING);
        let mut pods = if self.leads() { self.cluster.stand_ins().await? } else { Vec::new() };
        pods.retain(|pod| pod.was_deployed() && !pod.has_ended());
        let problems = &self.context.outdated_pods;
        problems.lock().retain(|(uid, _), _| pods.iter().any(|pod| pod.uid() == uid));
        // A check that fails holds up no other. The first error is the round's.
        let mut done = Ok(());
        for pod in pods {
            done = done.and(self.check_stand_in(&pod, warned).await);
        }
        done
    }

    async fn check_stand_in(&self, pod: &StandIn, warned: &mut Warned) -> Result<(), Error> {
        let object = self.cluster.mobile_pod(pod.namespace(), &short_name(pod.name())).await?;
        let Some(object) = object.filter(|object| pod.owns(object)) else { return Ok(()) };
        let values = match self.check_values(pod, &object).await {
            Ok(finding) => self.announce(pod, OLD_VALUES, finding, warned).await,
            Err(cause) => Err(cause),
        };
        if let Some(finding) = self.check_policies(pod, &object).await? {
            self.announce(pod, NOT_ENFORCED, finding, warned).await?;
        }
        values
    }

    async fn check_values(&self, pod: &StandIn, object: &MobilePod) -> Result<Finding, Error> {
        let changed = self.cluster.changed_values(pod, object).await?;
        if changed.is_empty() {
            return Ok(Finding::default());
        }
        let problem = format!("runs with old values of {}", changed.join(" and "));
        Ok(Finding { warning: Some(format!("it {problem}: {REPLACE}")), problem: Some(problem) })
    }

    /// None if the Pod's site does not say which ports are open.
    async fn check_policies(&self, pod: &StandIn, object: &MobilePod) -> Result<Option<Finding>, Error> {
        let (warning, is_exposed) = match self.cluster.open_ports(pod).await {
            Ok(wanted) => {
                let Some(member) = self.pod_member(object).await else { return Ok(None) };
                let enforced = member.open_ports;
                ((enforced != wanted).then(|| CHANGED.to_owned()), opens_more(enforced.as_ref(), wanted.as_ref()))
            }
            Err(Error::Refused(message)) => (Some(message), true),
            Err(cause) => return Err(cause),
        };
        let problem = is_exposed.then(|| "runs with more access than its NetworkPolicies allow".to_owned());
        Ok(Some(Finding { warning, problem }))
    }

    async fn announce(
        &self,
        pod: &StandIn,
        reason: &'static str,
        finding: Finding,
        warned: &mut Warned,
    ) -> Result<(), Error> {
        let (key, problems) = ((pod.uid().to_owned(), reason), &self.context.outdated_pods);
        if let Some(problem) = finding.problem {
            let problem = format!("the Pod {}/{} {problem}", pod.namespace(), pod.name());
            problems.lock().insert(key.clone(), Problem { problem, remedy: Some(REPLACE.to_owned()) });
        } else {
            problems.lock().remove(&key);
        }
        if let Some(message) = finding.warning.filter(|_| !warned.contains_key(&key)) {
            self.cluster.record_for_stand_in(pod, &event(reason, &message, true)).await?;
            warned.insert(key, Instant::now());
        }
        Ok(())
    }

    async fn pod_member(&self, object: &MobilePod) -> Option<Box<PodMember>> {
        let target = Target::Container(object.status.container.as_ref()?.parse().ok()?);
        let spec: SpecView = self.site.command(ANSWER, target, Operation::Inspect).await.ok()?;
        spec.options.pod_member
    }
}

/// Whether a port is open that the policies close. `None` stands for all ports.
fn opens_more(enforced: Option<&OpenPorts>, wanted: Option<&OpenPorts>) -> bool {
    let (Some(enforced), Some(wanted)) = (enforced, wanted) else { return wanted.is_some() };
    [(&enforced.tcp, &wanted.tcp), (&enforced.udp, &wanted.udp)].into_iter().any(|(open, allowed)| {
        let is_allowed = |port: u16| allowed.iter().any(|&(first, last)| (first..=last).contains(&port));
        !open.iter().flat_map(|&(first, last)| first..=last).all(is_allowed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrowed_policy_exposes_a_pod_and_a_widened_one_does_not() {
        let ports = |tcp: &[(u16, u16)], udp: &[(u16, u16)]| {
            let mut open = OpenPorts::default();
            open.tcp.extend(tcp);
            open.udp.extend(udp);
            open
        };
        let started = ports(&[(80, 90)], &[(53, 53)]);
        for narrowed in [ports(&[(80, 89)], &[(53, 53)]), ports(&[(53, 53), (80, 90)], &[])] {
            assert!(opens_more(Some(&started), Some(&narrowed)));
        }
        assert!(opens_more(None, Some(&started)));
        for wanted in [None, Some(&started), Some(&ports(&[(80, 84), (85, 443)], &[(53, 53)]))] {
            assert!(!opens_more(Some(&started), wanted));
        }
    }
}
