//! The part of a manifest that describes a container's project and fleet, so that a store alone can bring those back.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use godwit_api::view::{ChangeFleet, ConstraintsView, Deploy, Revise};
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_options::build;
use godwit_protocol::ContainerId;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::Attributes;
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
}

/// The names of the fleets and the single containers of a container's project.
pub(super) fn services(state: &State, container: &ContainerId) -> BTreeSet<String> {
    let project_of = |attributes: &Attributes| attributes.get::<Naming>()?.project;
    let key_of = |id: &ContainerId| {
        Some((project_of(state.container_attributes(id))?, State::name_scope(state.home(id).as_ref())))
    };
    let key @ Some(_) = key_of(container) else { return BTreeSet::new() };
    let singles = state.containers().filter(|(id, _)| key_of(id) == key && state.fleet_of(id).is_none());
    let fleets = state.fleets().filter(|fleet| {
        project_of(&fleet.target().release.attributes).zip(Some(State::name_scope(Some(fleet.home())))) == key
    });
    singles.map(|(_, known)| known.register.name.to_string()).chain(fleets.map(|its| its.name.to_string())).collect()
}

impl Backups {
    pub(super) async fn surroundings(&self, state: &State, container: &ContainerId) -> Surroundings {
        let fleet = self.fleet_request(state, container).await;
        Surroundings { services: services(state, container), fleet }
    }

    async fn fleet_request(&self, state: &State, member: &ContainerId) -> Option<Box<ChangeFleet>> {
        let fleet = state.fleet_of(member)?;
        let deploy = self.fleet_specs.get()?(fleet.clone(), state.fleet_revision(member)?).await?;
        let mut constraints = ConstraintsView::from(&fleet.terms.constraints);
        // A fleet is confined to its own operator by default, whose key differs in a new mesh.
        let own = self.context.own_operator().map(|key| key.to_string());
        for key in constraints.operators.iter_mut().filter(|key| Some(&**key) == own.as_ref()) {
            "own".clone_into(key);
        }
        Some(Box::new(ChangeFleet {
            revise: Some(build!(Revise { deploy: Some(Box::new(deploy)) })),
            options: (&fleet.terms).into(),
            constraints,
            stopped: Some(fleet.terms.is_stopped),
            ..ChangeFleet::default()
        }))
    }
}
