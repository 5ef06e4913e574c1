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
use parking_lot::RwLock;

use crate::log::{Logged, TreeId, TreeLog};
use crate::pages::{PageSums, Pages};
use crate::receiver::apply;
use crate::scan::{Moment, Scanner};
use crate::sender::tell;
use crate::tree::{CELL, Entry, Kind, Tree};
use crate::wire::{FromSource, GREETING, SessionError, decode};
use crate::{Form, LayerError, Limits, Mirror, files};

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
    /// The checksums of their pages, if the tree is [logged](Self::log).
    sums: Option<Arc<RwLock<PageSums>>>,
    /// The entries of which the store has all chunks.
    sent: Tree,
    /// The last tree that was added, with the node of each entry and its own node.
    finished: Option<(Tree, Vec<Id>, Id)>,
    /// The [`Sender::generation`] for which `sent` and `finished` hold.
    generation: u64,
    /// Takes the tree in place of the store.
    mirror: Option<Mirror>,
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
            sums: None,
            sent: Tree::default(),
            finished: None,
            generation: 0,
            mirror: None,
        })
    }

    /// Saves the tree to a mirror, and only its root's hash to the store. Must precede the first round.
    pub fn mirror_to(&mut self, mut mirror: Mirror) {
        self.scanner.swap_index(&mut mirror.index);
        self.mirror = Some(mirror);
    }

    /// Whether it saves to a mirror.
    #[must_use]
    pub const fn is_mirrored(&self) -> bool {
        self.mirror.is_some()
    }

    /// Ends the saving, and returns the mirror for a later session.
    #[must_use]
    pub fn take_mirror(mut self) -> Option<Mirror> {
        let mut mirror = self.mirror?;
        self.scanner.swap_index(&mut mirror.index);
        Some(mirror)
    }

    /// Prepares for [`Self::log`]. Must precede the first round.
    #[must_use]
    pub fn with_log(mut self) -> Self {
        self.sums = self.scanner.prepare_log().then(Arc::default);
        self
    }

    /// Begins a log at the tree of the last round. None without [`Self::with_log`], and for a tmpfs, which nothing is synced to.
    #[must_use]
    pub fn log(&self, id: TreeId) -> Option<TreeLog> {
        self.sums.as_ref().map(|sums| TreeLog::new(id, &self.scanner, &self.tree, sums))
    }

    /// Scans the tree, and adds the chunks that the store lacks. Returns the bytes of their new pieces.
    ///
    /// # Errors
    /// [`SessionError::Lost`] for the stream. A file that changes is one only at [`Moment::Stopped`].
    pub fn round(&mut self, sender: &mut Sender, moment: Moment) -> Result<u64, SessionError> {
        self.tree = self.scanner.scan(moment)?.tree;
        if let Some(mirror) = &mut self.mirror {
            return mirror.follow((&self.scanner, &self.tree), moment, || sender.probe());
        }
        if std::mem::replace(&mut self.generation, sender.generation()) != sender.generation() {
            (self.sent, self.finished) = (Tree::default(), None);
        }
        let (mut complete, before) = (self.tree.clone(), sender.added());
        for (old, new) in self.tree.differences(&self.sent) {
            let Some((path, content)) = new.and_then(|new| Some((&new.path, new.kind.content()?))) else { continue };
            for ((cell, sent), &hash) in content.cells_in(old.and_then(|old| old.kind.content())).zip(&content.chunks) {
                if sent == Some(hash) || self.chunks.get(&hash).is_some_and(|id| sender.has(id)) {
                    continue;
                }
                match self.scanner.read(path, content, cell).ok().filter(|bytes| files::hash(bytes) == hash) {
                    Some(bytes) => {
                        let pieces = bytes.chunks(PIECE).map(|piece| sender.data(piece)).collect::<io::Result<_>>()?;
                        self.chunks.insert(hash, sender.node(&hash.0, pieces)?);
                        self.sums.iter().for_each(|sums| sums.write().add(hash, &bytes));
                    }
                    None if moment == Moment::Running => complete.remove(path),
                    None => return Err(LayerError::Changed(path.as_path().to_owned()).into()),
                }
            }
        }
        self.sent = complete;
        Ok(sender.added() - before)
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
        if self.is_mirrored() {
            return sender.node(&self.root().0, Vec::new());
        }
        if self.chunks.len() > 2 * self.tree.totals().chunks {
            let used: HashSet<Hash> = self.tree.chunks().map(|(_, hash)| hash).collect();
            self.chunks.retain(|hash, _| used.contains(hash));
            self.sums.iter().for_each(|sums| sums.write().retain(|hash| used.contains(hash)));
        }
        let (before, ids) = match self.finished.take() {
            Some(same) if same.0 == self.tree => return Ok(self.finished.insert(same).2),
            other => other.map(|(tree, ids, _)| (tree, ids)).unwrap_or_default(),
        };
        // Between two differences the entries have the nodes that they had.
        let (mut entries, mut next) = (Vec::with_capacity(self.tree.len()), 0);
        for (old, new) in self.tree.differences(&before) {
            let kept = match new.and_then(|new| self.tree.index_of(&new.path)) {
                Some(index) => index - entries.len(),
                None => old.and_then(|old| before.index_of(&old.path)).map_or(0, |index| index - next),
            };
            entries.extend_from_slice(&ids[next..next + kept]);
            next += kept + usize::from(old.is_some());
            entries.extend(new.map(|new| self.add_entry(sender, new)).transpose()?);
        }
        entries.extend_from_slice(&ids[next..]);
        let id = sender.node(&[], entries.clone())?;
        self.finished = Some((self.tree.clone(), entries, id));
        Ok(id)
    }

    fn add_entry(&self, sender: &mut Sender, entry: &Entry) -> io::Result<Id> {
        let mut entry = entry.clone();
        let hashes =
            if let Kind::File(content) = &mut entry.kind { std::mem::take(&mut content.chunks) } else { vec![] };
        let chunks = hashes.iter().map(|hash| self.chunks.get(hash).copied()).collect::<Option<_>>();
        let label = bincode::serde::encode_to_vec(&entry, bincode::config::standard()).map_err(io::Error::other)?;
        sender.node(&label, chunks.ok_or_else(|| io::Error::other("a chunk was not saved"))?)
    }
}

/// Writes a saved tree with its logged changes for [`Receiver::apply`](crate::Receiver::apply), which checks it.
///
/// # Errors
/// Those of the store and of `write`.
pub fn saved_changes(
    store: &Store,
    (id, logged): (&Id, Option<Logged<'_>>),
    form: Form,
    mut write: impl Write,
) -> Result<(), SessionError> {
    let (entries, nodes) = read_entries(store, id)?;
    let mut tree = apply(&Tree::default(), &[], entries)?;
    logged.map_or(Ok(()), |logged| logged.apply(&mut tree))?;
    tree.check(&Tree::default(), form, &Limits::default())?;
    write.write_all(&GREETING)?;
    tell(&mut write, None, &tree, false)?;
    FromSource::End(tree.root()).write(&mut write)?;
    let (saved, mut written) =
        (|hash| nodes.get(&hash).map(|node| read_chunk(store, node)).transpose(), HashSet::new());
    for (place, hash) in tree.chunks().filter(|(_, hash)| written.insert(*hash)) {
        let Some((_, content, cell)) = tree.chunk(place) else { continue };
        let filled = match (saved(hash)?, logged) {
            (Some(bytes), _) => bytes,
            (None, Some(logged)) => logged.chunk(hash, saved)?,
            (None, None) => continue,
        };
        if filled.len() != content.cell_length(cell) {
            return Err(corrupt("a chunk of the wrong length").into());
        }
        place.answer(&mut write, Pages::ALL, &Pages::ALL.gather(content, cell, &filled))?;
    }
    FromSource::End(tree.root()).write(&mut write)?;
    Ok(write.flush()?)
}

/// The entries of a saved tree, and the node of each chunk.
pub(crate) fn read_entries(store: &Store, id: &Id) -> Result<(Vec<Entry>, HashMap<Hash, Id>), SessionError> {
    let (mut entries, mut nodes, mut weight) = (Vec::new(), HashMap::new(), 0);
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
        entries.push(entry);
    }
    Ok((entries, nodes))
}

pub(crate) fn read_chunk(store: &Store, node: &Id) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for piece in store.node(node)?.children {
        bytes.extend(store.data(&piece)?);
        if bytes.len() > CELL {
            return Err(corrupt("an oversized chunk"));
        }
    }
    Ok(bytes)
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
        assert!(saver.round(&mut sender, Moment::Running).unwrap() > 0);
        sparse.write_all_at(b"changed", 5_000_100).unwrap();
        assert!((PIECE..2 * PIECE).contains(&saver.round(&mut sender, Moment::Stopped).unwrap().try_into().unwrap()));
        let id = saver.finish(&mut sender).unwrap();
        sender.commit(Some(id), &[]).unwrap();

        let (mut store, mut changes) = (Store::open(&stored).unwrap(), Vec::new());
        store.receive(File::open(backup).unwrap(), io::sink(), |_, _| Ok(()), |_| ()).unwrap();
        saved_changes(&store, (&id, None), Form::Plain, &mut changes).unwrap();
        Receiver::open(&target, Form::Plain, Limits::default()).unwrap().apply(&changes[..]).unwrap();
        let [had, has] = [source, target].map(|tree| scan(&tree, Form::Plain, &Limits::default()).unwrap());
        assert_eq!(had, has);
    }
}
