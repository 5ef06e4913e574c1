//! `Manifest`: the content-addressed list of the files that are transferred for a container.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::bounded::{List, Text};
use crate::codec::{Malformed, encode};
use crate::id::Hash;
use crate::units::Bytes;

/// The size of all chunks but a file's last: large enough that hashing and framing cost little, small enough that one
/// corrupt or lost chunk is cheap to fetch again.
pub const CHUNK: u32 = 256 * 1024;

/// The most files in a manifest. The codec's size limit also bounds the manifest as a whole.
pub const MAX_FILES: usize = 4096;

/// The most chunks of a file: 24 GiB in chunks of 256 KiB.
pub const MAX_CHUNKS: usize = 98_304;

/// A list of files, with the BLAKE3 hashes of their chunks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The files, in transfer order.
    pub files: List<File, MAX_FILES>,
}

/// One file of a [`Manifest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// The file's path: relative, `/`-separated, without `.`, `..` or empty parts. See [`Manifest::check`].
    pub path: Text<255>,
    /// The file's length.
    pub size: Bytes,
    /// The hashes of the file's chunks. Each chunk has [`CHUNK`] bytes, but the last may be shorter.
    pub chunks: List<Hash, MAX_CHUNKS>,
}

/// The reason why a manifest is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadManifest {
    /// A path is malformed or would leave the destination directory.
    #[error("file {0}: the path is not relative or leaves the directory")]
    Path(usize),
    /// Two files have the same path.
    #[error("file {0}: its path occurs twice")]
    Twice(usize),
    /// A file's number of chunks does not match its size.
    #[error("file {0}: {1} chunks do not match its size")]
    Chunks(usize, usize),
}

impl Manifest {
    /// The BLAKE3 hash of the manifest's canonical encoding, by which a `Yield` names a checkpoint.
    ///
    /// # Errors
    /// [`Malformed`] if the manifest is too large.
    pub fn root(&self) -> Result<Hash, Malformed> {
        Ok(Hash::of_parts("godwit/manifest", &[&encode(self)?]))
    }

    /// The sum of the files' sizes.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.files.iter().fold(Bytes(0), |sum, file| sum.plus(file.size))
    }

    /// Checks that all paths are unique and stay inside the destination directory, and that chunk counts match sizes.
    ///
    /// # Errors
    /// [`BadManifest`] names the first file that is wrong.
    pub fn check(&self) -> Result<(), BadManifest> {
        let mut seen: Vec<&str> = Vec::with_capacity(self.files.len());
        for (index, file) in self.files.iter().enumerate() {
            let path = file.path.as_str();
            if path.split('/').any(|part| part.is_empty() || part == "." || part == "..") {
                return Err(BadManifest::Path(index));
            }
            if file.size.0.div_ceil(u64::from(CHUNK)) != file.chunks.len() as u64 {
                return Err(BadManifest::Chunks(index, file.chunks.len()));
            }
            seen.push(path);
        }
        let mut order: Vec<usize> = (0..seen.len()).collect();
        order.sort_unstable_by_key(|&index| seen[index]);
        match order.windows(2).find(|pair| seen[pair[0]] == seen[pair[1]]) {
            Some(pair) => Err(BadManifest::Twice(pair[1].max(pair[0]))),
            None => Ok(()),
        }
    }
}
