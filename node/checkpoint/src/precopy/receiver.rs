//! The pre-copy receiver at the target: a thread that verifies frames and stores their pages.

use std::io::{BufReader, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::Error;
use super::arena::Arena;
use super::dedup::PageId;
use super::outcome::Final;
use super::warm::WarmPages;
use super::wire::{Entry, Reader, WarmList, greeted};
use crate::pages::shared::SharedMemory;
use crate::pages::{Close, Connection, WireError, page_bytes, page_size};

/// Some four of the kernel's reads for a frame of pages.
const BUFFER: usize = 64 << 10;

/// What a source may take here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of memory. Pages that do not fit are not kept: they are fetched from the source later.
    pub bytes: u64,
    /// How long [`Receiver::finish`] waits for what is still on its way.
    pub patience: Duration,
}

/// Receives the memory of a process tree that runs elsewhere. Dropped, it closes the connection.
pub struct Receiver {
    close: Arc<Close>,
    counts: Arc<Counts>,
    settled: mpsc::Receiver<()>,
    ended: mpsc::Receiver<Received>,
    thread: Option<JoinHandle<()>>,
    patience: Duration,
}

#[derive(Default)]
struct Counts {
    wire_bytes: AtomicU64,
    held: AtomicU64,
}

/// What came until the end.
struct Received {
    pages: Arena,
    /// Or why the stream broke.
    transcript: Result<blake3::Hash, WireError>,
}

impl Receiver {
    /// Begins to receive.
    ///
    /// # Errors
    /// [`Error::Start`]. All else is told by [`Receiver::finish`].
    pub fn start(connection: Connection, limits: Limits) -> Result<Self, Error> {
        Self::start_warm(connection, limits, None)
    }

    /// As [`Receiver::start`], and offers the source warm pages, which do not count in the limit until the rounds end. Only a
    /// source that speaks version 2 of the protocol accepts them.
    ///
    /// # Errors
    /// As [`Receiver::start`].
    pub fn start_warm(connection: Connection, limits: Limits, warm: Option<WarmPages>) -> Result<Self, Error> {
        let (tell, ended) = mpsc::sync_channel(1);
        let (settle, settled) = mpsc::sync_channel(1);
        let (close, counts) = (Arc::new(connection.close), Arc::new(Counts::default()));
        let (shut, count) = (close.clone(), counts.clone());
        let (read, mut write) = (connection.read, connection.write);
        let work = move || {
            let mut pages = warm.map_or_else(Arena::default, |warm| warm.0);
            let read = BufReader::with_capacity(BUFFER, read);
            let transcript = receive(read, &mut write, &mut pages, limits.bytes, &count, settle);
            // The source hears of a failure by the connection's end; when all has come, it ends by itself.
            if transcript.is_err() {
                shut();
            }
            let _ = tell.send(Received { pages, transcript });
        };
        let thread = std::thread::Builder::new().name("precopy-receive".to_owned()).spawn(work);
        let thread = Some(thread.map_err(Error::Start)?);
        Ok(Self { close, counts, settled, ended, thread, patience: limits.patience })
    }

    /// Bytes of frames received and of warm pages' hashes sent, and bytes of memory taken for the pages in them.
    #[must_use]
    pub fn progress(&self) -> (u64, u64) {
        (self.counts.wire_bytes.load(Ordering::Relaxed), self.counts.held.load(Ordering::Relaxed))
    }

    /// Waits until the source has said that waiting longer would gain nothing, at most so long. Whether it has.
    ///
    /// # Errors
    /// [`Error::Ended`] if it ends without having said so: [`finish`](Self::finish) tells why.
    pub fn wait(&self, limit: Duration) -> Result<bool, Error> {
        match self.settled.recv_timeout(limit) {
            Ok(()) => Ok(true),
            Err(RecvTimeoutError::Timeout) => Ok(false),
            Err(RecvTimeoutError::Disconnected) => Err(Error::Ended),
        }
    }

    /// Waits for what is still on its way and keeps the pages that are valid, and those of `shared` memory: the source has to say
    /// of each whether it holds still.
    ///
    /// # Errors
    /// [`Error::Wire`] if the connection broke, [`Error::Late`], and [`Error::Transcript`] if these are not the pages that the
    /// source vouches for. There are no pages then.
    pub fn finish(self, told: &Final, shared: &[SharedMemory]) -> Result<Arena, Error> {
        let received = self.ended.recv_timeout(self.patience).map_err(|error| match error {
            RecvTimeoutError::Timeout => Error::Late(self.patience),
            RecvTimeoutError::Disconnected => Error::Ended,
        })?;
        let Received { mut pages, transcript } = received;
        if transcript? != told.transcript {
            return Err(Error::Transcript);
        }
        pages.keep(&told.valid, shared);
        Ok(pages)
    }

    /// Closes the connection, and keeps all pages for a later pre-copy. None if the thread has panicked.
    #[must_use]
    pub fn into_warm(self) -> Option<WarmPages> {
        (self.close)();
        self.ended.recv().ok().map(|received| WarmPages(received.pages))
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        (self.close)();
        if let Some(thread) = self.thread.take() {
            // One that panicked has told so.
            let _ = thread.join();
        }
    }
}

fn receive(
    mut read: impl std::io::Read,
    write: &mut impl Write,
    pages: &mut Arena,
    most: u64,
    counts: &Counts,
    settle: mpsc::SyncSender<()>,
) -> Result<blake3::Hash, WireError> {
    let (mut reader, warm) = (Reader::new(), WarmList::of(&pages.index_as_warm(most)));
    warm.greet(write)?;
    reader.offered(&warm);
    let listed = warm.bytes();
    drop(warm);
    greeted(&mut read)?;
    while !reader.ended {
        let was_settled = reader.settled;
        reader.read(&mut read)?;
        reader.entries.iter().for_each(|entry| apply(entry, reader.body(), pages));
        if reader.settled && !was_settled {
            let _ = settle.try_send(());
            pages.release_warm(most);
        }
        counts.wire_bytes.store(listed + reader.wire_bytes, Ordering::Relaxed);
        counts.held.store(pages.held(), Ordering::Relaxed);
        write.write_all(&reader.wire_bytes.to_le_bytes())?;
        write.flush()?;
    }
    Ok(reader.transcript())
}

pub(super) fn apply(entry: &Entry, body: &[u8], pages: &mut Arena) {
    let each =
        |(pid, address): PageId, pages: u32| (0..u64::from(pages)).map(move |at| (pid, address + at * page_size()));
    match entry {
        Entry::Raw((pid, address), range) => {
            let contents = body[range.clone()].chunks_exact(page_bytes());
            for (index, content) in contents.enumerate() {
                pages.put((*pid, address + index as u64 * page_size()), content);
            }
        }
        Entry::Zero(place, count) => each(*place, *count).for_each(|place| pages.put_zeros(place)),
        Entry::Repeat(place, count, others) => {
            each(*place, *count).zip(each(*others, *count)).for_each(|(place, other)| pages.repeat(place, other));
        }
        Entry::Void(place, count) => each(*place, *count).for_each(|place| pages.remove(place)),
    }
}
