//! Saves a tree into a pack again and again, and reads it back as [changes](crate::changes()) for a target that has nothing.
//!
//! A tree is a node with a child for each entry. An entry's label is its encoding without chunk hashes, and its children are its
//! chunks. A chunk's label is its hash, and its children are its pieces, with holes as zeros.

use std::collections::{HashMap, HashSet};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use godwit_pack::{Id, Sender, Store, corrupt};
use godwit_protocol::Hash;

use crate::scan::{Moment, Scanner};
use crate::sender::tell;
use crate::tree::{CHUNK, Entry, Kind, Tree};
use crate::wire::{FromSource, GREETING, SessionError, decode};
use crate::{Form, LayerError, Limits, files};

/// Databases rewrite pages of about this size.
const PIECE: usize = 16 << 10;

/// The chunk hashes and label bytes of one tree in memory.
const WEIGHT_MAX: usize = 1 << 30;

/// Saves one tree.
pub struct TreeSaver {
    scanner: Scanner,
    tree: Tree,
    /// The node of each chunk, by its hash.
    chunks: HashMap<Hash, Id>,
}

impl TreeSaver {
    /// For a directory.
    ///
    /// # Errors
    /// If it cannot be opened.
    pub fn open(root: &Path, form: Form) -> Result<Self, LayerError> {
        Ok(Self {
            scanner: Scanner::open(root, form, Limits::default())?,
            tree: Tree::default(),
            chunks: HashMap::new(),
        })
    }

    /// Scans the tree, and adds the chunks that the store lacks. Returns their bytes.
    ///
    /// # Errors
    /// [`SessionError::Lost`] for the stream. A file that changes is one only at [`Moment::Stopped`].
    pub fn round(&mut self, sender: &mut Sender, moment: Moment) -> Result<u64, SessionError> {
        self.tree = self.scanner.scan(moment)?.tree;
        let mut bytes = 0;
        for (place, hash) in self.tree.chunks() {
            if self.chunks.get(&hash).is_some_and(|id| sender.has(id)) {
                continue;
            }
            let (path, content, cell) =
                self.tree.chunk(place).ok_or(SessionError::Broken("file too large to index"))?;
            let data = self.scanner.read(path, content, cell).unwrap_or_default();
            match files::fill_holes(content, cell, &data).filter(|filled| files::hash(filled) == hash) {
                Some(filled) => {
                    let pieces = filled.chunks(PIECE).map(|piece| sender.data(piece)).collect::<io::Result<_>>()?;
                    self.chunks.insert(hash, sender.node(&hash.0, pieces)?);
                    bytes += filled.len() as u64;
                }
                None if moment == Moment::Running => {}
                None => return Err(LayerError::Changed(path.as_path().to_owned()).into()),
            }
        }
        Ok(bytes)
    }

    /// The [root](Tree::root) of the last round's tree.
    #[must_use]
    pub fn root(&self) -> Hash {
        self.tree.root()
    }

    /// Adds the tree of the last round, which was at [`Moment::Stopped`]. The tasks may run again.
    ///
    /// # Errors
    /// Those of the stream.
    pub fn finish(&mut self, sender: &mut Sender) -> io::Result<Id> {
        let used: HashSet<Hash> = self.tree.chunks().map(|(_, hash)| hash).collect();
        self.chunks.retain(|hash, _| used.contains(hash));
        let mut entries = Vec::with_capacity(self.tree.entries.len());
        for mut entry in self.tree.entries().cloned() {
            let hashes =
                if let Kind::File(content) = &mut entry.kind { std::mem::take(&mut content.chunks) } else { vec![] };
            let chunks = hashes.iter().map(|hash| self.chunks.get(hash).copied()).collect::<Option<_>>();
            let label = bincode::serde::encode_to_vec(&entry, bincode::config::standard()).map_err(io::Error::other)?;
            entries.push(sender.node(&label, chunks.ok_or_else(|| io::Error::other("a chunk was not saved"))?)?);
        }
        sender.node(&[], entries)
    }
}

/// Writes a saved tree for [`Receiver::apply`](crate::Receiver::apply), which checks it.
///
/// # Errors
/// Those of the store and of `write`.
pub fn saved_changes(store: &Store, id: &Id, form: Form, mut write: impl Write) -> Result<(), SessionError> {
    let (mut tree, mut nodes, mut weight) = (Tree::default(), HashMap::new(), 0);
    for entry in store.node(id)?.children {
        let node = store.node(&entry)?;
        let mut entry: Entry = decode(&node.label)?;
        if let Kind::File(content) = &mut entry.kind {
            for chunk in node.children {
                let hash = Hash(store.node(&chunk)?.label.try_into().map_err(|_| corrupt("a chunk without a hash"))?);
                content.chunks.push(hash);
                nodes.insert(hash, chunk);
            }
        }
        weight += entry.weight();
        if weight > WEIGHT_MAX {
            return Err(corrupt("its tree is too large").into());
        }
        tree.entries.push(Arc::new(entry));
    }
    tree.check(form, &Limits::default())?;
    write.write_all(&GREETING)?;
    tell(&mut write, None, &tree)?;
    for (place, hash) in tree.chunks() {
        let (Some(node), Some((_, content, cell))) = (nodes.remove(&hash), tree.chunk(place)) else { continue };
        let mut filled = Vec::new();
        for piece in store.node(&node)?.children {
            filled.extend(store.data(&piece)?);
            if filled.len() > content.cell_length(cell) {
                return Err(corrupt("an oversized chunk").into());
            }
        }
        let mut data = Vec::with_capacity(filled.len());
        for part in content.parts(cell) {
            let [from, to] =
                [part.offset, part.end()].map(|at| usize::try_from(at - cell * CHUNK).unwrap_or(usize::MAX));
            data.extend_from_slice(filled.get(from..to).ok_or_else(|| corrupt("a truncated chunk"))?);
        }
        place.answer(&mut write, Some(&data))?;
    }
    FromSource::End(tree.root()).write(&mut write)?;
    Ok(write.flush()?)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::{Receiver, scan};

    #[test]
    fn a_saved_tree_is_laid_out_as_it_was_at_its_last_round() {
        let root = tempfile::tempdir().unwrap();
        let [source, target, backup, stored] =
            ["source", "target", "backup", "store"].map(|name| root.path().join(name));
        [&source, &target].iter().for_each(|directory| fs::create_dir(directory).unwrap());
        let sparse = File::create(source.join("sparse")).unwrap();
        sparse.write_all_at(&[1; 300_000], 5_000_000).unwrap();
        fs::hard_link(source.join("sparse"), source.join("twin")).unwrap();
        let mut sender = Sender::new(Box::new(File::create(&backup).unwrap()), None).unwrap();
        let mut saver = TreeSaver::open(&source, Form::Plain).unwrap();
        assert!(saver.round(&mut sender, Moment::Running).unwrap() >= 300_000);
        sparse.write_all_at(b"changed", 5_000_100).unwrap();
        assert_eq!(saver.round(&mut sender, Moment::Stopped).unwrap(), CHUNK);
        let id = saver.finish(&mut sender).unwrap();
        sender.commit(Some(id), &[]).unwrap();

        let (mut store, mut changes) = (Store::open(&stored).unwrap(), Vec::new());
        store.receive(File::open(backup).unwrap(), io::sink(), |_, _| Ok(()), |_| ()).unwrap();
        saved_changes(&store, &id, Form::Plain, &mut changes).unwrap();
        Receiver::open(&target, Form::Plain, Limits::default()).unwrap().apply(&changes[..]).unwrap();
        let [had, has] = [source, target].map(|tree| scan(&tree, Form::Plain, &Limits::default()).unwrap());
        assert_eq!(had, has);
    }
}
