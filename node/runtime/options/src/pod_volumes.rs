//! The `emptyDir` volumes and claims of a Pod's container, which its site mounts in the kubelet's place.
//!
//! An `emptyDir` is a volume without a name at [`EMPTY_DIRS`]`NAME`, so it ends with the Pod. Members that have the same path
//! share it. No container sees that path, but only its [`PodMount`]s.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{MOUNTS_MAX, RunOptions, is_name};
use crate::volume::is_volume;

/// No image has a file below `/dev`, so these volumes begin empty.
const EMPTY_DIRS: &str = "/dev/empty-dirs/";

/// The most volumes in [`PodVolumes::in_memory`] that need no privilege.
const SMALL_MAX: usize = 2;

/// The longest path of Linux.
const PATH_MAX: usize = 4096;

/// The volumes that travel with a Pod's container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PodVolumes {
    /// Its mounts of `emptyDir` volumes and claims.
    pub mounts: Vec<PodMount>,
    /// The size in bytes of each of those `emptyDir` volumes whose medium is memory.
    pub in_memory: BTreeMap<String, u64>,
    /// The Pod's `fsGroup`.
    pub fs_group: Option<u32>,
    /// Whether the Pod's `fsGroupChangePolicy` is `OnRootMismatch`.
    pub trusts_root: bool,
}

/// A mount of an `emptyDir` or a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PodMount {
    /// The name of the `emptyDir`, or of the claim.
    pub source: String,
    /// Whether the source is a claim.
    pub is_claim: bool,
    /// The part of the source; empty for all of it.
    pub sub_path: String,
    /// The path in the container.
    pub path: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
}

impl PodVolumes {
    /// The size of a volume in [`Self::in_memory`] that has no `sizeLimit`, and the largest that needs no privilege.
    pub const SMALL_BYTES: u64 = 64 << 20;

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The path of an `emptyDir` among a container's volumes.
    pub fn empty_dir_path(name: &str) -> String {
        format!("{EMPTY_DIRS}{name}")
    }

    /// Whether its volumes in memory need a privilege: the files that arrive in them count towards no memory limit.
    pub fn shares_much_memory(&self) -> bool {
        self.in_memory.len() > SMALL_MAX || self.in_memory.values().any(|size| *size > Self::SMALL_BYTES)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.mounts.len().max(self.in_memory.len()) > MOUNTS_MAX {
            return Err(format!("a container has at most {MOUNTS_MAX} mounts of emptyDir volumes and claims"));
        }
        let mut taken = BTreeSet::new();
        for PodMount { sub_path, path, .. } in &self.mounts {
            let is_kernels = ["/proc", "/sys", "/dev"].iter().any(|root| Path::new(path).starts_with(root));
            let is_plain = is_volume(path) && path.len() < PATH_MAX && !path.contains([':', ']', '\n']);
            if !is_plain || is_kernels && path != "/dev/shm" {
                return Err(format!(
                    "mountPath `{path:.200}`: expected /dev/shm, or a path outside of /proc, /sys and /dev"
                ));
            }
            if !(sub_path.is_empty() || sub_path.len() < PATH_MAX && is_volume(&format!("/{sub_path}"))) {
                return Err(format!("subPath `{sub_path:.200}`: expected a relative path without `..`"));
            }
            if !taken.insert(path) {
                return Err(format!("two mounts have the path {path}"));
            }
        }
        if self.in_memory.values().any(|size| *size == 0 || size >> 60 != 0) || self.fs_group > Some(u32::MAX >> 1) {
            return Err("fsGroup, or the sizeLimit of an emptyDir, is out of range".to_owned());
        }
        Ok(())
    }
}

impl RunOptions {
    pub fn pod_volumes(&self) -> Option<&PodVolumes> {
        self.pod_member.as_ref().map(|member| &member.volumes)
    }

    /// The name of the `emptyDir` that is the container's volume at this path.
    pub fn empty_dir_at<'a>(&self, at: &'a str) -> Option<&'a str> {
        at.strip_prefix(EMPTY_DIRS).filter(|name| self.pod_member.is_some() && is_name(name))
    }

    /// The path of a mount's source among the container's volumes.
    pub fn source_path(&self, mount: &PodMount) -> Option<String> {
        if !mount.is_claim {
            return Some(PodVolumes::empty_dir_path(&mount.source));
        }
        self.named_volumes.get(self.pod_member.as_ref()?.claims.get(&mount.source)?).cloned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn paths_and_sizes_are_bounded() {
        let volumes = |json: Value| serde_json::from_value::<PodVolumes>(json).unwrap();
        for (json, reason) in [
            (json!({ "mounts": [{ "path": "/a", "sub_path": "b/../.." }] }), "subPath"),
            (json!({ "mounts": [{ "path": "/a", "sub_path": "/b" }] }), "subPath"),
            (json!({ "mounts": [{ "path": "/proc/sys" }] }), "mountPath"),
            (json!({ "mounts": [{ "path": "/a" }, { "path": "/a" }] }), "two mounts"),
            (json!({ "in_memory": { "a": 0 } }), "sizeLimit"),
        ] {
            let refusal = volumes(json).check().unwrap_err();
            assert!(refusal.contains(reason), "{refusal}");
        }
        volumes(json!({ "mounts": [{ "path": "/dev/shm", "sub_path": "a/b" }] })).check().unwrap();
        let is_much = |size: u64| volumes(json!({ "in_memory": { "a": size } })).shares_much_memory();
        assert_eq!([64 << 20, 65 << 20].map(is_much), [false, true]);
    }
}
