//! The pre-copy receiver at the target: a thread that verifies frames and stores their pages.

use std::io::{BufReader, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::Error;
use super::arena::Arena;
use super::dedup::PageId;
use super::outcome::Final;
use super::patch;
use super::warm::WarmPages;
use super::wire::{Entry, Reader, WarmList, greeted};
use crate::pages::shared::SharedMemory;
use crate::pages::{Close, Connection, WireError, page_bytes, page_size};

/// The read buffer's size: a full frame takes about four reads.
const BUFFER: usize = 64 << 10;

/// The receiver asks for room each time that its pages have grown by so many bytes.
const ROOM_STEP: u64 = 4 << 20;

/// The target's limits on the memory and time that a pre-copy may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The most bytes of memory for pages. Pages that do not fit are dropped, and fetched from the source later.
    pub bytes: u64,
    /// How long [`Receiver::finish`] waits for frames that are still in flight.
    pub patience: Duration,
}

/// Receives the memory of a process tree that runs at the source. Dropping it closes the connection.
pub struct Receiver {
    close: Arc<Close>,
    counts: Arc<Counts>,
    settled: mpsc::Receiver<()>,
    ended: mpsc::Receiver<Received>,
    thread: Option<JoinHandle<()>>,
    timeout: Duration,
}

#[derive(Default)]
struct Counts {
    wire_bytes: AtomicU64,
    held: AtomicU64,
    lacks_room: AtomicBool,
}

/// The result of the receiving thread.
struct Received {
    pages: Arena,
    /// The transcript hash, or the error that broke the stream.
    transcript: Result<blake3::Hash, WireError>,
}

impl Receiver {
    /// Starts the thread that receives pages.
    ///
    /// # Errors
    /// [`Error::Start`]. [`Receiver::finish`] returns later failures.
    pub fn start(connection: Connection, limits: Limits) -> Result<Self, Error> {
        Self::start_warm(connection, limits, None)
    }

    /// As [`Receiver::start`], and offers the source warm pages, which do not count in the limit until the rounds end. Only a
    /// source that speaks version 2 of the protocol accepts them.
    ///
    /// # Errors
    /// As [`Receiver::start`].
    pub fn start_warm(connection: Connection, limits: Limits, warm: Option<WarmPages>) -> Result<Self, Error> {
        Self::start_guarded(connection, limits, warm, || true)
    }

    /// As [`Receiver::start_warm`], and asks `has_room` as its pages grow. Without room it frees them all, and ends the stream.
    ///
    /// # Errors
    /// As [`Receiver::start`].
    pub fn start_guarded(
        connection: Connection,
        limits: Limits,
        warm: Option<WarmPages>,
        has_room: fn() -> bool,
    ) -> Result<Self, Error> {
        let (tell, ended) = mpsc::sync_channel(1);
        let (settle, settled) = mpsc::sync_channel(1);
        let (close, counts) = (Arc::new(connection.close), Arc::new(Counts::default()));
        let (shut, count) = (close.clone(), counts.clone());
        let (read, mut write) = (connection.read, connection.write);
        let work = move || {
            let mut pages = warm.map_or_else(Arena::default, |warm| warm.0);
            let read = BufReader::with_capacity(BUFFER, read);
            let transcript = receive(read, &mut write, &mut pages, limits.bytes, has_room, &count, settle);
            // Closing the connection tells the source of a failure. After a success, the source closes it.
            if transcript.is_err() {
                shut();
            }
            let _ = tell.send(Received { pages, transcript });
        };
        let thread = std::thread::Builder::new().name("precopy-receive".to_owned()).spawn(work);
        let thread = Some(thread.map_err(Error::Start)?);
        Ok(Self { close, counts, settled, ended, thread, timeout: limits.patience })
    }

    /// The bytes transferred (frames received and warm page hashes sent), and the bytes of memory that the pages occupy.
    #[must_use]
    pub fn progress(&self) -> (u64, u64) {
        (self.counts.wire_bytes.load(Ordering::Relaxed), self.counts.held.load(Ordering::Relaxed))
    }

    /// Whether it has ended the stream for lack of room.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.counts.lacks_room.load(Ordering::Acquire)
    }

    /// Waits for at most `limit` until the source reports that its rounds have converged. Returns whether it has.
    ///
    /// # Errors
    /// [`Error::Ended`] if the stream ends before that report; [`finish`](Self::finish) returns the cause.
    pub fn wait(&self, limit: Duration) -> Result<bool, Error> {
        match self.settled.recv_timeout(limit) {
            Ok(()) => Ok(true),
            Err(RecvTimeoutError::Timeout) => Ok(false),
            Err(RecvTimeoutError::Disconnected) => Err(Error::Ended),
        }
    }

    /// Waits for the frames in flight. Returns the valid pages and those of `shared` memory, which the source has yet to confirm.
    ///
    /// # Errors
    /// [`Error::Wire`] if the connection broke, [`Error::Late`] on a timeout, and [`Error::Transcript`] if the frames
    /// do not match the source's transcript. All pages are dropped then.
    pub fn finish(self, told: &Final, shared: &[SharedMemory]) -> Result<Arena, Error> {
        let received = self.ended.recv_timeout(self.timeout).map_err(|error| match error {
            RecvTimeoutError::Timeout => Error::Late(self.timeout),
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
            // The panic hook has already reported any panic of the thread.
            let _ = thread.join();
        }
    }
}

fn receive(
    mut read: impl std::io::Read,
    write: &mut impl Write,
    pages: &mut Arena,
    most: u64,
    has_room: fn() -> bool,
    counts: &Counts,
    settle: mpsc::SyncSender<()>,
) -> Result<blake3::Hash, WireError> {
    let (mut reader, warm) = (Reader::new(), WarmList::of(&pages.index_as_warm(most)));
    warm.greet(write)?;
    reader.offered(&warm);
    let listed = warm.bytes();
    drop(warm);
    greeted(&mut read)?;
    let mut granted = 0;
    while !reader.ended {
        let was_settled = reader.settled;
        reader.read(&mut read)?;
        reader.entries.iter().for_each(|entry| apply(entry, reader.body(), pages));
        if pages.held() > granted {
            if !has_room() {
                *pages = Arena::default();
                counts.lacks_room.store(true, Ordering::Release);
                return Err(WireError::Lost(std::io::ErrorKind::OutOfMemory.into()));
            }
            granted = pages.held() + ROOM_STEP;
        }
        granted = granted.min(pages.held() + ROOM_STEP);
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
        Entry::Patch(place, mask, check, blocks) => {
            match pages.page(*place).and_then(|before| patch::apply(before, *mask, &body[blocks.clone()], check)) {
                Some(page) => pages.put(*place, &page),
                None => pages.remove(*place),
            }
        }
    }
}
