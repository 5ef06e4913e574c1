//! Parses OCI image manifests and indexes, and Docker's equivalents. A manifest lists an image's configuration and layers; an index
//! lists one manifest for each platform.
//!
//! `oci-spec` requires a schema version, and a media type, size and well-formed digest in every descriptor. These types accept any
//! archive that names its blobs.

use std::collections::HashMap;

use serde::Deserialize;

/// Bytes of a manifest or configuration: they are a few kilobytes.
pub const BYTES_MAX: u64 = 4 << 20;

/// An index may lead to another, which has one for each platform.
const INDEXES_MAX: usize = 4;

/// What the digest of an image leads to.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "neither a manifest nor an index")]
pub enum Listed {
    /// An index.
    Index {
        /// Or further indexes.
        manifests: Vec<Blob>,
    },
    /// What an index leads to.
    Manifest(Manifest),
}

/// Of one image.
#[derive(Debug, Deserialize)]
pub struct Manifest {
    /// Decides what the image is.
    pub config: Blob,
    /// The lowest first.
    pub layers: Vec<Blob>,
}

/// A file that is known by its digest.
#[derive(Debug, Deserialize)]
pub struct Blob {
    /// Such as `sha256:…`.
    pub digest: String,
    /// Its names, among other things.
    #[serde(default)]
    pub annotations: HashMap<String, String>,
    platform: Option<Platform>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
}

impl Blob {
    fn is_for_this_machine(&self) -> bool {
        let ours = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        self.platform.as_ref().is_none_or(|platform| platform.os == "linux" && platform.architecture == ours)
    }
}

/// Follows indexes to a manifest; `read` gives what one of those that an index has for this machine leads to. None if that has no
/// end.
///
/// # Errors
/// Those of `read`.
pub fn follow<E>(
    mut listed: Listed,
    mut read: impl FnMut(Vec<Blob>) -> Result<Listed, E>,
) -> Result<Option<Manifest>, E> {
    for _ in 0..INDEXES_MAX {
        listed = match listed {
            Listed::Manifest(manifest) => return Ok(Some(manifest)),
            Listed::Index { mut manifests } => {
                manifests.retain(Blob::is_for_this_machine);
                read(manifests)?
            }
        };
    }
    Ok(None)
}
