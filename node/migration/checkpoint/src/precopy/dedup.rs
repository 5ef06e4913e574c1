//! Indexes the target's pages by content hash, so that duplicates are sent as references.

use std::collections::HashMap;

use crate::pages::page_size;

/// The most hashes in the index: 2 GiB of pages, for which it takes some 60 MB. A full index is cleared.
const PLACES_MAX: usize = 1 << 19;

/// Identifies a page by its task's pid in the images and its address.
pub type PageId = (i32, u64);

/// The pid under which a target holds its warm pages. No task has it.
pub(super) const WARM_PID: i32 = -1;

/// The most warm pages that a target may list: 4 GiB, whose hashes take 32 MiB.
pub(super) const WARM_MAX: usize = 1 << 20;

/// The id of a warm page, by its index in the target's list.
pub(super) fn warm_page(index: usize) -> PageId {
    (WARM_PID, index as u64 * page_size())
}

#[derive(Debug, Default)]
pub(super) struct DedupIndex {
    /// For each hash, the page that was sent with this content, and the sequence number of that send.
    places: HashMap<blake3::Hash, (PageId, u64)>,
    /// For each page, the sequence number of its current content at the target.
    latest: HashMap<PageId, u64>,
    number: u64,
}

impl DedupIndex {
    /// Finds a page that currently has this content at the target.
    pub fn find(&self, hash: &blake3::Hash) -> Option<PageId> {
        let (place, number) = self.places.get(hash)?;
        (self.latest.get(place) == Some(number)).then_some(*place)
    }

    /// Records that a page was sent with this content.
    pub fn put(&mut self, place: PageId, hash: blake3::Hash) {
        if self.places.len() >= PLACES_MAX {
            (self.places, self.latest) = Default::default();
        }
        self.number += 1;
        self.places.insert(hash, (place, self.number));
        self.latest.insert(place, self.number);
    }

    /// Records that the target's page was overwritten or removed.
    pub fn forget(&mut self, place: PageId) {
        self.latest.remove(&place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_content_is_found_only_where_it_still_is() {
        let (mut dedup, [a, b]) = (DedupIndex::default(), [b"a", b"b"].map(|text| blake3::hash(text)));
        dedup.put((1, 0x1000), a);
        assert_eq!(dedup.find(&a), Some((1, 0x1000)));
        dedup.put((1, 0x1000), b);
        assert_eq!((dedup.find(&a), dedup.find(&b)), (None, Some((1, 0x1000))));
        dedup.put((2, 0x1000), a);
        assert_eq!(dedup.find(&a), Some((2, 0x1000)));
        dedup.forget((2, 0x1000));
        assert_eq!(dedup.find(&a), None);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let mut dedup = DedupIndex::default();
        for number in 0..=PLACES_MAX as u64 {
            dedup.put((1, number << 12), blake3::hash(&number.to_le_bytes()));
        }
        assert!(dedup.places.len() <= PLACES_MAX && dedup.latest.len() <= PLACES_MAX);
    }
}
