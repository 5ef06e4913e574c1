//! The sending side: batches the blobs that the store lacks, and commits roots.

use std::collections::HashSet;
use std::io::{self, BufReader, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::format::{self, BATCH, BLOBS_MAX, COMMIT, DATA, GREETING, HAVE, Id, LEVEL, NODE, STORED, UNCHANGED, array};

/// The bytes of a batch before compression.
const BATCH_BYTES: usize = 1 << 20;

/// The batches that wait in memory while a container is frozen. More are sent at once, and lengthen the freeze.
const DEFERRED_MAX: usize = 128;

/// A list of children is cut after an id whose first byte is a multiple of the first, and at the latest after the second. The cuts
/// depend on the content, so that an insertion changes one part only.
const FANOUT: (u8, usize) = (64, 256);

/// One session with a store.
pub struct Sender {
    write: Box<dyn Write + Send>,
    /// None for a file.
    read: Option<BufReader<Box<dyn Read + Send>>>,
    has: HashSet<Id>,
    batches: Vec<Vec<u8>>,
    defers: bool,
    /// Whether the store's answer before the next checkpoint has been read.
    has_begun: bool,
    sent: u64,
    added: u64,
    generation: u64,
}

fn next_generation() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

impl std::fmt::Debug for Sender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sender").field("sent", &self.sent).finish_non_exhaustive()
    }
}

impl Sender {
    /// Greets a store. Without `read` the stream is a file.
    ///
    /// # Errors
    /// Those of the stream, here and in all other methods.
    pub fn new(mut write: Box<dyn Write + Send>, read: Option<Box<dyn Read + Send>>) -> io::Result<Self> {
        write.write_all(&GREETING)?;
        let (read, has) = (read.map(BufReader::new), HashSet::new());
        Ok(Self {
            write,
            read,
            has,
            batches: Vec::new(),
            defers: false,
            has_begun: false,
            sent: 0,
            added: 0,
            generation: next_generation(),
        })
    }

    /// Precedes each checkpoint. Afterwards [`Self::has`] may be false for blobs that were sent before.
    pub fn begin(&mut self) -> io::Result<()> {
        let Some(read) = self.read.as_mut().filter(|_| !self.has_begun) else { return Ok(()) };
        self.write.flush()?;
        match array(read)? {
            [UNCHANGED] => {}
            [HAVE] => {
                let count = (u32::from_le_bytes(array(read)?) as usize).min(BLOBS_MAX);
                self.has = (0..count).map(|_| array(read)).collect::<io::Result<_>>()?;
                self.generation = next_generation();
            }
            _ => return Err(format::corrupt("an unknown answer of the store")),
        }
        self.has_begun = true;
        Ok(())
    }

    /// Whether the store has a blob, with all its descendants.
    #[must_use]
    pub fn has(&self, id: &Id) -> bool {
        self.has.contains(id)
    }

    /// Changes whenever [`Self::has`] may have become false for a blob. No other sender has the same.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// The bytes of the blobs that were added and that the store lacked.
    #[must_use]
    pub const fn added(&self) -> u64 {
        self.added
    }

    /// The bytes that were written to the stream.
    #[must_use]
    pub const fn sent(&self) -> u64 {
        self.sent
    }

    /// Keeps blobs in memory until the next [`Self::flush`], so that a frozen container does not wait for the network.
    pub fn defer(&mut self) {
        self.defers = true;
    }

    /// Fails if the stream refuses bytes, and sends none.
    pub fn probe(&mut self) -> io::Result<()> {
        self.write.write(&[]).map(drop)
    }

    /// Adds data.
    pub fn data(&mut self, bytes: &[u8]) -> io::Result<Id> {
        self.put(DATA, bytes)
    }

    /// Adds a node whose children were added, or are in the store.
    pub fn node(&mut self, label: &[u8], mut children: Vec<Id>) -> io::Result<Id> {
        while children.len() > FANOUT.1 {
            let parts = children.split_inclusive(|id| id[0] % FANOUT.0 == 0).flat_map(|part| part.chunks(FANOUT.1));
            let ids = parts.map(|part| self.put(NODE, &format::encode_node(true, part, &[])?));
            children = ids.collect::<io::Result<_>>()?;
        }
        self.put(NODE, &format::encode_node(false, &children, label)?)
    }

    fn put(&mut self, kind: u8, body: &[u8]) -> io::Result<Id> {
        let id = format::id_of(kind, body);
        if self.has.contains(&id) {
            return Ok(id);
        }
        if self.batches.last().is_none_or(|batch| batch.len() + body.len() > BATCH_BYTES) {
            if !self.defers || self.batches.len() >= DEFERRED_MAX {
                self.send_batches()?;
            }
            self.batches.push(Vec::with_capacity(BATCH_BYTES));
        }
        let last = self.batches.len() - 1;
        format::push_record(&mut self.batches[last], kind, body)?;
        self.has.insert(id);
        self.added += body.len() as u64;
        Ok(id)
    }

    /// Sends all blobs that were added.
    pub fn flush(&mut self) -> io::Result<()> {
        self.defers = false;
        self.send_batches()?;
        self.write.flush()
    }

    fn send_batches(&mut self) -> io::Result<()> {
        let batches = std::mem::take(&mut self.batches);
        batches.into_iter().try_for_each(|batch| self.send(BATCH, &zstd::bulk::compress(&batch, LEVEL)?))
    }

    fn send(&mut self, kind: u8, body: &[u8]) -> io::Result<()> {
        let mut record = Vec::with_capacity(body.len() + 5);
        format::push_record(&mut record, kind, body)?;
        self.sent += record.len() as u64;
        self.write.write_all(&record)
    }

    /// Completes a checkpoint, and waits until the store has it on disk. Without a root the store keeps its last one.
    pub fn commit(&mut self, root: Option<Id>, statement: &[u8]) -> io::Result<()> {
        self.begin()?;
        self.send_batches()?;
        self.send(COMMIT, &[&root.unwrap_or_default()[..], statement].concat())?;
        self.flush()?;
        self.has_begun = false;
        match self.read.as_mut().map(array).transpose()? {
            None | Some([STORED]) => Ok(()),
            Some(_) => Err(format::corrupt("an unknown answer of the store")),
        }
    }
}
