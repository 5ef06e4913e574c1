//! The receiving side: a directory with the blobs of the last complete checkpoint.
//!
//! | file | content |
//! | --- | --- |
//! | `head` | the greeting, N (u64), the committed length of the pack (u64), the root's id, the statement |
//! | `pack-N` | for each blob its id and its record; only appended to, and rewritten as N + 1 when most of it is obsolete |
//!
//! Invariant: `head` is replaced only after the pack is synced, so a loss of power leaves the last complete checkpoint.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use godwit_file::WriteOptions;
use parking_lot::Mutex;

use crate::format::{
    self, BATCH, BLOBS_MAX, BODY_MAX, COMMIT, DATA, GREETING, HAVE, Id, NODE, Node, STORED, UNCHANGED,
};
use crate::format::{array, corrupt};

const HEAD: &str = "head";

/// The bytes before a blob in the pack: id, kind, length.
const PREFIX: u64 = 37;

/// A pack is compacted when it is larger than twice its checkpoint and this.
const SLACK: u64 = 64 << 20;

/// The disk keeps this free.
const RESERVE: u64 = 256 << 20;

/// A statement holds at most a container's specification.
const STATEMENT_MAX: usize = 8 << 20;

/// The children of one node: a few lists can claim any number.
const CHILDREN_MAX: usize = 1 << 22;

/// The levels below a node that is measured: a few of nodes, each with a few of lists.
const DEPTH_MAX: u32 = 64;

/// The room that a file system takes for an inode, or for the end of a file.
const BLOCK: u64 = 4096;

/// The last complete checkpoint of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    generation: u64,
    length: u64,
    /// The id of its root; zeros if none was ever committed.
    pub root: Id,
    /// The sender's statement about it.
    pub statement: Vec<u8>,
}

/// An open store. One at a time may receive.
#[derive(Debug)]
pub struct Store {
    directory: PathBuf,
    head: Head,
    pack: File,
    /// The offset, length and kind of each blob.
    index: HashMap<Id, (u64, u32, u8)>,
    /// The pack's length, with blobs that are not committed.
    end: u64,
    /// The bytes of the checkpoint when they were last counted.
    live: u64,
    /// The results of [`Store::expanded_size`] for nodes, since the last compaction.
    sizes: Mutex<HashMap<Id, u64>>,
}

impl Head {
    /// The head of the store in a directory; none if it has no complete checkpoint.
    ///
    /// # Errors
    /// If it cannot be read, or is corrupt.
    pub fn read(directory: &Path) -> io::Result<Option<Self>> {
        let bytes = match fs::read(directory.join(HEAD)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let rest = &mut bytes.strip_prefix(&GREETING).ok_or_else(|| corrupt("an unknown version; upgrade godwit"))?;
        let (generation, length) = (u64::from_le_bytes(array(rest)?), u64::from_le_bytes(array(rest)?));
        Ok(Some(Self { generation, length, root: array(rest)?, statement: rest.to_vec() }))
    }

    fn write(&self, directory: &Path) -> io::Result<()> {
        let numbers = [self.generation, self.length].map(u64::to_le_bytes);
        let bytes = [&GREETING, numbers.as_flattened(), &self.root, &self.statement].concat();
        godwit_file::write(&directory.join(HEAD), bytes, WriteOptions::DURABLE)
    }
}

fn open_pack(directory: &Path, generation: u64) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(directory.join(format!("pack-{generation}")))
}

impl Store {
    /// Opens or creates a store, and drops what follows its last complete checkpoint.
    ///
    /// # Errors
    /// Here and in all other methods: those of the disk and the stream, and [`io::ErrorKind::InvalidData`] for corrupt bytes.
    pub fn open(directory: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        directory.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
        let head = Head::read(directory)?.unwrap_or_default();
        let (pack, mut index, mut end) = (open_pack(directory, head.generation)?, HashMap::new(), 0);
        if pack.metadata()?.len() < head.length {
            return Err(corrupt("a truncated pack"));
        }
        pack.set_len(head.length)?;
        let mut read = BufReader::with_capacity(256 << 10, &pack);
        while end < head.length {
            let (id, [kind], length) = (array(&mut read)?, array(&mut read)?, u32::from_le_bytes(array(&mut read)?));
            if length as usize > BODY_MAX {
                return Err(corrupt("an oversized record"));
            }
            read.seek_relative(length.into())?;
            index.insert(id, (end + PREFIX, length, kind));
            end += PREFIX + u64::from(length);
        }
        let store = Self { directory: directory.to_owned(), head, pack, index, end, live: 0, sizes: Mutex::default() };
        store.remove_other_packs().map(|()| store)
    }

    /// The last complete checkpoint.
    #[must_use]
    pub const fn head(&self) -> &Head {
        &self.head
    }

    /// Receives checkpoints until the stream ends. `accept` may refuse each by its root and statement, and `stored` follows each
    /// that is on disk.
    pub fn receive(
        &mut self,
        read: impl Read,
        write: impl Write,
        accept: impl FnMut(&Id, &[u8]) -> io::Result<()>,
        mut stored: impl FnMut(&Head),
    ) -> io::Result<()> {
        self.receive_and_inspect(read, write, accept, |store| stored(&store.head))
    }

    /// As [`Self::receive`], and `stored` may read each checkpoint before the sender learns that it is stored.
    pub fn receive_and_inspect(
        &mut self,
        read: impl Read,
        mut write: impl Write,
        mut accept: impl FnMut(&Id, &[u8]) -> io::Result<()>,
        mut stored: impl FnMut(&Self),
    ) -> io::Result<()> {
        let (mut read, mut body) = (BufReader::new(read), Vec::new());
        if array(&mut read)? != GREETING {
            return Err(corrupt("it is none of godwit's, or of a later version"));
        }
        self.list(&mut write)?;
        while let Some(kind) = format::read_record(&mut read, &mut body)? {
            if kind == BATCH {
                self.append(&body)?;
                continue;
            }
            let commit = body.split_first_chunk().filter(|(_, rest)| kind == COMMIT && rest.len() <= STATEMENT_MAX);
            let (root, statement) = commit.ok_or_else(|| corrupt("an unknown record"))?;
            accept(root, statement)?;
            self.commit(*root, statement)?;
            stored(self);
            write.write_all(&[STORED])?;
            write.flush()?;
            if self.compact()? { self.list(&mut write) } else { write.write_all(&[UNCHANGED]) }?;
            write.flush()?;
        }
        Ok(())
    }

    fn list(&self, write: &mut impl Write) -> io::Result<()> {
        let mut list = [&[HAVE][..], &format::length(self.index.len())?].concat();
        list.extend(self.index.keys().flatten());
        write.write_all(&list).and_then(|()| write.flush())
    }

    fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.pack)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < RESERVE || self.index.len() >= BLOBS_MAX {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no room for the checkpoint"));
        }
        let mut records = BufReader::new(zstd::Decoder::with_buffer(batch)?.take(BODY_MAX as u64));
        let (mut body, mut added, mut places) = (Vec::new(), Vec::new(), HashMap::new());
        while let Some(kind) = format::read_record(&mut records, &mut body)? {
            let has = |id: &Id| self.index.contains_key(id) || places.contains_key(id);
            if kind != DATA && (kind != NODE || !format::decode_node(&body)?.1.iter().all(has)) {
                return Err(corrupt("a node precedes its children"));
            }
            let id = format::id_of(kind, &body);
            if !has(&id) {
                let length = u32::from_le_bytes(format::length(body.len())?);
                places.insert(id, (self.end + added.len() as u64 + PREFIX, length, kind));
                added.extend(id);
                format::push_record(&mut added, kind, &body)?;
            }
        }
        self.pack.write_all_at(&added, self.end)?;
        self.end += added.len() as u64;
        self.index.extend(places);
        Ok(())
    }

    fn commit(&mut self, root: Id, statement: &[u8]) -> io::Result<()> {
        let root = if root == Id::default() { self.head.root } else { root };
        if root != Id::default() && !self.index.contains_key(&root) {
            return Err(corrupt("its root is missing"));
        }
        self.pack.sync_data()?;
        let head = Head { generation: self.head.generation, length: self.end, root, statement: statement.to_vec() };
        head.write(&self.directory).map(|()| self.head = head)
    }

    /// Drops the obsolete blobs if they are the larger part, and says whether it has.
    fn compact(&mut self) -> io::Result<bool> {
        if self.end <= 2 * self.live + SLACK {
            return Ok(false);
        }
        let (mut kept, mut queue) = (HashSet::new(), vec![self.head.root]);
        while let Some(id) = queue.pop() {
            if self.index.get(&id).is_some_and(|(.., kind)| kept.insert(id) && *kind == NODE) {
                queue.extend(format::decode_node(&self.blob(&id, NODE)?)?.1.iter().filter(|id| !kept.contains(*id)));
            }
        }
        let mut places: Vec<_> = kept.into_iter().map(|id| (self.index[&id], id)).collect();
        self.live = places.iter().map(|((_, length, _), _)| PREFIX + u64::from(*length)).sum();
        if self.end <= 2 * self.live + SLACK {
            return Ok(false);
        }
        places.sort_unstable();
        let head = Head { generation: self.head.generation + 1, length: self.live, ..self.head.clone() };
        let (pack, mut index, mut end) = (open_pack(&self.directory, head.generation)?, HashMap::new(), 0);
        let (mut out, mut record) = (io::BufWriter::with_capacity(1 << 20, &pack), Vec::new());
        for ((offset, length, kind), id) in places {
            record.resize(length as usize + size_of::<Id>() + 5, 0);
            self.pack.read_exact_at(&mut record, offset - PREFIX)?;
            out.write_all(&record)?;
            index.insert(id, (end + PREFIX, length, kind));
            end += record.len() as u64;
        }
        out.flush()?;
        drop(out);
        pack.sync_all()?;
        head.write(&self.directory)?;
        (self.head, self.pack, self.index, self.end) = (head, pack, index, end);
        self.sizes = Mutex::default();
        self.remove_other_packs().map(|()| true)
    }

    fn remove_other_packs(&self) -> io::Result<()> {
        let current = format!("pack-{}", self.head.generation);
        let is_other = |name: &str| name.starts_with("pack-") && name != current;
        let entries = fs::read_dir(&self.directory)?.flatten();
        entries
            .filter(|one| one.file_name().to_str().is_some_and(is_other))
            .try_for_each(|one| fs::remove_file(one.path()))
    }

    fn blob(&self, id: &Id, kind: u8) -> io::Result<Vec<u8>> {
        let found = self.index.get(id).filter(|(.., its)| *its == kind);
        let (offset, length, _) = found.ok_or_else(|| corrupt("a blob is missing"))?;
        let mut body = vec![0; *length as usize];
        self.pack.read_exact_at(&mut body, *offset)?;
        if format::id_of(kind, &body) == *id { Ok(body) } else { Err(corrupt("a blob does not match its hash")) }
    }

    /// Reads data.
    pub fn data(&self, id: &Id) -> io::Result<Vec<u8>> {
        self.blob(id, DATA)
    }

    /// Reads a node, with the parts of its list of children joined.
    pub fn node(&self, id: &Id) -> io::Result<Node> {
        let body = self.blob(id, NODE)?;
        let (_, direct, label) = format::decode_node(&body)?;
        let (mut children, mut stack) = (Vec::new(), direct.iter().rev().copied().collect::<Vec<_>>());
        for _ in 0..2 * CHILDREN_MAX {
            let Some(child) = stack.pop() else { return Ok(Node { label: label.to_vec(), children }) };
            if !self.is_list(&child)? {
                children.push(child);
            } else if stack.len() < CHILDREN_MAX {
                stack.extend(format::decode_node(&self.blob(&child, NODE)?)?.1.iter().rev());
            } else {
                break;
            }
        }
        Err(corrupt("a node has too many children"))
    }

    /// Estimates the room that a node takes as files, from above: its data as often as it occurs, and a block for each node.
    /// A later call reads only the nodes that are new.
    pub fn expanded_size(&self, id: &Id) -> io::Result<u64> {
        self.measure(id, &mut self.sizes.lock(), DEPTH_MAX)
    }

    fn measure(&self, id: &Id, sizes: &mut HashMap<Id, u64>, depth: u32) -> io::Result<u64> {
        if let Some((_, length, DATA)) = self.index.get(id) {
            return Ok(u64::from(*length));
        }
        if let Some(size) = sizes.get(id) {
            return Ok(*size);
        }
        let depth = depth.checked_sub(1).ok_or_else(|| corrupt("its nodes are nested too deeply"))?;
        let body = self.blob(id, NODE)?;
        let (is_list, children, _) = format::decode_node(&body)?;
        let mut size = if is_list { 0 } else { BLOCK };
        for child in children {
            size = size.saturating_add(self.measure(child, sizes, depth)?);
        }
        sizes.insert(*id, size);
        Ok(size)
    }

    fn is_list(&self, id: &Id) -> io::Result<bool> {
        let Some((offset, _, NODE)) = self.index.get(id) else { return Ok(false) };
        let mut first = [0];
        self.pack.read_exact_at(&mut first, *offset).map(|()| first == [1])
    }
}
