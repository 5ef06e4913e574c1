//! Implements the API's handle for backups and their stores.

use godwit_api::caller::{Caller, UserRole};
use godwit_api::handles::BackupApi;
use godwit_api::pending::Pending;
use godwit_api::tenancy::Tenancy;
use godwit_api::view::{
    BackupList, BackupStore, BackupStoreView, CreateBackup, CreatedBackup, RestoreBackup, RestoreProject,
    RestoredBackup, RestoredProject, VolumeView,
};
use godwit_protocol::ContainerId;
use godwit_protocol::operator::TenantName;
use std::sync::Arc;

use super::Requests;

#[deny(clippy::missing_trait_methods)]
impl BackupApi for Requests {
    fn stores(&self) -> Pending<Vec<BackupStoreView>> {
        let is_admin = matches!(Caller::current(), Caller { role: UserRole::Admin, tenant: None, .. });
        let view = |BackupStore { name, location, .. }| BackupStoreView {
            name,
            location: is_admin.then_some(location),
            notes: Vec::new(),
        };
        Pending::ready(Ok(self.commands.backups.stores().into_iter().map(view).collect()))
    }

    fn add_store(&self, store: BackupStore) -> Pending<BackupStoreView> {
        self.run(|commands, _| async move { commands.backups.add_store(store).await })
    }

    fn remove_store(&self, name: String) -> Pending<()> {
        self.run(|commands, _| async move { commands.backups.remove_store(&name).await })
    }

    fn list(&self, store: Option<String>) -> Pending<BackupList> {
        self.run(
            |commands, caller| async move { commands.backups.list(store.as_deref(), caller.tenant.as_deref()).await },
        )
    }

    fn create(&self, container: ContainerId, request: CreateBackup) -> Pending<CreatedBackup> {
        self.run(|commands, caller| Arc::clone(&commands.backup_commands).create_backup(container, request, caller))
    }

    fn create_of_volume(
        &self,
        tenant: Option<TenantName>,
        volume: VolumeView,
        store: Option<String>,
    ) -> Pending<CreatedBackup> {
        self.run(|commands, caller| Arc::clone(&commands.backup_commands).back_up_volume(tenant, volume, store, caller))
    }

    fn restore(&self, request: RestoreBackup, tenancy: Tenancy) -> Pending<RestoredBackup> {
        self.change(|commands, _| Arc::clone(&commands.backup_commands).restore_backup(request, tenancy))
    }

    fn restore_project(&self, request: RestoreProject, tenancy: Tenancy) -> Pending<RestoredProject> {
        self.change(|commands, _| Arc::clone(&commands.backup_commands).restore_project(request, tenancy))
    }

    fn remove(&self, backup: String, store: Option<String>) -> Pending<()> {
        // A restic that is killed would leave the store locked for all other sites.
        let backups = self.commands.backups.clone();
        Pending::detach(async move { backups.remove(&backup, store.as_deref()).await })
    }
}
