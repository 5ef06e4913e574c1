//! The site's part of Compose's `pull_policy`: it pulls an image again, or not at all. A tenant's pulls use no login.

use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, ImageView, PullImage};
use godwit_containers::containers::UpdateOps;
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::admission::Way;
use godwit_daemon_core::disk::{Account, GuestDisk};
use godwit_daemon_core::images::is_tenants_own;
use godwit_daemon_core::problem::engine;
use godwit_options::NEVER_PULL;
use godwit_options::clock::now;
use godwit_protocol::ImageId;

use super::Deployments;

impl Deployments {
    /// Pulls an image, unless its last pull is recent. The site knows no such time for an image of the host's owner.
    pub async fn refresh_image(self: Arc<Self>, pull: PullImage) -> Result<ImageView, ApiProblem> {
        let (runtime, name) = (&self.context.runtime, pull.image.to_string());
        let recent = self.own_image(name.clone()).await.filter(|image| {
            let pulled = runtime.image_book.images().get(image).and_then(|brought| brought.last_pulled);
            pulled.and_then(|time| now().0.checked_sub(time.0)).is_some_and(|age_ms| age_ms < pull.max_age_ms.0)
        });
        let image = match recent {
            Some(image) => image,
            // `apply` takes "not found" for a site without this route.
            None => runtime.pull_image(name.clone()).await.map_err(|error| {
                ApiProblem::new(Kind::Failed, engine(error).error)
                    .remedy("check the name and the site's `docker login`; `pull_policy: missing` runs a present image")
            })?,
        };
        Ok(ImageView { image, names: vec![name] })
    }

    /// Whether a tenant's user gets the image of this reference only if it is public.
    pub(super) fn must_be_public(&self, reference: &str) -> bool {
        !is_tenants_own(reference) && self.context.guest_images.must_be_public(reference)
    }

    /// As [`Self::own_image`], if the caller may run that image. A name may have passed to another image since its check.
    pub async fn own_image_for(&self, caller: &Caller, reference: String) -> Option<ImageId> {
        let must_be_public = caller.tenant.is_some() && self.must_be_public(&reference);
        self.own_image(reference)
            .await
            .filter(|image| !must_be_public || self.context.guest_images.is_known_public(*image))
    }

    /// If a tenant's user names an image that is neither the tenant's nor shared, checks it, or pulls it without a login.
    pub async fn obtain_for_tenant(
        &self,
        deploy: &Deploy,
        way: &Way,
        disk: Option<&GuestDisk>,
    ) -> Result<(), ApiProblem> {
        if self.context.admission().is_tenants(way) && self.must_be_public(deploy.image.as_str()) {
            self.context.guest_images.obtain_public(deploy.image.as_str(), disk).await?;
        }
        Ok(())
    }

    /// Finds or pulls an image for another site's check, or for its search for this architecture's variant.
    pub async fn resolve_here(&self, reference: &str, is_tenants: bool) -> Result<ImageId, ApiProblem> {
        let (context, name) = (&self.context, reference.to_owned());
        if !is_tenants || !self.must_be_public(reference) {
            return context.disk.pull_for_check(name).await;
        }
        let disk = context.disk.guest(Account::unused_pulls());
        context.guest_images.obtain_public(reference, disk.as_ref()).await?;
        let found = context.runtime.image_named(name).await.map_err(engine)?;
        found.filter(|image| context.guest_images.is_known_public(*image)).ok_or_else(|| {
            ApiProblem::new(Kind::Conflict, format!("the image {reference} has changed meanwhile")).remedy("try again")
        })
    }

    /// Fails if a deployment forbids a pull, and this site lacks its image. An id is never pulled.
    pub async fn check_pull_policy(&self, deploy: &Deploy) -> Result<(), ApiProblem> {
        let name = deploy.image.as_str();
        if !deploy.options.labels.contains_key(NEVER_PULL)
            || name.starts_with("sha256:")
            || self.context.runtime.image_named(name.to_owned()).await.map_err(engine)?.is_some()
        {
            return Ok(());
        }
        let site = self.context.name_of(&self.context.me);
        let error = format!("the image {name} is absent at {site}, and `pull_policy` says never to pull it");
        Err(ApiProblem::new(Kind::NotFound, error)
            .remedy("build it, bring it with `godwit load`, or change the policy"))
    }
}
