//! Finds content that the staged tree already holds, in place or in the trash, so that it is not transferred again.

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use godwit_protocol::Hash;
use rustix::fs::OFlags;

use super::plan::Plan;
use crate::files;
use crate::path::LayerPath;
use crate::tree::{CELL, Content, Entry, Tree};

/// A directory in the tree's root, there while names are laid out.
pub(super) struct Trash {
    pub name: String,
    pub fd: OwnedFd,
    /// The next name in it.
    pub serial: u64,
}

/// Finds chunks that lie in the tree already.
pub(super) struct ChunkFinder<'a> {
    /// The tree as it was.
    had: &'a Tree,
    plan: &'a Plan,
    /// Whether the files that the plan leaves alone are searched too.
    is_thorough: bool,
    index: Option<HashMap<Hash, (&'a Entry, u64)>>,
    /// Files that lie elsewhere by now.
    moved: HashMap<LayerPath, Moved>,
    /// Files in the trash, by a part of their content.
    donors: HashMap<(u64, Option<Hash>), Vec<Arc<Entry>>>,
    open: Option<(&'a LayerPath, File)>,
    pub buffer: Vec<u8>,
}

#[derive(Clone)]
enum Moved {
    Trash(String),
    Tree(LayerPath),
}

impl<'a> ChunkFinder<'a> {
    pub fn new(had: &'a Tree, plan: &'a Plan, is_thorough: bool) -> Self {
        let (moved, donors) = (HashMap::new(), HashMap::new());
        Self { had, plan, is_thorough, index: None, moved, donors, open: None, buffer: Vec::new() }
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
        let (had, plan) = (self.had, self.plan);
        let index = self.index.get_or_insert_with(|| {
            // The last one counts: one that is not written over, if there is one.
            let planned = plan.changed.keys().chain(&plan.gone).filter_map(|path| had.at(path)).map(AsRef::as_ref);
            let others = self.is_thorough.then(|| had.entries().filter(|it| !plan.changed.contains_key(&it.path)));
            let files = planned.chain(others.into_iter().flatten()).filter_map(|it| Some((it, it.kind.content()?)));
            files.flat_map(|(it, c)| c.cells().zip(&c.chunks).map(move |(cell, &hash)| (hash, (it, cell)))).collect()
        });
        let Some(&(Entry { path, kind, .. }, cell)) = index.get(&hash) else { return false };
        let Some(content) = kind.content() else { return false };
        if self.open.as_ref().is_none_or(|(open, _)| *open != path) {
            let opened = match (self.moved.get(path), trash) {
                (Some(Moved::Trash(name)), Some(trash)) => {
                    files::open_beneath(&trash.fd, Path::new(name), OFlags::RDONLY).map(File::from)
                }
                (Some(Moved::Tree(path)), _) => files::open_regular(tree, path),
                _ => files::open_regular(tree, path),
            };
            let Ok(opened) = opened else { return false };
            self.open = Some((path, opened));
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
