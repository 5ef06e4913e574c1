//! Fills shared anonymous memory: a page filled through one task appears in all, and its waiters in every task are
//! woken.
//!
//! Pre-copied shared pages may be stale, so the source is asked to confirm them first, while CRIU still restores.
//! Confirmations cost almost no bandwidth, and most pages are in place when the tasks resume.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::super::fill::{AGAIN, FillOutcome, FillTarget, NO_MEMORY, ServedSpace};
use super::super::image::LazyRun;
use super::super::space::{Fault, Run, Space};
use super::super::store::Store;
use super::super::uffd::Filled;
use super::super::wire::Request;
use super::super::{bytes, page_size};
use super::SharedMemory;
use crate::pages::error::ServiceError;
use crate::pages::push_window::PUSH;
use crate::pages::state::Origin;
use crate::pages::worker::Worker;

/// While CRIU restores.
const UNWATCHED: Duration = Duration::from_millis(50);

/// Shared memory whose pages are missing.
pub(in super::super) struct SharedSpace {
    /// Where tasks had it mapped at first.
    pub mapped: SharedMemory,
    /// Its pages, by the addresses that they had there; nothing moves them.
    pub space: Space,
    /// By the same addresses.
    waiting: BTreeMap<u64, Vec<Waiter>>,
    /// Runs that were pre-copied, and that the source was not asked about yet.
    unsure: Vec<Run>,
}

/// A thread that waits for a page.
struct Waiter {
    /// In which address space, and where it has the page.
    id: u64,
    address: u64,
    since: Instant,
}

impl SharedSpace {
    pub fn new(mapped: SharedMemory, store: &dyn Store) -> Self {
        let space = Space::new(&mapped.runs, &[]);
        let pieces = |run: &LazyRun| {
            let (start, pages) = (run.address, run.pages);
            (0..pages.div_ceil(PUSH))
                .map(move |piece| (start + piece * PUSH * page_size(), PUSH.min(pages - piece * PUSH)))
        };
        let came = mapped.runs.iter().flat_map(pieces).filter(|(image, pages)| store.had(mapped.home, *image, *pages));
        let unsure = came.map(|(image, pages)| Run { current: image, image, pages }).collect();
        Self { mapped, space, waiting: BTreeMap::new(), unsure }
    }

    /// The next run to ask for. Until tasks wait for what they miss, only what was pre-copied: the rest would have no place.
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

    /// All threads that wait are woken, and will ask again.
    pub fn woken(&mut self) {
        self.waiting.clear();
    }
}

impl Worker {
    /// Has the kernel stop whoever touches a missing page of shared memory. CRIU has mapped it by now.
    pub(in super::super) fn watch_shared(&mut self) -> Result<(), ServiceError> {
        for served in self.state.spaces.values() {
            for range in served.space.windows.ranges() {
                let watched = served.uffd.watch(range);
                watched.map_err(|source| ServiceError::System {
                    what: "register shared memory with userfaultfd",
                    source,
                })?;
            }
        }
        Ok(())
    }

    /// A thread waits for a page of shared memory that is `image` at its home.
    pub(in super::super) fn fault_shared(
        &mut self,
        (id, address): (u64, u64),
        (index, image): (usize, u64),
    ) -> Result<(), ServiceError> {
        let shared = &mut self.state.shared[index];
        let (pid, fault) = (shared.mapped.home, shared.space.fault(image));
        if !matches!(fault, Fault::Zero | Fault::Wake) {
            // Before it is filled: the kernel wakes only those of the task through which it is.
            shared.waiting.entry(image).or_default().push(Waiter { id, address, since: Instant::now() });
        }
        match fault {
            // Nobody had it, or somebody has given it up since (`MADV_REMOVE`). One that is there after all stays.
            Fault::Zero | Fault::Wake => self.fill_zero(id, address)?,
            Fault::Store(image) => self.fill_stored_shared(index, image, 1)?,
            Fault::Ask(address) => self.ask(Request::Fault { pid, address, had: self.store.had(pid, address, 1) }),
            Fault::Hurry(address) => self.ask(Request::Hurry { pid, address }),
            Fault::Wait => {}
        }
        Ok(())
    }

    /// Which shared memory has this page of a task.
    pub(in super::super) fn shared_at(&self, pid: i32, image: u64) -> Option<usize> {
        self.state.shared.iter().position(|shared| shared.mapped.home == pid && shared.space.has(image))
    }

    /// Pages hold what was pre-copied.
    pub(in super::super) fn is_the_same(&mut self, pid: i32, image: u64, pages: u64) -> Result<(), ServiceError> {
        let Some(index) = self.shared_at(pid, image) else { return Ok(()) };
        self.state.shared[index].space.stored(image, pages);
        if self.shared_is_watched() { self.fill_stored_shared(index, image, pages) } else { Ok(()) }
    }

    /// Fills pages that were pre-copied and hold still.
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
            // Some of them have been placed already: the others are asked for once more.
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
            // It is tried at once when they are.
            return Ok(FillOutcome::After(UNWATCHED));
        }
        let (mut at, end) = (image, image + pages * page_size());
        let (mut width, mut events) = (pages, 0);
        while let Some(run) = self.state.shared[index].space.locate(at, (end - at) / page_size()).first().copied() {
            at = run.image;
            let window =
                |(id, served): (&u64, &ServedSpace)| served.space.windows.locate(index, at).map(|here| (*id, here));
            let Some((id, here)) = self.state.spaces.iter().find_map(window) else {
                // No task can see it any more.
                self.state.shared[index].space.remove(at..at + page_size());
                continue;
            };
            let Some(served) = self.state.spaces.get_mut(&id) else { continue };
            width = width.min(run.pages).min((here.end - here.start) / page_size());
            let content = content.map(|content| &content[bytes((at - image) / page_size())..][..bytes(width)]);
            let filled = served.uffd.fill(here.start, width, content);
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
                // The kernel fills within one mapping, and the task has split it.
                Filled::NotMapped if width > 1 => width = width.div_ceil(2),
                // All events before this are acted on: it lies in a mapping that is watched no more.
                Filled::NotMapped => served.space.windows.unmap(&(here.start..here.start + page_size())),
                Filled::NoMemory => return Ok(FillOutcome::After(NO_MEMORY)),
                Filled::Dead => self.close_space(id)?,
            }
        }
        Ok(FillOutcome::Done)
    }

    /// Pages are there now: whoever waited for them runs.
    fn shared_arrived(&mut self, index: usize, image: u64, pages: u64) {
        let shared = &mut self.state.shared[index];
        shared.space.present(image, pages);
        let awaited: Vec<u64> =
            shared.waiting.range(image..image + pages * page_size()).map(|(image, _)| *image).collect();
        for Waiter { id, address, since } in awaited.iter().filter_map(|image| shared.waiting.remove(image)).flatten() {
            if let Some(served) = self.state.spaces.get(&id) {
                // A range that cannot be woken has nobody who waits.
                let _ = served.uffd.wake(address..address + page_size());
            }
            self.state.progress.waited(since.elapsed());
        }
    }

    /// What no task has mapped any more is missed by nobody.
    pub(in super::super) fn forget_unseen(&mut self) {
        for (index, shared) in self.state.shared.iter_mut().enumerate() {
            let is_seen = || self.state.spaces.values().any(|served| served.space.windows.shows(index));
            if shared.space.missing() > 0 && !is_seen() {
                shared.space.remove(0..u64::MAX);
            }
        }
    }
}
