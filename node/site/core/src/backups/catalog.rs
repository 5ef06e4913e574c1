//! Lists and deletes backups. Their snapshots' tags say whose they are, so a store needs no ledger.

use std::time::{Duration, Instant};

use futures::future::join_all;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{BackupList, BackupStore, BackupView};
use godwit_protocol::{ContainerId, Millis, Time};
use serde::Deserialize;

use super::Backups;
use super::restic::{Failure, Restic, SHORT_WAIT, UNREADABLE};

/// The tag of all of Godwit's snapshots. A repository may hold others too.
const OURS: &str = "godwit";

/// The length of restic's short ids.
pub(super) const SHORT_ID: usize = 8;

/// The most by which the clocks of two healthy meshes differ.
const CLOCK_SKEW_MAX: Millis = Millis(600_000);

pub(super) const LISTING: [&str; 4] = ["snapshots", "--json", "--tag", OURS];

/// An item of `restic snapshots --json`.
#[derive(Deserialize)]
struct Snapshot {
    id: String,
    hostname: String,
    tags: Vec<String>,
}

/// A backup in a store.
#[derive(Clone)]
pub struct Found {
    /// The snapshot's whole id.
    pub id: String,
    pub view: BackupView,
    /// The tag of the mesh that took it.
    pub mesh: String,
    /// The container whose schedule took it.
    pub schedule: Option<ContainerId>,
    /// The digests of its files and memory, and of all that it holds. A backup of 0.3.0 has none.
    pub(super) data_digest: Option<String>,
    pub(super) state_digest: Option<String>,
}

/// A name as a part of a tag, which restic would split at a comma.
pub fn escaped(name: &str) -> String {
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
        let origin = self.values("mesh").next().unwrap_or_default();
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
            other_mesh: origin != mesh,
            ..super::lineage::from_tags(|key| self.values(key).collect())
        };
        let [data_digest, state_digest] = ["data", "state"].map(|key| self.values(key).next());
        Some(Found { id: self.id.clone(), view, mesh: origin, schedule, data_digest, state_digest })
    }
}

impl Found {
    /// Whether a user who is confined to `viewer` may know of it. Another mesh's tenant of the same name is a stranger.
    pub(super) fn is_shown_to(&self, viewer: Option<&str>) -> bool {
        viewer.is_none() || self.view.tenant == viewer.map(escaped) && !self.view.other_mesh
    }

    /// Whether a clock that was ahead has dated it, so that its time does not give its place among the others.
    pub(super) fn is_postdated(&self, now: Time) -> bool {
        self.view.taken_ms.since(now) > CLOCK_SKEW_MAX
    }

    pub fn has_id(&self, prefix: &str) -> bool {
        prefix.len() >= SHORT_ID && self.id.starts_with(prefix)
    }
}

pub fn not_found(name: &str) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("there is no backup `{name:.64}`"))
        .remedy("`godwit backup list` shows their ids")
}

impl Backups {
    /// The mark of this mesh in tags.
    pub fn mesh_tag(&self) -> String {
        format!("{:.16}", self.context.net.mesh().to_string())
    }

    /// A store's backups, and the problem of those that cannot be read.
    pub(super) async fn snapshots(&self, store: &BackupStore) -> Result<(Vec<Found>, Option<ApiProblem>), ApiProblem> {
        self.read_listing(store, &Restic::new(self, store)?.read(&LISTING).await?)
    }

    pub(super) fn read_listing(
        &self,
        store: &BackupStore,
        output: &str,
    ) -> Result<(Vec<Found>, Option<ApiProblem>), ApiProblem> {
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
    pub async fn survey(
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

    pub async fn remove(&self, id: &str, store: Option<&str>) -> Result<(), ApiProblem> {
        let (found, mut failed) = self.survey(store, None).await?;
        let found =
            found.iter().find(|one| one.has_id(id)).ok_or_else(|| failed.pop().unwrap_or_else(|| not_found(id)))?;
        let (store, _writer) = (self.store(Some(&found.view.store))?, self.writer(&found.view.store).await);
        forget(&Restic::new(self, &store)?, &[&found.id], true, SHORT_WAIT).await?;
        *self.removed.lock() = Some(Instant::now());
        Ok(())
    }
}

/// Deletes snapshots. Only `prunes` frees their space.
pub(super) async fn forget(restic: &Restic<'_>, ids: &[&str], prunes: bool, wait: Duration) -> Result<(), Failure> {
    let arguments = [&["forget", "--quiet"], prunes.then_some("--prune").as_slice(), ids].concat();
    restic.locking(&arguments, wait).await.map(drop)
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
