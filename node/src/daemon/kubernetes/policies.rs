//! Warns in a running stand-in's Events of a NetworkPolicy that has come to select it. The Pod runs on.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use godwit_kube::Error;
use tokio::time::sleep;
use tracing::debug;

use super::Controller;
use super::status::event;

/// Interval between two checks of all stand-ins.
const CHECKING: Duration = Duration::from_secs(60);

/// Interval at which a warning is repeated. Kubernetes keeps an Event for an hour.
const REMINDING: Duration = Duration::from_secs(1800);

impl Controller {
    /// Never returns.
    pub(super) async fn warn_of_policies(&self) {
        let mut warned = HashMap::new();
        loop {
            sleep(CHECKING).await;
            if self.leads()
                && let Err(cause) = self.check_policies(&mut warned).await
            {
                debug!(%cause, "kubernetes.policies");
            }
        }
    }

    /// `warned` has the time of the last warning for each Pod's uid.
    async fn check_policies(&self, warned: &mut HashMap<String, Instant>) -> Result<(), Error> {
        warned.retain(|_, at| at.elapsed() < REMINDING);
        let mut pods = self.cluster.stand_ins().await?;
        pods.retain(|pod| pod.was_deployed() && !pod.has_ended() && !warned.contains_key(pod.uid()));
        for pod in pods {
            match self.cluster.check_network_policies(pod.namespace(), &pod.labels()).await {
                Err(Error::Refused(message)) => {
                    self.cluster.record_for_stand_in(&pod, &event("NotEnforced", &message, true)).await?;
                    warned.insert(pod.uid().to_owned(), Instant::now());
                }
                checked => checked?,
            }
        }
        Ok(())
    }
}
