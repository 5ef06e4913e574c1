//! Restores a project or a fleet, as a sequence of restores of single backups.
//!
//! Invariant: all backups are chosen before the first is restored, and the failure of one service stops no other.
//! Invariant: a lost fleet is defined only after its members' volumes are installed, so no member starts empty in their place.

use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::handles::ReadApi;
use godwit_api::operation::{Operation, Target};
use godwit_api::tenancy::Tenancy;
use godwit_api::view::{BackupView, ContainerView, RestoreBackup, RestoreProject, RestoredProject, SlotState};
use godwit_containers::traits::ImageOps;
use godwit_daemon_core::backups::Found;
use godwit_daemon_core::backups::catalog::{escaped, not_found};
use godwit_daemon_core::backups::manifest::{Manifest, Member};
use godwit_daemon_core::backups::naming::{overlap, summaries};
use godwit_daemon_core::backups::selection::{Candidates, Selection, is_named_after, services_of};
use godwit_daemon_core::backups::surroundings::{MemberRevision, services_in};
use godwit_daemon_core::loop_core::Completion;
use godwit_daemon_core::problem::engine;
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::Kind::Stateful;
use godwit_protocol::operator::Home;
use godwit_protocol::{FleetId, ImageId};
use tokio::time::{Instant, sleep};

use super::BackupCommands;

/// The time in which a service exits if it lacks another, and its site reports that.
const PROBATION: Duration = Duration::from_secs(5);

/// The most rounds in a row in which services are started again without one more staying up.
const FUTILE_ROUNDS_MAX: usize = 3;

/// The longest wait for a new fleet's members.
const FLEET_WAIT: Duration = Duration::from_secs(120);

const POLL: Duration = Duration::from_millis(300);

/// The interval at which the chosen backups are pinned again.
const REPIN: Duration = Duration::from_secs(60);

/// The note on a restored member whose fleet does not exist. The restore of a whole fleet withdraws it.
pub(super) fn awaits_fleet(member: &str, fleet: &str) -> String {
    format!(
        "{member} runs once its fleet is defined again, by `godwit apply`, `deploy` or `backup restore {fleet} --replace`"
    )
}

/// The advice for the data of a member that its slot does not get back.
pub(super) fn restores_copy(member: &BackupView) -> String {
    format!("`godwit backup restore {} --name NAME` restores a copy with all of its files", member.backup)
}

/// Runs `renew` before `work`, and at an interval until that ends.
async fn renewing<T, F: Future<Output = ()>>(
    interval: Duration,
    renew: impl Fn() -> F,
    work: impl Future<Output = T>,
) -> T {
    renew().await;
    let renewals = async {
        loop {
            sleep(interval).await;
            renew().await;
        }
    };
    tokio::select! {
        outcome = work => outcome,
        never = renewals => never,
    }
}

/// The site for the volumes of an absent member: the requested one, unless its slot is that of one of `sites`.
fn site_of_slot(backup: &BackupView, sites: &[String], requested: Option<String>) -> Option<String> {
    requested.filter(|_| backup.slot.as_ref().is_none_or(|slot| !sites.contains(slot)))
}

/// Refuses a backup whose containers have another one that may be meant.
fn check_unrivalled(chosen: &Found, all: &[Found]) -> Result<(), ApiProblem> {
    let mut named = Vec::from_iter(all.iter().filter(|one| overlap(&one.view, &chosen.view)));
    named.sort_by_key(|one| one.view.taken_ms);
    let Some((rival, why)) = chosen.rival(&named, now()) else { return Ok(()) };
    let (names, both) = (chosen.view.containers.join(", "), summaries(&[&chosen.view, &rival.view]));
    Err(ApiProblem::new(Kind::Conflict, format!("{names} could get two backups, because {why}: {both}"))
        .remedy("give `--until` with the last wanted backup of the project; `godwit backup list` shows all"))
}

struct ProjectRestore {
    site: Arc<BackupCommands>,
    request: RestoreProject,
    tenancy: Tenancy,
    report: RestoredProject,
}

impl BackupCommands {
    /// Restores a project or a fleet. It goes on if the caller is cut off.
    pub async fn restore_project(
        self: Arc<Self>,
        request: RestoreProject,
        tenancy: Tenancy,
    ) -> Result<RestoredProject, ApiProblem> {
        request.site.as_deref().map(|name| self.context.site_named(name)).transpose()?;
        let restore = ProjectRestore { site: self, request, tenancy, report: RestoredProject::default() };
        Completion::spawn(Box::pin(restore.run())).wait().await
    }
}

impl ProjectRestore {
    async fn run(mut self) -> Result<RestoredProject, ApiProblem> {
        let (backups, timely, services) = self.candidates().await?;
        let views = Vec::from_iter(backups.iter().map(|found| &found.view));
        let clients = BTreeSet::from_iter(self.site.context.ledger.borrow().clients().map(|(id, _)| *id));
        let mut selection =
            Selection::newest(&Candidates { backups: &views, timely, services: &services, clients: &clients });
        selection.check_lineages(&views[..timely], self.request.until.is_some())?;
        let (stores, chosen) = (Arc::clone(&self.site.backups), selection.indexes());
        if self.request.until.is_none() {
            chosen.iter().try_for_each(|index| check_unrivalled(&backups[*index], &backups))?;
        }
        let pin = || async {
            for index in &chosen {
                stores.pin(&backups[*index]).await;
            }
        };
        renewing(REPIN, pin, Box::pin(self.restore_all(&backups, selection))).await?;
        if let Some(last) =
            views[..timely].last().filter(|_| !self.report.failed.is_empty() && !self.report.restored.is_empty())
        {
            self.report.notes.push(format!("to try again with the same backups, add `--until {}`", last.backup));
        }
        Ok(self.report)
    }

    async fn restore_all(&mut self, backups: &[Found], selection: Selection) -> Result<(), ApiProblem> {
        let Selection { singles, fleets, unenrolled, failed, notes } = selection;
        (self.report.failed, self.report.notes) = (failed, notes);
        for index in singles {
            self.restore(&backups[index]).await;
        }
        for (name, all) in fleets {
            let members =
                Vec::from_iter(all.iter().filter(|index| !unenrolled.contains(*index)).map(|index| &backups[*index]));
            if let Err(problem) = self.restore_fleet(&name, &members, &backups[all[0]]).await {
                self.fail(&name, &problem);
            }
        }
        self.restart_exited().await
    }

    /// The backups of [`Candidates`], the number of the timely ones, and the services at the last of those or now.
    async fn candidates(&self) -> Result<(Vec<Found>, usize, BTreeSet<String>), ApiProblem> {
        let RestoreProject { name, until, store, tenant, .. } = &self.request;
        let (mut all, mut failed) =
            self.site.backups.survey(store.as_deref(), self.tenancy.caller.tenant.as_deref()).await?;
        let mut later: Vec<Found> = Vec::new();
        if let Some(id) = until {
            let last = all.iter().position(|one| one.has_id(id));
            let unknown = || not_found(id).remedy("`--until` takes an id from `godwit backup list`, not a time");
            later = all.split_off(1 + last.ok_or_else(|| failed.pop().unwrap_or_else(unknown))?);
        } else if let Some(problem) = failed.pop() {
            return Err(problem.remedy("the newest backups may be missing, so give `--store`, or an id with `--until`"));
        }
        // Two meshes may share a store. The backups of this one, or of the one that `until` names, count as the newer.
        let named = all.last().filter(|_| until.is_some());
        let preferred = named.map_or_else(|| self.site.backups.mesh_tag(), |one| one.mesh.clone());
        all.sort_by_key(|one| one.mesh == preferred);
        let (tag, tenant) = (Some(escaped(name)), tenant.as_deref().map(escaped));
        later.retain(|one| one.mesh == preferred);
        for part in [&mut all, &mut later] {
            part.retain(|one| one.view.tenant == tenant && !one.view.containers.is_empty());
        }
        let is_project = all.iter().chain(&later).any(|one| one.view.project == tag);
        let is_own = |one: &Found| tag == *if is_project { &one.view.project } else { &one.view.fleet };
        let own = Vec::from_iter(all.iter().rev().chain(&later).filter(|one| is_own(one)).cloned());
        let last = own.first().ok_or_else(|| not_found(name))?;
        let services: BTreeSet<String> = if is_project {
            let (listed, home) = (self.site.backups.manifest(last).await?.surroundings.services, self.home());
            let present = services_in(&self.site.context.ledger.borrow(), name, Some(&home));
            let has_backup = |name: &String| all.iter().any(|one| is_own(one) && services_of(&one.view).contains(name));
            listed
                .iter()
                .map(|name| escaped(name))
                .chain(present.iter().map(|name| escaped(name)).filter(has_backup))
                .collect()
        } else {
            tag.iter().cloned().collect()
        };
        let may_be_own =
            |view: &BackupView| is_named_after(view, &services) || own.iter().any(|its| overlap(&its.view, view));
        for part in [&mut all, &mut later] {
            part.retain(|one| is_own(one) || one.is_untagged() && may_be_own(&one.view));
        }
        if all.is_empty() {
            return Err(not_found(name));
        }
        let timely = all.len();
        all.append(&mut later);
        Ok((all, timely, services))
    }

    fn home(&self) -> Home {
        self.site.context.home(self.request.tenant.as_deref().map(Text::clipped))
    }

    /// The site for a backup's containers. None leaves them at that of their namesakes or their slot, or else at this one.
    fn site_for(&self, backup: &BackupView) -> Option<String> {
        let (state, scope) = (self.site.context.ledger.borrow().clone(), State::name_scope(Some(&self.home())));
        let is_present = state.containers().any(|(id, known)| {
            backup.containers.contains(&escaped(known.register.name.as_str()))
                && State::name_scope(state.home(id).as_ref()) == scope
        });
        if backup.fleet.is_some() {
            let sites = state.members().filter(|member| state.is_eligible(&member.site));
            let sites = Vec::from_iter(sites.map(|member| escaped(member.name.as_str())));
            return site_of_slot(backup, &sites, self.request.site.clone()).filter(|_| !is_present);
        }
        let former = self.site.context.site_named(&backup.site_name).ok();
        let former =
            former.filter(|site| self.site.backups.shares_with(site) && self.site.context.net.is_reachable(site));
        self.request.site.clone().or(former.map(|site| site.to_string())).filter(|_| !is_present)
    }

    /// Restores one backup, and returns whether that has succeeded.
    async fn restore(&mut self, found: &Found) -> bool {
        let site = self.site_for(&found.view);
        let RestoreProject { name, tenant, replace, files_only, default_constraints, .. } = self.request.clone();
        let (backup, store, names) =
            (found.id.clone(), Some(found.view.store.clone()), found.view.containers.join(", "));
        let request = RestoreBackup {
            backup,
            store,
            tenant,
            replace,
            site,
            files_only,
            default_constraints,
            ..Default::default()
        };
        self.site.context.progress(&name, format!("restore {names}"), 0, 0);
        let restored = Box::pin(Arc::clone(&self.site).restore_backup(request, self.tenancy.clone())).await;
        let lacks = restored.iter().flat_map(|one| &one.failed);
        self.report.failed.extend(lacks.map(|lack| format!("{names}: {lack}")));
        restored.map(|one| self.report.restored.push(one)).map_err(|problem| self.fail(&names, &problem)).is_ok()
    }

    fn fail(&mut self, name: &str, problem: &ApiProblem) {
        let remedy = problem.remedy.as_ref().map(|remedy| format!("; {remedy}")).unwrap_or_default();
        self.report.failed.push(format!("{name}: {}{remedy}", problem.error));
    }

    /// Reports the data in a member's backup that ends with the member, and so reaches no successor.
    fn report_left_out(&mut self, member: &BackupView, manifest: &Manifest) {
        let (name, copy) = (member.containers.concat(), restores_copy(member));
        let unnamed = manifest.containers.iter().flat_map(Member::trees).filter(|(_, name, _)| name.is_none());
        let paths = Vec::from_iter(unnamed.map(|(at, ..)| at.as_str())).join(", ");
        if !paths.is_empty() {
            self.report.failed.push(format!("{name}: its anonymous volume at {paths} is not restored; {copy}"));
        } else if member.volumes.is_empty() && manifest.containers.iter().any(|one| one.deploy.kind == Stateful) {
            self.report.notes.push(format!("{name} has no named volume, so it gets none of its files back; {copy}"));
        }
    }

    /// The backup that defines a lost fleet, with its manifest. It is `newest` if no member has a readable definition.
    async fn definition<'a>(
        &mut self,
        members: &[&'a Found],
        revisions: &[Option<MemberRevision>],
        newest: &'a Found,
    ) -> Result<(&'a Found, Manifest), ApiProblem> {
        let found = MemberRevision::leading(revisions).map_or(newest, |index| members[index]);
        if BTreeSet::from_iter(revisions.iter().flatten().map(|its| its.number)).len() > 1 {
            let (id, member) = (&found.view.backup, found.view.containers.join(", "));
            self.report
                .notes
                .push(format!("the fleet of {member} has backups of several revisions, and gets that of {id}"));
        }
        Ok((found, self.site.backups.manifest(found).await?))
    }

    /// Installs the members' volumes, and defines the fleet if the mesh lacks it.
    async fn restore_fleet(&mut self, name: &str, members: &[&Found], newest: &Found) -> Result<(), ApiProblem> {
        let home = self.home();
        let mut is_complete = true;
        let mut revisions = Vec::new();
        for member in members {
            let (name, has_volumes) = (member.view.containers.concat(), !member.view.volumes.is_empty());
            let manifest = self.site.backups.manifest(member).await;
            match &manifest {
                Ok(its) => {
                    is_complete &= !has_volumes || self.restore(member).await;
                    self.report_left_out(&member.view, its);
                }
                Err(problem) if has_volumes => {
                    is_complete = false;
                    self.fail(&name, problem);
                }
                Err(ApiProblem { error, .. }) => {
                    let why = format!("{name}: its backup cannot be read, so none of its files is restored: {error}");
                    self.report.failed.push(why);
                }
            }
            revisions.push(manifest.ok().and_then(|its| its.surroundings.fleet.and(its.surroundings.revision)));
        }
        if self.site.context.ledger.borrow().fleet_named(&home, name).is_some_and(|fleet| !fleet.is_removed) {
            let note = || format!("the fleet {name} exists and has no volumes to restore, so it stays as it is");
            self.report.notes.extend(members.iter().all(|member| member.view.volumes.is_empty()).then(note));
            return Ok(());
        }
        if !is_complete {
            return Err(ApiProblem::new(
                Kind::Failed,
                "the fleet is not created, because a member would lack its data",
            ));
        }
        let (defining, manifest) = self.definition(members, &revisions, newest).await?;
        let mut request = manifest.surroundings.fleet.ok_or_else(|| {
            ApiProblem::new(Kind::NotFound, "its backup lacks the fleet's definition")
                .remedy("deploy or apply the fleet, whose members then find their volumes")
        })?;
        godwit_daemon_core::constraints::adopt_portable(&self.site.context, &mut request.constraints);
        if self.request.default_constraints {
            request.constraints = Default::default();
        }
        if let Some(deploy) = request.revise.as_mut().and_then(|revise| revise.deploy.as_mut()) {
            self.site.backups.adopt_store(deploy, &defining.view);
        }
        let _images = self.site.context.runtime.image_book.hold_arrivals();
        let image = match manifest.containers.first().filter(|_| manifest.architecture == ARCH) {
            Some(member) => Some(self.fetch_image(defining, member).await?),
            None => None,
        };
        self.site.context.progress(&self.request.name, format!("create the fleet {name}"), 0, 0);
        let created =
            Box::pin(Arc::clone(&self.site.fleets).define_fleet(None, *request, self.tenancy.clone(), image)).await?;
        self.report.fleets.push(name.to_owned());
        self.report.notes.extend(created.notes);
        for slot in &created.fleet.slots {
            if !defining.view.volumes.is_empty() && !members.iter().any(|one| one.view.containers.contains(&slot.name))
            {
                self.report
                    .notes
                    .push(format!("{} gets no backup, and starts empty unless a site keeps its volumes", slot.name));
            }
        }
        for one in self.report.restored.iter_mut().filter(|one| one.backup.fleet.as_deref() == Some(name)) {
            let outdated = awaits_fleet(&one.backup.containers.concat(), name);
            one.notes.retain(|note| *note != outdated);
            let has_slot = created.fleet.slots.iter().any(|slot| one.backup.containers.contains(&slot.name));
            one.notes.extend((!has_slot).then(|| {
                format!(
                    "its site or client is absent, so its volumes wait; `godwit backup restore {} --slot NAME --replace` \
                     gives them to another member",
                    one.backup.backup
                )
            }));
        }
        self.await_members(created.fleet.fleet).await
    }

    /// Brings a fleet's image to this site, from which the other sites fetch it.
    async fn fetch_image(&self, found: &Found, member: &Member) -> Result<ImageId, ApiProblem> {
        let BackupCommands { context, backups, .. } = &*self.site;
        if !context.runtime.image_present(member.image).await.map_err(engine)? {
            let progress = |done, total| {
                self.site.context.progress(&self.request.name, "read from the store".to_owned(), done, total)
            };
            backups.load_image(member, &backups.download(found, &progress).await?.0).await?;
        }
        backups.name_image(member).await.map(|()| member.image)
    }

    async fn await_members(&mut self, id: FleetId) -> Result<(), ApiProblem> {
        let until = Instant::now() + scaled(FLEET_WAIT);
        loop {
            sleep(POLL).await;
            let view = self.site.reads.fleet(&self.site.fleets.fleet(&id)?).await?;
            if view.settled || Instant::now() > until {
                let note = || format!("the fleet {0} has {1}: see `godwit fleets {0}`", view.name, view.readiness());
                // A member may be absent with its client or during a drain, or asleep.
                let has_failed = view.slots.iter().any(|slot| {
                    !matches!(slot.state, SlotState::Ready | SlotState::Asleep | SlotState::Drained)
                        && !slot.is_clients_vacancy()
                });
                let list = if has_failed { &mut self.report.failed } else { &mut self.report.notes };
                list.extend((view.ready() < view.slots.len()).then(note));
                return Ok(());
            }
        }
    }

    /// Starts the services again that have failed because another was not there yet. Sites do not know `depends_on`.
    async fn restart_exited(&mut self) -> Result<(), ApiProblem> {
        let restored = self.report.restored.iter().flat_map(|one| &one.containers);
        let started = BTreeSet::from_iter(restored.filter(|one| one.started).map(|one| one.container));
        let has_failed = |one: &ContainerView| {
            started.contains(&one.container) && one.schedule.is_none() && one.exit_code.is_some_and(|code| code != 0)
        };
        let (mut fewest, mut futile_rounds) = (started.len(), 0);
        while fewest > 0 && futile_rounds <= FUTILE_ROUNDS_MAX {
            self.site.context.progress(&self.request.name, "check that the services stay up".to_owned(), 0, 0);
            sleep(PROBATION).await;
            let mut down = self.site.reads.containers().await?;
            down.retain(has_failed);
            futile_rounds = if down.len() < fewest { 0 } else { futile_rounds + 1 };
            fewest = fewest.min(down.len());
            for ContainerView { container, name, .. } in down {
                if futile_rounds > FUTILE_ROUNDS_MAX {
                    self.report
                        .failed
                        .push(format!("{name}: it is restored, and keeps exiting; see `godwit logs {name}`"));
                } else {
                    // Its restart policy may be starting it too. The next round shows the result.
                    let target = Target::Container(container);
                    drop(self.site.remote.ask::<()>(target, &self.tenancy.caller, Operation::Start).await);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn pins_are_set_before_a_restore_and_renewed_during_it() {
        let pins = Semaphore::new(0);
        let restore = async { pins.available_permits() > 0 && pins.acquire_many(3).await.is_ok() };
        assert!(renewing(Duration::from_millis(1), || async { pins.add_permits(1) }, restore).await);
    }

    #[test]
    fn only_a_slot_without_a_site_goes_to_the_requested_one() {
        for (slot, site) in [("faro", None), ("lost", Some("porto")), ("2", Some("porto"))] {
            let backup = BackupView { slot: Some(slot.to_owned()), ..BackupView::default() };
            assert_eq!(site_of_slot(&backup, &["faro".to_owned()], Some("porto".to_owned())).as_deref(), site);
        }
    }
}
