//! Chunks that the staged tree lacks, each listed once with all locations that need it.

use std::collections::HashMap;

use godwit_protocol::Hash;

use crate::path::LayerPath;

/// A chunk that is nowhere in the tree.
#[derive(Debug)]
pub struct Lack {
    pub hash: Hash,
    /// Where it belongs; never empty.
    pub spots: Vec<Spot>,
}

/// A chunk of a file.
#[derive(Clone, Debug)]
pub struct Spot {
    pub path: LayerPath,
    pub cell: u64,
    /// Its index among the file's chunks with data.
    pub(super) at: usize,
}

/// The same chunk is lacked once, wherever it belongs.
#[derive(Default)]
pub(super) struct Lacks {
    pub list: Vec<Lack>,
    index: HashMap<Hash, usize>,
}

impl Lacks {
    pub fn add(&mut self, hash: Hash, spot: Spot) {
        let index = *self.index.entry(hash).or_insert(self.list.len());
        match self.list.get_mut(index) {
            Some(lack) => lack.spots.push(spot),
            None => self.list.push(Lack { hash, spots: vec![spot] }),
        }
    }
}
