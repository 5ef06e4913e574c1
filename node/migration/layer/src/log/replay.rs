//! Reads a store's log, so that a saved tree can be laid out with its logged changes.
//!
//! Invariant: the result is checked as any tree from another site is, each chunk against its hash.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use godwit_pack::{Id, LogReader, corrupt};
use godwit_protocol::Hash;

use super::{CHANGE, CHUNK, Change, TreeId};
use crate::pages::Pages;
use crate::tree::{CELL, Tree, UNKNOWN};
use crate::wire::{SessionError, decode};

/// The log of one checkpoint.
pub struct Replay {
    file: File,
    trees: HashMap<TreeId, TreeRecords>,
}

#[derive(Default)]
struct TreeRecords {
    /// The offset and length of each in the file.
    changes: Vec<(u64, usize)>,
    chunks: HashMap<Hash, Delta>,
}

struct Delta {
    basis: Hash,
    length: usize,
    pages: Pages,
    /// Of its first page in the file.
    offset: u64,
}

/// The part of a log for one tree.
#[derive(Clone, Copy)]
pub struct Logged<'a>(&'a File, &'a TreeRecords);

impl fmt::Debug for Replay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Replay")
    }
}

impl Replay {
    /// None if the checkpoint with this root has no log with an entry.
    ///
    /// # Errors
    /// Those of the disk, and an entry that no owner writes.
    pub fn open(store: &Path, root: &Id) -> io::Result<Option<Self>> {
        let (Some(mut log), mut trees) = (LogReader::open(store, root)?, HashMap::new()) else { return Ok(None) };
        while let Some((offset, entry)) = log.next_entry()? {
            index(&mut trees, offset, &entry).ok_or_else(|| corrupt("its log has an unknown record"))?;
        }
        Ok((!trees.is_empty()).then(|| Self { file: log.into_file(), trees }))
    }

    /// None if that tree has not changed.
    #[must_use]
    pub fn of(&self, tree: TreeId) -> Option<Logged<'_>> {
        self.trees.get(&tree).map(|records| Logged(&self.file, records))
    }
}

fn index(trees: &mut HashMap<TreeId, TreeRecords>, offset: u64, entry: &[u8]) -> Option<()> {
    fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
        rest.split_off(..N)?.try_into().ok()
    }
    let rest = &mut &*entry;
    while let Some([kind]) = take(rest) {
        let records = trees.entry([take(rest)?, take(rest)?].map(u16::from_le_bytes)).or_default();
        let length = u32::from_le_bytes(take(rest)?) as usize;
        let body = &mut rest.split_off(..length)?;
        let end = offset + (entry.len() - rest.len()) as u64;
        match kind {
            CHANGE => records.changes.push((end - length as u64, length)),
            CHUNK => {
                let (hash, basis, length) =
                    (Hash(take(body)?), Hash(take(body)?), u32::from_le_bytes(take(body)?) as usize);
                let pages = Pages(u64::from_le_bytes(take(body)?));
                (length <= CELL && pages.of(length).map(|page| page.len()).sum::<usize>() == body.len())
                    .then_some(())?;
                records.chunks.entry(hash).or_insert(Delta { basis, length, pages, offset: end - body.len() as u64 });
            }
            _ => return None,
        }
    }
    Some(())
}

impl Logged<'_> {
    /// Makes the saved tree the last logged one, which is still to be checked.
    pub(crate) fn apply(self, tree: &mut Tree) -> Result<(), SessionError> {
        for &(offset, length) in &self.1.changes {
            let mut body = vec![0; length];
            self.0.read_exact_at(&mut body, offset)?;
            match decode(&body)? {
                Change::Gone(path) => tree.remove(&path),
                Change::New(entry) => tree.insert(Arc::new(entry)),
                Change::Edit(edit) => {
                    let entry = tree.at(&edit.path).and_then(|old| edit.apply(old));
                    tree.insert(Arc::new(entry.ok_or_else(|| corrupt("its log edits no file"))?));
                }
            }
        }
        Ok(())
    }

    /// The bytes of a logged chunk. `saved` reads a chunk of the checkpoint, if that has it.
    pub(crate) fn chunk(self, hash: Hash, saved: impl Fn(Hash) -> io::Result<Option<Vec<u8>>>) -> io::Result<Vec<u8>> {
        let (mut next, mut before, mut lacking, mut bytes) = (hash, u64::MAX, Pages::ALL, None);
        loop {
            let delta = self.1.chunks.get(&next).filter(|delta| delta.offset < before);
            let delta = delta.ok_or_else(|| corrupt("its log lacks a chunk"))?;
            let (bytes, mut offset) = (bytes.get_or_insert_with(|| vec![0; delta.length]), delta.offset);
            for page in delta.pages.of(delta.length) {
                if let Some(to) = bytes.get_mut(page.clone()).filter(|_| lacking.has(page.start)) {
                    self.0.read_exact_at(to, offset)?;
                }
                offset += page.len() as u64;
            }
            (next, before, lacking) = (delta.basis, delta.offset, Pages(lacking.0 & !delta.pages.0));
            if next == UNKNOWN || lacking.of(bytes.len()).next().is_none() {
                return Ok(std::mem::take(bytes));
            }
            if let Some(basis) = saved(next)? {
                lacking
                    .of(bytes.len().min(basis.len()))
                    .for_each(|page| bytes[page.clone()].copy_from_slice(&basis[page]));
                return Ok(std::mem::take(bytes));
            }
        }
    }
}
