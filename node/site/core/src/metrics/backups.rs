//! The metrics of backups: of this site's containers, of all the operator's schedules, and of its stores.

use std::sync::Arc;

use godwit_protocol::{ContainerId, Millis};
use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Gauges = Family<[(&'static str, String); 1], Gauge>;

/// The reason why a container's backups need the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupTrouble {
    Failed,
    Overdue,
    Paused,
    NeverMade,
    NotPruned,
}

impl BackupTrouble {
    const NAMED: [(Self, &str); 5] = [
        (Self::Failed, "failed"),
        (Self::Overdue, "overdue"),
        (Self::Paused, "paused"),
        (Self::NeverMade, "never_made"),
        (Self::NotPruned, "not_pruned"),
    ];
}

/// The age of the last result of each container or store, and whether it fails.
#[derive(Clone, Debug, Default)]
struct Results {
    age_ms: Gauges,
    failing: Gauges,
    listed: Arc<Mutex<Vec<String>>>,
}

impl Results {
    /// Sets these series, and drops all others.
    fn set(&self, label: &'static str, results: &[(impl ToString, Option<Millis>, bool)]) {
        let mut listed = self.listed.lock();
        let before = std::mem::replace(&mut *listed, results.iter().map(|(key, ..)| key.to_string()).collect());
        for gone in before.into_iter().filter(|key| !listed.contains(key)).map(|key| [(label, key)]) {
            self.age_ms.remove(&gone);
            self.failing.remove(&gone);
        }
        for (key, age, is_failing) in results {
            let labels = [(label, key.to_string())];
            self.failing.get_or_create(&labels).set((*is_failing).into());
            if let Some(age) = age {
                self.age_ms.get_or_create(&labels).set(age.0.cast_signed());
            } else {
                self.age_ms.remove(&labels);
            }
        }
    }
}

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct BackupMetrics {
    containers: Results,
    checks: Results,
    troubles: Gauges,
}

impl BackupMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Age of the last backup of each of this site's containers in milliseconds, by their ids";
        registry.register("backup_age_ms", help, self.containers.age_ms.clone());
        let help = "1 while the last backup of a container of this site has failed or is overdue, else 0";
        registry.register("backup_failing", help, self.containers.failing.clone());
        let help = "The operator's containers at all sites whose schedules of backups need attention, by the reason";
        registry.register("backup_troubles", help, self.troubles.clone());
        let help = "Age of the last check of each backup store in milliseconds";
        registry.register("backup_store_check_age_ms", help, self.checks.age_ms.clone());
        let help = "1 while the last check of a backup store has failed or the next is overdue, else 0";
        registry.register("backup_store_check_failing", help, self.checks.failing.clone());
    }

    pub fn set(&self, containers: &[(ContainerId, Option<Millis>, bool)]) {
        self.containers.set("container", containers);
    }

    pub fn set_checks(&self, stores: &[(String, Option<Millis>, bool)]) {
        self.checks.set("store", stores);
    }

    pub fn set_troubles(&self, troubles: &[BackupTrouble]) {
        for (kind, name) in BackupTrouble::NAMED {
            let count: i64 = troubles.iter().map(|one| i64::from(*one == kind)).sum();
            self.troubles.get_or_create(&[("kind", name.to_owned())]).set(count);
        }
    }
}
