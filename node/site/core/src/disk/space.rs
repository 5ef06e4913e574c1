//! Measures what takes the disk, for `godwit df` and the metrics, and collects the site's own leftovers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::view::{DiskSpace, DiskView, Problem};
use godwit_config::storage::layout::BACKUP_CACHE;
use godwit_containers::engine::docker::image_copy_bytes;
use godwit_containers::image::book::Room;
use godwit_containers::traits::ProtectionOps;
use godwit_os::deadline::scaled;
use godwit_space::{EngineFiles, space_of};

use super::DiskKeeper;
use crate::keeper::{Keepers, Next, Outcome};

/// The interval at which the metrics get the free space, which takes one system call for each disk.
const SPACE_EVERY: Duration = Duration::from_secs(60);

/// The metrics get the parts again once free space has changed by this share of a disk, or after [`PARTS_EVERY`].
const CHANGE_SHARE: u64 = 200;
const PARTS_EVERY: Duration = Duration::from_secs(6 * 3600);

/// The least pause after such a measurement, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 2000;

/// The time for which a full disk waits for the collection of leftovers, which then goes on beside the stops.
const LEFTOVERS_WAIT: Duration = Duration::from_secs(5);

/// A disk is short below this many free bytes, or below this share of a small one.
const SHORT_BYTES: u64 = 1 << 30;
const SHORT_SHARE: u64 = 10;

fn is_short(space: &DiskSpace) -> bool {
    space.free_bytes < SHORT_BYTES.min(space.size_bytes / SHORT_SHARE)
}

/// The last measurement of the parts for the metrics.
struct Measured {
    disks: [Option<DiskSpace>; 2],
    at: Instant,
    cost: Duration,
}

impl DiskKeeper {
    pub(super) fn watch_space(self: &Arc<Self>, keepers: &Keepers) {
        let keeper = keepers.define("set-aside", "finish the removal of set-aside data").also_during_rebuild();
        keeper.spawn(Arc::clone(self), |this| {
            Box::pin(async move {
                this.blocking(|keeper| keeper.set_aside.sweep()).await;
                Ok(Next::Idle)
            })
        });
        // The first measurement leaves the disk to the containers that are starting.
        let first = Measured { disks: [None; 2], at: Instant::now(), cost: SPACE_EVERY / PAUSE_FACTOR / 2 };
        let keeper = keepers.define("disk-use", "measure the disk").also_during_rebuild();
        keeper.spawn((Arc::clone(self), first), |(this, last)| Box::pin(this.update_metrics(last)));
    }

    async fn update_metrics(self: &Arc<Self>, last: &mut Measured) -> Outcome {
        let disks = self.disks().await;
        let has_changed = last.disks.iter().zip(disks).any(|pair| match pair {
            (Some(before), Some(now)) => before.free_bytes.abs_diff(now.free_bytes) > now.size_bytes / CHANGE_SHARE,
            (before, now) => before.is_some() != now.is_some(),
        });
        if last.at.elapsed() >= last.cost * PAUSE_FACTOR && (has_changed || last.at.elapsed() >= PARTS_EVERY) {
            let at = Instant::now();
            self.usage(String::new()).await;
            *last = Measured { disks, at, cost: at.elapsed() };
        }
        Ok(Next::After(SPACE_EVERY))
    }

    /// Reads the disk of the data directory and the engine's fullest one, also for the metrics.
    async fn disks(&self) -> [Option<DiskSpace>; 2] {
        let paths = self.parts.runtime.storage().await.unwrap_or_default();
        let engine = paths.iter().filter_map(|path| space_of(path)).min_by_key(|space| space.free_bytes);
        self.shared().engine_paths = paths;
        [("data", space_of(&self.data_dir)), ("engine", engine)]
            .map(|(disk, space)| space.inspect(|space| self.parts.metrics.disk.set_space(disk, *space)))
    }

    /// Whether the disk of the data directory will soon be full.
    pub(super) fn is_data_disk_short(&self) -> bool {
        space_of(&self.data_dir).as_ref().is_some_and(is_short)
    }

    /// The problem of a disk of the data directory or of the engine that will soon be full.
    pub(super) fn space_problem(&self) -> Option<Problem> {
        let engine = self.shared().engine_paths.clone();
        let mut disks = [&self.data_dir].into_iter().chain(&engine).filter_map(|path| Some((path, space_of(path)?)));
        let (path, space) = disks.find(|(_, space)| is_short(space))?;
        let (free, size) = (space.free_bytes >> 20, space.size_bytes >> 20);
        Some(Problem {
            problem: format!("the disk of {} runs short: {free} of its {size} MiB are free", path.display()),
            remedy: Some("free space on it: `godwit df` shows what takes it".to_owned()),
        })
    }

    /// Measures all parts now, also for the metrics.
    pub async fn usage(self: &Arc<Self>, site_name: String) -> DiskView {
        let _turn = self.measuring.lock().await;
        let containers = self.containers().await;
        let note = containers.is_none().then(|| "the engine does not answer, so its containers are missing".to_owned());
        self.measure_new_images().await;
        let brought: u64 = self.parts.runtime.image_book.images().values().map(|one| one.bytes).sum();
        let storage = self.parts.runtime.storage().await.unwrap_or_default();
        let copies = self.blocking(move |_| image_copy_bytes(&storage)).await;
        let image_bytes = copies + if self.collector.shares_engine { brought } else { 0 };
        let files = EngineFiles { containers: containers.unwrap_or_default(), image_bytes };
        let parts = self.blocking(move |it| godwit_space::measure(&it.data_dir, &it.set_aside, &files)).await;
        self.parts.metrics.disk.set_parts(&parts);
        let ([data, engine], used_bytes) = (self.disks().await, parts.values().sum::<u64>());
        DiskView { site_name, data, engine, used_bytes, parts, note }
    }

    /// Frees what the site can spare on a full disk: its caches, unneeded images, and prunable blocks.
    /// Returns at once if an earlier collection still runs.
    pub(super) async fn collect_leftovers(self: &Arc<Self>) {
        let Ok(turn) = Arc::clone(&self.collecting).try_lock_owned() else { return };
        let this = Arc::clone(self);
        let collection = tokio::spawn(async move {
            let _turn = turn;
            if this.parts.reserve.is_needed() {
                this.clear_image_cache(true).await;
                if let Ok(_unused) = this.backup_cache.try_write() {
                    drop(godwit_containers::disk::remove_tree(this.data_dir.join(BACKUP_CACHE)).await);
                }
                this.collect_images(Room::free(this.reserve_bytes)).await;
            }
            if let Some(error) = this.blocking(|keeper| keeper.parts.retention.prune().err()).await {
                tracing::warn!(%error, "cannot prune the ledger on a full disk");
            }
        });
        drop(tokio::time::timeout(scaled(LEFTOVERS_WAIT), collection).await);
    }
}
