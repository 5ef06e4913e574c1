//! Finds and brings images through the [`ImageBook`], and has unneeded ones collected before an operation fails for disk space.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures::TryFutureExt;
use godwit_layer::{LayerError, SessionError};
use godwit_options::error::chain;
use godwit_protocol::ImageId;

use super::Containers;
use crate::ErrorKind;
use crate::blocking::on_thread;
use crate::disk::{self, tree_size};
use crate::image::book::{Arrival, ImageBook, Room};

/// The free bytes that a new container should find: file sync stops at 64 MiB, and the engines want 16 MiB beside an image.
const HEADROOM: u64 = 96 << 20;

impl Containers {
    pub(crate) fn with_image_book(self, book: &ImageBook) -> Self {
        Self { image_book: book.clone(), ..self }
    }

    pub(super) async fn touch_image(&self, image: ImageId) -> Result<bool, ErrorKind> {
        self.image_book.touch(image).await;
        self.engine.has_image(image).await
    }

    pub(super) async fn touch_named(&self, reference: &str) -> Result<Option<ImageId>, ErrorKind> {
        let Some(image) = self.engine.image_named(reference).await? else { return Ok(None) };
        Ok(self.touch_image(image).await?.then_some(image))
    }

    /// The image of a reference, which is pulled if it is absent.
    pub(super) async fn pull_noted(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        // A Kubernetes node's containerd may have a newer image of that name.
        match self.touch_named(reference).await?.filter(|_| !self.engine.has_pods()) {
            Some(image) => Ok(image),
            None => self.note_pull(reference, || self.engine.obtain_image(reference)).await,
        }
    }

    /// Runs a pull, and records its image.
    pub(super) async fn note_pull<F>(&self, reference: &str, pull: impl Fn() -> F) -> Result<ImageId, ErrorKind>
    where
        F: Future<Output = Result<ImageId, ErrorKind>>,
    {
        tracing::debug!(reference, "image.pull");
        self.bring_named(Arrival::Pulled, pull, |image| *image).await
    }

    pub(super) async fn add_noted(
        &self,
        archive: PathBuf,
        name: Option<String>,
    ) -> Result<(ImageId, Vec<String>), ErrorKind> {
        let size = archive.metadata().map_or(0, |file| file.len());
        self.image_book.make_room(Room::free(size.saturating_mul(2).saturating_add(HEADROOM))).await;
        let add = || self.engine.add_image(archive.clone(), name.clone());
        self.bring_named(Arrival::Uploaded, add, |(image, _)| *image).await
    }

    /// Gives an image a name that is free. The image then counts as uploaded, since no registry may have it.
    pub(super) async fn name_noted(&self, image: ImageId, name: String) -> Result<(), ErrorKind> {
        if self.engine.image_named(&name).await?.is_some() {
            return Ok(());
        }
        let tag = || self.engine.tag_image(image, name.clone()).map_ok(move |()| image);
        self.bring_named(Arrival::Uploaded, tag, |image| *image).await.map(drop)
    }

    /// Loads an image from another site, unless the engine has it.
    pub(super) async fn load_noted(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        let (book, _hold) = (&self.image_book, self.image_book.hold_arrivals());
        if self.touch_image(image).await? {
            return Ok(());
        }
        // An engine has the layers twice while it loads them, and the layer cache keeps the directory's files.
        let size = tree_size(&dir);
        book.make_room(Room {
            free: size.saturating_mul(2).saturating_add(HEADROOM),
            arriving: size.saturating_mul(3),
        })
        .await;
        // The entry comes first, because the engine may complete a load that was cancelled.
        book.images().remove(&image);
        book.note(image, Arrival::Received, Vec::new());
        book.save().await;
        self.with_room(|| self.engine.load_image(image, dir.clone())).await?;
        self.sync_engine().await
    }

    /// Syncs the engine's storage. An engine records an image or a container before its files are on the disk, so a power cut would
    /// leave one with empty files, which no later pull repairs.
    pub(super) async fn sync_engine(&self) -> Result<(), ErrorKind> {
        let mut directories = self.engine.storage().unwrap_or_else(|| vec![self.config.state.clone()]);
        directories.retain(|directory| directory.exists());
        on_thread(move || disk::sync(&directories)).await
    }

    pub(super) async fn save_held(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        let _hold = self.image_book.hold_arrivals();
        self.image_book.touch(image).await;
        self.with_room(|| self.engine.save_image(image, dir.clone())).await
    }

    pub(super) async fn make_headroom(&self) {
        self.image_book.make_room(Room::free(HEADROOM)).await;
    }

    /// Runs idempotent work, and runs it once more if it has failed for disk space that a collection then frees.
    pub(super) async fn with_room<T, F>(&self, work: impl Fn() -> F) -> Result<T, ErrorKind>
    where
        F: Future<Output = Result<T, ErrorKind>>,
    {
        let cause = match work().await {
            Ok(done) => return Ok(done),
            Err(cause) => cause,
        };
        let Some(room) = lacking_room(&cause) else { return Err(cause) };
        if self.image_book.make_room(room).await { work().await } else { Err(cause) }
    }

    /// Brings an image whose id is not known in advance. One that the host had before does not enter the book.
    async fn bring_named<T, F>(
        &self,
        arrival: Arrival,
        bring: impl Fn() -> F,
        image_of: fn(&T) -> ImageId,
    ) -> Result<T, ErrorKind>
    where
        F: Future<Output = Result<T, ErrorKind>>,
    {
        let (book, _hold) = (&self.image_book, self.image_book.hold_arrivals());
        let held = book.held();
        let (mut present, mut named) = (self.engine.images().await?, self.engine.named_images().await?);
        if arrival == Arrival::Pulled {
            let all: BTreeSet<_> = present.iter().map(|known| known.image).collect();
            let with_name: BTreeSet<_> = named.iter().map(|known| known.image).collect();
            book.note_nameless(&all, &with_name, &held).await;
        }
        let mut brought = self.with_room(&bring).await?;
        if !self.touch_image(image_of(&brought)).await? {
            // The engine had it, and a collection has removed it before its id was known.
            (present, named) = (Vec::new(), Vec::new());
            brought = bring().await?;
        }
        let image = image_of(&brought);
        if present.iter().all(|known| known.image != image) {
            self.sync_engine().await?;
            book.images().remove(&image);
        } else if !book.images().contains_key(&image) {
            return Ok(brought);
        }
        let after = self.engine.named_images().await?.into_iter().filter(|one| one.image == image);
        let is_new = |name: &String| !named.iter().any(|one| one.image == image && one.names.contains(name));
        book.note(image, arrival, after.flat_map(|one| one.names).filter(is_new).collect());
        book.save().await;
        Ok(brought)
    }
}

/// The room whose lack has caused an error, if that is its cause.
pub(super) fn lacking_room(cause: &ErrorKind) -> Option<Room> {
    match cause {
        ErrorKind::DiskFull { needed, .. } => Some(Room::free(needed.saturating_add(HEADROOM))),
        ErrorKind::Layer(LayerError::Full(_) | LayerError::NoRoom(_))
        | ErrorKind::Session(SessionError::Layer(LayerError::Full(_) | LayerError::NoRoom(_))) => Some(Room::ALL),
        // Docker and skopeo give the system's error only as text.
        _ => chain(cause).to_lowercase().contains("no space left on device").then_some(Room::ALL),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_for_disk_space_start_a_collection() {
        let pull = |reason: &str| ErrorKind::Pull { reference: "app".to_owned(), reason: reason.to_owned() };
        for full in
            [pull("write /x: no space left on device"), LayerError::NoRoom(1).into(), LayerError::Full(1).into()]
        {
            assert!(lacking_room(&full).is_some(), "{full}");
        }
        assert!(lacking_room(&pull("manifest unknown")).is_none());
    }
}
