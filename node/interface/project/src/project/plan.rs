//! Decides what becomes of each container of a project, and has the sites check that.

use godwit_api::lasting::IMAGE;
use godwit_api::view::{
    ChangeOutcome, ContainerState, ContainerView, Deploy, DockerContainerView, KeyLoss, ProjectChange, SiteView,
    SpecView, StatusView,
};
use godwit_options::GroupOptions;
use godwit_protocol::ImageId;
use godwit_protocol::bounded::List;
use godwit_protocol::version::RELEASE_5_RULES;

use super::conflicts::{group_of, joins};
use super::containers::{spec_of, specs_of, tenants_containers};
use super::fleets::{self, FleetStep, Fleets};
use super::unreachable::{Skipped, suggest_flag};
use super::{Action, ApplyFlags, from_docker, images, of_service, request};
use crate::client::{ApiClient, vehicles, volumes};
use crate::compose::{Condition, Project, REPLICA_OF, Service};
use crate::deployment::text;
use crate::files::fill::{self, Fill};
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

pub(super) const CHECK: &[&str] = &["v1", "deployments", "check"];

/// A container that the project has now.
#[derive(Clone)]
pub(super) struct Deployed {
    pub view: ContainerView,
    pub spec: SpecView,
}

/// The plan for one service.
pub(super) struct Step<'a> {
    pub service: &'a Service,
    pub wanted: Deploy,
    pub old: Option<Deployed>,
    /// The former container, once this run has removed it.
    pub removed: Option<Deployed>,
    /// The container that this run has created.
    pub successor: Option<ContainerView>,
    pub action: Action,
    /// The settings that a revision changes.
    pub changes: Vec<String>,
    /// Whether a revision replaces the process, by itself or with a service that it depends on.
    pub restarts: bool,
    /// Whether its revision discards the files outside volumes.
    pub recreates: bool,
    /// Whether its revision waits for the end of a job's run.
    pub after_run: bool,
    /// Whether this run has seen a new revision become healthy, or complete.
    pub has_passed: bool,
    pub outcome: Option<ChangeOutcome>,
    pub is_job: bool,
    pub handover: super::jobs::Handover,
    /// Whether this run has built its image.
    pub is_built: bool,
    /// Whether this run has built or pulled its image, which then replaces a newer one too.
    pub is_fresh: bool,
    /// Whether the site takes `allow_older`, `roll_back` and `recreate`. One of 0.4.0 would refuse the fields, and does each unasked.
    pub has_site_of_release_5: bool,
    /// The image that the command's site has under the service's name for it.
    pub image: Option<ImageId>,
    /// Whether the command's site has an older image under that name, so that the container keeps its own.
    pub has_stale_tag: bool,
    pub fill: Fill,
    /// The volumes that are to be copied from Docker, each with Docker's name for it.
    pub from_docker: Vec<(String, String)>,
    /// The mesh's names for the volumes without a name that its container has in Docker.
    pub unnamed_volumes: Vec<String>,
    /// The keys that it runs without.
    pub losses: Vec<KeyLoss>,
    /// The plan for its fleet, in place of that for a container.
    pub fleet: Option<FleetStep>,
    /// Whether another service depends on it.
    pub is_awaited: bool,
    /// Whether its container is updated behind a substitute.
    pub starts_first: bool,
    /// Whether the present container has the wanted settings.
    pub has_settings: bool,
    /// The notes on its lasting settings that are printed if it gets a new container.
    pub recreation_notes: Vec<String>,
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    pub tenant: Option<String>,
    pub steps: Vec<Step<'a>>,
    /// The containers to remove.
    pub orphans: Vec<ContainerView>,
    /// Those of them whose specification is known.
    pub leaving: Vec<Deployed>,
    pub orphans_removed: usize,
    /// Why no container is revised.
    pub recreates_all: Option<&'static str>,
    /// The project's containers that belong to no step, and stay.
    pub spared: Vec<Deployed>,
    /// The tenant's containers outside the project.
    pub strangers: Vec<ContainerView>,
    /// The services and orphans that stay as they are, because a site does not answer.
    pub skipped: Skipped,
    pub fleets: Fleets,
    /// All containers that Docker has for the project.
    pub composed: Vec<DockerContainerView>,
    /// The containers that Docker runs for the project, and that this run stops.
    pub in_docker: Vec<DockerContainerView>,
}

impl<'a> Plan<'a> {
    /// Images come last, because they take longest.
    pub async fn checked(
        api: &ApiClient,
        project: &'a Project,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<Self, CliError> {
        let mut plan = Self::survey(api, project, flags, out).await?;
        let losses =
            [project.losses.clone(), plan.fleets.losses.clone(), plan.lost_networks(), plan.lost_platforms(api).await?]
                .concat();
        plan.admit_losses(losses, project, flags)?;
        plan.add_deployments(api, out).await?;
        plan.find_docker_project(api, project, flags, out).await?;
        plan.check_data(api, project, flags, out).await?;
        plan.refuse_unseen_volumes(api, &project.name, flags, out).await?;
        plan.find_docker_volumes(api, project, flags, out).await?;
        plan.scan_paths(api, out).await?;
        if !flags.skip_images {
            let losses = images::refresh_all(api, &mut plan.steps, out).await?;
            plan.admit_losses(losses, project, flags)?;
        }
        images::build_all(api, &mut plan.steps, flags, out).await?;
        for step in &mut plan.steps {
            step.is_fresh &= step.has_site_of_release_5;
            step.check_fleet(api, flags, out).await?;
        }
        plan.add_deployments(api, out).await?;
        for step in plan.steps.iter_mut().filter(|step| step.action.deploys() && !flags.skip_images) {
            let kept_image = step.kept_image();
            let bar = out.progress(&format!("check the image of {}", step.service.name));
            let pulled = match step.action {
                Action::Revised => step.check_revision(api, false).await.map(drop),
                _ => images::pull(api, &mut step.wanted, kept_image, step.has_stale_tag).await.map_err(CliError::from),
            };
            bar.finish_and_clear();
            if pulled.is_err() && flags.dry_run {
                eprintln!("note: only the check of the images has failed; `--skip-images` leaves it out");
            }
            pulled.map_err(|error| of_service(step.service, error))?;
        }
        plan.add_restarts();
        Ok(plan)
    }

    /// Compares the paths that the services bind with their volumes.
    pub(super) async fn scan_paths(&mut self, api: &ApiClient, out: Out) -> Result<(), CliError> {
        for step in self.steps.iter_mut().filter(|step| step.fleet.is_none()) {
            let placed = Deploy { site: step.site(), ..step.wanted.clone() };
            let fill = fill::check(api, &step.service.paths, &placed, out).await;
            step.fill = fill.map_err(|error| of_service(step.service, error))?;
        }
        Ok(())
    }

    /// Matches the services with the present containers. No step deploys yet.
    async fn survey(api: &ApiClient, project: &'a Project, flags: &ApplyFlags, out: Out) -> Result<Self, CliError> {
        let (tenant, all) = tenants_containers(api, flags.tenant.as_deref()).await?;
        let (mut own, strangers): (Vec<ContainerView>, _) =
            all.into_iter().partition(|one| one.project.as_ref() == Some(&project.name));
        let (images, status) = (images::list(api).await, api.get::<StatusView>(&["v1", "status"], &[]).await?);
        godwit_api::gate::check(status.rules).map_err(ApiError::Refused)?;
        let recreates_all = flags.force_recreate.then_some("`--force-recreate` is given");
        let present = own.clone();
        let composed = from_docker::containers(api, project, tenant.as_deref(), flags).await?;
        let fleets = Fleets::survey(api, project, tenant.as_deref(), &mut own, &composed, flags, out).await?;
        let fleet_keys: Vec<_> = fleets.steps.keys().cloned().collect();
        let skipped = Skipped::find(api, project, &own, tenant.as_deref(), flags, out).await?;
        let mut plan = Self { tenant, strangers, recreates_all, skipped, fleets, composed, ..Self::default() };
        let is_matched = |one: &&ContainerView| {
            !plan.skipped.has(&one.name) && project.services.iter().any(|it| it.container_name() == one.name)
        };
        let mut specs = specs_of(api, own.iter().filter(is_matched).collect()).await;
        for service in &project.services {
            if plan.skipped.has(&service.container_name())
                || service.is_further_replica() && fleet_keys.contains(&service.name)
            {
                continue;
            }
            let tenant = flags.tenant.as_deref().map(|name| text::plain(name, "--tenant")).transpose()?;
            let clients = vehicles::resolve(api, &service.clients).await;
            let clients = List::first(clients.map_err(|error| of_service(service, error.into()))?);
            let as_fleet = plan.fleets.steps.get(&service.name).and_then(|fleet| fleet.deploy.as_ref());
            let wanted = Deploy { tenant, clients, ..as_fleet.unwrap_or(&service.deploy).clone() };
            let view = own.iter().position(|one| one.name == service.container_name()).map(|at| own.remove(at));
            let old = view.and_then(|view| Some(specs.remove(&view.container)?.map(|spec| Deployed { spec, view })));
            let old = old.transpose()?;
            let is_done =
                |old: &ContainerView| old.is_on_schedule() || old.exit_code == Some(0) && project.is_job(service);
            let action = match old.as_ref().map(|old| &old.view) {
                Some(old) if old.state == ContainerState::Stopped && !is_done(old) => Action::Started,
                Some(old) if changes_constraints(api, &wanted, old).await? => Action::Constrained,
                _ => Action::Unchanged,
            };
            let image = images::find(images.as_ref(), &wanted);
            plan.steps.push(Step {
                service,
                wanted,
                old,
                action,
                image,
                removed: None,
                successor: None,
                changes: Vec::new(),
                restarts: false,
                recreates: false,
                after_run: false,
                has_passed: false,
                outcome: None,
                is_job: project.is_job(service),
                handover: super::jobs::Handover::new(flags.timeout),
                is_built: false,
                is_fresh: false,
                has_site_of_release_5: status.newest_rules >= Some(RELEASE_5_RULES),
                fill: Fill::default(),
                has_stale_tag: false,
                from_docker: Vec::new(),
                unnamed_volumes: Vec::new(),
                losses: Vec::new(),
                fleet: plan.fleets.steps.remove(&service.name),
                is_awaited: project
                    .services
                    .iter()
                    .flat_map(|other| &other.depends_on)
                    .any(|(name, _)| *name == service.container_name()),
                starts_first: fleets::starts_first(service),
                has_settings: false,
                recreation_notes: Vec::new(),
            });
        }
        for view in own {
            let spec = if plan.skipped.is_silent(&view) { None } else { Some(spec_of(api, &view).await) };
            let known = spec.as_ref().and_then(|spec| spec.as_ref().ok());
            let first = known.and_then(|spec| spec.options.labels.get(REPLICA_OF)).unwrap_or(&view.name);
            let (is_surplus, is_orphan) =
                (project.first_replicas.contains(first), !project.container_names.contains(first));
            let is_due = is_surplus || is_orphan && (flags.remove_orphans || project.removes_orphans);
            let is_skipped = plan.skipped.has(&view.name) || is_due && plan.skipped.spare(&view, known, flags)?;
            if is_due && !is_skipped {
                // Its site must obey this one.
                if let Some(spec) = spec.filter(|_| view.state != ContainerState::Failed) {
                    plan.leaving.push(Deployed { view: view.clone(), spec: spec? });
                }
                plan.orphans.push(view);
                continue;
            }
            if is_orphan && !is_skipped && !project.ignores_orphans {
                eprintln!("note: {} is no longer in the file; `--remove-orphans` removes it", view.name);
            }
            // Its site may be away, which does not concern the services.
            plan.spared.extend(spec.and_then(Result::ok).map(|spec| Deployed { view, spec }));
        }
        plan.keep_groups();
        for Step { service, wanted, old, has_settings, .. } in &mut plan.steps {
            let spec = old.as_ref().map(|old| &old.spec).filter(|_| !flags.force_recreate);
            *has_settings = request::complete(api, service, wanted, spec).await?;
            super::jobs::mark_one_shot(project, service, wanted);
        }
        plan.carry_lasting(api, &present, out).await?;
        Ok(plan)
    }

    /// A group stays as it is while it has a member that this run leaves alone, such as one of another profile.
    fn keep_groups(&mut self) {
        for index in 0..self.steps.len() {
            let Step { old, wanted, .. } = &mut self.steps[index];
            let Some(present) = old.as_ref().and_then(|old| old.spec.options.group.clone()) else { continue };
            if !self.spared.iter().any(|one| group_of(&one.spec.options) == Some(present.name.as_str())) {
                continue;
            }
            let group = wanted.options.group.get_or_insert(GroupOptions::new(present.name.clone(), None));
            group.provides_network |= present.provides_network && group.network.is_none();
            group.provides_ipc |= present.provides_ipc && group.ipc.is_none();
            let derived = group.name.clone();
            let groups = self.steps.iter_mut().filter_map(|step| step.wanted.options.group.as_mut());
            groups.filter(|group| group.name == derived).for_each(|group| group.name.clone_from(&present.name));
        }
    }

    /// A completed job runs again if its files change, or before a changed service that waits for it. It is not merely
    /// started, so that its last exit code cannot pass for the next.
    fn outdate_jobs(&mut self) {
        for index in (0..self.steps.len()).rev() {
            let Step { service, old, fill, .. } = &self.steps[index];
            let job = (service.container_name(), Condition::Completed);
            let mut waiting = self.steps.iter().filter(|step| step.service.depends_on.contains(&job));
            let is_done = old.as_ref().is_some_and(|old| old.view.exit_code == Some(0));
            if is_done
                && waiting.any(|step| {
                    fill.changes() || !step.is_current() || step.fleet.as_ref().is_some_and(FleetStep::renews)
                })
            {
                self.steps[index].has_settings = false;
            }
        }
    }

    fn add_restarts(&mut self) {
        let mut renewed = Vec::new();
        for step in &mut self.steps {
            if let Some(fleet) = &mut step.fleet {
                fleet.restart |=
                    !fleet.renews() && step.service.restarts_with.iter().any(|name| renewed.contains(name));
                renewed.extend(fleet.renews().then(|| step.service.name.clone()));
            }
            let runs = step.old.as_ref().is_some_and(|old| old.view.state != ContainerState::Stopped);
            if runs && step.service.restarts_with.iter().any(|name| renewed.contains(name)) {
                step.restarts = true;
                if !step.action.deploys() {
                    step.action = Action::Restarted;
                }
            }
            renewed
                .extend((step.action == Action::Created || step.change().restarts).then(|| step.service.name.clone()));
        }
        self.skipped.note_missed_restarts(&renewed);
    }

    /// Whether a step's container is in the network namespace of one that this run replaces.
    pub(super) fn loses_network(&self, index: usize) -> bool {
        let mut new = self.steps.iter().filter(|one| matches!(one.action, Action::Created | Action::Recreated));
        new.any(|one| joins(&self.steps[index].wanted.options, &one.service.container_name()))
    }

    /// Finds the further services that need a new revision or container, chooses their sites, and checks all but their images.
    async fn add_deployments(&mut self, api: &ApiClient, out: Out) -> Result<(), CliError> {
        images::pass_over_stale_tags(api, &mut self.steps).await;
        self.outdate_jobs();
        let mut added = Vec::new();
        for index in 0..self.steps.len() {
            let Step { service, action, .. } = self.steps[index];
            let is_outdated = !action.deploys() && (!self.steps[index].is_current() || self.revises_order(index));
            if is_outdated || !matches!(action, Action::Created | Action::Recreated) && self.loses_network(index) {
                let reason = self.reason_to_recreate(index);
                let placed = self.steps[index].place(api, reason, &self.strangers, out).await;
                placed.map_err(|error| of_service(service, error))?;
                added.push(index);
            }
        }
        for &index in &added {
            let Step { service, action, .. } = self.steps[index];
            if action != Action::Revised {
                self.check(api, index).await.map_err(|error| of_service(service, error))?;
            }
        }
        if added.is_empty() { Ok(()) } else { self.check_conflicts(api, out).await }
    }

    async fn check(&mut self, api: &ApiClient, index: usize) -> Result<(), CliError> {
        if let Some(group) = group_of(&self.steps[index].wanted.options) {
            self.steps[index].wanted.site = self.site_of_group(api, group, &self.steps[index]).await?;
        }
        let query = [("skip_image", true.to_string())];
        Ok(api.post_empty_with(CHECK, &query, &self.steps[index].wanted).await.map_err(suggest_flag)?)
    }

    /// The site to which a member's container, volume or setting ties the whole group.
    async fn site_of_group(&self, api: &ApiClient, group: &str, step: &Step<'_>) -> Result<Option<String>, CliError> {
        let members = self.steps.iter().filter(|member| group_of(&member.wanted.options) == Some(group));
        let tied: Vec<_> = members.filter_map(|member| Some((member, member.site()?))).collect();
        let Some((first, site)) = tied.first() else { return Ok(None) };
        if let Some((other, its)) = tied.iter().find(|(_, its)| its != site) {
            return Err(CliError::Input {
                what: format!("the group {group}"),
                reason: format!("{} would run at {site}, and {} at {its}", first.service.name, other.service.name),
                remedy: "migrate its containers to one site, and name no other in `x-godwit.site`".to_owned(),
            });
        }
        if let Some(old) = tied.iter().find_map(|(member, _)| member.old.as_ref()) {
            // Refuses another operator's site that the service does not name.
            volumes::follow_owner(api, &mut step.wanted.clone(), &old.view).await?;
        }
        Ok(Some(site.clone()))
    }
}

impl Step<'_> {
    pub fn change(&self) -> ProjectChange {
        let action =
            if self.action == Action::Unchanged && self.fill.changes() { Action::Updated } else { self.action };
        ProjectChange {
            container: self.service.container_name(),
            action,
            site: self.site(),
            changes: self.changes.clone(),
            restarts: self.restarts || action == Action::Recreated,
            recreates: self.recreates && action == Action::Revised || action == Action::Recreated,
            after_run: self.after_run && action == Action::Revised,
            outcome: self.outcome,
            reason: None,
            losses: self.losses.clone(),
        }
    }

    pub fn site(&self) -> Option<String> {
        self.old.as_ref().map(|old| old.view.owner_name.clone()).or(self.wanted.site.clone())
    }

    /// The present container's image, if the file's name for it is unchanged.
    pub fn kept_image(&self) -> Option<ImageId> {
        let old = self.old.as_ref()?;
        (old.spec.options.labels.get(IMAGE) == self.wanted.options.labels.get(IMAGE)).then_some(old.view.image_id)
    }

    pub fn is_current(&self) -> bool {
        self.fleet.is_some()
            || self.has_settings
                && self.image.zip(self.old.as_ref()).is_none_or(|(image, old)| image == old.view.image_id)
    }

    /// Makes this step a revision, or else a deployment at the site of its container or its volumes.
    async fn place(
        &mut self,
        api: &ApiClient,
        mut reason_to_recreate: Option<String>,
        strangers: &[ContainerView],
        out: Out,
    ) -> Result<(), CliError> {
        let is_own = |user: &str| strangers.iter().all(|one| one.name != user);
        if self.old.is_some() && reason_to_recreate.is_none() {
            self.wanted.site = self.site();
            volumes::locate_volumes(api, &mut self.wanted, is_own, out).await?;
            reason_to_recreate = self.check_revision(api, true).await?;
            if reason_to_recreate.is_none() {
                self.action = Action::Revised;
                return Ok(());
            }
        }
        self.wanted.site.clone_from(&self.service.deploy.site);
        self.action = if self.old.is_some() { Action::Recreated } else { Action::Created };
        if let Some((old, reason)) = self.old.as_ref().zip(reason_to_recreate) {
            eprintln!("note: {} needs a new container: {reason}", old.view.name);
            volumes::follow_owner(api, &mut self.wanted, &old.view).await?;
            old.pass_port_home(&mut self.wanted);
            self.recreation_notes.iter().for_each(|note| eprintln!("note: {note}"));
        }
        volumes::follow_volumes(api, &mut self.wanted, is_own, out).await
    }
}

pub(super) async fn changes_constraints(
    api: &ApiClient,
    wanted: &Deploy,
    old: &ContainerView,
) -> Result<bool, ApiError> {
    let present = old.confinement.as_ref().map(|its| its.constraints.clone()).unwrap_or_default();
    if wanted.constraints.is_empty() || wanted.constraints == present {
        return Ok(false);
    }
    Ok(!wanted.constraints.describes(&present, &api.get::<Vec<SiteView>>(&["v1", "sites"], &[]).await?))
}
