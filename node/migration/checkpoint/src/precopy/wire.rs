//! The pre-copy protocol, over any ordered byte stream. Integers, pages, addresses and pids are as in the page
//! service's protocol.
//!
//! Both sides first send a greeting of 9 bytes: `"gwcopy\0\0"` and the version, 1.
//!
//! A target with warm pages greets with version 2, if the source has announced that version. The number of its warm pages
//! (u32, at most 1,048,576) and the BLAKE3 of each follow. Until *settled*, the source may repeat the nth of them from
//! pid -1, page n.
//!
//! The target acknowledges each frame with the total bytes of all frames so far (u64).
//!
//! The source sends frames (see `pages::frame`). A body, at most 327,680 bytes, holds the raw pages, then the entries,
//! then the number of raw pages (u32, at most 64):
//!
//! | bytes | raw | zero | repeat | void | end | settled |
//! | --- | --- | --- | --- | --- | --- | --- |
//! | 1 | 1 | 2 | 3 | 4 | 5 | 6 |
//! | 4 | pid | pid | pid | pid | | |
//! | 8 | address | address | address | address | | |
//! | 4 | pages (u32) | pages | pages | pages | | |
//! | 4 | | | pid of others | | | |
//! | 8 | | | their address | | | |
//!
//! *Raw* entries consume the raw pages in order. A *repeat* copies the current content of other pages, one by one in
//! ascending order; they may be in the same frame. *Void* pages are gone. Nothing follows the *end*. *Settled* says
//! that the rounds have converged. An entry covers at most 4,096 pages, and a frame at most 16,384.
//!
//! To a target that has announced version 3, the source may send a *patch* (see `patch`): the kind 7, pid, address, the mask of
//! the changed blocks (u32), 16 bytes of the page's BLAKE3, and those blocks. They count against the frame's 64 pages.
//!
//! The proof in a frame's head is the BLAKE3 of the entries and the number, then of the BLAKE3 of each raw page, so the
//! source hashes a page once for both deduplication and the proof. The *transcript* is the BLAKE3 of the warm pages' hashes,
//! if any, and of all frame heads in order.
//!
//! Invariant: the source's input is bounded before it is parsed, and verified before it is used.

use std::collections::HashMap;
use std::io::{self, Read};
use std::ops::Range;
use std::time::Duration;

use super::dedup::{DedupIndex, PageId, WARM_MAX, warm_page};
use super::patch::{self, Check, SentBlocks};
use crate::pages::frame::{Frame, HEAD, Packer, array, narrow};
use crate::pages::wire::{self, BATCH_PAGES_MAX, RUN_MAX, checked};
use crate::pages::{WireError, bytes, page_bytes, page_size, zero_page};

const GREETING: [u8; 9] = *b"gwcopy\0\0\x01";
const WARM_GREETING: [u8; 9] = *b"gwcopy\0\0\x02";

fn body_max() -> usize {
    BATCH_PAGES_MAX * page_bytes() + (64 << 10)
}

/// A frame is full at this many bytes of entries. The body's limit leaves space for the entries that cross it.
const ENTRIES_FULL: usize = 32 << 10;
/// The most pages that the entries of one frame may cover.
const FRAME_PAGES_MAX: u64 = 4 * RUN_MAX as u64;
const TRAILER: usize = 4;

/// Sends the greeting.
pub(super) fn greet(stream: &mut impl io::Write) -> io::Result<()> {
    stream.write_all(&GREETING)?;
    stream.flush()
}

/// Reads the other side's greeting.
pub(super) fn greeted(stream: &mut impl Read) -> Result<(), WireError> {
    wire::expect(stream, GREETING)
}

/// The hashes of a target's warm pages, concatenated.
#[derive(Default)]
pub(super) struct WarmList(Vec<u8>);

/// A [`WarmList`], indexed for the encoder.
pub(super) struct WarmIndex {
    pages: HashMap<blake3::Hash, usize>,
    /// The transcript up to the first frame.
    transcript: blake3::Hasher,
}

impl WarmList {
    pub fn of(hashes: &[blake3::Hash]) -> Self {
        Self(hashes.iter().flat_map(|hash| *hash.as_bytes()).collect())
    }

    /// The size of the hashes on the wire, in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    /// Sends the target's greeting: version 1 if the list is empty.
    pub fn greet(&self, stream: &mut impl io::Write) -> io::Result<()> {
        if self.0.is_empty() {
            return greet(stream);
        }
        stream.write_all(&WARM_GREETING)?;
        stream.write_all(&narrow((self.0.len() / blake3::OUT_LEN) as u64).to_le_bytes())?;
        stream.write_all(&self.0)?;
        stream.flush()
    }

    pub fn index(&self) -> WarmIndex {
        let hashes = self.0.as_chunks().0.iter().copied().map(blake3::Hash::from_bytes);
        let mut transcript = blake3::Hasher::new();
        transcript.update(&self.0);
        WarmIndex { pages: hashes.zip(0..).collect(), transcript }
    }
}

/// Reads the target's greeting, in either version.
pub(super) fn target_greeted(stream: &mut impl Read) -> Result<WarmList, WireError> {
    let greeting: [u8; 9] = array(stream)?;
    if greeting != WARM_GREETING {
        return greeted(&mut greeting.as_slice()).map(|()| WarmList::default());
    }
    let count = u32::from_le_bytes(array(stream)?) as usize;
    if count > WARM_MAX {
        return Err(WireError::Broken("too many warm pages"));
    }
    let mut hashes = vec![0; count * blake3::OUT_LEN];
    stream.read_exact(&mut hashes)?;
    Ok(WarmList(hashes))
}

/// Reads an acknowledgement: the total bytes of frames that the target has received.
pub(super) fn received(stream: &mut impl Read) -> io::Result<u64> {
    array(stream).map(u64::from_le_bytes)
}

/// The pages that an entry covers, encoded after its kind byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    place: PageId,
    pages: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Open {
    Raw,
    Zero,
    /// A repeat entry, with the page that it must copy next in order to be extended.
    Repeat(PageId),
}

/// Encodes the source's pre-copy frames.
pub(super) struct Encoder {
    /// The frame's raw pages, preceded by space for its head.
    body: Vec<u8>,
    entries: Vec<u8>,
    hashes: Vec<u8>,
    raw: usize,
    /// The bytes of the blocks among the entries.
    patched: usize,
    pages: u64,
    /// The last entry, if it can be extended: its kind, its offset in `entries`, and its run.
    open: Option<(Open, usize, Run)>,
    dedup: DedupIndex,
    /// The index of each of the target's warm pages.
    warm: HashMap<blake3::Hash, usize>,
    /// None if the target takes no patches.
    blocks: Option<SentBlocks>,
    /// The bytes of all pages so far that patches have left out.
    pub spared: u64,
    packer: Packer,
    transcript: blake3::Hasher,
}

impl Encoder {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            body: vec![0; HEAD],
            entries: Vec::new(),
            hashes: Vec::new(),
            raw: 0,
            patched: 0,
            pages: 0,
            open: None,
            dedup: DedupIndex::default(),
            warm: HashMap::new(),
            blocks: None,
            spared: 0,
            packer: Packer::new()?,
            transcript: blake3::Hasher::new(),
        })
    }

    /// Lets frames carry patches. Call this before the first frame.
    pub fn allow_patches(&mut self) {
        self.blocks = Some(SentBlocks::default());
    }

    /// The bytes of a page that a frame would carry now, apart from duplicates and compression.
    pub fn cost(&self, place: PageId, page: &[u8]) -> usize {
        self.blocks.as_ref().map_or(page.len(), |blocks| blocks.cost(place, page))
    }

    /// Records how long a frame of this size waited for the link, by which the next are compressed.
    pub fn wrote(&mut self, bytes: usize, waited: Duration) {
        self.packer.compressor.wrote(bytes, waited);
    }

    /// Lets frames refer to the target's warm pages until [`Encoder::settled`]. Call this before the first frame.
    pub fn reuse(&mut self, warm: WarmIndex) {
        (self.warm, self.transcript) = (warm.pages, warm.transcript);
    }

    /// How many pages may be added to this frame.
    pub fn room(&self) -> u64 {
        if self.entries.len() - self.patched >= ENTRIES_FULL {
            return 0;
        }
        (FRAME_PAGES_MAX - self.pages).min((BATCH_PAGES_MAX - self.raw - self.patched.div_ceil(page_bytes())) as u64)
    }

    /// Adds pages, at most [`Encoder::room`].
    pub fn pages(&mut self, pid: i32, address: u64, content: &[u8]) {
        for (index, page) in content.chunks_exact(page_bytes()).enumerate() {
            self.page((pid, address + index as u64 * page_size()), page);
        }
    }

    fn page(&mut self, place: PageId, page: &[u8]) {
        if page == zero_page() {
            self.forget(place);
            return self.add(Open::Zero, place, 1);
        }
        let (hash, changed) = (blake3::hash(page), self.blocks.as_mut().and_then(|blocks| blocks.replace(place, page)));
        match self.dedup.find(&hash) {
            // The page was rewritten with the content that the target already has for it.
            Some(same) if same == place => self.spared += page_size() * u64::from(changed.is_some()),
            Some(other) => {
                self.dedup.forget(place);
                self.add(Open::Repeat(other), place, 1);
            }
            None => {
                self.dedup.put(place, hash);
                if let Some(index) = self.warm.get(&hash).copied() {
                    return self.add(Open::Repeat(warm_page(index)), place, 1);
                }
                if let Some(mask) = changed {
                    return self.patch(place, page, mask, &hash);
                }
                self.raw += 1;
                self.hashes.extend(hash.as_bytes());
                self.body.extend(page);
                self.add(Open::Raw, place, 1);
            }
        }
    }

    fn patch(&mut self, place: PageId, page: &[u8], mask: u32, hash: &blake3::Hash) {
        (self.open, self.pages) = (None, self.pages + 1);
        self.head(7, Run { place, pages: mask });
        self.entries.extend(patch::check_of(hash));
        patch::blocks(page, mask).for_each(|block| self.entries.extend(block));
        self.patched += patch::length(mask);
        self.spared += (page.len() - patch::length(mask)) as u64;
    }

    /// Notes that the target no longer has the content that was sent for a page.
    fn forget(&mut self, place: PageId) {
        self.dedup.forget(place);
        self.blocks.iter_mut().for_each(|blocks| blocks.forget(place));
    }

    /// Adds a void entry for as many pages of `range` as fit into the frame. Returns their number.
    pub fn void(&mut self, pid: i32, range: &Range<u64>) -> u64 {
        let room = if self.room() == 0 { 0 } else { FRAME_PAGES_MAX - self.pages };
        let pages = ((range.end - range.start) / page_size()).min(u64::from(RUN_MAX)).min(room);
        if pages == 0 {
            return 0;
        }
        (0..pages).for_each(|index| self.forget((pid, range.start + index * page_size())));
        self.open = None;
        self.pages += pages;
        self.head(4, Run { place: (pid, range.start), pages: narrow(pages) });
        pages
    }

    /// Adds the marker that the rounds have converged, on which the target frees its unused warm pages.
    pub fn settled(&mut self) {
        self.warm = HashMap::new();
        self.open = None;
        self.entries.push(6);
    }

    /// Adds the marker that ends the stream.
    pub fn end(&mut self) {
        self.entries.push(5);
    }

    fn add(&mut self, what: Open, place: PageId, pages: u32) {
        self.pages += u64::from(pages);
        if let Some((open, at, run)) = &mut self.open
            && *open == what
            && next(run.place, run.pages) == place
            && run.pages + pages <= RUN_MAX
        {
            run.pages += pages;
            self.entries[*at + 13..*at + 17].copy_from_slice(&run.pages.to_le_bytes());
        } else {
            let run = Run { place, pages };
            self.open = Some((what, self.entries.len(), run));
            let kind = match what {
                Open::Raw => 1,
                Open::Zero => 2,
                Open::Repeat(_) => 3,
            };
            self.head(kind, run);
            if let Open::Repeat((pid, address)) = what {
                self.entries.extend(pid.to_le_bytes());
                self.entries.extend(address.to_le_bytes());
            }
        }
        if let Some((Open::Repeat(from), ..)) = &mut self.open {
            *from = next(*from, pages);
        }
    }

    fn head(&mut self, kind: u8, Run { place: (pid, address), pages }: Run) {
        self.entries.push(kind);
        self.entries.extend(pid.to_le_bytes());
        self.entries.extend(address.to_le_bytes());
        self.entries.extend(pages.to_le_bytes());
    }

    /// Whether there is nothing in this frame yet.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Completes the frame and moves it into `frame`.
    pub fn finish(&mut self, frame: &mut Vec<u8>, compress: bool) -> io::Result<()> {
        self.entries.extend(narrow(self.raw as u64).to_le_bytes());
        self.body.extend(&self.entries);
        let compress = compress && self.raw + self.patched > 0;
        self.packer.pack(&mut self.body, &proof(&self.entries, &self.hashes), compress)?;
        self.transcript.update(&self.body[..HEAD]);
        std::mem::swap(frame, &mut self.body);
        self.body.clear();
        self.body.resize(HEAD, 0);
        self.entries.clear();
        self.hashes.clear();
        (self.raw, self.patched, self.pages, self.open) = (0, 0, 0, None);
        Ok(())
    }

    /// The transcript hash over all finished frames.
    pub fn transcript(&self) -> blake3::Hash {
        self.transcript.finalize()
    }
}

fn next((pid, address): PageId, pages: u32) -> PageId {
    (pid, address + u64::from(pages) * page_size())
}

fn proof(entries: &[u8], hashes: &[u8]) -> blake3::Hash {
    blake3::Hasher::new().update(entries).update(hashes).finalize()
}

/// A decoded entry of a frame, which sets or removes a run of pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    /// Raw pages, with their bytes as a range of [`Reader::body`].
    Raw(PageId, Range<usize>),
    Zero(PageId, u32),
    Repeat(PageId, u32, PageId),
    Void(PageId, u32),
    /// The mask of a page's changed blocks, and their bytes as a range of [`Reader::body`].
    Patch(PageId, u32, Check, Range<usize>),
}

/// Verifies and decodes pre-copy frames at the target.
pub(super) struct Reader {
    body: Vec<u8>,
    pub entries: Vec<Entry>,
    pub ended: bool,
    pub settled: bool,
    /// The total size on the wire of all frames read so far.
    pub wire_bytes: u64,
    transcript: blake3::Hasher,
}

impl Reader {
    pub fn new() -> Self {
        let transcript = blake3::Hasher::new();
        Self { body: Vec::new(), entries: Vec::new(), ended: false, settled: false, wire_bytes: 0, transcript }
    }

    /// Adds the list of warm pages to the transcript. Precedes the first frame.
    pub fn offered(&mut self, warm: &WarmList) {
        self.transcript.update(&warm.0);
    }

    /// Reads the next frame.
    pub fn read(&mut self, stream: &mut impl Read) -> Result<(), WireError> {
        let frame = Frame::read(stream, body_max(), std::mem::take(&mut self.body))?;
        self.entries.clear();
        let (raw, entries) = halves(&frame.body)?;
        if !frame.proved_by(&proof_of(raw, entries)) {
            return Err(WireError::Damaged);
        }
        let flags = parse(&entries[..entries.len() - TRAILER], raw.len(), &mut self.entries)?;
        self.ended = flags.ended;
        self.settled |= flags.settled;
        self.transcript.update(&frame.head);
        self.wire_bytes += frame.wire_bytes;
        self.body = frame.body;
        Ok(())
    }

    /// The uncompressed body of the latest frame.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// The transcript hash over all frames read so far.
    pub fn transcript(&self) -> blake3::Hash {
        self.transcript.finalize()
    }
}

/// The proof that a body with these [`halves`] must have.
pub(super) fn proof_of(raw: &[u8], entries: &[u8]) -> blake3::Hash {
    let mut hashes = Vec::with_capacity(BATCH_PAGES_MAX * blake3::OUT_LEN);
    raw.chunks_exact(page_bytes()).for_each(|page| hashes.extend(blake3::hash(page).as_bytes()));
    proof(entries, &hashes)
}

/// Splits a body into its raw pages, and its entries with the trailer.
pub(super) fn halves(body: &[u8]) -> Result<(&[u8], &[u8]), WireError> {
    let (_, number) = body.split_last_chunk::<TRAILER>().ok_or(WireError::Broken("body without a trailer"))?;
    let pages = u32::from_le_bytes(*number);
    let raw = bytes(u64::from(pages));
    if pages as usize > BATCH_PAGES_MAX || raw + TRAILER > body.len() {
        return Err(WireError::Broken("too many raw pages in a frame"));
    }
    Ok(body.split_at(raw))
}

/// A frame's control entries.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct FrameFlags {
    settled: bool,
    ended: bool,
}

fn parse(mut from: &[u8], raw: usize, into: &mut Vec<Entry>) -> Result<FrameFlags, WireError> {
    let short = |_| WireError::Broken("truncated entry");
    let (mut used, mut total, end) = (0, 0_u64, raw + from.len());
    let mut flags = FrameFlags::default();
    while let Some((&kind, rest)) = from.split_first() {
        from = rest;
        if kind == 5 {
            let last = from.is_empty() && used == raw;
            flags.ended = true;
            return if last { Ok(flags) } else { Err(WireError::Broken("data after the end marker")) };
        }
        if kind == 6 {
            flags.settled = true;
            continue;
        }
        let (place, number) = (place(&mut from)?, u32::from_le_bytes(array(&mut from).map_err(short)?));
        let pages = if kind == 7 { 1 } else { number };
        checked(place.1, pages)?;
        total += u64::from(pages);
        if total > FRAME_PAGES_MAX {
            return Err(WireError::Broken("too many pages in a frame"));
        }
        into.push(match kind {
            1 => {
                let range = used..used.saturating_add(bytes(u64::from(pages)));
                used = range.end;
                Entry::Raw(place, range)
            }
            2 => Entry::Zero(place, pages),
            3 => {
                let others = self::place(&mut from)?;
                checked(others.1, pages)?;
                Entry::Repeat(place, pages, others)
            }
            4 => Entry::Void(place, pages),
            7 => {
                let (check, length) = (array(&mut from).map_err(short)?, patch::length(number));
                let start = end - from.len();
                from = from.get(length..).ok_or(WireError::Broken("truncated entry"))?;
                Entry::Patch(place, number, check, start..start + length)
            }
            _ => return Err(WireError::Broken("unknown entry kind")),
        });
        if used > raw {
            break;
        }
    }
    if used == raw { Ok(flags) } else { Err(WireError::Broken("the raw pages do not match the entries")) }
}

fn place(from: &mut &[u8]) -> Result<PageId, WireError> {
    let short = |_| WireError::Broken("truncated entry");
    let pid = i32::from_le_bytes(array(from).map_err(short)?);
    Ok((pid, u64::from_le_bytes(array(from).map_err(short)?)))
}

#[cfg(test)]
mod released;

#[cfg(test)]
mod tests;
