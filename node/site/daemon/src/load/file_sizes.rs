//! Measures the files of the running containers for their offers, one container at a time and in the background.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_containers::containers::DeviceOps;
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::monitor::files::WRITE_SAMPLE;
use godwit_protocol::ContainerId;
use godwit_protocol::site::{FileFootprint, Observation, Use};
use tokio::task::JoinSet;

/// The shortest time between two walks of a container's directories, and that time as a multiple of the last walk's.
const PAUSE: (Duration, u32) = (Duration::from_secs(60), 1_000);

#[derive(Default)]
pub(super) struct FileSizes {
    due: BTreeMap<ContainerId, Instant>,
    walk: JoinSet<(ContainerId, Option<FileFootprint>, Duration)>,
}

impl FileSizes {
    /// Returns the result of a walk that has ended, and begins the next that is due.
    pub fn renew(&mut self, runtime: &Arc<LazyRuntime>, running: &BTreeMap<ContainerId, Use>) -> Option<Observation> {
        let (ended, now) = (self.walk.try_join_next().and_then(Result::ok), Instant::now());
        self.due.extend(
            ended.map(|(container, _, took)| {
                (container, now + PAUSE.0.max(took.saturating_sub(WRITE_SAMPLE) * PAUSE.1))
            }),
        );
        self.due.retain(|container, _| running.contains_key(container));
        let next = running.keys().map(|container| (self.due.get(container), *container)).min();
        if let Some((_, container)) = next.filter(|(due, _)| self.walk.is_empty() && *due <= Some(&now)) {
            let runtime = Arc::clone(runtime);
            self.walk.spawn(async move { (container, runtime.file_footprint(container).await.ok(), now.elapsed()) });
        }
        ended.and_then(|(container, files, _)| Some(Observation::Files(container, files?)))
    }
}
