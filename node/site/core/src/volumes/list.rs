//! Lists a tenant's named volumes from the ledger. Only the sites that have not declared theirs are asked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{Operation, Target, VolumeScope};
use godwit_api::view::{VolumeList, VolumeState, VolumeView};
use godwit_containers::traits::LifecycleOps;
use godwit_ledger::refusal::VolumeObstacle;
use godwit_ledger::state::{KeptVolume, State, VolumeStatus};
use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use godwit_protocol::operator::{Home, TenantName};
use tokio::time::timeout;

use super::Volumes;
use crate::lifecycle::left_volumes::LeftVolumes;
use crate::loop_core::LoopCore;
use crate::problem::engine;

/// The time that a site gets to list its volumes.
pub(super) const LISTING: Duration = Duration::from_secs(5);

fn state_of(state: &State, home: &Home, kept: &KeptVolume) -> VolumeState {
    match (kept.status, state.check_volume(&kept.entry.site, Some(home), None, kept.name())) {
        _ if state.is_volume_lost(kept) => VolumeState::Lost,
        (VolumeStatus::Yielded(_), _) => VolumeState::Moving,
        (_, Err(VolumeObstacle::AlsoAt(_))) => VolumeState::Duplicate,
        _ => VolumeState::Kept,
    }
}

/// The ledger's state, and the members that would not answer.
fn survey(core: &mut LoopCore) -> (State, BTreeSet<SiteId>) {
    let (state, context) = (core.ledger.state(), &core.context);
    let is_away = |site: &SiteId| !context.net.is_reachable(site) || state.is_eligible(site) && core.is_away(site);
    (
        state.clone(),
        state.members().map(|member| member.site).filter(|site| *site != context.me && is_away(site)).collect(),
    )
}

impl Volumes {
    pub async fn list(self: Arc<Self>, tenant: Option<TenantName>, caller: Caller) -> Result<VolumeList, ApiProblem> {
        let (of, (state, away)) = (self.scope(tenant), self.event_loop.core(survey).await?);
        let mut list = VolumeList { complete: state.records_volumes(), ..VolumeList::default() };
        for (name, container) in state.volumes_in_use(of.scope) {
            let Some(known) = state.container(&container) else { continue };
            let container = Some(known.register.name.to_string());
            list.volumes.push(VolumeView { container, ..self.view(&name, known.owner) });
        }
        self.add_entries(&mut list, &state, &of, &away)?;
        let sites: Vec<SiteId> = state.members().map(|member| member.site).collect();
        let proofs = join_all(
            sites.iter().map(|site| async { state.is_eligible(site) && self.is_operators(*site, &caller).await }),
        );
        let ((), proofs) = tokio::join!(self.add_undeclared(&mut list, &state, &of, &caller), proofs);
        list.foreign = sites.iter().zip(proofs).filter_map(|(site, is_own)| (!is_own).then_some(*site)).collect();
        let silent = away.iter().filter(|site| state.has_volumes_of(site) && state.is_eligible(site));
        list.silent.extend(silent.map(|site| self.context.name_of(site)));
        list.silent.sort();
        for views in [&mut list.volumes, &mut list.unreachable] {
            // Of a volume that is known in two ways, the ledger's entry stays.
            views.sort_by_key(|one| (one.name.clone(), one.site, one.container.clone(), one.state.is_none()));
            views.dedup_by_key(|one| (one.name.clone(), one.site, one.container.clone()));
        }
        list.predecessors = self.predecessors(&list, &of, &caller).await;
        Ok(list)
    }

    fn view(&self, name: &str, site: SiteId) -> VolumeView {
        VolumeView { name: name.to_owned(), site, site_name: self.context.name_of(&site), container: None, state: None }
    }

    /// Adds the ledger's entries, with the changes of this site that it does not have yet.
    fn add_entries(
        &self,
        list: &mut VolumeList,
        state: &State,
        of: &VolumeScope,
        away: &BTreeSet<SiteId>,
    ) -> Result<(), ApiProblem> {
        let (home, store, me) = (self.context.home(of.tenant.clone()), self.context.volume_store(), self.context.me);
        for kept in state.volumes_kept_in(&state.volume_scopes(Some(&home)), None) {
            let (id, site) = (&kept.entry.id, kept.entry.site);
            if !kept.is_live() || site == me && store.has_tombstone(id) && !store.has(id) {
                continue;
            }
            let views = if away.contains(&site) || state.is_volume_lost(kept) {
                &mut list.unreachable
            } else {
                &mut list.volumes
            };
            views.push(VolumeView { state: Some(state_of(state, &home, kept)), ..self.view(kept.name(), site) });
        }
        self.context.carry_kept_volumes(of.tenant.as_ref())?;
        let undeclared = store.in_scope(of.scope).into_iter().filter(|id| state.kept_volume(id, &me).is_none());
        list.volumes.extend(undeclared.map(|id| self.view(id.name.as_str(), me)));
        Ok(())
    }

    /// Asks the sites whose volumes the ledger lacks. For one that is silent, this site's notes stand in.
    async fn add_undeclared(&self, list: &mut VolumeList, state: &State, of: &VolumeScope, caller: &Caller) {
        let ask = |site: SiteId| async move {
            let left = LeftVolumes::at(&self.context.config.data_dir, of.scope, site);
            let asked = self.remote.ask::<Vec<String>>(Target::Site(site), caller, Operation::Volumes(of.clone()));
            let (remembered, is_there) =
                (left.names(), site == self.context.me || self.context.net.is_reachable(&site));
            let names = if is_there { timeout(scaled(LISTING), asked).await.ok().and_then(Result::ok) } else { None };
            if let Some(names) = &names {
                remembered.iter().filter(|name| !names.contains(name)).for_each(|name| left.forget(name));
            }
            (site, names.ok_or(remembered))
        };
        let sites: Vec<_> =
            state.members().map(|member| member.site).filter(|site| !state.has_volumes_of(site)).collect();
        for (site, answer) in join_all(sites.into_iter().map(ask)).await {
            match answer {
                Ok(names) => list.volumes.extend(names.iter().map(|name| self.view(name, site))),
                // An auditor has never run a container, and answers no command.
                Err(remembered) if remembered.is_empty() && !state.is_eligible(&site) => {}
                Err(remembered) => {
                    list.complete = false;
                    list.silent.push(self.context.name_of(&site));
                    list.unreachable.extend(remembered.iter().map(|name| self.view(name, site)));
                }
            }
        }
    }

    /// The names of the volumes that this site keeps in a scope, or is about to.
    pub async fn names_here(&self, of: &VolumeScope) -> Result<BTreeSet<String>, ApiProblem> {
        let held = self.lifecycle.held_volumes(of.scope).await?;
        self.context.carry_kept_volumes(of.tenant.as_ref())?;
        Ok(held.into_iter().chain(self.context.runtime.kept_volumes(of.scope).await.map_err(engine)?).collect())
    }

    /// Whether a site has a mandate of this site's operator. If the ledger records no operator of it, it is asked.
    pub async fn is_operators(&self, site: SiteId, caller: &Caller) -> bool {
        let admission = self.context.admission();
        if let Some(operator) = admission.state.operator_of(&site).filter(|_| site != self.context.me) {
            return Some(operator) == admission.operator;
        }
        let is_proof = |id| admission.state.home(id).is_some_and(|home| home.site == site && admission.is_own(&home));
        if site == self.context.me || admission.state.containers().any(|(id, _)| is_proof(id)) {
            return true;
        }
        if admission.state.has_volumes_of(&site) || !self.context.net.is_reachable(&site) {
            return false;
        }
        let asked = timeout(scaled(LISTING), self.remote.ask(Target::Site(site), caller, Operation::Mandate)).await;
        let mandate = asked.ok().and_then(Result::ok).flatten();
        admission.is_own(&admission.verified(&Home { site, mandate, tenant: None }))
    }
}
