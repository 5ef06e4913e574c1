//! The metrics of the keepers.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Labels {
    keeper: &'static str,
}

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct KeeperMetrics {
    runs: Family<Labels, Counter>,
    timers: Family<Labels, Counter>,
    failing: Family<Labels, Gauge>,
}

/// The series that all keepers of one name share.
pub struct KeeperSeries {
    pub runs: Counter,
    pub timers: Counter,
    pub failing: Gauge,
}

impl KeeperMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register("keeper_runs", "Runs of each keeper, which is a background task", self.runs.clone());
        let help = "Timers that each keeper has set to poll or to retry; constant while the keeper is idle";
        registry.register("keeper_timers", help, self.timers.clone());
        registry.register("keeper_failing", "Keepers of each name that keep failing", self.failing.clone());
    }

    /// A keeper's series, which are exported from now on.
    pub fn of(&self, keeper: &'static str) -> KeeperSeries {
        let labels = Labels { keeper };
        let runs = self.runs.get_or_create(&labels).clone();
        let timers = self.timers.get_or_create(&labels).clone();
        let failing = self.failing.get_or_create(&labels).clone();
        KeeperSeries { runs, timers, failing }
    }
}
