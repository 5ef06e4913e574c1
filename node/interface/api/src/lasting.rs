//! The settings that outlast a container's revisions: protection, clients, constraints, the schedule of backups and its ports' home.
//!
//! Updates, recreations, rollbacks, restores and fleets all pass them on with [`LastingSettings::carry`]. After a removal they
//! wait with the kept volumes, and [`VolumeList::pass_on`] gives them to the next container.
//!
//! Invariant: a file that omits a setting ends it only if a file had set it.
//! Invariant: each setting that ends has a note.

use std::collections::BTreeMap;

use godwit_options::{BackupSchedule, PORT_HOME};
use godwit_protocol::bounded::List;
use godwit_protocol::{ClientId, Millis};
use serde::{Deserialize, Serialize};

use crate::view::{ConstraintsView, Deploy, OnSiteLoss, Predecessor, VolumeList};

/// The label with a hash of a service's settings, by which `godwit apply` knows that a container is as its file says.
pub const DIGEST: &str = "godwit.compose.digest";

/// The label with the image's name in a Compose file.
pub const IMAGE: &str = "godwit.compose.image";

/// The labels of a deployment whose file or flags have `on_site_loss: wait`, and `backup_every: off`.
pub const NO_PROTECTION: &str = "godwit.compose.no-protection";
pub const NO_BACKUP: &str = "godwit.compose.no-backup";

/// The labels with the clients and the protection that a file has set.
const CLIENTS: &str = "godwit.compose.clients";
const PROTECTED: &str = "godwit.compose.protected";

/// The label that says whether a file has set the schedule. Without it the [`DIGEST`] tells: in 0.3.0 each update removed that.
const SCHEDULED: &str = "godwit.compose.scheduled";

type Labels = BTreeMap<String, String>;

/// The lasting settings of a container or a fleet. A backup stores them as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastingSettings {
    pub on_site_loss: OnSiteLoss,
    pub checkpoint_every_ms: Option<Millis>,
    pub clients: Vec<ClientId>,
    pub constraints: ConstraintsView,
    pub backup: Option<BackupSchedule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_home: Option<String>,
    pub by_file: SetByFile,
}

/// The settings that a Compose file has set, and that a later file ends by omitting them. Constraints never end that way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SetByFile {
    protection: bool,
    clients: Vec<String>,
    backup: bool,
}

/// The origin of the deployment that succeeds the present one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A command. The deployment has all settings as the operator wants them.
    Command,
    /// A Compose file. The deployment has only the settings that the file names.
    File,
    /// An earlier revision, or a backup. The deployment's settings are out of date.
    Past,
}

/// Sentences for the user about the result of [`LastingSettings::carry`].
#[derive(Debug, Default)]
pub struct Notes {
    /// The settings that end. A command always prints these.
    pub ended: Vec<String>,
    /// The settings that stay, although the deployment had others.
    pub kept: Vec<String>,
}

/// The note on the end of a protection.
pub fn protection_ends(name: &str, reason: &str) -> String {
    format!("the protection of {name} ends: {reason}")
}

/// The note on the end of a schedule.
pub fn schedule_ends(name: &str, schedule: &BackupSchedule, reason: &str) -> String {
    format!("the backup schedule of {name} ends: {reason} (it was {schedule})")
}

impl Source {
    /// The source of a request with this whole deployment, or with only a patch.
    pub fn of_request(whole: Option<&Deploy>) -> Self {
        if whole.is_some_and(|whole| whole.options.labels.contains_key(DIGEST)) { Self::File } else { Self::Command }
    }
}

impl SetByFile {
    pub fn read(labels: &Labels) -> Self {
        Self {
            protection: labels.contains_key(PROTECTED),
            clients: labels.get(CLIENTS).into_iter().flat_map(|all| all.split(',')).map(str::to_owned).collect(),
            backup: labels.get(SCHEDULED).map_or(labels.contains_key(DIGEST), |value| value == "true"),
        }
    }

    fn write(&self, deploy: &mut Deploy) {
        let (labels, has_schedule) = (&mut deploy.options.labels, deploy.options.host.backup.is_some());
        let marks = [
            (PROTECTED, self.protection, String::new()),
            (CLIENTS, !self.clients.is_empty(), self.clients.join(",")),
            (SCHEDULED, has_schedule && self.backup != labels.contains_key(DIGEST), self.backup.to_string()),
        ];
        for (label, is_set, value) in marks {
            labels.remove(label);
            labels.extend(is_set.then(|| (label.to_owned(), value)));
        }
    }
}

impl LastingSettings {
    pub fn of(deploy: &Deploy) -> Self {
        Self {
            on_site_loss: deploy.on_site_loss,
            checkpoint_every_ms: deploy.checkpoint_every_ms,
            clients: deploy.clients.to_vec(),
            constraints: deploy.constraints.clone(),
            backup: deploy.options.host.backup.clone(),
            port_home: deploy.options.labels.get(PORT_HOME).cloned(),
            by_file: SetByFile::read(&deploy.options.labels),
        }
    }

    /// Gives the next deployment the settings that it is to have after these present ones.
    pub fn carry(&self, next: &mut Deploy, source: Source) -> Notes {
        let given = Self::of(next);
        let new = match source {
            Source::Command => self.after_command(given.clone()),
            Source::File => self.after_file(given.clone(), &next.options.labels),
            Source::Past => self.clone(),
        };
        if given.on_site_loss.is_wait() && !new.on_site_loss.is_wait() {
            // A protected container never depends on two sites.
            next.mode.take_if(|mode| mode.uses_postcopy());
        }
        (next.on_site_loss, next.checkpoint_every_ms) = new.protection();
        (next.clients, next.constraints) = (List::first(new.clients), new.constraints);
        next.options.host.backup = new.backup;
        next.options.labels.remove(PORT_HOME);
        next.options.labels.extend(new.port_home.map(|site| (PORT_HOME.to_owned(), site)));
        new.by_file.write(next);
        let (new, name) = (Self::of(next), next.name.as_ref().map_or("the container", |name| name.as_str()));
        Notes { ended: self.ended(&new, name, source), kept: new.kept(&given, name) }
    }

    pub fn protection(&self) -> (OnSiteLoss, Option<Millis>) {
        (self.on_site_loss, self.checkpoint_every_ms)
    }

    /// A setting that a command changes is no longer the file's.
    fn after_command(&self, given: Self) -> Self {
        let mut by_file = self.by_file.clone();
        by_file.protection &= given.protection() == self.protection();
        by_file.backup &= given.backup == self.backup;
        Self { by_file, ..given }
    }

    fn after_file(&self, mut new: Self, labels: &Labels) -> Self {
        new.by_file = SetByFile {
            protection: !new.on_site_loss.is_wait(),
            clients: new.clients.iter().map(ToString::to_string).collect(),
            backup: new.backup.is_some(),
        };
        if !(new.by_file.protection || self.by_file.protection || labels.contains_key(NO_PROTECTION)) {
            new.on_site_loss = self.on_site_loss;
        }
        if !new.on_site_loss.is_wait() {
            new.checkpoint_every_ms = new.checkpoint_every_ms.or(self.checkpoint_every_ms);
        }
        if !(new.by_file.backup || self.by_file.backup || labels.contains_key(NO_BACKUP)) {
            new.backup.clone_from(&self.backup);
        }
        if let Some((schedule, present)) = new.backup.as_mut().zip(self.backup.as_ref())
            && schedule.store.is_empty()
        {
            schedule.store.clone_from(&present.store);
        }
        let in_files = [&self.by_file.clients[..], &new.by_file.clients[..]].concat();
        new.clients.extend(self.clients.iter().filter(|client| !in_files.contains(&client.to_string())));
        new.constraints = new.constraints.or(self.constraints.clone());
        new.port_home = new.port_home.or_else(|| self.port_home.clone());
        new
    }

    /// A note for each of these settings that the `new` ones lack.
    fn ended(&self, new: &Self, name: &str, source: Source) -> Vec<String> {
        let reason = if source == Source::File { "the file no longer asks for it" } else { "the update turns it off" };
        let loses_protection = !self.on_site_loss.is_wait() && new.on_site_loss.is_wait();
        let mut notes = Vec::from_iter(loses_protection.then(|| protection_ends(name, reason)));
        notes.extend(self.backup.iter().filter(|_| new.backup.is_none()).map(|its| schedule_ends(name, its, reason)));
        let unbound = self.clients.iter().filter(|client| !new.clients.contains(client));
        notes.extend(unbound.map(|client| format!("{name} no longer has the client {}", client.short())));
        notes
    }

    /// A note for each of these settings that differs from the `given` one.
    fn kept(&self, given: &Self, name: &str) -> Vec<String> {
        let schedule = match (&self.backup, &given.backup) {
            (Some(schedule), _) => format!("keeps its backup schedule, {schedule}"),
            (None, Some(former)) => format!("has no backup schedule, and does not get its former one back, {former}"),
            (None, None) => String::new(),
        };
        let protection = if self.on_site_loss.is_wait() {
            "has no protection, and does not get its former one back; `godwit update --on-site-loss` sets one"
        } else {
            "keeps its protection; `godwit update --on-site-loss wait` ends it"
        };
        // A schedule without a store is a file's, and has only been completed.
        let is_completed = given.backup.as_ref().is_some_and(|schedule| schedule.store.is_empty());
        let parts = [
            (self.backup != given.backup && !is_completed, schedule.as_str()),
            (self.on_site_loss != given.on_site_loss, protection),
            (self.clients.iter().any(|client| !given.clients.contains(client)), "keeps its clients"),
            (
                // Nearly every container has its site's default for the operators.
                self.constraints != given.constraints
                    && !ConstraintsView { operators: Vec::new(), ..self.constraints.clone() }.is_empty(),
                "keeps its constraints; `any` and `pin: false` lift them",
            ),
        ];
        parts.into_iter().filter(|(differs, _)| *differs).map(|(_, text)| format!("{name} {text}")).collect()
    }
}

impl Predecessor {
    /// A container with these settings, without its clients. All count as set by a command, so no file ends them by omission.
    pub fn new(container: String, volumes: Vec<String>, settings: LastingSettings) -> Self {
        let LastingSettings { on_site_loss, checkpoint_every_ms, constraints, backup, .. } = settings;
        Self { container, volumes, on_site_loss, checkpoint_every_ms, constraints, backup, ..Self::default() }
    }

    fn settings(&self) -> LastingSettings {
        let Self { on_site_loss, checkpoint_every_ms, constraints, backup, .. } = self.clone();
        LastingSettings { on_site_loss, checkpoint_every_ms, constraints, backup, ..LastingSettings::default() }
    }

    /// The name that its user has given.
    fn name(&self) -> &str {
        self.fleet.as_deref().unwrap_or(&self.container)
    }
}

impl VolumeList {
    /// The last containers on the volumes that a deployment takes. One of its own name comes first.
    fn predecessors_of(&self, next: &Deploy, name: &str) -> Vec<&Predecessor> {
        let mut found: Vec<&Predecessor> = Vec::new();
        for volume in next.options.named_volumes.keys() {
            let users = || self.predecessors.iter().filter(|one| one.volumes.contains(volume));
            // The members of a group share a volume, and each has its own schedule.
            let member = users().take_while(|one| one.in_group).find(|one| one.name() == name);
            if let Some(last) = member.or_else(|| users().next()).filter(|last| !found.contains(last)) {
                found.push(last);
            }
        }
        // A fleet's volumes, and a service's without a name, follow from its name.
        let is_mounted = |one: &Predecessor| one.volumes.iter().any(|its| next.options.named_volumes.contains_key(its));
        let namesake = self.predecessors.iter().find(|one| one.name() == name);
        if found.iter().all(|one| one.name() != name) {
            let has_prefix = next.options.volume_prefix.is_some();
            found.extend(namesake.filter(|one| one.fleet.is_some() || has_prefix && !is_mounted(one)));
        }
        found.sort_by_key(|one| one.name() != name);
        found
    }

    /// Gives a new container or fleet those settings that it does not name, from the removed ones whose volumes it takes. Returns
    /// the notes for the user.
    pub fn pass_on(&self, next: &mut Deploy) -> Vec<String> {
        let name = next.name.as_ref().map_or_else(|| "the container".to_owned(), ToString::to_string);
        let formers = self.predecessors_of(next, &name);
        let (mut settings, mut notes) = (LastingSettings::default(), Vec::new());
        for former in &formers {
            let mut its = former.settings();
            if former.container != name || former.fleet.is_some() || !next.on_site_loss.is_wait() {
                its.constraints.pin = None;
            }
            if settings.on_site_loss.is_wait() {
                (settings.on_site_loss, settings.checkpoint_every_ms) = its.protection();
            }
            settings.backup = settings.backup.take().or(its.backup.clone());
            settings.constraints = settings.constraints.clone().or(its.constraints.clone());
            if its.constraints.clone().or(settings.constraints.clone()) != settings.constraints {
                notes.push(format!("{name} does not get all constraints of {}: {}", former.name(), its.constraints));
            }
            if let Some(schedule) = its.backup.as_ref().filter(|_| its.backup != settings.backup) {
                notes.push(schedule_ends(former.name(), schedule, "another container's takes its place"));
            }
        }
        // A site that the user names may be another operator's, and most containers have only their site's default here.
        if next.constraints.sites.iter().any(|site| site != "any") {
            settings.constraints.operators.clear();
        }
        if next.constraints.operators.is_empty() && !settings.constraints.operators.is_empty() {
            let operators = settings.constraints.operators.join(",");
            notes.push(format!(
                "{name} keeps the constraint `--operators {operators}` of the last container on its volumes"
            ));
        }
        let is_pinned = next.constraints.pin == Some(true) || next.options.pinned_because().is_some();
        if is_pinned && !settings.on_site_loss.is_wait() {
            (settings.on_site_loss, settings.checkpoint_every_ms) = Default::default();
            notes.push(protection_ends(&name, "a pinned container has no standby"));
        }
        let kept = match Source::of_request(Some(&*next)) {
            Source::File => settings.carry(next, Source::File).kept,
            _ if formers.is_empty() => Vec::new(),
            _ => {
                let joined = settings.after_file(LastingSettings::of(next), &next.options.labels);
                LastingSettings { by_file: SetByFile::default(), ..joined }.carry(next, Source::Past).kept
            }
        };
        let heading = format!(
            "{name} takes the volumes of the removed {}, and its settings; `--on-site-loss wait` and `--backup-every off`, \
             or these keys under `x-godwit`, deploy it without them",
            Vec::from_iter(formers.iter().map(|one| one.name())).join(" and ")
        );
        notes.extend((!kept.is_empty()).then_some(heading).into_iter().chain(kept));
        notes
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::bounded::Text;
    use godwit_protocol::{Bytes, MilliCpu};

    use super::*;

    fn file(labels: &[&str]) -> Deploy {
        let mut deploy = Deploy::new(Text::clipped("app"), MilliCpu(0), Bytes(0), Millis(100));
        deploy.options.labels.extend(labels.iter().chain(&[DIGEST]).map(|label| (label.to_string(), String::new())));
        deploy
    }

    fn with_all(mut deploy: Deploy) -> Deploy {
        (deploy.on_site_loss, deploy.clients) = (OnSiteLoss::Restart, List::first([ClientId([1; 32])]));
        (deploy.options.host.backup, deploy.constraints.sites) = (Some(BackupSchedule::default()), vec!["s1".into()]);
        deploy
    }

    /// Returns whether the last deployment has protection, a schedule, clients and constraints, and the number of all endings.
    fn after(steps: &[(Source, Deploy)]) -> ([bool; 4], usize) {
        let (mut last, mut endings) = (LastingSettings::default(), 0);
        for (source, next) in steps {
            let mut next = next.clone();
            endings += last.carry(&mut next, *source).ended.len();
            last = LastingSettings::of(&next);
        }
        let LastingSettings { on_site_loss, backup, clients, constraints, .. } = last;
        ([!on_site_loss.is_wait(), backup.is_some(), !clients.is_empty(), !constraints.is_empty()], endings)
    }

    #[test]
    fn a_commands_settings_outlast_files_and_rollbacks_until_a_file_turns_them_off() {
        let mut steps = vec![(Source::File, file(&[])), (Source::Command, with_all(file(&[])))];
        steps.extend([(Source::File, file(&[])), (Source::Past, file(&[PROTECTED])), (Source::File, file(&[]))]);
        assert_eq!(after(&steps), ([true; 4], 0));
        steps.push((Source::File, file(&[NO_PROTECTION, NO_BACKUP])));
        assert_eq!(after(&steps), ([false, false, true, true], 2));
    }

    #[test]
    fn the_home_of_ports_outlasts_files_and_rollbacks() {
        let present = LastingSettings { port_home: Some("faro".to_owned()), ..LastingSettings::default() };
        for (source, mut next) in [(Source::File, file(&[])), (Source::Past, file(&[PORT_HOME]))] {
            present.carry(&mut next, source);
            assert_eq!(next.options.labels[PORT_HOME], "faro");
        }
    }

    #[test]
    fn a_files_settings_end_with_a_note_even_after_an_update_and_a_rollback() {
        let mut updated = with_all(file(&[]));
        updated.options.labels.clear();
        let mut steps =
            vec![(Source::File, with_all(file(&[]))), (Source::Command, updated), (Source::Past, file(&[]))];
        assert_eq!(after(&steps), ([true; 4], 0));
        steps.push((Source::File, file(&[])));
        assert_eq!(after(&steps), ([false, false, false, true], 3));
    }

    #[test]
    fn a_new_container_gets_the_settings_of_the_one_whose_volume_it_takes_unless_it_turns_them_off() {
        let db = Predecessor::new("db".into(), vec!["data".into()], LastingSettings::of(&with_all(file(&[]))));
        let sidecar = Predecessor::new("dump".into(), vec!["data".into()], LastingSettings::default());
        let predecessors = [db, sidecar].map(|one| Predecessor { in_group: true, ..one }).into();
        let list = VolumeList { predecessors, ..VolumeList::default() };
        let gets = |mut next: Deploy, name: &str, volume: &str| {
            next.name = Some(Text::clipped(name));
            next.options.named_volumes.insert(volume.to_owned(), "/data".to_owned());
            list.pass_on(&mut next);
            [!next.on_site_loss.is_wait(), next.options.host.backup.is_some(), !next.constraints.sites.is_empty()]
        };
        let (mut flags, mut pinned) = (file(&[]), file(&[]));
        flags.options.labels.clear();
        pinned.constraints.pin = Some(true);
        assert_eq!(gets(file(&[]), "db", "data"), [true; 3]);
        assert_eq!(gets(flags.clone(), "renamed", "data"), [true; 3]);
        assert_eq!(gets(flags, "db", "other"), [false; 3]);
        assert_eq!(gets(file(&[]), "dump", "data"), [false; 3]);
        assert_eq!(gets(file(&[NO_PROTECTION, NO_BACKUP]), "db", "data"), [false, false, true]);
        assert_eq!(gets(pinned, "db", "data"), [false, true, true]);
    }

    /// The deployment of `db` on these volumes after these containers, the latest first, and its notes.
    fn db_after(formers: &[(&str, &str, Deploy)], volumes: &[&str], mut next: Deploy) -> (Deploy, String) {
        let mut list = VolumeList::default();
        for (name, volume, its) in formers {
            list.predecessors.push(Predecessor::new((*name).into(), vec![(*volume).into()], LastingSettings::of(its)));
        }
        next.name = Some(Text::clipped("db"));
        next.options.named_volumes.extend(volumes.iter().map(|name| ((*name).to_owned(), format!("/{name}"))));
        let notes = list.pass_on(&mut next).join("\n");
        (next, notes)
    }

    #[test]
    fn the_last_container_on_each_volume_counts_whatever_its_name() {
        let (plain, full) = (file(&[]), with_all(file(&[])));
        let later = [("db2", "a", full.clone()), ("db", "a", plain.clone())];
        assert!(db_after(&later, &["a"], file(&[])).0.options.host.backup.is_some());
        let mut elsewhere = plain;
        elsewhere.constraints.sites = vec!["s2".into()];
        let (next, notes) = db_after(&[("db", "a", elsewhere), ("log", "b", full)], &["a", "b"], file(&[]));
        assert!(next.options.host.backup.is_some() && !next.on_site_loss.is_wait());
        assert!(notes.contains("does not get all constraints of log: --sites s1"), "{notes}");
    }

    #[test]
    fn the_operators_return_with_a_note_unless_the_sites_are_named() {
        let mut former = file(&[]);
        former.constraints.operators = vec!["own".into()];
        let formers = [("db", "a", former)];
        let (next, notes) = db_after(&formers, &["a"], file(&[]));
        assert!(next.constraints.operators == ["own"] && notes.contains("--operators own"), "{notes}");
        assert!(db_after(&formers, &["a"], with_all(file(&[]))).0.constraints.operators.is_empty());
    }

    #[test]
    fn a_service_of_an_earlier_release_is_unchanged_by_its_file() {
        let mut released = with_all(file(&[PROTECTED]));
        released.options.labels.insert(CLIENTS.to_owned(), released.clients[0].to_string());
        let (present, mut next) = (LastingSettings::of(&released), with_all(file(&[])));
        present.carry(&mut next, Source::File);
        assert_eq!(next, released);
        assert_eq!(present.carry(&mut file(&[]), Source::File).ended.len(), 3);
    }
}
