//! Implements the API's handles for containers and volumes.

use std::sync::Arc;

use axum::body::Body;
use godwit_api::application::{CopyTarget, StagedBackup};
use godwit_api::download::Download;
use godwit_api::handles::{ContainerApi, VolumeApi};
use godwit_api::operation::{Operation, Target, unexpected};
use godwit_api::pending::Pending;
use godwit_api::tenancy::Tenancy;
use godwit_api::view::{
    ChangeFleet, ContainerView, Deploy, DockerContainerView, DockerSwitch, ExecInput, ExecOutput, FileAction,
    FleetChanged, FleetFailure, LogItem, RevisionView, StatsView, VolumeList,
};
use godwit_daemon_core::remote::wire::Frame;
use godwit_protocol::operator::TenantName;
use godwit_protocol::{ContainerId, FleetId, SiteId};
use tokio::sync::mpsc::Receiver;

use super::Requests;

#[deny(clippy::missing_trait_methods)]
impl ContainerApi for Requests {
    fn operate(&self, target: Target, operation: Operation) -> Pending<serde_json::Value> {
        self.run(|commands, caller| async move { commands.remote.ask(target, &caller, operation).await })
    }

    fn session(
        &self,
        target: Target,
        operation: Operation,
        input: Receiver<ExecInput>,
    ) -> Pending<Receiver<ExecOutput>> {
        self.run(|commands, caller| async move { commands.session(target, caller, operation, input).await })
    }

    fn deploy(&self, deploy: Deploy) -> Pending<ContainerView> {
        self.change(|commands, caller| Arc::clone(&commands.deployments).deploy(deploy, caller))
    }

    fn check_deployment(&self, deploy: Deploy) -> Pending<()> {
        self.change(|commands, caller| Arc::clone(&commands.deployments).vet(deploy, caller))
    }

    fn first_site(&self, mut deploy: Deploy) -> Pending<SiteId> {
        self.run(|commands, _| async move { commands.deployments.first_site(&mut deploy).await })
    }

    fn stats(&self, container: ContainerId) -> Pending<StatsView> {
        self.run(|commands, caller| commands.stats(container, caller))
    }

    fn logs(
        &self,
        container: ContainerId,
        tail: Option<u32>,
        follow: bool,
        is_timed: bool,
    ) -> Pending<Receiver<LogItem>> {
        self.run(|commands, caller| commands.logs(container, caller, tail, follow, is_timed))
    }

    fn copy(
        &self,
        target: CopyTarget,
        action: FileAction,
        input: Receiver<ExecInput>,
    ) -> Pending<Receiver<ExecOutput>> {
        self.run(|commands, caller| commands.copy(target, caller, action, input))
    }

    fn revisions(&self, container: ContainerId) -> Pending<Vec<RevisionView>> {
        Pending::ready(self.commands.revisions.revisions(&container))
    }

    fn change_fleet(&self, fleet: Option<FleetId>, request: ChangeFleet, tenancy: Tenancy) -> Pending<FleetChanged> {
        self.change(|commands, _| Box::pin(Arc::clone(&commands.fleets).change_fleet(fleet, request, tenancy)))
    }

    fn remove_fleet(&self, fleet: FleetId) -> Pending<()> {
        self.change(|commands, _| Arc::clone(&commands.fleets).remove_fleet(fleet))
    }

    fn fleet_failures(&self, fleet: FleetId) -> Pending<Vec<FleetFailure>> {
        self.run(|commands, caller| Arc::clone(&commands.fleets).fleet_failures(fleet, caller))
    }

    fn docker_project(&self, project: String, with_files: bool) -> Pending<Vec<DockerContainerView>> {
        self.run(move |commands, _| async move { commands.docker_project(&project, with_files).await })
    }

    fn switch_docker_project(&self, project: String, switch: DockerSwitch) -> Pending<()> {
        self.change(|commands, _| async move { commands.switch_docker_project(&project, switch).await })
    }

    fn back_up(&self, container: ContainerId, files_only: bool) -> Pending<Download> {
        self.run(|commands, caller| async move {
            match commands.remote.start(Target::Container(container), &caller, Operation::BackUp { files_only }).await?
            {
                (_, Frame::File(file)) => file.take(),
                _ => Err(unexpected()),
            }
        })
    }

    fn stage_backup(&self, body: Body) -> Pending<StagedBackup> {
        self.change(|commands, _| async move { commands.protector.stage_backup(body).await })
    }
}

#[deny(clippy::missing_trait_methods)]
impl VolumeApi for Requests {
    fn copy_from_docker(&self, source: String, name: String, site: Option<SiteId>) -> Pending<Receiver<ExecOutput>> {
        self.change(|commands, caller| commands.copy_from_docker(source, name, site, caller))
    }

    fn check_copy_from_docker(&self, source: String, site: Option<SiteId>) -> Pending<Receiver<ExecOutput>> {
        self.run(|commands, _| commands.check_copy_from_docker(source, site))
    }

    fn list(&self, tenant: Option<TenantName>) -> Pending<VolumeList> {
        self.run(|commands, caller| Arc::clone(&commands.volumes).list(tenant, caller))
    }

    fn move_to(&self, tenant: Option<TenantName>, sites: (SiteId, SiteId), name: String) -> Pending<()> {
        self.run(|commands, caller| Arc::clone(&commands.volumes).move_volume(tenant, sites, name, caller))
    }

    fn give_up(&self, tenant: Option<TenantName>, site: SiteId, name: String) -> Pending<()> {
        self.change(|commands, _| Arc::clone(&commands.volumes).give_up(tenant, site, name))
    }

    fn remove(&self, tenant: Option<TenantName>, site: SiteId, name: String) -> Pending<()> {
        self.run(|commands, caller| Arc::clone(&commands.volumes).remove_volume(tenant, site, name, caller))
    }
}
