//! Backups in restic's format: the operator's stores, taking backups on demand and on schedule, and reading them back.
//!
//! ```text
//! checkpoint ─► local copy (manifest) ─► restic ─► store ─► restic ─► directory ─► restore
//! ```
//!
//! Invariant: neither a freeze nor a handoff waits for a store.
//! Invariant: a store's location and secrets are in no record and on no command line.

mod blocks;
mod capture;
pub mod catalog;
mod check;
mod copies;
mod create;
mod download;
mod images;
pub mod lasting;
pub mod lineage;
mod location;
mod locks;
pub mod manifest;
pub mod naming;
mod own_disk;
mod restic;
mod retention;
mod schedule;
pub mod selection;
mod setback;
mod sharing;
mod status;
mod stores;
pub mod surroundings;

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

pub use catalog::Found;
pub use copies::LocalCopy;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::BackupBook;
use godwit_config::storage::layout::UPLOADS;
use godwit_options::error::chain;
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};

use self::setback::{Setback, Stopped};
use super::context::SiteContext;
use super::failover::Protector;
use super::loop_core::LoopHandle;
use super::remote::Remote;
use super::states::{States, StoreFinding};

/// Receives the bytes of a transfer that are done, and their total.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Send + Sync);

/// The handle of backups.
pub struct Backups {
    context: Arc<SiteContext>,
    event_loop: LoopHandle,
    remote: Arc<Remote>,
    protector: Arc<Protector>,
    book: Mutex<BackupBook>,
    /// Wakes the keepers after a change of the book.
    changed: watch::Sender<()>,
    /// Held while the book is changed and written.
    file: tokio::sync::Mutex<sharing::BookFile>,
    /// Bounds the listings that users run at once: each restic takes 60 MB and a core to derive its key.
    readers: tokio::sync::Semaphore,
    pub fleet_specs: std::sync::OnceLock<surroundings::FleetSpecs>,
    /// The names of the scratch copies whose verification is running.
    pub verifying: watch::Sender<std::collections::BTreeSet<String>>,
    writers: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Writer>>>>,
    locks: Mutex<BTreeMap<String, Arc<Mutex<locks::SeenLocks>>>>,
    /// The time of the last `godwit backup rm`, which may have made room.
    removed: Mutex<Option<Instant>>,
    fetched: tokio::sync::Mutex<blocks::Fetched>,
    copies: copies::KeptCopies,
    /// The backup that a restore's caller has just read, for the restore at this site.
    planned: Mutex<Option<(Instant, Found, manifest::Manifest)>>,
    /// The stores whose directories are on this machine's own disk although nobody has asked for that.
    mount_findings: Mutex<Vec<StoreFinding>>,
}

/// The right to write into a store. A site takes one backup at a time for each, which bounds the copies on its disk.
#[derive(Default)]
pub struct Writer {
    /// Whether this process's last backup has ended in order, and so has left no lock.
    is_clean: bool,
}

impl Writer {
    /// Removes the locks that a crash or a failed upload has left.
    async fn clean_up(&mut self, restic: &restic::Restic<'_>) -> Result<(), restic::Failure> {
        if !self.is_clean {
            restic.sweep_locks().await?;
        }
        self.is_clean = true;
        Ok(())
    }
}

impl From<Stopped> for ApiProblem {
    fn from(stopped: Stopped) -> Self {
        stopped.problem
    }
}

/// A problem as the book keeps it.
fn noted(problem: &ApiProblem) -> status::Noted {
    (format!("{:.500}", problem.error), problem.remedy.clone())
}

impl Backups {
    /// Reads the book, and starts the keepers.
    pub fn start(
        context: &Arc<SiteContext>,
        event_loop: LoopHandle,
        remote: &Arc<Remote>,
        protector: &Arc<Protector>,
        states: States,
    ) -> Arc<Self> {
        restic::remove_stale_keys(&context.config.run_dir);
        let (file, book) = sharing::BookFile::open(context);
        let this = Arc::new(Self {
            context: Arc::clone(context),
            event_loop,
            remote: Arc::clone(remote),
            protector: Arc::clone(protector),
            book: book.into(),
            changed: watch::Sender::default(),
            file: file.into(),
            readers: tokio::sync::Semaphore::new(4),
            fleet_specs: Default::default(),
            verifying: watch::Sender::default(),
            writers: Mutex::default(),
            locks: Mutex::default(),
            removed: Mutex::default(),
            fetched: Default::default(),
            copies: Default::default(),
            planned: Mutex::default(),
            mount_findings: Mutex::default(),
        });
        Arc::clone(&this).keep_shared();
        Arc::clone(&this).keep_mounts_known();
        Arc::clone(&this).keep_retention();
        Arc::clone(&this).keep_blocks();
        Arc::clone(&this).keep_copies_bounded();
        Arc::clone(&this).keep_checked(states.clone());
        Arc::clone(&this).follow_schedules(states);
        this
    }

    pub async fn writer(&self, store: &str) -> OwnedMutexGuard<Writer> {
        let writer = Arc::clone(self.writers.lock().entry(store.to_owned()).or_default());
        writer.lock_owned().await
    }
}

/// A private directory on the data directory's disk. It is removed with this value, or else at the site's next start.
pub struct Scratch(pub PathBuf);

impl Scratch {
    pub fn new(context: &SiteContext) -> Result<Self, ApiProblem> {
        Self::named(context, "backup-")
    }

    fn named(context: &SiteContext, prefix: &str) -> Result<Self, ApiProblem> {
        let path = context.config.data_dir.join(UPLOADS).join(format!("{prefix}{:08x}", rand::random::<u32>()));
        Self::create(&path).and_then(|()| std::path::absolute(&path)).map(Self).map_err(local)
    }

    fn create(path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        tokio::task::spawn_blocking(|| godwit_os::disk::remove_tree(path));
    }
}

/// The problem of a failure on this site's own disk.
pub fn local(error: impl std::error::Error) -> ApiProblem {
    ApiProblem::new(Kind::Failed, format!("cannot keep the backup's temporary files: {}", chain(&error)))
        .remedy("the site's data directory needs room for the image and the container's files")
}

pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiProblem> + Send + 'static,
) -> Result<T, ApiProblem> {
    tokio::task::spawn_blocking(work).await.map_err(|error| ApiProblem::failed(&error))?
}
