//! The part of a manifest that describes a container's project and fleet, so that a store alone can bring those back.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use godwit_api::view::{ChangeFleet, ConstraintsView, Deploy, Revise};
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::operator::Home;
use godwit_protocol::{ContainerId, FleetId};
use serde::{Deserialize, Serialize};

use super::Backups;

/// Gets the deployment of a fleet's revision, from another site if this one lacks it.
pub type FleetSpecs = Box<dyn Fn(Fleet, u32) -> BoxFuture<'static, Option<Deploy>> + Send + Sync>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Surroundings {
    /// The names of the fleets and the single containers that the project had.
    pub services: BTreeSet<String>,
    /// The request that creates the container's fleet, at the container's revision.
    pub fleet: Option<Box<ChangeFleet>>,
    pub revision: Option<MemberRevision>,
}

/// The fleet's revision that a member ran, and the one that the fleet wanted as far as the member's site knew.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct MemberRevision {
    fleet: FleetId,
    pub number: u32,
    target: u32,
    /// The height of the site's ledger.
    height: u64,
}

impl MemberRevision {
    fn of(state: &State, member: &ContainerId) -> Option<Self> {
        let (fleet, number) = (state.fleet_of(member)?, state.fleet_revision(member)?);
        Some(Self { fleet: fleet.id, number, target: fleet.rollout.target, height: state.height().0 })
    }

    /// The index of the member whose backup defines the fleet; `members` has the newest first. It is at the last known target,
    /// which a rollback lowers, or else at the highest revision. The numbers of an earlier fleet of that name do not count.
    pub fn leading(members: &[Option<Self>]) -> Option<usize> {
        let fleet = members.iter().flatten().next()?.fleet;
        let own = members.iter().enumerate().rev().filter_map(|(index, its)| Some((index, (*its)?)));
        let own = Vec::from_iter(own.filter(|(_, its)| its.fleet == fleet));
        let target = own.iter().max_by_key(|(_, its)| its.height)?.1.target;
        own.iter().max_by_key(|(_, its)| (its.number == target, its.number)).map(|(index, _)| *index)
    }
}

fn project_of(attributes: &Attributes) -> Option<String> {
    attributes.get::<Naming>()?.project.map(|name| name.to_string())
}

/// The services of a container's project.
pub(super) fn services(state: &State, container: &ContainerId) -> BTreeSet<String> {
    let project = project_of(state.container_attributes(container));
    project.map(|name| services_in(state, &name, state.home(container).as_ref())).unwrap_or_default()
}

/// The names of a project's fleets and single containers.
pub fn services_in(state: &State, project: &str, home: Option<&Home>) -> BTreeSet<String> {
    let is_own = |attributes: &Attributes, its_home: Option<&Home>| {
        project_of(attributes).as_deref() == Some(project) && State::name_scope(its_home) == State::name_scope(home)
    };
    let singles = state.containers().filter(|(id, _)| {
        is_own(state.container_attributes(id), state.home(id).as_ref()) && state.fleet_of(id).is_none()
    });
    let fleets = state.fleets().filter(|fleet| is_own(&fleet.target().release.attributes, Some(fleet.home())));
    singles.map(|(_, known)| known.register.name.to_string()).chain(fleets.map(|its| its.name.to_string())).collect()
}

impl Backups {
    pub(super) async fn surroundings(&self, state: &State, container: &ContainerId) -> Surroundings {
        let fleet = self.fleet_request(state, container).await;
        Surroundings { services: services(state, container), fleet, revision: MemberRevision::of(state, container) }
    }

    async fn fleet_request(&self, state: &State, member: &ContainerId) -> Option<Box<ChangeFleet>> {
        let fleet = state.fleet_of(member)?;
        let deploy = self.fleet_specs.get()?(fleet.clone(), state.fleet_revision(member)?).await?;
        let mut constraints = ConstraintsView::from(&fleet.terms.constraints);
        crate::constraints::make_portable(&self.context, &mut constraints);
        Some(Box::new(ChangeFleet {
            revise: Some(Revise { deploy: Some(Box::new(deploy)), ..Default::default() }),
            options: (&fleet.terms).into(),
            constraints,
            stopped: Some(fleet.terms.is_stopped),
            ..ChangeFleet::default()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_lags_does_not_define_its_fleet() {
        for (case, members, leading) in [
            ("alike", [(1, 2, 2, 9), (1, 2, 2, 5)], 0),
            ("asleep", [(1, 1, 2, 9), (1, 2, 2, 5)], 1),
            ("cut off", [(1, 1, 1, 3), (1, 2, 2, 5)], 1),
            ("none at the target", [(1, 1, 3, 9), (1, 2, 2, 5)], 1),
            ("rolled back", [(1, 1, 1, 9), (1, 2, 2, 5)], 0),
            ("defined anew", [(2, 1, 1, 3), (1, 2, 2, 5)], 0),
        ] {
            let members = members.map(|(id, number, target, height)| {
                Some(MemberRevision { fleet: FleetId([id; 16]), number, target, height })
            });
            assert_eq!(MemberRevision::leading(&members), Some(leading), "{case}");
        }
    }
}
