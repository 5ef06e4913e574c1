//! Tracks where one task maps shared memory, across unmaps and remaps. Pure.

use std::ops::Range;

use super::super::page_size;
use super::{SharedMemory, Window};

/// One task's mappings of shared memory objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in super::super) struct Windows(Vec<View>);

/// One contiguous mapping of a shared memory object.
#[derive(Debug, Clone, PartialEq, Eq)]
struct View {
    current: Range<u64>,
    /// The object's index. `home` is the address in its home task that corresponds to `current.start`.
    memory: usize,
    home: u64,
}

impl View {
    /// The part of this view that lies in `range`.
    fn part(&self, range: &Range<u64>) -> Option<Self> {
        let current = range.start.max(self.current.start)..range.end.min(self.current.end);
        let home = self.home + (current.start.max(self.current.start) - self.current.start);
        (!current.is_empty()).then_some(Self { current, home, ..*self })
    }
}

impl Windows {
    /// The mappings at the freeze of the task that has this pid in the images.
    pub fn of<'a>(pid: i32, shared: impl Iterator<Item = &'a SharedMemory>) -> Self {
        let views = shared.enumerate().flat_map(|(memory, shared)| {
            let here = shared.windows.iter().filter(move |window| window.pid == pid);
            here.map(move |&Window { address, pages, home, .. }| View {
                current: address..address + pages * page_size(),
                memory,
                home,
            })
        });
        Self(views.collect())
    }

    /// The index of the object that is mapped at `address`, and the corresponding address in its home task.
    pub fn find(&self, address: u64) -> Option<(usize, u64)> {
        let view = self.0.iter().find(|view| view.current.contains(&address))?;
        Some((view.memory, view.home + (address - view.current.start)))
    }

    /// Translates an address in an object's home task to this task. The range extends to the end of the mapping.
    pub fn locate(&self, memory: usize, home: u64) -> Option<Range<u64>> {
        let has = |view: &&View| view.memory == memory && home >= view.home && home - view.home < view.bytes();
        self.0.iter().find(has).map(|view| view.current.start + (home - view.home)..view.current.end)
    }

    /// Whether the task maps any part of this shared memory object.
    pub fn shows(&self, memory: usize) -> bool {
        self.0.iter().any(|view| view.memory == memory)
    }

    /// The current address ranges of the task's shared mappings.
    pub fn ranges(&self) -> Vec<Range<u64>> {
        self.0.iter().map(|view| view.current.clone()).collect()
    }

    /// Applies the task's `munmap` of a range.
    pub fn unmap(&mut self, range: &Range<u64>) {
        let cut = |view: View| {
            let rest = [0..range.start, range.end..u64::MAX];
            rest.map(|rest| view.part(&rest)).into_iter().flatten()
        };
        self.0 = std::mem::take(&mut self.0).into_iter().flat_map(cut).collect();
    }

    /// Applies the task's `mremap` of a range.
    pub fn remap(&mut self, from: Range<u64>, to: u64) {
        let bytes = from.end - from.start;
        let moved: Vec<View> = self.0.iter().filter_map(|view| view.part(&from)).collect();
        self.unmap(&from);
        self.unmap(&(to..to.saturating_add(bytes)));
        self.0.extend(moved.into_iter().map(|view| {
            let start = to + (view.current.start - from.start);
            View { current: start..start + view.bytes(), ..view }
        }));
    }
}

impl View {
    fn bytes(&self) -> u64 {
        self.current.end - self.current.start
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn pages(list: &[Range<u64>]) -> BTreeMap<u64, (usize, u64)> {
        let memory = |(memory, range): (usize, &Range<u64>)| {
            range.clone().map(move |page| (page, (memory, 1000 * (memory as u64 + 1) + page)))
        };
        list.iter().enumerate().flat_map(memory).collect()
    }

    proptest! {
        /// Compares `Windows` with a model that has one map entry for each page.
        #[test]
        fn a_window_is_where_a_page_by_page_model_has_it(
            steps in prop::collection::vec((any::<bool>(), 0..64_u64, 0..128_u64, 1..12_u64), 0..20),
        ) {
            let at = |page: u64| page * page_size();
            let first = [2..20, 20..31, 40..60];
            let window = |(memory, range): (usize, &Range<u64>)| SharedMemory {
                home: 1,
                runs: vec![],
                windows: vec![Window {
                    pid: 7,
                    address: at(range.start),
                    pages: range.end - range.start,
                    home: at(1000 * (memory as u64 + 1) + range.start),
                }],
            };
            let shared: Vec<SharedMemory> = first.iter().enumerate().map(window).collect();
            let (mut windows, mut model) = (Windows::of(7, shared.iter()), pages(&first));
            prop_assert_eq!(Windows::of(8, shared.iter()), Windows::default());
            for (moves, from, to, pages) in steps {
                let range = at(from)..at(from + pages);
                let taken: Vec<_> = (0..pages).map(|page| model.remove(&(from + page))).collect();
                if moves && (from + pages <= to || to + pages <= from) {
                    windows.remap(range, at(to));
                    model.retain(|page, _| !(to..to + pages).contains(page));
                    let moved = taken.into_iter().zip(to..).filter_map(|(taken, page)| Some((page, taken?)));
                    model.extend(moved);
                } else {
                    windows.unmap(&range);
                }
                for page in 0..200 {
                    let expected = model.get(&page).map(|(memory, home)| (*memory, at(*home)));
                    prop_assert_eq!(windows.find(at(page)), expected);
                }
                for (page, (memory, home)) in &model {
                    let here = windows.locate(*memory, at(*home)).unwrap();
                    prop_assert!(here.start == at(*page) && here.end > here.start);
                    prop_assert!(windows.shows(*memory));
                }
                prop_assert_eq!(windows.ranges().iter().map(|range| (range.end - range.start) / page_size()).sum::<u64>(), model.len() as u64);
            }
        }
    }
}
