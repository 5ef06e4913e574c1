//! Copies the image of a container that does not run into the [shelter](super::shelter), and loads it again after a prune.
//!
//! Docker spares only the images of containers that it still has. A copy stays until the last container of its image is removed.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use godwit_protocol::ImageId;
use parking_lot::Mutex;

use super::shelter::{Record, delete, make_dir};
use super::{DockerRuntime, Exposure, Store};
use crate::blocking::on_thread;
use crate::disk::{free_bytes, list_dir, sync};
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
}

impl DockerRuntime {
    fn image_copy(&self, image: ImageId) -> PathBuf {
        self.shelter.images().join(image.to_string())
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
                // Containerd's store gives a digest to an image of no registry too.
                let has_registry = engine.store == Store::Engine && !record.image_digests.is_empty();
                Exposure::Image.note(&engine.config.run, record.container, failure.as_ref().filter(|_| !has_registry));
            }
            engine.collect_image_copies().await;
        });
    }

    async fn copy_image(&self, image: ImageId) -> Result<(), ErrorKind> {
        let (_alone, copy, dir) = (self.copies.writing.lock().await, self.image_copy(image), self.shelter.images());
        if copy.exists() || !self.is_image_used(image) {
            return Ok(());
        }
        make_dir(&dir).map_err(ErrorKind::io("create", &dir))?;
        // Docker writes its export to the same disk first.
        let (needed, free) = (self.image_size(image).await?.saturating_mul(2) + HEADROOM_BYTES, free_bytes(&dir)?);
        if free < needed {
            return Err(ErrorKind::DiskFull { path: dir, needed, free });
        }
        let partial = copy.with_extension(format!("{:08x}", rand::random::<u32>()));
        self.save_image_into(image, partial.clone()).await?;
        on_thread(move || {
            sync(std::slice::from_ref(&partial))?;
            rename_synced(&partial, &copy).map_err(ErrorKind::io("move", &partial))
        })
        .await
    }

    fn is_image_used(&self, image: ImageId) -> bool {
        !self.shelter.select(|record| record.image == Some(image) && !record.is_removed).is_empty()
    }

    /// Deletes the partial copies, and those that no container needs. While a copy is written, its task does that afterwards.
    pub(super) async fn collect_image_copies(&self) {
        let Ok(_alone) = self.copies.writing.try_lock() else { return };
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
