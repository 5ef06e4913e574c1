//! A changed file's entry as its differences from the old one, because a large file's chunk hashes take megabytes.

use godwit_protocol::Hash;
use serde::{Deserialize, Serialize};

use crate::bounded::at_most;
use crate::path::LayerPath;
use crate::tree::{Attributes, Content, EXTENTS_MAX, Entry, Extent, Kind};

/// The entry of a file with fewer chunks travels whole.
const CHUNKS_MIN: usize = 8;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    pub path: LayerPath,
    attributes: Attributes,
    size: u64,
    /// How many of the old extents stay, and the extents that follow them.
    kept_extents: u64,
    #[serde(deserialize_with = "at_most::<_, _, EXTENTS_MAX>")]
    extents: Vec<Extent>,
    chunk_count: u64,
    /// The hashes that differ from the old ones at the same index, in order.
    chunks: Vec<(u64, Hash)>,
}

impl Edit {
    /// None unless both are files, and the old one is large.
    pub fn between(old: &Entry, new: &Entry) -> Option<Self> {
        let (was, is) = (old.kind.content().filter(|was| was.chunks.len() >= CHUNKS_MIN)?, new.kind.content()?);
        let kept = was.extents.iter().zip(&is.extents).take_while(|(was, is)| was == is).count();
        let chunks = is.chunks.iter().enumerate().filter(|(at, hash)| was.chunks.get(*at) != Some(hash));
        Some(Self {
            path: new.path.clone(),
            attributes: new.attributes.clone(),
            size: is.size,
            kept_extents: kept as u64,
            extents: is.extents[kept..].to_vec(),
            chunk_count: is.chunks.len() as u64,
            chunks: chunks.map(|(at, hash)| (at as u64, *hash)).collect(),
        })
    }

    /// The new entry, which is still to be checked. None if the edit does not fit the old entry.
    pub fn apply(self, old: &Entry) -> Option<Entry> {
        let was = old.kind.content()?;
        let extents = [was.extents.get(..usize::try_from(self.kept_extents).ok()?)?, &self.extents].concat();
        let count =
            usize::try_from(self.chunk_count).ok().filter(|count| *count <= was.chunks.len() + self.chunks.len())?;
        let mut chunks = was.chunks[..count.min(was.chunks.len())].to_vec();
        chunks.resize(count, Hash::ZERO);
        for (at, hash) in self.chunks {
            *chunks.get_mut(usize::try_from(at).ok()?)? = hash;
        }
        let kind = Kind::File(Content { size: self.size, extents, chunks });
        Some(Entry { path: self.path, kind, attributes: self.attributes })
    }
}
