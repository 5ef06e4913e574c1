//! Warns in a running stand-in's Events if its NetworkPolicies are no longer those of its start. The Pod runs on, and
//! `godwit health` fails if it has more access than they allow.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::operation::{Operation, Target};
use godwit_api::view::{Problem, SpecView};
use godwit_kube::template::short_name;
use godwit_kube::{Error, OpenPorts, StandIn};
use godwit_options::PodMember;

use super::status::event;
use super::{ANSWER, Controller, REMINDING, repeat_after};
use crate::keeper::Retry;

/// Interval between two checks of all stand-ins.
const CHECKING: Duration = Duration::from_secs(60);

const CHANGED: &str = "its NetworkPolicies have changed, and it keeps the open ports of its start: replace the Pod";

impl Controller {
    pub(super) fn warn_of_policies(self: &Arc<Self>) {
        let keeper = self.context.keepers.define("kubernetes-policies", "check the NetworkPolicies");
        keeper.retrying(Retry::up_to(CHECKING)).spawn((Arc::clone(self), HashMap::new()), |(this, warned)| {
            Box::pin(async move { repeat_after(CHECKING, this.check_policies(warned).await) })
        });
    }

    /// `warned` has the time of the last warning for each Pod's uid.
    async fn check_policies(&self, warned: &mut HashMap<String, Instant>) -> Result<(), Error> {
        warned.retain(|_, at| at.elapsed() < REMINDING);
        let mut pods = if self.leads() { self.cluster.stand_ins().await? } else { Vec::new() };
        pods.retain(|pod| pod.was_deployed() && !pod.has_ended());
        let unenforced = &self.context.unenforced_policies;
        unenforced.lock().retain(|uid, _| pods.iter().any(|pod| pod.uid() == uid));
        for pod in pods {
            let (message, is_exposed) = match self.cluster.open_ports(&pod).await {
                Ok(wanted) => {
                    let Some(member) = self.pod_member(&pod).await else { continue };
                    let enforced = member.open_ports;
                    ((enforced != wanted).then(|| CHANGED.to_owned()), opens_more(enforced.as_ref(), wanted.as_ref()))
                }
                Err(Error::Refused(message)) => (Some(message), true),
                Err(cause) => return Err(cause),
            };
            if is_exposed {
                let (namespace, name) = (pod.namespace(), pod.name());
                let problem =
                    format!("the Pod {namespace}/{name} runs with more access than its NetworkPolicies allow");
                let remedy = Some("replace the Pod, because its policies are read at its start".to_owned());
                unenforced.lock().insert(pod.uid().to_owned(), Problem { problem, remedy });
            } else {
                unenforced.lock().remove(pod.uid());
            }
            if let Some(message) = message.filter(|_| !warned.contains_key(pod.uid())) {
                self.cluster.record_for_stand_in(&pod, &event("NotEnforced", &message, true)).await?;
                warned.insert(pod.uid().to_owned(), Instant::now());
            }
        }
        Ok(())
    }

    /// None if the Pod's site does not say.
    async fn pod_member(&self, pod: &StandIn) -> Option<Box<PodMember>> {
        let object = self.cluster.mobile_pod(pod.namespace(), &short_name(pod.name())).await.ok()??;
        let target = Target::Container(object.status.container?.parse().ok()?);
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
