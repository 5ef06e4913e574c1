//! The mounts of a template that the site makes, and not the kubelet: those of `emptyDir` volumes and claims.

use k8s_openapi::api::core::v1::Volume;

use crate::Template;
use crate::data::{cleaned, mount_point};
use crate::quantity::units;
use crate::template::is_empty_dir;

/// The storage of a volume that travels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountSource {
    /// An `emptyDir` on disk.
    Disk,
    /// An `emptyDir` in memory, with its `sizeLimit` in bytes.
    Memory(Option<u64>),
    /// The claim of this name.
    Claim(String),
}

/// A mount of a volume that travels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteMount {
    /// The volume's name in the template.
    pub volume: String,
    /// The volume's storage.
    pub source: MountSource,
    /// The part of the volume; empty for all of it.
    pub sub_path: String,
    /// The absolute path in the container.
    pub path: String,
    /// Whether the mount or its claim is read-only.
    pub read_only: bool,
}

pub(crate) fn source_of(volume: &Volume) -> Option<MountSource> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(MountSource::Claim(claim.claim_name.clone()));
    }
    let in_memory = volume.empty_dir.as_ref().filter(|dir| dir.medium.as_deref() == Some("Memory"));
    let size = in_memory.map(|dir| dir.size_limit.as_ref().and_then(|size| units(&size.0)).filter(|size| *size > 0));
    is_empty_dir(volume).then(|| size.map_or(MountSource::Disk, MountSource::Memory))
}

impl Template {
    /// Its container's mounts of `emptyDir` volumes and claims.
    ///
    /// # Errors
    /// Names a mount that cannot move.
    pub fn site_mounts(&self) -> Result<Vec<SiteMount>, String> {
        let mut all = Vec::new();
        for mount in self.container().volume_mounts.iter().flatten() {
            let Some(volume) = self.volume(&mount.name) else { continue };
            let Some(source) = source_of(volume) else { continue };
            if mount.sub_path_expr.as_ref().is_some_and(|path| !path.is_empty()) {
                return Err(format!("volumeMounts.subPathExpr of the volume {} cannot move (use subPath)", mount.name));
            }
            let of_claim = volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only);
            all.push(SiteMount {
                volume: mount.name.clone(),
                source,
                sub_path: cleaned(mount.sub_path.as_deref().unwrap_or_default()),
                path: mount_point(&mount.mount_path),
                read_only: [mount.read_only, of_claim].contains(&Some(true)),
            });
        }
        Ok(all)
    }

    /// Its `fsGroup`, and whether its `fsGroupChangePolicy` is `OnRootMismatch`.
    ///
    /// # Errors
    /// If the number is no group's.
    pub fn fs_group(&self) -> Result<(Option<u32>, bool), String> {
        let Some(context) = &self.spec.security_context else { return Ok((None, false)) };
        let group = context.fs_group.map(u32::try_from).transpose().map_err(|_| "fsGroup is out of range")?;
        Ok((group, context.fs_group_change_policy.as_deref() == Some("OnRootMismatch")))
    }
}
