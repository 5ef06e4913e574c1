//! Mounts of named volumes beyond the plain one, and path volumes, which hold a copy of a project's file or directory.
//!
//! A path volume has [`PATH_MARK`] in its name. Containers see only its entry `content`; beside that lies the record of the last
//! `apply`, which so moves with it. The name decides this, so that no container mounts the whole of such a volume.

use godwit_protocol::ContainerId;
pub use godwit_protocol::volume::{MAX_VOLUMES as VOLUMES_MAX, PATH_MARK};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{RunOptions, is_name};

/// A volume may be mounted at several paths.
const VOLUME_MOUNTS_MAX: usize = 2 * VOLUMES_MAX;

/// The engine mounts a volume below this path if the image must not fill it. No image has a file below `/dev`.
pub(super) const UNFILLED: &str = "/dev/volumes/";

/// A mount of one of the container's named volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeMount {
    /// The volume's name.
    pub volume: String,
    /// The path in the container.
    pub path: String,
    /// Whether the mount is read-only.
    #[serde(default)]
    pub read_only: bool,
    /// Whether the volume holds a single file. Only one with `+` in its name can.
    #[serde(default)]
    pub file: bool,
}

pub fn is_path_volume(name: &str) -> bool {
    name.contains(PATH_MARK)
}

pub fn is_volume_name(name: &str) -> bool {
    is_name(&name.replace(PATH_MARK, "_"))
}

/// Whether a container with this `volume_prefix` has left a volume, for which it had no name.
pub fn is_unnamed_of(prefix: &str, volume: &str) -> bool {
    let hash = volume.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('.')?.split('.').next());
    hash.is_some_and(|hash| hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

impl VolumeMount {
    pub fn new(volume: &str, path: &str, read_only: bool) -> Self {
        Self { volume: volume.to_owned(), path: path.to_owned(), read_only, file: false }
    }
}

impl RunOptions {
    /// The prefix under which a site keeps the anonymous volumes that an update of this container drops.
    pub fn unnamed_prefix(&self, name: &str, container: ContainerId) -> String {
        self.volume_prefix.clone().unwrap_or_else(|| format!("{name:.40}.{}", container.short()))
    }

    /// Adds a mount, in the released form if that can express it. A new volume gets the image's files unless `no_copy` is set.
    pub fn mount_volume(&mut self, mount: VolumeMount, no_copy: bool) {
        let is_unfilled = no_copy || is_path_volume(&mount.volume);
        match self.named_volumes.get(&mount.volume) {
            Some(_) if self.is_remounted(&mount.volume) => {}
            Some(path) => self.volume_mounts.push(VolumeMount::new(&mount.volume, path, false)),
            None => {
                let at = if is_unfilled { format!("{UNFILLED}{}", mount.volume) } else { mount.path.clone() };
                self.named_volumes.insert(mount.volume.clone(), at);
                if !is_unfilled && !mount.read_only {
                    return;
                }
            }
        }
        self.volume_mounts.push(mount);
    }

    /// A Pod's named volumes are claims, which `PodVolumes::mounts` lists.
    fn is_remounted(&self, volume: &str) -> bool {
        self.pod_member.is_some() || self.volume_mounts.iter().any(|mount| mount.volume == volume)
    }

    /// Each path at which the container sees a named volume, with the volume's name.
    pub fn mounted_volumes(&self) -> impl Iterator<Item = (&String, &String)> {
        let plain = self.named_volumes.iter().filter(|(name, _)| !self.is_remounted(name));
        plain.map(|(name, path)| (path, name)).chain(self.volume_mounts.iter().map(|one| (&one.path, &one.volume)))
    }

    /// Whether the container can write to a path of the host, to a named volume, or to a volume at one of these mount points.
    pub fn writes_volumes<'a>(&self, mut mount_points: impl Iterator<Item = &'a str>) -> bool {
        let is_read_only = |at: &str| {
            self.named_volumes.iter().any(|(name, path)| {
                let mut mounts = self.volume_mounts.iter().filter(|one| one.volume == *name);
                path == at && self.is_remounted(name) && mounts.all(|one| one.read_only)
            })
        };
        self.host.binds.iter().any(|bind| !bind.read_only)
            || mount_points.any(|at| !is_read_only(at))
            || self.named_volumes.values().any(|at| !is_read_only(at))
    }

    /// Parts a copy of a container from the original's volumes. Returns the paths of those that lose their names; the ones in
    /// `volume_mounts` need a name, and get a new one.
    pub fn separate_volumes(&mut self, container: &str) -> Vec<String> {
        let named = std::mem::take(&mut self.named_volumes).into_iter();
        let (remounted, plain): (Vec<_>, Vec<_>) = named.partition(|(name, _)| self.is_remounted(name));
        for (old, at) in remounted {
            let mark = if is_path_volume(&old) { PATH_MARK } else { '_' };
            let new = format!("{:.54}{mark}{:08x}", container.replace('.', "_"), rand::random::<u32>());
            self.volume_mounts.iter_mut().filter(|one| one.volume == old).for_each(|one| one.volume.clone_from(&new));
            self.named_volumes.insert(new, at);
        }
        plain.into_iter().map(|(_, path)| path).collect()
    }

    /// Gives a named volume another name, with the same mounts.
    pub fn rename_volume(&mut self, old: &str, new: &str) {
        if let Some(at) = self.named_volumes.remove(old) {
            self.named_volumes.insert(new.to_owned(), at);
        }
        self.volume_mounts.iter_mut().filter(|one| one.volume == old).for_each(|one| new.clone_into(&mut one.volume));
    }

    /// Checks `volume_mounts` against `named_volumes`, and against the paths of the volumes without a name.
    pub(super) fn check_volume_mounts(&self, anonymous: &[&str]) -> Result<(), String> {
        if self.volume_mounts.len() > VOLUME_MOUNTS_MAX {
            return Err(format!("a container has at most {VOLUME_MOUNTS_MAX} mounts of volumes"));
        }
        if self.pod.is_some() && !self.volume_mounts.is_empty() {
            return Err("a MobilePod has no `volume_mounts`: its template mounts its volumes".to_owned());
        }
        for VolumeMount { volume, file, .. } in &self.volume_mounts {
            if !self.named_volumes.contains_key(volume) || *file && !is_path_volume(volume) {
                return Err(format!("the mounted volume `{volume}` is not in `named_volumes`, or cannot be a file"));
            }
        }
        for (name, at) in &self.named_volumes {
            let is_unfilled = at.strip_prefix(UNFILLED).is_some_and(is_volume_name) && self.is_remounted(name);
            if !is_unfilled && (is_path_volume(name) || !self.mounted_volumes().any(|mount| mount == (at, name))) {
                return Err(format!("the volume `{name}` needs `volume_mounts`, and the path {UNFILLED}{name}"));
            }
            if anonymous.contains(&at.as_str()) || self.named_volumes.values().filter(|path| *path == at).count() > 1 {
                return Err(format!("two mounts have the path {at}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_mount_keeps_the_released_form_and_a_path_volume_is_never_mounted_whole() {
        let mut options = RunOptions::default();
        options.mount_volume(VolumeMount::new("data", "/a", false), false);
        assert!(options.volume_mounts.is_empty());
        options.mount_volume(VolumeMount::new("data", "/b", true), false);
        options.mount_volume(VolumeMount::new("shop+conf", "/c", false), false);
        assert!(options.mounted_volumes().map(|(path, _)| path).eq(["/a", "/b", "/c"]));
        options.check(std::iter::empty()).unwrap();
        options.named_volumes.insert("shop+data".into(), "/d".into());
        assert!(options.check(std::iter::empty()).unwrap_err().contains("needs `volume_mounts`"));
    }
}
