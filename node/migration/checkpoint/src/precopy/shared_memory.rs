//! Pre-copies shared anonymous memory.
//!
//! Writes to it cannot be tracked: a process may start, write and exit between two rounds. So the source keeps each sent
//! page's hash, and a page counts as valid only if it is [compared](super::SharedComparison) with that while the tasks are frozen.
//! The page server compares the others when the target requests them.

use std::collections::HashMap;
use std::ops::Range;

use super::copies::Queue;
use super::dedup::PageId;
use crate::pages::page_bytes;
use crate::shared_memory::{SharedMappings, content, open};

/// The most shared pages that are pre-copied: 8 GiB, whose hashes take some 100 MB.
const PAGES_MAX: usize = 1 << 21;

/// The hash of the last sent version of each shared page. The page may have been written since.
#[derive(Debug, Default, Clone)]
pub struct Sent(HashMap<PageId, blake3::Hash>);

impl FromIterator<(PageId, blake3::Hash)> for Sent {
    fn from_iter<I: IntoIterator<Item = (PageId, blake3::Hash)>>(pages: I) -> Self {
        Self(pages.into_iter().collect())
    }
}

impl Sent {
    /// Whether a page, by its task's pid in the images and its address, was sent with this content.
    #[must_use]
    pub fn is(&self, pid: i32, address: u64, content: &blake3::Hash) -> bool {
        self.0.get(&(pid, address)) == Some(content)
    }

    /// Records a page's hash. Returns whether the target lacks this content; none if the table is full, and the page is not sent.
    pub(super) fn put(&mut self, place: PageId, content: &[u8]) -> Option<bool> {
        let hash = blake3::hash(content);
        let room = self.0.len() < PAGES_MAX || self.0.contains_key(&place);
        room.then(|| self.0.insert(place, hash) != Some(hash))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets the hashes of pages that the target has replaced with other content.
    pub(super) fn forget(&mut self, pid: i32, pages: &Range<u64>) {
        for address in pages.clone().step_by(page_bytes()) {
            self.0.remove(&(pid, address));
        }
    }
}

/// Lists the populated ranges of these tasks' shared memory, sorted by the home task's pid and then by address.
pub(super) fn look(tasks: impl Iterator<Item = i32>) -> Queue {
    let Some(mapped) = SharedMappings::by(tasks) else { return Queue::new() };
    let memories = mapped.memories();
    let pages = memories.into_iter().filter_map(|(inode, (pid, mapping))| {
        let memory = open(pid, &mapping).ok()?;
        let length = memory.metadata().ok()?.len();
        let home = mapped.home(inode, length)?;
        let place = move |part: Range<u64>| (home.pid, home.base + part.start..home.base + part.end);
        Some(content(&memory, length).ok()?.into_iter().map(place))
    });
    let mut pages: Vec<_> = pages.flatten().collect();
    // `memories` is ordered by inode, but the queue needs ascending addresses.
    pages.sort_unstable_by_key(|(pid, range)| (*pid, range.start));
    pages.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_sent_again_when_it_has_changed() {
        let (mut sent, [a, b]) = (Sent::default(), [vec![1; page_bytes()], vec![2; page_bytes()]]);
        assert_eq!([(); 2].map(|()| sent.put((7, 0x1000), &a)), [Some(true), Some(false)]);
        assert!(sent.is(7, 0x1000, &blake3::hash(&a)) && !sent.is(7, 0x2000, &blake3::hash(&a)));
        assert_eq!(sent.put((7, 0x1000), &b), Some(true));
        assert!(!sent.is(7, 0x1000, &blake3::hash(&a)));
        sent.forget(7, &(0x1000..0x3000));
        assert!(!sent.is(7, 0x1000, &blake3::hash(&b)) && sent.put((7, 0x1000), &b) == Some(true));
    }
}
