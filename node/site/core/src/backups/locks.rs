//! Removes the abandoned locks of a store, without comparing clocks.
//!
//! `restic unlock` removes each lock whose date is 30 minutes behind the local clock, and so a live one if either clock is wrong.
//! A running restic replaces its lock by a file with a new id every five minutes, which any site can observe.
//!
//! Invariant: a lock is removed only if this process has seen its id [`ABANDONED`] ago, or if it is of an ended restic of this site.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_os::deadline::program::within;
use godwit_os::deadline::scaled;
use serde::Deserialize;
use tokio::process::Command;
use tracing::{info, warn};

use super::blocking;
use super::location::{Location, sftp_path};
use super::restic::{Failure, Restic};

/// restic's own limit. From 0.15 on it gives up before that if it cannot replace its lock.
const ABANDONED: Duration = Duration::from_secs(30 * 60);

/// The most locks that one sweep reads, since each takes a run of restic.
const READ_MAX: usize = 4;

const SFTP_WAIT: Duration = Duration::from_secs(60);

/// The output of `restic cat lock`.
#[derive(Default, Deserialize)]
struct Holder {
    hostname: String,
    pid: u32,
}

/// The locks that a store had at its last listing: when this process first saw each, and its holder once that is read.
#[derive(Default)]
pub(super) struct SeenLocks(BTreeMap<String, (Instant, Option<Holder>)>);

impl SeenLocks {
    /// Takes the output of `restic list locks`, and returns the ids that are to be read.
    fn observe(&mut self, listing: &str, now: Instant) -> Vec<String> {
        let ids = listing.lines().filter(|id| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
        self.0 = ids.map(|id| (id.to_owned(), self.0.remove(id).unwrap_or((now, None)))).collect();
        self.0.iter().filter(|(_, (_, holder))| holder.is_none()).map(|(id, _)| id.clone()).take(READ_MAX).collect()
    }

    fn abandoned(&self, now: Instant, has_ended: impl Fn(&Holder) -> bool) -> Vec<String> {
        let abandoned = self.0.iter().filter(|(_, (seen, holder))| {
            now.duration_since(*seen) >= ABANDONED || holder.as_ref().is_some_and(&has_ended)
        });
        abandoned.map(|(id, _)| id.clone()).collect()
    }
}

impl Restic<'_> {
    /// Removes the abandoned locks. Fails only if the store cannot be read.
    pub async fn sweep_locks(&self) -> Result<(), Failure> {
        let (listing, listed) = (self.read(&["list", "locks"]).await?, Instant::now());
        let unread = self.locks.lock().observe(&listing, listed);
        for id in unread {
            // Only its age counts for a lock that cannot be read.
            let text = self.read(&["cat", "lock", &id]).await.unwrap_or_default();
            let holder = serde_json::from_str(&text).unwrap_or_default();
            self.locks.lock().0.entry(id).and_modify(|(_, its)| *its = Some(holder));
        }
        let has_ended =
            |it: &Holder| it.hostname == self.hostname() && !Path::new(&format!("/proc/{}", it.pid)).exists();
        let abandoned = self.locks.lock().abandoned(listed, has_ended);
        let are_all = abandoned.len() == listing.lines().count();
        if abandoned.is_empty() || !are_all && Location::of(self.store).ok() == Some(Location::S3) {
            return Ok(());
        }
        match self.remove_locks(abandoned.clone()).await {
            Ok(()) => info!(store = self.store.name, locks = ?abandoned, "removed abandoned locks"),
            Err(problem) => warn!(store = self.store.name, %problem, "cannot remove an abandoned lock"),
        }
        Ok(())
    }

    /// Deletes the locks' files, because restic has no command that removes a lock by its id.
    async fn remove_locks(&self, ids: Vec<String>) -> Result<(), ApiProblem> {
        match Location::of(self.store)? {
            Location::Directory(path) => {
                let locks = path.join("locks");
                let remove = move |id: String| match std::fs::remove_file(locks.join(id)) {
                    Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(ApiProblem::failed(&error)),
                    _ => Ok(()),
                };
                blocking(move || ids.into_iter().try_for_each(remove)).await
            }
            Location::Sftp { .. } => {
                let path = sftp_path(&self.store.location).replace('\\', "\\\\").replace('"', "\\\"");
                let batch = Vec::from_iter(ids.iter().map(|id| format!("rm -- \"{path}/locks/{id}\"\n"))).concat();
                let mut command = Command::new("sftp");
                command.arg("-F").arg(self.ssh_config()).args(["-b", "-", "store"]);
                let ended = within(scaled(SFTP_WAIT), &mut command).input(batch.as_bytes()).output().await;
                let status = ended.map_err(|error| ApiProblem::failed(&error))?.status;
                status.success().then_some(()).ok_or_else(|| ApiProblem::new(Kind::Failed, format!("sftp: {status}")))
            }
            // The store has no other lock. One that appears meanwhile cannot look 30 minutes old, because S3 refuses the
            // signature of a client whose clock is 15 minutes off.
            Location::S3 => Ok(self.run(&["unlock"]).await.map(drop)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_abandoned_only_after_half_an_hour_without_a_refresh() {
        let (mut seen, began, crashed) = (SeenLocks::default(), Instant::now(), "f".repeat(64));
        for minute in 0..90 {
            let now = began + Duration::from_secs(60 * minute);
            seen.observe(&format!("{crashed}\n{:064x}\n../config\n", minute / 5), now);
            assert_eq!(seen.abandoned(now, |_| false), Vec::from_iter((minute >= 30).then(|| crashed.clone())));
        }
        assert_eq!(seen.0.len(), 2);
    }
}
