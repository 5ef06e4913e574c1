//! Learns from the kernel which names and which ranges of files change, so that a scan need not look at the others.
//!
//! [fanotify](names) reports names and attributes, and [tracepoints](ranges) report content. Both see whole file systems, so one
//! thread reads them for all trees of the process, for as long as any is followed. Events are matched by inode number alone: the
//! same number in another file system only has something read again.
//!
//! Invariant: whenever an event may have been lost, the next [`Subscription::take`] says so.

mod names;
mod proof;
mod ranges;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use parking_lot::Mutex;
use rustix::event::{Timespec, epoll};

use self::names::Names;
use self::ranges::Ranges;
use crate::Form;
use crate::tree::CHUNK;

/// The names, inodes and chunks that wait for one subscriber, in about 100 MiB. More count as lost.
const BACKLOG_MAX: usize = 1 << 20;

/// The weight of a period itself. A log ends one with each commit.
const PERIOD_WEIGHT: usize = 4;

/// The watcher reads events at most this often, so that the kernel merges those of a busy file.
const BATCH: Duration = Duration::from_millis(20);

/// The watcher checks this often that the tracepoints work, and that it is still needed.
const IDLE: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// One write of Linux covers at most 2 GiB.
const WRITE_MAX: u64 = 2 << 30;

/// In place of an inode: a sync of all files.
pub const WHOLE_SYSTEM: u64 = 0;

static WATCHER: Mutex<Option<Watcher>> = Mutex::new(None);

/// The outcome of the last proof for each device and form of tree.
static PROVEN: Mutex<BTreeMap<(u64, Form), Coverage>> = Mutex::new(BTreeMap::new());

static MISSED: OnceLock<PathBuf> = OnceLock::new();

/// A file whose change the kernel has not reported. This process then scans all trees in full.
#[must_use]
pub fn missed_change() -> Option<&'static Path> {
    MISSED.get().map(PathBuf::as_path)
}

pub fn report_missed(path: PathBuf) {
    tracing::error!(path = %path.display(), "the kernel did not report a change of this file: scanning in full from now on");
    let _ = MISSED.set(path);
}

/// The changes of a tree that the kernel reports, and that a freeze therefore need not search for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    /// A freeze looks at every name, and reads each recently changed file whole.
    Nothing,
    /// A freeze looks at every name: a change of holes through an overlay has no event before Linux 6.5.
    Ranges,
    /// A freeze looks only at what has changed.
    NamesAndRanges,
}

/// The outcome of the last proof in a directory's file system, which is made now if there was none.
pub fn proven(root: &OwnedFd, device: u64, form: Form) -> Coverage {
    let last = PROVEN.lock().get(&(device, form)).copied();
    last.unwrap_or_else(|| coverage_of(&Subscription::open(root, device, form)))
}

fn coverage_of(opened: &io::Result<Subscription>) -> Coverage {
    opened.as_ref().map_or(Coverage::Nothing, |subscription| subscription.coverage)
}

/// The changes of one period, in all file systems.
#[derive(Default)]
pub struct Touched {
    /// Names that came or went, each with the inode of its directory.
    pub names: HashSet<(u64, Box<[u8]>)>,
    /// Inodes whose content or attributes changed.
    pub inodes: HashMap<u64, Written>,
    /// By device and inode, when the last sync was noticed.
    pub synced: HashMap<(u64, u64), Instant>,
    /// The inode and cell of the direct reads and writes that have ended.
    pub landed: HashSet<(u64, u64)>,
    is_lost: bool,
    weight: usize,
}

/// The chunks of a file that may have changed. Holes, and ranges that were moved or shared, are not among them.
#[derive(Clone, Debug, Default)]
pub struct Written {
    /// With the time of the last direct write, which may still be on its way to the disk.
    cells: BTreeMap<u64, Option<Instant>>,
    is_whole: bool,
}

impl Written {
    pub fn contains(&self, cell: u64) -> bool {
        self.is_whole || self.cells.contains_key(&cell)
    }

    pub fn has_direct(&self) -> bool {
        self.cells.values().any(Option::is_some)
    }

    pub fn add(&mut self, other: &Self) {
        self.is_whole |= other.is_whole;
        other.cells.iter().for_each(|(cell, direct)| self.add_cell(*cell, *direct));
    }

    /// Forgets all but the direct writes for which `may_last` holds. Returns whether any is left.
    pub fn keep_direct(&mut self, may_last: impl Fn(Instant) -> bool) -> bool {
        self.is_whole = false;
        self.cells.retain(|_, direct| direct.is_some_and(&may_last));
        !self.cells.is_empty()
    }

    /// Makes the direct writes ordinary ones, and returns their cells with their times.
    pub fn take_direct(&mut self) -> impl Iterator<Item = (u64, Instant)> {
        self.cells.iter_mut().filter_map(|(cell, direct)| Some((*cell, direct.take()?)))
    }

    pub fn add_cell(&mut self, cell: u64, direct: Option<Instant>) {
        let known = self.cells.entry(cell).or_default();
        *known = direct.max(*known);
    }
}

impl Touched {
    fn add_name(&mut self, directory: u64, name: &[u8]) {
        self.weight += usize::from(self.names.insert((directory, name.into())));
    }

    fn add_inode(&mut self, inode: u64) -> &mut Written {
        self.inodes.entry(inode).or_insert_with(|| {
            self.weight += 1;
            Written::default()
        })
    }

    fn add_range(&mut self, inode: u64, bytes: Range<u64>, direct: Option<Instant>) {
        let written = self.add_inode(inode);
        let before = written.cells.len();
        cells(bytes).for_each(|cell| written.add_cell(cell, direct));
        let added = written.cells.len() - before;
        self.weight += added;
    }

    fn add_sync(&mut self, device: u64, inode: u64, now: Instant) {
        self.weight += usize::from(self.synced.insert((device, inode), now).is_none());
    }

    fn add_landed(&mut self, inode: u64, bytes: Range<u64>) {
        self.weight += cells(bytes).filter(|cell| self.landed.insert((inode, *cell))).count();
    }

    const fn is_full(&self) -> bool {
        self.weight > BACKLOG_MAX
    }

    fn lost() -> Self {
        Self { is_lost: true, ..Self::default() }
    }
}

fn cells(bytes: Range<u64>) -> Range<u64> {
    bytes.start / CHUNK..bytes.end.min(bytes.start.saturating_add(WRITE_MAX)).div_ceil(CHUNK)
}

/// The periods that a subscriber has not taken, and their weight.
type Backlog = Mutex<(Vec<Arc<Touched>>, usize)>;

struct Watcher {
    names: Names,
    ranges: Ranges,
    /// Wakes the thread.
    epoll: Arc<OwnedFd>,
    /// The changes since any subscriber last took its own.
    current: Touched,
    backlogs: Vec<Weak<Backlog>>,
}

impl Watcher {
    fn start() -> io::Result<Self> {
        let epoll = Arc::new(epoll::create(epoll::CreateFlags::CLOEXEC)?);
        let (names, ranges) = (Names::open(&epoll)?, Ranges::open(&epoll)?);
        let events = Arc::clone(&epoll);
        thread::Builder::new().name("file-changes".into()).spawn(move || watch(&events))?;
        Ok(Self { names, ranges, epoll, current: Touched::default(), backlogs: Vec::new() })
    }

    /// Reads all events that the kernel has queued.
    fn drain(&mut self) {
        let is_complete = self.names.drain(&mut self.current).is_ok() & self.ranges.drain(&mut self.current);
        if !is_complete || self.current.is_full() {
            self.current = Touched::lost();
        }
    }

    /// Counts the events as lost if the tracepoints do not deliver all of them at present.
    fn check(&mut self) {
        if !self.ranges.is_alive() {
            self.current = Touched::lost();
            if let Ok(ranges) = Ranges::open(&self.epoll) {
                self.ranges = ranges;
            }
        } else if self.ranges.is_filtered() {
            self.current = Touched::lost();
        }
    }

    /// Hands the changes up to now to all subscribers.
    fn publish(&mut self) {
        self.drain();
        self.check();
        self.hand_out();
    }

    fn hand_out(&mut self) {
        let touched = Arc::new(mem::take(&mut self.current));
        if touched.weight == 0 && !touched.is_lost {
            return;
        }
        for backlog in self.backlogs.iter().filter_map(Weak::upgrade) {
            let (periods, weight) = &mut *backlog.lock();
            periods.push(Arc::clone(&touched));
            *weight += touched.weight + PERIOD_WEIGHT;
            if touched.is_lost || *weight > BACKLOG_MAX {
                (*periods, *weight) = (vec![Arc::new(Touched::lost())], 0);
            }
        }
    }
}

/// Hands the changes up to now to all subscribers, without the check that interrupts each processor. The watcher makes that each second.
pub fn publish() {
    if let Some(watcher) = WATCHER.lock().as_mut() {
        watcher.drain();
        watcher.hand_out();
    }
}

/// The watcher's thread. It also closes the tracepoints, which takes tens of milliseconds.
fn watch(events: &OwnedFd) {
    // The first subscriber may be a thread with a low priority, and a freeze may wait for this one.
    let _ = rustix::process::setpriority_process(None, 0);
    let mut checked = Instant::now();
    loop {
        let _ = epoll::wait(events, &mut [mem::MaybeUninit::uninit()], Some(&IDLE));
        let mut slot = WATCHER.lock();
        let Some(watcher) = slot.as_mut() else { return };
        watcher.backlogs.retain(|backlog| backlog.strong_count() > 0);
        if watcher.backlogs.is_empty() {
            let unused = slot.take();
            drop(slot);
            return drop(unused);
        }
        watcher.drain();
        if Duration::try_from(IDLE).is_ok_and(|idle| checked.elapsed() >= idle) {
            watcher.check();
            checked = Instant::now();
        }
        drop(slot);
        thread::sleep(BATCH);
    }
}

/// Follows the changes in one tree's file system.
pub struct Subscription {
    backlog: Arc<Backlog>,
    pub coverage: Coverage,
    /// Whether syncs are reported, and the ends of direct writes.
    pub sees_syncs: bool,
    pub sees_ends: bool,
}

impl Subscription {
    /// Begins to follow the file system of a directory, and proves with a scratch file that its changes are reported.
    pub fn open(root: &OwnedFd, device: u64, form: Form) -> io::Result<Self> {
        let opened = Self::prove(root, form);
        PROVEN.lock().insert((device, form), coverage_of(&opened));
        opened
    }

    fn prove(root: &OwnedFd, form: Form) -> io::Result<Self> {
        let mut subscription =
            Self { backlog: Arc::default(), coverage: Coverage::Ranges, sees_syncs: false, sees_ends: false };
        {
            let mut slot = WATCHER.lock();
            let watcher = match slot.take() {
                Some(watcher) => slot.insert(watcher),
                None => slot.insert(Watcher::start()?),
            };
            watcher.names.add(root)?;
            watcher.publish();
            watcher.backlogs.push(Arc::downgrade(&subscription.backlog));
        }
        let scratch = proof::scratch_directory(root)?;
        proof::prove_writes(&subscription, &scratch)?;
        if form == Form::Plain || proof::prove_overlay(&subscription, &scratch).is_ok() {
            subscription.coverage = Coverage::NamesAndRanges;
        }
        Ok(subscription)
    }

    /// Proves that syncs are reported too. That writes to the disk, so only a log asks for it.
    pub fn prove_syncs(&mut self, root: &OwnedFd, device: u64) {
        let proof = proof::scratch_directory(root).and_then(|scratch| proof::prove_syncs(self, &scratch, device));
        (self.sees_syncs, self.sees_ends) = proof.unwrap_or_default();
    }

    /// Another subscription, with the changes that this one has not taken.
    pub fn fork(&self) -> Self {
        let mut watcher = WATCHER.lock();
        let backlog = Arc::new(Mutex::new(self.backlog.lock().clone()));
        watcher.iter_mut().for_each(|watcher| watcher.backlogs.push(Arc::downgrade(&backlog)));
        Self { backlog, ..*self }
    }

    /// The changes since the last call; none if that is not known.
    pub fn take(&self) -> Option<Vec<Arc<Touched>>> {
        WATCHER.lock().as_mut()?.publish();
        self.take_published()
    }

    /// As [`Self::take`], up to the last [`publish`].
    pub fn take_published(&self) -> Option<Vec<Arc<Touched>>> {
        let (taken, _) = mem::take(&mut *self.backlog.lock());
        (missed_change().is_none() && !taken.iter().any(|touched| touched.is_lost)).then_some(taken)
    }
}

/// Has all subscribers lose their events, as a full buffer does.
#[cfg(any(test, feature = "harness"))]
pub fn lose_events() {
    if let Some(watcher) = WATCHER.lock().as_mut() {
        watcher.drain();
        watcher.current = Touched::lost();
    }
}

/// Drops the events up to now without a word, as a faulty kernel would.
#[cfg(any(test, feature = "harness"))]
pub fn hide_events() {
    if let Some(watcher) = WATCHER.lock().as_mut() {
        watcher.drain();
        watcher.current = Touched::default();
    }
}
