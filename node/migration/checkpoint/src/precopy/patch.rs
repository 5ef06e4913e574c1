//! Sends only the changed blocks of a page that the target already has.
//!
//! A page has 32 blocks. The source keeps the CRC-32 of each block that it has sent, which takes a 32nd of a copy. A patch also has
//! half of the new page's BLAKE3. The target drops a page that does not match it after the patch, and fetches it by post-copy, so
//! a change that a CRC misses costs only time.

use std::collections::HashMap;

use super::dedup::PageId;
use crate::pages::page_bytes;

const BLOCKS: usize = u32::BITS as usize;
/// The most changed blocks in a patch. With more, the whole page costs little more.
const CHANGED_MAX: u32 = 24;
/// The most pages whose blocks are known: 1 GiB, for which the table takes some 45 MB. Further pages are always sent whole.
const PAGES_MAX: usize = 1 << 18;

/// The first bytes of a page's BLAKE3.
pub(super) type Check = [u8; 16];

type Sums = [u32; BLOCKS];

/// The checksums of the blocks that the target has.
#[derive(Default)]
pub(super) struct SentBlocks(HashMap<PageId, Box<Sums>>);

impl SentBlocks {
    /// Records a page's content at the target. Returns the mask of its changed blocks, if a patch pays.
    pub fn replace(&mut self, place: PageId, page: &[u8]) -> Option<u32> {
        let sums = sums(page);
        if let Some(before) = self.0.get_mut(&place) {
            return changed(&std::mem::replace(before, sums), &sums);
        }
        if self.0.len() < PAGES_MAX {
            self.0.insert(place, Box::new(sums));
        }
        None
    }

    /// The bytes of a page that would be sent now.
    pub fn cost(&self, place: PageId, page: &[u8]) -> usize {
        self.0.get(&place).and_then(|before| changed(before, &sums(page))).map_or(page.len(), length)
    }

    pub fn forget(&mut self, place: PageId) {
        self.0.remove(&place);
    }
}

fn block_bytes() -> usize {
    page_bytes() / BLOCKS
}

fn sums(page: &[u8]) -> Sums {
    let (hasher, size) = (crc32fast::Hasher::new(), block_bytes());
    std::array::from_fn(|index| {
        let mut hasher = hasher.clone();
        hasher.update(&page[index * size..][..size]);
        hasher.finalize()
    })
}

fn changed(before: &Sums, after: &Sums) -> Option<u32> {
    let mask = (0..BLOCKS).fold(0_u32, |mask, index| mask | u32::from(before[index] != after[index]) << index);
    (mask.count_ones() <= CHANGED_MAX).then_some(mask)
}

/// The bytes of the blocks in a mask.
pub(super) fn length(mask: u32) -> usize {
    mask.count_ones() as usize * block_bytes()
}

pub(super) fn check_of(hash: &blake3::Hash) -> Check {
    std::array::from_fn(|index| hash.as_bytes()[index])
}

/// The blocks of a page that are in a mask, in order.
pub(super) fn blocks(page: &[u8], mask: u32) -> impl Iterator<Item = &[u8]> {
    page.chunks_exact(block_bytes()).zip(0..).filter(move |(_, index)| mask >> index & 1 == 1).map(|(block, _)| block)
}

/// The page that a patch makes of `before`; none if that is not the source's.
pub(super) fn apply(before: &[u8], mask: u32, blocks: &[u8], check: &Check) -> Option<Vec<u8>> {
    let mut page = before.to_vec();
    let changed = page.chunks_exact_mut(block_bytes()).zip(0..).filter(|(_, index)| mask >> index & 1 == 1);
    changed.zip(blocks.chunks_exact(block_bytes())).for_each(|((old, _), new)| old.copy_from_slice(new));
    (check_of(&blake3::hash(&page)) == *check).then_some(page)
}
