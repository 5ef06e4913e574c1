//! Copies of files into and out of containers and volumes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The first line of a request that copies files; `action` names its variant. In a tar archive, the first component of each name
/// stands for the copied file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "action", rename_all = "kebab-case", deny_unknown_fields)]
pub enum FileAction {
    /// Send a file or directory as a tar archive on the standard output, and the paths left out on the standard error.
    Read {
        /// Its path.
        path: String,
    },
    /// Unpack the tar archive on the standard input.
    Write {
        /// The path of the copy.
        path: String,
        /// The copy's name in `path`, if that is a directory. Without it the two directories are merged.
        #[serde(default)]
        name: Option<String>,
        /// Whether the archive's owners count. Otherwise an entry gets the owner of the one it replaces, or of its directory.
        #[serde(default)]
        keep_owners: bool,
    },
    /// For `godwit apply`: compare a path volume with the host's files.
    Compare,
    /// For `godwit apply`: create a path volume, or copy the host's changes into it.
    Fill,
    /// Make a volume that no container uses from the tar archive on the standard input, with its owners.
    Import {
        /// Whether a volume of that name at the site becomes `NAME.TIME`. Otherwise it is an error.
        #[serde(default)]
        replace: bool,
    },
}

impl FileAction {
    pub const fn is_read(&self) -> bool {
        matches!(self, Self::Read { .. })
    }

    /// Whether it is a step of a deployment.
    pub const fn is_fill(&self) -> bool {
        matches!(self, Self::Compare | Self::Fill)
    }
}
