//! Finds the backup that an id, a container's name or a volume's name means.
//!
//! Invariant: a name never chooses between lineages, because the newer one may be the empty successor of what was lost.
//! Nor does it choose where the backups' times do not say which has the latest data.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{BackupView, RestoreBackup};
use godwit_options::clock::now;
use godwit_protocol::Time;
use time::UtcDateTime;

use super::catalog::{escaped, not_found};
use super::{Backups, Found};

/// The most lineages that a refusal lists.
const LISTED_MAX: usize = 8;

impl Backups {
    /// The backup with the request's id, or else the newest of its container or volume.
    pub(super) async fn find(&self, request: &RestoreBackup, viewer: Option<&str>) -> Result<Found, ApiProblem> {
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
    pub fn is_untagged(&self) -> bool {
        self.data_digest.is_none() && !self.view.containers.is_empty()
    }

    /// Another of a name's backups, which are given oldest first, that may be meant instead of this newest one, and the reason.
    pub fn rival<'a>(&self, named: &[&'a Self], now: Time) -> Option<(&'a Self, &'static str)> {
        let last = |wanted: &dyn Fn(&Self) -> bool| named.iter().copied().rfind(|one| wanted(one));
        let timely = last(&|one| !one.is_postdated(now)).filter(|_| self.is_postdated(now));
        // A mesh that has succeeded another began after that one's last backup. A drill's copy ran beside the original.
        let began = named.iter().find(|one| one.mesh == self.mesh).map_or(self.view.taken_ms, |one| one.view.taken_ms);
        let parallel = last(&|one| one.mesh != self.mesh && one.view.taken_ms > began).filter(|_| self.view.other_mesh);
        // A schedule of 0.3.0 names its container, whose id is the lineage of the files outside named volumes.
        let lineages = &self.view.container_lineages;
        let predecessor = last(&|one| one.schedule.is_some() && one.is_untagged()).filter(|one| {
            let (Some(id), [name]) = (one.schedule, &one.view.containers[..]) else { return false };
            !self.view.volumes.values().any(Option::is_none)
                && lineages.get(name).is_some_and(|lineage| !id.to_string().starts_with(lineage))
        });
        (timely.map(|one| (one, "its newest backup is dated in the future")))
            .or(parallel.map(|one| (one, "two other meshes have backed it up side by side")))
            .or(predecessor.map(|one| (one, "it was created anew since its backups by 0.3.0")))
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
pub fn overlap(one: &BackupView, other: &BackupView) -> bool {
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
    let chosen = named.iter().copied().max_by_key(|one| !one.view.other_mesh).ok_or_else(|| not_found(name))?;
    let error = if heads.len() > 1 {
        format!(
            "`{name:.64}` has backups of {} lineages, because it was created anew. The newest of each: {}",
            heads.len(),
            summaries(&heads)
        )
    } else if let Some((rival, why)) = chosen.rival(&named, now()) {
        format!("`{name:.64}` could mean two backups, because {why}: {}", summaries(&[&chosen.view, &rival.view]))
    } else {
        return Ok(chosen);
    };
    Err(ApiProblem::new(Kind::Conflict, error).remedy(
        "restore the one with the wanted data by its id, and keep any `--volume`; `godwit backup list` shows all backups",
    ))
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

pub fn summaries(views: &[&BackupView]) -> String {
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

    fn found((container, tags): (&str, &str)) -> Found {
        Found {
            id: tags.to_owned(),
            view: BackupView { containers: vec![container.to_owned()], ..view(tags) },
            mesh: String::new(),
            schedule: None,
            data_digest: (!tags.is_empty()).then(String::new),
            state_digest: None,
        }
    }

    fn is_chosen(backups: &[Found]) -> bool {
        newest(backups.iter().collect(), "db", BackupView::has_lineage_of).is_ok()
    }

    #[test]
    fn a_name_does_not_choose_between_other_meshes_that_ran_side_by_side() {
        // Each letter is the mesh of one backup, and `h` is this mesh.
        for (meshes, expected) in [("aabb", true), ("abab", false), ("abba", false), ("hahb", true), ("abc", true)] {
            let backups = (1..).zip(meshes.chars()).map(|(at, mesh)| {
                let mut one = Found { mesh: mesh.to_string(), ..found(("db", "volume=a:1")) };
                (one.view.taken_ms, one.view.other_mesh) = (Time(at), mesh != 'h');
                one
            });
            assert_eq!(is_chosen(&Vec::from_iter(backups)), expected, "{meshes}");
        }
    }

    #[test]
    fn a_name_does_not_take_a_backup_of_the_future_for_the_newest() {
        let mut backups = [("db", "volume=a:1"); 2].map(found);
        backups[1].view.taken_ms = Time(now().0 + 86_400_000);
        assert!(!is_chosen(&backups) && is_chosen(&backups[1..]));
    }

    #[test]
    fn a_schedule_of_the_last_release_names_the_lineage_of_its_container() {
        for (tags, expected) in [("lineage=db:0101010101010101", true), ("lineage=db:0202020202020202", false)] {
            let released = Found { schedule: Some(godwit_protocol::ContainerId([1; 16])), ..found(("db", "")) };
            assert_eq!(is_chosen(&[released, found(("db", tags))]), expected);
        }
    }

    #[test]
    fn a_volumes_name_counts_the_untagged_backups_of_its_containers() {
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
