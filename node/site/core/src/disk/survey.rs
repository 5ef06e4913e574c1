//! Lists the engine's images with their origins and needs, and removes one of such a list.
//!
//! Invariant: a removal fails if an operation has found the image since its survey began. An operation that found it earlier
//! was still in progress then, or had left a container or a record that the survey has seen.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ImageNeedKind, ImageOrigin};
use godwit_containers::containers::DiskOps;
use godwit_containers::image::book::{Arrival, ArrivalHold, BroughtImage, RESERVATION};
use godwit_containers::image::full_name;
use godwit_containers::traits::ImageOps;
use godwit_protocol::{ImageId, Time};
use tracing::info;

use super::DiskKeeper;
use super::images::names_of;
use super::needs::{self, Need};
use crate::problem::{engine, stopping};

/// The engine's images at one time, most recently used first. The host's nameless ones are left out unless they are needed.
pub struct Survey {
    pub images: Vec<SurveyedImage>,
    _hold: ArrivalHold,
}

/// An image of a [`Survey`].
#[derive(Clone, Debug)]
pub struct SurveyedImage {
    pub id: ImageId,
    pub names: Vec<String>,
    pub bytes: u64,
    pub brought: Option<BroughtImage>,
    pub needs: Vec<Need>,
}

impl SurveyedImage {
    pub fn origin(&self) -> ImageOrigin {
        let own = self.brought.as_ref().filter(|brought| self.names.iter().all(|name| brought.names.contains(name)));
        match own.map(|brought| brought.arrival) {
            Some(Arrival::Received) => ImageOrigin::Received,
            Some(Arrival::Pulled) => ImageOrigin::Pulled,
            Some(Arrival::Uploaded) => ImageOrigin::Uploaded,
            None => ImageOrigin::Host,
        }
    }

    /// The reference by which its last container named it.
    pub fn reference(&self) -> Option<&String> {
        self.brought.as_ref()?.reference.as_ref()
    }

    pub(super) fn is_reserved(&self, now: Time) -> bool {
        let reserved = self.brought.as_ref().and_then(|brought| brought.reserved);
        reserved.is_some_and(|at| now.0.abs_diff(at.0) < RESERVATION.0)
    }

    fn is_named_by(&self, reference: &str) -> bool {
        // Docker lists no name for an image that was pulled by its digest.
        let mut names = self.names.iter().chain(self.reference().filter(|last| last.contains('@')));
        names.any(|name| full_name(name) == full_name(reference))
            || reference.trim_start_matches("sha256:") == self.id.to_string()
    }
}

impl DiskKeeper {
    pub async fn survey(&self) -> Result<Survey, ApiProblem> {
        let (runtime, book) = (&self.parts.runtime, &self.parts.runtime.image_book);
        let (hold, held) = (book.hold_arrivals(), book.held());
        let present: BTreeSet<_> = runtime.images().await.map_err(engine)?.iter().map(|known| known.image).collect();
        let named = runtime.named_images().await.map_err(engine)?;
        let containers = runtime.container_files().await.map_err(engine)?;
        self.reconcile_book(&present, &held, |image| names_of(&named, image));
        self.measure_new_images().await;

        let state = self.parts.ledger.borrow().clone();
        let warm = self.parts.warm.sizes().into_keys().collect();
        let (mut needed, services) = (needs::of_containers(&state, self.parts.me, &warm), needs::of_services(&state));
        for waiting in crate::waiting_revisions::WaitingRevisions::open(&self.data_dir).all().into_values() {
            let home = state.home(&waiting.signed.body.container);
            needed.entry(waiting.signed.body.image.id).or_default().push(Need { home, ..Need::OPERATION });
        }
        for files in containers {
            let (needs, name) = (needed.entry(files.image).or_default(), Some(files.name));
            if needs.iter().all(|need| need.name != name) {
                let home = state.home(&files.container);
                needs.push(Need { kind: ImageNeedKind::Container, name, reference: None, home });
            }
        }
        let mut images = Vec::new();
        for id in present {
            let brought = book.images().get(&id).cloned();
            let listed = || named.iter().find(|one| one.image == id)?.size;
            let bytes = brought.as_ref().map(|brought| brought.bytes).or_else(listed).unwrap_or(0);
            let needs = needed.remove(&id).unwrap_or_default();
            let mut image = SurveyedImage { id, names: names_of(&named, id), bytes, brought, needs };
            for service in &services {
                if service.reference.as_ref().is_some_and(|reference| image.is_named_by(reference)) {
                    image.needs.push(service.clone());
                }
            }
            if image.needs.is_empty() && held.contains(&id) {
                image.needs.push(Need::OPERATION);
            }
            if image.brought.is_some() || !image.names.is_empty() || !image.needs.is_empty() {
                images.push(image);
            }
        }
        images.sort_by_key(|image| Reverse(image.brought.as_ref().map(|brought| brought.last_used)));
        Ok(Survey { images, _hold: hold })
    }

    /// Drops the entries of images that another program has removed, and adds those that Godwit's own store had before the book.
    fn reconcile_book(
        &self,
        present: &BTreeSet<ImageId>,
        held: &BTreeSet<ImageId>,
        names: impl Fn(ImageId) -> Vec<String>,
    ) {
        let book = &self.parts.runtime.image_book;
        let mut images = book.images();
        let arriving = held | &book.held();
        images.retain(|image, _| present.contains(image) || arriving.contains(image));
        if !self.collector.shares_engine {
            for image in present.difference(&arriving) {
                images.entry(*image).or_insert_with(|| {
                    let names: BTreeSet<_> = names(*image).into_iter().collect();
                    let arrival = if names.is_empty() { Arrival::Received } else { Arrival::Uploaded };
                    BroughtImage { arrival, names, ..BroughtImage::default() }
                });
            }
        }
    }

    pub(super) async fn measure_new_images(&self) {
        let book = &self.parts.runtime.image_book;
        let new: Vec<_> = book.images().iter().filter(|(_, one)| one.bytes == 0).map(|(image, _)| *image).collect();
        for image in new {
            if let Ok(bytes) = self.parts.runtime.image_disk_size(image).await {
                book.images().entry(image).and_modify(|brought| brought.bytes = bytes.max(1));
            }
        }
    }

    /// Removes an image of a survey with all its names. `cause` labels it in the log and the metrics.
    pub async fn remove_surveyed(&self, image: &SurveyedImage, cause: &'static str) -> Result<(), ApiProblem> {
        let (runtime, id, names) = (Arc::clone(&self.parts.runtime), image.id, image.names.clone());
        let removal = runtime.image_book.begin_removal(id).filter(|_| image.needs.is_empty()).ok_or_else(|| {
            ApiProblem::new(Kind::Conflict, "an operation in progress uses the image")
                .remedy("try again when it has ended")
        })?;
        // The engine goes on if the caller is cancelled, and lookups must wait for it.
        let remove = async move {
            let _removal = removal;
            for name in names.into_iter().map(Some).chain([None]) {
                runtime.remove_image(id, name).await.map_err(engine)?;
            }
            runtime.image_book.images().remove(&id);
            runtime.image_book.save().await;
            Ok::<_, ApiProblem>(())
        };
        tokio::spawn(remove).await.map_err(|_| stopping())??;
        self.shared().books.accounts.values_mut().for_each(|balance| drop(balance.images.remove(&id)));
        self.parts.metrics.count_removed_image(cause, image.bytes);
        let name = image.names.first().or(image.reference());
        info!(image = %id.short(), name, bytes = image.bytes, cause, "removed an image that nothing needs");
        Ok(())
    }
}
