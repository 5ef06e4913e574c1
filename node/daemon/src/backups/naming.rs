//! Finds the backup that an id, a container's name or a volume's name means.
//!
//! Invariant: a name never chooses between lineages, because the newer one may be the empty successor of what was lost.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{BackupView, RestoreBackup};
use time::UtcDateTime;

use super::catalog::{escaped, not_found};
use super::{Backups, Found};

/// The most lineages that a refusal lists.
const LISTED_MAX: usize = 8;

impl Backups {
    /// The backup with the request's id, or else the newest of its container or volume.
    pub async fn find(&self, request: &RestoreBackup, viewer: Option<&str>) -> Result<Found, ApiProblem> {
        let (name, tenant) = (&request.backup, request.tenant.as_deref().map(escaped));
        let (found, mut failed) = self.survey(request.store.as_deref(), viewer).await?;
        if let Some(one) = found.iter().find(|one| one.has_id(name)) {
            return Ok(one.clone());
        }
        if let Some(problem) = failed.pop() {
            return Err(problem.remedy("the newest backup may be missing, so give an id from `godwit backup list`, or a `--store` that answers"));
        }
        let own = found.iter().filter(|one| one.view.tenant == tenant);
        if let Some(volume) = request.volume.as_ref().filter(|_| name.is_empty()) {
            return newest_with_volume(&Vec::from_iter(own), volume).cloned();
        }
        let named = Vec::from_iter(own.clone().filter(|one| one.view.containers.contains(&escaped(name))));
        if named.is_empty() {
            return Err(own.rev().find_map(|one| other_meaning(&one.view, name)).unwrap_or_else(|| not_found(name)));
        }
        newest(named, name, BackupView::has_lineage_of).cloned()
    }
}

impl Found {
    /// Whether 0.3.0 took it, whose tags name no project, fleet or volume.
    pub(super) fn is_untagged(&self) -> bool {
        self.data_digest.is_none() && !self.view.containers.is_empty()
    }
}

/// The refusal of a name that is a backup's project, fleet or volume. Its kind lets the CLI go on to restore a project.
fn other_meaning(view: &BackupView, name: &str) -> Option<ApiProblem> {
    let tag = Some(escaped(name));
    let (meaning, remedy) = if view.project == tag || view.fleet == tag {
        let remedy = format!("name one of its containers, such as {}", view.containers.first()?);
        (if view.project == tag { "project" } else { "fleet" }, remedy)
    } else if view.volumes.contains_key(name) {
        ("volume", format!("restore it with `--volume {name}`, or name a container that uses it"))
    } else {
        return None;
    };
    let error = format!("`{name:.64}` is a {meaning}, and there is no backup of a container with that name");
    Some(ApiProblem::new(Kind::NotFound, error).remedy(remedy))
}

/// Whether two backups have a container of the same name.
pub(super) fn overlap(one: &BackupView, other: &BackupView) -> bool {
    one.containers.iter().any(|name| other.containers.contains(name))
}

/// The newest backup with a volume. An untagged backup is taken to hold it if another backup of its container does.
fn newest_with_volume<'a>(all: &[&'a Found], volume: &str) -> Result<&'a Found, ApiProblem> {
    let lists = |one: &Found| one.view.volumes.contains_key(volume);
    let may_hold = |one: &Found| one.is_untagged() && all.iter().any(|its| lists(its) && overlap(&its.view, &one.view));
    let lineage = |view: &BackupView| view.volumes.get(volume).cloned().flatten();
    let holding = all.iter().copied().filter(|one| lists(one) || may_hold(one)).collect();
    newest(holding, volume, |one, other| lineage(one) == lineage(other))
}

/// The newest of a name's backups, which are given oldest first, if they are of one lineage. This mesh's own come first.
fn newest<'a>(
    named: Vec<&'a Found>,
    name: &str,
    is_same: impl Fn(&BackupView, &BackupView) -> bool,
) -> Result<&'a Found, ApiProblem> {
    let heads = newest_of_each(named.iter().rev().map(|one| &one.view), is_same);
    if heads.len() > 1 {
        let error = format!(
            "`{name:.64}` has backups of {} lineages, because it was created anew. The newest of each: {}",
            heads.len(),
            summaries(&heads)
        );
        return Err(ApiProblem::new(Kind::Conflict, error)
            .remedy("restore the one with the wanted data by its id, and keep any `--volume`; `godwit backup list` shows all backups"));
    }
    named.into_iter().max_by_key(|one| !one.view.other_mesh).ok_or_else(|| not_found(name))
}

/// The newest backup of each lineage.
pub(super) fn newest_of_each<'a>(
    newest_first: impl Iterator<Item = &'a BackupView>,
    is_same: impl Fn(&BackupView, &BackupView) -> bool,
) -> Vec<&'a BackupView> {
    let mut heads: Vec<&BackupView> = Vec::new();
    for view in newest_first {
        if !heads.iter().any(|head| is_same(head, view)) {
            heads.push(view);
        }
    }
    heads
}

pub(super) fn summaries(views: &[&BackupView]) -> String {
    Vec::from_iter(views.iter().copied().take(LISTED_MAX).map(summary)).join("; ")
}

fn summary(view: &BackupView) -> String {
    let at =
        UtcDateTime::from_unix_timestamp((view.taken_ms.0 / 1000).cast_signed()).unwrap_or(UtcDateTime::UNIX_EPOCH);
    let taken = format!("{} {:02}:{:02}:{:02}", at.date(), at.hour(), at.minute(), at.second());
    let mesh = if view.other_mesh { " of another mesh" } else { "" };
    format!("{} ({taken} UTC, {} KiB, at {:.63}{mesh})", view.backup, view.size_bytes >> 10, view.site_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::lineage::{from_tags, tags};

    fn view(all: &str) -> BackupView {
        let view = from_tags(|key| {
            all.split(',').filter_map(|tag| Some(tag.strip_prefix(key)?.strip_prefix('=')?.to_owned())).collect()
        });
        assert_eq!(tags(&view).join(","), all);
        view
    }

    #[test]
    fn only_data_that_was_created_anew_begins_a_lineage() {
        // A backup of 0.3.0 has no tags, and a volume of 0.3.0 has no lineage.
        for (backups, lineages) in [
            (["volume=a:1", "project=shop,volume=a:1,volume=added:2"], 1),
            (["volume=a:1", "volume=renamed:1"], 1),
            (["volume=a:1,volume=b:2", "volume=a:1,volume=b:3"], 2),
            (["volume=a:1", "volume=b:2"], 2),
            (["", ""], 1),
            (["", "volume=a:,volume=added:2"], 1),
            (["", "lineage=db:1"], 1),
            (["", "volume=a:1"], 2),
            (["volume=a:", "volume=a:1"], 2),
            (["lineage=db:1", "lineage=db:1"], 1),
            (["volume=a:1,lineage=db:1", "volume=a:1,lineage=db:2"], 2),
        ] {
            let views = backups.map(view);
            assert_eq!(newest_of_each(views.iter(), BackupView::has_lineage_of).len(), lineages, "{backups:?}");
            assert_eq!(newest_of_each(views.iter().rev(), BackupView::has_lineage_of).len(), lineages, "{backups:?}");
        }
    }

    #[test]
    fn a_volumes_name_counts_the_untagged_backups_of_its_containers() {
        let found = |(container, tags): (&str, &str)| Found {
            id: tags.to_owned(),
            view: BackupView { containers: vec![container.to_owned()], ..view(tags) },
            schedule: None,
            data_digest: (!tags.is_empty()).then(String::new),
            state_digest: None,
        };
        for (backups, chosen) in [
            ([("db", ""), ("db", "volume=a:1")], None),
            ([("db", "volume=a:"), ("db", "")], Some("")),
            ([("db", "volume=a:1"), ("web", "")], Some("volume=a:1")),
        ] {
            let all = backups.map(found);
            assert_eq!(newest_with_volume(&all.each_ref(), "a").ok().map(|one| one.id.as_str()), chosen);
        }
    }
}
