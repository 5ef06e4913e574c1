//! Sets of a chunk's pages, so that a changed page travels without the rest of its chunk.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use godwit_protocol::Hash;
use twox_hash::XxHash64;

use crate::files::within;
use crate::tree::{CELL, CHUNK, Content, Extent};

/// A chunk has as many pages as [`Pages`] has bits: 4 KiB each.
const PAGE: usize = CELL / u64::BITS as usize;

/// A shorter chunk always travels whole, which spares many small files their checksums.
const PATCHED_MIN: usize = 8 * PAGE;

/// The chunks whose checksums are kept: 32 GiB of content in 75 MiB.
const SUMS_MAX: usize = 1 << 17;

/// One bit for each page of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pages(pub u64);

impl Pages {
    pub const ALL: Self = Self(u64::MAX);

    /// The ranges of a chunk's bytes that are data, and lie in these pages.
    pub fn spans(self, content: &Content, cell: u64) -> impl Iterator<Item = Range<usize>> {
        content.parts(cell).flat_map(move |part| {
            let (from, to) = within(cell, part, content.cell_length(cell));
            self.runs().map(move |run| from.max(run.start)..to.min(run.end)).filter(|span| !span.is_empty())
        })
    }

    /// What travels of a chunk's bytes.
    pub fn gather(self, content: &Content, cell: u64, bytes: &[u8]) -> Vec<u8> {
        self.spans(content, cell).map(|span| &bytes[span]).collect::<Vec<_>>().concat()
    }

    /// The reverse of [`Self::gather`]. None if `data` has another length than these pages.
    pub fn scatter(self, content: &Content, cell: u64, mut data: &[u8], bytes: &mut [u8]) -> Option<()> {
        for span in self.spans(content, cell) {
            let piece = data.split_off(..span.len())?;
            bytes[span].copy_from_slice(piece);
        }
        data.is_empty().then_some(())
    }

    /// The byte range of each of these pages in a chunk of this length.
    pub fn of(self, length: usize) -> impl Iterator<Item = Range<usize>> {
        (0..length)
            .step_by(PAGE)
            .filter(move |start| self.has(*start))
            .map(move |start| start..length.min(start + PAGE))
    }

    /// Whether the page at this offset is among them.
    pub const fn has(self, offset: usize) -> bool {
        self.0 >> (offset / PAGE) & 1 == 1
    }

    /// The byte ranges of adjacent pages.
    fn runs(self) -> impl Iterator<Item = Range<usize>> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let first = rest.lowest_one()?;
            let end = first + (rest >> first).trailing_ones();
            rest &= u64::MAX.unbounded_shl(end);
            Some(first as usize * PAGE..end as usize * PAGE)
        })
    }
}

/// The checksums of the pages of the chunks that were sent, by each chunk's hash.
///
/// They only choose what to send: the target checks the whole chunk against its hash.
#[derive(Clone, Debug, Default)]
pub struct PageSums(HashMap<Hash, Arc<[u64]>>);

impl PageSums {
    pub fn of(bytes: &[u8]) -> Arc<[u64]> {
        bytes.chunks(PAGE).map(sum).collect()
    }

    pub fn add(&mut self, hash: Hash, bytes: &[u8]) {
        if bytes.len() >= PATCHED_MIN {
            self.insert(hash, Self::of(bytes));
        }
    }

    pub fn insert(&mut self, hash: Hash, sums: Arc<[u64]>) {
        if self.0.len() < SUMS_MAX {
            self.0.insert(hash, sums);
        }
    }

    pub fn get(&self, hash: &Hash) -> Option<Arc<[u64]>> {
        self.0.get(hash).cloned()
    }

    pub fn remove(&mut self, hash: &Hash) -> Option<Arc<[u64]>> {
        self.0.remove(hash)
    }

    pub fn retain(&mut self, keeps: impl Fn(&Hash) -> bool) {
        self.0.retain(|hash, _| keeps(hash));
    }

    /// The pages of `bytes`, which have the checksums `sums`, that differ from a chunk with those of `basis`, or else from zeros.
    pub fn lacking(basis: Option<&[u64]>, sums: &[u64], bytes: &[u8]) -> Pages {
        let differs = |(index, page): &(usize, &[u8])| match basis {
            Some(basis) => basis.get(*index) != sums.get(*index),
            None => **page != [0; PAGE][..page.len()],
        };
        Pages(bytes.chunks(PAGE).enumerate().filter(differs).fold(0, |pages, (index, _)| pages | 1 << index))
    }

    /// The pages of a chunk's new `bytes` that a file with the content `old` lacks.
    pub fn changed(&self, old: &Content, cell: u64, bytes: &[u8]) -> Pages {
        let Some(sums) = old.hash(cell).and_then(|hash| self.0.get(&hash)) else { return Pages::ALL };
        let parts: Vec<_> = old.parts(cell).collect();
        let is_there = |index: usize, page: &[u8]| {
            let page_at = Extent { offset: cell * CHUNK + (index * PAGE) as u64, length: page.len() as u64 };
            // A page of zeros that was a hole has the same checksum, and must still be allocated.
            let was_data = parts.iter().any(|part| part.offset <= page_at.offset && page_at.end() <= part.end());
            was_data && sums.get(index) == Some(&sum(page))
        };
        let lacking = bytes.chunks(PAGE).enumerate().filter(|(index, page)| !is_there(*index, page));
        Pages(lacking.fold(0, |pages, (index, _)| pages | 1 << index))
    }
}

fn sum(page: &[u8]) -> u64 {
    XxHash64::oneshot(0, page)
}
