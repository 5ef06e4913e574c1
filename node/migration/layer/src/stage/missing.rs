//! Chunks that the staged tree lacks, each listed once with all locations that need it.

use std::collections::HashMap;

use godwit_protocol::Hash;

use crate::path::LayerPath;

/// A chunk that is nowhere in the tree.
#[derive(Debug)]
pub struct MissingChunk {
    pub hash: Hash,
    /// Where it belongs; never empty.
    pub locations: Vec<ChunkLocation>,
}

/// A chunk of a file.
#[derive(Clone, Debug)]
pub struct ChunkLocation {
    pub path: LayerPath,
    pub cell: u64,
    /// Its index among the file's chunks with data.
    pub(super) at: usize,
}

/// The missing chunks, deduplicated by hash.
#[derive(Default)]
pub(super) struct MissingChunks {
    pub list: Vec<MissingChunk>,
    index: HashMap<Hash, usize>,
}

impl MissingChunks {
    pub fn add(&mut self, hash: Hash, location: ChunkLocation) {
        let index = *self.index.entry(hash).or_insert(self.list.len());
        match self.list.get_mut(index) {
            Some(lack) => lack.locations.push(location),
            None => self.list.push(MissingChunk { hash, locations: vec![location] }),
        }
    }
}
