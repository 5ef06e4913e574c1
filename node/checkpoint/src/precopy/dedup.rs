//! Indexes the target's pages by content hash, so that duplicates are sent as references.

use std::collections::HashMap;

use crate::pages::page_size;

/// Contents that are remembered: 2 GiB of pages, for which this table takes some 60 MB. When there are more, it begins again.
const PLACES_MAX: usize = 1 << 19;

/// A page of a task, by the task's pid in the images.
pub type PageId = (i32, u64);

/// The pid under which a target holds its warm pages. No task has it.
pub(super) const WARM_PID: i32 = -1;

/// Warm pages that a target may list: 4 GiB, whose hashes take 32 MiB.
pub(super) const WARM_MAX: usize = 1 << 20;

/// The place of a warm page, by its index in the target's list.
pub(super) fn warm_page(index: usize) -> PageId {
    (WARM_PID, index as u64 * page_size())
}

#[derive(Debug, Default)]
pub(super) struct DedupIndex {
    /// Where a content was sent to, and as which of all.
    places: HashMap<blake3::Hash, (PageId, u64)>,
    /// The number of the content that a place has now.
    latest: HashMap<PageId, u64>,
    number: u64,
}

impl DedupIndex {
    /// A place where the target has this content now.
    pub fn find(&self, hash: &blake3::Hash) -> Option<PageId> {
        let (place, number) = self.places.get(hash)?;
        (self.latest.get(place) == Some(number)).then_some(*place)
    }

    /// The content was sent to a place.
    pub fn put(&mut self, place: PageId, hash: blake3::Hash) {
        if self.places.len() >= PLACES_MAX {
            (self.places, self.latest) = Default::default();
        }
        self.number += 1;
        self.places.insert(hash, (place, self.number));
        self.latest.insert(place, self.number);
    }

    /// The place has another content, or none.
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
