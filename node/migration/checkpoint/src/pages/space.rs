//! The missing pages of one address space: their state, their current addresses, and which to request next.
//!
//! A page has two addresses: its *image* address, which it had at the freeze and by which the source identifies it, and
//! its *current* one, which changes when the process moves a mapping.
//!
//! Invariant: knows nothing of descriptors, sockets or clocks.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::image::LazyRun;
use super::page_size;
use super::shared::Windows;

/// Pages to request after and before a faulted one. Programs read forwards more often than backwards.
const AHEAD: u64 = 64;
const BEHIND: u64 = 16;
/// The most queued ranges around recent faults. Older ones are dropped; the scan by address finds their pages.
const HOT_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Page {
    /// The page is at the source, and has not been requested.
    Missing,
    /// The page is in the local store.
    Stored,
    /// The page was requested in a push.
    Pushed,
    /// The page was requested for a fault.
    Faulted,
    /// The page has been filled into the process.
    Present,
}

const STATES: usize = Page::Present as usize + 1;

/// The action that a page fault needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Fill with zeros: the address has no content to restore.
    Zero,
    /// Wake the thread: the page is already present.
    Wake,
    /// The local store has the page with this image address.
    Store(u64),
    /// Ask the source for the page with this image address.
    Ask(u64),
    /// The page with this image address is part of a pending push: ask the source to send it first.
    Hurry(u64),
    /// Do nothing: an earlier fault has requested the page.
    Wait,
}

/// A run of pages that are contiguous in both their image and their current addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub current: u64,
    pub image: u64,
    pub pages: u64,
}

#[derive(Debug, Clone)]
struct Segment {
    image: u64,
    pages: Vec<Page>,
}

impl Segment {
    fn bytes(&self) -> u64 {
        self.pages.len() as u64 * page_size()
    }
}

/// The state of each lazy page of one address space.
#[derive(Debug, Clone)]
pub(super) struct Space {
    /// The segments by current address. They do not overlap.
    segments: BTreeMap<u64, Segment>,
    /// Maps each segment's image address to its current address.
    current: BTreeMap<u64, u64>,
    /// The number of pages in each state. It avoids scanning gigabytes, after every page, for a state that no page has.
    count: [u64; STATES],
    hot: VecDeque<Range<u64>>,
    /// The addresses at which the scans resume: for pages to request, and for pages in the store.
    push_from: u64,
    store_from: u64,
    /// The address space's shared mappings, whose pages are tracked separately.
    pub windows: Windows,
}

impl Space {
    /// Tracks the pages of `runs`. `stored` has the image addresses of those in the local store.
    pub fn new(runs: &[LazyRun], stored: &[Range<u64>]) -> Self {
        let mut space = Self {
            segments: BTreeMap::new(),
            current: BTreeMap::new(),
            count: [0; STATES],
            hot: VecDeque::new(),
            push_from: 0,
            store_from: 0,
            windows: Windows::default(),
        };
        for run in runs {
            let pages = vec![Page::Missing; index(run.pages * page_size())];
            space.insert(run.address, Segment { image: run.address, pages });
        }
        for range in stored {
            space.mark(range.clone(), |page| if page == Page::Missing { Page::Stored } else { page });
        }
        space
    }

    /// The number of pages that are not filled yet.
    pub fn missing(&self) -> u64 {
        self.count[..Page::Present as usize].iter().sum()
    }

    /// The number of pages that must still come from the source.
    pub fn remote(&self) -> u64 {
        self.missing() - self.count[Page::Stored as usize]
    }

    /// Records a fault at the current address `address`, and returns the action that it needs.
    pub fn fault(&mut self, address: u64) -> Fault {
        let Some((image, page)) = self.page_mut(address) else { return Fault::Zero };
        let answer = match *page {
            Page::Missing => Fault::Ask(image),
            Page::Pushed => Fault::Hurry(image),
            Page::Stored => Fault::Store(image),
            Page::Faulted => return Fault::Wait,
            Page::Present => return Fault::Wake,
        };
        if matches!(answer, Fault::Ask(_) | Fault::Hurry(_)) {
            let before = std::mem::replace(page, Page::Faulted);
            self.count[before as usize] -= 1;
            self.count[Page::Faulted as usize] += 1;
            self.hot.push_front(address.saturating_sub(BEHIND * page_size())..address);
            self.hot.push_front(address + page_size()..address + page_size() + AHEAD * page_size());
            self.hot.truncate(HOT_MAX);
        }
        answer
    }

    /// The next run to ask for, at most `most` pages: around the latest faults first, then by address.
    pub fn next_push(&mut self, most: u64) -> Option<Run> {
        while let Some(window) = self.hot.front().cloned() {
            match self.find(window, Page::Missing, most, u64::MAX) {
                Some(run) => return Some(self.asked(run)),
                None => drop(self.hot.pop_front()),
            }
        }
        let run = self.walk(self.push_from, Page::Missing, most, u64::MAX)?;
        self.push_from = run.current + run.pages * page_size();
        Some(self.asked(run))
    }

    /// Marks a run as requested in a push, and returns it.
    pub fn asked(&mut self, run: Run) -> Run {
        self.mark(run.image..run.image + run.pages * page_size(), |_| Page::Pushed);
        run
    }

    /// The next run of at most `most` stored pages, skipping segments of more than `longest` pages. The same run is
    /// returned until it is marked present.
    pub fn next_stored(&mut self, most: u64, longest: u64) -> Option<Run> {
        let run = self.walk(self.store_from, Page::Stored, most, longest)?;
        self.store_from = run.current;
        Some(run)
    }

    /// The runs of an image range that are still missing, with their current addresses.
    pub fn locate(&self, image: u64, pages: u64) -> Vec<Run> {
        let range = image..image + pages * page_size();
        let mut runs: Vec<Run> = Vec::new();
        for (current, segment, part) in self.overlapping(range) {
            for position in index(part.start - segment.image)..index(part.end - segment.image) {
                if segment.pages[position] == Page::Present {
                    continue;
                }
                let offset = position as u64 * page_size();
                match runs.last_mut() {
                    Some(run)
                        if run.current + run.pages * page_size() == current + offset
                            && run.image + run.pages * page_size() == segment.image + offset =>
                    {
                        run.pages += 1;
                    }
                    _ => runs.push(Run { current: current + offset, image: segment.image + offset, pages: 1 }),
                }
            }
        }
        runs
    }

    /// Marks pages as filled, by image address.
    pub fn present(&mut self, image: u64, pages: u64) {
        self.mark(image..image + pages * page_size(), |_| Page::Present);
    }

    /// Marks requested pages as stored, after the source has confirmed their pre-copied versions.
    pub fn stored(&mut self, image: u64, pages: u64) {
        self.mark(image..image + pages * page_size(), |_| Page::Stored);
    }

    /// Marks pages that could not be read from the store as missing, so that they are requested from the source.
    pub fn not_stored(&mut self, image: u64, pages: u64) {
        self.mark(image..image + pages * page_size(), |page| if page == Page::Stored { Page::Missing } else { page });
        self.push_from = 0;
    }

    /// Marks all requested pages as missing again, since a new connection has no pending requests.
    pub fn reconnected(&mut self) {
        let asked = |page| if matches!(page, Page::Pushed | Page::Faulted) { Page::Missing } else { page };
        self.mark(0..u64::MAX, asked);
        self.push_from = 0;
    }

    /// The state of a newly forked child. Pending requests serve both parent and child.
    pub fn fork(&self) -> Self {
        self.clone()
    }

    /// Stops tracking a range that the process freed (`madvise`), so that it is never filled. Shared mappings are unaffected.
    pub fn remove(&mut self, range: Range<u64>) {
        self.take(range);
    }

    /// Stops tracking a range that the process unmapped, including its shared mappings.
    pub fn unmap(&mut self, range: Range<u64>) {
        self.windows.unmap(&range);
        self.take(range);
    }

    /// Whether the page with this image address is tracked: it was lazy, and has not been freed or unmapped.
    pub fn has(&self, image: u64) -> bool {
        self.overlapping(image..image + page_size()).next().is_some()
    }

    /// Applies an `mremap`: moves the tracked pages to their new addresses.
    pub fn remap(&mut self, from: u64, to: u64, bytes: u64) {
        let (Some(from_end), Some(to_end)) = (from.checked_add(bytes), to.checked_add(bytes)) else { return };
        self.windows.remap(from..from_end, to);
        let moved = self.take(from..from_end);
        // The move replaces any mapping at the destination, whether or not its unmap event has arrived.
        self.take(to..to_end);
        for (current, segment) in moved {
            self.insert(current - from + to, segment);
        }
        (self.push_from, self.store_from) = (0, 0);
    }

    fn insert(&mut self, current: u64, segment: Segment) {
        segment.pages.iter().for_each(|page| self.count[*page as usize] += 1);
        self.current.insert(segment.image, current);
        self.segments.insert(current, segment);
    }

    /// Removes and returns the segments in `range`, splitting those that cross its ends.
    fn take(&mut self, range: Range<u64>) -> Vec<(u64, Segment)> {
        let first = self.segments.range(..=range.start).next_back().map_or(range.start, |(current, _)| *current);
        let touched: Vec<u64> = self
            .segments
            .range(first..range.end.max(first))
            .filter(|(current, segment)| **current + segment.bytes() > range.start)
            .map(|(current, _)| *current)
            .collect();
        let mut taken = Vec::new();
        for current in touched {
            let Some(mut segment) = self.segments.remove(&current) else { continue };
            self.current.remove(&segment.image);
            segment.pages.iter().for_each(|page| self.count[*page as usize] -= 1);
            if let Some(after) = range.end.checked_sub(current).filter(|after| *after < segment.bytes()) {
                let pages = segment.pages.split_off(index(after));
                self.insert(range.end, Segment { image: segment.image + after, pages });
            }
            if let Some(before) = range.start.checked_sub(current).filter(|before| *before > 0) {
                let pages = segment.pages.split_off(index(before));
                let image = segment.image + before;
                self.insert(current, segment);
                taken.push((range.start, Segment { image, pages }));
            } else {
                taken.push((current, segment));
            }
        }
        taken
    }

    fn page_mut(&mut self, address: u64) -> Option<(u64, &mut Page)> {
        let (current, segment) = self.segments.range_mut(..=address).next_back()?;
        let offset = address - current;
        let image = segment.image + offset;
        segment.pages.get_mut(index(offset)).map(|page| (image, page))
    }

    /// The segments that hold pages of an image range, and the part of it that each holds.
    fn overlapping(&self, image: Range<u64>) -> impl Iterator<Item = (u64, &Segment, Range<u64>)> {
        let first = self.current.range(..=image.start).next_back().map_or(image.start, |(first, _)| *first);
        self.current.range(first..image.end.max(first)).filter_map(move |(_, current)| {
            let segment = self.segments.get(current)?;
            let part = image.start.max(segment.image)..image.end.min(segment.image + segment.bytes());
            (!part.is_empty()).then_some((*current, segment, part))
        })
    }

    fn mark(&mut self, image: Range<u64>, next: impl Fn(Page) -> Page) {
        let parts: Vec<_> = self.overlapping(image).map(|(current, _, part)| (current, part)).collect();
        for (current, part) in parts {
            let Some(segment) = self.segments.get_mut(&current) else { continue };
            for page in &mut segment.pages[index(part.start - segment.image)..index(part.end - segment.image)] {
                // A present page stays present: otherwise it could be filled again with its stale content from the freeze.
                if *page != Page::Present {
                    self.count[*page as usize] -= 1;
                    *page = next(*page);
                    self.count[*page as usize] += 1;
                }
            }
        }
    }

    /// The first run of pages in state `wanted` from `start` on, wrapping around once.
    fn walk(&self, start: u64, wanted: Page, most: u64, longest: u64) -> Option<Run> {
        if self.count[wanted as usize] == 0 {
            return None;
        }
        let find = |window| self.find(window, wanted, most, longest);
        find(start..u64::MAX).or_else(|| find(0..start))
    }

    fn find(&self, window: Range<u64>, wanted: Page, most: u64, longest: u64) -> Option<Run> {
        let first = self.segments.range(..=window.start).next_back().map_or(window.start, |(current, _)| *current);
        let segments = self.segments.range(first..window.end.max(first));
        segments.filter(|(_, segment)| segment.pages.len() as u64 <= longest).find_map(|(current, segment)| {
            let from = index(window.start.saturating_sub(*current)).min(segment.pages.len());
            let to = index(window.end.saturating_sub(*current)).min(segment.pages.len());
            let start = from + segment.pages.get(from..to)?.iter().position(|page| *page == wanted)?;
            let limit = to.min(start.saturating_add(index(most.saturating_mul(page_size()))));
            let pages = segment.pages[start..limit].iter().take_while(|page| **page == wanted).count() as u64;
            let offset = start as u64 * page_size();
            Some(Run { current: current + offset, image: segment.image + offset, pages })
        })
    }
}

/// Converts a byte offset in a segment to a page index. The limits of [`super::image`] keep segments far below `usize::MAX`.
fn index(offset: u64) -> usize {
    usize::try_from(offset / page_size()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn space(runs: &[(u64, u64)]) -> Space {
        let runs: Vec<_> = runs.iter().map(|&(page, pages)| LazyRun { address: page * page_size(), pages }).collect();
        Space::new(&runs, &[])
    }

    fn run(current: u64, image: u64, pages: u64) -> Run {
        Run { current: current * page_size(), image: image * page_size(), pages }
    }

    #[test]
    fn pushes_follow_the_latest_fault_then_the_addresses() {
        let mut space = space(&[(0x100, 0x200)]);
        assert_eq!(space.fault(0x200 * page_size()), Fault::Ask(0x200 * page_size()));
        assert_eq!(space.next_push(32), Some(run(0x201, 0x201, 32)));
        assert_eq!(space.next_push(64), Some(run(0x221, 0x221, 32)));
        assert_eq!(space.next_push(64), Some(run(0x1f0, 0x1f0, 16)));
        assert_eq!(space.next_push(64), Some(run(0x100, 0x100, 64)));
        assert_eq!(space.fault(0x100 * page_size()), Fault::Hurry(0x100 * page_size()));
        assert_eq!(space.fault(0x100 * page_size()), Fault::Wait);
    }

    #[test]
    fn a_moved_page_is_found_by_its_image_address() {
        let mut space = space(&[(0x100, 8)]);
        space.remap(0x102 * page_size(), 0x500 * page_size(), 4 * page_size());
        assert_eq!(
            space.locate(0x100 * page_size(), 8),
            [run(0x100, 0x100, 2), run(0x500, 0x102, 4), run(0x106, 0x106, 2)]
        );
        assert_eq!(space.fault(0x102 * page_size()), Fault::Zero);
        assert_eq!(space.fault(0x503 * page_size()), Fault::Ask(0x105 * page_size()));
        space.present(0x105 * page_size(), 1);
        assert_eq!((space.fault(0x503 * page_size()), space.missing()), (Fault::Wake, 7));
    }

    #[test]
    fn what_was_asked_for_is_missing_again_when_the_connection_is_lost() {
        let mut space = space(&[(0x100, 4)]);
        space.fault(0x101 * page_size());
        while space.next_push(8).is_some() {}
        space.reconnected();
        assert_eq!(space.fault(0x101 * page_size()), Fault::Ask(0x101 * page_size()));
        assert_eq!(space.next_push(8), Some(run(0x102, 0x102, 2)));
        assert_eq!(space.next_push(8), Some(run(0x100, 0x100, 1)));
    }

    #[test]
    fn pages_of_the_store_are_not_asked_for() {
        let runs = [LazyRun { address: 0x100 * page_size(), pages: 8 }];
        let mut space = Space::new(&runs, std::slice::from_ref(&(0x100 * page_size()..0x106 * page_size())));
        assert_eq!(space.next_push(64), Some(run(0x106, 0x106, 2)));
        assert_eq!(space.next_stored(4, 7), None);
        assert_eq!(space.next_stored(4, 8), Some(run(0x100, 0x100, 4)));
        space.not_stored(0x100 * page_size(), 1);
        assert_eq!(space.next_stored(4, 8), Some(run(0x101, 0x101, 4)));
        assert_eq!(space.next_push(64), Some(run(0x100, 0x100, 1)));
    }

    #[derive(Debug, Clone)]
    enum Step {
        Fault(u64),
        Push(u64),
        Present(u64, u64),
        Remove(u64, u64),
        Remap(u64, u64, u64),
        Reconnect,
        Fork,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let page = || 0_u64..64;
        let step = prop_oneof![
            page().prop_map(Step::Fault),
            (1_u64..20).prop_map(Step::Push),
            (page(), 1_u64..9).prop_map(|(a, n)| Step::Present(a, n)),
            (page(), 1_u64..9).prop_map(|(a, n)| Step::Remove(a, n)),
            (page(), 64_u64..128, 1_u64..9).prop_map(|(a, b, n)| Step::Remap(a, b, n)),
            Just(Step::Reconnect),
            Just(Step::Fork),
        ];
        prop::collection::vec(step, 0..60)
    }

    proptest! {
        /// Compares `Space` with a model that maps each page's current address to its image address and presence.
        #[test]
        fn every_page_is_where_a_page_by_page_model_has_it(steps in steps()) {
            let mut space = space(&[(2, 20), (22, 10), (40, 24)]);
            let mut model: BTreeMap<u64, (u64, bool)> =
                (2..32).chain(40..64).map(|page| (page, (page, false))).collect();
            for step in steps {
                match step {
                    Step::Fault(page) => {
                        let fault = space.fault(page * page_size());
                        let expected = match model.get(&page) {
                            None => fault == Fault::Zero,
                            Some((_, true)) => fault == Fault::Wake,
                            Some((image, false)) => {
                                fault == Fault::Wait
                                    || fault == Fault::Ask(image * page_size())
                                    || fault == Fault::Hurry(image * page_size())
                            }
                        };
                        prop_assert!(expected);
                    }
                    Step::Push(most) => if let Some(run) = space.next_push(most) {
                        prop_assert!(run.pages <= most);
                        for page in 0..run.pages {
                            let expected = (run.image / page_size() + page, false);
                            prop_assert_eq!(model.get(&(run.current / page_size() + page)), Some(&expected));
                        }
                    },
                    Step::Present(image, pages) => {
                        space.present(image * page_size(), pages);
                        for (at, present) in model.values_mut() {
                            *present |= (image..image + pages).contains(at);
                        }
                    }
                    Step::Remove(page, pages) => {
                        space.remove(page * page_size()..(page + pages) * page_size());
                        model.retain(|at, _| !(page..page + pages).contains(at));
                    }
                    Step::Remap(from, to, pages) => {
                        space.remap(from * page_size(), to * page_size(), pages * page_size());
                        let moved: Vec<_> = (0..pages).map(|page| model.remove(&(from + page))).collect();
                        model.retain(|at, _| !(to..to + pages).contains(at));
                        for (page, content) in moved.into_iter().enumerate() {
                            content.and_then(|content| model.insert(to + page as u64, content));
                        }
                    }
                    Step::Reconnect => space.reconnected(),
                    Step::Fork => space = space.fork(),
                }
                let missing = model.values().filter(|(_, present)| !present).count() as u64;
                prop_assert_eq!(space.missing(), missing);
                let mut count = [0; STATES];
                let pages = space.segments.values().flat_map(|segment| &segment.pages);
                pages.for_each(|page| count[*page as usize] += 1);
                prop_assert_eq!(space.count, count);
            }
            while space.next_push(7).is_some() {}
            for run in space.locate(0, 256) {
                for page in 0..run.pages {
                    let expected = (run.image / page_size() + page, false);
                    prop_assert_eq!(model.remove(&(run.current / page_size() + page)), Some(expected));
                }
            }
            prop_assert!(model.values().all(|(_, present)| *present));
        }
    }
}
