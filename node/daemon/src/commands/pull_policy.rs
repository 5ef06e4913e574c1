//! The site's part of Compose's `pull_policy`: it pulls an image again, or not at all.

use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, ImageView, PullImage};
use godwit_containers::containers::UpdateOps;
use godwit_containers::traits::LifecycleOps;
use godwit_options::NEVER_PULL;
use godwit_options::clock::now;

use super::Commands;
use crate::problem::engine;

impl Commands {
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
