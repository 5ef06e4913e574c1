//! Copies a container's image into the [shelter](super::shelter), and loads it again after a prune.
//!
//! Docker spares only the images of containers that it still has. An image that may be in no registry is copied when its container
//! starts or arrives, because an exit or a power cut gives no notice. Any other is copied when its container comes to rest. A copy
//! stays until the last container of its image is removed.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use godwit_protocol::ImageId;
use parking_lot::Mutex;
use tokio::sync::MutexGuard;

use super::shelter::{Record, delete, make_dir};
use super::{DockerRuntime, Exposure, Store};
use crate::blocking::on_thread;
use crate::disk::{free_bytes, list_dir};
use crate::tree_move::rename_synced;
use crate::{ErrorKind, Spec};

/// The free space that a copy must leave on Docker's disk.
const HEADROOM_BYTES: u64 = 1 << 30;

/// The pause after a copy has failed or lacked room.
const RETRY: Duration = Duration::from_secs(60);

/// The copies that are being made.
#[derive(Default)]
pub(super) struct ImageCopies {
    /// When the last attempt to copy each image began.
    begun: Mutex<HashMap<ImageId, Instant>>,
    /// Held while a copy is written, so that two do not count on the same room.
    writing: tokio::sync::Mutex<()>,
    /// Whether this process has looked for the partial copies of an earlier one.
    has_collected: AtomicBool,
}

impl DockerRuntime {
    fn image_copy(&self, image: ImageId) -> PathBuf {
        self.shelter.images().join(image.to_string())
    }

    /// Whether a container's image is known to have come from a registry. Containerd's store gives a digest to every image.
    pub(super) fn has_registry(&self, record: &Record) -> bool {
        self.store == Store::Engine && !record.image_digests.is_empty()
    }

    /// Begins to copy a container's image, unless there is a copy.
    pub(super) fn copy_image_of(&self, record: &Record) {
        let Some(image) = record.image else { return };
        let mut begun = self.copies.begun.lock();
        if begun.get(&image).is_some_and(|at| at.elapsed() < RETRY) || self.image_copy(image).exists() {
            return;
        }
        begun.insert(image, Instant::now());
        let engine = self.clone();
        tokio::spawn(async move {
            let failure = engine.copy_image(image).await.err();
            for record in engine.shelter.select(|record| record.image == Some(image) && !record.is_removed) {
                let cause = failure.as_ref().filter(|_| !engine.has_registry(&record));
                Exposure::Image.note(&engine.config.run, record.container, cause);
            }
            engine.collect_image_copies().await;
        });
    }

    async fn copy_image(&self, image: ImageId) -> Result<(), ErrorKind> {
        let (_alone, copy, dir) = (self.copies.writing.lock().await, self.image_copy(image), self.shelter.images());
        if copy.exists() || !self.is_image_used(image) {
            return Ok(());
        }
        let partial = copy.with_extension(format!("{:08x}", rand::random::<u32>()));
        if !self.link_image(image, partial.clone()).await? {
            make_dir(&dir).map_err(ErrorKind::io("create", &dir))?;
            // Docker writes its export to the same disk first.
            let (needed, free) = (self.image_size(image).await?.saturating_mul(2) + HEADROOM_BYTES, free_bytes(&dir)?);
            if free < needed {
                return Err(ErrorKind::DiskFull { path: dir, needed, free });
            }
            self.save_image_into(image, partial.clone()).await?;
        }
        on_thread(move || {
            // File by file: a sync of the file system would also wait for the writes of all containers.
            let sync =
                |path: &Path| File::open(path).and_then(|file| file.sync_all()).map_err(ErrorKind::io("sync", path));
            list_dir(&partial)?.iter().chain([&partial]).try_for_each(|path| sync(path))?;
            rename_synced(&partial, &copy).map_err(ErrorKind::io("move", &partial))
        })
        .await
    }

    /// Copies an image by hard links, which take no room. Returns false unless containerd's store has it on the same mount.
    async fn link_image(&self, image: ImageId, dir: PathBuf) -> Result<bool, ErrorKind> {
        let Some(blobs) = self.blobs().await? else { return Ok(false) };
        on_thread(move || {
            make_dir(&dir).map_err(ErrorKind::io("create", &dir))?;
            blobs.link(image, &dir).map(|()| true).or_else(|_| delete(&dir).map(|()| false))
        })
        .await
    }

    fn is_image_used(&self, image: ImageId) -> bool {
        !self.shelter.select(|record| record.image == Some(image) && !record.is_removed).is_empty()
    }

    /// Begins to delete the copies that an earlier process has left, at the first call.
    pub(super) fn collect_image_copies_once(&self) {
        if !self.copies.has_collected.swap(true, Ordering::Relaxed) {
            self.collect_image_copies_later();
        }
    }

    /// Deletes the partial copies, and those that no container needs. Does not wait for a copy that is being written.
    pub(super) async fn collect_image_copies(&self) {
        match self.copies.writing.try_lock() {
            Ok(alone) => self.delete_unused_copies(alone).await,
            Err(_) => self.collect_image_copies_later(),
        }
    }

    fn collect_image_copies_later(&self) {
        let engine = self.clone();
        tokio::spawn(async move {
            let alone = engine.copies.writing.lock().await;
            engine.delete_unused_copies(alone).await;
        });
    }

    async fn delete_unused_copies(&self, _alone: MutexGuard<'_, ()>) {
        self.copies.begun.lock().retain(|image, _| self.is_image_used(*image));
        let image_of = |path: &PathBuf| path.file_name()?.to_str()?.parse::<ImageId>().ok();
        let mut unused = list_dir(&self.shelter.images()).unwrap_or_default();
        unused.retain(|path| !image_of(path).is_some_and(|image| self.is_image_used(image)));
        // A copy loses its name before its first file.
        let remove = |path: &PathBuf| {
            let nameless = path.with_extension("removed");
            delete(if rename_synced(path, &nameless).is_ok() { &nameless } else { path })
        };
        if !unused.is_empty()
            && let Err(cause) = on_thread(move || unused.iter().try_for_each(remove)).await
        {
            tracing::warn!(%cause, "cannot delete the copy of an image");
        }
    }

    /// Gives Docker a container's image again, with those of its names that are free: from the copy, or else from its registry.
    pub(super) async fn restore_image(&self, record: &Record, spec: &Spec, may_pull: bool) -> Result<(), ErrorKind> {
        let (image, copy) = (spec.image.id, self.image_copy(spec.image.id));
        if self.has_image(image).await? {
            return Ok(());
        }
        if !copy.exists() {
            // A copy that began before the prune can still succeed.
            drop(self.copies.writing.lock().await);
        }
        if copy.exists() {
            self.load_image_from(image, copy).await?;
        } else if let Some(digest) = record.image_digests.first().filter(|_| may_pull) {
            drop(self.pull(digest).await);
        }
        if !self.has_image(image).await? {
            let name = spec.image.reference.as_str();
            return Err(ErrorKind::Unsupported(format!(
                "its files are kept, but its image {name} ({}) is gone; bring it back with `godwit load` or `docker pull`",
                image.short()
            )));
        }
        for name in &record.image_names {
            if self.find_named_image(name).await?.is_none() {
                self.tag(image, name).await?;
            }
        }
        Ok(())
    }
}
