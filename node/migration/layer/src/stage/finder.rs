//! Finds content that the staged tree already holds, in place or in the trash, so that it is not transferred again.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use godwit_protocol::Hash;
use rustix::fs::OFlags;

use super::plan::Plan;
use crate::files;
use crate::path::LayerPath;
use crate::tree::{CELL, Content, Entry};

/// A directory in the tree's root, there while names are laid out.
pub(super) struct Trash {
    pub name: String,
    pub fd: OwnedFd,
    /// The next name in it.
    pub serial: u64,
}

/// Finds chunks that lie in the tree already.
pub(super) struct ChunkFinder {
    /// The tree as it was.
    had: Vec<Arc<Entry>>,
    /// Files that will be written over.
    changed: HashSet<LayerPath>,
    index: Option<HashMap<Hash, (usize, u64)>>,
    /// Files that lie elsewhere by now.
    moved: HashMap<LayerPath, Moved>,
    /// Files in the trash, by a part of their content.
    donors: HashMap<(u64, Option<Hash>), Vec<Arc<Entry>>>,
    open: Option<(usize, File)>,
    pub buffer: Vec<u8>,
}

#[derive(Clone)]
enum Moved {
    Trash(String),
    Tree(LayerPath),
}

impl ChunkFinder {
    pub fn new(had: Vec<Arc<Entry>>, plan: &Plan) -> Self {
        let changed = plan.changed.iter().map(|entry| entry.path.clone()).collect();
        let (moved, donors) = (HashMap::new(), HashMap::new());
        Self { had, changed, index: None, moved, donors, open: None, buffer: Vec::new() }
    }

    pub fn trashed(&mut self, entry: &Arc<Entry>, name: String) {
        if let Some(content) = entry.kind.content() {
            self.donors.entry(key(content)).or_default().push(entry.clone());
        }
        self.moved.insert(entry.path.clone(), Moved::Trash(name));
    }

    /// The name in the trash of a file with this content, which is about to be moved to `path`.
    pub fn donor(&mut self, content: &Content, path: &LayerPath) -> Option<String> {
        let donors = self.donors.get_mut(&key(content))?;
        let index = donors.iter().position(|donor| donor.kind.content() == Some(content))?;
        let donor = donors.swap_remove(index);
        match self.moved.insert(donor.path.clone(), Moved::Tree(path.clone())) {
            Some(Moved::Trash(name)) => Some(name),
            _ => None,
        }
    }

    /// Reads a chunk into the buffer; whether there is one and it is what it should be.
    pub fn read(&mut self, hash: Hash, tree: &OwnedFd, trash: Option<&Trash>) -> bool {
        let (had, changed) = (&self.had, &self.changed);
        let index = self.index.get_or_insert_with(|| {
            let files = had.iter().enumerate().filter_map(|(at, entry)| Some((at, &entry.path, entry.kind.content()?)));
            // The last one counts: one that is not written over, if there is one.
            let (first, last): (Vec<_>, Vec<_>) = files.partition(|(_, path, _)| changed.contains(*path));
            let files = first.into_iter().chain(last);
            files.flat_map(|(at, _, c)| c.cells().zip(&c.chunks).map(move |(cell, &hash)| (hash, (at, cell)))).collect()
        });
        let Some(&(at, cell)) = index.get(&hash) else { return false };
        let Some(content) = had[at].kind.content() else { return false };
        if self.open.as_ref().is_none_or(|(open, _)| *open != at) {
            let path = &had[at].path;
            let opened = match (self.moved.get(path), trash) {
                (Some(Moved::Trash(name)), Some(trash)) => {
                    files::open_beneath(&trash.fd, Path::new(name), OFlags::RDONLY).map(File::from)
                }
                (Some(Moved::Tree(path)), _) => files::open_regular(tree, path),
                _ => files::open_regular(tree, path),
            };
            let Ok(opened) = opened else { return false };
            self.open = Some((at, opened));
        }
        let Some((_, file)) = &self.open else { return false };
        self.buffer.resize(CELL, 0);
        // The file may have been written over by now: then the chunk is fetched.
        let length = files::read_cell(file, content, cell, &mut self.buffer).map_or(0, <[u8]>::len);
        self.buffer.truncate(length);
        files::hash(&self.buffer) == hash
    }
}

fn key(content: &Content) -> (u64, Option<Hash>) {
    (content.size, content.chunks.first().copied())
}
