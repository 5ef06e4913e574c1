//! The metric of the runs that block their job's next time.

use godwit_protocol::{ContainerId, Millis};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Labels = [(&'static str, String); 1];

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct JobMetrics(Family<Labels, Gauge>);

/// One job's series, which is removed when this is dropped.
pub struct JobSeries(JobMetrics, Labels);

impl JobMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help =
            "Milliseconds for which a run has kept its job's next run from starting, by the ids of this site's jobs";
        registry.register("job_blocked_ms", help, self.0.clone());
    }

    pub fn series(&self, container: ContainerId) -> JobSeries {
        JobSeries(self.clone(), [("container", container.to_string())])
    }

    pub(super) fn create_sample(&self) {
        self.0.get_or_create(&[("container", String::new())]).set(0);
    }
}

impl JobSeries {
    pub fn set_blocked(&self, span: Millis) {
        self.0.0.get_or_create(&self.1).set(span.0.cast_signed());
    }
}

impl Drop for JobSeries {
    fn drop(&mut self) {
        self.0.0.remove(&self.1);
    }
}
