//! Gives the members of a group their shared volumes.

use bollard::models::ContainerCreateBody;
use tokio::sync::Mutex;

use super::DockerRuntime;
use crate::Deploy;

/// Begins Docker's name for a group's volume.
const SHARED: &str = "godwit-";

/// Held while a member is created or a group's volumes are deleted, so that no new member gets a volume that is about to go.
pub(super) static SHARING: Mutex<()> = Mutex::const_new(());

/// Whether Docker's name is that of a group's volume.
pub(super) fn is_shared(volume: &str) -> bool {
    volume.starts_with(SHARED)
}

impl DockerRuntime {
    /// Docker's name and the mount point of each named volume of a member.
    pub(super) fn group_volumes(&self, deploy: &Deploy) -> Vec<(String, String)> {
        let Some(group) = deploy.group_key() else { return Vec::new() };
        let (mesh, named) = (self.config.mesh.short(), deploy.options.named_volumes.iter());
        // Docker refuses the `+` of a path volume's name.
        let hashed = |name: &str| blake3::hash(name.as_bytes()).to_hex();
        named.map(|(name, at)| (format!("{SHARED}{mesh}-{group}-{:.32}", hashed(name)), at.clone())).collect()
    }

    pub(super) fn bind_group_volumes(&self, body: &mut ContainerCreateBody, deploy: &Deploy) {
        let binds = body.host_config.get_or_insert_default().binds.get_or_insert_default();
        binds.extend(self.group_volumes(deploy).iter().map(|(name, at)| format!("{name}:{at}")));
    }

    /// Removes those volumes of a removed member that no other member has.
    pub(super) async fn remove_group_volumes(&self, deploy: &Deploy) {
        for (name, _) in self.group_volumes(deploy) {
            let _turn = SHARING.lock().await;
            if let Err(cause) = self.delete_volume(&name).await {
                tracing::warn!(name, %cause, "cannot remove a group's volume");
            }
        }
    }
}
