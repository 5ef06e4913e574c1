//! The receiving side: a directory with the blobs of the last complete checkpoint.
//!
//! The pack, whose format `head.rs` describes, is only appended to, and rewritten when most of it is obsolete. Each blob of data is compressed by
//! itself, so that a restore reads a page without its neighbours.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use godwit_os::file::{PendingFile, WriteOptions};
use parking_lot::Mutex;
use zstd::bulk::Compressor;

use crate::format::{
    self, BATCH, BLOBS_MAX, BODY_MAX, COMMIT, COMPRESSED, DATA, GREETING, HAVE, Id, LEVEL, NODE, Node, STORED,
    UNCHANGED,
};
use crate::format::{array, corrupt};
use crate::head::{HEADER, Head, Header, PACK, PREFIX, RELEASED_HEAD, if_found};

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

/// An open store. One at a time may receive.
#[derive(Debug)]
pub struct Store {
    directory: PathBuf,
    head: Head,
    pack: File,
    index: HashMap<Id, Place>,
    /// The pack's length, with blobs that are not committed.
    end: u64,
    /// Hashes the bytes that follow the last commit.
    added: blake3::Hasher,
    /// The bytes of the checkpoint when they were last counted.
    live: u64,
    /// The results of [`Store::expanded_size`] for nodes, since the last compaction.
    sizes: Mutex<HashMap<Id, u64>>,
    is_renewal: fn(&[u8], &[u8]) -> bool,
}

/// Where the pack has the body of a blob's record.
#[derive(Clone, Copy, Debug)]
struct Place {
    offset: u64,
    length: u32,
    /// The blob's own length. It is larger than `length` if the blob is compressed.
    size: u32,
    /// [`DATA`] or [`NODE`].
    kind: u8,
}

/// Appends a blob's record to `out`, which the pack will have at `start`.
fn push_blob(
    (out, start): (&mut Vec<u8>, u64),
    compressor: &mut Compressor<'_>,
    (id, kind, body): (&Id, u8, &[u8]),
) -> io::Result<Place> {
    let (offset, size) = (start + out.len() as u64 + PREFIX, format::length(body.len())?);
    // A node is mostly ids, which do not shrink.
    let frame = (kind == DATA).then(|| compressor.compress(body)).transpose()?;
    let compressed = frame.map(|frame| [&size[..], &frame].concat()).filter(|its| its.len() < body.len());
    let (stored_kind, stored) = compressed.as_deref().map_or((kind, body), |its| (COMPRESSED, its));
    out.extend(id);
    format::push_record(out, stored_kind, stored)?;
    Ok(Place {
        offset,
        length: u32::from_le_bytes(format::length(stored.len())?),
        size: u32::from_le_bytes(size),
        kind,
    })
}

/// Fails unless a file is within its own limit, and its disk has more than the reserve.
pub fn check_room(file: &File, is_within_limit: bool) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(file)?;
    let has_room = is_within_limit && disk.f_bavail.saturating_mul(disk.f_frsize) >= RESERVE;
    has_room.then_some(()).ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, "no room for the checkpoint"))
}

/// The blobs between two offsets of a pack.
fn read_index(pack: &File, mut offset: u64, end: u64) -> io::Result<HashMap<Id, Place>> {
    let (mut read, mut index) = (BufReader::with_capacity(256 << 10, pack), HashMap::new());
    read.seek(SeekFrom::Start(offset))?;
    while offset < end {
        let (id, [kind], length) = (array(&mut read)?, array(&mut read)?, u32::from_le_bytes(array(&mut read)?));
        let (kind, size, skipped) = match kind {
            COMPRESSED => (DATA, u32::from_le_bytes(array(&mut read)?), i64::from(length) - 4),
            _ => (kind, length, i64::from(length)),
        };
        if size as usize > BODY_MAX || length > size {
            return Err(corrupt("an oversized record"));
        }
        read.seek_relative(skipped)?;
        if kind != COMMIT {
            index.insert(id, Place { offset: offset + PREFIX, length, size, kind });
        }
        offset += PREFIX + u64::from(length);
    }
    Ok(index)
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
        let pack =
            File::options().read(true).write(true).create(true).truncate(false).open(directory.join(head.pack()))?;
        let (length, committed) = (pack.metadata()?.len(), head.place.end);
        if length < committed {
            return Err(corrupt("a truncated pack"));
        }
        if length > committed {
            pack.set_len(committed)?;
        }
        if head.generation.is_none() && Header::read(&pack)?.is_some_and(|header| header.newest != header.synced) {
            // A commit was interrupted, and what was read of it may be only in the page cache.
            pack.sync_data().and_then(|()| File::open(directory)?.sync_all())?;
            Header::synced(&head.place).write(&pack)?;
        }
        let store = Self::at(directory, head, pack)?;
        store.remove_other_packs().map(|()| store)
    }

    /// The last complete checkpoint of a store that may be receiving. Only to be read, which fails if a compaction came between.
    pub fn snapshot(directory: &Path) -> io::Result<Self> {
        let head = Head::read(directory)?.ok_or(io::ErrorKind::NotFound)?;
        let pack = File::open(directory.join(head.pack()))?;
        Self::at(directory, head, pack)
    }

    fn at(directory: &Path, head: Head, pack: File) -> io::Result<Self> {
        let (start, committed) = (if head.generation.is_some() { 0 } else { HEADER }, head.place.end);
        Ok(Self {
            directory: directory.to_owned(),
            index: read_index(&pack, start, committed)?,
            head,
            pack,
            end: committed.max(start),
            added: blake3::Hasher::new(),
            live: 0,
            sizes: Mutex::default(),
            is_renewal: |_, _| false,
        })
    }

    /// Writes nothing for a checkpoint with the stored root, if `is_renewal` accepts the stored statement in place of the new one.
    /// Only [`Self::head`] then has the new statement.
    #[must_use]
    pub fn with_renewals(self, is_renewal: fn(&[u8], &[u8]) -> bool) -> Self {
        Self { is_renewal, ..self }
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
        self.convert()?;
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

    /// Rewrites a store of the former format, which can only be read.
    fn convert(&mut self) -> io::Result<()> {
        if self.head.generation.is_none() {
            return Ok(());
        }
        let mut places: Vec<_> = self.index.iter().map(|(id, place)| (*place, *id)).collect();
        places.sort_unstable_by_key(|(place, _)| place.offset);
        self.rewrite(&places)?;
        // Obsolete blobs were copied too, so the next compaction counts anew.
        self.live = 0;
        Ok(())
    }

    fn list(&self, write: &mut impl Write) -> io::Result<()> {
        let mut list = [&[HAVE][..], &format::length(self.index.len())?].concat();
        list.extend(self.index.keys().flatten());
        write.write_all(&list).and_then(|()| write.flush())
    }

    fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        check_room(&self.pack, self.index.len() < BLOBS_MAX)?;
        let mut records = BufReader::new(zstd::Decoder::with_buffer(batch)?.take(BODY_MAX as u64));
        let (mut body, mut added, mut places) = (Vec::new(), Vec::new(), HashMap::new());
        let mut compressor = Compressor::new(LEVEL)?;
        while let Some(kind) = format::read_record(&mut records, &mut body)? {
            let has = |id: &Id| self.index.contains_key(id) || places.contains_key(id);
            if kind != DATA && (kind != NODE || !format::decode_node(&body)?.1.iter().all(has)) {
                return Err(corrupt("a node precedes its children"));
            }
            let id = format::id_of(kind, &body);
            if !has(&id) {
                places.insert(id, push_blob((&mut added, self.end), &mut compressor, (&id, kind, &body))?);
            }
        }
        self.write(&added)?;
        self.index.extend(places);
        Ok(())
    }

    fn write(&mut self, records: &[u8]) -> io::Result<()> {
        self.pack.write_all_at(records, self.end)?;
        self.added.update(records);
        self.end += records.len() as u64;
        Ok(())
    }

    fn commit(&mut self, root: Id, statement: &[u8]) -> io::Result<()> {
        let root = if root == Id::default() { self.head.root } else { root };
        if root != Id::default() && !self.index.contains_key(&root) {
            return Err(corrupt("its root is missing"));
        }
        if root == self.head.root && (self.is_renewal)(&self.head.statement, statement) {
            // Fails if the disk has become read-only or the store is gone, and writes nothing.
            File::options().write(true).open(self.directory.join(self.head.pack()))?;
            self.head.statement = statement.to_vec();
            return Ok(());
        }
        let start = self.end;
        let mut head = Head { generation: None, place: start..start, root, statement: statement.to_vec() };
        self.write(&head.record()?)?;
        head.place.end = self.end;
        let is_first = self.head.place.is_empty();
        let synced = if is_first { HEADER..HEADER } else { self.head.place.clone() };
        Header { synced, newest: head.place.clone(), added: self.added.finalize().into() }.write(&self.pack)?;
        self.pack.sync_data()?;
        if is_first {
            File::open(&self.directory)?.sync_all()?;
        }
        Header::synced(&head.place).write(&self.pack)?;
        (self.head, self.added) = (head, blake3::Hasher::new());
        crate::log::end_unless_of(&self.directory, &root)
    }

    /// Drops the obsolete blobs if they are the larger part, and says whether it has.
    fn compact(&mut self) -> io::Result<bool> {
        if self.end <= 2 * self.live + SLACK {
            return Ok(false);
        }
        let (mut kept, mut queue) = (HashSet::new(), vec![self.head.root]);
        while let Some(id) = queue.pop() {
            if self.index.get(&id).is_some_and(|place| kept.insert(id) && place.kind == NODE) {
                queue.extend(format::decode_node(&self.blob(&id, NODE)?)?.1.iter().filter(|id| !kept.contains(*id)));
            }
        }
        let mut places: Vec<_> = kept.into_iter().map(|id| (self.index[&id], id)).collect();
        self.live = places.iter().map(|(place, _)| PREFIX + u64::from(place.length)).sum();
        if self.end <= 2 * self.live + SLACK {
            return Ok(false);
        }
        places.sort_unstable_by_key(|(place, _)| place.offset);
        self.rewrite(&places).map(|()| true)
    }

    /// Replaces the pack by one with only these blobs, in the present format.
    fn rewrite(&mut self, places: &[(Place, Id)]) -> io::Result<()> {
        let pending = PendingFile::create(&self.directory.join(PACK), WriteOptions::DURABLE)?;
        let (mut out, mut record) = (io::BufWriter::with_capacity(1 << 20, pending.file()), Vec::new());
        let (mut compressor, mut index, mut end) = (Compressor::new(LEVEL)?, HashMap::new(), HEADER);
        out.seek(SeekFrom::Start(HEADER))?;
        for (place, id) in places {
            let moved = if self.head.generation.is_some() {
                record.clear();
                push_blob((&mut record, end), &mut compressor, (id, place.kind, &self.stored(place)?))?
            } else {
                record.resize(place.length as usize + size_of::<Id>() + 5, 0);
                self.pack.read_exact_at(&mut record, place.offset - PREFIX)?;
                Place { offset: end + PREFIX, ..*place }
            };
            out.write_all(&record)?;
            index.insert(*id, moved);
            end += record.len() as u64;
        }
        let commit = self.head.record()?;
        let head = Head { generation: None, place: end..end + commit.len() as u64, ..self.head.clone() };
        out.write_all(&commit)?;
        out.flush()?;
        drop(out);
        Header::synced(&head.place).write(pending.file())?;
        let pack = pending.commit()?;
        if if_found(fs::remove_file(self.directory.join(RELEASED_HEAD)))?.is_some() {
            File::open(&self.directory)?.sync_all()?;
        }
        (self.end, self.live, self.added) = (head.place.end, end, blake3::Hasher::new());
        (self.head, self.pack, self.index, self.sizes) = (head, pack, index, Mutex::default());
        self.remove_other_packs()
    }

    /// Also removes the temporary file of an interrupted compaction.
    fn remove_other_packs(&self) -> io::Result<()> {
        let current = self.head.pack();
        let is_other = |name: &str| name.trim_start_matches('.').starts_with("pack-") && name != current;
        let entries = fs::read_dir(&self.directory)?.flatten();
        entries
            .filter(|one| one.file_name().to_str().is_some_and(is_other))
            .try_for_each(|one| fs::remove_file(one.path()))
    }

    fn stored(&self, place: &Place) -> io::Result<Vec<u8>> {
        let mut body = vec![0; place.length as usize];
        self.pack.read_exact_at(&mut body, place.offset).map(|()| body)
    }

    fn blob(&self, id: &Id, kind: u8) -> io::Result<Vec<u8>> {
        let place =
            self.index.get(id).filter(|place| place.kind == kind).ok_or_else(|| corrupt("a blob is missing"))?;
        let mut body = self.stored(place)?;
        if place.length < place.size {
            // Bytes that are no frame fail the check of the hash.
            body = zstd::bulk::decompress(body.get(4..).unwrap_or_default(), place.size as usize).unwrap_or_default();
        }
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
        if let Some(Place { size, kind: DATA, .. }) = self.index.get(id) {
            return Ok(u64::from(*size));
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
        let Some(Place { offset, kind: NODE, .. }) = self.index.get(id) else { return Ok(false) };
        let mut first = [0];
        self.pack.read_exact_at(&mut first, *offset).map(|()| first == [1])
    }
}
