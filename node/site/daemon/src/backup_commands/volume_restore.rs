//! Installs a backup's volumes at this site. An unused one becomes a kept volume, and one in use is exchanged in its container.
//!
//! Invariant: a name has a whole volume at every instant of an exchange, and the replaced volume is kept.
//! Invariant: the users of the volumes are marked as stopped until all are exchanged, so a crash or an error starts none on mixed data.

use std::env::consts::ARCH;
use std::path::Path;
use std::time::Duration;

use godwit_api::error::ApiProblem;
use godwit_api::view::{RestoreBackup, RestoredBackup, RestoredContainer};
use godwit_containers::traits::StateOps;
use godwit_copy::volume::aside_name;
use godwit_daemon_core::activity::{Activity, Claim, Request};
use godwit_daemon_core::admission::Principal;
use godwit_daemon_core::backups::manifest::VOLUMES;
use godwit_daemon_core::backups::{Progress, blocking};
use godwit_daemon_core::problem::{engine, unsaved};
use godwit_daemon_core::volume_store::create;
use godwit_ledger::state::State;
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use godwit_protocol::cluster::PodHome;
use godwit_protocol::fleet::Slot;
use godwit_protocol::operator::Home;
use godwit_protocol::record::fleet::Stage;
use godwit_protocol::volume::VolumeId;
use tokio::time::timeout;
use tracing::info;

use super::BackupCommands;
use super::restore_plan::{RestorePlan, conflict};
use super::volume_plan::VolumePlan;

/// The longest wait for a fleet to create a member on its restored volumes.
const REFILL: Duration = Duration::from_secs(30);

impl BackupCommands {
    pub(super) async fn restore_volumes(
        &self,
        (plan, volumes): (&RestorePlan, &VolumePlan),
        by: &Principal,
        request: &RestoreBackup,
        progress: Progress<'_>,
    ) -> Result<RestoredBackup, ApiProblem> {
        self.admit_volume_restore((plan, volumes), by, request, plan.found.view.size_bytes).await?;
        let files = self.backups.download(&plan.found, progress).await?;
        plan.manifest.check_trees(&files.0)?;
        let directory = files.0.join(VOLUMES);
        let size = blocking(move || Ok(godwit_os::disk::measure_tree(&directory).bytes)).await?;
        let state = self.context.ledger.borrow().clone();
        let slot = volumes.slot(&state).map(|(fleet, slot)| (fleet.id, slot.clone()));
        let _images = self.context.runtime.image_book.hold_arrivals();
        // A fleet that has yet to be defined may find its image nowhere else.
        if volumes.place.is_some() && slot.is_none() && plan.manifest.architecture == ARCH {
            for member in &plan.manifest.containers {
                self.backups.load_image(member, &files.0).await?;
                self.backups.name_image(member).await?;
            }
        }
        let hold = slot.map(|(fleet, slot)| self.fleets.hold_slot(fleet, slot)).transpose()?;
        // A container may have taken the volumes during the download.
        let users = self.admit_volume_restore((plan, volumes), by, request, size).await?;
        let mut report = self.blank_report(plan);
        self.put_volumes(volumes, &users, &files.0, &mut report).await.map_err(|problem| {
            let again =
                "restore again with `--replace`, and `godwit start` the containers that stay stopped".to_owned();
            let remedy: Vec<_> = problem.remedy.iter().cloned().chain([again]).chain(report.notes.clone()).collect();
            problem.remedy(remedy.join("; "))
        })?;
        drop(hold);
        if plan.found.view.memory {
            report.notes.push(format!(
                "the backup's memory is not restored, so data that was not yet written is missing; \
                 `godwit backup restore {} --name NAME` resumes it in a copy",
                plan.found.view.backup
            ));
        }
        if volumes.trees.is_empty() {
            let copy = super::project::restores_copy(&plan.found.view);
            report.notes.push(format!("the member has no named volume, so no data is restored; {copy}"));
        }
        report.notes.extend(self.await_member(volumes).await);
        let state = self.context.ledger.borrow().clone();
        report.containers.extend(volumes.users(&state).into_iter().filter_map(|container| {
            let register = &state.container(&container)?.register;
            let started = !self.context.is_stopped(&container);
            Some(RestoredContainer { container, name: register.name.to_string(), address: register.address, started })
        }));
        info!(backup = report.backup.backup, volumes = ?report.volumes, notes = ?report.notes, "restored volumes");
        Ok(report)
    }

    /// Makes all checks, and returns the containers that use the volumes.
    async fn admit_volume_restore(
        &self,
        (plan, volumes): (&RestorePlan, &VolumePlan),
        by: &Principal,
        request: &RestoreBackup,
        size_bytes: u64,
    ) -> Result<Vec<ContainerId>, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let users = volumes.users(&state);
        self.site_of_users(&state, &users, request).await?;
        for &user in &users {
            if state.container_attributes(&user).has::<PodHome>() {
                return Err(conflict("a Pod uses the volume".to_owned(), "delete the Pod first, or use `--name`"));
            }
        }
        let names = volumes.trees.keys().map(|name| (name.clone(), request.replace)).collect();
        self.admit_data(plan, by, (users.as_slice(), names), size_bytes).await?;
        self.members_to_recreate(volumes, &users).await?;
        if users.is_empty() && volumes.place.is_none() && !request.default_constraints {
            self.check_allowed_here(&plan.manifest)?;
        }
        if users.is_empty() && volumes.slot(&state).is_some_and(|(fleet, _)| !fleet.allows(&state, &self.context.me)) {
            return Err(conflict("the fleet's constraints exclude this site".to_owned(), "choose another `--site`"));
        }
        Ok(users)
    }

    /// The users that have not come up at this site, and so have no volumes to exchange. Fails unless their fleet replaces them.
    async fn members_to_recreate(
        &self,
        volumes: &VolumePlan,
        users: &[ContainerId],
    ) -> Result<Vec<ContainerId>, ApiProblem> {
        let (state, mut down) = (self.context.ledger.borrow().clone(), Vec::new());
        // Another site could fill a replica's slot during the restore.
        let bound = volumes.slot(&state).filter(|(_, slot)| !matches!(slot, Slot::Replica(_)));
        for &user in users {
            let is_absent = self.context.runtime.state(user).await.map_err(engine)? == godwit_containers::State::Absent;
            if !is_absent && !self.event_loop.core(move |core| core.has(&user, Activity::Takeover)).await? {
                continue;
            }
            if bound.is_none_or(|(fleet, _)| !fleet.members.contains_key(&user)) {
                let name = state.container(&user).map_or_else(|| user.short(), |known| known.register.name.to_string());
                let remedy =
                    format!("run `godwit rm --force {name}`, which keeps its named volumes, and restore again");
                return Err(conflict(format!("{name} uses the volume, and has not come up at its site"), remedy));
            }
            down.push(user);
        }
        Ok(down)
    }

    /// Stops the users, exchanges or installs each volume, and starts the users that ran.
    async fn put_volumes(
        &self,
        volumes: &VolumePlan,
        users: &[ContainerId],
        files: &Path,
        report: &mut RestoredBackup,
    ) -> Result<(), ApiProblem> {
        let (task, mut claims, mut ran) = (&self.lifecycle.for_one_task(), Vec::new(), Vec::new());
        for user in users {
            claims.push(task.claim(*user, Request::Restore).await?);
        }
        let down = self.members_to_recreate(volumes, users).await?;
        self.remove_replaced(task, &down).await?;
        claims.retain(|claim| !down.contains(&claim.container));
        report
            .notes
            .extend(down.first().map(|_| "the member had not come up, so its fleet creates it anew".to_owned()));
        let users = &Vec::from_iter(claims.iter().map(|claim| claim.container));
        let stopping = async {
            for &user in users.iter().rev() {
                ran.extend(self.stop_for_restore(task, user).await?.then_some(user));
            }
            Ok(())
        };
        let mut outcome: Result<(), ApiProblem> = stopping.await;
        if outcome.is_ok() {
            // An exchange can fail after its swap, or swap after its timeout. So no user is started after an error here.
            for (name, tree) in &volumes.trees {
                let tree = files.join(VOLUMES).join(tree);
                if !self.exchange_volume(&claims, &volumes.home, (name, &tree), report).await? {
                    self.install_volume(&volumes.home, (name, &tree), report).await?;
                    report.notes.extend(users.first().map(|_| {
                        format!(
                            "the member does not mount `{name}`, so it lacks that data: `godwit cp --volume` reads it"
                        )
                    }));
                }
            }
        }
        let (state, is_whole) = (self.context.ledger.borrow().clone(), outcome.is_ok());
        for user in users {
            let stage = volumes.slot(&state).and_then(|(fleet, _)| Some(fleet.members.get(user)?.stage));
            if ran.contains(user) || is_whole && stage == Some(Stage::Serving) {
                outcome = outcome.and(task.start(*user).await);
            } else if let Some(known) = state.container(user).filter(|_| is_whole) {
                report.notes.push(format!("{0} is stopped, as it was: `godwit start {0}`", known.register.name));
            }
        }
        outcome
    }

    /// Puts a tree in the place of a stopped container's volume. Returns false if none of the containers has that volume.
    async fn exchange_volume(
        &self,
        claims: &[Claim],
        home: &Home,
        (name, tree): (&String, &Path),
        report: &mut RestoredBackup,
    ) -> Result<bool, ApiProblem> {
        let (scope, aside) = (State::name_scope(Some(home)), aside_name(name));
        let kept = self.context.volume_store().directory(&VolumeId::new(scope, &aside));
        for claim in claims {
            let lock = self.lifecycle.lock_volumes(scope, std::slice::from_ref(&aside)).await?;
            create(&kept.with_file_name("")).map_err(unsaved)?;
            // A standby's session has the replaced directory open.
            let leader = self.context.ledger.borrow().leader(&claim.container);
            let standby = self.protector.pause_copies(leader).await;
            let exchanged = claim.exchange_volume(name.clone(), tree.to_owned(), kept.clone()).await;
            if exchanged.is_err() && kept.exists() {
                report.notes.push(format!("`{aside}` has either the replaced or the restored data of `{name}`"));
            }
            if exchanged.map_err(engine)? {
                drop((lock, standby));
                report_volume(report, name, Some(aside));
                self.volumes.settle().await;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The sites that keep a volume, and whether it is lost with each.
    fn keepers_of(&self, home: &Home, name: &str) -> Vec<(godwit_protocol::SiteId, bool)> {
        let state = self.context.ledger.borrow().clone();
        let kept = state.volumes_kept_in(&state.volume_scopes(Some(home)), Some(name));
        kept.into_iter().filter(|one| one.is_live()).map(|one| (one.entry.site, state.is_volume_lost(one))).collect()
    }

    /// Refuses to displace a kept volume without `--replace`, or another site's without the ledger.
    pub(super) async fn check_may_install(&self, home: &Home, name: &str, may_replace: bool) -> Result<(), ApiProblem> {
        for (site, is_lost) in self.keepers_of(home, name) {
            let at = self.context.name_of(&site);
            if !is_lost && !may_replace {
                let remedy = "`--replace` replaces it and keeps its files aside; `--name` restores a copy";
                return Err(conflict(format!("{at} keeps the volume `{name}`, which may be newer"), remedy));
            }
            if site != self.context.me {
                let what = format!("replacing the volume `{name}` of {at}");
                self.event_loop.core(move |core| core.check_ledger(&what)).await??;
            }
        }
        Ok(())
    }

    /// Makes a tree a kept volume of this site.
    pub(super) async fn install_volume(
        &self,
        home: &Home,
        (name, tree): (&String, &Path),
        report: &mut RestoredBackup,
    ) -> Result<(), ApiProblem> {
        let keepers = self.keepers_of(home, name);
        report_volume(report, name, self.volumes.install(home.tenant.clone(), name, tree).await?);
        for (site, _) in keepers.iter().filter(|(site, _)| *site != self.context.me) {
            let site = self.context.name_of(site);
            report.notes.push(format!("the volume `{name}` at {site} is given up, and set aside there"));
        }
        Ok(())
    }

    /// Waits for the member of a restored slot, if this site is to create it. Returns a note on the slot's state.
    async fn await_member(&self, volumes: &VolumePlan) -> Option<String> {
        let (place, state) = (volumes.place.as_ref()?, self.context.ledger.borrow().clone());
        let Some((fleet, slot)) = volumes.slot(&state) else {
            return Some(super::project::awaits_fleet(&place.member(), &place.fleet));
        };
        let is_due = match slot {
            Slot::Site(_) => fleet.slot_of(&state, &self.context.me).as_ref() == Some(slot),
            Slot::Client(client) => self.gateway.served().contains(client),
            Slot::Replica(_) => false,
        };
        let is_filled =
            |state: &State| volumes.slot(state).is_some_and(|(its, _)| its.members_in(slot).next().is_some());
        let mut ledger = self.context.ledger.clone();
        if is_due && !fleet.terms.is_stopped {
            drop(timeout(scaled(REFILL), ledger.wait_for(is_filled)).await);
        }
        let has_member = is_filled(&ledger.borrow());
        Some(match (has_member, is_due) {
            (true, _) => "a fleet's member gets only its named volumes back, and runs the fleet's revision".to_owned(),
            (false, true) => "the fleet has not created the member yet: `godwit fleets` says why".to_owned(),
            (false, false) => format!(
                "the fleet creates {} on these volumes once its site or client is there; `--slot` restores into another slot",
                place.member()
            ),
        })
    }
}

/// Reports an installed volume, and the name under which the site keeps the replaced one.
fn report_volume(report: &mut RestoredBackup, name: &str, aside: Option<String>) {
    report.volumes.push(name.to_owned());
    if let Some(aside) = aside {
        report.notes.push(format!("{} keeps the replaced volume `{name}` as `{aside}`", report.site_name));
        report.kept_aside.insert(name.to_owned(), aside);
    }
}
