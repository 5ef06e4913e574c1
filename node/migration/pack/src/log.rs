//! The log beside a store's pack: entries that follow one checkpoint, each on disk before it is confirmed.
//!
//! | | bytes |
//! | --- | --- |
//! | the file `log` | [`MAGIC`], the root of the checkpoint, a nonce (16), then records |
//! | record | length (u32, little-endian), body, the BLAKE3 hash of the body, keyed with the hash before it |
//!
//! The first record is the sender's statement, and the others are entries. The log ends before the first record whose hash is wrong.
//! The next log overwrites the file, because a sync that changes no file's size is twice as fast.
//!
//! Invariant: a log counts only while the store's checkpoint has its root, so the next checkpoint ends it atomically.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::format::{Id, array};
use crate::head::if_found;
use crate::store::check_room;

const FILE: &str = "log";
const MAGIC: [u8; 8] = *b"gwlog\0\0\x01";
const HEADER: usize = 56;

/// The largest entry: two seconds at 1 Gbit/s.
pub const ENTRY_MAX: usize = 256 << 20;

/// The largest log. It grows beyond one interval's writes only while checkpoints fail.
const LENGTH_MAX: u64 = 4 << 30;

/// The room that a file keeps for the next log.
const KEPT: u64 = 64 << 20;

/// A log that is being written.
#[derive(Debug)]
pub struct LogWriter {
    file: File,
    end: u64,
    last: Id,
}

impl LogWriter {
    /// Begins the log for the checkpoint with this root, in place of any other. It is on disk with its first entry.
    ///
    /// # Errors
    /// Here and in all other functions: those of the disk.
    pub fn begin(directory: &Path, root: &Id, statement: &[u8]) -> io::Result<Self> {
        let (path, nonce) = (directory.join(FILE), [0, 1].map(|half| RandomState::new().hash_one(half).to_le_bytes()));
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        if file.metadata()?.len() == 0 {
            File::open(directory)?.sync_all()?;
        }
        let header = [&MAGIC[..], root, nonce.as_flattened()].concat();
        file.write_all_at(&header, 0)?;
        let mut log = Self { file, end: HEADER as u64, last: blake3::hash(&header).into() };
        log.write(statement).map(|()| log)
    }

    /// Returns when an entry is on disk.
    pub fn append(&mut self, entry: &[u8]) -> io::Result<()> {
        check_room(&self.file, self.end + entry.len() as u64 <= LENGTH_MAX)?;
        self.write(entry).and_then(|()| self.file.sync_data())
    }

    fn write(&mut self, body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= ENTRY_MAX);
        self.last = blake3::keyed_hash(&self.last, body).into();
        let record = [&length.ok_or(io::ErrorKind::FileTooLarge)?.to_le_bytes(), body, &self.last].concat();
        self.file.write_all_at(&record, self.end)?;
        self.end += record.len() as u64;
        Ok(())
    }
}

/// Empties the log of another checkpoint than this one, so that it does not count again if its root returns.
pub(crate) fn end_unless_of(directory: &Path, root: &Id) -> io::Result<()> {
    let Some(file) = if_found(File::options().read(true).write(true).open(directory.join(FILE)))? else {
        return Ok(());
    };
    if whole(array::<HEADER>(&mut &file))?.is_some_and(|header| header.starts_with(&MAGIC) && header[8..40] != *root) {
        file.write_all_at(&[0; HEADER], 0)?;
        if file.metadata()?.len() > KEPT {
            file.set_len(KEPT)?;
        }
    }
    Ok(())
}

fn whole<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(Some),
    }
}

/// Reads a log's entries in their order.
#[derive(Debug)]
pub struct LogReader {
    /// The sender's statement.
    pub statement: Vec<u8>,
    read: BufReader<File>,
    end: u64,
    last: Id,
}

impl LogReader {
    /// None if the checkpoint with this root has no log.
    pub fn open(directory: &Path, root: &Id) -> io::Result<Option<Self>> {
        let Some(mut read) = if_found(File::open(directory.join(FILE)))?.map(BufReader::new) else { return Ok(None) };
        let header =
            whole(array::<HEADER>(&mut read))?.filter(|header| header.starts_with(&[&MAGIC[..], root].concat()));
        let Some(header) = header else { return Ok(None) };
        let mut log = Self { statement: Vec::new(), read, end: HEADER as u64, last: blake3::hash(&header).into() };
        Ok(log.next_entry()?.map(|(_, statement)| Self { statement, ..log }))
    }

    /// The next entry, with its offset in the [file](Self::into_file).
    pub fn next_entry(&mut self) -> io::Result<Option<(u64, Vec<u8>)>> {
        let length = whole(array(&mut self.read))?.map(u32::from_le_bytes).filter(|it| *it as usize <= ENTRY_MAX);
        let (Some(length), mut body) = (length, Vec::new()) else { return Ok(None) };
        (&mut self.read).take(length.into()).read_to_end(&mut body)?;
        let hash = blake3::keyed_hash(&self.last, &body).into();
        if whole(array(&mut self.read))? != Some(hash) {
            return Ok(None);
        }
        let offset = self.end + 4;
        (self.end, self.last) = (offset + u64::from(length) + 32, hash);
        Ok(Some((offset, body)))
    }

    /// The log's file.
    #[must_use]
    pub fn into_file(self) -> File {
        self.read.into_inner()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn entries(directory: &Path, root: &Id) -> Option<Vec<Vec<u8>>> {
        let mut log = LogReader::open(directory, root).unwrap()?;
        Some(std::iter::from_fn(|| log.next_entry().unwrap().map(|(_, entry)| entry)).collect())
    }

    fn write(directory: &Path, root: &Id, entries: &[&[u8]]) {
        let mut log = LogWriter::begin(directory, root, b"statement").unwrap();
        entries.iter().for_each(|entry| log.append(entry).unwrap());
    }

    #[test]
    fn a_log_that_is_cut_anywhere_has_the_entries_before_the_cut() {
        let (store, all) = (tempfile::tempdir().unwrap(), [b"one".to_vec(), b"two".to_vec()]);
        write(store.path(), &[1; 32], &[b"one", b"two"]);
        let bytes = fs::read(store.path().join(FILE)).unwrap();
        for length in 0..=bytes.len() {
            fs::write(store.path().join(FILE), &bytes[..length]).unwrap();
            let whole = 2 - (bytes.len() - length).div_ceil(39).min(2);
            assert_eq!(entries(store.path(), &[1; 32]).unwrap_or_default(), all[..whole], "at {length}");
        }
    }

    #[test]
    fn nothing_counts_of_an_earlier_log() {
        let store = tempfile::tempdir().unwrap();
        write(store.path(), &[1; 32], &[b"one", b"two"]);
        write(store.path(), &[1; 32], &[b"one"]);
        end_unless_of(store.path(), &[1; 32]).unwrap();
        assert_eq!([[1; 32], [2; 32]].map(|root| entries(store.path(), &root)), [Some(vec![b"one".to_vec()]), None]);
        end_unless_of(store.path(), &[2; 32]).unwrap();
        assert_eq!(entries(store.path(), &[1; 32]), None);
    }
}
