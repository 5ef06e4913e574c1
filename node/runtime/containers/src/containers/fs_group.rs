//! Gives the claims of a new Pod to its `fsGroup`, once and before any of its containers has them mounted.

use godwit_options::volume::CONTENT;

use super::Containers;
use super::volume_dirs::VolumeDirs;
use crate::blocking::on_thread;
use crate::engine::Container;
use crate::{Deploy, ErrorKind};

impl Containers {
    /// Changes the volumes that a container has just adopted.
    pub(super) async fn apply_fs_group(&self, found: &Container, deploy: &Deploy) -> Result<(), ErrorKind> {
        let wanted = deploy.options.pod_volumes().and_then(|volumes| Some((volumes.fs_group?, volumes.trusts_root)));
        let Some((group, trusts_root)) = wanted else { return Ok(()) };
        for VolumeDirs { own: directory, .. } in self.lasting(found, deploy) {
            let root = directory.join(CONTENT);
            on_thread(move || {
                godwit_os::disk::give_to_group(&root, group, trusts_root)
                    .map_err(ErrorKind::io("apply fsGroup to", &root))
            })
            .await?;
        }
        Ok(())
    }
}
