//! The caller's side of a backup and of a restore.

use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{Operation, Target};
use godwit_api::tenancy::Tenancy;
use godwit_api::view::{CreateBackup, CreatedBackup, RestoreBackup, RestoredBackup};
use godwit_daemon_core::backups::lineage::FleetPlace;
use godwit_daemon_core::loop_core::Completion;
use godwit_daemon_core::remote::wire::Frame;
use godwit_protocol::ContainerId;
use godwit_protocol::bounded::Text;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::BackupCommands;
use super::volume_plan::VolumePlan;

/// Reports a transfer to a command's sender, without keeping its stream open.
pub(crate) fn progress_to(out: &mpsc::Sender<Frame>) -> impl Fn(u64, u64) + Send + Sync + use<> {
    let out = out.downgrade();
    move |done, total| {
        if let Some(out) = out.upgrade() {
            drop(out.try_send(Frame::Progress { done, total }));
        }
    }
}

impl BackupCommands {
    pub async fn create_backup(
        self: Arc<Self>,
        container: ContainerId,
        request: CreateBackup,
        caller: Caller,
    ) -> Result<CreatedBackup, ApiProblem> {
        let (target, subject) = (Target::Container(container), container.to_string());
        self.ask_with_progress(target, &caller, Operation::CreateBackup(request), (&subject, "send to the store")).await
    }

    /// Takes a backup at the container's site. It goes on if the caller is cut off.
    pub async fn create_backup_here(
        &self,
        container: ContainerId,
        request: CreateBackup,
        out: &mpsc::Sender<Frame>,
    ) -> Result<CreatedBackup, ApiProblem> {
        let (backups, progress) = (Arc::clone(&self.backups), progress_to(out));
        Completion::spawn(async move { backups.create(container, request, &progress).await }).wait().await
    }

    /// Chooses a restore's backup and site, and holds its share of the tenant's quota until that site has answered.
    pub async fn restore_backup(
        self: Arc<Self>,
        mut request: RestoreBackup,
        tenancy: Tenancy,
    ) -> Result<RestoredBackup, ApiProblem> {
        super::verify::name_copy(&mut request);
        let viewer = tenancy.caller.tenant.clone();
        let named = request.site.as_deref().map(|name| self.context.site_named(name)).transpose()?;
        let mut plan = self.plan_restore(&request, viewer.as_deref()).await?;
        let (site, mut claims) = (named.or(plan.site).unwrap_or(self.context.me), Vec::new());
        self.backups.check_shares_with(&site)?;
        if plan.volumes.is_none() {
            for member in &mut plan.manifest.containers {
                claims.push(tenancy.admit_restored(&mut member.deploy, &plan.replaced).await?);
            }
        }
        // The order names an empty slot, so that the restoring site creates no plain container for it.
        let is_empty = |volumes: &&VolumePlan| volumes.users(&self.context.ledger.borrow()).is_empty();
        let empty_slot = plan.volumes.as_ref().filter(is_empty).and_then(|its| its.place.as_ref());
        let slot = request.slot.clone().or(empty_slot.map(FleetPlace::label));
        let (backup, store) = (plan.found.id, Some(plan.found.view.store));
        let order = RestoreBackup { backup, store, slot, ..request.clone() };
        let operation = Operation::RestoreBackup(viewer.as_deref().map(Text::clipped), Box::new(order));
        let restore = async move {
            let (_claims, task) = (claims, (request.backup.as_str(), "read from the store"));
            let restored = self.ask_with_progress(Target::Site(site), &tenancy.caller, operation, task).await?;
            // The loop publishes its snapshot before it runs this closure.
            self.event_loop.core(|_| restored).await
        };
        Completion::spawn(restore).wait().await
    }

    pub(super) async fn ask_with_progress<T: DeserializeOwned>(
        &self,
        target: Target,
        caller: &Caller,
        operation: Operation,
        (subject, task): (&str, &str),
    ) -> Result<T, ApiProblem> {
        let (mut session, mut frame) = self.remote.start(target, caller, operation).await?;
        while let Frame::Progress { done, total } = frame {
            self.context.progress(subject, task.to_owned(), done, total);
            frame = session.next().await?;
        }
        self.remote.answer_in(frame).await
    }
}
