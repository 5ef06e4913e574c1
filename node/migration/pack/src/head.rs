//! Finds and commits the last complete checkpoint of a store. Integers are little-endian.
//!
//! | file | content |
//! | --- | --- |
//! | `pack-v2` | a header of one sector; then for each blob its id and its record, and for each checkpoint a commit record |
//! | `head`, `pack-N` | the format up to Godwit 0.3.0, which a store converts before it receives anything. `head` has the greeting, N (u64), the committed length of the pack (u64), the root's id and the statement |
//!
//! The header has the places of two commit records, the *synced* one and the *newest* one, and a hash of the bytes between their
//! ends. A commit writes the header, syncs the file once, and then declares the newest record synced. After a loss of power the
//! hash shows whether all of the newest checkpoint has reached the disk.
//!
//! Invariant: a loss of power leaves the last complete checkpoint, if the disk writes a sector as a whole or not at all.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::format::{self, BODY_MAX, COMMIT, GREETING, Id, array, corrupt};

pub const PACK: &str = "pack-v2";
pub const RELEASED_HEAD: &str = "head";

/// The bytes before the first record of [`PACK`].
pub const HEADER: u64 = 512;

/// The bytes before the body of a record in a pack: id, kind, length.
pub const PREFIX: u64 = 37;

const MAGIC: [u8; 8] = *b"gwpack\0\x02";

/// The last complete checkpoint of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The N of `pack-N`, in the format of Godwit 0.3.0.
    pub(crate) generation: Option<u64>,
    /// The place of its commit record, which ends the committed part of the pack. Empty without such a record.
    pub(crate) place: Range<u64>,
    /// The id of its root; zeros if none was ever committed.
    pub root: Id,
    /// The sender's statement about it.
    pub statement: Vec<u8>,
}

impl Head {
    /// The head of the store in a directory; none if it has no complete checkpoint.
    ///
    /// # Errors
    /// If it cannot be read, or is corrupt.
    pub fn read(directory: &Path) -> io::Result<Option<Self>> {
        if let Some(bytes) = if_found(fs::read(directory.join(RELEASED_HEAD)))? {
            let rest = &mut bytes.strip_prefix(&GREETING).ok_or_else(unknown_version)?;
            let (generation, length) = (u64::from_le_bytes(array(rest)?), u64::from_le_bytes(array(rest)?));
            let (generation, place) = (Some(generation), length..length);
            return Ok(Some(Self { generation, place, root: array(rest)?, statement: rest.to_vec() }));
        }
        let Some(pack) = if_found(File::open(directory.join(PACK)))? else { return Ok(None) };
        let Some(header) = Header::read(&pack)? else { return Ok(None) };
        let place = if header.is_newest_whole(&pack)? { header.newest } else { header.synced };
        if place.is_empty() { Ok(None) } else { Self::at(&pack, place).map(Some) }
    }

    fn at(pack: &File, place: Range<u64>) -> io::Result<Self> {
        let length = usize::try_from(place.end - place.start).ok().filter(|length| *length <= BODY_MAX);
        let mut record = vec![0; length.ok_or_else(|| corrupt("an oversized record"))?];
        pack.read_exact_at(&mut record, place.start).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => corrupt("a truncated pack"),
            _ => error,
        })?;
        let (rest, mut body) = (&mut &record[..], Vec::new());
        let (id, kind): (Id, _) = (array(rest)?, format::read_record(rest, &mut body)?);
        let commit = body.split_first_chunk().filter(|_| kind == Some(COMMIT) && format::id_of(COMMIT, &body) == id);
        let (root, statement) = commit.ok_or_else(|| corrupt("its head does not match its hash"))?;
        Ok(Self { generation: None, place, root: *root, statement: statement.to_vec() })
    }

    /// The name of the store's pack.
    pub(crate) fn pack(&self) -> String {
        self.generation.map_or_else(|| PACK.to_owned(), |generation| format!("pack-{generation}"))
    }

    /// Its commit record, as a pack holds it.
    pub(crate) fn record(&self) -> io::Result<Vec<u8>> {
        let body = [&self.root[..], &self.statement].concat();
        let mut record = format::id_of(COMMIT, &body).to_vec();
        format::push_record(&mut record, COMMIT, &body).map(|()| record)
    }
}

/// The first sector of [`PACK`].
pub struct Header {
    pub synced: Range<u64>,
    pub newest: Range<u64>,
    /// The hash of the bytes between the ends of the two.
    pub added: [u8; 32],
}

impl Header {
    /// For a pack that is on disk up to the end of this commit record.
    pub fn synced(place: &Range<u64>) -> Self {
        Self { synced: place.clone(), newest: place.clone(), added: [0; 32] }
    }

    /// None if nothing was ever committed.
    pub fn read(pack: &File) -> io::Result<Option<Self>> {
        let mut bytes = Vec::new();
        (&mut &*pack).rewind()?;
        pack.take(HEADER).read_to_end(&mut bytes)?;
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let rest = &mut bytes.strip_prefix(&MAGIC).ok_or_else(unknown_version)?;
        let mut number = || array(rest).map(u64::from_le_bytes);
        let (synced, newest) = (number()?..number()?, number()?..number()?);
        let header = Self { synced, newest, added: array(rest)? };
        if bytes.starts_with(&header.encode()) { Ok(Some(header)) } else { Err(corrupt("its header is damaged")) }
    }

    pub fn write(&self, pack: &File) -> io::Result<()> {
        pack.write_all_at(&self.encode(), 0)
    }

    fn encode(&self) -> Vec<u8> {
        let numbers = [self.synced.start, self.synced.end, self.newest.start, self.newest.end].map(u64::to_le_bytes);
        let bytes = [&MAGIC, numbers.as_flattened(), &self.added].concat();
        [&bytes[..], blake3::hash(&bytes).as_bytes()].concat()
    }

    fn is_newest_whole(&self, mut pack: &File) -> io::Result<bool> {
        if self.newest == self.synced {
            return Ok(true);
        }
        pack.seek(SeekFrom::Start(self.synced.end))?;
        let added = pack.take(self.newest.end.saturating_sub(self.synced.end));
        Ok(*blake3::Hasher::new().update_reader(added)?.finalize().as_bytes() == self.added)
    }
}

fn unknown_version() -> io::Error {
    corrupt("an unknown version; upgrade godwit")
}

pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
