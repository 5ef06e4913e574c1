//! The images that a site keeps beside its engine: cached layers to serve, and partial transfers to continue.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_chunks::manifest_of;
use godwit_containers::image::book::ImageBook;
use godwit_containers::traits::ImageOps;
use godwit_containers::{ErrorKind, image};
use godwit_options::error::chain;
use godwit_protocol::handoff::manifest::Manifest;
use godwit_protocol::{ImageId, LayerId};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::OwnedMutexGuard;
use tracing::{debug, warn};

use super::context::{Failure, make, remove};
use super::layer_cache::LayerCache;
use crate::disk::ImageCache;

/// The number of interrupted image transfers whose data is kept for a retry.
pub(super) const BROKEN_MAX: usize = 2;

/// The image data that a site stores outside its engine: the layer cache and partial transfers.
pub struct Images {
    runtime: Arc<dyn ImageOps>,
    dir: PathBuf,
    pub(super) cache: LayerCache,
    pub(super) book: ImageBook,
    /// Allows one export at a time, because an engine exports whole images, which is heavy on disk and CPU.
    saving: Arc<tokio::sync::Mutex<()>>,
    /// A lock for each incoming image. A second transfer of the image waits, and then finds it in the engine.
    turns: Mutex<BTreeMap<ImageId, Arc<tokio::sync::Mutex<()>>>>,
}

impl Images {
    /// Opens the image store in `dir`, with an empty layer cache.
    ///
    /// # Errors
    /// Fails if the store's directories cannot be emptied or created.
    pub fn open(runtime: Arc<dyn ImageOps>, dir: PathBuf) -> io::Result<Self> {
        let cache = LayerCache::open(dir.join("shelf"))?;
        std::fs::create_dir_all(dir.join("coming"))?;
        Ok(Self { runtime, dir, cache, book: ImageBook::default(), saving: Arc::default(), turns: Mutex::default() })
    }

    pub fn with_book(self, book: ImageBook) -> Self {
        Self { book, ..self }
    }

    /// Stages an image's files in `dir` for serving, from the layer cache or else by an export from the engine.
    pub(super) async fn lay_out(self: &Arc<Self>, image: ImageId, dir: &Path) -> Result<Manifest, Failure> {
        let turn = Arc::clone(&self.saving).lock_owned().await;
        if let Some(manifest) = self.take(image, dir).await? {
            return Ok(manifest);
        }
        let (saved, manifest) = self.save(image, turn).await?;
        remove(dir).await?;
        let failed = |source| Failure::Io { what: "stage an image in", path: dir.to_owned(), source };
        std::fs::rename(saved.path(), dir).map_err(failed)?;
        Ok(manifest)
    }

    /// Hard-links an image from the layer cache into `dir`. Returns `None` if a file is missing or damaged.
    pub(super) async fn take(&self, image: ImageId, dir: &Path) -> Result<Option<Manifest>, Failure> {
        remove(dir).await?;
        make(dir).await?;
        let failed = |source| Failure::Io { what: "stage an image in", path: dir.to_owned(), source };
        let mut names = vec![image.to_string()];
        if !self.cache.take(&names, dir).map_err(failed)? {
            return Ok(None);
        }
        let layers = image::layers(image, dir).unwrap_or_default();
        names.extend(layers.iter().map(ToString::to_string));
        // The manifest comes first, because a collection may empty the cache at any time.
        let manifest = self.cache.manifest(&names);
        if manifest.files.len() < names.iter().collect::<BTreeSet<_>>().len() {
            return Ok(None);
        }
        if !self.cache.take(&names, dir).map_err(failed)? {
            return Ok(None);
        }
        if let Err(failure) = check(image, layers.into_iter().collect(), dir).await {
            warn!(failure = chain(&failure), "a cached image is damaged: exporting it from the engine again");
            self.cache.forget(Some(&names)).map_err(failed)?;
            return Ok(None);
        }
        Ok(Some(manifest))
    }

    /// Exports an image from the engine into a temporary directory. The engine continues even if the caller is cancelled, so a
    /// spawned task holds the lock until the export ends, and caches the image for the next caller.
    async fn save(self: &Arc<Self>, image: ImageId, turn: OwnedMutexGuard<()>) -> Result<(TempDir, Manifest), Failure> {
        let images = Arc::clone(self);
        let save = async move {
            let _turn = turn;
            let dir = images.cache.dir();
            let dir =
                tempfile::tempdir_in(dir).map_err(|source| Failure::Io { what: "use", path: dir.into(), source })?;
            images.runtime.save_image(image, dir.path().to_owned()).await?;
            let manifest = manifest_of(dir.path()).await?;
            images.keep(image, dir.path(), &manifest);
            Ok((dir, manifest))
        };
        tokio::spawn(save).await.unwrap_or_else(|error| Err(refused(error.into())))
    }

    /// Adds an image's files to the layer cache, for the next site that needs them.
    pub(super) fn keep(&self, image: ImageId, dir: &Path, manifest: &Manifest) {
        if let Err(error) = self.cache.keep(image, dir, manifest) {
            warn!(%error, "cannot cache an image: it will be exported from the engine again");
        }
    }

    /// Returns the cache directory and the manifest of those `layers` that this site can serve to another member. An engine
    /// exports only whole images, so a cache miss exports an image that consists only of requested layers.
    pub async fn lend(self: &Arc<Self>, layers: Vec<LayerId>) -> (PathBuf, Manifest) {
        let asked: BTreeSet<LayerId> = layers.into_iter().collect();
        let names: Vec<String> = asked.iter().map(ToString::to_string).collect();
        // Do not wait for a running export: the requesting site can pull from other members.
        if self.cache.manifest(&names).files.len() < names.len()
            && let Ok(turn) = Arc::clone(&self.saving).try_lock_owned()
            && let Err(failure) = self.fill_cache(&asked, turn).await
        {
            debug!(failure = chain(&failure), "cannot export an image from the engine for another site");
        }
        (self.cache.dir().to_owned(), self.cache.layers(&names))
    }

    async fn fill_cache(self: &Arc<Self>, asked: &BTreeSet<LayerId>, turn: OwnedMutexGuard<()>) -> Result<(), Failure> {
        let images = self.runtime.images().await?;
        let within = images.into_iter().filter(|image| image.layers.iter().all(|layer| asked.contains(layer)));
        let Some(best) = within.max_by_key(|image| image.layers.len()) else { return Ok(()) };
        let names: Vec<String> = best.layers.iter().map(ToString::to_string).collect();
        let distinct: BTreeSet<&String> = names.iter().collect();
        if self.cache.manifest(&names).files.len() < distinct.len() {
            self.save(best.image, turn).await?;
        }
        Ok(())
    }

    pub(super) fn turn(&self, image: ImageId) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(image).or_default())
    }

    /// The directory into which an image's layers are pulled.
    pub(super) fn coming(&self, image: ImageId) -> PathBuf {
        self.dir.join("coming").join(image.to_string())
    }

    /// Removes the data of interrupted transfers, except for the newest `keep`. Returns whether any was removed.
    pub(super) fn clear_broken(&self, keep: usize) -> bool {
        self.turns.lock().retain(|_, turn| Arc::strong_count(turn) > 1);
        let busy: Vec<String> = self.turns.lock().keys().map(ToString::to_string).collect();
        let mut left: Vec<_> = std::fs::read_dir(self.dir.join("coming"))
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| !busy.iter().any(|image| entry.file_name().to_string_lossy().starts_with(image)))
            .map(|entry| (entry.metadata().and_then(|meta| meta.modified()).ok(), entry.path()))
            .collect();
        left.sort();
        left.truncate(left.len().saturating_sub(keep));
        // A directory that cannot be removed is tried again at the next call.
        left.iter().filter(|(_, path)| godwit_os::disk::remove_tree(path).is_ok()).count() > 0
    }
}

impl ImageCache for Images {
    fn bytes(&self) -> u64 {
        self.cache.bytes()
    }

    fn clear(&self, with_partial: bool) -> bool {
        let broken = with_partial && self.clear_broken(0);
        self.cache.forget(None).unwrap_or(false) || broken
    }
}

/// Verifies the image's configuration and the given layers in `dir` against their digests.
pub(super) async fn check(image: ImageId, layers: BTreeSet<LayerId>, dir: &Path) -> Result<(), Failure> {
    let dir = dir.to_owned();
    let checked = tokio::task::spawn_blocking(move || {
        image::layers(image, &dir)?;
        image::check(image, &layers, &dir)
    });
    checked.await.unwrap_or_else(|error| Err(error.into())).map_err(refused)
}

pub(super) fn refused(cause: ErrorKind) -> Failure {
    godwit_containers::Error { operation: "transfer an image", container: None, cause }.into()
}
