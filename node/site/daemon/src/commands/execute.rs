//! Executes each operation, whether this site or another has given it.

use std::sync::Arc;

use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Local, Operation, Scope};
use godwit_api::view::FileAction;
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::gate;
use godwit_daemon_core::images::StoredImages;
use godwit_daemon_core::lifecycle::{Destination, Loss};
use godwit_daemon_core::problem::privileged;
use godwit_daemon_core::remote::Execution;
use godwit_daemon_core::remote::wire::Frame;
use godwit_daemon_core::volumes::predecessors;
use godwit_protocol::ContainerId;
use tokio::sync::mpsc;

use super::{Commands, authority};
use crate::reads::Reception;

impl Commands {
    /// Runs each command of the queue in a task of its own.
    pub async fn serve(self: Arc<Self>, mut queue: mpsc::UnboundedReceiver<Execution>) {
        while let Some(execution) = queue.recv().await {
            let (this, out) = (Arc::clone(&self), execution.out.clone());
            tokio::spawn(acting::scope(execution.actor.clone(), async move {
                tokio::select! {
                    () = out.closed() => {}
                    last = this.run(execution) => drop(out.send(last.unwrap_or_else(Frame::Problem)).await),
                }
            }));
        }
    }

    /// Authorises and executes a command, and returns its last frame.
    async fn run(self: &Arc<Self>, execution: Execution) -> Result<Frame, ApiProblem> {
        if let Some(command) = &execution.signed
            && !authority::admit(&self.context, execution.sender, command, &execution.operation)?
        {
            return Ok(Frame::Moved);
        }
        gate::check_operation(&self.context.ledger.borrow(), &execution.operation)?;
        if let Some(container) = execution.container.filter(|_| !only_reads(&execution.operation)) {
            self.give_way(container).await?;
        }
        let followed = execution.container.filter(|_| execution.operation.scope().1 != Scope::Local);
        let (is_about_volumes, out) = (changes_volumes(&execution.operation), execution.out.clone());
        let mut last = self.execute(execution).await;
        if is_about_volumes {
            self.volumes.settle().await;
            match &mut last {
                Ok(Frame::Answer { height, .. }) => *height = self.context.ledger.borrow().height().0,
                // A session ends without an answer, which carries the height.
                Ok(Frame::Exec(_)) => drop(out.send(self.remote.answer(Ok(()))?).await),
                _ => {}
            }
        }
        match last {
            Err(ApiProblem { kind: Kind::Conflict, .. }) if followed.is_some_and(|id| self.is_elsewhere(&id)) => {
                Ok(Frame::Moved)
            }
            last => last,
        }
    }

    async fn execute(self: &Arc<Self>, execution: Execution) -> Result<Frame, ApiProblem> {
        let Execution { container, operation, sender, principal, nonce, inputs, out, .. } = execution;
        if let Some((way, container)) = way_into(&operation, &principal).zip(container) {
            self.context.admission().check(&way, &container).map_err(privileged)?;
        }
        if sender != self.context.me
            && matches!(operation, Operation::Deploy { .. } | Operation::Remove { .. } | Operation::Revise(_))
        {
            // The sender's ledger would not show a pending change.
            self.event_loop.core(|core| core.check_ledger("a change from another site")).await??;
        }
        let named = container.ok_or_else(|| ApiProblem::new(Kind::Invalid, "the command names no container"));
        match operation {
            Operation::Sleep => self.remote.answer(self.lifecycle.sleep(named?).await),
            Operation::Wake => self.remote.answer(self.lifecycle.wake(named?).await),
            Operation::Start => self.remote.answer(self.lifecycle.start(named?).await),
            Operation::Stop => self.remote.answer(self.lifecycle.stop(named?).await),
            Operation::Remove { force } => {
                // A site that is cut off commits the removal only later, and may deploy the next container before that.
                let (container, state) = (named?, self.context.ledger.borrow().clone());
                predecessors::remember(&self.context, &state, &container);
                self.remote.answer(self.lifecycle.remove(container, force).await)
            }
            Operation::Migrate { prefer, force } => self
                .remote
                .answer(self.lifecycle.migrate(named?, Destination::Best { prefer }, Loss::of_force(force)).await),
            Operation::MigrateTo { site, force } => {
                self.remote.answer(self.lifecycle.migrate(named?, Destination::Only(site), Loss::of_force(force)).await)
            }
            Operation::MigrateRestarting { prefer, to } => {
                let destination = to.map_or(Destination::Best { prefer }, Destination::Only);
                self.remote.answer(self.lifecycle.migrate(named?, destination, Loss::Memory).await)
            }
            Operation::Bind { add, remove } => self.remote.answer(self.bind(named?, add, remove).await),
            Operation::Protect { on_site_loss, every } => {
                self.remote.answer(self.protector.protect(named?, on_site_loss, every).await)
            }
            Operation::Vehicle(client) => {
                self.remote.answer(self.event_loop.core(move |core| Reception::of(core, &named?, &client)).await?)
            }
            Operation::Restart => self.remote.answer(self.lifecycle.restart(named?).await),
            Operation::Revise(order) => {
                Box::pin(self.revisions.revise_here(named?, *order, Way::Update(principal), (sender, nonce, &out)))
                    .await
            }
            Operation::CancelUpdate => self.remote.answer(self.revisions.cancel_update(named?).await),
            Operation::Specification(id, number) => {
                self.remote.answer(self.revisions.specification(id, number, sender).await)
            }
            Operation::LendImage(id, image) => self.revisions.lend_image(id, image, (sender, nonce, &out)).await,
            Operation::PodReport => self.remote.answer(self.lifecycle.pod_report(named?).await),
            Operation::TerminatePod { grace_s } => {
                self.remote.answer(self.lifecycle.terminate_pod(named?, grace_s).await)
            }
            Operation::Stats => self.remote.answer(self.usage_here(named?).await),
            Operation::Transfer => self.remote.answer(self.transfer_here(named?).await),
            Operation::Runs => self.remote.answer(self.lifecycle.job_view(named?).await),
            Operation::Check { inventory } => self.remote.answer(self.check_here(named?, inventory).await),
            Operation::Inspect => self.remote.answer(self.inspect_here(named?).await),
            Operation::Logs { tail } => self.send_log(named?, tail, false, &out).await,
            Operation::Follow { tail, after } => self.send_followed_log(named?, tail, after, false, &out).await,
            Operation::TimedLogs { follow: false, tail, .. } => self.send_log(named?, tail, true, &out).await,
            Operation::TimedLogs { tail, after, .. } => self.send_followed_log(named?, tail, after, true, &out).await,
            Operation::Exec(exec) => self.run_exec(named?, *exec, inputs, &out).await,
            Operation::Copy(volume, action) => self.copy_here(named?, (volume, action), inputs, &out).await,
            Operation::CopyKept(of, name, action) => self.copy_kept(of, (name, action), inputs, &out).await,
            Operation::Deploy { deploy, image } => self.remote.answer(
                self.deployments.deploy_here(*deploy, Way::Deploy(principal), image, sender, nonce, &out).await,
            ),
            Operation::Admit(deploy) => {
                let in_docker = self.leaving_docker(&deploy, &principal).await;
                self.deployments.admit_here(&deploy, Way::Check(principal), &in_docker).await?;
                self.remote.answer(self.deployments.check_pull_policy(&deploy).await)
            }
            Operation::DockerVolume(name) => self.remote.answer(self.docker_volume(&name).await),
            Operation::Fleet(question) => {
                Box::pin(self.fleets.answer_about_fleets(question, (sender, nonce, &out))).await
            }
            Operation::ImageBuilt(image) => self.remote.answer(self.revisions.tell_build_time(image).await),
            Operation::VehicleRules => self.remote.answer(Ok(self.gateway.client_rules())),
            Operation::Mandate => self.remote.answer(Ok(self.context.mandate())),
            Operation::Drain { on } => self.answer_drain(self.lifecycle.drain(on).await),
            Operation::DrainBy(deadline) => self.answer_drain(self.lifecycle.drain_by(deadline).await),
            Operation::DrainReport => self.remote.answer(self.lifecycle.drain_report().await),
            Operation::Usage(container) => self.remote.answer(Ok(self.reads.usage.container(&container))),
            Operation::Resolve(image) => {
                self.remote.answer(self.deployments.resolve_here(image.as_str(), principal.is_tenant()).await)
            }
            Operation::Images(tenant, action) => {
                let (tenant, is_local) = (tenant.as_ref().map(|name| name.as_str()), sender == self.context.me);
                self.remote.answer(StoredImages { context: &self.context, tenant, is_local }.act(action).await)
            }
            Operation::DiskUse => {
                self.remote.answer(Ok(self.context.disk.usage(self.context.name_of(&self.context.me)).await))
            }
            Operation::SetAside(action) => Box::pin(self.act_on_set_aside((action, principal), inputs, &out)).await,
            Operation::Serve(serve) => self.remote.answer(Arc::clone(&self.services).host_request(serve).await),
            Operation::Volumes(of) => self.remote.answer(self.volumes.names_here(&of).await),
            Operation::Predecessors(of) => self.remote.answer(Ok(self.volumes.predecessors_here(&of))),
            Operation::RemoveVolume(of, name) => self.remote.answer(self.volumes.remove(&of, &name).await),
            Operation::MoveVolume(of, name, to) => {
                self.fleets.check_volume_unheld(&name)?;
                self.remote
                    .answer(Box::pin(self.volumes.send((&of, &name), (to, principal.is_tenant()), Some(&out))).await)
            }
            Operation::ExpireVolume(entry, client, since) => {
                self.remote.answer(self.volumes.take_expiry(sender, entry, client, since).await)
            }
            Operation::FetchVolume { entry, tenant, bytes } => {
                self.remote.answer(Box::pin(self.volumes.fetch(sender, (entry, tenant, bytes), &out)).await)
            }
            Operation::RemainingVolumes => self.remote.answer(self.volumes.remaining().await),
            Operation::Update(patch, tenancy) => {
                self.remote.answer(Box::pin(self.revisions.update(named?, *patch, tenancy.take()?)).await)
            }
            Operation::RollBack(to, tenancy) => {
                self.remote.answer(Box::pin(self.revisions.roll_back(named?, to, tenancy.take()?)).await)
            }
            Operation::Constrain(wanted) => self.remote.answer(self.constrain(named?, *wanted, principal).await),
            Operation::CreateBackup(request) => {
                self.remote.answer(self.backup_commands.create_backup_here(named?, request, &out).await)
            }
            Operation::BackUpVolume(of, name, store) => self
                .remote
                .answer(self.backup_commands.back_up_volume_here((of, name), store, (sender, principal), &out).await),
            Operation::RestoreBackup(tenant, request) => {
                let by = (sender, principal, tenant.map(|name| name.to_string()));
                self.remote.answer(self.backup_commands.restore_here(*request, by, &out).await)
            }
            Operation::ShareBackups(news, probe) => {
                self.remote.answer(Box::pin(self.backups.hear(sender, news, probe)).await)
            }
            Operation::BackUp { files_only } => {
                Ok(Frame::File(Local::new(self.protector.back_up(named?, files_only, principal.is_tenant()).await?)))
            }
            Operation::Restore { backup, files_only } => {
                self.remote.answer(self.deployments.restore(backup.take()?, files_only, principal).await)
            }
        }
    }

    /// Answers a change of the drain, which the kept volumes follow too.
    fn answer_drain(&self, left: Result<Vec<ContainerId>, ApiProblem>) -> Result<Frame, ApiProblem> {
        self.volumes.note_drain();
        self.remote.answer(left)
    }

    fn is_elsewhere(&self, container: &ContainerId) -> bool {
        self.context.ledger.borrow().container(container).is_some_and(|known| known.owner != self.context.me)
    }
}

/// Whether an operation may make, take or delete a kept volume. Its caller expects the ledger to show that.
fn changes_volumes(operation: &Operation) -> bool {
    match operation {
        Operation::Deploy { .. }
        | Operation::Remove { .. }
        | Operation::RemoveVolume(..)
        | Operation::FetchVolume { .. } => true,
        Operation::Revise(order) => order.signed.is_some(),
        Operation::CopyKept(.., action) => matches!(action, FileAction::Fill | FileAction::Import { .. }),
        _ => false,
    }
}

/// The way by which an operation enters or changes a container, and so needs what that container has.
fn way_into(operation: &Operation, by: &Principal) -> Option<Way> {
    // No wildcard: a new operation does not compile until it is judged here.
    match operation {
        // A backup holds the container's memory, files and secrets.
        Operation::Exec(_) | Operation::Copy(..) | Operation::BackUp { .. } | Operation::CreateBackup(_) => {
            Some(Way::Exec(by.clone()))
        }
        Operation::Bind { .. } | Operation::Protect { .. } | Operation::Revise(_) => Some(Way::Update(by.clone())),
        // These first wait until this site's ledger is current, and then make the check of an update.
        Operation::Update(..) | Operation::RollBack(..) | Operation::Constrain(_) => None,
        Operation::Start
        | Operation::Stop
        | Operation::Restart
        | Operation::Sleep
        | Operation::Wake
        | Operation::CancelUpdate
        | Operation::Specification(..)
        | Operation::LendImage(..)
        | Operation::Remove { .. }
        | Operation::Migrate { .. }
        | Operation::MigrateTo { .. }
        | Operation::MigrateRestarting { .. }
        | Operation::PodReport
        | Operation::TerminatePod { .. }
        | Operation::Stats
        | Operation::Transfer
        | Operation::Runs
        | Operation::Vehicle(_)
        | Operation::Check { .. }
        | Operation::Inspect
        | Operation::Logs { .. }
        | Operation::Follow { .. }
        | Operation::TimedLogs { .. }
        | Operation::Deploy { .. }
        | Operation::Restore { .. }
        | Operation::BackUpVolume(..)
        | Operation::RestoreBackup(..)
        | Operation::ShareBackups(..)
        | Operation::Admit(_)
        | Operation::DockerVolume(_)
        | Operation::Fleet(_)
        | Operation::ImageBuilt(_)
        | Operation::VehicleRules
        | Operation::Mandate
        | Operation::Drain { .. }
        | Operation::DrainBy(_)
        | Operation::DrainReport
        | Operation::Usage(_)
        | Operation::Resolve(_)
        | Operation::Images(..)
        | Operation::DiskUse
        | Operation::SetAside(_)
        | Operation::Serve(_)
        | Operation::Volumes(_)
        | Operation::Predecessors(_)
        | Operation::MoveVolume(..)
        | Operation::ExpireVolume(..)
        | Operation::FetchVolume { .. }
        | Operation::RemainingVolumes
        | Operation::CopyKept(..)
        | Operation::RemoveVolume(..) => None,
    }
}

/// Whether an operation works beside an open offer, and leaves it alone.
const fn only_reads(operation: &Operation) -> bool {
    use Operation::{Check, Follow, Inspect, Logs, PodReport, Stats, TimedLogs, Transfer, Vehicle};
    matches!(
        operation,
        Stats
            | Transfer
            | Inspect
            | PodReport
            | Vehicle(_)
            | Check { .. }
            | Logs { .. }
            | Follow { .. }
            | TimedLogs { .. }
    )
}
