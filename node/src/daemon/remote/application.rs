//! Both sides of the commands about a container's specification and about named volumes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_deadline::scaled;
use godwit_ledger::state::State;
use godwit_protocol::application::Naming;
use godwit_protocol::operator::{Home, TenantName};
use godwit_protocol::{ContainerId, Hash, Millis, SiteId, Verified};
use tokio::time::timeout;

use super::wire::{Operation, VolumeScope};
use super::{Remote, Target};
use crate::api::application::ApplicationRequest;
use crate::api::caller::Caller;
use crate::api::error::ApiProblem;
use crate::api::view::{CheckView, Deploy, ObstacleView, SpecView, VolumeList, VolumeView};
use crate::clock::now;
use crate::daemon::handlers::{engine, unknown};
use crate::daemon::{Host, on_loop};

/// CRIU dumps and restores one process after the other.
const DOWNTIME_PER_PROCESS: u64 = 35;

/// The time that a site gets to list its volumes.
const LISTING: Duration = Duration::from_secs(5);

impl Host {
    pub(in crate::daemon) fn answer_application(&mut self, request: ApplicationRequest) {
        let remote = &self.remote;
        match request {
            ApplicationRequest::Check(container, inventory, reply) => {
                remote.forward(Target::Container(container), Operation::Check { inventory }, reply);
            }
            ApplicationRequest::Inspect(container, reply) => {
                remote.forward(Target::Container(container), Operation::Inspect, reply)
            }
            ApplicationRequest::Protect(container, on_site_loss, every, reply) => {
                remote.forward(Target::Container(container), Operation::Protect { on_site_loss, every }, reply);
            }
            ApplicationRequest::BackUp(container, files_only, reply) => self.back_up(container, files_only, reply),
            ApplicationRequest::StageBackup(body, reply) => {
                self.stage_backup(body.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner), reply);
            }
            ApplicationRequest::Restore(staged, files_only, reply) => self.restore_backup(*staged, files_only, reply),
            ApplicationRequest::Vet(deploy, reply) => {
                match self
                    .protection_for(&deploy)
                    .and(self.site_of(&deploy))
                    .and_then(|site| Ok((site, self.check_grants(&deploy, site)?)))
                {
                    Ok((site, _)) => remote.reply(reply, move |remote, caller| remote.vet(site, caller, *deploy)),
                    Err(problem) => reply.send(Err(problem)),
                }
            }
            ApplicationRequest::Volumes(tenant, reply) => {
                let scope = self.volume_scope(tenant);
                remote.reply(reply, move |remote, caller| remote.volumes(scope, caller));
            }
            ApplicationRequest::RemoveVolume(tenant, site, name, reply) => {
                remote.forward(Target::Site(site), Operation::RemoveVolume(self.volume_scope(tenant), name), reply);
            }
        }
    }

    fn volume_scope(&self, tenant: Option<TenantName>) -> VolumeScope {
        let mandate = self.operator.mandate.clone().map(Verified::into_signed);
        VolumeScope { scope: State::name_scope(Some(&Home { site: self.me, mandate, tenant: tenant.clone() })), tenant }
    }
}

/// Each named volume that a container of the scope uses, with that container.
pub(in crate::daemon) fn volumes_in_use(state: &State, scope: Hash) -> impl Iterator<Item = (String, ContainerId)> {
    state.containers().flat_map(move |(id, _)| {
        let naming = state
            .container_attributes(id)
            .get::<Naming>()
            .filter(|_| State::name_scope(state.home(id).as_ref()) == scope);
        naming.unwrap_or_default().volumes.into_inner().into_iter().map(|name| (name.to_string(), *id))
    })
}

impl Remote {
    /// An image that this site has is sent along, and any other must be at the deployment's site.
    async fn vet(self: Arc<Self>, site: SiteId, caller: Caller, deploy: Deploy) -> Result<(), ApiProblem> {
        if matches!(self.runtime.image_named(deploy.image.to_string()).await, Ok(Some(_))) {
            return Ok(());
        }
        // The image is confined to the caller's tenant already.
        let caller = Caller { tenant: None, ..caller };
        self.ask::<serde_json::Value>(Target::Site(site), &caller, Operation::Resolve(deploy.image)).await.map(drop)
    }

    async fn volumes(self: Arc<Self>, scope: VolumeScope, caller: Caller) -> Result<VolumeList, ApiProblem> {
        let (state, mut list) = (self.ledger.borrow().clone(), VolumeList::default());
        let view = |name, site, container| VolumeView { name, site, site_name: self.name_of(&site), container };
        for (name, container) in volumes_in_use(&state, scope.scope) {
            list.volumes.extend(
                state.container(&container).map(|known| view(name, known.owner, Some(known.register.name.to_string()))),
            );
        }
        let ask = |site: SiteId| {
            let asked = self.ask::<Vec<String>>(Target::Site(site), &caller, Operation::Volumes(scope.clone()));
            let is_there = site == self.net.site() || self.net.is_connected(&site);
            async move {
                (site, if is_there { timeout(scaled(LISTING), asked).await.ok().and_then(Result::ok) } else { None })
            }
        };
        let sites = state.members().map(|member| member.site).filter(|site| state.is_eligible(site));
        for (site, names) in join_all(sites.map(ask)).await {
            match names {
                Some(names) => list.volumes.extend(names.into_iter().map(|name| view(name, site, None))),
                None => list.silent.push(self.name_of(&site)),
            }
        }
        list.volumes.sort();
        Ok(list)
    }

    pub(super) async fn check_here(&self, container: ContainerId, inventory: bool) -> Result<CheckView, ApiProblem> {
        on_loop(&self.commands, move |host| host.is_ours_and_at_rest(&container)).await??;
        let found = self.runtime.movability(container, inventory).await.map_err(engine)?;
        let register = self.ledger.borrow().container(&container).ok_or_else(|| unknown(&container))?.register.clone();
        let (mode, memory) = (register.profile.mode, found.memory);
        let usual = on_loop(&self.commands, move |host| host.site.predict_downtime(now(), mode, memory)).await?;
        let view = |obstacle: godwit_checkpoint::inventory::Obstacle| ObstacleView {
            problem: format!("{} {}", obstacle.process.as_deref().unwrap_or("the container"), obstacle.object),
            remedy: obstacle.remedy,
        };
        Ok(CheckView {
            container,
            name: register.name.to_string(),
            movable: found.obstacles.is_empty(),
            obstacles: found.obstacles.into_iter().map(view).collect(),
            memory_bytes: memory,
            processes: found.processes,
            predicted_downtime_ms: usual.plus(Millis(found.processes.saturating_sub(1) as u64 * DOWNTIME_PER_PROCESS)),
            inventory: found
                .inventory
                .map(serde_json::to_value)
                .transpose()
                .map_err(|error| ApiProblem::failed(&error))?,
        })
    }

    pub(super) async fn inspect_here(&self, container: ContainerId) -> Result<SpecView, ApiProblem> {
        on_loop(&self.commands, move |host| {
            host.owns(&container).then_some(()).ok_or_else(|| host.elsewhere(&container))
        })
        .await??;
        let mut deploy = self.runtime.inspect(container).await.map_err(engine)?.deploy;
        deploy.options.files.iter_mut().for_each(|file| file.content.clear());
        Ok(SpecView {
            hostname: deploy.hostname(),
            command: deploy.command,
            env: deploy.env,
            volumes: deploy.volumes,
            options: deploy.options,
        })
    }
}
