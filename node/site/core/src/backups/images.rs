//! Loads a backup's images into this site's engine, and gives them their names back.

use std::path::Path;

use godwit_api::error::ApiProblem;
use godwit_containers::containers::UpdateOps;
use godwit_containers::image;
use godwit_containers::traits::ImageOps;
use godwit_protocol::bounded::Text;

use super::manifest::{IMAGES, Member};
use super::{Backups, blocking};
use crate::disk::GuestDisk;
use crate::images::restored_name;
use crate::problem::engine;

impl Backups {
    /// Loads a member's image from a downloaded backup, unless the engine has it.
    pub async fn load_image(&self, member: &Member, files: &Path) -> Result<(), ApiProblem> {
        let (runtime, id) = (&self.context.runtime, member.image);
        let directory = files.join(IMAGES).join(id.to_string());
        let guest = self.context.disk.guest_at(Some(&self.context.home(member.deploy.tenant.clone())));
        let load = async {
            if runtime.image_present(id).await.map_err(engine)? {
                return Ok(());
            }
            let checked = directory.clone();
            let check = move || image::check(id, &image::layers(id, &checked)?.into_iter().collect(), &checked);
            blocking(move || check().map_err(|error| ApiProblem::failed(&error))).await?;
            runtime.load_image(id, directory).await.map_err(engine)
        };
        GuestDisk::receive(guest.as_ref(), id, load).await
    }

    /// Tags a loaded image with the name by which its container was deployed, unless another image has that name.
    pub async fn name_image(&self, Member { deploy, image, .. }: &Member) -> Result<(), ApiProblem> {
        match restored_name(deploy.tenant.as_ref().map(Text::as_str), deploy.image.as_str(), *image) {
            Some(name) => self.context.runtime.name_image(*image, name).await.map_err(engine),
            None => Ok(()),
        }
    }
}
