//! The environment and files that a stand-in's container gets from its ConfigMaps, Secrets and the downward API.
//!
//! The home cluster resolves them once, and they travel in the container's specification. So another cluster needs none of these
//! objects, and a file that is held open is the same at every site.
//!
//! Invariant: no value appears in a worker Pod, an error or `Debug`. No token of a service account and no registry login is resolved.

mod changes;
mod downward;
mod environment;
mod logins;
mod references;
mod service_links;
mod sources;
#[cfg(test)]
mod tests;
mod volumes;
mod worker;

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

use environment::Variable;
pub use environment::expand;
pub use logins::RegistryLogin;
pub use sources::DataSources;
pub(crate) use volumes::is_data;

/// The most bytes of one container's names and values: twice the largest ConfigMap. In Base64 they fit a specification.
const BYTES_MAX: usize = 2 << 20;

/// The most files of one container. A site writes them at each start.
const FILES_MAX: usize = 1024;

const MOUNTS_MAX: usize = 128;

const PATH_MAX: usize = 512;

/// The resolved values of one container.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct PodData {
    /// Its variables, of which a later one replaces an earlier one.
    env: Vec<Variable>,
    /// Its read-only mounts, by their paths in the container.
    pub mounts: BTreeMap<String, DataMount>,
    /// The group of all files.
    pub group: u32,
    /// The modification time of all files, in seconds since 1970.
    pub modified_s: u32,
}

/// The content of a read-only mount.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataMount {
    /// One file, chosen by a `subPath`.
    File(DataFile),
    /// Files by their relative paths.
    Directory(BTreeMap<String, DataFile>),
}

/// A file of a [`DataMount`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DataFile {
    /// Its content.
    pub content: ByteString,
    /// Its permission bits.
    pub mode: u32,
}

impl fmt::Debug for PodData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PodData").field("mounts", &self.mounts.keys()).finish_non_exhaustive()
    }
}

impl DataMount {
    /// Its files, each with its path below the mount.
    fn files(&self) -> Vec<(Option<&str>, &DataFile)> {
        match self {
            Self::File(file) => vec![(None, file)],
            Self::Directory(files) => files.iter().map(|(path, file)| (Some(path.as_str()), file)).collect(),
        }
    }
}

impl PodData {
    /// Checks data that may come from any site.
    ///
    /// # Errors
    /// Names the first path or variable that is wrong, or the bound that is exceeded.
    pub fn check(&self) -> Result<(), String> {
        self.check_mounts()?;
        // The longest addresses.
        self.environment(Ipv4Addr::BROADCAST, Ipv4Addr::BROADCAST).map(drop)
    }

    fn check_mounts(&self) -> Result<(), String> {
        let (mut count, mut bytes) = (0, self.env.iter().map(Variable::size).sum::<usize>());
        for (at, mount) in &self.mounts {
            let is_kernels = matches!(at.split('/').nth(1), Some("proc" | "sys" | "dev"));
            if !at.strip_prefix('/').is_some_and(is_below) || is_kernels || at.contains([':', ']', '\n']) {
                return Err(format!("`{at:.80}`: expected an absolute mountPath outside of /proc, /sys and /dev"));
            }
            for (path, file) in mount.files() {
                if !path.is_none_or(is_below) || file.mode > 0o777 {
                    return Err(format!("a file of {at} has a path outside of it, or more than permission bits"));
                }
                // Each directory on its path counts too.
                count += path.unwrap_or_default().split('/').count();
                bytes += path.map_or(0, str::len) + file.content.0.len();
            }
        }
        if self.mounts.len() > MOUNTS_MAX || count > FILES_MAX {
            return Err(format!(
                "a container may have {MOUNTS_MAX} mounts of ConfigMaps and Secrets, with {FILES_MAX} files and directories"
            ));
        }
        check_size(bytes)
    }
}

fn check_size(bytes: usize) -> Result<(), String> {
    if bytes > BYTES_MAX {
        return Err(format!(
            "at most {} MiB of a container's variables, ConfigMaps and Secrets can travel: put large files into the image",
            BYTES_MAX >> 20
        ));
    }
    Ok(())
}

/// Whether a relative path stays below its directory, and is spelled in the shortest way.
fn is_below(path: &str) -> bool {
    path.len() <= PATH_MAX && !path.contains('\0') && path.split('/').all(|part| !["", ".", ".."].contains(&part))
}

/// A relative path without `.` and needless slashes.
pub(crate) fn cleaned(path: &str) -> String {
    path.split('/').filter(|part| !["", "."].contains(part)).collect::<Vec<_>>().join("/")
}

/// A `mountPath` as the keys of [`PodData::mounts`] spell it.
pub(crate) fn mount_point(path: &str) -> String {
    format!("/{}", cleaned(path))
}
