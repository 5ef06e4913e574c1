//! Records on disk which containers have run for a long time since their last checkpoint. After a reboot such a
//! container is restarted from its own files, because restoring the checkpoint would roll them back too far.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use godwit_config::storage::layout::STALE;
use godwit_config::storage::markers::Markers;
use godwit_protocol::{ContainerId, Millis};
use tracing::warn;

/// A checkpoint is stale after three checkpoint intervals plus this margin, which leaves time for a new standby's first copy.
const MARGIN: Duration = Duration::from_secs(300);

pub(super) struct Freshness {
    markers: Markers,
    /// For each container, the time since which it has run without a checkpoint; `None` once it is marked stale.
    since: BTreeMap<ContainerId, Option<Instant>>,
}

impl Freshness {
    pub fn read(data: &Path) -> Self {
        let markers = Markers(data.join(STALE));
        Self { since: markers.all().into_iter().map(|id| (id, None)).collect(), markers }
    }

    pub fn is_stale(&self, container: &ContainerId) -> bool {
        self.since.get(container) == Some(&None)
    }

    pub fn stored(&mut self, container: ContainerId) {
        if self.since.remove(&container) == Some(None) {
            self.markers.clear(&container);
        }
    }

    /// Notes that a container runs with a lease, and marks its checkpoint stale if none has been stored for too long.
    pub fn runs(&mut self, container: ContainerId, every: Millis, now: Instant) {
        let since = self.since.entry(container).or_insert(Some(now));
        if since.take_if(|since| now.duration_since(*since) > Duration::from_millis(every.0 * 3) + MARGIN).is_some()
            && let Err(error) = self.markers.set(&container)
        {
            warn!(%container, %error, "cannot note that a container's checkpoint is stale");
        }
    }

    pub fn retain(&mut self, is_protected: impl Fn(&ContainerId) -> bool) {
        let gone: Vec<ContainerId> = self.since.keys().filter(|id| !is_protected(id)).copied().collect();
        gone.into_iter().for_each(|container| self.stored(container));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_stale_after_the_margin_until_the_next_also_over_a_restart() {
        let (data, container, start) = (tempfile::tempdir().unwrap(), ContainerId([1; 16]), Instant::now());
        let mut freshness = Freshness::read(data.path());
        for (seconds, is_stale) in [(0, false), (315, false), (316, true)] {
            freshness.runs(container, Millis(5_000), start + Duration::from_secs(seconds));
            assert_eq!(Freshness::read(data.path()).is_stale(&container), is_stale, "{seconds} s");
        }
        Freshness::read(data.path()).stored(container);
        assert!(!Freshness::read(data.path()).is_stale(&container));
    }
}
