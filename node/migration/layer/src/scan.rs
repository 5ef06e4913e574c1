//! Scans a directory into a tree, rereading only the files that changed since the previous scan.

mod content;
mod index;
mod layout;
mod listing;
mod scrub;
mod syncs;
mod tracking;

use std::collections::{BTreeMap, HashMap};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

pub(crate) use self::index::Index;
use self::index::{Fingerprint, Id, What};
use self::listing::Listing;
pub(crate) use self::syncs::News;
use self::tracking::Tracking;
use crate::log::Records;
use crate::parallel::parallel;
use crate::path::LayerPath;
use crate::track::{Coverage, Subscription, missed_change, proven, report_missed};
use crate::tree::{Content, Tree};
use crate::{Form, LayerError, Limits, files};

/// A smaller file is read whole after any change.
const LARGE: u64 = 1 << 20;

/// The bytes that are read in the time that a name takes.
const NAME_COST: u64 = 8 << 10;

/// The files that one thread reads sooner than others have started.
const FEW: usize = 4;

/// Tracking that could not begin is tried again after this long.
const RETRY: Duration = Duration::from_secs(60);

/// File systems that change a file's times at the first write to a mapped page after it was written back. tmpfs does not:
/// it never writes back.
const EXT4: i64 = 0xef53;
const XFS: i64 = 0x5846_5342;
const BTRFS: i64 = 0x9123_683e;
const F2FS: i64 = 0xf2f5_2010;

const TMPFS: i64 = 0x0102_1994;

/// Whether anything may write while a tree is scanned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Tasks run: what changes under the scan is a hint, what vanishes is left out.
    Running,
    /// All tasks are stopped: what changes is an error.
    Stopped,
}

/// Scans a directory again and again. Only what changed since is read again.
///
/// On ext4 and XFS the kernel's events say what to read, once the tree is [costly](Limits::untracked): see [`tracking`]. A scan then
/// costs by what changed. Otherwise, and after events were lost, it looks at every name.
///
/// # Why a scan of every name misses no change
///
/// What was read before is taken for granted if the file still has its device, inode, size, mode, mtime and ctime. The kernel
/// changes the ctime at every change of content or attributes, and no call can set it. But it does so at the *beginning* of a
/// change, so that three gaps must be closed when a file is read while tasks run:
///
/// - **Mapped pages.** A write through a shared mapping changes the times at the page's first fault only; later writes to the
///   page change nothing until it is written back. So a file is written back first, which protects its pages again, then
///   its times are taken, then it is read: whatever is written after that faults, and the ctime moves. Overlays map the file of
///   the upper directory itself, so that this holds below them too. It holds on ext4, XFS, btrfs and f2fs; on others (tmpfs)
///   content is read at every scan.
/// - **Calls under way.** A `write` changes the times, then copies. Finding holes (ext4, btrfs, f2fs) or reading (XFS) takes
///   the lock that writes hold, and happens after the times were taken: a call that began before has ended.
/// - **Ticks.** Two changes within one tick of the coarse clock have one ctime (since Linux 6.13 not even these, once
///   someone looked); page faults and direct asynchronous writes under way hold no lock. So a reading counts later only
///   if the ctime was older than [`Limits::quiet`] when the scan began.
///
/// When all tasks are stopped, no call is under way and no mapping is written: then equal times mean equal content. What
/// remains is the real-time clock set back to the very nanosecond of an earlier change, and a direct write or page fault
/// that takes longer than `quiet`.
///
/// Such a scan costs one `statx` a name, about 3 µs with all that follows, and reading every changed file to its end, at about
/// 3 GB/s a core from the page cache.
pub struct Scanner {
    root: Arc<OwnedFd>,
    shown: PathBuf,
    form: Form,
    limits: Limits,
    /// The file system on which equal times mean equal content.
    told: Option<u64>,
    /// The files of a container's tmpfs have the SELinux label of its mount, which cannot be set.
    is_tmpfs: bool,
    index: Index,
    /// The last tree that has passed its check.
    checked: Tree,
    tracking: Option<Tracking>,
    /// From when on tracking may begin; never on a file system without it.
    may_track: Option<Instant>,
    /// Whether a log will [fork](Self::fork) it.
    is_logged: bool,
    /// Where a log's scanner puts the chunks that it reads.
    records: Option<Arc<Mutex<Records>>>,
}

/// What a scan found, and what it cost.
#[derive(Clone, Debug)]
pub struct Scanned {
    /// The tree.
    pub tree: Tree,
    /// Files whose content was read.
    pub files_read: u64,
    /// Bytes that were read. What a scan in the downtime will cost is about what the scan before read.
    pub bytes_read: u64,
    /// Names that were looked at.
    pub names_read: u64,
}

/// Scans a directory that stands still, once.
///
/// # Errors
/// As [`Scanner::scan`].
pub fn scan(root: &Path, form: Form, limits: &Limits) -> Result<Tree, LayerError> {
    Ok(Scanner::open(root, form, *limits)?.scan(Moment::Stopped)?.tree)
}

impl Scanner {
    /// For a directory.
    ///
    /// # Errors
    /// [`LayerError::Io`] if it cannot be opened.
    pub fn open(root: &Path, form: Form, limits: Limits) -> Result<Self, LayerError> {
        let open = || -> Result<_, Errno> {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let fd = rustix::fs::open(root, flags, rustix::fs::Mode::empty())?;
            Ok((rustix::fs::fstatfs(&fd)?.f_type, Id::of(&files::stat_fd(&fd)?).device, fd))
        };
        let (system, device, fd) = open().map_err(LayerError::io("open", root))?;
        Ok(Self {
            root: Arc::new(fd),
            shown: root.to_owned(),
            form,
            limits,
            told: [EXT4, XFS, BTRFS, F2FS].contains(&system).then_some(device),
            is_tmpfs: system == TMPFS,
            index: Index::default(),
            checked: Tree::default(),
            tracking: None,
            may_track: [EXT4, XFS].contains(&system).then(Instant::now),
            is_logged: false,
            records: None,
        })
    }

    /// Exchanges what is known of the files. Must not be followed by a scan, unless it precedes the first.
    pub(crate) const fn swap_index(&mut self, index: &mut Index) {
        std::mem::swap(&mut self.index, index);
    }

    /// Gives the directory another path in error messages.
    #[must_use]
    pub fn shown_as(self, shown: &Path) -> Self {
        Self { shown: shown.to_owned(), ..self }
    }

    /// The tree as it is.
    ///
    /// # Errors
    /// [`LayerError`] names the file that cannot be read or must not travel, and, when all should stand still, the one that
    /// changes.
    pub fn scan(&mut self, moment: Moment) -> Result<Scanned, LayerError> {
        self.take_events(moment);
        self.scan_taken(moment)
    }

    fn scan_taken(&mut self, moment: Moment) -> Result<Scanned, LayerError> {
        let (began, now) = (Instant::now(), clock_gettime(ClockId::RealtimeCoarse));
        let before = Duration::try_from(now).unwrap_or_default().saturating_sub(self.limits.quiet);
        let mut listing = self.list(moment, before)?;
        if moment == Moment::Running && self.begin_tracking(&listing) {
            listing = self.list(moment, before)?;
        }
        let (Listing { scopes, mut found }, round) = (listing, Round::new(self, moment, before));
        let read = round.read(&found)?;
        let (files_read, bytes_read) = (read.len() as u64, read.iter().map(|file| file.cost()).sum());
        let outcomes = read.iter().map(|file| (file.found.id, file.outcome(&round))).collect::<HashMap<_, _>>();
        let (read, names_read) = (read.into_iter().map(|file| file.into_reading()).collect(), found.len() as u64);
        let gone = found.extract_if(.., |one| matches!(one.what, What::Unread) && !outcomes.contains_key(&one.id));
        let retry = gone.map(|one| one.path).collect();
        self.index.update(&scopes, found, read);
        match (&mut self.tracking, moment) {
            (Some(tracking), Moment::Running) => {
                tracking.settle(&self.index, began, self.limits.quiet, &outcomes, retry)
            }
            (Some(tracking), Moment::Stopped) => tracking.settle_frozen(&outcomes),
            (None, _) => {}
        }
        let tree = self.index.tree.clone();
        tree.check(&self.checked, self.form, &self.limits)?;
        self.checked = tree.clone();
        if moment == Moment::Stopped && self.limits.compares && self.tracking.is_some() {
            self.compare(&tree)?;
        }
        Ok(Scanned { tree, files_read, bytes_read, names_read })
    }

    /// Tracks the tree however small it is, with its syncs. False for a tmpfs.
    pub(crate) const fn prepare_log(&mut self) -> bool {
        (self.limits.untracked, self.is_logged) = (0, true);
        !self.is_tmpfs
    }

    /// Whether the kernel's events say what to read.
    #[must_use]
    pub const fn is_tracked(&self) -> bool {
        self.tracking.is_some()
    }

    /// What tracking would spare the freeze of this tree, if it has so many names and bytes. May prove its file system, which blocks.
    #[must_use]
    pub fn coverage(&self, names: u64, bytes: u64) -> Coverage {
        self.trackable_device(names, bytes).map_or(Coverage::Nothing, |device| proven(&self.root, device, self.form))
    }

    /// The tree's device, if its file system may be tracked and a tree of this size is worth that.
    fn trackable_device(&self, names: u64, bytes: u64) -> Option<u64> {
        let is_due = self.may_track.is_some_and(|from| from <= Instant::now()) && missed_change().is_none();
        self.told.filter(|_| is_due && names.saturating_mul(NAME_COST).saturating_add(bytes) > self.limits.untracked)
    }

    fn take_events(&mut self, moment: Moment) {
        let Some(mut tracking) = self.tracking.take() else { return };
        tracking.take(&self.index);
        if moment == Moment::Running {
            let mut scrub = tracking.scrub.clone();
            if let Some(path) = scrub.step(self, &tracking) {
                report_missed(self.shown.join(path.as_path()));
            }
            tracking.scrub = scrub;
        }
        self.tracking = missed_change().is_none().then_some(tracking);
    }

    fn list(&mut self, moment: Moment, before: Duration) -> Result<Listing, LayerError> {
        let suspects = match self.tracking.as_ref().filter(|tracking| tracking.is_exact()) {
            Some(tracking) => tracking.suspects(&self.index),
            None => BTreeMap::from([(LayerPath::ROOT, true)]),
        };
        let round = Round::new(self, moment, before);
        let (listing, has_untracked) = (round.list(suspects)?, round.has_untracked.load(Ordering::Relaxed));
        if let Some(tracking) = &mut self.tracking {
            tracking.has_mounts |= has_untracked;
        }
        Ok(listing)
    }

    /// Begins to track a tree whose scans are costly, and says whether it has. The names must then be listed again.
    fn begin_tracking(&mut self, listing: &Listing) -> bool {
        let bytes = listing.found.iter().map(|one| one.size).fold(0, u64::saturating_add);
        let device = self.trackable_device(listing.found.len() as u64, bytes).filter(|_| self.tracking.is_none());
        let Some(device) = device else { return false };
        match Subscription::open(&self.root, device, self.form) {
            Ok(mut events) => {
                if self.is_logged {
                    events.prove_syncs(&self.root, device);
                }
                self.tracking = Some(Tracking::new(events, device));
            }
            Err(error) => {
                tracing::info!(path = %self.shown.display(), %error, "cannot track changes: each freeze scans all files");
                self.may_track = Some(Instant::now() + RETRY);
            }
        }
        self.tracking.is_some()
    }

    fn compare(&self, tracked: &Tree) -> Result<(), LayerError> {
        let full = scan(&files::by_proc(&self.root, ".".as_ref()), self.form, &self.limits)?;
        let Some(path) = scrub::first_difference(tracked, &full) else { return Ok(()) };
        let path = self.shown.join(path.as_path());
        report_missed(path.clone());
        Err(LayerError::Missed(path))
    }

    /// A file's chunk, with its holes as zeros. What is read while tasks run may be anything.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(crate) fn read(&self, path: &LayerPath, content: &Content, cell: u64) -> Result<Vec<u8>, LayerError> {
        let read = || -> std::io::Result<Vec<u8>> {
            let mut bytes = vec![0; content.cell_length(cell)];
            files::read_cell_uncached(&files::open_regular(&self.root, path)?, content, cell, &mut bytes)?;
            Ok(bytes)
        };
        read().map_err(LayerError::io("read", &self.shown.join(path.as_path())))
    }
}

/// One scan.
struct Round<'a> {
    scanner: &'a Scanner,
    moment: Moment,
    /// What changed before, counts.
    before: Duration,
    /// Whether the tree has a mount, or a file in persistent memory. Their changes may have no event.
    has_untracked: AtomicBool,
}

impl<'a> Round<'a> {
    const fn new(scanner: &'a Scanner, moment: Moment, before: Duration) -> Self {
        Self { scanner, moment, before, has_untracked: AtomicBool::new(false) }
    }

    /// As [`parallel`]. A log's scan has few items, and replies wait for it, so it starts no threads for them.
    fn each<T: Sync, R: Send>(&self, items: &[T], work: impl Fn(&mut Vec<u8>, &T) -> R + Sync) -> Vec<R> {
        if self.scanner.records.is_none() || items.len() > FEW {
            return parallel(items, work);
        }
        let mut buffer = Vec::new();
        items.iter().map(|item| work(&mut buffer, item)).collect()
    }

    fn is_quiet(&self, fingerprint: &Fingerprint) -> bool {
        u64::try_from(fingerprint.ctime.0)
            .is_ok_and(|seconds| Duration::new(seconds, fingerprint.ctime.1) < self.before)
    }

    /// Nothing for a name that went, or became something else, while tasks run.
    fn unless_gone<T>(
        &self,
        what: &'static str,
        path: &LayerPath,
        result: Result<T, Errno>,
    ) -> Result<Option<T>, LayerError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO | Errno::STALE)
                if self.moment == Moment::Running && !path.is_root() =>
            {
                Ok(None)
            }
            Err(error) => Err(self.io(what, path)(error)),
        }
    }

    fn io<E: Into<std::io::Error>>(
        &self,
        what: &'static str,
        path: &LayerPath,
    ) -> impl FnOnce(E) -> LayerError + use<E> {
        LayerError::io(what, &self.full(path))
    }

    fn full(&self, path: &LayerPath) -> PathBuf {
        self.scanner.shown.join(path.as_path())
    }
}
