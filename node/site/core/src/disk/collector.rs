//! Collects the images that Godwit has brought and that nothing needs, least recently used first. `docs/images.md` describes
//! the behaviour.
//!
//! Invariant: neither an upload nor an image of the host's owner is collected.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use godwit_api::view::ImageOrigin;
use godwit_config::Config;
use godwit_containers::config::EngineKind;
use godwit_containers::disk::{free_bytes, total_bytes};
use godwit_containers::image::book::{Arrival, Room};
use godwit_containers::traits::ProtectionOps;
use godwit_options::clock::now;
use godwit_protocol::{Millis, Time};
use tracing::{debug, info};

use super::DiskKeeper;
use super::survey::SurveyedImage;
use crate::keeper::{Keepers, Next, Outcome};

/// The interval at which the bound and the free space are checked.
const CHECK: Duration = Duration::from_secs(2);

/// A collection that frees nothing is followed by a pause of so many times its duration, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The interval at which the times of last use are saved.
const SAVE: Duration = Duration::from_secs(600);

/// The time for which a pulled image waits for its first container: `apply` pulls all images before it deploys any.
const FIRST_USE: Millis = Millis(600_000);

/// The percentage of a Kubernetes node's disk that does not count as free. By default a kubelet evicts Pods below 15 %.
const KUBELET_PERCENT: u64 = 20;

/// The copies of images that a site keeps outside its engine, and can make again.
pub trait ImageCache: Send + Sync {
    fn bytes(&self) -> u64;

    /// Removes the cached layers, and optionally the data of interrupted transfers. Returns whether there was any. Blocks.
    fn clear(&self, with_partial: bool) -> bool;
}

/// The settings and the state of the collection.
pub(super) struct Collector {
    /// The bound on [`DiskKeeper::image_bytes`].
    limit: Option<u64>,
    min_free: u64,
    has_kubelet: bool,
    /// Whether the host's owner has images in the same engine.
    pub shares_engine: bool,
    cache: OnceLock<Weak<dyn ImageCache>>,
    /// Admits one collection at a time, of the site's images or of a guest's.
    pub turn: tokio::sync::Mutex<()>,
}

impl Collector {
    pub fn new(config: &Config) -> Self {
        Self {
            limit: config.image_limit,
            min_free: config.image_min_free,
            has_kubelet: matches!(config.engine, EngineKind::Kubernetes(_)),
            shares_engine: matches!(config.engine, EngineKind::Docker(_)),
            cache: OnceLock::new(),
            turn: tokio::sync::Mutex::default(),
        }
    }

    const fn is_configured(&self) -> bool {
        self.limit.is_some() || self.min_free > 0
    }

    /// Whether a disk has less than so many bytes free, beyond the share that keeps a kubelet from evicting.
    fn is_short(&self, disk: &Path, bytes: u64) -> bool {
        let kept = if self.has_kubelet { total_bytes(disk).unwrap_or(0) / 100 * KUBELET_PERCENT } else { 0 };
        free_bytes(disk).is_ok_and(|free| free < bytes.saturating_add(kept))
    }
}

/// Whether an image may be collected. A site without either setting keeps its pulls.
fn is_collectable(image: &SurveyedImage, is_configured: bool, now: Time) -> bool {
    let is_awaited = image.reference().is_none()
        && image.brought.as_ref().is_some_and(|brought| now.0.abs_diff(brought.last_used.0) < FIRST_USE.0);
    image.needs.is_empty()
        && !image.is_reserved(now)
        && match image.origin() {
            ImageOrigin::Received => true,
            ImageOrigin::Pulled => is_configured && !is_awaited,
            ImageOrigin::Uploaded | ImageOrigin::Host => false,
        }
}

fn least_free(disks: &[PathBuf]) -> Option<u64> {
    disks.iter().filter_map(|disk| free_bytes(disk).ok()).min()
}

impl DiskKeeper {
    /// Lets the runtime ask for room, and collections empty this cache.
    pub fn begin_collecting(self: &Arc<Self>, cache: &Arc<dyn ImageCache>) {
        self.collector.cache.get_or_init(|| Arc::downgrade(cache));
        let weak = Arc::downgrade(self);
        self.parts.runtime.image_book.collect_with(move |room| {
            let keeper = weak.upgrade();
            Box::pin(async move {
                match keeper {
                    Some(keeper) => keeper.collect_images(room).await,
                    None => false,
                }
            })
        });
    }

    pub(super) fn watch_images(self: &Arc<Self>, keepers: &Keepers) {
        let keeper = keepers.define("images", "collect unused images");
        keeper.spawn((Arc::clone(self), None), |(this, saved)| Box::pin(this.check_images(saved)));
    }

    /// `saved` is the time at which the book was last saved; none before the first run.
    async fn check_images(&self, saved: &mut Option<Instant>) -> Outcome {
        if saved.is_none() && !self.collector.shares_engine {
            // Enters the images of an earlier release into the book, so that they count.
            drop(self.survey().await);
        }
        let (book, saved) = (&self.parts.runtime.image_book, saved.get_or_insert_with(Instant::now));
        let state = self.parts.ledger.borrow().clone();
        for (_, known) in state.containers_of(&self.parts.me) {
            book.note_use(known.register.image.id, known.register.image.reference.as_str());
        }
        drop(state);
        self.measure_new_images().await;
        let began = Instant::now();
        let has_freed = (self.collector.is_configured() || self.collector.has_kubelet)
            && self.collect_images(Room::free(self.collector.min_free)).await;
        self.parts.metrics.image_bytes.set(self.image_bytes().cast_signed());
        if saved.elapsed() >= SAVE {
            if book.images().values().any(|brought| brought.bytes == 0) {
                // Drops the entries of failed loads.
                drop(self.survey().await);
            }
            book.save().await;
            *saved = Instant::now();
        }
        let pause = if has_freed { CHECK } else { (began.elapsed() * PAUSE_FACTOR).clamp(CHECK, PAUSE_MAX) };
        Ok(Next::After(pause))
    }

    /// Empties the cache and then removes images, until the site has this room within its bound. Returns whether it has freed
    /// anything, or another collection has made the room meanwhile.
    pub async fn collect_images(&self, room: Room) -> bool {
        let Ok(disks) = self.parts.runtime.storage().await else { return false };
        let is_short = |disks: &[PathBuf]| disks.iter().any(|disk| self.collector.is_short(disk, room.free));
        let is_over =
            || self.collector.limit.is_some_and(|limit| self.image_bytes().saturating_add(room.arriving) > limit);
        let is_cache_in_the_way = || is_over() || is_short(std::slice::from_ref(&self.data_dir));
        let cause = || if is_short(&disks) { Some("disk") } else { is_over().then_some("limit") };
        if room.arriving > 0 && self.collector.limit.is_some() {
            self.measure_new_images().await;
        }
        if cause().is_none() && !is_cache_in_the_way() {
            return false;
        }
        let _turn = self.collector.turn.lock().await;
        // An interrupted transfer would start from zero, so its data goes only for an operation that lacks the space.
        let with_partial =
            room.free != self.collector.min_free && free_bytes(&self.data_dir).is_ok_and(|free| free < room.free);
        let mut has_freed = is_cache_in_the_way() && self.clear_image_cache(with_partial).await;
        if cause().is_none() {
            return has_freed || !is_cache_in_the_way();
        }
        if self.parts.keepers.is_rebuilding() {
            // A state of the past lacks revisions and fleets that need their images.
            return has_freed;
        }
        let Ok(survey) = self.survey().await.inspect_err(|problem| debug!(%problem, "cannot collect images")) else {
            return has_freed;
        };
        for image in survey.images.iter().rev() {
            let Some(cause) = cause() else { break };
            if is_collectable(image, self.collector.is_configured(), now()) {
                match self.remove_surveyed(image, cause).await {
                    Ok(()) => has_freed = true,
                    // Docker refuses as long as a container of the host's owner has the image.
                    Err(problem) => debug!(image = %image.id.short(), %problem, "cannot collect an image"),
                }
            }
        }
        has_freed
    }

    /// Collects until so many bytes are free, unless even all images would not free enough.
    pub async fn collect_if_it_suffices(&self, bytes: u64) {
        let Some(free) = self.free_for_images().await.filter(|free| *free < bytes) else { return };
        self.measure_new_images().await;
        if free.saturating_add(self.image_bytes()) >= bytes {
            self.collect_images(Room::free(bytes)).await;
        }
    }

    pub async fn clear_image_cache(&self, with_partial: bool) -> bool {
        let Some(cache) = self.image_cache() else { return false };
        let bytes = cache.bytes();
        let has_freed = tokio::task::spawn_blocking(move || cache.clear(with_partial)).await.unwrap_or(false);
        if has_freed {
            info!(bytes, "emptied the cache of image layers");
        }
        has_freed
    }

    /// The size of the pulled and received images, and of the cache.
    pub fn image_bytes(&self) -> u64 {
        let cached = self.image_cache().map_or(0, |cache| cache.bytes());
        let images = self.parts.runtime.image_book.images();
        let counted = images.values().filter(|brought| brought.arrival != Arrival::Uploaded);
        counted.fold(cached, |sum, brought| sum.saturating_add(brought.bytes))
    }

    /// The free space of the engine's fullest disk.
    pub async fn free_for_images(&self) -> Option<u64> {
        least_free(&self.parts.runtime.storage().await.ok()?)
    }

    fn image_cache(&self) -> Option<Arc<dyn ImageCache>> {
        self.collector.cache.get()?.upgrade()
    }
}

#[cfg(test)]
mod tests {
    use godwit_containers::image::book::{BroughtImage, RESERVATION};
    use godwit_protocol::ImageId;

    use super::*;
    use crate::disk::Need;

    #[test]
    fn only_unneeded_images_that_can_be_had_again_are_collected() {
        let image = |arrival| {
            let brought = Some(BroughtImage { arrival, ..BroughtImage::default() });
            SurveyedImage { id: ImageId([1; 32]), names: Vec::new(), bytes: 1, brought, needs: Vec::new() }
        };
        let (later, received, pulled) = (Time(FIRST_USE.0), image(Arrival::Received), image(Arrival::Pulled));
        assert!(is_collectable(&received, false, Time(0)) && is_collectable(&pulled, true, later));
        assert!(!is_collectable(&pulled, false, later) && !is_collectable(&pulled, true, Time(1)));
        let brought = Some(BroughtImage { reserved: Some(Time(0)), ..BroughtImage::default() });
        let reserved = SurveyedImage { brought, ..received.clone() };
        assert!(is_collectable(&reserved, true, Time(RESERVATION.0)));
        for kept in [
            reserved,
            image(Arrival::Uploaded),
            SurveyedImage { brought: None, ..received.clone() },
            SurveyedImage { names: vec!["tagged-by-the-owner:1".to_owned()], ..received.clone() },
            SurveyedImage { needs: vec![Need::OPERATION], ..received },
        ] {
            assert!(!is_collectable(&kept, true, later), "{kept:?}");
        }
    }
}
