//! The target's local store of pages that arrived before the restore, by pre-copy or prefetch.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::{page_bytes, page_size};

/// Pages of frozen tasks that the target already has, keyed by the task's pid in the images and the address at the freeze.
///
/// A store's ranges must list only pages that have their content at the freeze.
pub trait Store: Send {
    /// The page-aligned address ranges that the store has for this task.
    fn ranges(&self, pid: i32) -> Vec<Range<u64>>;

    /// Reads the pages from `address` on. `into` must cover a whole number of pages inside one of the store's ranges.
    ///
    /// # Errors
    /// When a page is absent or damaged. The service then requests it from the source.
    fn read(&self, pid: i32, address: u64, into: &mut [u8]) -> io::Result<()>;

    /// Whether these stored pages are known to be all zeros, so that they can be filled without allocating memory.
    fn zeros(&self, _pid: i32, _address: u64, _pages: u64) -> bool {
        false
    }

    /// Whether the store has a pre-copied, possibly stale version of all these pages, which the source can confirm.
    fn had(&self, _pid: i32, _address: u64, _pages: u64) -> bool {
        false
    }

    /// Tells the store that these pages were filled and may be freed. If they are needed again, they come from the source.
    fn placed(&mut self, _pid: i32, _address: u64, _pages: u64) {}

    /// Tells the store that the tasks have resumed, so that it can do work that it postponed during the downtime.
    fn tasks_run(&mut self) {}
}

/// An in-memory [`Store`] that keeps one copy of equal pages.
#[derive(Debug, Default, Clone)]
pub struct MemoryStore {
    pages: BTreeMap<(i32, u64), blake3::Hash>,
    contents: HashMap<blake3::Hash, Arc<[u8]>>,
}

impl MemoryStore {
    /// Stores a page of a task, replacing any earlier version.
    pub fn insert(&mut self, pid: i32, address: u64, content: &[u8]) {
        let hash = blake3::hash(content);
        self.contents.entry(hash).or_insert_with(|| content.into());
        self.pages.insert((pid, address), hash);
    }

    /// Removes a page that its task has written since it was stored.
    pub fn remove(&mut self, pid: i32, address: u64) {
        self.pages.remove(&(pid, address));
    }

    /// Whether the store has any page of the task in `range`.
    pub(super) fn overlaps(&self, pid: i32, range: &Range<u64>) -> bool {
        self.pages.range((pid, range.start)..(pid, range.end)).next().is_some()
    }
}

impl Store for MemoryStore {
    fn ranges(&self, pid: i32) -> Vec<Range<u64>> {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for &(_, address) in self.pages.range((pid, 0)..=(pid, u64::MAX)).map(|(page, _)| page) {
            match ranges.last_mut() {
                Some(range) if range.end == address => range.end += page_size(),
                _ => ranges.push(address..address + page_size()),
            }
        }
        ranges
    }

    fn read(&self, pid: i32, address: u64, into: &mut [u8]) -> io::Result<()> {
        for (index, page) in into.chunks_exact_mut(page_bytes()).enumerate() {
            let at = (pid, address + index as u64 * page_size());
            let content = self.pages.get(&at).and_then(|hash| self.contents.get(hash));
            page.copy_from_slice(content.filter(|content| content.len() == page.len()).ok_or(io::ErrorKind::NotFound)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_that_follow_one_another_are_one_range_of_their_task() {
        let mut store = MemoryStore::default();
        for (pid, page) in [(1, 5_u8), (1, 6), (1, 9), (2, 7)] {
            store.insert(pid, u64::from(page) * page_size(), &vec![page; page_bytes()]);
        }
        store.remove(1, 9 * page_size());
        assert_eq!(store.ranges(1), vec![5 * page_size()..7 * page_size()]);
        let mut both = vec![0; 2 * page_bytes()];
        store.read(1, 5 * page_size(), &mut both).unwrap();
        assert_eq!((both[0], both[2 * page_bytes() - 1]), (5, 6));
        assert!(store.read(1, 9 * page_size(), &mut vec![0; page_bytes()]).is_err());
    }
}
