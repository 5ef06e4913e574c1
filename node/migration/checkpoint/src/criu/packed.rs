//! Deduplicates and compresses CRIU's page images.
//!
//! Even a lazy dump contains the pages written in private file mappings, such as the tables that the loader fills in a
//! library. Forked processes share such pages, but CRIU writes them once per process: 21 MB for PostgreSQL with 15
//! processes, of which 1.4 MB are distinct. Their transfer counts towards the downtime.
//!
//! `godwit-pages.zst` replaces all `pages-N.img`. It is compressed with zstd, and its integers are little-endian:
//!
//! | bytes | |
//! | --- | --- |
//! | 1 | version, 1 |
//! | 4 | number of files (u32) |
//! | 8 for each file | its N, and its number of pages (u32 each) |
//! | 4 for each page | its index among the distinct pages (u32) |
//! | 4096 for each | the distinct pages |
//!
//! Invariant: sizes in untrusted input are bounded before it is unpacked.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, IoSlice, Read, Write};
use std::path::Path;

use crate::pages::frame::array;

/// The page size of this format. A larger kernel page is stored as several blocks.
pub(super) const BLOCK: usize = 4096;

const FILE: &str = "godwit-pages.zst";
const VERSION: u8 = 1;
/// The zstd compression level, chosen for speed.
const LEVEL: i32 = 1;
/// Page images with fewer bytes in total are not packed: sending them takes at most 8 ms at 1 Gbit/s.
const LITTLE: u64 = 1 << 20;
/// Limits on all pages (1 GiB) and on distinct pages (128 MiB). Larger images are sent unpacked.
const PAGES_MAX: usize = 1 << 18;
const DISTINCT_MAX: usize = 1 << 15;
/// Bytes per read, and pages per vectored write (`IOV_MAX`).
const AT_ONCE: u64 = 1 << 20;
const PAGES_AT_ONCE: usize = 1024;

/// Replaces the `pages-N.img` files in `images` with one packed file, unless they are too small or too large to pack.
///
/// # Errors
/// When a file cannot be read or written.
pub fn pack(images: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    for image in fs::read_dir(images)? {
        let path = image?.path();
        files.extend(number_of(&path).map(|number| (number, path)));
    }
    let sizes = files.iter().map(|(_, path)| Ok(fs::metadata(path)?.len()));
    let bytes: u64 = sizes.sum::<io::Result<_>>()?;
    if bytes < LITTLE || bytes > (PAGES_MAX * BLOCK) as u64 {
        return Ok(());
    }
    files.sort();
    let (mut counts, mut distinct, mut buffer) = (Vec::new(), Distinct::default(), Vec::new());
    for (number, path) in &files {
        let before = distinct.numbers.len();
        if !distinct.add_all(&mut File::open(path)?, &mut buffer)? {
            return Ok(());
        }
        counts.extend([*number, as_u32(distinct.numbers.len() - before)]);
    }
    let mut packed = zstd::Encoder::new(File::create(images.join(FILE))?, LEVEL)?;
    packed.write_all(&[VERSION])?;
    for number in [as_u32(files.len())].iter().chain(&counts).chain(&distinct.numbers) {
        packed.write_all(&number.to_le_bytes())?;
    }
    packed.write_all(distinct.pages.as_flattened())?;
    packed.finish()?;
    files.iter().try_for_each(|(_, path)| fs::remove_file(path))
}

/// Recreates the `pages-N.img` files in `images`. Does nothing if they are not packed.
///
/// # Errors
/// If a file cannot be read or written, or the packed file is corrupt.
pub fn unpack(images: &Path) -> io::Result<()> {
    let packed = images.join(FILE);
    if !packed.exists() {
        return Ok(());
    }
    let Unpacked { files, numbers, pages } = read(&mut zstd::Decoder::new(File::open(&packed)?)?)?;
    let mut numbers = numbers.into_iter();
    for (number, count) in files {
        let mut file = File::create(images.join(format!("pages-{number}.img")))?;
        let wanted = numbers.by_ref().take(count).filter_map(|number| pages.get(number));
        let mut wanted: Vec<_> = wanted.map(|page| IoSlice::new(page)).collect();
        let mut rest = &mut wanted[..];
        while !rest.is_empty() {
            let written = file.write_vectored(&rest[..rest.len().min(PAGES_AT_ONCE)])?;
            IoSlice::advance_slices(&mut rest, written);
        }
    }
    // The packed file is removed last, so that an interrupted unpack can be repeated.
    fs::remove_file(packed)
}

/// The decoded content of a packed file.
pub(super) struct Unpacked {
    /// The N and the page count of each `pages-N.img`.
    files: Vec<(u32, usize)>,
    /// The index into `pages` of every page, in file order.
    numbers: Vec<usize>,
    pages: Vec<[u8; BLOCK]>,
}

pub(super) fn read(from: &mut impl Read) -> io::Result<Unpacked> {
    let malformed =
        || io::Error::new(io::ErrorKind::InvalidData, format!("{FILE} is corrupt or has an unsupported version"));
    let [version] = array(from)?;
    let count = as_usize(array(from)?);
    if version != VERSION || count > PAGES_MAX {
        return Err(malformed());
    }
    let (mut files, mut total) = (Vec::new(), 0);
    for _ in 0..count {
        let (number, pages) = (u32::from_le_bytes(array(from)?), as_usize(array(from)?));
        total += pages;
        if total > PAGES_MAX {
            return Err(malformed());
        }
        files.push((number, pages));
    }
    let numbers: Vec<usize> = (0..total).map(|_| Ok(as_usize(array(from)?))).collect::<io::Result<_>>()?;
    let distinct = numbers.iter().max().map_or(0, |last| last + 1);
    if distinct > DISTINCT_MAX {
        return Err(malformed());
    }
    let pages = (0..distinct).map(|_| array(from)).collect::<io::Result<_>>()?;
    if from.read(&mut [0])? > 0 { Err(malformed()) } else { Ok(Unpacked { files, numbers, pages }) }
}

/// The state of deduplication: the distinct pages, and each input page's index among them.
#[derive(Default)]
struct Distinct {
    pages: Vec<[u8; BLOCK]>,
    numbers: Vec<u32>,
    known: HashMap<blake3::Hash, usize>,
    /// The predicted index of the next input page: the previous page's index plus one.
    next: usize,
}

impl Distinct {
    /// Adds the pages of a file. Returns false once there are more than `DISTINCT_MAX` distinct pages, which bounds memory use.
    fn add_all(&mut self, from: &mut impl Read, buffer: &mut Vec<u8>) -> io::Result<bool> {
        // Reuse one buffer: faulting in fresh memory costs more than the deduplication.
        while {
            buffer.clear();
            from.by_ref().take(AT_ONCE).read_to_end(buffer)? > 0
        } {
            buffer.as_chunks().0.iter().for_each(|page| self.add(page));
            if self.pages.len() > DISTINCT_MAX {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn add(&mut self, page: &[u8; BLOCK]) {
        // Forked processes have the same pages in the same order, and comparing a page is ten times faster than hashing it.
        let number = if self.pages.get(self.next) == Some(page) {
            self.next
        } else {
            let pages = &mut self.pages;
            *self.known.entry(blake3::hash(page)).or_insert_with(|| {
                pages.push(*page);
                pages.len() - 1
            })
        };
        self.numbers.push(as_u32(number));
        self.next = number + 1;
    }
}

/// The N of a `pages-N.img`.
fn number_of(path: &Path) -> Option<u32> {
    path.file_name()?.to_str()?.strip_prefix("pages-")?.strip_suffix(".img")?.parse().ok()
}

/// Converts a count or index that the format's limits keep far below `u32::MAX`.
fn as_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn as_usize(bytes: [u8; 4]) -> usize {
    usize::try_from(u32::from_le_bytes(bytes)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn files(images: &Path) -> BTreeMap<String, Vec<u8>> {
        let file = |entry: io::Result<fs::DirEntry>| {
            let path = entry.unwrap().path();
            (path.file_name().unwrap().to_str().unwrap().to_owned(), fs::read(path).unwrap())
        };
        fs::read_dir(images).unwrap().map(file).collect()
    }

    /// Writes a page image with one page for each byte of `pages`, filled with that byte.
    fn write(images: &Path, number: u32, pages: &[u8]) {
        let content: Vec<u8> = pages.iter().flat_map(|fill| [*fill; BLOCK]).collect();
        fs::write(images.join(format!("pages-{number}.img")), content).unwrap();
    }

    #[test]
    fn little_travels_as_it_is() {
        let images = tempfile::tempdir().unwrap();
        write(images.path(), 1, &[1; 200]);
        let before = files(images.path());
        pack(images.path()).unwrap();
        unpack(images.path()).unwrap();
        assert_eq!(files(images.path()), before);
    }

    /// An endless stream of distinct pages, each filled with its own index.
    struct Numbered(usize);

    impl Read for Numbered {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            for (at, byte) in (self.0..).zip(into.iter_mut()) {
                *byte = (at / BLOCK).to_le_bytes()[at % size_of::<usize>()];
            }
            self.0 += into.len();
            Ok(into.len())
        }
    }

    #[test]
    fn no_more_pages_are_kept_in_memory_than_are_packed() {
        let mut distinct = Distinct::default();
        assert!(!distinct.add_all(&mut Numbered(0), &mut Vec::new()).unwrap());
        assert!(distinct.pages.len() < 2 * DISTINCT_MAX);
    }

    #[test]
    fn what_is_no_packed_file_is_refused() {
        let images = tempfile::tempdir().unwrap();
        let header =
            |files: u32, pages: u32| [&[VERSION][..], &files.to_le_bytes(), &[0; 4], &pages.to_le_bytes()].concat();
        let many = [header(1, 1), vec![0xff; 4]].concat();
        for plain in
            [vec![], vec![2; 9], header(1, 1 << 20), header(1 << 20, 0), many, [header(1, 0), vec![0]].concat()]
        {
            fs::write(images.path().join(FILE), zstd::bulk::compress(&plain, 1).unwrap()).unwrap();
            assert!(unpack(images.path()).is_err(), "{plain:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn pages_are_unpacked_as_they_were(
            processes in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 1..5),
            times in 20..40_usize,
        ) {
            let images = tempfile::tempdir().unwrap();
            fs::write(images.path().join("core-1.img"), [5; 99]).unwrap();
            for (number, pages) in (1..).zip(&processes) {
                write(images.path(), number, &pages.repeat(times));
            }
            let before = files(images.path());
            pack(images.path()).unwrap();
            let all: usize = processes.iter().map(|pages| pages.len() * times).sum();
            prop_assert_eq!(images.path().join(FILE).exists(), all >= 256);
            unpack(images.path()).unwrap();
            prop_assert!(files(images.path()) == before);
        }
    }
}
