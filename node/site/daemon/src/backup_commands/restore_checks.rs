//! The checks that all restores have in common, whether they create containers or only install volumes.
//!
//! Invariant: a container's data is only for the users who may enter that container.

use godwit_api::error::ApiProblem;
use godwit_daemon_core::admission::{AdmittedAs, Principal, Way};
use godwit_daemon_core::backups::manifest::Manifest;
use godwit_daemon_core::constraints;
use godwit_daemon_core::problem::privileged;
use godwit_ledger::state::{State, VolumeOrigin};
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::volume::VolumeId;
use godwit_protocol::{ContainerId, SiteId};

use super::BackupCommands;
use super::restore_plan::{RestorePlan, conflict};

/// The attributes of a container that say who may have its data, and where.
pub(super) fn guard_of(state: &State, container: &ContainerId, site: &SiteId) -> Attributes {
    let all = state.container_attributes(container);
    let guard = all.get::<AdmittedAs>().iter().fold(Attributes::default(), Attributes::with);
    let guard = all.get::<AddedCapabilities>().iter().fold(guard, Attributes::with);
    all.get().map(|its| portable(state, its, site)).iter().fold(guard, Attributes::with)
}

/// The constraints of the container that has left a kept volume.
pub(super) fn guard_of_kept(state: &State, volume: &VolumeId, site: &SiteId) -> Option<Attributes> {
    let VolumeOrigin::Container(_, last) = &state.kept_volume(volume, site)?.origin else { return None };
    Attributes::default().try_with(&portable(state, Constraints::clone(last), site)).ok()
}

/// Lets the restoring site's operator stand for that of the site which takes the backup, as [`constraints::make_portable`] does.
fn portable(state: &State, mut constraints: Constraints, site: &SiteId) -> Constraints {
    if state.operator_of(site).is_some_and(|own| constraints.operators.contains(&own)) {
        constraints.operators = Default::default();
    }
    constraints
}

impl BackupCommands {
    /// Checks that a user may have a backup's data, and may stop the containers and displace the kept volumes that it replaces.
    ///
    /// Returns the attributes that record the capabilities and privileges of each of the backup's containers.
    pub(super) async fn admit_data(
        &self,
        plan: &RestorePlan,
        by: &Principal,
        (stopped, volumes): (&[ContainerId], Vec<(String, bool)>),
        size_bytes: u64,
    ) -> Result<Vec<Attributes>, ApiProblem> {
        let (guards, home) = (self.check_may_read(plan, by)?, self.context.home(plan.manifest.tenant()));
        for &container in stopped {
            self.check_may_stop(container, by).await?;
        }
        for (name, may_replace) in volumes {
            self.check_may_install(&home, &name, may_replace).await?;
        }
        if let Some(guest) = self.context.disk.guest_at(Some(&home)) {
            guest.admit(size_bytes).await?;
        }
        Ok(guards)
    }

    fn check_may_read(&self, plan: &RestorePlan, by: &Principal) -> Result<Vec<Attributes>, ApiProblem> {
        let (admission, way, mut guards) = (self.context.admission(), Way::Check(by.clone()), Vec::new());
        for deploy in plan.original.containers.iter().map(|member| &member.deploy) {
            let guard = Attributes::default().with(&admission.revised_as(&way, deploy)?);
            let added = Some(deploy.options.added_capabilities()).filter(|added| added.0 != 0);
            guards.push(added.iter().fold(guard, Attributes::with));
        }
        for guard in guards.iter().chain(plan.manifest.volume.iter().flat_map(|its| &its.guards)) {
            admission.check_recorded(&way, guard).map_err(privileged)?;
        }
        Ok(guards)
    }

    /// Checks that the constraints in a backup allow this site.
    pub(super) fn check_allowed_here(&self, manifest: &Manifest) -> Result<(), ApiProblem> {
        let (me, remedy) = (&self.context.me, "restore it at an allowed `--site`, or with `--default-constraints`");
        for member in &manifest.containers {
            constraints::of_deployment(&self.context, &member.deploy, me).map_err(|problem| problem.remedy(remedy))?;
        }
        let state = self.context.ledger.borrow().clone();
        for wanted in manifest.volume.iter().flat_map(|its| &its.guards).filter_map(Attributes::get::<Constraints>) {
            state.check_constraints(&wanted, me, me).map_err(|exclusion| {
                conflict(
                    format!("the volume's container may not run at {}: {exclusion}", self.context.name_of(me)),
                    remedy,
                )
            })?;
        }
        Ok(())
    }
}
