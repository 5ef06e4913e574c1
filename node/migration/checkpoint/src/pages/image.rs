//! Reads and extends the CRIU 4.2 images that list the pages a restored process lacks: `pagemap-PID.img` and
//! `mm-PID.img`.
//!
//! Layout (CRIU, `criu/image.c`, `criu/protobuf.c`): two magic numbers, then records of a u32 length and a protobuf
//! message. All integers are little-endian.
//!
//! Invariant: images are untrusted. Parsing any bytes returns a value or an error, in memory proportional to their
//! bounded size.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use prost::Message;

use super::page_size;
use crate::dirty::ranges;

/// `IMG_COMMON_MAGIC`, which precedes each image's own magic number (CRIU, `criu/include/magic.h`).
const COMMON_MAGIC: u32 = 0x5456_4319;
pub(super) const PAGEMAP_MAGIC: u32 = 0x5608_4025;
pub(super) const MM_MAGIC: u32 = 0x5749_2820;

/// The mmap(2) flags by which CRIU decides whether a mapping's pages may be lazy (`vma_entry_can_be_lazy` in
/// `criu/include/vma.h`).
const MAP_TYPE: u32 = 0x0f;
const MAP_PRIVATE: u32 = 0x02;
const MAP_DROPPABLE: u32 = 0x08;
const MAP_ANONYMOUS: u32 = 0x20;
const MAP_LOCKED: u32 = 0x2000;
const MAP_HUGETLB: u32 = 0x4_0000;

/// The VMA status of guard regions that a program has installed inside its mappings. CRIU lists them after all real
/// mappings (`VMA_AREA_GUARD` in `criu/include/image.h`).
const GUARD: u32 = 1 << 16;

/// Flags of a page map entry (CRIU, `criu/include/pagemap.h`).
const IN_PARENT: u32 = 1;
const LAZY: u32 = 2;
const PRESENT: u32 = 4;

/// Size limit of a page map. At some 20 bytes an entry it holds three million: far more than a process has runs of pages.
const PAGEMAP_MAX_BYTES: u64 = 64 << 20;
/// Size limit of an `mm-PID.img`. A process has at most 65,530 mappings (`vm.max_map_count`), of some 100 bytes each.
const MM_MAX_BYTES: u64 = 8 << 20;
/// The most pages of one process: 256 GiB. The service keeps a byte for each.
pub(super) const PAGES_MAX: u64 = 1 << 26;
/// User addresses end below this on every processor that CRIU knows (five-level page tables).
const ADDRESS_END: u64 = 1 << 56;

/// Why an image cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The file cannot be read.
    #[error("read the image {path}; is the checkpoint complete?")]
    Read {
        /// The image's path.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file cannot be written.
    #[error("write the image {path}; is the disk full?")]
    Write {
        /// The image's path.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file is not in the format that CRIU 4.2 writes.
    #[error("the image {path} is invalid; take the checkpoint again with CRIU 4.2 or newer")]
    Refused {
        /// The image's path.
        path: PathBuf,
        /// The defect in the image.
        #[source]
        source: Malformed,
    },
}

/// A defect found while parsing an image.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The magic numbers are not those of the expected image type.
    #[error("its magic numbers are {0:#x} and {1:#x}")]
    Magic(u32, u32),
    /// The image ends in the middle of a record.
    #[error("it ends in the middle of a record")]
    Truncated,
    /// The image exceeds the size limit of its type.
    #[error("it is larger than {0} bytes")]
    TooLarge(u64),
    /// A record does not decode as the expected protobuf message.
    #[error("a record does not decode")]
    Record,
    /// A run of pages is empty, unaligned, out of order or beyond the user address space.
    #[error("invalid run of {pages} pages at {address:#x}")]
    Run {
        /// The run's start address.
        address: u64,
        /// The run's length in pages.
        pages: u64,
    },
    /// A mapping is empty, unaligned or out of order.
    #[error("invalid mapping from {0:#x} to {1:#x}")]
    Mapping(u64, u64),
    /// A lazy page lies in no mapping.
    #[error("the lazy page at {0:#x} is outside every mapping")]
    Unmapped(u64),
    /// A page omitted from the dump cannot be restored lazily: its mapping is shared, file-backed, locked, or uses huge pages.
    #[error("the page at {0:#x} cannot be lazy")]
    NotLazy(u64),
    /// The image lists more pages than the limit for a process.
    #[error("it lists more than {PAGES_MAX} pages")]
    TooManyPages,
}

/// Where the content of a page map entry is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageLocation {
    /// The pages are in `pages-N.img`.
    Here {
        /// The byte offset of the first page in the file.
        offset: u64,
    },
    /// The pages are still at the source, and the page service fills them.
    Lazy,
    /// The pages are in the parent image.
    Parent,
    /// The entry has addresses but no content.
    Hole,
}

/// A run of pages in a page map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// The run's start address in the process.
    pub address: u64,
    /// The run's length in pages.
    pub pages: u64,
    /// Where the pages' content is stored.
    pub place: PageLocation,
}

/// A parsed `pagemap-PID.img`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pagemap {
    /// The N of `pages-N.img`.
    pub pages_id: u32,
    /// The runs of pages, in ascending order and without overlap.
    pub entries: Vec<Entry>,
}

/// A run of pages to serve, inside one mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LazyRun {
    /// The run's start address in the process.
    pub address: u64,
    /// The run's length in pages.
    pub pages: u64,
}

#[derive(Clone, PartialEq, Message)]
struct HeadRecord {
    #[prost(uint32, required, tag = "1")]
    pages_id: u32,
}

#[derive(Clone, PartialEq, Message)]
struct EntryRecord {
    #[prost(uint64, required, tag = "1")]
    vaddr: u64,
    #[prost(uint32, optional, tag = "2")]
    compat_nr_pages: Option<u32>,
    #[prost(bool, optional, tag = "3")]
    in_parent: Option<bool>,
    #[prost(uint32, optional, tag = "4")]
    flags: Option<u32>,
    /// The 64-bit page count of CRIU 4.1 and later; `compat_nr_pages` then holds its lower bits.
    #[prost(uint64, optional, tag = "5")]
    nr_pages: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct MmRecord {
    #[prost(message, repeated, tag = "14")]
    vmas: Vec<VmaRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct VmaRecord {
    #[prost(uint64, required, tag = "1")]
    start: u64,
    #[prost(uint64, required, tag = "2")]
    end: u64,
    #[prost(uint32, required, tag = "6")]
    flags: u32,
    #[prost(uint32, required, tag = "7")]
    status: u32,
}

impl VmaRecord {
    fn can_be_lazy(&self) -> bool {
        const ASKED: u32 = MAP_PRIVATE | MAP_ANONYMOUS | MAP_LOCKED | MAP_HUGETLB;
        self.flags & ASKED == MAP_PRIVATE | MAP_ANONYMOUS
    }

    /// Whether the mapping is `MAP_DROPPABLE`, as glibc's `getrandom` state is.
    fn is_droppable(&self) -> bool {
        self.flags & MAP_TYPE == MAP_DROPPABLE
    }
}

/// Reads the lazy pages of a task from the directory `images`, split at mapping boundaries. `pid` is its pid in the images.
///
/// # Errors
/// When a file is missing or is not as CRIU writes it.
pub fn lazy_runs(images: &Path, pid: i32) -> Result<Vec<LazyRun>, ImageError> {
    let pagemap = read(&images.join(format!("pagemap-{pid}.img")), PAGEMAP_MAX_BYTES, parse_pagemap)?;
    let mappings = read(&images.join(format!("mm-{pid}.img")), MM_MAX_BYTES, parse_mappings)?;
    split(&pagemap, &mappings)
        .map_err(|source| ImageError::Refused { path: images.join(format!("pagemap-{pid}.img")), source })
}

/// Checks that each range lies in the mappings of task `pid` in the directory `images`.
pub(crate) fn check_mapped(
    images: &Path,
    pid: impl std::fmt::Display,
    ranges: impl IntoIterator<Item = Range<u64>>,
) -> Result<(), ImageError> {
    read(&images.join(format!("mm-{pid}.img")), MM_MAX_BYTES, |bytes| {
        let mut mapped = Vec::new();
        parse_mappings(bytes)?.into_iter().for_each(|mapping| ranges::push(&mut mapped, mapping));
        let is_outside = |range: &Range<u64>| {
            let mapping = mapped.get(mapped.partition_point(|mapping| mapping.end <= range.start));
            mapping.is_none_or(|mapping| range.start < mapping.start || mapping.end < range.end)
        };
        ranges.into_iter().find(is_outside).map_or(Ok(()), |range| Err(Malformed::Unmapped(range.start)))
    })
}

/// The private memory of a dumped process: the pages in its images, and the lazy ones in a store.
pub(crate) struct DumpedMemory<'a> {
    pid: i32,
    entries: Vec<Entry>,
    pages: PathBuf,
    store: &'a dyn super::Store,
}

impl<'a> DumpedMemory<'a> {
    pub fn open(images: &Path, pid: u32, store: &'a dyn super::Store) -> Result<Self, ImageError> {
        let Pagemap { pages_id, entries } =
            read(&images.join(format!("pagemap-{pid}.img")), PAGEMAP_MAX_BYTES, parse_pagemap)?;
        Ok(Self { pid: pid.cast_signed(), entries, pages: images.join(format!("pages-{pages_id}.img")), store })
    }

    /// The 64-bit word at an address; none if the checkpoint lacks its page.
    pub fn word(&self, address: u64) -> Option<u64> {
        let (start, mut page) = (address - address % page_size(), vec![0; super::page_bytes()]);
        let entry = self.entries[..self.entries.partition_point(|entry| entry.address <= start)].last()?;
        let skipped = Some(start - entry.address).filter(|bytes| bytes / page_size() < entry.pages)?;
        match entry.place {
            PageLocation::Here { offset } => {
                File::open(&self.pages).ok()?.read_exact_at(&mut page, offset + skipped).ok()?
            }
            PageLocation::Lazy => self.store.read(self.pid, start, &mut page).ok()?,
            PageLocation::Parent | PageLocation::Hole => return None,
        }
        page.get(usize::try_from(address - start).ok()?..)?.first_chunk().copied().map(u64::from_ne_bytes)
    }
}

/// Counts the tasks that have an `mm-PID.img` in the directory `images`. The others were zombies.
///
/// # Errors
/// When the directory cannot be read.
pub(super) fn tasks_with_memory(images: &Path) -> Result<usize, ImageError> {
    let refused = |source| ImageError::Read { path: images.to_owned(), source };
    let entries = std::fs::read_dir(images).map_err(refused)?.collect::<Result<Vec<_>, _>>().map_err(refused)?;
    let pid = |name: &std::ffi::OsStr| name.to_str()?.strip_prefix("mm-")?.strip_suffix(".img")?.parse::<u32>().ok();
    Ok(entries.iter().filter(|entry| pid(&entry.file_name()).is_some()).count())
}

/// Adds lazy runs to the page map of task `pid` in the directory `images`. The runs must be ascending, page-aligned and
/// absent from the page map.
///
/// # Errors
/// When a file is missing, malformed or cannot be written, or a page is in a mapping that CRIU does not restore lazily.
/// The images are unusable then.
pub(crate) fn add_lazy(images: &Path, pid: u32, runs: &[Range<u64>]) -> Result<(), ImageError> {
    let mm = images.join(format!("mm-{pid}.img"));
    let runs = read(&mm, MM_MAX_BYTES, |bytes| lazy_parts(bytes, runs))?;
    let path = images.join(format!("pagemap-{pid}.img"));
    let completed = read(&path, PAGEMAP_MAX_BYTES, |bytes| with_lazy(bytes, &runs))?;
    std::fs::write(&path, completed).map_err(|source| ImageError::Write { path, source })
}

/// Checks against an `mm-PID.img` that `runs` can be lazy, and returns them without their parts in `MAP_DROPPABLE`
/// mappings, whose content CRIU never dumps.
fn lazy_parts(mm: &[u8], runs: &[Range<u64>]) -> Result<Vec<Range<u64>>, Malformed> {
    let mappings = parse_vmas(mm)?;
    let mut parts = Vec::new();
    for run in runs {
        let mut at = run.start;
        while at < run.end {
            let index = mappings.partition_point(|mapping| mapping.end <= at);
            let mapping = mappings.get(index).filter(|mapping| mapping.start <= at).ok_or(Malformed::Unmapped(at))?;
            let end = run.end.min(mapping.end);
            if mapping.can_be_lazy() {
                ranges::push(&mut parts, at..end);
            } else if !mapping.is_droppable() {
                return Err(Malformed::NotLazy(at));
            }
            at = end;
        }
    }
    Ok(parts)
}

/// Merges lazy runs into the bytes of a `pagemap-PID.img`. The existing records stay byte for byte.
fn with_lazy(bytes: &[u8], runs: &[Range<u64>]) -> Result<Vec<u8>, Malformed> {
    let added = |run: &Range<u64>| {
        let pages = (run.end - run.start) / page_size();
        let record = EntryRecord {
            vaddr: run.start,
            // Write both page counts, as CRIU does: readers before 4.1 know only this one.
            compat_nr_pages: Some(u32::try_from(pages).unwrap_or(u32::MAX)),
            in_parent: None,
            flags: Some(LAZY),
            nr_pages: Some(pages),
        };
        record.encode_to_vec()
    };
    let mut records = Records::open(bytes, PAGEMAP_MAGIC)?;
    let head = records.next_record()?.ok_or(Malformed::Truncated)?;
    let mut completed = vec![head.to_vec()];
    let mut runs = runs.iter().peekable();
    while let Some(record) = records.next_record()? {
        let address = EntryRecord::decode(record).map_err(|_| Malformed::Record)?.vaddr;
        while let Some(run) = runs.next_if(|run| run.start < address) {
            completed.push(added(run));
        }
        completed.push(record.to_vec());
    }
    completed.extend(runs.map(added));
    let completed = encode(PAGEMAP_MAGIC, completed);
    // Parsing the result detects overlapping runs.
    parse_pagemap(&completed)?;
    Ok(completed)
}

pub(super) fn read<T>(
    path: &Path,
    limit: u64,
    parse: impl FnOnce(&[u8]) -> Result<T, Malformed>,
) -> Result<T, ImageError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(limit + 1).read_to_end(&mut bytes))
        .map_err(|source| ImageError::Read { path: path.to_owned(), source })?;
    let parsed = if bytes.len() as u64 > limit { Err(Malformed::TooLarge(limit)) } else { parse(&bytes) };
    parsed.map_err(|source| ImageError::Refused { path: path.to_owned(), source })
}

/// Reads a `pagemap-PID.img`.
///
/// # Errors
/// The first defect found in the image.
pub fn parse_pagemap(bytes: &[u8]) -> Result<Pagemap, Malformed> {
    let mut records = Records::open(bytes, PAGEMAP_MAGIC)?;
    let head: HeadRecord = records.next_message()?.ok_or(Malformed::Truncated)?;
    let (mut entries, mut floor, mut offset, mut total) = (Vec::new(), 0, 0, 0);
    while let Some(record) = records.next_message::<EntryRecord>()? {
        let pages = record.nr_pages.or(record.compat_nr_pages.map(u64::from)).unwrap_or(0);
        let address = record.vaddr;
        let end = run_end(address, pages).filter(|_| address >= floor).ok_or(Malformed::Run { address, pages })?;
        total += pages;
        if total > PAGES_MAX {
            return Err(Malformed::TooManyPages);
        }
        let place = place(&record, offset);
        if let PageLocation::Here { .. } = place {
            offset += pages * page_size();
        }
        floor = end;
        entries.push(Entry { address, pages, place });
    }
    Ok(Pagemap { pages_id: head.pages_id, entries })
}

/// Locates an entry's pages, testing the flags in CRIU's order (`criu/pagemap.c`). In old images without flags, a page
/// is present unless the parent image has it.
fn place(record: &EntryRecord, offset: u64) -> PageLocation {
    let old = if record.in_parent == Some(true) { IN_PARENT } else { PRESENT };
    let flags = record.flags.unwrap_or(old);
    match flags {
        _ if flags & IN_PARENT != 0 => PageLocation::Parent,
        _ if flags & PRESENT != 0 => PageLocation::Here { offset },
        _ if flags & LAZY != 0 => PageLocation::Lazy,
        _ => PageLocation::Hole,
    }
}

/// The end address of a run of pages; `None` if the run is empty, unaligned or beyond the user address space.
pub(super) fn run_end(address: u64, pages: u64) -> Option<u64> {
    let end = pages.checked_mul(page_size()).and_then(|bytes| address.checked_add(bytes))?;
    (pages > 0 && address.is_multiple_of(page_size()) && end <= ADDRESS_END).then_some(end)
}

/// Reads the mappings of an `mm-PID.img`, ascending.
///
/// # Errors
/// The first defect found in the image.
pub fn parse_mappings(bytes: &[u8]) -> Result<Vec<Range<u64>>, Malformed> {
    Ok(parse_vmas(bytes)?.into_iter().map(|vma| vma.start..vma.end).collect())
}

fn parse_vmas(bytes: &[u8]) -> Result<Vec<VmaRecord>, Malformed> {
    let mut records = Records::open(bytes, MM_MAGIC)?;
    let mm: MmRecord = records.next_message()?.ok_or(Malformed::Truncated)?;
    let mut floor = 0;
    let checked = |vma: VmaRecord| {
        let aligned = vma.start.is_multiple_of(page_size()) && vma.end.is_multiple_of(page_size());
        // No check against `ADDRESS_END`: the vsyscall page lies above it.
        if !aligned || vma.start < floor || vma.end <= vma.start {
            return Err(Malformed::Mapping(vma.start, vma.end));
        }
        floor = vma.end;
        Ok(vma)
    };
    // CRIU takes the first guard region for the end of the list, and may put its own memory where a later entry lies.
    mm.vmas.into_iter().take_while(|vma| vma.status & GUARD == 0).map(checked).collect()
}

/// The lazy runs of `pagemap`, each inside one of `mappings`: the kernel fills no range across two.
pub(super) fn split(pagemap: &Pagemap, mappings: &[Range<u64>]) -> Result<Vec<LazyRun>, Malformed> {
    let mut runs = Vec::new();
    for entry in pagemap.entries.iter().filter(|entry| entry.place == PageLocation::Lazy) {
        let (mut address, end) = (entry.address, entry.address + entry.pages * page_size());
        while address < end {
            let index = mappings.partition_point(|mapping| mapping.end <= address);
            let mapping =
                mappings.get(index).filter(|mapping| mapping.start <= address).ok_or(Malformed::Unmapped(address))?;
            let stop = end.min(mapping.end);
            runs.push(LazyRun { address, pages: (stop - address) / page_size() });
            address = stop;
        }
    }
    Ok(runs)
}

/// Encodes records as an image with this magic number.
pub(super) fn encode(magic: u32, records: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut bytes = [COMMON_MAGIC.to_le_bytes(), magic.to_le_bytes()].concat();
    for record in records {
        // Saturating is safe: a record whose length overflows a u32 exceeds every reader's size limit.
        bytes.extend(u32::try_from(record.len()).unwrap_or(u32::MAX).to_le_bytes());
        bytes.extend(record);
    }
    bytes
}

/// The records of an image, after its magic numbers.
pub(super) struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    pub fn open(bytes: &'a [u8], magic: u32) -> Result<Self, Malformed> {
        let mut records = Self { rest: bytes };
        let found = (records.number()?, records.number()?);
        if found != (COMMON_MAGIC, magic) {
            return Err(Malformed::Magic(found.0, found.1));
        }
        Ok(records)
    }

    fn number(&mut self) -> Result<u32, Malformed> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(u32::from_le_bytes(*bytes))
    }

    pub fn next_message<M: Message + Default>(&mut self) -> Result<Option<M>, Malformed> {
        self.next_record()?.map(|record| M::decode(record).map_err(|_| Malformed::Record)).transpose()
    }

    fn next_record(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let length = usize::try_from(self.number()?).map_err(|_| Malformed::Truncated)?;
        let (record, rest) = self.rest.split_at_checked(length).ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(Some(record))
    }
}

#[expect(clippy::single_range_in_vec_init, reason = "a list of one range is meant")]
#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pagemap(entries: &[(u64, u64, u32)]) -> Vec<u8> {
        let mut records = vec![HeadRecord { pages_id: 7 }.encode_to_vec()];
        records.extend(entries.iter().map(|&(vaddr, pages, flags)| {
            let record = EntryRecord {
                vaddr,
                compat_nr_pages: u32::try_from(pages).ok(),
                in_parent: None,
                flags: Some(flags),
                nr_pages: Some(pages),
            };
            record.encode_to_vec()
        }));
        encode(PAGEMAP_MAGIC, records)
    }

    fn mm(mappings: &[(u64, u64)]) -> Vec<u8> {
        let flags = MAP_PRIVATE | MAP_ANONYMOUS;
        let vmas = mappings.iter().map(|&(start, end)| VmaRecord { start, end, flags, status: 1 }).collect();
        encode(MM_MAGIC, [MmRecord { vmas }.encode_to_vec()])
    }

    #[test]
    fn entries_tell_where_their_pages_are() {
        let map = parse_pagemap(&pagemap(&[
            (0x1000, 2, PRESENT),
            (0x8000, 3, LAZY),
            (0xb000, 1, PRESENT | LAZY),
            (0xc000, 1, IN_PARENT),
            (0xd000, 1, 0),
        ]))
        .unwrap();
        let places: Vec<_> = map.entries.iter().map(|entry| entry.place).collect();
        use PageLocation::*;
        assert_eq!(map.pages_id, 7);
        assert_eq!(places, [Here { offset: 0 }, Lazy, Here { offset: 0x2000 }, Parent, Hole]);
    }

    #[test]
    fn lazy_runs_end_where_mappings_end() {
        let map = parse_pagemap(&pagemap(&[(0x2000, 4, LAZY), (0x7000, 1, PRESENT), (0x8000, 1, LAZY)])).unwrap();
        let mappings = parse_mappings(&mm(&[(0x1000, 0x4000), (0x4000, 0x9000)])).unwrap();
        let run = |address, pages| LazyRun { address, pages };
        assert_eq!(split(&map, &mappings).unwrap(), [run(0x2000, 2), run(0x4000, 2), run(0x8000, 1)]);
    }

    #[test]
    fn the_mappings_end_at_the_first_guard() {
        let vma = |start, end, status| VmaRecord { start, end, flags: 0, status };
        let vmas =
            vec![vma(0x1000, 0x4000, 1), vma(0x8000, 0x9000, 1), vma(0x2000, 0x3000, GUARD), vma(0xa000, 0xb000, 0)];
        let mm = encode(MM_MAGIC, [MmRecord { vmas }.encode_to_vec()]);
        assert_eq!(parse_mappings(&mm), Ok(vec![0x1000..0x4000, 0x8000..0x9000]));
    }

    #[test]
    fn what_cannot_be_is_refused() {
        for (entries, error) in [
            (vec![(0x1001, 1, LAZY)], Malformed::Run { address: 0x1001, pages: 1 }),
            (vec![(0x1000, 0, LAZY)], Malformed::Run { address: 0x1000, pages: 0 }),
            (vec![(0x2000, 2, LAZY), (0x3000, 1, LAZY)], Malformed::Run { address: 0x3000, pages: 1 }),
            (vec![(0x1000, u64::MAX, LAZY)], Malformed::Run { address: 0x1000, pages: u64::MAX }),
            (vec![(0x1000, PAGES_MAX + 1, LAZY)], Malformed::TooManyPages),
        ] {
            assert_eq!(parse_pagemap(&pagemap(&entries)), Err(error));
        }
        assert_eq!(parse_mappings(&mm(&[(0x3000, 0x3000)])), Err(Malformed::Mapping(0x3000, 0x3000)));
        assert_eq!(parse_mappings(&pagemap(&[])), Err(Malformed::Magic(COMMON_MAGIC, PAGEMAP_MAGIC)));
        let map = parse_pagemap(&pagemap(&[(0x1000, 2, LAZY)])).unwrap();
        assert_eq!(split(&map, &[0x1000..0x2000, 0x3000..0x4000]), Err(Malformed::Unmapped(0x2000)));
    }

    #[test]
    fn what_was_left_out_is_added_as_lazy_where_it_belongs() {
        let before = pagemap(&[(0x3000, 2, PRESENT), (0x9000, 1, LAZY)]);
        let completed = with_lazy(&before, &[0x1000..0x3000, 0x5000..0x6000, 0xa000..0xb000]).unwrap();
        let map = parse_pagemap(&completed).unwrap();
        assert_eq!(map.pages_id, 7);
        let entries: Vec<_> = map.entries.iter().map(|entry| (entry.address, entry.pages, entry.place)).collect();
        let here = PageLocation::Here { offset: 0 };
        let lazy = PageLocation::Lazy;
        let all = [(0x1000, 2, lazy), (0x3000, 2, here), (0x5000, 1, lazy), (0x9000, 1, lazy), (0xa000, 1, lazy)];
        assert_eq!(entries, all);
        let twice = Malformed::Run { address: 0x3000, pages: 2 };
        assert_eq!(with_lazy(&before, &[0x2000..0x4000]), Err(twice));
    }

    #[test]
    fn only_pages_that_criu_would_take_for_lazy_are_added() {
        let lazy = MAP_PRIVATE | MAP_ANONYMOUS;
        for (flags, can) in [
            (lazy, true),
            (lazy | 0x4000, true),
            (MAP_PRIVATE, false),
            (MAP_ANONYMOUS | 1, false),
            (lazy | MAP_LOCKED, false),
            (lazy | MAP_HUGETLB, false),
        ] {
            let vmas = vec![
                VmaRecord { start: 0x1000, end: 0x2000, flags: lazy, status: 1 },
                VmaRecord { start: 0x2000, end: 0x4000, flags, status: 1 },
            ];
            let mm = encode(MM_MAGIC, [MmRecord { vmas }.encode_to_vec()]);
            let expected = if can { Ok(vec![0x1000..0x3000]) } else { Err(Malformed::NotLazy(0x2000)) };
            assert_eq!(lazy_parts(&mm, &[0x1000..0x3000]), expected, "{flags:#x}");
            assert!(lazy_parts(&mm, &[0x3000..0x5000]).is_err(), "partly unmapped");
        }
    }

    #[test]
    fn what_the_kernel_may_drop_is_left_out() {
        let vma = |start, end, flags| VmaRecord { start, end, flags: MAP_ANONYMOUS | flags, status: 1 };
        let vmas = vec![
            vma(0x1000, 0x2000, MAP_PRIVATE),
            vma(0x2000, 0x3000, MAP_DROPPABLE),
            vma(0x3000, 0x4000, MAP_PRIVATE),
        ];
        let mm = encode(MM_MAGIC, [MmRecord { vmas }.encode_to_vec()]);
        assert_eq!(lazy_parts(&mm, &[0x1000..0x4000]), Ok(vec![0x1000..0x2000, 0x3000..0x4000]));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
            let _ = (parse_pagemap(&bytes), parse_mappings(&bytes));
        }

        #[test]
        fn damaged_images_are_read_or_refused(at in 0_usize..200, byte: u8, cut in 0_usize..200) {
            let entries: Vec<_> = (1..9).map(|i| (i << 16, i, (i % 8) as u32)).collect();
            for mut bytes in [pagemap(&entries), mm(&[(0x1000, 0x4000), (0x5000, 0x9000)])] {
                let index = at % bytes.len();
                bytes[index] = byte;
                let _ = (parse_pagemap(&bytes), parse_mappings(&bytes));
                bytes.truncate(cut);
                let _ = (parse_pagemap(&bytes), parse_mappings(&bytes));
            }
        }
    }
}
