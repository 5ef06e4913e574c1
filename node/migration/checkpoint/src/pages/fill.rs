//! Fills missing pages, and defers those that the kernel cannot take yet.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::error::ServiceError;
use super::space::Space;
use super::state::{Origin, Progress};
use super::task_memory::TaskMemory;
use super::uffd::Filled;
use super::worker::Worker;
use super::{bytes, page_size};

/// Pages filled from the store between two polls for events: about 50 us of work.
const STORED_AT_ONCE: u64 = 64;
/// The longest run, in pages, that is filled from the store while CRIU restores. Longer runs wait, except for faulted
/// pages, because filling them competes with CRIU for the CPU and the tasks' memory locks.
const EARLY_MAX: u64 = 512;
/// Deferred fills of shared memory between two polls for events. All become due at once, while CRIU's last steps wait for faults.
const SHARED_AT_ONCE: usize = 4;

/// Retry delay for a run that CRIU has not registered yet, or whose process has a pending event.
pub(super) const AGAIN: Duration = Duration::from_micros(300);
/// Retry delay for a fill that must wait until CRIU holds the tasks.
pub(super) const UNWATCHED: Duration = Duration::from_millis(50);
/// Retry delay after a fill hit the memory limit of the tasks' cgroup.
pub(super) const NO_MEMORY: Duration = Duration::from_millis(10);

/// An address space whose missing pages the service fills.
pub(super) struct ServedSpace {
    pub pid: i32,
    pub memory: TaskMemory,
    pub space: Space,
    /// The time of the first fault on each awaited page, by the page's current address.
    pub waiting: BTreeMap<u64, Instant>,
}

/// The memory that a fill goes to.
#[derive(Clone, Copy)]
pub(super) enum FillTarget {
    /// The private memory of the address space with this id.
    Space(u64),
    /// The shared memory object with this index, in all tasks that map it.
    Shared(usize),
}

/// Pages that could not be filled yet.
pub(super) struct DeferredFill {
    pub target: FillTarget,
    pub pid: i32,
    /// Address spaces with this id or a higher one were forked after the fill was deferred.
    pub born: u64,
    pub image: u64,
    pub pages: u64,
    /// The pages' bytes. `None` for zeros, and for pages that the retry reads from the store.
    pub content: Option<Vec<u8>>,
    pub origin: Origin,
    pub due: Instant,
}

impl DeferredFill {
    /// The memory that this deferred fill occupies, in bytes.
    pub fn bytes(&self) -> u64 {
        (size_of::<Self>() + self.content.as_ref().map_or(0, Vec::len)) as u64
    }
}

/// Whether a run was filled, or when to retry.
pub(super) enum FillOutcome {
    Done,
    After(Duration),
}

impl Worker {
    /// Fills a page that has no content to restore with zeros.
    pub(super) fn fill_zero(&mut self, id: u64, address: u64) -> Result<(), ServiceError> {
        let Some(served) = self.state.spaces.get_mut(&id) else { return Ok(()) };
        match served.memory.fill(address, 1, None) {
            Ok(Filled::Bytes(_)) => {}
            Ok(Filled::Dead) => self.close_space(id)?,
            // Wake the thread; it faults again if the page is still missing.
            Ok(_) => self.change(id, address..address + page_size(), |_| ()),
            Err(source) => return Err(ServiceError::Fill { pid: served.pid, address, source }),
        }
        Ok(())
    }

    pub(super) fn try_again(&mut self) -> Result<bool, ServiceError> {
        let now = Instant::now();
        let mut shared = 0..SHARED_AT_ONCE;
        let is_next = |later: &mut DeferredFill| {
            later.due <= now && (matches!(later.target, FillTarget::Space(_)) || shared.next().is_some())
        };
        let due: Vec<DeferredFill> = self.state.later.extract_if(.., is_next).collect();
        for DeferredFill { target, pid, born, image, pages, content, origin, .. } in &due {
            if let (FillTarget::Space(id), Origin::Store) = (target, origin) {
                self.fill_stored(*id, *image, *pages)?;
                continue;
            }
            self.fill(*target, *pid, *image, *pages, content.as_deref(), *origin)?;
            if let FillTarget::Space(_) = target {
                self.fill_all(*born, *pid, *image, *pages, content.as_deref(), *origin)?;
            }
        }
        Ok(!due.is_empty())
    }

    /// Fills pages from the source into all address spaces of task `pid` whose id is at least `from`. Children forked
    /// meanwhile get higher ids and are filled too, since a page requested before the fork is not requested again.
    pub(super) fn fill_all(
        &mut self,
        from: u64,
        pid: i32,
        image: u64,
        pages: u64,
        content: Option<&[u8]>,
        origin: Origin,
    ) -> Result<(), ServiceError> {
        if let Some(index) = self.shared_at(pid, image) {
            return self.fill(FillTarget::Shared(index), pid, image, pages, content, origin);
        }
        let mut from = from;
        while let Some(id) = self.state.spaces.range(from..).find(|(_, served)| served.pid == pid).map(|(id, _)| *id) {
            self.fill(FillTarget::Space(id), pid, image, pages, content, origin)?;
            from = id + 1;
        }
        Ok(())
    }

    /// Fills pages into `target`, or defers the fill if the kernel cannot take them yet.
    pub(super) fn fill(
        &mut self,
        target: FillTarget,
        pid: i32,
        image: u64,
        pages: u64,
        content: Option<&[u8]>,
        origin: Origin,
    ) -> Result<(), ServiceError> {
        let put = match target {
            FillTarget::Space(id) => self.put(id, image, pages, content, origin)?,
            FillTarget::Shared(index) => self.put_shared(index, image, pages, content, origin)?,
        };
        if let FillOutcome::After(wait) = put {
            let (content, due) = (content.map(<[u8]>::to_vec), Instant::now() + wait);
            // The retry uses the copied content, so it must not count as a pending read from the store.
            let origin = if origin == Origin::Store { Origin::Push } else { origin };
            self.keep(DeferredFill { target, pid, born: 0, image, pages, content, origin, due });
        }
        Ok(())
    }

    fn keep(&mut self, later: DeferredFill) {
        let born = self.state.spaces.last_key_value().map_or(0, |(id, _)| id + 1);
        self.state.later.push(DeferredFill { born, ..later });
    }

    pub(super) fn fill_stored(&mut self, id: u64, image: u64, pages: u64) -> Result<(), ServiceError> {
        let Some(served) = self.state.spaces.get_mut(&id) else { return Ok(()) };
        let pid = served.pid;
        let zeros = self.store.zeros(pid, image, pages);
        let mut content = std::mem::take(&mut self.stored);
        content.resize(if zeros { 0 } else { bytes(pages) }, 0);
        if let Err(error) = self.store.read(pid, image, &mut content) {
            tracing::warn!(%error, pid, "cannot read a page from the local store; requesting it from the source");
            served.space.not_stored(image, pages);
            // Woken threads fault again, and those faults go to the source.
            for run in served.space.locate(image, pages) {
                let _ = served.memory.wake(run.current..run.current + run.pages * page_size());
            }
            return Ok(());
        }
        let put = self.put(id, image, pages, (!zeros).then_some(&content), Origin::Store);
        self.stored = content;
        match put? {
            FillOutcome::After(wait) => {
                let due = Instant::now() + wait;
                let (target, origin) = (FillTarget::Space(id), Origin::Store);
                self.keep(DeferredFill { target, pid, born: 0, image, pages, content: None, origin, due });
            }
            // Keep the pages in the store: address spaces forked from the same task need them too.
            FillOutcome::Done if self.state.spaces.values().filter(|served| served.pid == pid).count() > 1 => {}
            FillOutcome::Done => self.store.placed(pid, image, pages),
        }
        Ok(())
    }

    /// Fills those of the pages that are still missing, at their current addresses.
    fn put(
        &mut self,
        id: u64,
        image: u64,
        pages: u64,
        content: Option<&[u8]>,
        origin: Origin,
    ) -> Result<FillOutcome, ServiceError> {
        if self.state.awaits_hold() {
            return Ok(FillOutcome::After(UNWATCHED));
        }
        // Reading the pending event usually lets the fill succeed, but a second event may follow.
        for _ in 0..3 {
            match self.put_once(id, image, pages, content, origin)? {
                Filled::Again => self.read_events(id)?,
                Filled::NoMemory => return Ok(FillOutcome::After(NO_MEMORY)),
                Filled::NotMapped => return Ok(FillOutcome::After(AGAIN)),
                Filled::Bytes(_) | Filled::There | Filled::Dead => return Ok(FillOutcome::Done),
            }
        }
        Ok(FillOutcome::After(AGAIN))
    }

    fn put_once(
        &mut self,
        id: u64,
        image: u64,
        pages: u64,
        content: Option<&[u8]>,
        origin: Origin,
    ) -> Result<Filled, ServiceError> {
        let Some(served) = self.state.spaces.get_mut(&id) else { return Ok(Filled::Dead) };
        for run in served.space.locate(image, pages) {
            let (mut done, mut width) = (0, run.pages);
            while done < run.pages {
                width = width.min(run.pages - done);
                let current = run.current + done * page_size();
                let from = run.image + done * page_size();
                let offset = bytes((from - image) / page_size());
                let content = content.map(|content| &content[offset..offset + bytes(width)]);
                let filled = served.memory.fill(current, width, content);
                let filled =
                    filled.map_err(|source| ServiceError::Fill { pid: served.pid, address: current, source })?;
                match filled {
                    Filled::Bytes(0) => return Ok(Filled::Again),
                    Filled::Bytes(bytes) => {
                        self.state.progress.count(origin, bytes / page_size());
                        served.arrived(from, current, bytes / page_size(), &mut self.state.progress);
                        done += bytes / page_size();
                    }
                    Filled::There => {
                        self.state.progress.there += 1;
                        served.arrived(from, current, 1, &mut self.state.progress);
                        let _ = served.memory.wake(current..current + page_size());
                        done += 1;
                    }
                    // The process split the mapping, for example by mprotect, and one ioctl fills within one mapping only.
                    Filled::NotMapped if width > 1 => width = width.div_ceil(2),
                    // All earlier events are applied, so the page's mapping has lost its userfaultfd registration.
                    Filled::NotMapped if self.state.progress.restored => {
                        served.space.remove(current..current + page_size());
                        let _ = served.memory.wake(current..current + page_size());
                        done += 1;
                    }
                    Filled::Dead => {
                        self.close_space(id)?;
                        return Ok(Filled::Dead);
                    }
                    other => return Ok(other),
                }
            }
        }
        Ok(Filled::Bytes(0))
    }

    pub(super) fn fill_from_store(&mut self) -> Result<bool, ServiceError> {
        // Wait for a deferred fill from the store: `next_stored` would return the same pages.
        if self.state.awaits_hold() || self.state.later.iter().any(|later| later.origin == Origin::Store) {
            return Ok(false);
        }
        let longest = if self.state.mapped { u64::MAX } else { EARLY_MAX };
        let next = self
            .state
            .spaces
            .iter_mut()
            .find_map(|(id, served)| served.space.next_stored(STORED_AT_ONCE, longest).map(|run| (*id, run)));
        if let Some((id, run)) = next {
            return self.fill_stored(id, run.image, run.pages).map(|()| true);
        }
        // A deferred fill of shared memory holds a copy of its pages, so start no other while one is pending.
        let kept = |later: &DeferredFill| matches!(later.target, FillTarget::Shared(_));
        if !self.may_place_shared() || self.state.later.iter().any(kept) {
            return Ok(false);
        }
        let next = self.state.shared.iter_mut().map(|shared| shared.space.next_stored(STORED_AT_ONCE, u64::MAX));
        match (0..).zip(next).find_map(|(index, run)| Some((index, run?))) {
            Some((index, run)) => self.fill_stored_shared(index, run.image, run.pages).map(|()| true),
            None => Ok(false),
        }
    }
}

impl ServedSpace {
    /// Marks pages as present, and records how long threads waited for them.
    fn arrived(&mut self, image: u64, current: u64, pages: u64, progress: &mut Progress) {
        self.space.present(image, pages);
        let mut waited: Vec<u64> =
            self.waiting.range(current..current + pages * page_size()).map(|(at, _)| *at).collect();
        for address in waited.drain(..) {
            if let Some(since) = self.waiting.remove(&address) {
                progress.waited(since.elapsed());
            }
        }
    }
}
