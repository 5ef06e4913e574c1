//! Lists, finds, downloads and deletes backups. Their snapshots' tags say whose they are, so a store needs no ledger.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{BackupList, BackupStore, BackupView};
use godwit_containers::disk::free_bytes;
use godwit_protocol::{ContainerId, Time};
use serde::Deserialize;

use super::manifest::{MANIFEST, Manifest};
use super::restic::{Cause, Failure, Restic, UNREADABLE};
use super::{Backups, Progress, Scratch, blocking, local};

/// The tag of all of Godwit's snapshots. A repository may hold others too.
const OURS: &str = "godwit";

/// The length of restic's short ids.
pub(super) const SHORT_ID: usize = 8;

/// The time for which a deletion waits until other sites' backups have ended.
pub(super) const DELETION_WAIT: Duration = Duration::from_secs(30);

/// The room that a download leaves to the site.
const SPARE_BYTES: u64 = 128 << 20;

/// An item of `restic snapshots --json`.
#[derive(Deserialize)]
struct Snapshot {
    id: String,
    hostname: String,
    tags: Vec<String>,
}

/// A backup in a store.
#[derive(Clone)]
pub(crate) struct Found {
    /// The snapshot's whole id.
    pub id: String,
    pub view: BackupView,
    /// The container whose schedule took it.
    pub(super) schedule: Option<ContainerId>,
}

/// A name as a part of a tag, which restic would split at a comma.
pub(super) fn escaped(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    name.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02x}") })
        .collect()
}

/// The argument of `--tag`.
pub(super) fn tags(view: &BackupView, mesh: &str, schedule: Option<ContainerId>) -> String {
    let mut tags = vec![format!("{OURS},mesh={mesh},taken={},bytes={}", view.taken_ms.0, view.size_bytes)];
    tags.extend(view.containers.iter().map(|name| format!("container={name}")));
    tags.extend(view.tenant.iter().map(|name| format!("tenant={name}")));
    tags.extend(schedule.map(|container| format!("schedule={container}")));
    tags.extend(view.memory.then(|| "memory".to_owned()));
    tags.extend(super::lineage::tags(view));
    tags.join(",")
}

impl Snapshot {
    fn values(&self, key: &'static str) -> impl Iterator<Item = String> {
        let values = self.tags.iter().filter_map(move |tag| tag.strip_prefix(key)?.strip_prefix('='));
        values.map(|value| value.replace(char::is_control, " "))
    }

    fn read(&self, store: &str, mesh: &str) -> Option<Found> {
        let schedule = self.values("schedule").find_map(|id| id.parse().ok());
        let view = BackupView {
            backup: self.id.get(..SHORT_ID)?.to_owned(),
            store: store.to_owned(),
            containers: self.values("container").collect(),
            tenant: self.values("tenant").next(),
            site_name: self.hostname.replace(char::is_control, " "),
            taken_ms: Time(self.values("taken").next()?.parse().ok()?),
            size_bytes: self.values("bytes").next()?.parse().ok()?,
            memory: self.tags.iter().any(|tag| tag == "memory"),
            scheduled: schedule.is_some(),
            other_mesh: self.values("mesh").all(|its| its != mesh),
            ..super::lineage::from_tags(|key| self.values(key).collect())
        };
        Some(Found { id: self.id.clone(), view, schedule })
    }
}

impl Found {
    /// Whether a user who is confined to `viewer` may know of it. Another mesh's tenant of the same name is a stranger.
    fn is_shown_to(&self, viewer: Option<&str>) -> bool {
        viewer.is_none() || self.view.tenant == viewer.map(escaped) && !self.view.other_mesh
    }

    pub(super) fn has_id(&self, prefix: &str) -> bool {
        prefix.len() >= SHORT_ID && self.id.starts_with(prefix)
    }
}

pub(super) fn not_found(name: &str) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("there is no backup `{name:.64}`"))
        .remedy("`godwit backup list` shows their ids")
}

impl Backups {
    /// The mark of this mesh in tags.
    pub(super) fn mesh_tag(&self) -> String {
        format!("{:.16}", self.context.net.mesh().to_string())
    }

    /// A store's backups, and the problem of those that cannot be read.
    pub(super) async fn snapshots(&self, store: &BackupStore) -> Result<(Vec<Found>, Option<ApiProblem>), ApiProblem> {
        let output = Restic::new(&self.context, store)?.read(&["snapshots", "--json", "--tag", OURS]).await?;
        let listed: Option<Vec<Snapshot>> = serde_json::from_str(output.lines().last().unwrap_or_default())
            .map_err(|error| ApiProblem::failed(&error))?;
        // Another site may have deleted a snapshot during the listing.
        let is_damaged =
            |line: &str| line.contains(UNREADABLE) && !line.contains("no such file") && !line.contains("not exist");
        let damage = output.lines().rev().skip(1).any(is_damaged).then(|| {
            ApiProblem::new(
                Kind::Failed,
                format!("the store `{}` has a damaged backup, which `restic check` names", store.name),
            )
        });
        Ok((listed.iter().flatten().filter_map(|one| one.read(&store.name, &self.mesh_tag())).collect(), damage))
    }

    /// The backups that a viewer sees, the oldest first, and the problems of some stores. Fails if none can be read.
    pub(super) async fn survey(
        &self,
        store: Option<&str>,
        viewer: Option<&str>,
    ) -> Result<(Vec<Found>, Vec<ApiProblem>), ApiProblem> {
        let _turn = self.readers.acquire().await;
        let (stores, mut found, mut failed) = (self.stores_named(store)?, Vec::new(), Vec::new());
        let mut is_read = false;
        for listed in join_all(stores.iter().map(|store| self.snapshots(store)).collect::<Vec<_>>()).await {
            match listed {
                Ok((all, damage)) => {
                    found.extend(all.into_iter().filter(|one| one.is_shown_to(viewer)));
                    failed.extend(damage);
                    is_read = true;
                }
                Err(problem) => failed.push(problem),
            }
        }
        found.sort_by_key(|one| one.view.taken_ms);
        if is_read { Ok((found, failed)) } else { Err(failed.remove(0)) }
    }

    pub async fn list(&self, store: Option<&str>, viewer: Option<&str>) -> Result<BackupList, ApiProblem> {
        let (found, failed) = self.survey(store, viewer).await?;
        let failed = failed.into_iter().map(|problem| problem.error).collect();
        Ok(BackupList { backups: found.into_iter().map(|one| one.view).collect(), failed })
    }

    pub async fn manifest(&self, found: &Found) -> Result<Manifest, ApiProblem> {
        let store = self.store(Some(&found.view.store))?;
        Manifest::parse(&Restic::new(&self.context, &store)?.read(&["dump", &found.id, &format!("/{MANIFEST}")]).await?)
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
        let (restic, target) = (Restic::new(&self.context, &store)?, format!("--target={}", scratch.0.display()));
        let mut arguments = vec!["restore", "--quiet", &found.id, &target];
        arguments.extend(restic.run(&["restore", "--help"]).await?.contains("--sparse").then_some("--sparse"));
        // restic 0.14 reports no progress of a restore. It also fills the holes of files, and so may need more than `total`.
        let report = async {
            while let left @ SPARE_BYTES.. = free_bytes(&scratch.0).unwrap_or(free) {
                progress(free.saturating_sub(left).min(total), total);
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        let restored =
            tokio::select! { restored = restic.read(&arguments) => restored, () = report => return Err(no_room()) };
        restored.map_err(|failure| if failure.cause == Cause::Full { no_room() } else { failure.into() })?;
        let directory = std::fs::File::open(&scratch.0).map_err(local)?;
        blocking(move || rustix::fs::syncfs(directory).map_err(local)).await.map(|()| scratch)
    }

    pub async fn remove(&self, id: &str, store: Option<&str>) -> Result<(), ApiProblem> {
        let (found, mut failed) = self.survey(store, None).await?;
        let found =
            found.iter().find(|one| one.has_id(id)).ok_or_else(|| failed.pop().unwrap_or_else(|| not_found(id)))?;
        let (store, _writer) = (self.store(Some(&found.view.store))?, self.writer(&found.view.store).await);
        Ok(forget(&Restic::new(&self.context, &store)?, &[&found.id], true).await?)
    }
}

/// Deletes snapshots. Only `prunes` frees their space.
pub(super) async fn forget(restic: &Restic<'_>, ids: &[&str], prunes: bool) -> Result<(), Failure> {
    let arguments = [&["forget", "--quiet"], prunes.then_some("--prune").as_slice(), ids].concat();
    restic.write(Path::new("/"), &arguments, DELETION_WAIT, &|_, _| ()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_sees_only_its_own_backups_of_this_mesh() {
        let seen = |tenant: Option<&str>, mesh| {
            let view = BackupView { tenant: tenant.map(escaped), ..BackupView::default() };
            let tags = tags(&view, mesh, None).split(',').map(str::to_owned).collect();
            let found = Snapshot { id: "0".repeat(64), hostname: String::new(), tags }.read("vault", "here").unwrap();
            [None, Some("acme")].map(|viewer| found.is_shown_to(viewer))
        };
        assert_eq!(seen(Some("acme"), "here"), [true, true]);
        for (tenant, mesh) in [(None, "here"), (Some("acme,x"), "here"), (Some("acme"), "there")] {
            assert_eq!(seen(tenant, mesh), [true, false]);
        }
    }
}
