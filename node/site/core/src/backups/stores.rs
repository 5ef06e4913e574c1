//! Adds, finds and removes the operator's stores.

use std::path::Path;

use futures::future::join_all;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{BackupStore, BackupStoreView, Deploy};
use godwit_options::BackupSchedule;
use godwit_options::clock::now;

use super::Backups;
use super::location::Location;
use super::own_disk::{is_on_own_disk, not_mounted};
use super::restic::{Cause, Restic};

/// The most sites that try a new store before the command answers. The others hear of it in the ring.
const PROBED_MAX: usize = 16;

impl Backups {
    pub fn stores(&self) -> Vec<BackupStore> {
        self.book.lock().stores.values().filter_map(|(_, store)| store.clone()).collect()
    }

    /// The store with a name, or else all; at least one.
    pub(super) fn stores_named(&self, name: Option<&str>) -> Result<Vec<BackupStore>, ApiProblem> {
        let mut stores = self.stores();
        stores.retain(|store| name.is_none_or(|name| name == store.name));
        if !stores.is_empty() {
            return Ok(stores);
        }
        let (site, name) = (self.context.name_of(&self.context.me), name.map(|name| format!(" `{name:.63}`")));
        Err(ApiProblem::new(Kind::NotFound, format!("{site} has no backup store{}", name.unwrap_or_default())).remedy(
            "see `godwit backup store list`. An admin adds one with `godwit backup store add`; only sites that command for the operator get it",
        ))
    }

    /// The store with a name, or else the only one.
    pub fn store(&self, name: Option<&str>) -> Result<BackupStore, ApiProblem> {
        <[_; 1]>::try_from(self.stores_named(name)?).map(|[only]| only).map_err(|all| {
            let names: Vec<_> = all.into_iter().map(|store| store.name).collect();
            ApiProblem::new(Kind::Invalid, format!("there are several backup stores: {}", names.join(", ")))
                .remedy("name one: `--store` for a backup, `--backup-store` or `x-godwit.backup_store` for a schedule")
        })
    }

    /// Gives a schedule that names no store the present or the only one, and checks that another one exists.
    pub fn choose_store(&self, deploy: &mut Deploy, present: Option<&BackupSchedule>) -> Result<(), ApiProblem> {
        let Some(BackupSchedule { store, .. }) = &mut deploy.options.host.backup else { return Ok(()) };
        *store = match present.filter(|present| store.is_empty() || present.store == *store) {
            Some(present) => present.store.clone(),
            None => self.store(Some(store.as_str()).filter(|name| !name.is_empty()))?.name,
        };
        Ok(())
    }

    /// Adds a store, or replaces its secrets. If a reachable site cannot open it, the store stays added, and the answer is an error.
    pub async fn add_store(&self, mut store: BackupStore) -> Result<BackupStoreView, ApiProblem> {
        // The book keeps this apart from the store, because a site of 0.4.0 refuses a store with an unknown field.
        let same_disk = std::mem::take(&mut store.same_disk);
        let (name, location, mut is_local) = (store.name.clone(), store.location.clone(), false);
        if let Location::Directory(directory) = Location::of(&store)? {
            is_local = is_on_own_disk(&self.context, directory).await?;
            if is_local && !same_disk {
                return Err(ApiProblem { kind: Kind::Conflict, ..not_mounted(&name) });
            }
            check_directory(directory)?;
        } else if same_disk {
            return Err(ApiProblem::new(Kind::Invalid, "`--same-disk` is only for a directory").remedy("leave it out"));
        }
        let present = self.store(Some(&name)).ok();
        if let Some(present) = &present {
            if present.location != location {
                return Err(ApiProblem::new(Kind::Conflict, format!("the store `{name}` has another location"))
                    .remedy(format!("choose another name, or run `godwit backup store rm {name}` first")));
            }
            store.known_hosts = store.known_hosts.or(present.known_hosts.clone());
        }
        let mut restic = Restic::new(self, &store)?;
        restic.needs_mount = !is_local;
        if present.is_some() {
            // A site that does not see the repository would otherwise make a second one under the same name.
            restic.probe().await.map_err(|problem| {
                let first = problem.remedy.clone().unwrap_or_else(|| "correct that".to_owned());
                problem.remedy(format!("{first}; for a new repository, run `godwit backup store rm {name}` first"))
            })?;
        }
        let mut notes = Vec::from_iter(restic.open_or_create().await?);
        let keys = restic.known_hosts().filter(|_| store.known_hosts.is_none());
        drop(restic);
        if let Some(keys) = keys {
            notes.push(format!("from now on the host must have the key {}", keys.lines().next().unwrap_or_default()));
            store.known_hosts = Some(keys);
        }
        self.change(|book| {
            book.set_store(&name, Some(store), now());
            book.set_same_disk(&name, same_disk);
        })
        .await?;
        let (remarks, failures) = self.announce(&name).await;
        notes.extend(remarks);
        // Nobody expects other sites to open a store on this machine's own disk.
        if is_local || failures.is_empty() {
            notes.extend(failures);
            return Ok(BackupStoreView { name, location: Some(location), notes });
        }
        let error = format!("the store `{name}` is added, but not all sites can open it: {}", failures.join(". "));
        notes.insert(0, "backups at those sites fail until that is corrected; repeat the command to check".to_owned());
        Err(ApiProblem::new(Kind::Conflict, error).remedy(notes.join("; ")))
    }

    /// Has other sites open a store. Returns remarks on those that do not get it now, and the errors of those that cannot open it.
    async fn announce(&self, name: &str) -> (Vec<String>, Vec<String>) {
        let (news, peers) = (self.book.lock().news_of_store(name), self.peers());
        let state = self.context.ledger.borrow().clone();
        let (mut remarks, mut failures) = (Vec::new(), Vec::new());
        if peers.is_empty() && state.member_count() > 1 {
            remarks.push("only this site has the store, because no other commands for its operator".to_owned());
        }
        let probes: Vec<_> =
            peers.iter().take(PROBED_MAX).map(|site| self.tell(*site, news.clone(), Some(name.to_owned()))).collect();
        for ApiProblem { kind, error, remedy, .. } in join_all(probes).await.into_iter().filter_map(Result::err) {
            if kind == Kind::Unavailable {
                remarks.push(format!("{error}; it gets the store when it is back"));
            } else {
                failures.push(Vec::from_iter([error].into_iter().chain(remedy)).join("; "));
            }
        }
        (remarks, failures)
    }

    pub async fn remove_store(&self, name: &str) -> Result<(), ApiProblem> {
        self.store(Some(name))?;
        let state = self.context.ledger.borrow().clone();
        let user =
            state.containers().find(|(id, _)| self.followed_schedule(&state, id).is_some_and(|its| its.store == name));
        if let Some((_, known)) = user {
            return Err(ApiProblem::new(
                Kind::Conflict,
                format!("the schedule of {} uses the store", known.register.name),
            )
            .remedy("first run `godwit update` with another `--backup-store`, or with `--backup-every off`"));
        }
        if self.context.config.expect_archive && self.context.retention.needed_store().as_deref() == Some(name) {
            return Err(ApiProblem::new(
                Kind::Conflict,
                "the store has the ledger's first blocks, which have left this disk",
            )
            .remedy(
                "keep the store. If it is lost, or the history is not needed, first set `expect_archive = false` here",
            ));
        }
        self.change(|book| book.set_store(name, None, now())).await
    }
}

impl Restic<'_> {
    pub(super) async fn probe(&self) -> Result<(), ApiProblem> {
        Ok(self.read(&["cat", "config"]).await.map(drop)?)
    }

    /// Opens the repository, or creates it and returns a remark on that.
    async fn open_or_create(&self) -> Result<Option<String>, ApiProblem> {
        match self.run(&["init"]).await {
            Ok(_) => Ok(Some("the repository is new; keep its password outside the mesh too".to_owned())),
            Err(failure) if failure.cause == Cause::Exists => self.probe().await.map(|()| None),
            // A read-only store still serves restores.
            Err(failure) if failure.cause != Cause::Unreachable && self.probe().await.is_ok() => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }
}

/// Refuses to create a repository among other files.
fn check_directory(directory: &Path) -> Result<(), ApiProblem> {
    let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    if directory.join("keys").is_dir() || entries.all(|entry| entry.file_name() == "lost+found") {
        return Ok(());
    }
    Err(ApiProblem::new(Kind::Conflict, "the directory is neither empty nor a restic repository")
        .remedy("name a new directory in it"))
}
