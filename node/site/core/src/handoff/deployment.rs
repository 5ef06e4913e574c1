//! Transfers an image for a deployment at another site, by the same means as in a handoff.

use std::sync::Arc;

use godwit_api::error::ApiProblem;
use godwit_protocol::{Hash, ImageId, OfferId, SiteId};

use super::Tasks;
use super::context::{Context, make};
use crate::context::OwedProof;
use crate::disk::ImageCache;

/// A handle that starts image transfers for remote deployments.
#[derive(Clone)]
pub struct ImageTransfers(Arc<Context>);

/// One side of a transfer. Dropping it withdraws the image, and removes the transfer's directories.
pub struct ImageTransfer {
    context: Arc<Context>,
    /// The transfer's id, used where a handoff uses its offer id.
    id: OfferId,
}

impl Tasks {
    pub fn image_cache(&self) -> Arc<dyn ImageCache> {
        self.context.images.clone()
    }

    pub fn image_transfers(&self) -> ImageTransfers {
        ImageTransfers(Arc::clone(&self.context))
    }
}

impl ImageTransfers {
    /// The image transfer for the command with this nonce. Its id is a hash, so neither site can make it collide with an offer
    /// id.
    pub fn transfer(&self, nonce: Hash) -> ImageTransfer {
        ImageTransfer { context: Arc::clone(&self.0), id: OfferId(Hash::of_parts("godwit/deployment", &[&nonce.0]).0) }
    }
}

impl ImageTransfer {
    /// The subject under which the receiving site reports this transfer's progress.
    pub fn subject(&self) -> String {
        self.id.to_string()
    }

    /// Exports the image, and lets `to` pull it.
    pub async fn send(&self, image: ImageId, to: SiteId) -> Result<(), ApiProblem> {
        make(&self.context.disk(self.id, "image")).await.map_err(|failure| ApiProblem::failed(&failure))?;
        self.context.publish_image(self.id, image, to).await.map_err(|failure| ApiProblem::failed(&failure))
    }

    /// Pulls the layers that are missing, and loads the image into the engine.
    pub async fn receive(&self, image: ImageId, from: SiteId, owed: Option<&OwedProof>) -> Result<(), ApiProblem> {
        let received = self.context.obtain_image(self.id, image, from, Vec::new(), owed).await;
        received.map_err(|failure| ApiProblem::failed(&failure))
    }
}

impl Drop for ImageTransfer {
    fn drop(&mut self) {
        let (context, id) = (Arc::clone(&self.context), self.id);
        tokio::spawn(async move { context.clean(id).await });
    }
}
