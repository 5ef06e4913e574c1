//! Warns in a running stand-in's Events if its NetworkPolicies are no longer those of its start. The Pod runs on.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::operation::{Operation, Target};
use godwit_api::view::SpecView;
use godwit_kube::template::short_name;
use godwit_kube::{Error, OpenPorts, StandIn};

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
            Box::pin(async move {
                repeat_after(CHECKING, if this.leads() { this.check_policies(warned).await } else { Ok(()) })
            })
        });
    }

    /// `warned` has the time of the last warning for each Pod's uid.
    async fn check_policies(&self, warned: &mut HashMap<String, Instant>) -> Result<(), Error> {
        warned.retain(|_, at| at.elapsed() < REMINDING);
        let mut pods = self.cluster.stand_ins().await?;
        pods.retain(|pod| pod.was_deployed() && !pod.has_ended() && !warned.contains_key(pod.uid()));
        for pod in pods {
            let message = match self.cluster.open_ports(&pod).await {
                Ok(wanted) if self.enforces_other_ports(&pod, wanted.as_ref()).await == Some(true) => {
                    CHANGED.to_owned()
                }
                Ok(_) => continue,
                Err(Error::Refused(message)) => message,
                Err(cause) => return Err(cause),
            };
            self.cluster.record_for_stand_in(&pod, &event("NotEnforced", &message, true)).await?;
            warned.insert(pod.uid().to_owned(), Instant::now());
        }
        Ok(())
    }

    /// None if the Pod's site does not say.
    async fn enforces_other_ports(&self, pod: &StandIn, wanted: Option<&OpenPorts>) -> Option<bool> {
        let object = self.cluster.mobile_pod(pod.namespace(), &short_name(pod.name())).await.ok()??;
        let target = Target::Container(object.status.container?.parse().ok()?);
        let spec: SpecView = self.site.command(ANSWER, target, Operation::Inspect).await.ok()?;
        Some(spec.options.pod_member?.open_ports.as_ref() != wanted)
    }
}
