//! The target's local store of pages that arrived before the restore, by pre-copy or prefetch.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::{page_bytes, page_size};

/// Pages of frozen tasks that the target has already, by the task's pid in the images and the address that they had.
///
/// It must have only pages whose content is what they had when the task was frozen.
pub trait Store: Send {
    /// Address ranges of the task's pages that it has: aligned to pages.
    fn ranges(&self, pid: i32) -> Vec<Range<u64>>;

    /// Fills `into`, a whole number of pages inside one of its ranges, with the pages from `address` on.
    ///
    /// # Errors
    /// When a page cannot be had after all, or is damaged: it is asked from the source then.
    fn read(&self, pid: i32, address: u64, into: &mut [u8]) -> io::Result<()>;

    /// Whether these pages, inside one of its ranges, are known to hold zeros: they take no memory then.
    fn zeros(&self, _pid: i32, _address: u64, _pages: u64) -> bool {
        false
    }

    /// Whether it has something for all of these pages that the source has sent, which may be what they hold still: it is asked.
    fn had(&self, _pid: i32, _address: u64, _pages: u64) -> bool {
        false
    }

    /// These pages are where they belong: what they take here is of no more use. If they are wanted again after all, the source
    /// is asked.
    fn placed(&mut self, _pid: i32, _address: u64, _pages: u64) {}

    /// The tasks run: what could wait until then can be done.
    fn tasks_run(&mut self) {}
}

/// Pages by content, in memory: equal pages take place once.
#[derive(Debug, Default, Clone)]
pub struct MemoryStore {
    pages: BTreeMap<(i32, u64), blake3::Hash>,
    contents: HashMap<blake3::Hash, Arc<[u8]>>,
}

impl MemoryStore {
    /// Keeps a page of a task, in place of an earlier content of it.
    pub fn insert(&mut self, pid: i32, address: u64, content: &[u8]) {
        let hash = blake3::hash(content);
        self.contents.entry(hash).or_insert_with(|| content.into());
        self.pages.insert((pid, address), hash);
    }

    /// Forgets a page: its task has written it since.
    pub fn remove(&mut self, pid: i32, address: u64) {
        self.pages.remove(&(pid, address));
    }

    /// Whether it has a page of this range.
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
