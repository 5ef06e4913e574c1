//! The files of a backup.
//!
//! | path | content |
//! | --- | --- |
//! | `backup.json` | a [`Manifest`] |
//! | `volumes/NAME/` | each volume, as ordinary files |
//! | `images/ID/` | each image, in the format of [`godwit_containers::image`] |
//! | `state/` | a store of [`godwit_pack`] with the writable layers and the memory |

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::io;
use std::path::Path;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::lasting::LastingSettings;
use godwit_api::view::Deploy;
use godwit_containers::containers::kept_name;
use godwit_options::is_name;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::operator::TenantName;
use godwit_protocol::volume::{is_kept_name, is_read_only_copy};
use godwit_protocol::{Hash, ImageId};
use serde::{Deserialize, Serialize};

use super::lineage::Provenance;
use super::surroundings::Surroundings;
use crate::spec::{Assigned, split};

pub const MANIFEST: &str = "backup.json";
pub const VOLUMES: &str = "volumes";
pub const IMAGES: &str = "images";
pub const STATE: &str = "state";

pub const FORMAT: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub architecture: String,
    /// In the order of the checkpoint in `state/`.
    pub containers: Vec<Member>,
    /// Present in a backup of one volume, which has no containers, images or state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<LoneVolume>,
    #[serde(default)]
    pub surroundings: Surroundings,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoneVolume {
    pub name: String,
    pub tenant: Option<TenantName>,
    /// The capabilities, privileges and constraints of each container in the group that used it.
    pub guards: Vec<Attributes>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub deploy: Deploy,
    pub image: ImageId,
    /// Each volume's mount point, with its directory in `volumes/`.
    pub volumes: BTreeMap<String, String>,
    /// Absent in a backup of 0.3.0.
    pub provenance: Option<Provenance>,
    /// Absent in a backup of 0.3.0, and for a copy.
    pub lasting: Option<LastingSettings>,
}

impl Member {
    pub fn name(&self) -> &str {
        self.deploy.name.as_ref().map_or("", Text::as_str)
    }

    /// Each volume's mount point, the name under which it outlives the container, and its directory in `volumes/`.
    pub fn trees(&self) -> impl Iterator<Item = (&String, Option<String>, &String)> {
        let (deploy, _) = split(self.deploy.clone(), Assigned::placeholder());
        self.volumes.iter().map(move |(at, tree)| (at, kept_name(&deploy, at), tree))
    }
}

pub fn incomplete() -> ApiProblem {
    ApiProblem::new(Kind::Failed, "the backup is incomplete").remedy("restore an earlier one, and run `restic check`")
}

/// Joins two names. A hash replaces the end of the first if they are too long.
fn joined(first: &str, separator: char, second: &str) -> String {
    let whole = format!("{first}{separator}{second}");
    let mark = if godwit_options::is_path_volume(second) { godwit_options::PATH_MARK } else { separator };
    if whole.len() <= 63 {
        whole
    } else {
        format!("{first:.50}{mark}{}", Hash::of_parts("godwit/copy", &[whole.as_bytes()]).short())
    }
}

impl Manifest {
    pub fn new(containers: Vec<Member>) -> Self {
        Self {
            format: FORMAT,
            architecture: ARCH.to_owned(),
            containers,
            volume: None,
            surroundings: Surroundings::default(),
        }
    }

    /// Writes the manifest into the directory of a backup's files. Blocks.
    pub fn write(&self, files: &Path) -> io::Result<()> {
        let private = godwit_os::file::WriteOptions::DURABLE.mode(0o600);
        godwit_os::file::write(&files.join(MANIFEST), serde_json::to_vec_pretty(self)?, private)
    }

    pub fn parse(json: &str) -> Result<Self, ApiProblem> {
        let is_plain = |name: &String| name.starts_with(|first| first != '.') && !name.contains('/');
        let is_valid = |one: &Member| one.deploy.name.is_some() && one.volumes.values().all(is_plain);
        let parsed = serde_json::from_str::<Self>(json).ok();
        parsed
            .filter(|it| it.format == FORMAT && it.containers.is_empty() == it.volume.is_some())
            .filter(|it| {
                it.containers.iter().all(is_valid) && it.lasting_volumes().keys().all(|name| is_kept_name(name))
            })
            .ok_or_else(|| {
                ApiProblem::new(Kind::Conflict, "this release cannot read the backup's specification")
                    .remedy("upgrade godwit; `restic restore` gives the files in any case")
            })
    }

    pub fn tenant(&self) -> Option<TenantName> {
        let of_container = self.containers.first().map(|one| &one.deploy.tenant);
        of_container.or(self.volume.as_ref().map(|its| &its.tenant))?.clone()
    }

    /// Each volume that outlives its containers, with its directory in `volumes/`.
    pub fn lasting_volumes(&self) -> BTreeMap<String, String> {
        let used =
            self.containers.iter().flat_map(Member::trees).filter_map(|(_, name, tree)| Some((name?, tree.clone())));
        used.chain(self.volume.iter().map(|its| (its.name.clone(), its.name.clone()))).collect()
    }

    /// The lasting volumes without the containers' read-only copies of a project's paths, which `apply` fills.
    pub fn data_volumes(&self) -> BTreeMap<String, String> {
        self.lasting_volumes()
            .into_iter()
            .filter(|(name, _)| self.volume.is_some() || !is_read_only_copy(name))
            .collect()
    }

    /// Checks that a download has each volume's directory.
    pub fn check_trees(&self, files: &Path) -> Result<(), ApiProblem> {
        let (used, volumes) = (self.containers.iter().flat_map(|one| one.volumes.values()), files.join(VOLUMES));
        let mut trees = used.chain(self.volume.iter().map(|its| &its.name)).map(|tree| volumes.join(tree));
        if !volumes.is_symlink() && trees.all(|it| it.is_dir() && !it.is_symlink()) {
            Ok(())
        } else {
            Err(incomplete())
        }
    }

    /// Turns the containers into a copy that shares nothing with them. The members of a group get `name` as a prefix.
    pub fn separate(&mut self, name: &str) -> Result<(), ApiProblem> {
        if !is_name(name) {
            return Err(ApiProblem::new(Kind::Invalid, "the copy's name is not valid")
                .remedy("use at most 63 letters, digits, `_`, `.` and `-`"));
        }
        // A `.` before the mark of a path volume would make it a read-only copy.
        let prefix = name.replace('.', "_");
        let is_alone = self.containers.len() == 1;
        let renamed = |member: &str| if is_alone { name.to_owned() } else { joined(name, '-', member) };
        for member in &mut self.containers {
            // Some programs find their data by their host name.
            let original = Assigned { name: Text::clipped(member.name()), ..Assigned::placeholder() };
            member.deploy.hostname = Some(split(member.deploy.clone(), original).0.hostname());
            member.deploy.name = Some(Text::clipped(&renamed(member.name())));
            member.deploy.drop_exclusive_parts(name);
            member.lasting = None;
            let options = &mut member.deploy.options;
            if let Some(bind) = options.host.binds.iter().find(|bind| !bind.read_only) {
                return Err(ApiProblem::new(
                    Kind::Conflict,
                    format!("a copy would write to the original's host path {}", bind.source),
                )
                .remedy("restore it without `--name`, or read its files with `restic restore`"));
            }
            options.named_volumes =
                options.named_volumes.iter().map(|(old, at)| (joined(&prefix, '_', old), at.clone())).collect();
            options.volume_mounts.iter_mut().for_each(|mount| mount.volume = joined(&prefix, '_', &mount.volume));
            if let Some(group) = &mut options.group {
                name.clone_into(&mut group.name);
                group.network.iter_mut().chain(&mut group.ipc).for_each(|provider| *provider = renamed(provider));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use godwit_options::{is_path_volume, is_volume_name};

    use super::*;

    #[test]
    fn the_long_names_of_a_copys_volumes_stay_valid_and_keep_their_kind() {
        let [plain, other, path] = ["a", "b", "+c"].map(|end| joined(&"n".repeat(63), '_', &format!("data{end}")));
        assert!([&plain, &other, &path].iter().all(|name| is_volume_name(name)) && plain != other);
        assert_eq!((is_path_volume(&plain), is_path_volume(&path)), (false, true));
    }
}
