//! Chooses the backups that together restore a project or a fleet. Does no IO.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::BackupView;

/// The backups to restore, each as its index in the list from which it was chosen.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Selection {
    /// Single containers and groups. Those with volumes come first, because the others usually depend on them.
    pub singles: Vec<usize>,
    /// The members of each fleet, the newest backup first.
    pub fleets: BTreeMap<String, Vec<usize>>,
    pub notes: Vec<String>,
}

/// The names by which a project lists a backup's containers.
fn services_of(backup: &BackupView) -> &[String] {
    if backup.fleet.is_some() { backup.fleet.as_slice() } else { &backup.containers }
}

fn overlap(one: &BackupView, other: &BackupView) -> bool {
    one.containers.iter().any(|name| other.containers.contains(name))
}

impl Selection {
    /// Takes the newest backup of each container of these services. `backups` has the oldest first.
    pub fn newest(backups: &[&BackupView], services: &BTreeSet<String>) -> Self {
        let (mut this, mut seen, mut missing) = (Self::default(), BTreeSet::new(), services.clone());
        let mut former = BTreeSet::new();
        for (index, backup) in backups.iter().enumerate().rev() {
            let names = services_of(backup);
            if !names.iter().any(|name| services.contains(name)) {
                former.extend(names.iter().map(String::as_str));
                continue;
            }
            // A service may have become a fleet, or have ceased to be one.
            let is_open = names.iter().any(|name| missing.contains(name))
                || backup.fleet.as_ref().is_some_and(|fleet| this.fleets.contains_key(fleet));
            if !is_open || backup.containers.iter().any(|name| seen.contains(name)) {
                continue;
            }
            seen.extend(backup.containers.iter().cloned());
            missing.retain(|name| !names.contains(name));
            match &backup.fleet {
                Some(fleet) => this.fleets.entry(fleet.clone()).or_default().push(index),
                None => this.singles.push(index),
            }
        }
        this.singles.sort_by_key(|index| (backups[*index].volumes.is_empty(), &backups[*index].containers));
        this.notes.extend(missing.iter().map(|name| {
            format!("{name} is not restored: the project has no backup of it, and `godwit apply` creates it anew")
        }));
        this.notes.extend(former.iter().map(|name| {
            format!("{name} is not restored: the project no longer had it. `godwit backup restore {name}` restores it")
        }));
        this
    }

    pub fn indexes(&self) -> Vec<usize> {
        self.singles.iter().chain(self.fleets.values().flatten()).copied().collect()
    }

    /// Refuses if a service also has backups of another lineage, as after `down --volumes` and `apply`.
    pub fn check_lineages(&self, backups: &[&BackupView]) -> Result<(), ApiProblem> {
        let chosen = self.indexes().into_iter().map(|index| backups[index]);
        let rival_of = |new: &BackupView| {
            backups
                .iter()
                .rposition(|old| overlap(old, new) && !old.volumes.is_empty() && !old.shares_volumes_with(new))
        };
        let renewed: Vec<_> = chosen.filter_map(|new| Some((rival_of(new)?, new))).collect();
        let Some(last_rival) = renewed.iter().map(|(rival, _)| *rival).max() else { return Ok(()) };
        let is_unaffected = |backup: &&&BackupView| renewed.iter().all(|(_, new)| !overlap(backup, new));
        let before = last_rival + backups[last_rival + 1..].iter().take_while(is_unaffected).count();
        let pairs = renewed.iter().map(|(rival, new)| {
            format!("{} ({} and the later {})", new.containers.join(", "), backups[*rival].backup, new.backup)
        });
        let error = format!(
            "volumes were created anew, so there are backups of two lineages: {}",
            Vec::from_iter(pairs).join("; ")
        );
        let [earlier, later] = [before, backups.len() - 1].map(|index| &backups[index].backup);
        Err(ApiProblem::new(Kind::Conflict, error)
            .remedy(format!("`--until {earlier}` restores the earlier data, and `--until {later}` the later")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `CONTAINERS/FLEET/LINEAGE`. A backup's id is its index.
    fn select(backups: &str, services: &str) -> (Selection, Result<(), ApiProblem>) {
        let backup = |(index, word): (usize, &str)| {
            let part = |at| word.split('/').nth(at).filter(|part| !part.is_empty()).map(str::to_owned);
            BackupView {
                backup: index.to_string(),
                containers: part(0).unwrap().split(',').map(str::to_owned).collect(),
                fleet: part(1),
                volumes: part(2).map(|lineage| ("data".to_owned(), Some(lineage))).into_iter().collect(),
                ..BackupView::default()
            }
        };
        let owned: Vec<_> = backups.split(' ').enumerate().map(backup).collect();
        let backups = Vec::from_iter(&owned);
        let selection = Selection::newest(&backups, &services.split(' ').map(str::to_owned).collect());
        let checked = selection.check_lineages(&backups);
        (selection, checked)
    }

    #[test]
    fn each_present_service_gets_its_newest_backup_and_the_others_are_named() {
        let backups = "old till db//a app db,dump//a till-s1/till/b till-s2/till/c till-s1/till/b app";
        let (Selection { singles, fleets, notes }, checked) = select(backups, "app db dump till new");
        assert_eq!((singles, fleets, checked), (vec![4, 8], [("till".to_owned(), vec![7, 6])].into(), Ok(())));
        assert_eq!(Vec::from_iter(notes.iter().map(|note| &note[..3])), ["new", "old"]);
    }

    #[test]
    fn two_lineages_are_refused_with_the_last_backup_of_each() {
        let remedy = select("db//a kv//b web kv//c db//d web", "db kv web").1.unwrap_err().remedy.unwrap();
        assert_eq!(remedy, "`--until 2` restores the earlier data, and `--until 5` the later");
    }
}
