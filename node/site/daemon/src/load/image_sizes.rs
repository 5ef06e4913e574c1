//! Lists the engine's images with their sizes, in the background. An offer names its image's size, and a bidder that lacks the image
//! counts its transfer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_containers::containers::DiskOps;
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::traits::ImageOps;
use godwit_protocol::site::{Observation, Use};
use godwit_protocol::{Bytes, ContainerId, ImageId};
use tokio::task::JoinSet;

/// The time between two lists: after a container has come, which may have brought an image, and otherwise.
const PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

type Sizes = BTreeMap<ImageId, Bytes>;

#[derive(Default)]
pub(super) struct ImageSizes {
    known: Sizes,
    /// When the last list was begun, and the containers that ran then.
    last: Option<(Instant, Vec<ContainerId>)>,
    listing: JoinSet<Option<Sizes>>,
}

impl ImageSizes {
    /// Returns a list that has been made, and begins the next if it is due.
    pub fn renew(&mut self, runtime: &Arc<LazyRuntime>, running: &BTreeMap<ContainerId, Use>) -> Option<Observation> {
        let listed = self.listing.try_join_next().and_then(Result::ok).flatten();
        listed.iter().for_each(|sizes| self.known.clone_from(sizes));
        let is_due = self.last.as_ref().is_none_or(|(at, ran)| {
            at.elapsed() >= if running.keys().all(|id| ran.binary_search(id).is_ok()) { PAUSE.1 } else { PAUSE.0 }
        });
        if is_due && self.listing.is_empty() {
            self.last = Some((Instant::now(), running.keys().copied().collect()));
            self.listing.spawn(list(Arc::clone(runtime), self.known.clone()));
        }
        listed.map(Observation::Images)
    }
}

async fn list(runtime: Arc<LazyRuntime>, known: Sizes) -> Option<Sizes> {
    let mut sizes = Sizes::new();
    for image in runtime.images().await.ok()?.into_iter().map(|layered| layered.image) {
        let size = match known.get(&image) {
            Some(size) => Some(*size),
            None => runtime.image_disk_size(image).await.ok().map(Bytes),
        };
        sizes.extend(size.map(|size| (image, size)));
    }
    Some(sizes)
}
