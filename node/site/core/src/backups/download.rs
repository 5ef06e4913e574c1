//! Reads a backup from its store.
//!
//! A pin in the shared book keeps retention from the backup, from the plan of its restore on. restic's shared lock keeps every
//! prune from the download, also that of another mesh.

use std::path::Path;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::RestoreBackup;
use godwit_containers::disk::free_bytes;
use godwit_options::clock::now;
use godwit_protocol::Millis;
use tracing::warn;

use super::manifest::{MANIFEST, Manifest};
use super::restic::{Cause, Failure, LONG_WAIT, Restic, SHORT_WAIT};
use super::{Backups, Found, Progress, Scratch, blocking, local};

/// The room that a download leaves to the site.
const SPARE_BYTES: u64 = 128 << 20;

/// The time for which a pin holds, in which a failed restore can be repeated; and the age at which a reader renews it.
pub(super) const PIN: Millis = Millis(3_600_000);
const PIN_RENEWAL: Millis = Millis(300_000);

/// The time in which a restore at the caller's own site follows the caller's reading of the backup.
const PLANNED: Duration = Duration::from_secs(10);

impl Backups {
    /// Finds a backup, and reads its manifest. The order that a restore's caller sends to its own site names the whole id, and
    /// so runs no restic again: each run takes half a second to derive its key.
    pub async fn find_with_manifest(
        &self,
        request: &RestoreBackup,
        viewer: Option<&str>,
    ) -> Result<(Found, Manifest), ApiProblem> {
        let planned = self.planned.lock().take_if(|(at, found, _)| {
            let is_same = found.id == request.backup && request.store.as_ref() == Some(&found.view.store);
            is_same && at.elapsed() < PLANNED && found.is_shown_to(viewer)
        });
        if let Some((_, found, manifest)) = planned {
            return Ok((found, manifest));
        }
        let found = self.find(request, viewer).await?;
        let manifest = self.manifest(&found).await?;
        *self.planned.lock() = Some((Instant::now(), found.clone(), manifest.clone()));
        Ok((found, manifest))
    }

    /// Keeps the schedules of all sites from deleting a backup for a while.
    pub async fn pin(&self, found: &Found) {
        if self.book.lock().pins.get(&found.id).is_some_and(|at| now().since(*at) < PIN_RENEWAL) {
            return;
        }
        if let Err(error) = self.change(|book| book.pins.extend([(found.id.clone(), now())])).await {
            warn!(backup = found.view.backup, %error, "cannot store the pin of a backup");
        }
    }

    pub async fn manifest(&self, found: &Found) -> Result<Manifest, ApiProblem> {
        self.pin(found).await;
        let (store, file) = (self.store(Some(&found.view.store))?, format!("/{MANIFEST}"));
        let (restic, arguments) = (Restic::new(self, &store)?, ["dump", &found.id, &file]);
        let json = match restic.read(&arguments).await {
            // A prune may have moved the file meanwhile.
            Err(Failure { cause: Cause::Other, .. }) => restic.locking(&arguments, SHORT_WAIT).await,
            read => read,
        };
        Manifest::parse(&json?)
    }

    /// Writes a backup's files to this site's disk, and syncs them.
    pub async fn download(&self, found: &Found, progress: Progress<'_>) -> Result<Scratch, ApiProblem> {
        let (store, scratch) = (self.store(Some(&found.view.store))?, Scratch::new(&self.context)?);
        let (total, free) = (found.view.size_bytes, free_bytes(&scratch.0).map_err(local)?);
        let no_room = || {
            ApiProblem::new(
                Kind::Conflict,
                format!("the site has no room for the backup's {} MiB or more", total >> 20),
            )
            .remedy("free space in its data directory, or choose another `--site`")
        };
        if free < total.saturating_add(SPARE_BYTES) {
            return Err(no_room());
        }
        let restic = Restic::new(self, &store)?;
        // restic 0.14 reports no progress of a restore. It also fills the holes of files, and so may need more than `total`.
        let report = async {
            while let left @ SPARE_BYTES.. = free_bytes(&scratch.0).unwrap_or(free) {
                progress(free.saturating_sub(left).min(total), total);
                self.pin(found).await;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        let restored = tokio::select! {
            restored = Box::pin(restore(&restic, &found.id, &scratch.0)) => {
                restored.map_err(|failure| if failure.cause == Cause::Full { no_room() } else { failure.into() })
            }
            () = report => Err(no_room()),
        };
        if restored.as_ref().is_err_and(|problem| problem.kind == Kind::Conflict) {
            // restic was killed, and has left its lock.
            drop(restic.sweep_locks().await);
        }
        restored?;
        let directory = std::fs::File::open(&scratch.0).map_err(local)?;
        blocking(move || rustix::fs::syncfs(directory).map_err(local)).await.map(|()| scratch)
    }
}

/// Runs `restic restore` with a lock. A store that is full, read-only, or locked by a site that may be lost is read without one.
pub(super) async fn restore(restic: &Restic<'_>, id: &str, directory: &Path) -> Result<String, Failure> {
    let target = format!("--target={}", directory.display());
    let mut arguments = vec!["restore", "--quiet", id, &target];
    arguments.extend(restic.run(&["restore", "--help"]).await?.contains("--sparse").then_some("--sparse"));
    let refusal = match restic.locking(&arguments, SHORT_WAIT).await {
        Err(failure) if failure.lacks_lock => failure.cause,
        restored => return restored,
    };
    match restic.read(&arguments).await {
        // The lock was that of a running prune.
        Err(failure) if refusal == Cause::Locked && failure.cause == Cause::Other => {
            let directory = directory.to_owned();
            let empty = move || godwit_os::disk::remove_tree(&directory).and_then(|()| Scratch::create(&directory));
            blocking(move || empty().map_err(local)).await.map_err(|_| failure)?;
            restic.locking(&arguments, LONG_WAIT).await
        }
        restored => restored,
    }
}
