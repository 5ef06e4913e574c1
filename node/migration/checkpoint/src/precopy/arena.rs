//! Stores pre-copied pages at the target, deduplicated, in slots of large allocations.
//!
//! A zero page takes no slot, and equal pages share one. A slot in use is never overwritten, which keeps sharing
//! simple. An allocation without used slots is freed, so the arena shrinks as the restored task's memory grows.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::ops::Range;

use rustix::mm::{Advice, madvise};

use super::dedup::{PageId, WARM_MAX, WARM_PID, warm_page};
use super::outcome::Valid;
use crate::dirty::ranges::{intersect, push, subtract, union};
use crate::pages::shared::SharedMemory;
use crate::pages::{Store, page_bytes, page_size, zero_page};

/// Slots in one allocation (a piece): 32 MiB, which the kernel commits page by page. glibc may not return a smaller
/// allocation to the kernel when it is freed (`M_MMAP_THRESHOLD` in mallopt(3)).
const PIECE: usize = 8192;
/// Pages in one block of the table that maps addresses to slots.
const BLOCK: usize = 64;
/// The memory cost of one table block, including its share of the B-tree.
const BLOCK_BYTES: u64 = 512;

/// A page's table entry: `ABSENT`, `ZERO`, or the number of the slot that has its content.
type Slot = u32;
const ABSENT: Slot = 0;
const ZERO: Slot = 1;
/// The lowest number of a slot with content.
const FIRST: Slot = 2;

/// The pre-copied pages of a container's tasks. After [`super::Receiver::finish`] it is a [`Store`] of those that were
/// still valid at the freeze.
#[derive(Debug, Default)]
pub struct Arena {
    most: u64,
    tasks: BTreeMap<i32, BTreeMap<u64, Box<[Slot; BLOCK]>>>,
    blocks: u64,
    pieces: Vec<Piece>,
    /// The reference count of each slot.
    users: Vec<u32>,
    free: Vec<Slot>,
    /// Shared pages, which may be stale until the source confirms them.
    unsure: Valid,
    /// Allocations that held only stale pages. Freeing one takes milliseconds, so that waits until the container has resumed.
    idle: Vec<Vec<u8>>,
}

/// One allocation of `PIECE` slots.
#[derive(Debug, Default)]
struct Piece {
    /// The slots' bytes; unallocated while no slot is used.
    content: Vec<u8>,
    used: usize,
}

impl Arena {
    /// Creates an arena that holds at most `most` bytes.
    pub(super) fn new(most: u64) -> Self {
        Self { most, ..Self::default() }
    }

    /// The bytes of the arena's used slots and of its table.
    #[must_use]
    pub fn held(&self) -> u64 {
        (self.users.len() - self.free.len()) as u64 * page_size() + self.blocks * BLOCK_BYTES
    }

    /// The arena's resident bytes: a freed slot stays resident until its whole piece is free.
    pub(super) fn resident(&self) -> u64 {
        let pieces = self.pieces.iter().enumerate().filter(|(_, piece)| piece.used > 0);
        let slots: usize = pieces.map(|(number, _)| (self.users.len() - number * PIECE).min(PIECE)).sum();
        slots as u64 * page_size() + self.blocks * BLOCK_BYTES
    }

    /// Turns each distinct page into a warm page, in place, and returns their hashes in order. Leaves `room` bytes for more.
    pub(super) fn index_as_warm(&mut self, room: u64) -> Vec<blake3::Hash> {
        let tasks = std::mem::take(&mut self.tasks);
        (self.most, self.blocks) = (u64::MAX, 0);
        let (mut hashes, mut seen) = (Vec::new(), HashSet::new());
        for slot in tasks.values().flat_map(BTreeMap::values).flat_map(|block| block.iter().copied()) {
            if hashes.len() < WARM_MAX
                && let Some(hash) = self.content(slot).map(blake3::hash)
                && seen.insert(hash)
            {
                self.set(warm_page(hashes.len()), slot);
                hashes.push(hash);
            }
            drop(self.leave(slot));
        }
        self.most = self.held().saturating_add(room);
        hashes
    }

    /// Frees the warm pages that no task's page refers to, and limits the arena to `most` bytes.
    pub(super) fn release_warm(&mut self, most: u64) {
        let blocks = self.tasks.remove(&WARM_PID).unwrap_or_default();
        self.blocks -= blocks.len() as u64;
        for slot in blocks.values().flat_map(|block| block.iter().copied()) {
            drop(self.leave(slot));
        }
        self.most = most;
    }

    /// Stores a page. If the arena is full, the page becomes absent.
    pub(super) fn put(&mut self, place: PageId, content: &[u8]) {
        self.set(place, ABSENT);
        if let Some(slot) = self.take_slot() {
            let (piece, at) = position(slot);
            self.pieces[piece].content[at..at + page_bytes()].copy_from_slice(content);
            self.set(place, slot);
            drop(self.release_unused(slot));
        }
    }

    pub(super) fn put_zeros(&mut self, place: PageId) {
        self.set(place, ZERO);
    }

    /// Makes `place` share the content of `other`. If `other` is absent, so is `place`.
    pub(super) fn repeat(&mut self, place: PageId, other: PageId) {
        self.set(place, self.slot(other));
    }

    pub(super) fn remove(&mut self, place: PageId) {
        self.set(place, ABSENT);
    }

    /// Drops all pages except the valid ones and those of shared memory, which await confirmation.
    pub(super) fn keep(&mut self, valid: &Valid, shared: &[SharedMemory]) {
        let all: Vec<i32> = self.tasks.keys().copied().collect();
        for pid in all {
            let valid = valid.get(&pid).map_or(&[][..], Vec::as_slice);
            let here = self.held_of(pid);
            let runs = shared.iter().filter(|shared| shared.home == pid).flat_map(|shared| &shared.runs);
            let runs: Vec<_> = runs.map(|run| run.address..run.address + run.pages * page_size()).collect();
            let kept = union(valid, &runs);
            for range in subtract(&here, &kept) {
                let idle = self.remove_all(pid, &range);
                self.idle.extend(idle);
            }
            let unsure = subtract(&intersect(&here, &kept), valid);
            self.unsure.insert(pid, unsure);
        }
    }

    /// Removes a range of a task's pages, and returns the allocations that became empty. Works block by block, because
    /// hundreds of thousands of pages may be removed during the downtime.
    fn remove_all(&mut self, pid: i32, range: &Range<u64>) -> Vec<Vec<u8>> {
        let Some(mut blocks) = self.tasks.remove(&pid) else { return Vec::new() };
        let mut idle = Vec::new();
        for (number, block) in blocks.range_mut(entry(range.start).0..range.end.div_ceil(BLOCK as u64 * page_size())) {
            let slots = block.iter_mut().enumerate();
            for (_, slot) in slots.filter(|(index, _)| range.contains(&address(*number, *index))) {
                idle.extend(self.leave(std::mem::replace(slot, ABSENT)));
            }
        }
        self.tasks.insert(pid, blocks);
        idle
    }

    /// The ranges of a task's stored pages, valid or not.
    fn held_of(&self, pid: i32) -> Vec<Range<u64>> {
        let mut ranges = Vec::new();
        for (number, block) in self.tasks.get(&pid).into_iter().flatten() {
            for (index, _) in block.iter().enumerate().filter(|(_, slot)| **slot != ABSENT) {
                let address = address(*number, index);
                push(&mut ranges, address..address + page_size());
            }
        }
        ranges
    }

    fn slot(&self, (pid, address): PageId) -> Slot {
        let (block, index) = entry(address);
        self.tasks.get(&pid).and_then(|blocks| blocks.get(&block)).map_or(ABSENT, |block| block[index])
    }

    fn set(&mut self, (pid, address): PageId, slot: Slot) {
        let (number, index) = entry(address);
        let room = self.held() + BLOCK_BYTES <= self.most;
        let blocks = self.tasks.get_mut(&pid);
        let block = match blocks.and_then(|blocks| blocks.get_mut(&number)) {
            Some(block) => block,
            None if slot == ABSENT || !room => return,
            None => {
                self.blocks += 1;
                let blocks = self.tasks.entry(pid).or_default();
                blocks.entry(number).or_insert_with(|| Box::new([ABSENT; BLOCK]))
            }
        };
        let before = std::mem::replace(&mut block[index], slot);
        if let Some(users) = used(slot).and_then(|slot| self.users.get_mut(slot)) {
            *users += 1;
        }
        drop(self.leave(before));
    }

    /// Drops one reference to a slot. Returns the slot's allocation if that became empty.
    fn leave(&mut self, slot: Slot) -> Option<Vec<u8>> {
        *used(slot).and_then(|slot| self.users.get_mut(slot))? -= 1;
        self.release_unused(slot)
    }

    /// Allocates a slot, unless the arena is full. The caller must reference or release it at once.
    fn take_slot(&mut self) -> Option<Slot> {
        if self.held() + page_size() > self.most {
            return None;
        }
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                let slot = Slot::try_from(self.users.len()).ok()?.checked_add(FIRST)?;
                self.users.push(0);
                slot
            }
        };
        let (number, _) = position(slot);
        if number == self.pieces.len() {
            self.pieces.push(Piece::default());
        }
        let piece = &mut self.pieces[number];
        if piece.used == 0 {
            piece.content = allocate_piece();
        }
        piece.used += 1;
        Some(slot)
    }

    fn release_unused(&mut self, slot: Slot) -> Option<Vec<u8>> {
        if used(slot).and_then(|slot| self.users.get(slot)) != Some(&0) {
            return None;
        }
        self.free.push(slot);
        let piece = &mut self.pieces[position(slot).0];
        piece.used -= 1;
        (piece.used == 0).then(|| std::mem::take(&mut piece.content))
    }

    pub(super) fn page(&self, place: PageId) -> Option<&[u8]> {
        match self.slot(place) {
            ZERO => Some(zero_page()),
            slot => self.content(slot),
        }
    }

    /// The bytes in a slot that holds a page.
    fn content(&self, slot: Slot) -> Option<&[u8]> {
        let (piece, at) = used(slot).map(|_| position(slot))?;
        self.pieces.get(piece)?.content.get(at..at + page_bytes())
    }
}

impl Store for Arena {
    fn ranges(&self, pid: i32) -> Vec<Range<u64>> {
        subtract(&self.held_of(pid), self.unsure.get(&pid).map_or(&[], Vec::as_slice))
    }

    fn had(&self, pid: i32, address: u64, pages: u64) -> bool {
        (0..pages).all(|index| self.slot((pid, address + index * page_size())) != ABSENT)
    }

    fn read(&self, pid: i32, address: u64, into: &mut [u8]) -> io::Result<()> {
        for (index, page) in into.chunks_exact_mut(page_bytes()).enumerate() {
            let place = (pid, address + index as u64 * page_size());
            page.copy_from_slice(self.page(place).ok_or(io::ErrorKind::NotFound)?);
        }
        Ok(())
    }

    fn zeros(&self, pid: i32, address: u64, pages: u64) -> bool {
        (0..pages).all(|index| self.slot((pid, address + index * page_size())) == ZERO)
    }

    fn placed(&mut self, pid: i32, address: u64, pages: u64) {
        drop(self.remove_all(pid, &(address..address + pages * page_size())));
    }

    fn tasks_run(&mut self) {
        let idle = std::mem::take(&mut self.idle);
        if idle.is_empty() {
            return;
        }
        // Free on another thread, since tasks may be waiting for the caller to fill pages. A failed spawn frees the memory here.
        let _ = std::thread::Builder::new().name("precopy-free".into()).spawn(move || drop(idle));
    }
}

/// Allocates a piece in huge pages where the kernel has them. A fault for each small page takes longer than receiving that page.
#[allow(unsafe_code)] // `madvise` has no safe wrapper for memory of the allocator
fn allocate_piece() -> Vec<u8> {
    let mut piece = vec![0_u8; PIECE * page_bytes()];
    let unaligned = piece.as_ptr().align_offset(page_bytes());
    let pages = &mut piece[unaligned..][..(PIECE - 1) * page_bytes()];
    // SAFETY: the range lies within `piece`, and this advice changes no content.
    let _ = unsafe { madvise(pages.as_mut_ptr().cast(), pages.len(), Advice::LinuxHugepage) };
    piece
}

/// The table block of a page's address, and the page's index in that block.
fn entry(address: u64) -> (u64, usize) {
    let page = address / page_size();
    (page / BLOCK as u64, usize::try_from(page % BLOCK as u64).unwrap_or_default())
}

/// The address of the page at `index` in table block `number`.
fn address(number: u64, index: usize) -> u64 {
    (number * BLOCK as u64 + index as u64) * page_size()
}

/// The index of a slot that holds a page.
fn used(slot: Slot) -> Option<usize> {
    slot.checked_sub(FIRST).map(|slot| slot as usize)
}

fn position(slot: Slot) -> (usize, usize) {
    let slot = used(slot).unwrap_or_default();
    (slot / PIECE, slot % PIECE * page_bytes())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Step {
        Put(PageId, u8),
        Zeros(PageId),
        Repeat(PageId, PageId),
        Remove(PageId),
    }

    fn place() -> impl Strategy<Value = PageId> {
        (1..3, 0..100_u64).prop_map(|(pid, page)| (pid, page * page_size()))
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (place(), any::<u8>()).prop_map(|(place, value)| Step::Put(place, value)),
            place().prop_map(Step::Zeros),
            (place(), place()).prop_map(|(place, other)| Step::Repeat(place, other)),
            place().prop_map(Step::Remove),
        ]
    }

    proptest! {
        #[test]
        fn pages_are_what_was_put_there_last(steps in prop::collection::vec(step(), 0..300)) {
            let (mut arena, mut model) = (Arena::new(u64::MAX), BTreeMap::new());
            for step in steps {
                match step {
                    Step::Put(place, value) => {
                        arena.put(place, &vec![value; page_bytes()]);
                        model.insert(place, value);
                    }
                    Step::Zeros(place) => {
                        arena.put_zeros(place);
                        model.insert(place, 0);
                    }
                    Step::Repeat(place, other) => {
                        arena.repeat(place, other);
                        match model.get(&other).copied() {
                            Some(value) => model.insert(place, value),
                            None => model.remove(&place),
                        };
                    }
                    Step::Remove(place) => {
                        arena.remove(place);
                        model.remove(&place);
                    }
                }
            }
            for pid in 1..3 {
                let pages: Vec<_> = arena.ranges(pid).into_iter().flat_map(|range| range.step_by(page_bytes())).collect();
                prop_assert!(pages.iter().copied().eq(model.keys().filter(|place| place.0 == pid).map(|place| place.1)));
            }
            for ((pid, address), value) in &model {
                let mut page = vec![1; page_bytes()];
                arena.read(*pid, *address, &mut page).unwrap();
                prop_assert_eq!(page, vec![*value; page_bytes()]);
            }
            let blocks = arena.tasks.values().flat_map(BTreeMap::values);
            let slots: BTreeSet<_> = blocks.flat_map(|block| block.iter()).filter_map(|slot| used(*slot)).collect();
            prop_assert_eq!(slots.len(), arena.users.len() - arena.free.len());
            prop_assert_eq!(slots.len(), arena.pieces.iter().map(|piece| piece.used).sum::<usize>());
        }
    }

    #[test]
    fn no_more_is_held_than_allowed() {
        let most = 10 * page_size() + 2 * BLOCK_BYTES;
        let mut arena = Arena::new(most);
        for page in 0..1000 {
            arena.put((1, page * page_size()), &vec![3; page_bytes()]);
            arena.put_zeros((2, page * 100 * page_size()));
            assert!(arena.held() <= most);
        }
        assert!(arena.ranges(1).len() == 1 && arena.ranges(2).len() < 10);
        arena.put((1, 0), &vec![4; page_bytes()]);
        assert!(!arena.ranges(1).is_empty(), "a page that is replaced gives its room");
    }

    #[test]
    fn the_room_of_pages_that_were_placed_goes_back_to_the_system() {
        let mut arena = Arena::new(u64::MAX);
        let pages = 2 * PIECE as u64;
        (0..pages).for_each(|page| arena.put((1, page * page_size()), &vec![3; page_bytes()]));
        arena.repeat((2, 0), (1, 0));
        let room = |arena: &Arena| arena.pieces.iter().map(|piece| piece.content.len() / page_bytes()).sum::<usize>();
        assert_eq!(room(&arena), 2 * PIECE);
        arena.placed(1, 0, pages);
        assert_eq!((room(&arena), arena.ranges(1)), (PIECE, vec![]), "another task has a page of the first piece");
        arena.placed(2, 0, 1);
        assert_eq!(room(&arena), 0);
        arena.put((1, 0), &vec![4; page_bytes()]);
        assert_eq!(arena.page((1, 0)), Some(&vec![4; page_bytes()][..]));
    }

    #[test]
    fn the_room_of_what_is_not_valid_goes_back_when_the_tasks_run() {
        let mut arena = Arena::new(u64::MAX);
        let pages = 2 * PIECE as u64;
        (0..pages).for_each(|page| arena.put((1, page * page_size()), &vec![3; page_bytes()]));
        arena.keep(&Valid::from([(1, vec![page_size()..2 * page_size()])]), &[]);
        assert_eq!(
            (arena.ranges(1), arena.held()),
            (vec![page_size()..2 * page_size()], page_size() + arena.blocks * BLOCK_BYTES)
        );
        assert_eq!(arena.idle.len(), 1);
        arena.tasks_run();
        assert!(arena.idle.is_empty());
    }

    #[test]
    fn what_is_not_valid_is_not_kept() {
        let mut arena = Arena::new(u64::MAX);
        (0..100).for_each(|page| arena.put((1, page * page_size()), &vec![3; page_bytes()]));
        arena.put((2, 0), &vec![3; page_bytes()]);
        arena.keep(
            &Valid::from([(1, vec![5 * page_size()..7 * page_size(), 99 * page_size()..200 * page_size()])]),
            &[],
        );
        assert_eq!(arena.ranges(1), [5 * page_size()..7 * page_size(), 99 * page_size()..100 * page_size()]);
        assert_eq!((arena.ranges(2), arena.users.len() - arena.free.len()), (vec![], 3));
    }
}
