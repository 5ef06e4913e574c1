//! Takes out of a worker Pod what its site supplies from [`PodData`](godwit_options::pod_data::PodData).
//!
//! At home the kubelet mounts the volumes with a service account's token, and so renews the token.

use super::volumes::has_token;
use super::{is_data, mount_point};
use crate::Template;

impl Template {
    /// Whether it names a service account or mounts a token.
    pub(crate) fn uses_account(&self) -> bool {
        self.spec.service_account_name.is_some()
            || self.spec.service_account.is_some()
            || self.spec.automount_service_account_token == Some(true)
            || self.spec.volumes.iter().flatten().any(has_token)
    }

    /// Removes everything that names a ConfigMap, Secret, Service or account of the cluster in which it runs.
    pub fn remove_data(&mut self) {
        let spec = &mut self.spec;
        (spec.service_account_name, spec.service_account, spec.image_pull_secrets) = (None, None, None);
        (spec.automount_service_account_token, spec.enable_service_links) = (Some(false), Some(false));
        let volumes = spec.volumes.get_or_insert_default();
        volumes.retain(|volume| !is_data(volume));
        let container = &mut spec.containers[0];
        (container.env, container.env_from) = (None, None);
        container.volume_mounts.get_or_insert_default().retain(|mount| volumes.iter().any(|it| it.name == mount.name));
    }

    /// Puts back the account and the volumes with its tokens, which [`Self::remove_data`] has taken from `whole`.
    pub fn restore_account(&mut self, whole: &Self) {
        self.spec.service_account_name.clone_from(&whole.spec.service_account_name);
        for volume in whole.spec.volumes.iter().flatten().filter(|volume| has_token(volume)) {
            self.spec.volumes.get_or_insert_default().push(volume.clone());
            for mount in whole.container().volume_mounts.iter().flatten().filter(|it| it.name == volume.name) {
                let mut mount = mount.clone();
                // CRIU finds a mount at the next site by the spelling of its path.
                mount.mount_path = mount_point(&mount.mount_path);
                self.spec.containers[0].volume_mounts.get_or_insert_default().push(mount);
            }
        }
    }

    /// The paths of its mounts.
    #[must_use]
    pub fn mount_points(&self) -> Vec<String> {
        self.container().volume_mounts.iter().flatten().map(|mount| mount_point(&mount.mount_path)).collect()
    }
}
