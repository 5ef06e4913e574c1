//! Lists and deletes a tenant's named volumes at all sites.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_deadline::scaled;
use godwit_ledger::state::State;
use godwit_protocol::SiteId;
use godwit_protocol::operator::{Home, TenantName};
use tokio::time::timeout;

use super::Commands;
use crate::api::caller::Caller;
use crate::api::error::ApiProblem;
use crate::api::operation::{Operation, Target, VolumeScope};
use crate::api::view::{VolumeList, VolumeView};
use crate::daemon::lifecycle::admission::volumes_in_use;
use crate::daemon::lifecycle::left_volumes::LeftVolumes;
use crate::daemon::problem::engine;

/// The time that a site gets to list its volumes.
const LISTING: Duration = Duration::from_secs(5);

impl Commands {
    pub async fn volumes(
        self: Arc<Self>,
        tenant: Option<TenantName>,
        caller: Caller,
    ) -> Result<VolumeList, ApiProblem> {
        let scope = self.volume_scope(tenant);
        let (state, mut list) = (self.context.ledger.borrow().clone(), VolumeList::default());
        let view = |name, site, container| VolumeView { name, site, site_name: self.context.name_of(&site), container };
        for (name, container) in volumes_in_use(&state, scope.scope) {
            list.volumes.extend(
                state.container(&container).map(|known| view(name, known.owner, Some(known.register.name.to_string()))),
            );
        }
        let ask = |site: SiteId| {
            let asked = self.remote.ask::<Vec<String>>(Target::Site(site), &caller, Operation::Volumes(scope.clone()));
            let is_there = site == self.context.me || self.context.net.is_reachable(&site);
            async move {
                (site, if is_there { timeout(scaled(LISTING), asked).await.ok().and_then(Result::ok) } else { None })
            }
        };
        let sites = state.members().map(|member| member.site).filter(|site| state.is_eligible(site));
        let sites: Vec<SiteId> = sites.collect();
        let left = |site| LeftVolumes::at(&self.context.config.data_dir, scope.scope, site);
        let remembered: Vec<_> = sites.iter().map(|site| left(*site).names()).collect();
        let proofs = join_all(sites.iter().map(|site| self.is_operators(*site, &caller)));
        let (answers, proofs) = tokio::join!(join_all(sites.iter().copied().map(ask)), proofs);
        let own: Vec<SiteId> = sites.iter().zip(proofs).filter_map(|(site, is_own)| is_own.then_some(*site)).collect();
        list.foreign = state.members().map(|member| member.site).filter(|site| !own.contains(site)).collect();
        for ((site, names), remembered) in answers.into_iter().zip(remembered) {
            if let Some(names) = names {
                remembered.iter().filter(|name| !names.contains(name)).for_each(|name| left(site).forget(name));
                list.volumes.extend(names.into_iter().map(|name| view(name, site, None)));
            } else {
                list.silent.push(self.context.name_of(&site));
                list.unreachable.extend(remembered.into_iter().map(|name| view(name, site, None)));
            }
        }
        list.volumes.sort();
        list.silent.sort();
        Ok(list)
    }

    /// The names of the volumes that this site keeps in a scope.
    pub(super) async fn kept_volumes(&self, of: &VolumeScope) -> Result<Vec<String>, ApiProblem> {
        self.context.carry_kept_volumes(of.tenant.as_ref())?;
        self.context.runtime.kept_volumes(of.scope).await.map_err(engine)
    }

    /// Whether a site has a mandate of this site's operator. One of an earlier release shows it only as a container's home.
    pub(super) async fn is_operators(&self, site: SiteId, caller: &Caller) -> bool {
        let admission = self.context.admission();
        if let Some(operator) = admission.state.operator_of(&site).filter(|_| site != self.context.me) {
            return Some(operator) == admission.operator;
        }
        let is_proof = |id| admission.state.home(id).is_some_and(|home| home.site == site && admission.is_own(&home));
        if site == self.context.me || admission.state.containers().any(|(id, _)| is_proof(id)) {
            return true;
        }
        if !self.context.net.is_reachable(&site) {
            return false;
        }
        let asked = timeout(scaled(LISTING), self.remote.ask(Target::Site(site), caller, Operation::Mandate)).await;
        let mandate = asked.ok().and_then(Result::ok).flatten();
        admission.is_own(&admission.verified(&Home { site, mandate, tenant: None }))
    }

    pub async fn remove_volume(
        self: Arc<Self>,
        tenant: Option<TenantName>,
        site: SiteId,
        name: String,
        caller: Caller,
    ) -> Result<(), ApiProblem> {
        let of = self.volume_scope(tenant);
        let left = LeftVolumes::at(&self.context.config.data_dir, of.scope, site);
        let removed = self.remote.ask(Target::Site(site), &caller, Operation::RemoveVolume(of, name.clone())).await;
        removed.map(|()| left.forget(&name))
    }

    pub(super) fn volume_scope(&self, tenant: Option<TenantName>) -> VolumeScope {
        VolumeScope { scope: State::name_scope(Some(&self.context.home(tenant.clone()))), tenant }
    }
}
