//! Self-verifying memory: a page's expected content follows from its index and from how often it was rewritten.
//!
//! The pages of a stripe are rewritten in turn, so one counter per stripe gives each page's generation. A page that a
//! migration delivered in an *older* version is detected like one full of zeros.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

/// The granule that CRIU and the kernel's dirty tracking see.
const PAGE_BYTES: u64 = 4096;
pub const PAGES_PER_MB: u64 = 1024 * 1024 / PAGE_BYTES;
const WORDS: usize = 512;

/// Pages under one lock: `verify` holds back the dirtying thread for about 0.1 ms at a time.
const CHUNK_PAGES: usize = 64;

/// How much lost time a dirtying thread makes up for, so that a restored copy does not begin with a burst.
const CATCH_UP_MAX: Duration = Duration::from_millis(10);

/// Page index, generation, then a xorshift sequence seeded by both: does not compress, and no two pages are alike.
#[derive(Clone)]
#[repr(C, align(4096))]
struct Page([u64; WORDS]);

/// A run of pages that one thread rewrites in turn.
struct Stripe {
    first_page: u64,
    pages: u64,
    chunks: Vec<Mutex<&'static mut [Page]>>,
    /// Pages rewritten since the start. Changes only under the lock of the chunk that holds the page in question.
    written: AtomicU64,
}

/// All memory the workload holds on purpose.
pub struct Memory {
    seed: u64,
    /// Whether a page's noise stays that of its first generation.
    is_sparse: bool,
    stripes: Vec<Stripe>,
}

/// What a walk over all memory found.
#[derive(Debug, PartialEq, Eq)]
pub struct Verification {
    pub pages: u64,
    pub wrong: u64,
    pub first_wrong: Option<u64>,
}

impl Memory {
    /// Allocates and fills `megabytes` (MiB), divided into one stripe for each of `threads`, and beside it `shared`, one more
    /// stripe, as processes share it. It is never given back.
    ///
    /// # Errors
    /// When the kernel refuses the memory.
    pub fn new(megabytes: u64, shared: u64, threads: usize, seed: u64) -> anyhow::Result<Self> {
        ensure!(threads > 0, "memory needs at least one thread");
        let pages = usize::try_from(megabytes * PAGES_PER_MB)?;
        let mut all: Vec<Page> = Vec::new();
        all.try_reserve_exact(pages).with_context(|| format!("allocate {megabytes} MB"))?;
        all.resize(pages, Page([0; WORDS]));

        let mut rest = Vec::leak(all);
        let mut parts = Vec::with_capacity(threads + 1);
        for left in (1..=threads).rev() {
            let (mine, others) = rest.split_at_mut(rest.len() / left);
            rest = others;
            parts.push(mine);
        }
        parts.extend(shared_pages(usize::try_from(shared * PAGES_PER_MB)?)?);
        let mut first_page = 0;
        let stripes = parts.into_iter().map(|part| {
            (first_page..).zip(part.iter_mut()).for_each(|(index, page)| page.fill(content(seed, index, 0)));
            let pages = part.len() as u64;
            let chunks = part.chunks_mut(CHUNK_PAGES).map(Mutex::new).collect();
            let stripe = Stripe { first_page, pages, chunks, written: AtomicU64::new(0) };
            first_page += pages;
            stripe
        });
        Ok(Self { seed, is_sparse: false, stripes: stripes.collect() })
    }

    /// Has each write change only the generation in its page.
    pub fn sparse(self, is_sparse: bool) -> Self {
        Self { is_sparse, ..self }
    }

    /// The words that a page must hold.
    fn words(&self, index: u64, generation: u64) -> impl Iterator<Item = u64> {
        let noise = content(self.seed, index, if self.is_sparse { 0 } else { generation });
        [index, generation].into_iter().chain(noise.skip(2))
    }

    /// How many threads may dirty it, each its own stripe.
    pub fn stripes(&self) -> usize {
        self.stripes.len()
    }

    /// Pages rewritten since the start.
    pub fn written(&self) -> u64 {
        self.stripes.iter().map(|stripe| stripe.written.load(Relaxed)).sum()
    }

    /// The highest generation any page has.
    pub fn generation(&self) -> u64 {
        let newest = |stripe: &Stripe| stripe.written.load(Relaxed).div_ceil(stripe.pages.max(1));
        self.stripes.iter().map(newest).max().unwrap_or(0)
    }

    /// Compares every page with what it must hold.
    pub fn verify(&self) -> Verification {
        let mut result = Verification { pages: 0, wrong: 0, first_wrong: None };
        for stripe in &self.stripes {
            let mut local = 0;
            for chunk in &stripe.chunks {
                for page in lock(chunk).iter() {
                    let index = stripe.first_page + local;
                    if !page.holds(self.words(index, stripe.generation_of(local))) {
                        result.wrong += 1;
                        result.first_wrong.get_or_insert(index);
                    }
                    local += 1;
                }
            }
            result.pages += local;
        }
        result
    }

    /// Rewrites the pages of one stripe in turn, forever, at `pages_per_s`, or slower when the CPU cannot.
    /// Returns at once when there is nothing to do.
    pub fn dirty_forever(&self, stripe: usize, pages_per_s: u64) {
        if pages_per_s == 0 || self.stripes[stripe].pages == 0 {
            return;
        }
        let mut last = Instant::now();
        let mut owed_nanopages = 0;
        loop {
            std::thread::sleep(Duration::from_millis(1));
            let now = Instant::now();
            let elapsed = (now - last).min(CATCH_UP_MAX);
            last = now;
            owed_nanopages += elapsed.as_nanos() * u128::from(pages_per_s);
            while owed_nanopages >= 1_000_000_000 {
                owed_nanopages -= 1_000_000_000;
                self.rewrite_next(stripe);
            }
        }
    }

    /// Gives the stripe's next page its next generation.
    fn rewrite_next(&self, stripe: usize) {
        let stripe = &self.stripes[stripe];
        // Only the stripe's own thread writes: the value cannot change between here and the lock.
        let written = stripe.written.load(Relaxed);
        let local = written % stripe.pages;
        let (chunk, place) = split(local);
        let mut pages = lock(&stripe.chunks[chunk]);
        pages[place].fill(self.words(stripe.first_page + local, written / stripe.pages + 1));
        stripe.written.store(written + 1, Relaxed);
    }
}

impl Stripe {
    /// How often the page at `local` has been rewritten. Exact while its chunk is locked.
    fn generation_of(&self, local: u64) -> u64 {
        (self.written.load(Relaxed) + self.pages - 1 - local) / self.pages
    }
}

/// Memory that children would share; none of no pages.
#[allow(unsafe_code)] // no crate that the workload has maps it
fn shared_pages(pages: usize) -> anyhow::Result<Option<&'static mut [Page]>> {
    use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous};
    let Some(bytes) = NonZeroUsize::new(pages * size_of::<Page>()) else { return Ok(None) };
    let rights = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: the new mapping is page-aligned, holds `pages` pages and is never unmapped. This slice is its only reference, and
    // zeros are a valid `Page`.
    unsafe {
        let at = mmap_anonymous(None, bytes, rights, MapFlags::MAP_SHARED).context("map memory that is shared")?;
        Ok(Some(std::slice::from_raw_parts_mut(at.cast().as_ptr(), pages)))
    }
}

impl Page {
    fn fill(&mut self, words: impl Iterator<Item = u64>) {
        for (word, expected) in self.0.iter_mut().zip(words) {
            *word = expected;
        }
    }

    fn holds(&self, words: impl Iterator<Item = u64>) -> bool {
        self.0.iter().copied().eq(words.take(WORDS))
    }
}

/// A block of noise, for files.
pub fn block(seed: u64, index: u64) -> Vec<u8> {
    content(seed, index, 0).take(WORDS).flat_map(u64::to_le_bytes).collect()
}

/// The words a page must hold.
fn content(seed: u64, index: u64, generation: u64) -> impl Iterator<Item = u64> {
    let mixed = seed ^ index.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ generation.wrapping_mul(0xd1b5_4a32_d192_ed03);
    let mut state = mixed | 1; // xorshift never leaves zero
    let noise = std::iter::repeat_with(move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    });
    [index, generation].into_iter().chain(noise)
}

/// Chunk, and place in it, of a stripe's page.
fn split(local: u64) -> (usize, usize) {
    let local = usize::try_from(local).expect("a page that exists has an address");
    (local / CHUNK_PAGES, local % CHUNK_PAGES)
}

fn lock<'a>(chunk: &'a Mutex<&'static mut [Page]>) -> MutexGuard<'a, &'static mut [Page]> {
    chunk.lock().expect("a panic ends the process")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING_WRONG: Verification = Verification { pages: 512, wrong: 0, first_wrong: None };

    fn memory() -> Memory {
        Memory::new(1, 1, 2, 42).unwrap()
    }

    fn filled(seed: u64, index: u64, generation: u64) -> Page {
        let mut page = Page([0; WORDS]);
        page.fill(content(seed, index, generation));
        page
    }

    /// Page `index` of all memory, as three stripes of 128, 128 and 256 pages hold it, the last of them shared.
    fn change(memory: &Memory, index: u64, change: impl FnOnce(&mut Page)) {
        let stripe = memory.stripes.iter().rfind(|stripe| stripe.first_page <= index).unwrap();
        let (chunk, place) = split(index - stripe.first_page);
        change(&mut lock(&stripe.chunks[chunk])[place]);
    }

    #[test]
    fn fresh_and_rewritten_memory_is_right() {
        let memory = memory();
        assert_eq!(memory.verify(), NOTHING_WRONG);
        // More than one round, ending inside a chunk.
        (0..400).for_each(|_| memory.rewrite_next(1));
        (0..7).for_each(|_| memory.rewrite_next(2));
        assert_eq!(memory.verify(), NOTHING_WRONG);
        assert_eq!((memory.written(), memory.generation()), (407, 4));
    }

    #[test]
    fn a_flipped_bit_is_found_wherever_it_is() {
        for (index, word) in [(0, 0), (127, 1), (128, 511), (400, 2), (511, 300)] {
            let memory = memory();
            change(&memory, index, |page| page.0[word] ^= 1 << 63);
            assert_eq!(memory.verify(), Verification { pages: 512, wrong: 1, first_wrong: Some(index) });
        }
    }

    #[test]
    fn a_zero_page_a_stale_page_and_a_page_from_elsewhere_are_wrong() {
        let memory = memory();
        let stale = filled(memory.seed, 0, 0);
        let elsewhere = filled(memory.seed, 301, 0);
        memory.rewrite_next(0);
        assert_eq!(memory.verify(), NOTHING_WRONG);
        change(&memory, 0, |page| *page = stale);
        change(&memory, 200, |page| page.0.fill(0));
        change(&memory, 300, |page| *page = elsewhere);
        assert_eq!(memory.verify(), Verification { pages: 512, wrong: 3, first_wrong: Some(0) });
    }

    #[test]
    fn a_lost_rewrite_is_found_in_every_round() {
        let memory = memory();
        (0..128 + 5).for_each(|_| memory.rewrite_next(1));
        let page = 128 + 4;
        change(&memory, page, |p| p.fill(content(42, page, 1)));
        assert_eq!(memory.verify(), Verification { pages: 512, wrong: 1, first_wrong: Some(page) });
    }

    #[test]
    fn two_instances_share_no_page() {
        let (mine, theirs) = (filled(1, 7, 0), filled(2, 7, 0));
        assert!(mine.0[2..].iter().all(|word| !theirs.0.contains(word)));
    }

    #[test]
    fn no_memory_is_right_too() {
        let memory = Memory::new(0, 0, 2, 1).unwrap();
        assert_eq!(memory.verify(), Verification { pages: 0, wrong: 0, first_wrong: None });
        memory.dirty_forever(0, 1000);
        assert_eq!(memory.generation(), 0);
    }
}
