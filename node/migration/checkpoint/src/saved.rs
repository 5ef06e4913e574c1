//! Saves successive checkpoints of a process tree's memory into a pack, and serves a restore from there.
//!
//! Memory is a node with a child for each region. A region's label is its task's pid in the images (i32) and its address (u64),
//! both little-endian, and its children are its pages.
//!
//! Invariant: a page is taken from an earlier reading only if the dirty tracker has not reported it since. Every other page that
//! the images lack is read while the tasks are frozen.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use godwit_os::deadline::scaled;
use godwit_pack::{Id, Sender, corrupt};

use crate::criu;
use crate::dirty::{self, Phase, ranges};
use crate::pages::image::{LazyRun, lazy_runs};
use crate::pages::{self, page_bytes, page_size, shared};

/// The most pages in a region. Regions are split at addresses that are multiples of this size.
const REGION: u64 = 64;

/// The most bytes in one read of a task's memory.
const PORTION: usize = 1 << 20;

/// The timeout for a thread to stop when tracking begins.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

type Pages = BTreeMap<u64, Id>;

/// Saves one process tree. Dropping it ends the tracking, which takes a while.
#[derive(Debug)]
pub struct MemorySaver {
    tracker: dirty::Tree,
    /// By pid on this host: the pages that were not written since they were read.
    clean: BTreeMap<i32, Pages>,
    /// The address ranges of the pages in `clean`, as of [`Self::prepare_freeze`].
    clean_ranges: BTreeMap<i32, Vec<Range<u64>>>,
    buffer: Vec<u8>,
}

/// The pages that one dump's images omit, as captured during the freeze.
#[derive(Debug)]
pub struct FrozenMemory(Vec<FrozenTask>);

#[derive(Debug)]
struct FrozenTask {
    image_pid: i32,
    pid: i32,
    wanted: Vec<Range<u64>>,
    read: Pages,
}

impl MemorySaver {
    /// Creates a saver for the process tree of `root`. Tracking begins with the first round.
    #[must_use]
    pub fn new(root: u32) -> Self {
        let tracker = dirty::Tree::new(root.cast_signed(), scaled(STOP_TIMEOUT)).without_hashes();
        Self { tracker, clean: BTreeMap::new(), clean_ranges: BTreeMap::new(), buffer: vec![0; PORTION] }
    }

    /// Adds to the pack the pages that the running tasks have written since the last round. Returns their size in bytes.
    ///
    /// # Errors
    /// If the root process has exited, or writing to `sender` fails.
    pub fn round(&mut self, sender: &mut Sender) -> io::Result<u64> {
        let round = self.look(Phase::Running)?;
        for (pid, changes) in &round.processes {
            let clean = self.clean.entry(*pid).or_default();
            read(*pid, &changes.written, &mut self.buffer, sender, clean)?;
        }
        Ok(round.written_bytes())
    }

    /// Adds all pages of the running tasks without tracking them. [`Self::capture`] then reads them all again, but
    /// sends only those that have changed.
    ///
    /// # Errors
    /// If the root process has exited, or writing to `sender` fails.
    pub fn untracked_round(&mut self, sender: &mut Sender) -> io::Result<()> {
        for (pid, present) in self.tracker.present_pages().map_err(io::Error::other)? {
            read(pid, &present, &mut self.buffer, sender, &mut Pages::new())?;
        }
        Ok(())
    }

    /// Lists the clean pages that the pack has, ahead of the downtime. Call this between the last round and the freeze.
    pub fn prepare_freeze(&mut self, sender: &Sender) {
        self.clean_ranges.clear();
        for (pid, pages) in &mut self.clean {
            pages.retain(|_, id| sender.has(id));
            let list = self.clean_ranges.entry(*pid).or_default();
            pages.keys().for_each(|address| ranges::push(list, *address..address + page_size()));
        }
    }

    /// While the tasks are frozen, adds the pages that the dump's images omit and whose current content no round has read.
    ///
    /// # Errors
    /// If the images or a page cannot be read, or writing to `sender` fails.
    pub fn capture(&mut self, sender: &mut Sender, tree: &criu::Tree, images: &Path) -> io::Result<FrozenMemory> {
        let round = self.look(Phase::Stopped)?;
        let mut clean_ranges = std::mem::take(&mut self.clean_ranges);
        let mut tasks = Vec::new();
        for OmittedPages { image_pid, pid, wanted } in omitted_pages(tree, images)? {
            let clean =
                clean_ranges.remove(&pid).zip(round.processes.get(&pid)).filter(|_| self.clean.contains_key(&pid));
            let clean = clean.map(|(clean, changes)| ranges::subtract(&clean, &changed(changes))).unwrap_or_default();
            let (missing, mut pages) = (ranges::subtract(&wanted, &clean), Pages::new());
            read(pid, &missing, &mut self.buffer, sender, &mut pages)?;
            if pages.len() as u64 * page_size() != ranges::bytes(&missing) {
                return Err(io::Error::other(format!("cannot read all memory of process {image_pid}")));
            }
            tasks.push(FrozenTask { image_pid, pid, wanted, read: pages });
        }
        Ok(FrozenMemory(tasks))
    }

    /// Adds the pack nodes that index captured memory, and returns their root. Call this before the next round; the
    /// tasks may already run again.
    ///
    /// # Errors
    /// If a page was not saved, or writing to `sender` fails.
    pub fn finish(&self, sender: &mut Sender, frozen: &FrozenMemory) -> io::Result<Id> {
        let mut regions = Vec::new();
        for FrozenTask { image_pid, pid, wanted, read } in &frozen.0 {
            let page = |_: &mut Sender, address| {
                let id = read.get(&address).or_else(|| self.clean.get(pid)?.get(&address));
                id.copied().ok_or_else(|| io::Error::other("a page was not saved"))
            };
            regions.extend(add_regions(sender, *image_pid, wanted, page)?);
        }
        sender.node(&page_size().to_le_bytes(), regions)
    }

    /// Runs a round of the dirty tracker, and removes the changed pages from `clean`.
    fn look(&mut self, phase: Phase) -> io::Result<dirty::TreeRound> {
        let round = self.tracker.round(phase).inspect_err(|_| self.clean.clear()).map_err(io::Error::other)?;
        self.clean.retain(|pid, _| round.processes.contains_key(pid) && !round.appeared.contains(pid));
        for (pid, pages) in &mut self.clean {
            for range in changed(&round.processes[pid]) {
                let stale: Vec<u64> = pages.range(range).map(|(address, _)| *address).collect();
                stale.iter().for_each(|address| _ = pages.remove(address));
            }
        }
        Ok(round)
    }
}

/// The pages of one frozen task that its dump's images omit.
pub(crate) struct OmittedPages {
    pub image_pid: i32,
    pub pid: i32,
    pub wanted: Vec<Range<u64>>,
}

pub(crate) fn omitted_pages(tree: &criu::Tree, images: &Path) -> io::Result<Vec<OmittedPages>> {
    let (shared, mut tasks) = (shared::read(images).map_err(io::Error::other)?, Vec::new());
    let list = |runs: &[LazyRun]| runs.iter().map(|run| run.address..run.address + run.pages * page_size()).collect();
    for (image_pid, pid) in tree.image_pids().map_err(io::Error::other)? {
        let (image_pid, pid) = (image_pid.cast_signed(), pid.cast_signed());
        // A zombie has no memory.
        if !images.join(format!("mm-{image_pid}.img")).exists() {
            continue;
        }
        let private: Vec<_> = list(&lazy_runs(images, image_pid).map_err(io::Error::other)?);
        let homes = shared.iter().filter(|memory| memory.home == image_pid);
        let wanted = ranges::union(&private, &homes.flat_map(|memory| list(&memory.runs)).collect::<Vec<_>>());
        tasks.push(OmittedPages { image_pid, pid, wanted });
    }
    Ok(tasks)
}

/// Adds the nodes of one task's regions. `page` gives the id of the page at an address.
pub(crate) fn add_regions(
    sender: &mut Sender,
    image_pid: i32,
    wanted: &[Range<u64>],
    mut page: impl FnMut(&mut Sender, u64) -> io::Result<Id>,
) -> io::Result<Vec<Id>> {
    let (mut regions, size) = (Vec::new(), REGION * page_size());
    for Range { mut start, end } in wanted.iter().cloned() {
        while start < end {
            let stop = end.min((start / size + 1) * size);
            let pages = (start..stop).step_by(page_bytes()).map(|at| page(sender, at)).collect::<io::Result<_>>()?;
            regions.push(sender.node(&[&image_pid.to_le_bytes()[..], &start.to_le_bytes()].concat(), pages)?);
            start = stop;
        }
    }
    Ok(regions)
}

fn changed(round: &dirty::Round) -> Vec<Range<u64>> {
    ranges::union(&round.written, &[&round.zeroed[..], &round.gone].concat())
}

/// Adds the readable pages of `wanted` to the pack, and records their ids in `pages`.
fn read(pid: i32, wanted: &[Range<u64>], buffer: &mut [u8], sender: &mut Sender, pages: &mut Pages) -> io::Result<()> {
    let mut addresses = wanted.iter().flat_map(|range| range.clone().step_by(page_bytes())).peekable();
    while addresses.peek().is_some() {
        let mut portion = Vec::new();
        addresses.by_ref().take(PORTION / page_bytes()).for_each(|at| ranges::push(&mut portion, at..at + page_size()));
        let Ok(got) = dirty::read_pages(pid, &portion, buffer) else { return Ok(()) };
        for (address, page) in
            got.into_iter().flat_map(|range| range.step_by(page_bytes())).zip(buffer.chunks(page_bytes()))
        {
            pages.insert(address, sender.data(page)?);
        }
    }
    Ok(())
}

/// Saved memory in a store. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct SavedMemory {
    store: Arc<godwit_pack::Store>,
    /// The page ids of each region, by pid in the images and start address.
    regions: Arc<BTreeMap<(i32, u64), Vec<Id>>>,
}

impl SavedMemory {
    /// Reads the index of the saved pages, which may total at most `most` bytes.
    ///
    /// # Errors
    /// If the store is corrupt, or from a kernel with another page size.
    pub fn open(store: Arc<godwit_pack::Store>, id: &Id, mut most: u64) -> io::Result<Self> {
        let (memory, mut regions) = (store.node(id)?, BTreeMap::new());
        if memory.label != page_size().to_le_bytes() {
            return Err(io::Error::other("the checkpoint is from a kernel with another page size"));
        }
        for region in memory.children {
            let region = store.node(&region)?;
            let bytes = region.children.len() as u64 * page_size();
            most = most.checked_sub(bytes.max(1)).ok_or_else(|| corrupt("more memory than the container may have"))?;
            let key = region.label.split_first_chunk().and_then(|(pid, address)| {
                let address = u64::from_le_bytes(address.try_into().ok()?);
                let is_valid = address.is_multiple_of(page_size()) && address.checked_add(bytes).is_some();
                is_valid.then_some((i32::from_le_bytes(*pid), address))
            });
            regions.insert(key.ok_or_else(|| corrupt("an invalid region"))?, region.children);
        }
        Ok(Self { store, regions: Arc::new(regions) })
    }

    /// The content of each different page, up to the first that cannot be read.
    pub(crate) fn contents(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut seen = std::collections::HashSet::new();
        let different = self.regions.values().flatten().filter(move |id| seen.insert(**id));
        different.map_while(|id| self.store.data(id).ok().filter(|page| page.len() == page_bytes()))
    }
}

impl pages::Store for SavedMemory {
    fn ranges(&self, pid: i32) -> Vec<Range<u64>> {
        let mut list = Vec::new();
        for ((_, start), pages) in self.regions.range((pid, 0)..=(pid, u64::MAX)) {
            ranges::push(&mut list, *start..start + pages.len() as u64 * page_size());
        }
        list
    }

    fn read(&self, pid: i32, address: u64, into: &mut [u8]) -> io::Result<()> {
        for (page, address) in into.chunks_exact_mut(page_bytes()).zip((address..).step_by(page_bytes())) {
            let region = self.regions.range((pid, 0)..=(pid, address)).next_back();
            let id =
                region.and_then(|((_, start), ids)| ids.get(usize::try_from((address - start) / page_size()).ok()?));
            let content = self.store.data(id.ok_or_else(|| corrupt("a page is missing"))?)?;
            if content.len() != page.len() {
                return Err(corrupt("a page of the wrong size"));
            }
            page.copy_from_slice(&content);
        }
        Ok(())
    }
}
