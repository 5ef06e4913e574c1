//! Read-only directories that are part of a container's specification, and so of each revision, move and backup.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A read-only directory that travels with its container.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigDirectory {
    /// Its path in the container.
    pub path: String,
    /// A tar archive of the directory under any one name, compressed with gzip, in Base64. It counts towards the limit of `files`.
    pub content: String,
}

impl ConfigDirectory {
    /// A directory with this path and archive.
    #[must_use]
    pub const fn new(path: String, content: String) -> Self {
        Self { path, content }
    }
}

impl fmt::Debug for ConfigDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigDirectory").field("path", &self.path).finish_non_exhaustive()
    }
}

impl crate::RunOptions {
    /// The path and the Base64 content of each file, and then of each directory, that the specification carries.
    pub fn carried(&self) -> impl Iterator<Item = (&String, &String)> {
        let directories = self.host.directories.iter().map(|one| (&one.path, &one.content));
        self.files.iter().map(|file| (&file.path, &file.content)).chain(directories)
    }
}
