//! Makes a warm copy of a container that has left this site, or that was prepared here and did not come.
//!
//! Both happen outside any downtime, and delay no other container's handoff. The site does not bid for this container until
//! its release or discard has ended, so reading has deadlines. A failure costs a later arrival bytes, and is only logged.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use godwit_checkpoint::precopy::WarmPages;
use godwit_layer::ChunkCache;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;

use super::Containers;
use super::source::Precopy;
use crate::blocking::on_thread;
use crate::engine::Container;
use crate::logs::known::KnownLog;
use crate::migration::file_sync::tmpfs::IncomingTmpfs;
use crate::migration::process::{Init, by_descriptor};
use crate::migration::warm::WarmStore;
use crate::{ErrorKind, State};

/// The longest time for copying memory: some 3 GB. The rest is not kept.
const READING_PAGES: Duration = Duration::from_secs(2);

/// The longest time for reading files, which may come from a slow disk.
const READING_FILES: Duration = Duration::from_millis(500);

impl Containers {
    /// Keeps warm copies in this store. Without one, none are kept.
    #[must_use]
    pub fn with_warm(self, warm: WarmStore) -> Self {
        Self { warm, ..self }
    }

    /// Keeps the memory and files of a frozen container that runs elsewhere. Precedes the end of its processes.
    pub(super) async fn keep_departed(&self, container: ContainerId, found: &Container, init: Init) {
        let precopy = self.precopies().remove(&container);
        let (warm, mut dirs, log) = (self.warm.clone(), found.folders(), found.log.clone());
        let mounts = self.synced_tmpfs(container, found).await.unwrap_or_default();
        let keep = move || {
            // Only a pre-copy reuses pages, and a container's migration mode rarely changes.
            let uses_precopy = matches!(precopy, Some(Precopy::Finished(..)));
            drop(precopy);
            let mut room = warm.allowance();
            if uses_precopy && room > 0 && Init::of(init.pid).is_ok_and(|present| present == init) {
                let pages = WarmPages::capture(init.pid.cast_signed(), room, Instant::now() + scaled(READING_PAGES))?;
                room = room.saturating_sub(pages.bytes());
                warm.keep_pages(now(), container, pages);
            }
            let roots: Vec<File> = mounts.iter().filter_map(|mount| mount.open().ok()).map(File::from).collect();
            dirs.extend(roots.iter().map(by_descriptor).map(PathBuf::from));
            keep_files(&warm, container, &dirs, log, room)
        };
        report(container, on_thread(keep).await);
    }

    /// Keeps the memory and files that a prepared container has received. Precedes the end of its start.
    pub(super) async fn keep_prepared(&self, container: ContainerId) {
        // Without a pending start its files are incomplete, and an earlier warm copy is the better one.
        let Some(pending) = self.pending_starts.get(container) else { return };
        let Ok(Some(found @ Container { state: State::Prepared, .. })) = self.find(container).await else { return };
        let warm = self.warm.clone();
        let keep = move || {
            let mut room = warm.allowance();
            let receiver = pending.precopy().take();
            if let Some(pages) = receiver.and_then(|receiver| receiver.into_warm()) {
                room = room.saturating_sub(pages.bytes());
                warm.keep_pages(now(), container, pages);
            }
            let mounts = pending.tmpfs().take().map(IncomingTmpfs::into_dirs).unwrap_or_default();
            keep_files(&warm, container, &[found.folders(), mounts].concat(), found.log, room)
        };
        report(container, on_thread(keep).await);
    }
}

/// Keeps a container's files, and its log in the room that they leave.
fn keep_files(
    warm: &WarmStore,
    container: ContainerId,
    dirs: &[PathBuf],
    log: PathBuf,
    room: u64,
) -> Result<(), ErrorKind> {
    if room > 0 {
        let files = ChunkCache::collect(dirs, room, Instant::now() + scaled(READING_FILES));
        let room = room.saturating_sub(files.bytes());
        warm.keep_files(now(), container, files);
        warm.keep_log(now(), container, KnownLog::read(log.clone(), room).map_err(ErrorKind::io("read", &log))?);
    }
    Ok(())
}

fn report(container: ContainerId, kept: Result<(), ErrorKind>) {
    if let Err(cause) = kept {
        tracing::info!(%container, cause = godwit_options::error::chain(&cause), "cannot keep a warm copy");
    }
}
