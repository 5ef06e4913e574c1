//! The plan of a restore, which the caller's site and the restoring site both make.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::RestoreBackup;
use godwit_daemon_core::backups::Found;
use godwit_daemon_core::backups::lineage::{FirstContainer, Provenance};
use godwit_daemon_core::backups::manifest::{Manifest, Member};
use godwit_daemon_core::constraints::adopt_portable;
use godwit_ledger::state::{Container, State};
use godwit_protocol::application::Naming;
use godwit_protocol::operator::Home;
use godwit_protocol::protection::Protection;
use godwit_protocol::{ContainerId, SiteId};

use super::BackupCommands;
use super::volume_plan::VolumePlan;

/// The containers that a restore creates, and those that it replaces.
pub(crate) struct RestorePlan {
    pub found: Found,
    pub manifest: Manifest,
    /// The manifest as the backup has it, before a copy loses its privileges.
    pub original: Manifest,
    pub replaced: Vec<ContainerId>,
    /// The site of the replaced containers or volumes.
    pub site: Option<SiteId>,
    /// Present if the restore installs only volumes, and so creates and replaces no container.
    pub volumes: Option<VolumePlan>,
    pub protection: Option<Protection>,
    pub notes: Vec<String>,
}

pub(super) fn conflict(error: String, remedy: impl Into<String>) -> ApiProblem {
    ApiProblem::new(Kind::Conflict, error).remedy(remedy)
}

/// The container that has a name in the scope of a home.
fn named<'a>(state: &'a State, home: &Home, name: &str) -> Option<(&'a ContainerId, &'a Container)> {
    let scope = State::name_scope(Some(home));
    let mut namesakes = state.containers().filter(|(_, known)| known.register.name.as_str() == name);
    namesakes.find(|(id, _)| State::name_scope(state.home(id).as_ref()) == scope)
}

impl BackupCommands {
    /// Finds a backup that a user of the tenant `viewer` sees, and fits its containers into this mesh. Changes nothing.
    pub(crate) async fn plan_restore(
        &self,
        request: &RestoreBackup,
        viewer: Option<&str>,
    ) -> Result<RestorePlan, ApiProblem> {
        let (found, manifest) = self.backups.find_with_manifest(request, viewer).await?;
        self.fit_restore(found, manifest, request).await
    }

    /// Fits a backup's containers into the mesh as it is now.
    pub(super) async fn fit_restore(
        &self,
        found: Found,
        mut manifest: Manifest,
        request: &RestoreBackup,
    ) -> Result<RestorePlan, ApiProblem> {
        for Member { deploy, lasting, .. } in &mut manifest.containers {
            adopt_portable(&self.context, &mut deploy.constraints);
            lasting.iter_mut().for_each(|its| adopt_portable(&self.context, &mut its.constraints));
        }
        let state = self.context.ledger.borrow().clone();
        let volumes = VolumePlan::of(&state, self.context.home(manifest.tenant()), (&manifest, &found.view), request)?;
        let mut plan = RestorePlan {
            found,
            original: manifest.clone(),
            manifest,
            replaced: Vec::new(),
            site: None,
            volumes,
            protection: None,
            notes: Vec::new(),
        };
        if let Some(volumes) = &plan.volumes {
            plan.site = self.site_of_users(&state, &volumes.users(&state), request).await?;
            for site in volumes.sites(&state) {
                if plan.site.is_none() && self.backups.check_shares_with(&site).is_ok() && !self.is_silent(site).await?
                {
                    plan.site = Some(site);
                }
            }
            return Ok(plan);
        }
        // A schedule of 0.3.0 names the container whose lineage the restored one continues.
        if let (Some(id), [member]) = (plan.found.schedule, &mut plan.manifest.containers[..]) {
            member.provenance.get_or_insert(Provenance { first: FirstContainer(id), place: None, is_stopped: false });
        }
        if request.verify_ms.is_some() {
            plan.manifest.containers.iter_mut().for_each(|member| super::verify::isolate(&mut member.deploy));
        }
        request.name.iter().try_for_each(|name| plan.manifest.separate(name))?;
        for member in &mut plan.manifest.containers {
            if member.deploy.options.pod.is_some() {
                return Err(conflict(
                    "the backup is of a Pod, which only Kubernetes can create".to_owned(),
                    "get its files with `restic restore`, and copy them in with `godwit cp`",
                ));
            }
            let namesake = self.succeed_namesake(&state, member);
            let (lasting, id) = (member.lasting.as_ref(), namesake.map(|(id, _)| id));
            let carried = self.backups.carry_lasting(&state, &mut member.deploy, lasting, id, &plan.found.view).await;
            plan.protection = plan.protection.or(carried.protection);
            plan.notes.extend(carried.notes);
            if let Some((container, site)) = namesake {
                if let Some(fleet) = state.fleet_of(&container) {
                    let error = format!("{} is a member of the fleet {}, which creates it", member.name(), fleet.name);
                    return Err(conflict(
                        error,
                        "choose another `--name`, or restore its data with `--slot` or `--volume`",
                    ));
                }
                let project = state.container_attributes(&container).get::<Naming>().and_then(|its| its.project);
                if let Some(project) = project.filter(|_| request.name.is_some()) {
                    let error = format!("{} is a service of the project {project}, and no copy", member.name());
                    return Err(conflict(error, "choose another `--name`, or leave it out to restore in place"));
                }
                self.check_replaceable(member.name(), site, request).await?;
                plan.replaced.push(container);
                plan.site = Some(site);
            }
            if request.default_constraints {
                member.deploy.constraints = Default::default();
            }
            // Only this site knows that it has to remove a scratch copy.
            member.deploy.constraints.pin = request.verify_ms.map(|_| true).or(member.deploy.constraints.pin);
        }
        Ok(plan)
    }

    /// Finds the container that has a member's name, and gives the member its address.
    fn succeed_namesake(&self, state: &State, Member { deploy, .. }: &mut Member) -> Option<(ContainerId, SiteId)> {
        let (id, known) = named(state, &self.context.home(deploy.tenant.clone()), deploy.name.as_ref()?.as_str())?;
        let may_choose = deploy.options.group.as_ref().is_none_or(|group| group.network.is_none());
        deploy.options.network.former_address = may_choose.then_some(known.register.address.0);
        Some((*id, known.owner))
    }

    /// The site of the containers that use a restore's volumes. Fails unless the request may replace their data.
    pub(super) async fn site_of_users(
        &self,
        state: &State,
        users: &[ContainerId],
        request: &RestoreBackup,
    ) -> Result<Option<SiteId>, ApiProblem> {
        let Some(known) = users.first().and_then(|user| state.container(user)) else { return Ok(None) };
        self.check_replaceable(known.register.name.as_str(), known.owner, request).await.map(|()| Some(known.owner))
    }

    async fn is_silent(&self, site: SiteId) -> Result<bool, ApiProblem> {
        Ok(site != self.context.me
            && (!self.context.net.is_reachable(&site) || self.event_loop.core(move |core| core.is_away(&site)).await?))
    }

    async fn check_replaceable(&self, name: &str, site: SiteId, request: &RestoreBackup) -> Result<(), ApiProblem> {
        let at = self.context.name_of(&site);
        if self.is_silent(site).await? {
            let remedy = format!(
                "if that site is lost for good, run `godwit abandon {}` and restore again; `--name` restores a copy",
                if godwit_options::is_name(&at) { at.clone() } else { site.short() }
            );
            Err(conflict(format!("{name} is still registered at {at}, which does not answer"), remedy))
        } else if !request.replace {
            Err(conflict(
                format!("the container {name} exists, at {at}"),
                "`--replace` replaces its data and keeps the present files aside. It also reverts the specification, \
                 except with `--volume` or for a fleet's member; `--name` restores a copy of one container",
            ))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, key, register, site};
    use godwit_protocol::bounded::Text;
    use godwit_protocol::operator::Mandate;
    use godwit_protocol::{Message, Signed};

    use super::*;

    #[test]
    fn a_container_without_a_home_is_no_namesake_of_a_tenants_or_an_operators() {
        let mut mesh = Mesh::new();
        mesh.say(1, Message::Register(register(1)));
        let mandate = Signed::sign(&mesh.state.mesh(), &key(20), Mandate { site: site(0), commands: true }).unwrap();
        let plain = Home { site: site(0), mandate: None, tenant: None };
        let tenants = Home { tenant: Some(Text::clipped("acme")), ..plain.clone() };
        let operators = Home { mandate: Some(mandate.into_signed()), ..plain.clone() };
        let found = [plain, tenants, operators].map(|home| named(&mesh.state, &home, "counter").is_some());
        assert_eq!(found, [true, false, false]);
    }
}
