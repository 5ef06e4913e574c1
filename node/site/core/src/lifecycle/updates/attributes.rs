//! Derives the ledger's attributes of a deployment or a revision, at the site that signs it.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::revision::RevisionDraft;
use godwit_api::view::Deploy;
use godwit_daemon_routing::networks;
use godwit_ledger::refusal::Refusal;
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::constraints::HostBound;
use godwit_protocol::policy::reservation::Reservation;
use serde::{Deserialize, Serialize};

use crate::admission::Way;
use crate::context::SiteContext;
use crate::lifecycle::admission;
use crate::loop_core::LoopCore;
use crate::{port_conflicts, ports, spec, volume_names};

/// The container in whose place this one serves during an update. An attribute of its `Register`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SubstituteFor(pub ContainerId);

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: the named container is not affected, and a site removes a substitute that it has not made itself.
impl Tag for SubstituteFor {
    const TAG: u16 = 95;
    const CRITICAL: bool = false;
}

/// Checks a draft against the mesh, and returns its container's attributes after the update.
pub fn of_draft(core: &LoopCore, draft: &RevisionDraft, way: &Way) -> Result<Attributes, ApiProblem> {
    let (RevisionDraft { container, deploy, present, .. }, state) = (draft, core.ledger.state());
    let (home, mut attributes) = (state.home(container), state.container_attributes(container).clone());
    admission::check_spec(deploy.clone())?;
    admission::check_options(core, &Deploy { profile: None, ..deploy.clone() })?;
    let owner = state.container(container).map_or(core.context.me, |known| known.owner);
    admission::check_volumes(core, (deploy, &owner), home.as_ref(), Some(state.leader(container)))?;
    ports::check_home(state, home.as_ref(), present, deploy)?;
    // A profile that has been removed or lowered since does not block other changes.
    if (&deploy.profile, deploy.cpu_m, deploy.memory_bytes) != (&present.profile, present.cpu_m, present.memory_bytes) {
        attributes = replaced(attributes, admission::urgency(core, deploy, home.as_ref())?)?;
    }
    attributes = replaced(attributes, Some(core.context.admission_at(state).revised_as(way, deploy)?))?;
    derive(core, attributes, deploy)
}

/// Sets or removes each attribute that follows from a deployment's options alone, for its first revision and for every later one.
pub fn derive(core: &LoopCore, mut attributes: Attributes, deploy: &Deploy) -> Result<Attributes, ApiProblem> {
    let state = core.ledger.state();
    let (naming, reservation) = (spec::naming(deploy), Reservation::from(deploy.reservation));
    attributes = replaced(attributes, Some(naming).filter(|naming| *naming != Naming::default()))?;
    attributes = replaced(attributes, deploy.options.host.backup.clone())?;
    let calendar = deploy.options.host.backup.as_ref().map(|schedule| schedule.calendar.clone());
    attributes = replaced(attributes, calendar.filter(|calendar| !calendar.is_unset()))?;
    attributes = replaced(attributes, deploy.options.host.schedule.clone())?;
    attributes = replaced(attributes, deploy.options.host.run_timeout_ms)?;
    attributes = replaced(attributes, deploy.options.host.sleep_after_ms)?;
    let reserves = reservation != Reservation::default();
    attributes = replaced(attributes, reserves.then_some(reservation))?;
    attributes = replaced(attributes, Some(deploy.options.added_capabilities()).filter(|added| added.0 != 0))?;
    attributes = replaced(attributes, (!deploy.options.pin_reasons().is_empty()).then_some(HostBound))?;
    attributes = replaced(attributes, deploy.options.restart_on_drain())?;
    let (needs, hooks, restart) = deploy.options.host.move_attributes(deploy.gpu);
    attributes = replaced(replaced(replaced(attributes, needs)?, hooks)?, restart)?;
    attributes = networks::attach(state, attributes, deploy)?;
    crate::lan::check_networks(&attributes, deploy)?;
    attributes = ports::attach(state, volume_names::attach(attributes, &deploy.options)?, deploy)?;
    port_conflicts::check(core, &attributes, deploy).map(|()| attributes)
}

/// Sets or removes one attribute.
pub fn replaced<T: Tag>(attributes: Attributes, value: Option<T>) -> Result<Attributes, ApiProblem> {
    match value {
        Some(value) => attributes.try_with(&value).map_err(|_| refused(&Refusal::RevisionTooLarge)),
        None => Ok(attributes.without::<T>()),
    }
}

/// Whether a deployment that another site has reported stays within the attributes of its revision. Signing any more would grant
/// that site's additions at this operator's sites.
pub fn covers(
    context: &SiteContext,
    state: &State,
    container: &ContainerId,
    (attributes, deploy): (&Attributes, &Deploy),
) -> bool {
    let all = state.container_attributes(container).fixed().merged(attributes);
    // The ledger lacks the ports of a container from an early release. Only a site of this operator is believed about those.
    let is_at_own_site = state.container(container).is_some_and(|it| context.shares_operator_with(state, &it.owner));
    records(context, state, &all, deploy)
        && (is_at_own_site || ports::are_recorded(&all, deploy))
        && state.lan_address(container).map(|its| its.address.0) == deploy.options.network.lan_address
}

/// Whether attributes record all privileges, volumes, devices, networks and entry ports of a deployment.
pub fn records(context: &SiteContext, state: &State, all: &Attributes, deploy: &Deploy) -> bool {
    let (volumes, has_entries) = (volume_names::of(all), !deploy.options.network.entry_sites.is_empty());
    context.admission_at(state).is_recorded(all, deploy)
        && deploy.options.named_volumes.keys().all(|name| volumes.contains(name))
        && deploy.options.host.move_attributes(deploy.gpu) == (all.get(), all.get(), all.get())
        && networks::are_recorded(all, deploy)
        && (!has_entries || all.get() == Some(ports::PublishedPorts::wanted_by(deploy)))
}

/// The ledger's objection to an update.
pub fn refused(refusal: &Refusal) -> ApiProblem {
    let problem = ApiProblem::new(Kind::Conflict, refusal.to_string());
    match refusal {
        Refusal::OnTrial(name) => problem.remedy(format!("`godwit rollback {name}` cancels that update")),
        _ => problem,
    }
}
