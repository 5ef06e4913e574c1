//! The post-copy protocol between target and source, over any ordered byte stream.
//!
//! Integers are little-endian. Both kernels have the same page size. Addresses are those at the freeze, and `pid` is
//! the task's pid in CRIU's images.
//!
//! Both sides first send a greeting of 9 bytes: `"gwpages\0"` and the version, 2. A side that reads another version
//! closes the connection: a misread page would corrupt a task, and two sites agree on versions before a handoff.
//!
//! Then the target sends requests:
//!
//! | bytes | fault | hurry | push | done |
//! | --- | --- | --- | --- | --- |
//! | 1 | 1 | 2 | 3 | 4 |
//! | 4 | pid (i32) | pid | pid | |
//! | 8 | address (u64) | address | address | |
//! | 4 | | | pages (u32), 1 to 4,096 | |
//!
//! A *fault* is answered before all pushes. A *hurry* is a fault on a page of an earlier push: it is answered only if
//! that page was not sent yet, and the push then omits it. *Done* ends the connection: no page is missing. The kind of
//! a fault or a push has 16 added if the target holds pre-copied versions of all its pages (see `precopy`).
//!
//! The source replies with batches: frames (see `frame`) with the BLAKE3 of the plain body, which has at most 64 pages
//! plus 8,192 bytes. A body is a sequence of entries; an empty one is a keep-alive:
//!
//! | bytes | raw | zero | repeat | unreadable | same |
//! | --- | --- | --- | --- | --- | --- |
//! | 1 | 1 | 2 | 3 | 4 | 5 |
//! | 4 | pid | pid | pid | pid | pid |
//! | 8 | address | address | address | address | address |
//! | 4 | pages (u32), at most 64 a batch | pages (u32), at most 4,096 | back (u32), 1 to 1,024 | pages (u32) | pages (u32) |
//! | | the pages' bytes | | | | |
//!
//! A *repeat* has the content of an earlier raw page on this connection, 1 being the latest. (A counter takes 4 bytes,
//! not a hash's 32, and the target need not hash each page.) *Unreadable* pages are lost: the source's task does not
//! have them. *Same* pages equal their pre-copied versions.
//!
//! A body that begins with the byte 6 answers no request. Only the first stream of an early handoff has such batches.
//!
//! Invariant: the peer's input is bounded before it is parsed, and verified by its hash before it is used.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::ops::Range;

use super::error::WireError;
use super::frame::{Frame, HEAD as FRAME_HEAD, Packer, array, narrow};
use super::{page_bytes, page_size, zero_page};

const GREETING: [u8; 9] = *b"gwpages\0\x02";

/// The most raw pages in one batch: 2 ms at 1 Gbit/s.
pub(crate) const BATCH_PAGES_MAX: usize = 64;
/// The most pages that one push requests, or one entry covers.
pub(crate) const RUN_MAX: u32 = 4096;
/// The number of recent raw pages that a repeat may refer to; the target keeps these 4 MiB.
const REPEATS_MAX: usize = 1024;
const ENTRY_HEAD: usize = 17;

/// The first byte of a batch that answers no request, and the most pages in all such batches.
const UNASKED: u8 = 6;
pub(super) const UNASKED_MAX: u64 = 1024;
/// The flag in a request's kind byte that says that the target holds pre-copied versions of the pages.
const HAD: u8 = 16;
/// The bytes that a batch's body may hold besides raw pages.
const ENTRIES_BYTES_MAX: usize = 8192;
/// The upper bound of user addresses.
pub(crate) const ADDRESS_END: u64 = 1 << 56;

/// A request from the target to the source's page server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Fault {
        pid: i32,
        address: u64,
        /// The target holds a pre-copied version of the page.
        had: bool,
    },
    Hurry {
        pid: i32,
        address: u64,
    },
    /// A background request for at most [`RUN_MAX`] pages.
    Push {
        pid: i32,
        address: u64,
        pages: u64,
        /// The target holds pre-copied versions of all these pages.
        had: bool,
    },
    Done,
}

/// Sends the greeting.
pub(super) fn greet(stream: &mut impl Write) -> io::Result<()> {
    stream.write_all(&GREETING)?;
    stream.flush()
}

/// Reads the other side's greeting.
pub(super) fn greeted(stream: &mut impl Read) -> Result<(), WireError> {
    expect(stream, GREETING)
}

/// Reads the peer's greeting, and fails unless it equals `greeting`.
pub(crate) fn expect(stream: &mut impl Read, greeting: [u8; 9]) -> Result<(), WireError> {
    let got = array(stream)?;
    if got == greeting { Ok(()) } else { Err(WireError::Greeting(got)) }
}

impl Request {
    pub fn encode(self, into: &mut Vec<u8>) {
        let (kind, pid, address, pages, had) = match self {
            Self::Fault { pid, address, had } => (1, pid, address, None, had),
            Self::Hurry { pid, address } => (2, pid, address, None, false),
            Self::Push { pid, address, pages, had } => (3, pid, address, Some(pages), had),
            Self::Done => return into.push(4),
        };
        into.push(if had { kind | HAD } else { kind });
        into.extend(pid.to_le_bytes());
        into.extend(address.to_le_bytes());
        into.extend(pages.into_iter().flat_map(|pages| narrow(pages).to_le_bytes()));
    }

    /// Reads the next request.
    pub fn read(stream: &mut impl Read) -> Result<Self, WireError> {
        let [kind] = array(stream)?;
        if kind == 4 {
            return Ok(Self::Done);
        }
        let (pid, address) = (i32::from_le_bytes(array(stream)?), u64::from_le_bytes(array(stream)?));
        checked(address, 1)?;
        let had = kind & HAD != 0;
        match kind & !HAD {
            1 => Ok(Self::Fault { pid, address, had }),
            2 if !had => Ok(Self::Hurry { pid, address }),
            3 => {
                let pages = u32::from_le_bytes(array(stream)?);
                checked(address, pages)?;
                Ok(Self::Push { pid, address, pages: u64::from(pages), had })
            }
            _ => Err(WireError::Broken("unknown request kind")),
        }
    }
}

/// Checks that a run is page-aligned, lies in the user address space and has 1 to `RUN_MAX` pages.
pub(crate) fn checked(address: u64, pages: u32) -> Result<(), WireError> {
    let end = address.saturating_add(u64::from(pages) * page_size());
    if !address.is_multiple_of(page_size()) || pages == 0 || pages > RUN_MAX || end > ADDRESS_END {
        return Err(WireError::Broken("invalid page range"));
    }
    Ok(())
}

/// Encodes pages into the batches of one connection.
pub(super) struct Batcher {
    /// The batch's body, preceded by space for the frame's head.
    body: Vec<u8>,
    raw_pages: usize,
    /// The last entry, if it can be extended: its offset in `body`, its pid, and the address after its last page.
    open: Option<(usize, i32, u64)>,
    sent: u64,
    seen: HashMap<[u8; 32], u64>,
    order: VecDeque<[u8; 32]>,
    packer: Packer,
}

impl Batcher {
    /// # Errors
    /// When the zstd context cannot be allocated.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            body: vec![0; FRAME_HEAD],
            raw_pages: 0,
            open: None,
            sent: 0,
            seen: HashMap::new(),
            order: VecDeque::new(),
            packer: Packer::new()?,
        })
    }

    /// Marks the batch, which is still empty, as one that answers no request.
    pub fn mark_unasked(&mut self) {
        self.body.push(UNASKED);
    }

    /// Adds a run of pages. The caller adds at most [`BATCH_PAGES_MAX`] to a batch.
    pub fn pages(&mut self, pid: i32, address: u64, content: &[u8]) {
        for (index, page) in content.chunks_exact(page_bytes()).enumerate() {
            self.page(pid, address + index as u64 * page_size(), page);
        }
    }

    fn page(&mut self, pid: i32, address: u64, page: &[u8]) {
        if page == zero_page() {
            return self.entry(2, pid, address, 1);
        }
        let hash = *blake3::hash(page).as_bytes();
        if let Some(number) = self.seen.get(&hash) {
            let back = self.sent - number;
            self.open = None;
            self.head(3, pid, address, narrow(back));
            return;
        }
        if self.order.len() == REPEATS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.seen.remove(&oldest);
        }
        self.order.push_back(hash);
        self.seen.insert(hash, self.sent);
        self.sent += 1;
        self.raw_pages += 1;
        debug_assert!(self.raw_pages <= BATCH_PAGES_MAX, "the caller bounds a batch");
        self.entry(1, pid, address, 1);
        self.body.extend(page);
    }

    /// As [`Batcher::pages`], for pre-copied pages: those for which `the_same` holds are confirmed without their content.
    pub fn changes(&mut self, pid: i32, address: u64, content: &[u8], the_same: impl Fn(u64, &blake3::Hash) -> bool) {
        for (index, page) in content.chunks_exact(page_bytes()).enumerate() {
            let address = address + index as u64 * page_size();
            if the_same(address, &blake3::hash(page)) {
                self.entry(5, pid, address, 1);
            } else {
                self.page(pid, address, page);
            }
        }
    }

    /// Adds an entry for pages that cannot be read from the source's task.
    pub fn unreadable(&mut self, pid: i32, address: u64, pages: u64) {
        self.open = None;
        self.head(4, pid, address, narrow(pages));
    }

    /// Extends the last entry if the pages are of its kind and adjacent to it; otherwise starts a new entry.
    fn entry(&mut self, kind: u8, pid: i32, address: u64, pages: u32) {
        if let Some((at, open, next)) = self.open
            && (self.body[at], open, next) == (kind, pid, address)
        {
            let count = at + ENTRY_HEAD - 4..at + ENTRY_HEAD;
            let before = self.body[count.clone()].try_into().map_or(0, u32::from_le_bytes);
            self.body[count].copy_from_slice(&(before + pages).to_le_bytes());
            self.open = Some((at, pid, address + u64::from(pages) * page_size()));
            return;
        }
        self.open = Some((self.body.len(), pid, address + u64::from(pages) * page_size()));
        self.head(kind, pid, address, pages);
    }

    fn head(&mut self, kind: u8, pid: i32, address: u64, number: u32) {
        self.body.push(kind);
        self.body.extend(pid.to_le_bytes());
        self.body.extend(address.to_le_bytes());
        self.body.extend(number.to_le_bytes());
    }

    /// Ends the batch and gives it to `send`.
    pub fn finish<T>(&mut self, send: impl FnOnce(&[u8]) -> io::Result<T>) -> io::Result<T> {
        let hash = blake3::hash(&self.body[FRAME_HEAD..]);
        self.packer.pack(&mut self.body, &hash, self.raw_pages > 0)?;
        let sent = send(&self.body);
        self.body.truncate(FRAME_HEAD);
        self.raw_pages = 0;
        self.open = None;
        sent
    }
}

/// The content of a run of pages in a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Content {
    /// The pages' bytes, as a range of [`Batch::bytes`].
    Bytes(Range<usize>),
    Zero,
    Unreadable,
    /// The pages equal their pre-copied versions.
    Same,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub pid: i32,
    pub address: u64,
    pub pages: u32,
    pub content: Content,
}

/// A verified and parsed reply of the source.
#[derive(Debug)]
pub(super) struct Batch {
    pub bytes: Vec<u8>,
    pub entries: Vec<Entry>,
    pub is_unasked: bool,
    /// The frame's size on the wire.
    pub wire_bytes: u64,
    /// The BLAKE3 of the uncompressed body.
    pub hash: blake3::Hash,
}

/// Decodes the batches of one connection.
pub(super) struct Unbatcher {
    /// A ring buffer of the latest [`REPEATS_MAX`] raw pages, for repeats.
    kept: Vec<Vec<u8>>,
    received: usize,
}

impl Unbatcher {
    pub fn new() -> Self {
        Self { kept: Vec::with_capacity(REPEATS_MAX), received: 0 }
    }

    /// Reads the next batch.
    pub fn read(&mut self, stream: &mut impl Read) -> Result<Batch, WireError> {
        let frame = Frame::read(stream, BATCH_PAGES_MAX * page_bytes() + ENTRIES_BYTES_MAX, Vec::new())?;
        let hash = blake3::hash(&frame.body);
        if !frame.proved_by(&hash) {
            return Err(WireError::Damaged);
        }
        self.parse(frame.body, frame.wire_bytes, hash)
    }

    fn parse(&mut self, mut bytes: Vec<u8>, wire_bytes: u64, hash: blake3::Hash) -> Result<Batch, WireError> {
        let is_unasked = bytes.first() == Some(&UNASKED);
        let (mut at, end, mut entries, mut repeats) = (usize::from(is_unasked), bytes.len(), Vec::new(), 0);
        while at < end {
            let mut head = bytes.get(at..end).unwrap_or_default();
            let short = |_| WireError::Broken("truncated entry");
            let [kind] = array(&mut head).map_err(short)?;
            let pid = i32::from_le_bytes(array(&mut head).map_err(short)?);
            let address = u64::from_le_bytes(array(&mut head).map_err(short)?);
            let number = u32::from_le_bytes(array(&mut head).map_err(short)?);
            at += ENTRY_HEAD;
            let pages = if kind == 3 { 1 } else { number };
            checked(address, pages)?;
            let content = match kind {
                1 => {
                    let range = at..at + pages as usize * page_bytes();
                    let raw = bytes.get(range.clone()).filter(|_| range.end <= end);
                    self.keep(raw.ok_or(WireError::Broken("truncated entry"))?);
                    at = range.end;
                    Content::Bytes(range)
                }
                2 => Content::Zero,
                3 => {
                    repeats += 1;
                    if repeats > BATCH_PAGES_MAX {
                        return Err(WireError::Broken("too many pages in a batch"));
                    }
                    let start = bytes.len();
                    bytes.extend(self.kept(number).ok_or(WireError::Broken("repeat of a page that was not sent"))?);
                    Content::Bytes(start..bytes.len())
                }
                4 => Content::Unreadable,
                5 => Content::Same,
                _ => return Err(WireError::Broken("unknown entry kind")),
            };
            entries.push(Entry { pid, address, pages, content });
        }
        Ok(Batch { bytes, entries, is_unasked, wire_bytes, hash })
    }

    fn keep(&mut self, pages: &[u8]) {
        for page in pages.chunks_exact(page_bytes()) {
            match self.kept.get_mut(self.received % REPEATS_MAX) {
                Some(place) => place.copy_from_slice(page),
                None => self.kept.push(page.to_vec()),
            }
            self.received += 1;
        }
    }

    fn kept(&self, back: u32) -> Option<&[u8]> {
        let back = usize::try_from(back).ok().filter(|back| (1..=REPEATS_MAX).contains(back))?;
        self.kept.get(self.received.checked_sub(back)? % REPEATS_MAX).map(Vec::as_slice)
    }
}

#[cfg(test)]
mod released;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn content(seed: u64, pages: usize) -> Vec<u8> {
        let mut x = seed * 2 + 1;
        let mut next = || {
            x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (x >> 56) as u8
        };
        (0..pages * page_bytes()).map(|_| next()).collect()
    }

    fn through(batcher: &mut Batcher, unbatcher: &mut Unbatcher) -> Batch {
        batcher.finish(|mut frame| Ok(unbatcher.read(&mut frame).unwrap())).unwrap()
    }

    fn pages(batch: &Batch) -> Vec<(i32, u64, Vec<u8>)> {
        let page = |entry: &Entry, index: u64| match &entry.content {
            Content::Bytes(range) => batch.bytes[range.clone()][super::super::bytes(index)..][..page_bytes()].to_vec(),
            Content::Zero => vec![0; page_bytes()],
            Content::Unreadable | Content::Same => Vec::new(),
        };
        let all = |entry: &Entry| -> Vec<_> {
            let each = |index| (entry.pid, entry.address + index * page_size(), page(entry, index));
            (0..u64::from(entry.pages)).map(each).collect()
        };
        batch.entries.iter().flat_map(all).collect()
    }

    #[test]
    fn pages_arrive_as_they_were_sent_in_few_entries() {
        let (mut batcher, mut unbatcher) = (Batcher::new().unwrap(), Unbatcher::new());
        let mut sent = content(1, 3);
        sent.extend(vec![0; 2 * page_bytes()]);
        sent.extend(&content(1, 1));
        batcher.pages(9, 0x7000, &sent);
        batcher.unreadable(9, 0x1_0000, 2);
        let batch = through(&mut batcher, &mut unbatcher);
        assert_eq!(batch.entries.iter().map(|entry| entry.pages).collect::<Vec<_>>(), [3, 2, 1, 2]);
        let arrived = pages(&batch);
        for (index, page) in sent.chunks_exact(page_bytes()).enumerate() {
            assert_eq!(arrived[index], (9, 0x7000 + index as u64 * page_size(), page.to_vec()));
        }
    }

    #[test]
    fn what_the_target_has_had_travels_only_if_it_has_changed() {
        let (mut batcher, mut unbatcher) = (Batcher::new().unwrap(), Unbatcher::new());
        let sent = content(1, 5);
        batcher.changes(9, 0x7000, &sent, |address, _| address != 0x9000);
        let batch = through(&mut batcher, &mut unbatcher);
        let runs: Vec<_> = batch.entries.iter().map(|entry| (entry.address, entry.pages)).collect();
        assert_eq!(runs, [(0x7000, 2), (0x9000, 1), (0xa000, 2)]);
        assert_eq!((&batch.entries[0].content, &batch.entries[2].content), (&Content::Same, &Content::Same));
        assert_eq!(batch.bytes[ENTRY_HEAD * 2..][..page_bytes()], sent[2 * page_bytes()..3 * page_bytes()]);
    }

    #[test]
    fn a_page_repeats_until_it_is_forgotten() {
        let (mut batcher, mut unbatcher) = (Batcher::new().unwrap(), Unbatcher::new());
        for number in 0..REPEATS_MAX as u64 + 5 {
            batcher.pages(1, 0x1000, &content(number, 1));
            through(&mut batcher, &mut unbatcher);
        }
        for (number, kept) in [(4, false), (7, true), (REPEATS_MAX as u64, true)] {
            batcher.pages(1, 0x1000, &content(number, 1));
            let batch = through(&mut batcher, &mut unbatcher);
            assert_eq!(pages(&batch)[0].2, content(number, 1));
            assert_eq!(batch.wire_bytes < 100, kept);
        }
    }

    #[test]
    fn what_compresses_travels_small_and_what_does_not_travels_plain() {
        let (mut batcher, mut unbatcher) = (Batcher::new().unwrap(), Unbatcher::new());
        let text: Vec<u8> = (0..8 * page_bytes()).map(|i| b"some text, again "[i % 17]).collect();
        batcher.pages(1, 0x1000, &text);
        assert!(through(&mut batcher, &mut unbatcher).wire_bytes < 1000);
        batcher.pages(1, 0x1000, &content(5, 8));
        assert_eq!(through(&mut batcher, &mut unbatcher).wire_bytes, 41 + 17 + 8 * page_size());
    }

    #[test]
    fn requests_arrive_as_they_were_sent() {
        let requests = [
            Request::Fault { pid: 1, address: 0x1000, had: false },
            Request::Fault { pid: 1, address: 0x1000, had: true },
            Request::Hurry { pid: -1, address: ADDRESS_END - page_size() },
            Request::Push { pid: 7, address: 0x2000, pages: u64::from(RUN_MAX), had: false },
            Request::Push { pid: 7, address: 0x2000, pages: 1, had: true },
            Request::Done,
        ];
        let mut bytes = Vec::new();
        requests.iter().for_each(|request| request.encode(&mut bytes));
        let mut stream = &bytes[..];
        assert!(requests.iter().all(|request| Request::read(&mut stream).unwrap() == *request));
        assert!(stream.is_empty());
    }

    #[test]
    fn a_changed_byte_is_found_out() {
        let mut batcher = Batcher::new().unwrap();
        batcher.pages(1, 0x1000, &content(1, 1));
        let frame = batcher.finish(|frame| Ok(frame.to_vec())).unwrap();
        for at in [0, 1, 5, 9, 41, 60, frame.len() - 1] {
            let mut damaged = frame.clone();
            damaged[at] ^= 4;
            assert!(Unbatcher::new().read(&mut &damaged[..]).is_err(), "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = Request::read(&mut &bytes[..]);
            let _ = Unbatcher::new().read(&mut &bytes[..]);
            // A malicious source can send any body with a correct hash.
            let hash = blake3::hash(&bytes);
            let _ = Unbatcher::new().parse(bytes, 0, hash);
        }
    }
}
