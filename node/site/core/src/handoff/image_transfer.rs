//! Transfers images between sites: only the missing layers, from all members that have them.
//!
//! ```text
//! target                                             source                      other members
//! ImageWanted, repeated until answered ------------> saves the image once
//! <- its configuration: its digest is in the ledger
//! <- layers that no image here has, from ----------- all that is missing, and -- what they have of the image
//! each layer is checked against the configuration, and the engine loads what it lacks
//! ```
//!
//! The data of an interrupted transfer stays in `images/coming`, for the next transfer of the same image.
//!
//! Invariant: the image digest in the ledger covers every byte that reaches the engine, whichever site sent it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use godwit_chunks::{Part, PartKey, PullError};
use godwit_containers::image::book::Room;
use godwit_containers::{Layered, image};
use godwit_ledger::state::State;
use godwit_net::Endpoint;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::handoff::manifest::Manifest;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{ImageId, LayerId, OfferId, SiteId};
use tracing::warn;

use super::context::{Context, Failure, remove};
use super::image_store::{BROKEN_MAX, check, refused};
use crate::context::OwedProof;
use crate::disk::ImageCache;

/// The most members that are asked for an image's layers. Asking more would gain little.
const MEMBERS_MAX: usize = 8;

/// Connected members other than the source that may have an image. Those that run it come first.
pub fn members_with(image: ImageId, source: SiteId, state: &State, net: &Endpoint) -> Vec<SiteId> {
    let is_other = |site: &SiteId| *site != source && state.member(site).is_some_and(|its| its.role != Role::Observer);
    let mut members: Vec<SiteId> = net.connected().into_iter().filter(is_other).collect();
    members
        .sort_by_cached_key(|site| (!state.containers_of(site).any(|(_, its)| its.register.image.id == image), *site));
    members.truncate(MEMBERS_MAX);
    members
}

/// The interval at which the target repeats `ImageWanted`, because direct messages may be lost.
const SAY_AGAIN: Duration = Duration::from_secs(5);

impl Context {
    /// Sends `ImageWanted` to the source repeatedly, until the future is dropped.
    pub(super) async fn want_image(&self, offer: OfferId, source: SiteId) -> ! {
        loop {
            if let Err(failure) = self.net.send_word(source, &DirectMessage::ImageWanted { offer }).await {
                warn!(offer = %offer.short(), %failure, "cannot request the image");
            }
            tokio::time::sleep(SAY_AGAIN).await;
        }
    }

    // H4, source: exports the image and lets the target pull it.
    pub(super) async fn publish_image(&self, offer: OfferId, image: ImageId, target: SiteId) -> Result<(), Failure> {
        let key = PartKey { offer, part: Part::Image };
        if self.server.offers(&key, target) {
            return Ok(()); // A repeated `ImageWanted`: the image is already published.
        }
        let dir = self.disk(offer, "image");
        let manifest = self.images.lay_out(image, &dir).await?;
        self.server.publish(key, &dir, manifest, target)?;
        Ok(())
    }

    /// Gets the image unless the engine has it already. A source that owes a proof must send its configuration all the same.
    // H4, target
    pub(super) async fn obtain_image(
        &self,
        offer: OfferId,
        image: ImageId,
        source: SiteId,
        members: Vec<SiteId>,
        owed: Option<&OwedProof>,
    ) -> Result<(), Failure> {
        if let Some(owed) = owed {
            tokio::select! {
                pulled = self.pull_configuration(offer, image, source) => pulled?,
                never = self.want_image(offer, source) => never,
            };
            owed.settle().await;
        }
        self.load_if_absent(offer, image, source, members).await
    }

    /// Pulls, verifies and loads the image, unless the engine has it already.
    async fn load_if_absent(
        &self,
        offer: OfferId,
        image: ImageId,
        source: SiteId,
        members: Vec<SiteId>,
    ) -> Result<(), Failure> {
        if self.runtime.image_present(image).await? {
            return Ok(());
        }
        let _hold = self.images.book.hold_arrivals();
        let turn = self.images.turn(image);
        let _turn = self.unless_ended(offer, turn.lock()).await?;
        if self.runtime.image_present(image).await? {
            return Ok(());
        }
        self.images.clear_broken(BROKEN_MAX);
        let dir = self.images.coming(image);
        let (layers, manifest) = tokio::select! {
            pulled = self.pull_image(offer, image, source, members, &dir) => pulled?,
            never = self.want_image(offer, source) => never,
        };
        let loaded = match check(image, layers, &dir).await {
            Ok(()) => self.runtime.load_image(image, dir.clone()).await.map_err(Failure::from),
            refused => refused,
        };
        if loaded.is_ok() {
            self.images.keep(image, &dir, &manifest);
        }
        // Remove the files after a failure too: a rejected image is of no use to a retry.
        remove(&dir).await?;
        loaded
    }

    /// Pulls the image's configuration and the layers that the engine lacks. Returns those layers and the manifest.
    async fn pull_image(
        &self,
        offer: OfferId,
        image: ImageId,
        source: SiteId,
        members: Vec<SiteId>,
        dir: &Path,
    ) -> Result<(BTreeSet<LayerId>, Manifest), Failure> {
        let layers = self.pull_configuration(offer, image, source).await?;
        let lacking = image::lacking(&layers, self.base_of(&layers).await?.as_slice());
        let files = lacking.iter().map(ToString::to_string).chain([image.to_string()]).collect();
        let pull = self.part(offer, Part::Image, source, dir).only(files).with_help(members, layers);
        let pulled = match self.pull(pull.clone()).await {
            Err(Failure::Pull(PullError::DiskFull { .. })) if self.make_room().await => self.pull(pull).await?,
            pulled => pulled?,
        };
        Ok((lacking, pulled.manifest))
    }

    /// Pulls the image's configuration from the source alone, checks it against the id, and returns its layers.
    async fn pull_configuration(
        &self,
        offer: OfferId,
        image: ImageId,
        source: SiteId,
    ) -> Result<Vec<LayerId>, Failure> {
        let dir = self.disk(offer, "image");
        self.pull(self.part(offer, Part::Image, source, &dir).only([image.to_string()].into())).await?;
        image::layers(image, &dir).map_err(refused)
    }

    /// The engine's image that shares the most of these layers. Looking it up keeps it from being collected during the transfer.
    async fn base_of(&self, layers: &[LayerId]) -> Result<Option<Layered>, Failure> {
        let shared = |other: &Layered| layers.iter().zip(&other.layers).take_while(|(one, its)| one == its).count();
        let last_used =
            |other: &Layered| self.images.book.images().get(&other.image).map_or(u64::MAX, |it| it.last_used.0);
        let best = self.runtime.images().await?.into_iter().max_by_key(|other| (shared(other), last_used(other)));
        let Some(best) = best.filter(|best| shared(best) > 0) else { return Ok(None) };
        Ok(self.runtime.image_present(best.image).await?.then_some(best))
    }

    /// Frees disk space by dropping partial transfers, the layer cache and unneeded images. Returns whether anything was removed.
    async fn make_room(&self) -> bool {
        let was_cached = self.images.clear(true);
        self.images.book.make_room(Room::ALL).await || was_cached
    }
}
