//! Puts a fleet's read-only directories into its specification. Sites create members while no command runs that could fill a
//! volume, and a rollback needs the earlier files.

use godwit_api::view::Deploy;
use godwit_copy::directories::{Unpacked, pack};
use godwit_options::{ConfigDirectory, FILES_MAX};

use super::{PathVolume, ProjectPaths, is_read_only_copy};

impl ProjectPaths {
    /// A deployment that carries the directories which no container writes, in place of their volumes. The error follows "it".
    pub fn packed(&self, deploy: &Deploy) -> Result<Deploy, String> {
        let (mut deploy, mut total) = (deploy.clone(), Unpacked::default());
        let options = &mut deploy.options;
        let directories = self.volumes.iter().filter(|one| is_read_only_copy(&one.name) && !one.source.is_file());
        for PathVolume { name, source, shown, nested, .. } in directories {
            let refusal = |why: String| format!("binds {shown}, which a fleet cannot carry: {why}");
            options.named_volumes.remove(name);
            for mount in options.volume_mounts.extract_if(.., |mount| mount.volume == *name) {
                let content = pack(source, nested, &mut total).map_err(|error| refusal(error.to_string()))?;
                options.host.directories.push(ConfigDirectory::new(mount.path, content));
            }
            let bytes: usize = options.carried().map(|(_, content)| content.trim_end_matches('=').len() * 3 / 4).sum();
            if bytes > FILES_MAX {
                let (has, most) = (bytes.div_ceil(1 << 10), FILES_MAX >> 10);
                return Err(refusal(format!(
                    "its files have {has} KiB when compressed, and {most} can travel; put large ones into the image"
                )));
            }
        }
        Ok(deploy)
    }
}
