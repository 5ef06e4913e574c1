//! Chooses the backups that together restore a project or a fleet. Does no IO.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::BackupView;
use godwit_protocol::ClientId;
use godwit_protocol::volume::is_read_only_copy;

use super::naming::{newest_of_each, overlap, summaries};

/// The backups of a project or a fleet, with the untagged ones that may be its own.
pub struct Candidates<'a> {
    /// The oldest first.
    pub backups: &'a [&'a BackupView],
    /// How many of them are not after `--until`.
    pub timely: usize,
    pub services: &'a BTreeSet<String>,
    /// The clients that this mesh has enrolled.
    pub clients: &'a BTreeSet<ClientId>,
}

/// The backups to restore, each as its index in the list from which it was chosen.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Single containers and groups. Those with volumes come first, because the others usually depend on them.
    pub singles: Vec<usize>,
    /// The members of each fleet, the newest backup first.
    pub fleets: BTreeMap<String, Vec<usize>>,
    /// The members whose clients are unenrolled. Their backups can only supply the fleet's definition.
    pub unenrolled: BTreeSet<usize>,
    pub failed: Vec<String>,
    pub notes: Vec<String>,
}

/// The names by which a project lists a backup's containers.
pub fn services_of(backup: &BackupView) -> &[String] {
    if backup.fleet.is_some() { backup.fleet.as_slice() } else { &backup.containers }
}

/// Among the candidates, only a backup of 0.3.0 has neither a project nor a fleet.
fn is_untagged(backup: &BackupView) -> bool {
    backup.project.is_none() && backup.fleet.is_none()
}

/// Whether a backup has a container with a service's name, or with a name that a member of such a fleet would have.
pub fn is_named_after(backup: &BackupView, services: &BTreeSet<String>) -> bool {
    backup
        .containers
        .iter()
        .any(|name| services.contains(name) || name.match_indices('-').any(|(at, _)| services.contains(&name[..at])))
}

impl Candidates<'_> {
    /// The services that are not listed, and whose volumes no later service has taken over. A list cannot tell a retired service
    /// from one that was lost with its site, or was just being replaced.
    fn absent_with_data(&self) -> BTreeSet<String> {
        let is_listed = |one: &&&BackupView| services_of(one).iter().any(|name| self.services.contains(name));
        let mut taken = BTreeSet::from_iter(self.backups.iter().filter(is_listed).flat_map(|one| one.volumes.keys()));
        let mut absent = BTreeSet::new();
        for one in self.backups[..self.timely].iter().rev().filter(|one| !is_listed(one)) {
            let data = Vec::from_iter(one.volumes.keys().filter(|name| !is_read_only_copy(name)));
            if !data.is_empty() && data.iter().all(|name| !taken.contains(name)) {
                absent.extend(services_of(one).iter().cloned());
            }
            taken.extend(data);
        }
        absent
    }

    /// A note if `--until` seems to divide the backups of one `backup create`, which takes them in the order of their names.
    fn divided_run(&self) -> Option<String> {
        let until = self.backups[..self.timely].last().filter(|one| !one.scheduled)?;
        let (mut last, mut names) = (until, Vec::new());
        for next in self.backups[self.timely..].iter().filter(|one| !one.scheduled) {
            if next.containers.iter().min() <= last.containers.iter().min() {
                break;
            }
            names.extend(next.containers.iter().map(String::as_str));
            last = next;
        }
        (!names.is_empty()).then(|| {
            let (names, until, last) = (names.join(", "), &until.backup, &last.backup);
            format!("`backup create` saved {names} after {until}; `--until {last}` covers those backups too")
        })
    }
}

impl Selection {
    /// Takes the newest timely backup of each container of the services. A container that has only later ones is a failure.
    pub fn newest(candidates: &Candidates<'_>) -> Self {
        let Candidates { backups, timely, services, clients } = *candidates;
        let absent = candidates.absent_with_data();
        let services = services | &absent;
        let (mut this, mut seen, mut missing) = (Self::default(), BTreeSet::<String>::new(), services.clone());
        let (mut former, mut open_fleets) = (BTreeSet::new(), BTreeSet::<String>::new());
        for index in (0..timely).rev().chain(timely..backups.len()) {
            let (backup, is_late) = (backups[index], index >= timely);
            let (names, id, subject) = (services_of(backup), &backup.backup, backup.containers.join(", "));
            let is_service = names.iter().any(|name| services.contains(name));
            if (is_service || is_untagged(backup)) && backup.containers.iter().any(|name| seen.contains(name)) {
                continue;
            }
            if is_untagged(backup) {
                let member = backups.iter().find(|other| other.fleet.is_some() && overlap(other, backup));
                let member = member.filter(|its| services_of(its).iter().any(|name| services.contains(name)));
                if member.is_some_and(|its| its.volumes.is_empty()) {
                    continue;
                }
                if member.is_some() || !is_service {
                    seen.extend(backup.containers.iter().cloned());
                    let lines = if member.is_some() { &mut this.failed } else { &mut this.notes };
                    lines.push(format!(
                        "{subject}: it is not restored, because its backup is of 0.3.0 and names no fleet; if it is a member, \
                         run `godwit backup restore {id} --replace` once its fleet exists"
                    ));
                    continue;
                }
            }
            if !is_service {
                former.extend(names.iter().filter(|_| !is_late).map(String::as_str));
                continue;
            }
            // A service may have become a fleet, or have ceased to be one.
            let is_open = names.iter().any(|name| missing.contains(name))
                || backup.fleet.as_ref().is_some_and(|fleet| open_fleets.contains(fleet))
                    && !(is_late && backup.volumes.is_empty());
            if !is_open {
                continue;
            }
            seen.extend(backup.containers.iter().cloned());
            missing.retain(|name| !names.contains(name));
            open_fleets.extend(backup.fleet.clone());
            let client = backup.slot.as_ref().and_then(|slot| slot.parse::<ClientId>().ok());
            if !backup.other_mesh && client.is_some_and(|client| !clients.contains(&client)) {
                this.unenrolled.insert(index);
                this.notes.push(format!(
                    "{subject} is not restored: its client is no longer enrolled. `godwit backup restore {id}` restores it"
                ));
            } else if is_late {
                this.failed.push(format!(
                    "{subject} is not restored: it has no backup up to `--until`. `godwit backup restore {id} --replace` \
                     restores its first later one"
                ));
            }
            match &backup.fleet {
                _ if is_late => {}
                Some(fleet) => this.fleets.entry(fleet.clone()).or_default().push(index),
                None => this.singles.push(index),
            }
        }
        this.singles.sort_by_key(|index| (backups[*index].volumes.is_empty(), &backups[*index].containers));
        this.failed.extend(missing.iter().map(|name| {
            format!("{name} is not restored: the project has no backup of it, and `godwit apply` creates it anew")
        }));
        this.notes.extend(absent.iter().map(|name| {
            format!("{name} is restored for its volumes, although the project lacked it at its last backup; remove it if it is retired")
        }));
        this.notes.extend(former.iter().map(|name| {
            format!("{name} is not restored: the project lacked it at its last backup. `godwit backup restore {name}` restores it")
        }));
        this.notes.extend(candidates.divided_run());
        this
    }

    pub fn indexes(&self) -> Vec<usize> {
        self.singles.iter().chain(self.fleets.values().flatten()).copied().collect()
    }

    /// Refuses if a service's volumes have another lineage in the timely `backups`, unless the user has chosen with `--until`.
    /// Any other lineage gets a note, because each `down` and `apply` begins one for the files outside volumes.
    pub fn check_lineages(&mut self, backups: &[&BackupView], has_chosen: bool) -> Result<(), ApiProblem> {
        let mut renewed: Vec<(usize, &BackupView)> = Vec::new();
        for index in self.indexes() {
            let Some(&new) = backups.get(index).filter(|_| !self.unenrolled.contains(&index)) else { continue };
            let namesakes = backups[..=index].iter().rev().copied().filter(|old| overlap(old, new));
            let rivals = newest_of_each(namesakes, BackupView::has_lineage_of).split_off(1);
            let of_volumes = rivals
                .iter()
                .find(|old| (is_untagged(old) || !old.volumes.is_empty()) && !old.shares_volumes_with(new));
            if let Some(rival) = of_volumes.filter(|_| !has_chosen) {
                renewed.extend(backups.iter().position(|one| one == rival).map(|at| (at, new)));
            } else if !rivals.is_empty() {
                self.notes.push(format!(
                    "{} was created anew, so {} may lack its earlier files. `godwit backup restore ID --replace` restores \
                     another lineage: {}",
                    new.containers.join(", "),
                    new.backup,
                    summaries(&rivals)
                ));
            }
        }
        let Some(last_rival) = renewed.iter().map(|(rival, _)| *rival).max() else { return Ok(()) };
        let is_unaffected = |backup: &&&BackupView| renewed.iter().all(|(_, new)| !overlap(backup, new));
        let before = last_rival + backups[last_rival + 1..].iter().take_while(is_unaffected).count();
        let pairs = renewed.iter().map(|(rival, new)| {
            format!("{} ({} and the later {})", new.containers.join(", "), backups[*rival].backup, new.backup)
        });
        let error = format!(
            "volumes were created anew, or were backed up by 0.3.0, so there are backups of two lineages: {}",
            Vec::from_iter(pairs).join("; ")
        );
        let [earlier, later] = [before, backups.len() - 1].map(|index| &backups[index].backup);
        Err(ApiProblem::new(Kind::Conflict, error).remedy(format!(
            "`--until {earlier}` restores the earlier data, and `--until {later}` the later. \
             Each applies to all services; for a mixture, restore single ones by their ids"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `CONTAINERS/FLEET/VOLUME'S LINEAGE/OWN LINEAGE/SLOT`, after a `?` if it is untagged. A backup's id is its index.
    /// A `|` stands for `--until`.
    fn select(words: &str, services: &str) -> (Selection, Result<(), ApiProblem>) {
        let backup = |(index, word): (usize, &str)| {
            let parts = Vec::from_iter(word.trim_start_matches('?').split('/'));
            let part = |at: usize| parts.get(at).copied().filter(|part| !part.is_empty()).map(str::to_owned);
            BackupView {
                backup: index.to_string(),
                containers: parts[0].split(',').map(str::to_owned).collect(),
                project: (!word.starts_with('?')).then(String::new),
                fleet: part(1),
                volumes: part(2).map(|lineage| ("data".to_owned(), Some(lineage))).into_iter().collect(),
                container_lineages: part(0).zip(part(3)).into_iter().collect(),
                slot: part(4),
                ..BackupView::default()
            }
        };
        let owned: Vec<_> = words.split(' ').filter(|word| *word != "|").enumerate().map(backup).collect();
        let (backups, until) = (Vec::from_iter(&owned), words.split(' ').position(|word| word == "|"));
        let timely = until.unwrap_or(backups.len());
        let (services, clients) =
            (BTreeSet::from_iter(services.split(' ').map(str::to_owned)), BTreeSet::from([client(1)]));
        let mut selection =
            Selection::newest(&Candidates { backups: &backups, timely, services: &services, clients: &clients });
        let checked = selection.check_lineages(&backups[..timely], until.is_some());
        (selection, checked)
    }

    fn client(number: u8) -> ClientId {
        ClientId(std::array::from_fn(|_| number))
    }

    #[test]
    fn each_present_service_gets_its_newest_backup_and_the_others_are_named() {
        let backups = "old till db//a app db,dump//a till-s1/till/b till-s2/till/c till-s1/till/b app";
        let (Selection { singles, fleets, failed, notes, .. }, checked) = select(backups, "app db dump till new");
        assert_eq!((singles, fleets, checked), (vec![4, 8], [("till".to_owned(), vec![7, 6])].into(), Ok(())));
        assert_eq!(
            [&failed, &notes].map(|lines| Vec::from_iter(lines.iter().map(|line| &line[..3]))),
            [["new"], ["old"]]
        );
    }

    #[test]
    fn a_service_that_was_absent_at_the_last_backup_is_restored_unless_another_has_its_volume() {
        assert_eq!(select("first//a lost//a web", "web").0.singles, [1, 2]);
        assert_eq!(select("renamed//a db//a", "db").0.singles, [1]);
    }

    #[test]
    fn two_lineages_are_refused_with_the_last_backup_of_each() {
        let remedy = select("db//a kv//b web kv//c db//d web", "db kv web").1.unwrap_err().remedy.unwrap();
        assert!(remedy.starts_with("`--until 2` restores the earlier data, and `--until 5` the later."), "{remedy}");
    }

    #[test]
    fn a_recreated_service_without_volumes_is_restored_and_its_earlier_lineage_is_named() {
        let (Selection { singles, notes, .. }, checked) = select("db//a web///x db//a web///y", "db web");
        assert_eq!((singles, checked, notes.len()), (vec![2, 3], Ok(()), 1));
        assert!(notes[0].starts_with("web") && notes[0].contains("another lineage: 1 ("), "{notes:?}");
    }

    #[test]
    fn untagged_backups_are_rivals_and_are_restored_or_named() {
        for backups in ["?db db//a", "db//a ?db", "?db-s1 db-s1/db/a"] {
            assert!(select(backups, "db").1.unwrap_err().remedy.unwrap().starts_with("`--until 0`"));
        }
        assert_eq!(select("?db | db//a", "db").0.singles, [0]);
        assert_eq!(select("web ?db ?web", "db web").0.singles, [1, 2]);
        let Selection { fleets, failed, notes, .. } = select("t-s1/t/a t-s2/t/b ?t-s1 ?t-s3", "t").0;
        assert_eq!(fleets["t"], [1]);
        assert!(failed[0].contains("restore 2 ") && notes[0].contains("restore 3 "));
    }

    #[test]
    fn the_member_of_an_unenrolled_client_is_left_out_and_named() {
        let (kept, gone) = (client(1), client(2));
        let (selection, checked) = select(&format!("v-1/v/a//{kept} v-2/v/b//{gone} v-2/v/c//{gone}"), "v");
        assert!(selection.notes[0].starts_with("v-2 is not restored"));
        assert_eq!((selection.unenrolled, checked), (BTreeSet::from([2]), Ok(())));
    }

    #[test]
    fn no_backup_after_until_is_restored_and_each_container_without_one_is_a_failure() {
        let first = select("db//a | kv//b t-s1/t/c t-s2/t/d db//a kv//b new t-s2/t/d", "db kv t").0;
        assert_eq!((first.indexes(), first.notes.len()), (vec![0], 1));
        assert_eq!(Vec::from_iter(first.failed.iter().map(|line| &line[..4])), ["kv i", "t-s1", "t-s2"]);
        let member = select("t-s1/t/a | t-s2/t/b", "t").0;
        assert!(member.indexes() == [0] && member.failed[0].contains("restore 1 --replace"), "{member:?}");
        let second = select("db//a kv//b db//a | kv//b", "db kv").0;
        assert!(second.singles == [2, 1] && second.notes[0].contains("`--until 3`"), "{second:?}");
        assert!(select("db//a kv//b | db//a kv//b", "db kv").0.notes.is_empty());
    }
}
