//! Implements the API's handle for images.

use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::handles::ImageApi;
use godwit_api::operation::{ImageAction, ImageSites};
use godwit_api::pending::Pending;
use godwit_api::query::Upload;
use godwit_api::view::{ImageList, ImageView, LoadImage, PullImage, StoredImageList};
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::disk::{Account, GuestDisk};
use godwit_daemon_core::images::{StoredImages, is_tenants_own};

use super::Requests;

#[deny(clippy::missing_trait_methods)]
impl ImageApi for Requests {
    fn list(&self, caller: Caller) -> Pending<ImageList> {
        let images = Arc::clone(&self.images);
        Pending::spawn(async move { images.list(&caller).await })
    }

    fn resolve(&self, caller: Caller, image: String) -> Pending<String> {
        let (images, context) = (Arc::clone(&self.images), Arc::clone(&self.commands.context));
        Pending::spawn(async move {
            if images.own_ids.admits(&context, &caller, &image) {
                return Ok(image);
            }
            let reference = images.resolve(&caller, &image).await?;
            // This site would send its image of that name along. One without an engine has none, and may deploy at another.
            if !is_tenants_own(&reference) && context.runtime.image_named(reference.clone()).await.is_ok() {
                context.guest_images.check_present(&reference).await?;
            }
            Ok(reference)
        })
    }

    fn pull(&self, pull: PullImage) -> Pending<ImageView> {
        self.run(|commands, _| Arc::clone(&commands.deployments).refresh_image(pull))
    }

    fn load(&self, load: LoadImage) -> Pending<ImageView> {
        self.run(|commands, _| Arc::clone(&commands.deployments).load_image(load))
    }

    fn upload(&self, upload: Upload) -> Pending<ImageView> {
        let (images, disk) = (Arc::clone(&self.images), Arc::clone(&self.commands.context.disk));
        let guest = upload.caller.tenant.as_ref().and_then(|name| disk.guest(Account::tenant(name)));
        // The upload outlives a cancelled request, because the engine may still be reading the archive.
        Pending::detach(GuestDisk::upload(guest, |room| async move {
            disk.collect_images(images.room_for(upload.length, room)).await;
            images.upload(upload, room).await
        }))
    }

    fn remove(&self, caller: Caller, name: String) -> Pending<()> {
        let (images, context) = (Arc::clone(&self.images), Arc::clone(&self.commands.context));
        Pending::spawn(async move {
            let image = images.find(&caller, &name).await?;
            let stored = StoredImages { context: &context, tenant: caller.tenant.as_deref(), is_local: true };
            stored.act(ImageAction::Remove { image, dry_run: false }).await.map(drop)
        })
    }

    fn stored(&self, sites: ImageSites, action: ImageAction) -> Pending<StoredImageList> {
        self.run(|commands, caller| commands.stored_images(sites, action, caller))
    }
}
