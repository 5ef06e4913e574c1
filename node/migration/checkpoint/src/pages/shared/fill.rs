//! Fills shared anonymous memory: a page filled through one task appears in all, and its waiters in every task are
//! woken.
//!
//! A pre-copied shared page may be stale unless the source has compared it during the dump. The source is asked to confirm those
//! first, while CRIU still restores. Confirmations cost almost no bandwidth.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::super::fill::{AGAIN, FillOutcome, FillTarget, NO_MEMORY, ServedSpace, UNWATCHED};
use super::super::space::{Fault, Run, Space};
use super::super::store::Store;
use super::super::uffd::Filled;
use super::super::wire::Request;
use super::super::{bytes, page_size};
use super::SharedMemory;
use crate::dirty::ranges;
use crate::pages::error::ServiceError;
use crate::pages::push_window::PUSH;
use crate::pages::state::Origin;
use crate::pages::worker::Worker;

/// A shared memory object with missing pages.
pub(in super::super) struct SharedSpace {
    /// The object's pages and mappings at the freeze.
    pub mapped: SharedMemory,
    /// The state of each page, by its address in the home task at the freeze. Remaps do not change these addresses.
    pub space: Space,
    /// The blocked threads, by the page's address in the home task.
    waiting: BTreeMap<u64, Vec<Waiter>>,
    /// Pre-copied runs that the source has not been asked to confirm yet.
    unsure: Vec<Run>,
}

/// A thread that waits for a page.
struct Waiter {
    /// The id of the thread's address space, in which the page is at `address`.
    id: u64,
    address: u64,
    since: Instant,
}

impl SharedSpace {
    pub fn new(mapped: SharedMemory, store: &dyn Store) -> Self {
        let valid = store.ranges(mapped.home);
        let space = Space::new(&mapped.runs, &valid);
        let all = Vec::from_iter(mapped.runs.iter().map(|run| run.address..run.address + run.pages * page_size()));
        let pieces = |run: Range<u64>| {
            let (start, pages) = (run.start, (run.end - run.start) / page_size());
            (0..pages.div_ceil(PUSH))
                .map(move |piece| (start + piece * PUSH * page_size(), PUSH.min(pages - piece * PUSH)))
        };
        let came = ranges::subtract(&all, &valid)
            .into_iter()
            .flat_map(pieces)
            .filter(|(image, pages)| store.had(mapped.home, *image, *pages));
        let unsure = came.map(|(image, pages)| Run { current: image, image, pages }).collect();
        Self { mapped, space, waiting: BTreeMap::new(), unsure }
    }

    /// The next run to request. Until the memory is registered with userfaultfd (`watched`), only pre-copied runs are
    /// requested, because other pages could not be filled on arrival.
    pub fn next_push(&mut self, watched: bool) -> Option<Run> {
        match self.unsure.pop() {
            Some(run) => Some(self.space.asked(run)),
            None if watched => self.space.next_push(PUSH),
            None => None,
        }
    }

    /// Whether threads wait for a page.
    pub fn is_awaited(&self, image: u64) -> bool {
        self.waiting.contains_key(&image)
    }

    /// Forgets all waiters after they were woken; they will fault again.
    pub fn woken(&mut self) {
        self.waiting.clear();
    }
}

impl Worker {
    /// Registers all shared mappings with userfaultfd, so that touching a missing page blocks. CRIU must have mapped them.
    pub(in super::super) fn watch_shared(&mut self) -> Result<(), ServiceError> {
        for served in self.state.spaces.values() {
            for range in served.space.windows.ranges() {
                let watched = served.memory.watch(range);
                watched.map_err(|source| ServiceError::System {
                    what: "register shared memory with userfaultfd",
                    source,
                })?;
            }
        }
        Ok(())
    }

    /// Handles a fault on a shared page, whose address in the home task is `image`.
    pub(in super::super) fn fault_shared(
        &mut self,
        (id, address): (u64, u64),
        (index, image): (usize, u64),
    ) -> Result<(), ServiceError> {
        let shared = &mut self.state.shared[index];
        let (pid, fault) = (shared.mapped.home, shared.space.fault(image));
        if !matches!(fault, Fault::Zero | Fault::Wake) {
            // Record the waiter before the fill: the kernel wakes only the threads of the task through which a page is filled.
            shared.waiting.entry(image).or_default().push(Waiter { id, address, since: Instant::now() });
        }
        match fault {
            // The page was a hole at the freeze, or was freed since (`MADV_REMOVE`). Zero-filling leaves a present page intact.
            Fault::Zero | Fault::Wake => self.fill_zero(id, address)?,
            Fault::Store(image) => self.fill_stored_shared(index, image, 1)?,
            Fault::Ask(address) => self.ask(Request::Fault { pid, address, had: self.store.had(pid, address, 1) }),
            Fault::Hurry(address) => self.ask(Request::Hurry { pid, address }),
            Fault::Wait => {}
        }
        Ok(())
    }

    /// The index of the shared memory object that contains the page at `image` in its home task `pid`.
    pub(in super::super) fn shared_at(&self, pid: i32, image: u64) -> Option<usize> {
        self.state.shared.iter().position(|shared| shared.mapped.home == pid && shared.space.has(image))
    }

    /// Handles the source's confirmation that shared pages still equal their pre-copied versions.
    pub(in super::super) fn is_the_same(&mut self, pid: i32, image: u64, pages: u64) -> Result<(), ServiceError> {
        let Some(index) = self.shared_at(pid, image) else { return Ok(()) };
        self.state.shared[index].space.stored(image, pages);
        let shared = &self.state.shared[index];
        let is_due =
            self.may_place_shared() || shared.waiting.range(image..image + pages * page_size()).next().is_some();
        if is_due { self.fill_stored_shared(index, image, pages) } else { Ok(()) }
    }

    /// Whether stored shared pages are filled without a fault. That would lengthen the downtime, so it waits until the tasks run.
    pub(in super::super) fn may_place_shared(&self) -> bool {
        self.state.progress.restored || self.shared_is_watched() && self.shared.awaits_all.load(Ordering::Acquire)
    }

    /// Fills shared pages from the store, after the source has confirmed them.
    pub(in super::super) fn fill_stored_shared(
        &mut self,
        index: usize,
        image: u64,
        pages: u64,
    ) -> Result<(), ServiceError> {
        let pid = self.state.shared[index].mapped.home;
        let mut content = std::mem::take(&mut self.stored);
        content.resize(bytes(pages), 0);
        let filled = match self.store.read(pid, image, &mut content) {
            Ok(()) => {
                let filled = self.fill(FillTarget::Shared(index), pid, image, pages, Some(&content), Origin::Store);
                self.store.placed(pid, image, pages);
                filled
            }
            // The store has dropped the pages of this run that are filled already: request the others again.
            Err(_) => {
                self.state.shared[index].space.not_stored(image, pages);
                Ok(())
            }
        };
        self.stored = content;
        filled
    }

    /// Fills those of the pages that are still missing, through any task that has them mapped.
    pub(in super::super) fn put_shared(
        &mut self,
        index: usize,
        image: u64,
        pages: u64,
        content: Option<&[u8]>,
        origin: Origin,
    ) -> Result<FillOutcome, ServiceError> {
        if !self.shared_is_watched() {
            // Registering the memory triggers a retry at once, without this delay.
            return Ok(FillOutcome::After(UNWATCHED));
        }
        let (mut at, end) = (image, image + pages * page_size());
        let (mut width, mut events) = (pages, 0);
        while let Some(run) = self.state.shared[index].space.locate(at, (end - at) / page_size()).first().copied() {
            at = run.image;
            let window =
                |(id, served): (&u64, &ServedSpace)| served.space.windows.locate(index, at).map(|here| (*id, here));
            let Some((id, here)) = self.state.spaces.iter().find_map(window) else {
                // No task maps this page any more.
                self.state.shared[index].space.remove(at..at + page_size());
                continue;
            };
            let Some(served) = self.state.spaces.get_mut(&id) else { continue };
            width = width.min(run.pages).min((here.end - here.start) / page_size());
            let content = content.map(|content| &content[bytes((at - image) / page_size())..][..bytes(width)]);
            let filled = served.memory.fill(here.start, width, content);
            match filled.map_err(|source| ServiceError::Fill { pid: served.pid, address: here.start, source })? {
                Filled::Bytes(filled @ 1..) => {
                    self.state.progress.count(origin, filled / page_size());
                    self.shared_arrived(index, at, filled / page_size());
                    width = pages;
                }
                Filled::There => {
                    self.state.progress.there += 1;
                    self.shared_arrived(index, at, 1);
                }
                Filled::Bytes(_) | Filled::Again if events == 3 => return Ok(FillOutcome::After(AGAIN)),
                Filled::Bytes(_) | Filled::Again => {
                    events += 1;
                    self.read_events(id)?;
                }
                // One ioctl fills within one mapping only, and the task has split this mapping.
                Filled::NotMapped if width > 1 => width = width.div_ceil(2),
                // All earlier events are applied, so the page's mapping has lost its userfaultfd registration.
                Filled::NotMapped => served.space.windows.unmap(&(here.start..here.start + page_size())),
                Filled::NoMemory => return Ok(FillOutcome::After(NO_MEMORY)),
                Filled::Dead => self.close_space(id)?,
            }
        }
        Ok(FillOutcome::Done)
    }

    /// Marks shared pages as present, and wakes their waiters in every task.
    fn shared_arrived(&mut self, index: usize, image: u64, pages: u64) {
        let shared = &mut self.state.shared[index];
        shared.space.present(image, pages);
        let awaited: Vec<u64> =
            shared.waiting.range(image..image + pages * page_size()).map(|(image, _)| *image).collect();
        for Waiter { id, address, since } in awaited.iter().filter_map(|image| shared.waiting.remove(image)).flatten() {
            if let Some(served) = self.state.spaces.get(&id) {
                // Waking fails only for a range in which no thread waits.
                let _ = served.memory.wake(address..address + page_size());
            }
            self.state.progress.waited(since.elapsed());
        }
    }

    /// Drops the missing pages of shared memory objects that no task maps any more.
    pub(in super::super) fn forget_unseen(&mut self) {
        for (index, shared) in self.state.shared.iter_mut().enumerate() {
            let is_seen = || self.state.spaces.values().any(|served| served.space.windows.shows(index));
            if shared.space.missing() > 0 && !is_seen() {
                shared.space.remove(0..u64::MAX);
            }
        }
    }
}
