//! Warns in a Pod's Events of the Services whose traffic policy `Local` keeps them from reaching it. The Pod runs on.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_daemon_core::keeper::Retry;
use godwit_kube::{Error, MobilePod};

use super::status::event;
use super::{Controller, REMINDING, repeat_after};

/// Interval between two checks of all Pods.
const CHECKING: Duration = Duration::from_secs(10);

impl Controller {
    pub(super) fn warn_of_local_services(self: &Arc<Self>) {
        let keeper = self.context.keepers.define("kubernetes-services", "check the Services' traffic policies");
        keeper.retrying(Retry::up_to(CHECKING)).spawn((Arc::clone(self), HashMap::new()), |(this, warned)| {
            Box::pin(async move {
                repeat_after(CHECKING, if this.leads() { this.check_local_services(warned).await } else { Ok(()) })
            })
        });
    }

    /// `warned` has the time of the last warning for each object's uid and message.
    async fn check_local_services(&self, warned: &mut HashMap<(String, String), Instant>) -> Result<(), Error> {
        warned.retain(|_, at| at.elapsed() < REMINDING);
        let mut objects = self.cluster.mobile_pods().await?;
        // Services select the worker of a hand-written object at home, which is on a real node.
        objects.retain(|object| {
            let has_no_node = |cluster: &str| object.has_stand_in() || cluster != self.name.cluster.as_str();
            object.guest().is_none() && object.status.cluster.as_deref().is_some_and(has_no_node)
        });
        let namespaces: BTreeSet<&str> = objects.iter().map(MobilePod::namespace).collect();
        for namespace in namespaces {
            for (object, message) in self.cluster.missed_by_local_services(namespace, &objects).await? {
                let key = (object.uid().to_owned(), message);
                if warned.contains_key(&key) {
                    continue;
                }
                self.cluster.record(object, &event("NoLocalTraffic", &key.1, true)).await?;
                warned.insert(key, Instant::now());
            }
        }
        Ok(())
    }
}
