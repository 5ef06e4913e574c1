//! The memory of a sleeping process tree in one file, from which a restore reads pages as it needs them. Unlike a pack it opens
//! without a pass over its content.
//!
//! | part | content; integers are little-endian |
//! | --- | --- |
//! | pages | in the order of the runs. A page of zeros is a hole |
//! | index | the CRC-32 of each page (u32); then each run's pid in the images, address and number of pages (u64 each) |
//! | footer | the page size, the numbers of pages and of runs, the index's CRC-32 (u64 each), and `gwpages1` |
//!
//! Invariant: every page that is read is checked against its CRC.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use godwit_pack::{Id, Sender, corrupt};

use crate::dirty::{self, ranges};
use crate::pages::{Store, page_bytes, page_size};
use crate::saved::{OmittedPages, add_regions, omitted_pages};

const MAGIC: u64 = u64::from_le_bytes(*b"gwpages1");
const FOOTER: usize = 40;
const RUN: u64 = 24;
/// The most bytes in one read of a task's memory.
const PORTION: usize = 1 << 20;

/// An open file of pages. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct PageFile(Arc<Opened>);

#[derive(Debug)]
struct Opened {
    file: File,
    /// The numbers of each run's pages in the file, by pid and address.
    runs: BTreeMap<(i32, u64), Range<u64>>,
    sums: Vec<u32>,
    is_damaged: AtomicBool,
}

impl PageFile {
    /// Writes the pages that the images of a frozen tree omit into a new file, which it does not sync. Returns their bytes.
    ///
    /// # Errors
    /// If a page cannot be read, or the file cannot be written.
    pub fn write(path: &Path, tree: &crate::criu::Tree, images: &Path) -> io::Result<u64> {
        write_tasks(&File::create_new(path)?, &omitted_pages(tree, images)?)
    }

    /// Reads the index of a file that may hold `most` bytes of pages.
    ///
    /// # Errors
    /// If it is corrupt, or from a kernel with another page size.
    pub fn open(path: &Path, most: u64) -> io::Result<Self> {
        let (file, mut footer) = (File::open(path)?, [0; FOOTER]);
        let end =
            file.metadata()?.len().checked_sub(FOOTER as u64).ok_or_else(|| corrupt("its pages are truncated"))?;
        file.read_exact_at(&mut footer, end)?;
        let [size, pages, count, sum, MAGIC] = numbers(&footer)[..] else {
            return Err(corrupt("its pages are truncated"));
        };
        if size != page_size() {
            return Err(io::Error::other("the checkpoint is from a kernel with another page size"));
        }
        if pages > most.min(end) / size || count > pages || pages * (size + 4) + count * RUN != end {
            return Err(corrupt("its pages have the wrong length"));
        }
        let mut index = vec![0; to_index(end - pages * size)];
        file.read_exact_at(&mut index, pages * size)?;
        let (sums, listed) = index.split_at(to_index(pages * 4));
        let runs = runs_of(&numbers(listed), pages).filter(|_| u64::from(crc32fast::hash(&index)) == sum);
        let runs = runs.ok_or_else(|| corrupt("the index of its pages is invalid"))?;
        let sums = sums.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        Ok(Self(Arc::new(Opened { file, runs, sums, is_damaged: AtomicBool::new(false) })))
    }

    /// Whether a page could not be read. The restored processes will then never have it.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.0.is_damaged.load(Ordering::Relaxed)
    }

    /// Checks all pages against their CRCs.
    ///
    /// # Errors
    /// If a page is damaged, or cannot be read.
    pub fn verify(&self) -> io::Result<()> {
        let (mut buffer, at_once) = (vec![0; PORTION], PORTION / page_bytes());
        for (sums, first) in self.0.sums.chunks(at_once).zip((0..).step_by(at_once)) {
            self.read_run(first, &mut buffer[..sums.len() * page_bytes()])?;
        }
        Ok(())
    }

    /// Adds all pages to a pack, as a checkpoint of running processes has them, and returns their root.
    ///
    /// # Errors
    /// If a page is damaged, or writing to `sender` fails.
    pub fn save(&self, sender: &mut Sender) -> io::Result<Id> {
        let (mut regions, mut content) = (Vec::new(), vec![0; page_bytes()]);
        let mut pids: Vec<_> = self.0.runs.keys().map(|(pid, _)| *pid).collect();
        pids.dedup();
        for pid in pids {
            let page = |sender: &mut Sender, at| {
                self.read(pid, at, &mut content).map_err(io::Error::other).and_then(|()| sender.data(&content))
            };
            regions.extend(add_regions(sender, pid, &self.ranges(pid), page)?);
        }
        sender.node(&page_size().to_le_bytes(), regions)
    }

    fn read_run(&self, first: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.file.read_exact_at(into, first * page_size())?;
        let mut pages = into.chunks(page_bytes()).zip(&self.0.sums[to_index(first)..]);
        if pages.all(|(page, sum)| crc32fast::hash(page) == *sum) { Ok(()) } else { Err(corrupt("a page is damaged")) }
    }
}

impl Store for PageFile {
    fn ranges(&self, pid: i32) -> Vec<Range<u64>> {
        let runs = self.0.runs.range((pid, 0)..=(pid, u64::MAX));
        runs.map(|((_, start), pages)| *start..start + (pages.end - pages.start) * page_size()).collect()
    }

    fn read(&self, pid: i32, address: u64, into: &mut [u8]) -> io::Result<()> {
        let run = self.0.runs.range((pid, 0)..=(pid, address)).next_back();
        let first = run.and_then(|((_, start), pages)| {
            let first = pages.start + (address - start) / page_size();
            (first + (into.len() / page_bytes()) as u64 <= pages.end).then_some(first)
        });
        let read = first.ok_or_else(|| corrupt("a page is missing")).and_then(|first| self.read_run(first, into));
        read.inspect_err(|_| self.0.is_damaged.store(true, Ordering::Relaxed))
    }
}

fn write_tasks(file: &File, tasks: &[OmittedPages]) -> io::Result<u64> {
    let (mut buffer, mut index, mut runs, mut end) = (vec![0; PORTION], Vec::new(), Vec::new(), 0);
    for OmittedPages { image_pid, pid, wanted } in tasks {
        for run in wanted {
            runs.extend([u64::from(image_pid.cast_unsigned()), run.start, (run.end - run.start) / page_size()]);
            for start in run.clone().step_by(PORTION) {
                let portion = start..run.end.min(start + PORTION as u64);
                let read =
                    dirty::read_pages(*pid, std::slice::from_ref(&portion), &mut buffer).map_err(io::Error::other)?;
                if ranges::bytes(&read) != portion.end - start {
                    return Err(io::Error::other(format!("cannot read all memory of process {image_pid}")));
                }
                let content = &buffer[..to_index(portion.end - start)];
                index.extend(content.chunks(page_bytes()).flat_map(|page| crc32fast::hash(page).to_le_bytes()));
                write_sparsely(file, content, end)?;
                end += content.len() as u64;
            }
        }
    }
    index.extend(runs.iter().flat_map(|number| number.to_le_bytes()));
    let footer = [page_size(), end / page_size(), runs.len() as u64 / 3, crc32fast::hash(&index).into(), MAGIC];
    index.extend(footer.into_iter().flat_map(u64::to_le_bytes));
    file.write_all_at(&index, end).map(|()| end)
}

fn write_sparsely(file: &File, content: &[u8], offset: u64) -> io::Result<()> {
    let (zeros, mut written) = (vec![0; page_bytes()], Vec::new());
    for (_, at) in content.chunks(page_bytes()).zip((0..).step_by(page_bytes())).filter(|(page, _)| **page != zeros) {
        ranges::push(&mut written, at..at + page_size());
    }
    written
        .iter()
        .try_for_each(|part| file.write_all_at(&content[to_index(part.start)..to_index(part.end)], offset + part.start))
}

/// The runs of an index; none unless they are aligned, and cover exactly so many pages.
fn runs_of(listed: &[u64], pages: u64) -> Option<BTreeMap<(i32, u64), Range<u64>>> {
    let (mut runs, mut next) = (BTreeMap::new(), 0_u64);
    for &[pid, address, length] in listed.as_chunks().0 {
        let end = next.checked_add(length).filter(|end| *end <= pages && address.is_multiple_of(page_size()))?;
        address.checked_add(length * page_size())?;
        runs.insert((i32::try_from(pid).ok()?, address), std::mem::replace(&mut next, end)..end);
    }
    (next == pages).then_some(runs)
}

fn numbers(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

fn to_index(number: u64) -> usize {
    usize::try_from(number).expect("Godwit checkpoints only on 64-bit machines")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_read_back_and_any_damage_is_found() {
        let mut memory = vec![0_u8; 5 * page_bytes()];
        let skipped = memory.as_ptr().align_offset(page_bytes());
        let own = &mut memory[skipped..][..4 * page_bytes()];
        own[page_bytes()..3 * page_bytes()].fill(7);
        let (start, dir) = (own.as_ptr() as u64, tempfile::tempdir().unwrap());
        let (path, wanted) = (dir.path().join("pages"), Vec::from_iter(Some(start..start + 4 * page_size())));
        let task = OmittedPages { image_pid: 1, pid: std::process::id().cast_signed(), wanted: wanted.clone() };
        assert_eq!(write_tasks(&File::create_new(&path).unwrap(), &[task]).unwrap(), 4 * page_size());

        let (pages, mut read) = (PageFile::open(&path, u64::MAX).unwrap(), vec![1; own.len()]);
        pages.read(1, start, &mut read).unwrap();
        assert!(read == own && pages.ranges(1) == wanted && !pages.is_damaged());
        pages.verify().unwrap();
        assert!(PageFile::open(&path, 3 * page_size()).is_err());

        let whole = std::fs::read(&path).unwrap();
        for at in [0, page_bytes()].into_iter().chain(own.len()..whole.len()) {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x80;
            std::fs::write(&path, damaged).unwrap();
            let is_found = |pages: PageFile| pages.read(1, start, &mut read).is_err() && pages.is_damaged();
            assert!(PageFile::open(&path, u64::MAX).ok().is_none_or(is_found), "byte {at}");
            assert!(PageFile::open(&path, u64::MAX).and_then(|pages| pages.verify()).is_err(), "byte {at}");
        }
    }
}
