//! Verifies a backup: restores it as an isolated scratch copy, waits until that is healthy, and removes it.
//!
//! Invariant: the copy reaches neither its host, nor another container, nor anything outside the mesh.
//! Invariant: a file in `scratch-copies/` names the copy before any part of it exists, and until none is left.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::revision::TrialOptions;
use godwit_api::view::{Deploy, RestoreBackup, RestoredBackup, RestoredContainer};
use godwit_config::storage::layout::SCRATCH_COPIES;
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::backups::blocking;
use godwit_daemon_core::keeper::{Next, Outcome, changes};
use godwit_daemon_core::problem::{engine, unsaved};
use godwit_ledger::state::State;
use godwit_options::{NetworkAttachment, NetworkOptions, Restart, capability_bits};
use godwit_os::file::WriteOptions;
use godwit_protocol::Millis;
use godwit_protocol::bounded::Text;
use godwit_protocol::operator::TenantName;
use tokio::sync::watch;

use super::BackupCommands;

/// The beginning of the names of a copy's containers and volumes. Random digits follow.
const PREFIX: &str = "verify-";

/// The label of a job's copy, which has no schedule any more.
const WAS_JOB: &str = "godwit.verify.job";

const POLL: Duration = Duration::from_secs(1);

/// Gives a request for a verification the name of a new copy.
pub(super) fn name_copy(request: &mut RestoreBackup) {
    if request.verify_ms.is_some() {
        (request.name, request.replace) = (Some(format!("{PREFIX}{:016x}", rand::random::<u64>())), false);
    }
}

/// Takes from a deployment all that could reach beyond its group. `Manifest::separate` then renames its network.
pub(super) fn isolate(deploy: &mut Deploy) {
    let (options, own_name) = (&mut deploy.options, deploy.name.iter());
    let host = &mut options.host;
    // A proxy may find its backends by their labels.
    options.labels = host.schedule.iter().map(|_| (WAS_JOB.to_owned(), String::new())).collect();
    // Even a read-only bind can hold the engine's socket.
    (host.binds, host.devices, host.device_rules, host.device_kinds, host.device_share) = Default::default();
    (host.privileged, host.namespaces, host.unconfined, host.sleep_after_ms) = Default::default();
    let added = options.added_capabilities().0;
    options.cap_add.retain(|name| capability_bits(std::slice::from_ref(name)).is_ok_and(|bits| bits & added == 0));
    (options.restart, deploy.gpu, deploy.shared_network) = (Restart::No, 0, false);

    let NetworkOptions { networks, extra_hosts, disabled, .. } = std::mem::take(&mut options.network);
    options.network = NetworkOptions { extra_hosts, disabled, ..Default::default() };
    if !disabled && options.group.as_ref().is_none_or(|group| group.network.is_none()) {
        let mut aliases: BTreeSet<_> = networks.into_values().flat_map(|its| its.aliases).collect();
        aliases.extend(own_name.chain(deploy.aliases.iter()).map(ToString::to_string));
        let aliases = aliases.into_iter().filter(|alias| godwit_options::is_name(alias)).collect();
        options.network.networks.insert("net".to_owned(), NetworkAttachment { internal: Some(true), aliases });
    }
}

/// Keeps the keeper away from a copy while its verification runs.
struct InUse<'a>(&'a watch::Sender<BTreeSet<String>>, &'a str);

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        self.0.send_if_modified(|names| names.remove(self.1));
    }
}

impl BackupCommands {
    fn scratch_copies(&self) -> PathBuf {
        self.context.config.data_dir.join(SCRATCH_COPIES)
    }

    /// Runs the restore of a tenant's scratch copy, judges the copy, and removes it whatever the result.
    pub(super) async fn verify(
        &self,
        (name, tenant): (&str, Option<TenantName>),
        timeout: Millis,
        restore: impl Future<Output = Result<RestoredBackup, ApiProblem>>,
    ) -> Result<RestoredBackup, ApiProblem> {
        self.backups.verifying.send_if_modified(|names| names.insert(name.to_owned()));
        let (_in_use, directory) = (InUse(&self.backups.verifying, name), self.scratch_copies());
        let (file, tenant) = (directory.join(name), tenant.unwrap_or_default().to_string());
        let note = move || {
            fs::create_dir_all(directory).and_then(|()| godwit_os::file::write(&file, tenant, WriteOptions::DURABLE))
        };
        blocking(move || note().map_err(unsaved)).await?;
        let judged = async {
            let mut report = restore.await?;
            // The other notes of a restore are advice for a container that stays.
            report.notes.clone_from(&report.failed);
            let lacks_memory = report.backup.memory && !report.resumed && report.failed.is_empty();
            report
                .notes
                .extend(lacks_memory.then(|| "its memory was not restored, so only its files are verified".to_owned()));
            for one in &report.containers {
                report.notes.extend(self.judge_copy(one, &report.backup.backup, timeout).await?);
            }
            Ok::<_, ApiProblem>(report)
        };
        let mut judged = judged.await;
        if let (Err(problem), Ok(report)) = (self.remove_copy(name).await, &mut judged) {
            report.notes.push(format!("the copy {name} is not removed yet, and its site keeps trying: {problem}"));
        }
        judged
    }

    /// Waits until a container of the copy is healthy. Returns a note if less than that could be verified.
    async fn judge_copy(
        &self,
        RestoredContainer { container, name, started, .. }: &RestoredContainer,
        backup: &str,
        timeout: Millis,
    ) -> Result<Option<String>, ApiProblem> {
        let options = self.context.runtime.inspect(*container).await.map_err(engine)?.deploy.options;
        let has_check = options.health.and_then(|check| check.command).is_some_and(|words| !words.is_empty());
        if options.labels.contains_key(WAS_JOB) || !started && !has_check {
            let is_job = options.labels.contains_key(WAS_JOB);
            let reason = if is_job { "is a job" } else { "was stopped at its backup, and has no health check" };
            return Ok(Some(format!("the original of {name} {reason}: only its files were read")));
        }
        if !started {
            self.lifecycle.start(*container).await?;
        }
        let trial = TrialOptions { timeout: Some(timeout), ..TrialOptions::default() };
        self.lifecycle.judge(*container, trial, true, &self.context.stopping).await.map_err(|failure| {
            let head = format!("the backup {backup} was restored as {name}, and {}", failure.reason);
            let lines = Vec::from_iter([head].into_iter().chain(failure.detail).chain(failure.log));
            let lines = Vec::from_iter(lines.iter().map(|line| line.replace(char::is_control, " ")));
            ApiProblem::new(Kind::Failed, lines.join("\n  ")).remedy(format!(
                "the copy had no access to its host or to other services; if it needs none, verify an earlier backup, or \
                 examine this one with `godwit backup restore {backup} --name NAME`"
            ))
        })?;
        Ok((!has_check).then(|| format!("{name} has no health check, so this shows only that it starts and stays up")))
    }

    /// Removes a copy's containers and volumes. Returns whether no more can appear.
    async fn remove_copy(&self, name: &str) -> Result<bool, ApiProblem> {
        let file = self.scratch_copies().join(name);
        let tenant = tokio::fs::read_to_string(&file).await.map_err(unsaved)?;
        let of = self.volumes.scope((!tenant.is_empty()).then(|| Text::clipped(&tenant)));
        // A deployment or a removal that a crash has interrupted may still register a container, or leave a volume.
        let is_final = self.context.unsettled().all().is_empty();
        let state = self.context.ledger.borrow().clone();
        let copies = state.containers_of(&self.context.me).filter(|(id, known)| {
            known.register.name.as_str().starts_with(name) && State::name_scope(state.home(id).as_ref()) == of.scope
        });
        let copies = Vec::from_iter(copies.map(|(id, _)| *id));
        self.remove_replaced(&self.lifecycle, &copies).await?;
        let mut volumes = self.volumes.names_here(&of).await?;
        volumes.retain(|volume| volume.starts_with(name));
        for volume in volumes {
            self.volumes.remove(&of, &volume).await?;
        }
        self.volumes.settle().await;
        if is_final {
            tokio::fs::remove_file(file).await.map_err(unsaved)?;
        }
        Ok(is_final)
    }

    /// Removes the copies that a crash or a failed removal has left.
    pub fn keep_scratch_copies(self: Arc<Self>) {
        let keeper = self.context.keepers.define("scratch-copies", "remove the copies of verified backups");
        let keeper = keeper.woken_by(changes(&self.backups.verifying.subscribe()));
        keeper.spawn(self, |this| Box::pin(this.remove_left_copies()));
    }

    async fn remove_left_copies(&self) -> Outcome {
        let files = fs::read_dir(self.scratch_copies()).into_iter().flatten().flatten();
        let mut names = Vec::from_iter(files.filter_map(|file| file.file_name().into_string().ok()));
        names.retain(|name| name.starts_with(PREFIX) && !self.backups.verifying.borrow().contains(name));
        let mut are_gone = true;
        for name in names {
            are_gone &= self.remove_copy(&name).await?;
        }
        Ok(Next::poll_if(!are_gone, POLL))
    }
}
