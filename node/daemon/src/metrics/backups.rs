//! The metrics of the backups of this site's containers.

use std::sync::Arc;

use godwit_protocol::{ContainerId, Millis};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Labels {
    container: String,
}

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct BackupMetrics {
    age_ms: Family<Labels, Gauge>,
    failing: Family<Labels, Gauge>,
    listed: Arc<Mutex<Vec<ContainerId>>>,
}

impl BackupMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Age of the last backup of each of this site's containers in milliseconds, by their ids";
        registry.register("backup_age_ms", help, self.age_ms.clone());
        let help = "1 while the last backup of a container of this site has failed or is overdue, else 0";
        registry.register("backup_failing", help, self.failing.clone());
    }

    /// Sets the age of each container's last backup and whether it fails, and drops the series of all others.
    pub fn set(&self, containers: &[(ContainerId, Option<Millis>, bool)]) {
        let (labels, mut listed) = (|id: &ContainerId| Labels { container: id.to_string() }, self.listed.lock());
        let before = std::mem::replace(&mut *listed, containers.iter().map(|(id, ..)| *id).collect());
        for gone in before.iter().filter(|id| !listed.contains(id)).map(labels) {
            self.age_ms.remove(&gone);
            self.failing.remove(&gone);
        }
        for (id, age, is_failing) in containers {
            self.failing.get_or_create(&labels(id)).set((*is_failing).into());
            if let Some(age) = age {
                self.age_ms.get_or_create(&labels(id)).set(age.0.cast_signed());
            }
        }
    }
}
