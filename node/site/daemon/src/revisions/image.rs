//! Finds a revision's image: at the caller's site, at the owner, at a site that has run it, or in its registry.

use std::env::consts::ARCH;

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::revision::{ImageChoice, RevisionOrder};
use godwit_api::operation::{Operation, Target};
use godwit_api::revision::{ImageWish, RevisionDraft};
use godwit_api::view::Deploy;
use godwit_containers::admission::ServiceImage;
use godwit_containers::containers::UpdateOps;
use godwit_containers::engine::docker::has_login;
use godwit_containers::traits::ImageOps;
use godwit_daemon_core::admission::Way;
use godwit_daemon_core::context::OwedProof;
use godwit_daemon_core::disk::GuestDisk;
use godwit_daemon_core::problem::{engine, unknown};
use godwit_daemon_core::remote::wire::Frame;
use godwit_ledger::state::State;
use godwit_protocol::{ContainerId, Hash, ImageId, SiteId};
use tokio::sync::mpsc;

use super::{Revisions, stored};

/// The sender of a command, and the nonce and the frames of its stream.
pub(crate) type Stream<'a> = (SiteId, Hash, &'a mpsc::Sender<Frame>);

impl Revisions {
    /// The way in which the owner is to find a draft's image, and the image that this site offers.
    pub(super) async fn choose_image(
        &self,
        state: &State,
        draft: &RevisionDraft,
        caller: &Caller,
    ) -> Result<(ImageChoice, Option<ImageId>), ApiProblem> {
        let (container, reference) = (&draft.container, draft.deploy.image.to_string());
        let image_of =
            |number| stored(state, container, number).map(|its| its.image.id).ok_or_else(|| unknown(container));
        Ok(match draft.image {
            ImageWish::Present => (ImageChoice::Present, None),
            ImageWish::Refreshed => (ImageChoice::Present, self.deployments.own_image_for(caller, reference).await),
            ImageWish::Named => (ImageChoice::Named, self.deployments.own_image_for(caller, reference).await),
            ImageWish::Pulled => {
                self.context.progress(&container.to_string(), format!("pull {reference}"), 0, 0);
                (ImageChoice::Named, Some(self.context.runtime.pull_image(reference).await.map_err(engine)?))
            }
            ImageWish::OfRevision(number) if image_of(number)? == image_of(draft.base)? => (ImageChoice::Present, None),
            ImageWish::OfRevision(number) => (ImageChoice::Exact(image_of(number)?), None),
        })
    }

    /// Gets an order's image to this site; none if the container keeps its own.
    pub(super) async fn obtain_image(
        &self,
        state: &State,
        container: ContainerId,
        (order, way): (&RevisionOrder, &Way),
        (sender, nonce, out): Stream<'_>,
    ) -> Result<Option<ImageId>, ApiProblem> {
        let (guest, reference) =
            (self.context.disk.guest_at(state.home(&container).as_ref()), order.deploy.image.as_str());
        let offered = order.offered.as_ref().filter(|(_, architecture)| architecture.as_str() == ARCH);
        let owed = |image| self.context.owed_proof(state, state.home(&container).as_ref(), Some(&sender), image);
        match (offered.map(|(image, _)| *image), order.image) {
            (None, ImageChoice::Present) => Ok(None),
            (None, ImageChoice::Named) => {
                let image = self.pull_named(&order.deploy, way, guest.as_ref()).await?;
                // A revision that waits for a job's run, and a rollback, name it by its id.
                if let Some(owed) = owed(image) {
                    owed.settle().await;
                }
                Ok(Some(image))
            }
            (Some(image), _) | (None, ImageChoice::Exact(image))
                if owed(image).is_none() && self.context.runtime.image_present(image).await.map_err(engine)? =>
            {
                Ok(Some(image))
            }
            (Some(image), _) => {
                let owed = owed(image);
                let fetch = self.deployments.fetch_image(image, owed.as_ref(), sender, nonce, out);
                GuestDisk::receive(guest.as_ref(), image, fetch).await?;
                Ok(Some(image))
            }
            (None, ImageChoice::Exact(image)) => {
                if self.borrow_image(state, container, (image, owed(image)), guest.as_ref()).await?
                    || self.pull_named(&order.deploy, way, guest.as_ref()).await == Ok(image)
                {
                    return Ok(Some(image));
                }
                let error = format!("no site that answers has the image {} that {reference} then named", image.short());
                Err(ApiProblem::new(Kind::NotFound, error).remedy("name the old version with `godwit update --image`"))
            }
        }
    }

    pub async fn pull_named(
        &self,
        deploy: &Deploy,
        way: &Way,
        guest: Option<&GuestDisk>,
    ) -> Result<ImageId, ApiProblem> {
        let (reference, name) = (deploy.image.to_string(), deploy.image.to_string());
        let has_login = tokio::task::spawn_blocking(move || has_login(&name)).await.unwrap_or(true);
        if !self.context.admission().may_look_up(way, ServiceImage { reference: reference.clone(), has_login }) {
            let error = format!(
                "the container's site does not look up the image {reference} for another operator, or for a site without commands"
            );
            return Err(ApiProblem::new(Kind::Forbidden, error)
                .remedy("bring it to your own site, which then sends it: pass `--pull`, or use `godwit load`"));
        }
        self.deployments.check_pull_policy(deploy).await?;
        self.deployments.obtain_for_tenant(deploy, way, guest).await?;
        match guest {
            Some(guest) => guest.pull(reference).await,
            None => self.context.runtime.obtain_image(reference).await.map_err(engine),
        }
    }

    /// Fetches an earlier revision's image from the first site that lends it, and says whether one has.
    async fn borrow_image(
        &self,
        state: &State,
        container: ContainerId,
        (image, owed): (ImageId, Option<OwedProof>),
        guest: Option<&GuestDisk>,
    ) -> Result<bool, ApiProblem> {
        for site in self.likely_keepers(state, &container) {
            let request = Operation::LendImage(container, image);
            if let Ok((session, Frame::Started)) =
                self.remote.start(Target::Site(site), &Caller::local(), request).await
            {
                let transfer = self.images.transfer(session.nonce);
                return GuestDisk::receive(guest, image, transfer.receive(image, site, owed.as_ref()))
                    .await
                    .map(|()| true);
            }
        }
        Ok(false)
    }

    /// Lets a container's owner pull the image of a revision that this site keeps, until it closes the stream.
    pub async fn lend_image(
        &self,
        container: ContainerId,
        image: ImageId,
        (sender, nonce, out): Stream<'_>,
    ) -> Result<Frame, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let is_kept = state.container(&container).is_some_and(|known| known.owner == sender)
            && state
                .revisions(&container)
                .iter()
                .any(|its| its.image.id == image && self.archived(container, its.number).is_some());
        if !is_kept || !self.context.runtime.image_present(image).await.map_err(engine)? {
            return Err(ApiProblem::new(Kind::NotFound, "this site keeps no such image for the sending site"));
        }
        self.serve_image(image, (sender, nonce, out)).await
    }

    /// Lets a command's sender pull an image, until it closes the stream.
    pub async fn serve_image(&self, image: ImageId, (sender, nonce, out): Stream<'_>) -> Result<Frame, ApiProblem> {
        let transfer = self.images.transfer(nonce);
        transfer.send(image, sender).await?;
        drop(out.send(Frame::Started).await);
        out.closed().await;
        Ok(Frame::End)
    }
}
