//! Stores the site's [warm copies](godwit_protocol::policy::warm), each under its container's id.
//!
//! They lie in this process's memory. Keeping them therefore writes nothing that a handoff's `syncfs` would wait for, only root
//! can read them, and they end with the process.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_checkpoint::precopy::WarmPages;
use godwit_checkpoint::saved::SavedMemory;
use godwit_layer::ChunkCache;
use godwit_os::deadline::scaled;
use godwit_pack::Store;
use godwit_protocol::capacity::Share;
use godwit_protocol::policy::warm::{self, Purpose, WarmCopy, WarmLimits};
use godwit_protocol::{Bytes, ContainerId, PerMille, Time};
use parking_lot::Mutex;

use super::saved::member_nodes;
use crate::ErrorKind;
use crate::logs::known::KnownLog;

/// The longest time for reading a checkpoint's pages: a few GB. The source sends the rest.
const READING_PAGES: Duration = Duration::from_secs(5);

/// The warm copies of a site. Clones are the same store. It keeps nothing before its first [measurement](Self::discount).
#[derive(Clone, Debug, Default)]
pub struct WarmStore(Arc<Mutex<Inner>>);

/// The result of [`WarmStore::lend_checkpoint`].
pub struct Loan(WarmStore, Vec<ContainerId>);

impl Drop for Loan {
    fn drop(&mut self) {
        let lent = Vec::from_iter(self.1.iter().map(|member| self.0.0.lock().lent.remove(member)));
        drop(lent);
    }
}

/// The size of a [`WarmStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WarmUsage {
    /// Containers with a warm copy.
    pub copies: usize,
    /// The memory that the copies take.
    pub bytes: Bytes,
    /// The memory that they may take.
    pub budget: Bytes,
}

#[derive(Debug, Default)]
struct Inner {
    limits: WarmLimits,
    /// The site's memory at the last measurement, warm copies included.
    measured: Share<Bytes>,
    entries: BTreeMap<ContainerId, Entry>,
    /// The checkpoints that this site has as the standby of containers that are arriving. They precede the warm copies.
    lent: BTreeMap<ContainerId, Entry>,
}

/// The parts of one warm copy, each with the time at which it was kept.
#[derive(Debug, Default)]
struct Entry {
    pages: Option<(Time, WarmPages)>,
    files: Option<(Time, Arc<ChunkCache>)>,
    log: Option<(Time, Arc<KnownLog>)>,
    is_awaited: bool,
}

impl WarmStore {
    /// An empty store.
    #[must_use]
    pub fn new(limits: WarmLimits) -> Self {
        Self(Arc::new(Mutex::new(Inner { limits, ..Inner::default() })))
    }

    /// Records a measurement of the site's memory, and returns it without the warm copies.
    #[must_use]
    pub fn discount(&self, measured: Share<Bytes>) -> Share<Bytes> {
        let mut inner = self.0.lock();
        inner.measured = measured;
        warm::discount(measured, inner.bytes())
    }

    /// How many bytes a new copy may take: the budget, but at most half of the free memory, because the original is still there.
    #[must_use]
    pub fn allowance(&self) -> u64 {
        let inner = self.0.lock();
        let Share { total, used, .. } = inner.measured;
        inner.limits.budget_of(total).0.min(total.minus(used).0 / 2)
    }

    /// Keeps a container's pages in place of earlier ones, and evicts what exceeds the budget.
    pub fn keep_pages(&self, now: Time, container: ContainerId, pages: WarmPages) {
        let pages = (pages.bytes() > 0).then_some((now, pages));
        self.keep(now, container, |entry| std::mem::replace(&mut entry.pages, pages));
    }

    /// As [`Self::keep_pages`], for the contents of its files.
    pub fn keep_files(&self, now: Time, container: ContainerId, files: ChunkCache) {
        let files = (files.bytes() > 0).then(|| (now, Arc::new(files)));
        self.keep(now, container, |entry| std::mem::replace(&mut entry.files, files));
    }

    /// As [`Self::keep_pages`], for its log.
    pub(crate) fn keep_log(&self, now: Time, container: ContainerId, log: KnownLog) {
        let log = (log.bytes() > 0).then(|| (now, Arc::new(log)));
        self.keep(now, container, |entry| std::mem::replace(&mut entry.log, log));
    }

    /// A container's log.
    pub(crate) fn log(&self, container: ContainerId) -> Option<Arc<KnownLog>> {
        self.0.lock().entries.get(&container)?.log.as_ref().map(|(_, log)| Arc::clone(log))
    }

    /// Offers the files and memory of the checkpoint in a standby's store to the arrival of its members, until the result is dropped.
    /// Its pages take memory that the arrival needs anyway, and so count for no budget. Blocks.
    ///
    /// # Errors
    /// If the store has no checkpoint, or cannot be read.
    pub fn lend_checkpoint(&self, now: Time, store: &Path, members: &[ContainerId]) -> Result<Loan, ErrorKind> {
        let (store, loan) = (Store::snapshot(store).map_err(ErrorKind::Pack)?, Loan(self.clone(), members.to_vec()));
        let (store, deadline) = (Arc::new(store), Instant::now() + scaled(READING_PAGES));
        let nodes = member_nodes(&store).and_then(|nodes| nodes.iter().map(|id| store.node(id)).collect());
        let nodes: Vec<_> = nodes.map_err(ErrorKind::Pack)?;
        let trees = nodes.iter().filter_map(|node| node.children.get(1)).map(|id| Ok(store.node(id)?.children));
        let trees = trees.collect::<io::Result<Vec<_>>>().map_err(ErrorKind::Pack)?;
        let files = Arc::new(ChunkCache::of_saved(Arc::clone(&store), &trees.concat())?);
        let Share { total, used, .. } = self.0.lock().measured;
        let mut room = total.minus(used).0 / 2;
        for (member, node) in members.iter().zip(&nodes) {
            let memory = node.children.get(3).and_then(|id| SavedMemory::open(Arc::clone(&store), id, total.0).ok());
            let pages = memory.map(|memory| (now, WarmPages::of_saved(&memory, room, deadline)));
            room = room.saturating_sub(pages.as_ref().map_or(0, |(_, pages)| pages.bytes()));
            self.0
                .lock()
                .lent
                .insert(*member, Entry { pages, files: Some((now, Arc::clone(&files))), ..Entry::default() });
        }
        Ok(loan)
    }

    /// Takes a container's pages out, for a pre-copy.
    #[must_use]
    pub fn take_pages(&self, container: ContainerId) -> Option<WarmPages> {
        let mut inner = self.0.lock();
        let lent = inner.lent.get_mut(&container).and_then(|entry| entry.pages.take());
        let (_, pages) = lent.or_else(|| inner.entries.get_mut(&container)?.pages.take())?;
        inner.entries.retain(|_, entry| entry.kept().is_some());
        Some(pages)
    }

    /// The contents of a container's files.
    #[must_use]
    pub fn files(&self, container: ContainerId) -> Option<Arc<ChunkCache>> {
        let inner = self.0.lock();
        inner.lent.get(&container).or(inner.entries.get(&container))?.files.as_ref().map(|(_, files)| Arc::clone(files))
    }

    /// Drops the copies that [`warm::evict`] names. `memory` is discounted, and includes reservations.
    pub fn evict(
        &self,
        now: Time,
        memory: &Share<Bytes>,
        threshold: PerMille,
        purpose: impl Fn(&ContainerId) -> Purpose,
    ) {
        self.0.lock().evict(now, memory, threshold, |container, _| purpose(container));
    }

    /// The size of each copy.
    #[must_use]
    pub fn sizes(&self) -> BTreeMap<ContainerId, Bytes> {
        self.0.lock().entries.iter().map(|(container, entry)| (*container, entry.bytes())).collect()
    }

    /// The store's size.
    #[must_use]
    pub fn usage(&self) -> WarmUsage {
        let inner = self.0.lock();
        let budget = inner.limits.budget_of(inner.measured.total);
        WarmUsage { copies: inner.entries.len(), bytes: inner.bytes(), budget }
    }

    fn keep<T>(&self, now: Time, container: ContainerId, replace: impl FnOnce(&mut Entry) -> T) {
        let mut inner = self.0.lock();
        let earlier = replace(inner.entries.entry(container).or_default());
        inner.entries.retain(|_, entry| entry.kept().is_some());
        // Only the budget: the measurement still includes the container that is leaving.
        let empty = Share { total: inner.measured.total, ..Share::default() };
        inner.evict(now, &empty, PerMille(1000), |_, entry| Purpose::of(true, entry.is_awaited));
        drop(inner);
        drop(earlier);
    }
}

impl Inner {
    fn bytes(&self) -> Bytes {
        self.entries.values().fold(Bytes(0), |sum, entry| sum.plus(entry.bytes()))
    }

    fn evict(
        &mut self,
        now: Time,
        memory: &Share<Bytes>,
        threshold: PerMille,
        purpose: impl Fn(&ContainerId, &Entry) -> Purpose,
    ) {
        let mut copies = Vec::new();
        for (container, entry) in &mut self.entries {
            let (kept, purpose) = (entry.kept().unwrap_or_default(), purpose(container, entry));
            entry.is_awaited = purpose == Purpose::Awaited;
            copies.push(WarmCopy { container: *container, bytes: entry.bytes(), kept, purpose });
        }
        let evicted = warm::evict(now, copies, memory, threshold, &self.limits);
        let entries: Vec<Entry> = evicted.iter().filter_map(|container| self.entries.remove(container)).collect();
        if !entries.is_empty() {
            tracing::debug!(?evicted, "warm.evicted");
            // Unmapping takes tens of milliseconds, which the event loop must not wait for. Without a thread it is done here.
            drop(std::thread::Builder::new().name("warm-free".into()).spawn(move || drop(entries)));
        }
    }
}

impl Entry {
    fn bytes(&self) -> Bytes {
        let pages = self.pages.as_ref().map_or(0, |(_, pages)| pages.bytes());
        let log = self.log.as_ref().map_or(0, |(_, log)| log.bytes());
        Bytes(pages + log + self.files.as_ref().map_or(0, |(_, files)| files.bytes()))
    }

    /// The time of its oldest part; none if it is empty.
    fn kept(&self) -> Option<Time> {
        let pages = self.pages.iter().map(|(kept, _)| *kept);
        pages.chain(self.files.iter().map(|(kept, _)| *kept)).chain(self.log.iter().map(|(kept, _)| *kept)).min()
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Millis;

    use super::*;

    const MEMORY: Share<Bytes> = Share { total: Bytes(100_000), used: Bytes(30_000), reserved: Bytes(0) };
    const A: ContainerId = ContainerId([1; 16]);
    const B: ContainerId = ContainerId([2; 16]);
    const C: ContainerId = ContainerId([3; 16]);

    /// A store with a budget for two of [`files`].
    fn store() -> WarmStore {
        let store = WarmStore::new(WarmLimits { budget: PerMille(250), ttl: Millis(1_000) });
        assert_eq!(store.discount(MEMORY), MEMORY);
        store
    }

    fn files() -> ChunkCache {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("file"), [1; 9_000]).unwrap();
        ChunkCache::collect(&[root.path().to_owned()], u64::MAX, Instant::now() + Duration::from_secs(600))
    }

    fn held(store: &WarmStore) -> [bool; 3] {
        [A, B, C].map(|container| store.files(container).is_some())
    }

    #[test]
    fn a_copy_serves_only_its_own_container_and_is_not_counted_as_use() {
        let store = store();
        store.keep_files(Time(0), A, files());
        assert_eq!(held(&store), [true, false, false]);
        let bytes = Bytes(files().bytes());
        assert_eq!(store.usage(), WarmUsage { copies: 1, bytes, budget: Bytes(25_000) });
        assert_eq!(store.discount(MEMORY).used, MEMORY.used.minus(bytes));
        store.keep_files(Time(1), A, ChunkCache::default());
        assert_eq!(store.usage().copies, 0);
    }

    #[test]
    fn a_new_copy_displaces_the_oldest_that_is_not_awaited() {
        let store = store();
        store.keep_files(Time(0), A, files());
        store.keep_files(Time(1), B, files());
        store.evict(Time(2), &MEMORY, PerMille(500), |container| Purpose::of(true, *container == A));
        store.keep_files(Time(3), C, files());
        assert_eq!(held(&store), [true, false, true]);
    }

    #[test]
    fn copies_go_when_they_expire_or_their_container_is_retired() {
        let store = store();
        store.keep_files(Time(0), A, files());
        store.keep_files(Time(0), B, files());
        store.evict(Time(999), &MEMORY, PerMille(500), |container| Purpose::of(*container != B, false));
        assert_eq!(held(&store), [true, false, false]);
        store.evict(Time(1_000), &MEMORY, PerMille(500), |_| Purpose::Spare);
        assert_eq!(store.usage().bytes, Bytes(0));
    }

    #[test]
    fn a_new_copy_takes_at_most_the_budget_and_half_of_the_free_memory() {
        assert_eq!(WarmStore::default().allowance(), 0);
        let store = store();
        assert_eq!(store.allowance(), 25_000);
        let _ = store.discount(Share { used: Bytes(90_000), ..MEMORY });
        assert_eq!(store.allowance(), 5_000);
    }
}
