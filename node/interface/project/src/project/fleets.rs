//! Decides which of a project's services are fleets, and checks and applies their changes.
//!
//! A fleet's step has no container of its own, so the checks of containers pass it over, and no silent site holds it up.

use std::collections::BTreeMap;

use godwit_api::view::{
    ChangeFleet, ChangeOutcome, ContainerView, Deploy, DockerContainerView, FailureAction, FleetChanged, FleetOptions,
    FleetState, FleetView, KeyLoss, ProjectChange, Revise, RevisionOutcome, SlotState, SlotView, UpdateOrder,
    VolumeView,
};
use godwit_options::dependencies::DEPENDS_ON;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::Kind;
use godwit_protocol::fleet::Slot;

use super::containers::{remove, spec_of};
use super::plan::{Deployed, Step};
use super::{Action, ApplyFlags, TIMEOUT, images, losses, of_service, restore};
use crate::client::fleets::{self, Followed, Wait};
use crate::client::{ApiClient, volumes};
use crate::compose::{Project, Service};
use crate::deployment::mounts::is_read_only_copy;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

/// The plan for a service that is a fleet.
#[derive(Default)]
pub(super) struct FleetStep {
    pub old: Option<FleetView>,
    /// The service's deployment, with its read-only directories.
    pub deploy: Option<Deploy>,
    /// The single containers that it replaces.
    replaced: Vec<Deployed>,
    /// Whether its members restart even if nothing has changed.
    pub restart: bool,
    /// The answer to the dry run, and then to the change.
    changed: Option<FleetChanged>,
}

/// A project's fleets.
#[derive(Default)]
pub(super) struct Fleets {
    /// By the service's key, until its step takes it.
    pub steps: BTreeMap<String, FleetStep>,
    /// Those to remove, each with whether that is done.
    leaving: Vec<(FleetView, bool)>,
    pub losses: Vec<KeyLoss>,
}

/// The fleets of a project of a tenant.
pub(super) async fn of_project(
    api: &ApiClient,
    project: &str,
    tenant: Option<&str>,
) -> Result<Vec<FleetView>, CliError> {
    let is_its =
        |one: &FleetView| !one.foreign && one.project.as_deref() == Some(project) && one.tenant.as_deref() == tenant;
    Ok(fleets::list(api).await?.into_iter().filter(is_its).collect())
}

fn refusal(service: &Service, reason: String, remedy: &str) -> CliError {
    CliError::Input { what: format!("service {}", service.name), reason, remedy: remedy.to_owned() }
}

impl Fleets {
    /// Takes the fleets' members, and the containers that fleets replace, out of the project's `own` containers.
    pub async fn survey(
        api: &ApiClient,
        project: &Project,
        tenant: Option<&str>,
        own: &mut Vec<ContainerView>,
        composed: &[DockerContainerView],
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<Self, CliError> {
        let (mut this, mut present) = (Self::default(), of_project(api, &project.name, tenant).await?);
        let has_any = project.services.iter().any(Service::asks_for_fleet);
        let support = if has_any { losses::support(api).await? } else { Default::default() };
        own.retain(|one| one.fleet.is_none());
        for service in project.services.iter().filter(|service| !service.is_further_replica()) {
            let old = present.iter().position(|one| one.name == service.container_name()).map(|at| present.remove(at));
            let packed = (old.is_some() || service.asks_for_fleet()).then(|| project.as_fleet(service)).transpose();
            let (obstacle, deploy) = (packed.as_ref().err().map(String::as_str), packed.clone().unwrap_or_default());
            let old = old.map(|old| this.keep_or_end(old, service, obstacle, flags)).transpose()?.flatten();
            let is_its = |one: &ContainerView| is_replica_of(one, service, project);
            // Docker's volumes are copied only for single containers.
            let has_volume_in_docker = |one: &DockerContainerView| {
                one.service == service.name && !one.one_off && one.mounts.iter().any(|mount| mount.volume.is_some())
            };
            let has_run = own.iter().any(is_its)
                || composed.iter().any(has_volume_in_docker)
                || old.is_none() && service.fleet.every_site && has_single_volume(api, service, flags, out).await?;
            let reason = match obstacle {
                _ if old.is_some() => None,
                _ if !service.asks_for_fleet() => Some("it has one replica".to_owned()),
                Some(obstacle) => Some(format!("it {obstacle}")),
                None if !support.fleets => Some("that needs a site with an operator's commands".to_owned()),
                None if !flags.force_recreate && has_run => {
                    Some("it has containers or volumes already; `--force-recreate` makes it one".to_owned())
                }
                None => None,
            };
            match reason {
                Some(reason) => this.run_singly(service, &reason, has_run)?,
                None => {
                    let (mut replaced, restart) = (Vec::new(), flags.force_recreate && old.is_some());
                    for view in Vec::from_iter(own.extract_if(.., |one| is_its(one))) {
                        let spec = spec_of(api, &view).await.map_err(|error| of_service(service, error.into()))?;
                        replaced.push(Deployed { view, spec });
                    }
                    this.steps
                        .insert(service.name.clone(), FleetStep { old, deploy, replaced, restart, changed: None });
                }
            }
        }
        for fleet in present {
            let is_orphan = !project.container_names.contains(&fleet.name);
            if project.first_replicas.contains(&fleet.name)
                || is_orphan && (flags.remove_orphans || project.removes_orphans)
            {
                this.leaving.push((fleet, false));
            } else if is_orphan && !project.ignores_orphans {
                eprintln!("note: {} is no longer in the file; `--remove-orphans` removes it", fleet.name);
            }
        }
        Ok(this)
    }

    /// A service's present fleet, unless it must make way for another rule or for single containers.
    fn keep_or_end(
        &mut self,
        old: FleetView,
        service: &Service,
        obstacle: Option<&str>,
        flags: &ApplyFlags,
    ) -> Result<Option<FleetView>, CliError> {
        let misfit = obstacle.or((old.options.every_site != service.fleet.every_site).then_some("has another `mode`"));
        match misfit {
            _ if old.state == FleetState::Removing
                || flags.force_recreate && (misfit.is_some() || !service.asks_for_fleet()) =>
            {
                self.leaving.push((old, false));
                Ok(None)
            }
            Some(misfit) => Err(refusal(
                service,
                format!("it is a fleet, and now {misfit}"),
                "`--force-recreate` removes the fleet first",
            )),
            None => Ok(Some(old)),
        }
    }

    /// Says what a service that is no fleet does without.
    fn run_singly(&mut self, service: &Service, reason: &str, runs: bool) -> Result<(), CliError> {
        let (name, options) = (&service.name, service.fleet.clone());
        if service.shares_host_port() {
            let reason = format!("replicas share a host port only in a fleet, and it is none: {reason}");
            return Err(refusal(service, reason, "remove the cause; or give a range, or only the container's port"));
        }
        if options.every_site && !runs {
            let lost = format!("one container runs, because the service is no fleet: {reason}");
            self.losses.push(KeyLoss::new(&format!("services.{name}.deploy.mode"), &lost));
        } else if service.asks_for_fleet() {
            eprintln!("note: {name} is no fleet, so its containers are neither spread nor balanced: {reason}");
        } else if (FleetOptions { replicas: None, ..options }) != FleetOptions::default()
            && !starts_first(service)
            && !rolls_back(service)
        {
            eprintln!("note: {name} has one replica, so its keys for rollouts and replicas have no effect");
        }
        Ok(())
    }

    pub async fn remove_leaving(&mut self, api: &ApiClient, out: Out) -> Result<(), CliError> {
        for (fleet, is_removed) in &mut self.leaving {
            fleets::remove(api, fleet, true, out).await?;
            *is_removed = true;
        }
        Ok(())
    }

    pub fn removals(&self) -> impl Iterator<Item = ProjectChange> {
        self.leaving
            .iter()
            .flat_map(|(fleet, is_removed)| removals(&fleet.slots, is_removed.then_some(ChangeOutcome::Done)))
    }
}

/// Whether a volume is the one that its site's member of a fleet has in place of the file's.
pub(super) fn is_members_volume(volume: &VolumeView, common: &str) -> bool {
    volume.name == Slot::Site(Text::clipped(&volume.site_name)).name(common)
}

/// Whether a service has left data as a single container, and none as a fleet.
async fn has_single_volume(api: &ApiClient, service: &Service, flags: &ApplyFlags, out: Out) -> Result<bool, CliError> {
    let list = volumes::list(api, flags.tenant.as_deref(), out).await?;
    let all = || list.volumes.iter().chain(&list.unreachable);
    let is_single =
        |name: &String| all().any(|one| one.name == *name) && !all().any(|one| is_members_volume(one, name));
    Ok(service.deploy.options.named_volumes.keys().filter(|name| !is_read_only_copy(name)).any(is_single))
}

/// Whether a container is a service's first one, or a numbered one that is no other service's.
fn is_replica_of(container: &ContainerView, service: &Service, project: &Project) -> bool {
    let number = container.name.strip_prefix(&format!("{}-", service.container_name()));
    let is_listed =
        project.services.iter().any(|its| its.name == service.name && its.container_name() == container.name);
    is_listed
        || number.is_some_and(|number| number.parse::<u16>().is_ok())
            && !project.container_names.contains(&container.name)
}

/// Whether a single container's file asks for a start-first update, and it can have one.
pub(super) fn starts_first(Service { fleet, deploy, .. }: &Service) -> bool {
    fleet.update.order == Some(UpdateOrder::StartFirst)
        && deploy.kind == Kind::Stateless
        && deploy.start_first_obstacle().is_none()
}

/// Whether a service's file asks for the rollback of any revision that fails.
pub(super) fn rolls_back(service: &Service) -> bool {
    service.fleet.update.failure_action == Some(FailureAction::Rollback)
}

/// The rows for the members of these slots, which are removed.
pub(super) fn removals(slots: &[SlotView], outcome: Option<ChangeOutcome>) -> impl Iterator<Item = ProjectChange> {
    slots
        .iter()
        .filter(|slot| slot.container.is_some())
        .map(move |slot| ProjectChange { outcome, ..row(slot, Action::Removed) })
}

fn row(slot: &SlotView, action: Action) -> ProjectChange {
    let (container, site, (changes, restarts, recreates, outcome, reason, losses)) =
        (slot.name.clone(), slot.site_name.clone(), Default::default());
    ProjectChange { container, action, site, changes, restarts, recreates, after_run: false, outcome, reason, losses }
}

impl FleetStep {
    /// Whether the service runs in the mesh already, as a fleet or as single containers.
    pub const fn has_predecessor(&self) -> bool {
        self.old.is_some() || !self.replaced.is_empty()
    }

    /// Whether this run gives the members new processes.
    pub fn renews(&self) -> bool {
        self.old.is_none() || self.restart || self.changed.as_ref().is_some_and(|changed| changed.restarts)
    }
}

impl Step<'_> {
    /// Whether this run gives the service a container or a fleet that replaces none in the mesh.
    pub(super) fn is_new(&self) -> bool {
        self.fleet.as_ref().map_or(self.action == Action::Created, |fleet| !fleet.has_predecessor())
    }

    fn fleet_request(&self, fleet: &FleetStep, flags: &ApplyFlags, dry_run: bool) -> ChangeFleet {
        let mut wanted = Box::new(self.wanted.clone());
        // A site compares all labels of a fleet, so this one would cause a revision whenever a dependency is scaled.
        wanted.options.labels.remove(DEPENDS_ON);
        let (deploy, timeout_ms) = (Some(wanted), self.trial_timeout(flags.timeout));
        let revise = Revise {
            deploy,
            dry_run,
            skip_image: flags.skip_images,
            allow_older: self.is_fresh,
            timeout_ms,
            ..Revise::default()
        };
        let recreate = fleet.restart && flags.force_recreate && self.has_site_of_release_5;
        ChangeFleet {
            revise: Some(revise),
            options: self.service.fleet.clone(),
            restart: fleet.restart && !recreate,
            recreate,
            ..ChangeFleet::default()
        }
    }

    /// Has the site check the change of a fleet, and get its image.
    pub(super) async fn check_fleet(&mut self, api: &ApiClient, flags: &ApplyFlags, out: Out) -> Result<(), CliError> {
        let Some(mut fleet) = self.fleet.take() else { return Ok(()) };
        let planned = fleets::change(api, fleet.old.as_ref(), &self.fleet_request(&fleet, flags, true), out).await;
        let mut planned = planned.map_err(|error| of_service(self.service, error.into()))?;
        let present = fleet.old.as_ref().and_then(|old| old.revisions.iter().find(|one| one.revision == old.revision));
        // A dry run does not load the image that it has built.
        if let Some(present) = present.filter(|_| flags.skip_images || flags.dry_run && self.is_built)
            && images::plan_unseen(self.image, present.image_id, &mut planned.changes)
        {
            (planned.restarts, planned.recreates) = (true, true);
        }
        planned.notes.iter().for_each(|note| eprintln!("note: {}: {note}", self.service.name));
        for volume in self.wanted.options.named_volumes.keys().filter(|_| fleet.old.is_none()) {
            eprintln!(
                "note: each site has a volume of its own, {volume}-SITE; the data of a volume {volume} is not copied"
            );
        }
        fleet.changed = Some(planned);
        self.fleet = Some(fleet);
        Ok(())
    }

    /// Changes a fleet, and follows its rollout. Returns the failure of some members, which does not stop the project's other changes.
    pub(super) async fn change_fleet(
        &mut self,
        api: &ApiClient,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<Option<CliError>, CliError> {
        let Some(request) = self.fleet.as_ref().map(|fleet| self.fleet_request(fleet, flags, false)) else {
            return Ok(None);
        };
        let mut removed = Vec::new();
        let changed = async {
            for mut old in self.fleet.get_or_insert_default().replaced.clone() {
                restore::save_files(api, &mut old, out).await;
                restore::reserve_image(api, &old.view, &self.wanted).await;
                remove(api, &old.view).await?;
                removed.push(old);
            }
            self.roll_out(api, &request, flags, out).await
        };
        let changed = changed.await;
        if changed.is_err() && !removed.is_empty() {
            self.bring_back_singles(api, removed, out).await;
        }
        changed
    }

    /// Removes a new fleet that has no ready member, and runs the containers that it was to replace as before.
    async fn bring_back_singles(&mut self, api: &ApiClient, removed: Vec<Deployed>, out: Out) {
        let changed = self.fleet.as_ref().filter(|fleet| fleet.old.is_none()).and_then(|fleet| fleet.changed.as_ref());
        if let Some(new) = changed.filter(|its| its.outcome == RevisionOutcome::Updated)
            && let Err(error) = fleets::remove(api, &new.fleet, true, out).await
        {
            eprintln!("note: the new fleet {} cannot be removed again: {error}", new.fleet.name);
        }
        let mut are_back = true;
        for old in removed {
            let (name, site) = (Some(Text::clipped(&old.view.name)), Some(old.view.owner_name.clone()));
            are_back &= restore::bring_back(api, old, &Deploy { name, site, ..self.wanted.clone() }, out).await
                == ChangeOutcome::RolledBack;
        }
        self.outcome = are_back.then_some(ChangeOutcome::RolledBack).or(self.outcome);
    }

    async fn roll_out(
        &mut self,
        api: &ApiClient,
        request: &ChangeFleet,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<Option<CliError>, CliError> {
        let fleet = self.fleet.get_or_insert_default();
        let asked = fleets::change(api, fleet.old.as_ref(), request, out).await?;
        fleets::start_members(api, &asked.fleet, false, out).await?;
        let wait = Wait {
            until_kept: flags.no_wait && !self.is_awaited && fleet.replaced.is_empty(),
            stall: flags.timeout.max(TIMEOUT),
        };
        // A cut-off site would wait in vain for turns, and report what was wrong before the cut.
        let is_alone = asked.outcome == RevisionOutcome::Unchanged && losses::support(api).await?.cut_off;
        let Followed { fleet: last, failure } = match is_alone {
            true => Followed { fleet: asked.fleet.clone(), failure: None },
            false => fleets::follow(api, &asked.fleet, wait, out).await?,
        };
        let is_rolled_back = last.revision != asked.fleet.revision;
        let goes_on = !is_rolled_back && last.state != FleetState::Paused && last.ready() > 0;
        self.outcome = is_rolled_back.then_some(ChangeOutcome::RolledBack).or(self.outcome);
        self.has_passed = goes_on;
        fleet.changed = Some(FleetChanged { fleet: last, ..asked });
        if goes_on { Ok(failure) } else { failure.map_or(Ok(None), Err) }
    }

    /// The step's row of the report, or one for each slot of its fleet.
    pub(super) fn rows(&self) -> Vec<ProjectChange> {
        let Some(fleet @ FleetStep { old, changed: Some(changed), .. }) = &self.fleet else {
            return vec![self.change()];
        };
        let (before, wanted) = (
            old.as_ref().map_or(&[][..], |old| &old.slots),
            changed.fleet.options.replicas.map_or(usize::MAX, usize::from),
        );
        let slots = &changed.fleet.slots[..wanted.min(changed.fleet.slots.len())];
        let of_slot = |slot: &SlotView| {
            let action = match before.iter().find(|its| its.name == slot.name && its.container.is_some()) {
                None if fleet.replaced.iter().any(|one| one.view.name == slot.name) => Action::Recreated,
                None => Action::Created,
                Some(_) if changed.changes == ["restart"] => Action::Restarted,
                Some(its) if !changed.changes.is_empty() || its.revision != Some(changed.fleet.revision) => {
                    Action::Revised
                }
                Some(_) if fleet.restart => Action::Restarted,
                Some(its) if its.state == SlotState::Stopped => Action::Started,
                Some(_) if changed.outcome != RevisionOutcome::Unchanged && before.len() == slots.len() => {
                    Action::Constrained
                }
                Some(_) => Action::Unchanged,
            };
            let is_away = matches!(slot.state, SlotState::Silent | SlotState::Drained | SlotState::Asleep)
                && action != Action::Unchanged;
            let outcome = self.outcome.map(|outcome| match slot.state {
                _ if outcome == ChangeOutcome::RolledBack => outcome,
                SlotState::Failed | SlotState::Blocked => ChangeOutcome::Failed,
                state if is_away || state.is_changing() || state == SlotState::Behind => ChangeOutcome::NotDone,
                _ => ChangeOutcome::Done,
            });
            let reason = slot
                .reason
                .clone()
                .or(is_away.then(|| format!("its site is {}, and will catch up", fleets::word(&slot.state))));
            let (changes, restarts) = (
                changed.changes.iter().filter(|name| *name != "compose").cloned().collect(),
                fleet.renews() && action != Action::Created,
            );
            let recreates = restarts && changed.recreates;
            ProjectChange {
                changes,
                restarts,
                recreates,
                outcome,
                reason,
                losses: self.losses.clone(),
                ..row(slot, action)
            }
        };
        let replaced = fleet.replaced.iter().map(|one| super::removal(&one.view, self.outcome));
        let gone = removals(before, self.outcome)
            .chain(replaced)
            .filter(|its| slots.iter().all(|slot| slot.name != its.container));
        gone.chain(slots.iter().map(of_slot)).collect()
    }
}
