//! Prefetch: sends with the images the pages that a restored task is likely to touch first.
//!
//! Each missing page that CRIU or a thread touches adds a round trip to the downtime; ten of them take as long as all
//! the rest of CRIU's restore. These pages are not known in advance, but they are isolated: tops of stacks,
//! thread-local variables. Long runs of written pages are data. So the shortest runs are prefetched.
//!
//! The file is compressed with zstd:
//!
//! | bytes | |
//! | --- | --- |
//! | 1 | version, 1 |
//! | 4108 for each page | pid in the images (i32), address (u64), both little-endian; content |

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;

use super::image::{ImageError, lazy_runs, run_end};
use super::store::{MemoryStore, Store};
use super::wire::UNASKED_MAX;
use super::{page_bytes, page_size};
use crate::dirty::{self, ranges};
use crate::precopy::Valid;

const VERSION: u8 = 1;
/// Bytes of a record before its page: pid and address.
const RECORD_HEAD: usize = 4 + 8;
/// The most pages to prefetch: 4 ms at 1 Gbit/s even without compression.
const PAGES_MAX: usize = 128;
/// The zstd level. A fast one suffices, since stacks are mostly zeros.
const LEVEL: i32 = 1;

/// Why prefetching failed. The handoff continues without it.
#[derive(Debug, thiserror::Error)]
pub enum PrefetchError {
    /// The list of lazy pages cannot be read from the images.
    #[error("read the lazy pages from the images")]
    Image(#[from] ImageError),
    /// A task's memory cannot be read.
    #[error("read the memory of a frozen task")]
    Read(#[from] dirty::Error),
    /// The bytes are not in the format that [`MissingPages::pack_shortest`] writes.
    #[error("the prefetched pages are corrupt or have an unsupported version")]
    Malformed,
    /// Compression failed.
    #[error("compress pages")]
    Compress(#[source] io::Error),
}

/// Runs of pages that a target lacks, the shortest first. Each has its task's pid in the images, and on this host.
#[derive(Clone, Debug, Default)]
pub struct MissingPages(pub(super) VecDeque<(i32, i32, Range<u64>)>);

impl MissingPages {
    /// The pages that are neither in the images nor `valid`. `tasks` has each task's pid in the images and its pid on this
    /// host. The tasks must be frozen.
    pub fn of(images: &Path, tasks: &[(i32, i32)], valid: &Valid) -> Result<Self, PrefetchError> {
        let mut runs = Vec::new();
        // Zombies have no memory.
        let live = tasks.iter().filter(|(image, _)| images.join(format!("mm-{image}.img")).exists());
        for &(image, pid) in live {
            let lazy: Vec<_> = lazy_runs(images, image)?
                .iter()
                .map(|run| run.address..run.address + run.pages * page_size())
                .collect();
            let missing = ranges::subtract(&lazy, valid.get(&image).map_or(&[], Vec::as_slice));
            runs.extend(missing.into_iter().map(|range| (image, pid, range)));
        }
        runs.sort_by_key(|(_, _, range)| range.end - range.start);
        Ok(Self(runs.into()))
    }

    /// Takes the runs that fit into the file of prefetched pages, and returns its content.
    pub fn pack_shortest(&mut self) -> Result<Vec<u8>, PrefetchError> {
        let mut room = (PAGES_MAX * page_bytes()) as u64;
        let mut packed = vec![VERSION];
        while let Some((image, pid, range)) = self.0.front().filter(|(.., range)| range.end - range.start <= room) {
            let bytes = range.end - range.start;
            room -= bytes;
            let mut content = vec![0; super::bytes(bytes / page_size())];
            let read = dirty::read_pages(*pid, std::slice::from_ref(range), &mut content)?;
            let addresses = read.into_iter().flat_map(|range| range.step_by(page_bytes()));
            for (address, page) in addresses.zip(content.chunks_exact(page_bytes())) {
                packed.extend(image.to_le_bytes());
                packed.extend(address.to_le_bytes());
                packed.extend(page);
            }
            self.0.pop_front();
        }
        zstd::bulk::compress(&packed, LEVEL).map_err(PrefetchError::Compress)
    }

    /// The first pages, up to `bytes` and to the most that a target takes without a request.
    #[must_use]
    pub fn first(&self, bytes: u64) -> Self {
        let mut room = (bytes / page_size()).min(UNASKED_MAX) * page_size();
        let fit = |(image, pid, range): &(i32, i32, Range<u64>)| {
            let bytes = room.min(range.end - range.start);
            room -= bytes;
            (bytes > 0).then(|| (*image, *pid, range.start..range.start + bytes))
        };
        Self(self.0.iter().map_while(fit).collect())
    }
}

/// Decodes the output of [`MissingPages::pack_shortest`] into a store that falls back to `rest` for other pages.
///
/// # Errors
/// [`PrefetchError::Malformed`].
pub fn unpack(bytes: &[u8], rest: Box<dyn Store>) -> Result<Box<dyn Store>, PrefetchError> {
    let record = RECORD_HEAD + page_bytes();
    let unpacked = zstd::bulk::decompress(bytes, 1 + record * PAGES_MAX).map_err(|_| PrefetchError::Malformed)?;
    let Some((&VERSION, records)) = unpacked.split_first() else { return Err(PrefetchError::Malformed) };
    if !records.len().is_multiple_of(record) {
        return Err(PrefetchError::Malformed);
    }
    let mut prefetched = MemoryStore::default();
    for record in records.chunks_exact(record) {
        let (pid, address, page) = split(record).ok_or(PrefetchError::Malformed)?;
        prefetched.insert(pid, address, page);
    }
    Ok(Box::new(PrefetchStore { prefetched, rest }))
}

fn split(record: &[u8]) -> Option<(i32, u64, &[u8])> {
    let (pid, record) = record.split_first_chunk()?;
    let (address, page) = record.split_first_chunk()?;
    let address = u64::from_le_bytes(*address);
    run_end(address, 1)?;
    Some((i32::from_le_bytes(*pid), address, page))
}

/// A store that prefers prefetched pages, since pre-copied ones may be older.
struct PrefetchStore {
    prefetched: MemoryStore,
    rest: Box<dyn Store>,
}

impl Store for PrefetchStore {
    fn ranges(&self, pid: i32) -> Vec<Range<u64>> {
        ranges::union(&self.prefetched.ranges(pid), &self.rest.ranges(pid))
    }

    fn read(&self, pid: i32, address: u64, into: &mut [u8]) -> io::Result<()> {
        let all = address..address + into.len() as u64;
        if !self.prefetched.overlaps(pid, &all) {
            return self.rest.read(pid, address, into);
        }
        for (page, address) in into.chunks_exact_mut(page_bytes()).zip(all.step_by(page_bytes())) {
            if self.prefetched.read(pid, address, page).is_err() {
                self.rest.read(pid, address, page)?;
            }
        }
        Ok(())
    }

    fn zeros(&self, pid: i32, address: u64, pages: u64) -> bool {
        !self.prefetched.overlaps(pid, &(address..address + pages * page_size()))
            && self.rest.zeros(pid, address, pages)
    }

    fn had(&self, pid: i32, address: u64, pages: u64) -> bool {
        self.rest.had(pid, address, pages)
    }

    fn placed(&mut self, pid: i32, address: u64, pages: u64) {
        self.rest.placed(pid, address, pages);
    }

    fn tasks_run(&mut self) {
        self.rest.tasks_run();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn packed(pages: &[(i32, u64, u8)]) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        for (pid, page, content) in pages {
            bytes.extend(pid.to_le_bytes());
            bytes.extend((page * page_size()).to_le_bytes());
            bytes.extend(vec![*content; page_bytes()]);
        }
        zstd::bulk::compress(&bytes, LEVEL).unwrap()
    }

    #[test]
    fn what_came_along_comes_before_what_came_ahead() {
        let mut ahead = MemoryStore::default();
        for page in 4..7 {
            ahead.insert(1, page * page_size(), &vec![1; page_bytes()]);
        }
        let store = unpack(&packed(&[(1, 5, 2), (1, 9, 3), (2, 5, 4)]), Box::new(ahead)).unwrap();
        assert_eq!(store.ranges(1), [4 * page_size()..7 * page_size(), 9 * page_size()..10 * page_size()]);
        let mut three = vec![0; 3 * page_bytes()];
        store.read(1, 4 * page_size(), &mut three).unwrap();
        let first_bytes: Vec<u8> = three.chunks(page_bytes()).map(|page| page[0]).collect();
        assert_eq!(first_bytes, [1, 2, 1]);
        assert!(store.read(1, 8 * page_size(), &mut vec![0; page_bytes()]).is_err());
        assert_eq!(store.ranges(2), vec![5 * page_size()..6 * page_size()]);
    }

    #[test]
    fn a_zombie_keeps_no_page_of_others_from_going_along() {
        let images = tempfile::tempdir().unwrap();
        let packed = MissingPages::of(images.path(), &[(7, 1)], &Valid::new()).unwrap().pack_shortest().unwrap();
        assert!(unpack(&packed, Box::new(MemoryStore::default())).unwrap().ranges(7).is_empty());
    }

    #[test]
    fn other_bytes_are_refused() {
        let compressed = |bytes: &[u8]| zstd::bulk::compress(bytes, LEVEL).unwrap();
        let mut odd = vec![VERSION];
        odd.extend(vec![0; RECORD_HEAD + page_bytes()]);
        odd[5] = 1;
        for bytes in [vec![], compressed(&[]), compressed(&[2]), compressed(&[VERSION, 0]), compressed(&odd)] {
            assert!(matches!(unpack(&bytes, Box::new(MemoryStore::default())), Err(PrefetchError::Malformed)));
        }
        let many = vec![(1, 5, 2); 129];
        assert!(unpack(&packed(&many), Box::new(MemoryStore::default())).is_err(), "more than ever go along");
    }

    #[test]
    fn a_page_beyond_all_addresses_is_refused() {
        let last = packed(&[(1, u64::MAX / page_size(), 2)]);
        assert!(unpack(&last, Box::new(MemoryStore::default())).map(|store| store.ranges(1)).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = unpack(&bytes, Box::new(MemoryStore::default()));
            let _ = unpack(&zstd::bulk::compress(&bytes, LEVEL).unwrap(), Box::new(MemoryStore::default()));
        }
    }
}
