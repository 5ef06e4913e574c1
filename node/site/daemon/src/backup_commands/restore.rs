//! Restores a backup from a store at this site.
//!
//! Invariant: a present container is stopped only once the backup is complete on this disk, and its successors are admitted.
//! Invariant: it is removed only once all its files are kept. A restore that is cut short can be repeated.
//! Invariant: the restore has a claim on each replaced container before it stops any, and on each successor from its creation.

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::path::Path;
use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, RestoreBackup, RestoredBackup, RestoredContainer};
use godwit_config::storage::layout::REPLACED;
use godwit_containers::Deployed;
use godwit_containers::containers::job::{JobLog, StopCause};
use godwit_containers::migration::saved::Unpacked;
use godwit_containers::traits::{LifecycleOps, ProtectionOps, StateOps};
use godwit_daemon_core::activity::{Activity, Claim, Request};
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::backups::manifest::{Manifest, Member, STATE, VOLUMES, incomplete};
use godwit_daemon_core::backups::{Progress, blocking};
use godwit_daemon_core::lifecycle::admission::{check_cut_off, check_options};
use godwit_daemon_core::lifecycle::jobs::is_job;
use godwit_daemon_core::lifecycle::{Lifecycle, Origin};
use godwit_daemon_core::loop_core::{Completion, LoopCore};
use godwit_daemon_core::problem::{engine, privileged, stopping};
use godwit_daemon_core::remote::wire::Frame;
use godwit_daemon_core::spec::{Registered, request_of};
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::protection::Protection;
use godwit_protocol::{Address, ContainerId, SiteId, Time};
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use super::BackupCommands;
use super::caller::progress_to;
use super::restore_plan::{RestorePlan, conflict};
use crate::revisions::changes::Changes;

/// A container that exists, stopped, with the address that it had in the backup.
type Created = (Arc<Unpacked>, Address);

/// Reads a download's checkpoint, and checks that all volumes are there. Blocks.
fn open(files: &Path, manifest: &Manifest) -> Result<Vec<Unpacked>, ApiProblem> {
    let saved = Unpacked::open_exported(&files.join(STATE)).map_err(|error| ApiProblem::failed(&error))?;
    manifest.check_trees(files)?;
    if saved.len() == manifest.containers.len() { Ok(saved) } else { Err(incomplete()) }
}

impl BackupCommands {
    /// Runs a restore for a user of the tenant `viewer`. It goes on if the caller is cut off.
    pub async fn restore_here(
        self: &Arc<Self>,
        mut request: RestoreBackup,
        (sender, by, viewer): (SiteId, Principal, Option<String>),
        out: &mpsc::Sender<Frame>,
    ) -> Result<RestoredBackup, ApiProblem> {
        self.backups.check_shares_with(&sender)?;
        super::verify::name_copy(&mut request);
        let (this, progress) = (Arc::clone(self), progress_to(out));
        let restore = async move {
            let plan = this.plan_restore(&request, viewer.as_deref()).await?;
            let tenant = plan.manifest.tenant();
            let restore = async {
                if let Some(volumes) = &plan.volumes {
                    return Box::pin(this.restore_volumes((&plan, volumes), &by, &request, &progress)).await;
                }
                Box::pin(this.carry_out_restore(plan, &by, &request, &progress)).await
            };
            match request.name.as_deref().zip(request.verify_ms) {
                Some((copy, timeout)) => Box::pin(this.verify((copy, tenant), timeout, restore)).await,
                None => restore.await,
            }
        };
        Completion::spawn(restore).wait().await
    }

    async fn carry_out_restore(
        &self,
        plan: RestorePlan,
        by: &Principal,
        request: &RestoreBackup,
        progress: Progress<'_>,
    ) -> Result<RestoredBackup, ApiProblem> {
        self.admit_restore(&plan, by, request.replace, plan.found.view.size_bytes).await?;
        let files = self.backups.download(&plan.found, progress).await?;
        let (directory, manifest) = (files.0.clone(), plan.manifest.clone());
        let (saved, size) =
            blocking(move || Ok((open(&directory, &manifest)?, godwit_os::disk::measure_tree(&directory).bytes)))
                .await?;
        let _images = self.context.runtime.image_book.hold_arrivals();
        for member in &plan.manifest.containers {
            self.backups.load_image(member, &files.0).await?;
            if request.name.is_none() {
                self.backups.name_image(member).await?;
            }
        }
        // The download may have taken hours, in which the replaced containers have got other settings.
        let plan = self.fit_restore(plan.found, plan.original, request).await?;
        if plan.volumes.is_some() {
            return Err(conflict("the container's fleet was defined meanwhile".to_owned(), "restore again"));
        }
        let mut guards = self.admit_restore(&plan, by, request.replace, size).await?;
        // A scratch copy is registered with the privileges that it has lost, so that no more users can enter it than its original.
        if request.verify_ms.is_none() {
            guards.fill(Attributes::default());
        }

        let (mut report, protection) = (self.blank_report(&plan), plan.protection);
        let (task, mut claims) = (&self.lifecycle.for_one_task(), Vec::new());
        for container in &plan.replaced {
            claims.push(task.claim(*container, Request::Restore).await?);
        }
        self.stop_and_copy_aside(task, &plan.replaced, &mut report).await?;
        let (losses, stopped_runs) = Box::pin(self.losses(&plan)).await;
        let exchanged = async {
            self.remove_replaced(task, &plan.replaced).await?;
            report.notes.extend(losses);
            let home = self.context.home(plan.manifest.tenant());
            for (name, tree) in plan.manifest.lasting_volumes() {
                self.install_volume(&home, (&name, &files.0.join(VOLUMES).join(tree)), &mut report).await?;
            }
            let mut members: Vec<_> = plan.manifest.containers.iter().zip(saved.into_iter().zip(guards)).collect();
            // A member needs the one whose network it joins.
            members.sort_by_key(|(one, _)| {
                one.deploy.options.group.as_ref().map(|it| (it.network.is_some(), it.ipc.is_some()))
            });
            let mut created = Vec::new();
            for (member, (saved, guard)) in members {
                let (claim, one) = self.create_restored(task, (member, saved, guard), &files.0, by, protection).await?;
                claims.push(claim);
                created.push(one);
            }
            self.start_restored(task, (created, &plan.manifest), !request.files_only, &mut report).await
        };
        if let Err(problem) = exchanged.await {
            warn!(backup = report.backup.backup, %problem, notes = ?report.notes, "a restore has failed");
            let again = format!("then restore again, with `--replace` and the `--site` {}", report.site_name);
            let remedy = problem.remedy.clone().unwrap_or_else(|| "see `godwit health`".to_owned());
            return Err(problem.remedy([vec![remedy, again], report.notes].concat().join("; ")));
        }
        self.repeat_runs(&stopped_runs, &mut report).await;
        report.notes.extend(plan.notes);
        if let Some(&RestoredContainer { container, .. }) = report.containers.first().filter(|_| protection.is_some())
            && let Err(problem) = self.protector.record_protection(container, protection).await
        {
            report.notes.push(format!("it has no standby yet, and its site keeps trying: {problem}"));
        }
        info!(backup = report.backup.backup, notes = ?report.notes, "restored a backup");
        Ok(report)
    }

    /// Notes on what ends with the stopped, replaced containers, and by job name the time of each run that was interrupted.
    async fn losses(&self, plan: &RestorePlan) -> (Vec<String>, BTreeMap<String, Time>) {
        let state = self.context.ledger.borrow().clone();
        let (mut notes, mut stopped_runs) = (Vec::new(), BTreeMap::new());
        for &id in &plan.replaced {
            let name = state.container(&id).map(|known| known.register.name.to_string()).unwrap_or_default();
            let Some(member) = plan.manifest.containers.iter().find(|one| one.name() == name) else { continue };
            let fields = self.reverted_fields(&state, id, member).await.unwrap_or_default().join(", ");
            if !fields.is_empty() {
                notes.push(format!(
                    "{name} goes back to the backup's specification in: {fields}. `godwit apply` or `update` changes it \
                     again, and a restore with `--volume` replaces only data"
                ));
            }
            if let Some(waiting) = self.context.waiting_revisions.get(id) {
                notes.push(format!("the waiting update of {name} is dropped: {}", waiting.changes.join(", ")));
            }
            let last_run = self.lifecycle.job_logs().get(id).and_then(|mut log| log.runs.pop());
            if last_run.is_some() || state.previous_revision(&id).is_some() {
                notes.push(format!("the history of {name} begins anew, without its earlier revisions and runs"));
            }
            if let Some(run) = last_run.filter(|run| run.stopped_for == Some(StopCause::System)) {
                stopped_runs.insert(name, run.due.unwrap_or(run.started));
            }
        }
        (notes, stopped_runs)
    }

    /// The fields in which a container differs from its successor. None if its specification cannot be read.
    async fn reverted_fields(&self, state: &State, id: ContainerId, successor: &Member) -> Option<Vec<String>> {
        let spec = self.context.runtime.inspect(id).await.ok()?;
        let (hostname, has_new_image) = (spec.deploy.hostname.clone(), spec.image.id != successor.image);
        let mut present = Deploy { hostname, ..request_of(spec.deploy, Registered::of(state, &id)?) };
        // The successor has taken these over.
        let next = &successor.deploy;
        present.clients.clone_from(&next.clients);
        present.options.host.backup.clone_from(&next.options.host.backup);
        present.options.network.former_address = next.options.network.former_address;
        let fields = Changes::between(&present, next, has_new_image).fields;
        Some(fields.into_iter().filter(|field| field != "port_home").collect())
    }

    /// Makes the interrupted runs due again. A job that was backed up during a run is running already.
    async fn repeat_runs(&self, stopped_runs: &BTreeMap<String, Time>, report: &mut RestoredBackup) {
        for RestoredContainer { container, name, started, .. } in &report.containers {
            let Some(&due) = stopped_runs.get(name) else { continue };
            let mut repeats = *started;
            if !repeats && let Some(log) = self.lifecycle.job_logs().get(*container) {
                let repeat = move |log: &mut JobLog| log.next = Some(due);
                repeats = self.lifecycle.job_logs().update(*container, &log.schedule, repeat).await.is_ok();
            }
            let outcome = if repeats { "begins again once the job may run" } else { "is not repeated" };
            report.notes.push(format!("the run of {name} was stopped, and {outcome}"));
        }
    }

    /// The report of a restore that has changed nothing yet.
    pub(super) fn blank_report(&self, plan: &RestorePlan) -> RestoredBackup {
        let (backup, site_name) = (plan.found.view.clone(), self.context.name_of(&self.context.me));
        let (containers, volumes, resumed, kept_aside, failed, notes) = Default::default();
        RestoredBackup { backup, site_name, containers, volumes, resumed, kept_aside, failed, notes }
    }

    /// Makes all checks that are possible while the replaced containers exist. Returns the result of [`Self::admit_data`].
    async fn admit_restore(
        &self,
        plan: &RestorePlan,
        by: &Principal,
        may_replace: bool,
        size_bytes: u64,
    ) -> Result<Vec<Attributes>, ApiProblem> {
        if plan.manifest.architecture != ARCH {
            return Err(ApiProblem::new(
                Kind::Conflict,
                format!("the backup's image is for {:.32}", plan.manifest.architecture),
            )
            .remedy("choose such a `--site`, or restore each volume with `--volume`"));
        }
        let alone =
            |problem: ApiProblem| problem.remedy("wait for the other sites, or restore its volumes with `--volume`");
        self.check_allowed_here(&plan.manifest)?;
        let mut volumes = Vec::new();
        for member in &plan.manifest.containers {
            self.check_no_bystander(&member.deploy, &plan.replaced)?;
            for name in member.trees().filter_map(|(_, name, _)| name) {
                let is_anonymous = !member.deploy.options.named_volumes.contains_key(&name);
                volumes.push((name, may_replace || is_anonymous));
            }
        }
        let guards = self.admit_data(plan, by, (plan.replaced.as_slice(), volumes), size_bytes).await?;
        for &container in &plan.replaced {
            self.event_loop.core(move |core| core.check_may_change(&container).map_err(alone)).await??;
        }
        for Member { deploy, .. } in &plan.manifest.containers {
            let (home, way) = (self.context.home(deploy.tenant.clone()), Way::Check(by.clone()));
            self.deployments.admit_here(deploy, way.clone(), &[]).await?;
            let deploy = deploy.clone();
            let check = move |core: &mut LoopCore| {
                check_options(core, &deploy)
                    .and_then(|()| check_cut_off(core, &deploy, &way, Some(&home)).map_err(alone))
            };
            self.event_loop.core(check).await??;
        }
        Ok(guards)
    }

    /// Checks that a user may read and replace a container's files.
    pub(super) fn check_may_enter(&self, container: &ContainerId, by: &Principal) -> Result<(), ApiProblem> {
        self.context.admission().check(&Way::Exec(by.clone()), container).map_err(privileged)
    }

    /// Checks that a user's restore can stop a container at this site now.
    pub(super) async fn check_may_stop(&self, container: ContainerId, by: &Principal) -> Result<(), ApiProblem> {
        self.check_may_enter(&container, by)?;
        let check = move |core: &mut LoopCore| {
            core.check_owned(&container)
                .map_err(|problem| problem.remedy("leave `--site` out, or migrate it first"))?;
            // A cut-off site could not start such a container again.
            if core.doubt(&container).is_some() {
                core.check_may_change(&container)?;
            }
            core.check_ahead(&container, Request::Restore)
        };
        self.event_loop.core(check).await?
    }

    /// Refuses if a container that stays has one of the restored volumes, or is in a group with a restored or replaced one.
    fn check_no_bystander(&self, deploy: &Deploy, replaced: &[ContainerId]) -> Result<(), ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let scope = State::name_scope(Some(&self.context.home(deploy.tenant.clone())));
        let users = state.volumes_in_use(scope).filter(|(name, _)| deploy.options.named_volumes.contains_key(name));
        let leader = deploy.options.group.as_ref().and_then(|group| state.group_named(scope, &group.name));
        let members = leader.iter().chain(replaced).flat_map(|id| state.group_members(id));
        let bystander = users.map(|(_, id)| id).chain(members).find(|id| !replaced.contains(id));
        bystander.and_then(|id| state.container(&id)).map_or(Ok(()), |known| {
            let error = format!("{} is not in the backup, and shares its volumes or its group", known.register.name);
            Err(ApiProblem::new(Kind::Conflict, error)
                .remedy("remove that container first, or restore a copy with another `--name`"))
        })
    }

    /// Stops a container. Returns whether it ran, was between two restarts, or was a job on its schedule.
    pub(super) async fn stop_for_restore(&self, task: &Lifecycle, container: ContainerId) -> Result<bool, ApiProblem> {
        let state = self.context.runtime.state(container).await.map_err(engine)?;
        let mut starts_again = is_job(&self.context.ledger.borrow(), &container);
        if let godwit_containers::State::Ended { code } = state {
            let spec = self.context.runtime.inspect(container).await;
            starts_again |= spec.is_ok_and(|spec| spec.deploy.options.restart.applies(code, 0));
        }
        starts_again &= !self.context.is_stopped(&container);
        if state != godwit_containers::State::Absent {
            task.stop_for(container, StopCause::System).await?;
        }
        Ok(state == godwit_containers::State::Running || starts_again)
    }

    /// Stops the containers, and copies the files that their removal would delete. After a failure they run again.
    async fn stop_and_copy_aside(
        &self,
        task: &Lifecycle,
        replaced: &[ContainerId],
        report: &mut RestoredBackup,
    ) -> Result<(), ApiProblem> {
        let _writing = self.context.disk.set_aside.writing();
        let (aside, mut ran) = (self.context.config.data_dir.join(REPLACED).join(now().0.to_string()), Vec::new());
        let copied = async {
            for &container in replaced.iter().rev() {
                ran.extend(self.stop_for_restore(task, container).await?.then_some(container));
                self.context.runtime.copy_aside(container, aside.join(container.short())).await.map_err(engine)?;
            }
            Ok(())
        };
        let copied = copied.await;
        if copied.is_err() {
            drop(godwit_containers::disk::remove_tree(&aside).await);
            for container in ran.into_iter().rev() {
                drop(task.start(container).await);
            }
        } else if aside.exists() {
            report.notes.push(format!(
                "{} keeps the replaced files outside named volumes in {}",
                report.site_name,
                aside.display()
            ));
        }
        copied
    }

    /// Removes containers, first those that join another's network.
    pub(super) async fn remove_replaced(&self, task: &Lifecycle, replaced: &[ContainerId]) -> Result<(), ApiProblem> {
        let mut ordered = replaced.to_vec();
        ordered.sort_by_key(|id| self.context.ledger.borrow().network_provider(id).is_none());
        for container in ordered {
            task.remove(container, true).await?;
        }
        Ok(())
    }

    /// Deploys a member without starting it.
    async fn create_restored(
        &self,
        task: &Lifecycle,
        (member, mut saved, guard): (&Member, Unpacked, Attributes),
        files: &Path,
        by: &Principal,
        protection: Option<Protection>,
    ) -> Result<(Claim, Created), ApiProblem> {
        let unnamed = member
            .trees()
            .filter(|(_, name, _)| name.is_none())
            .map(|(at, _, tree)| (at.clone(), files.join(VOLUMES).join(tree)))
            .collect();
        let (context, (sender, created)) = (Arc::clone(&self.context), oneshot::channel());
        let (holder, protector) = (task.holder, Arc::clone(&self.protector));
        let origin = Origin::Stopped(Box::new(move |wanted| {
            Box::pin(async move {
                let (container, image) = (wanted.container, saved.spec.image.clone());
                let (former, saved) = (std::mem::replace(&mut saved.spec.deploy, wanted).address, Arc::new(saved));
                let claim = context.claims.impose(container, Activity::Restore, holder);
                claim.create_restored(Arc::clone(&saved), unnamed).await?;
                if let Some(Err(problem)) = protection.map(|protection| protector.owe(container, protection)) {
                    warn!(%container, %problem, "cannot store the container's protection: a crash now would end it");
                }
                if let Err(error) = context.stopped().set(&container) {
                    warn!(%container, %error, "cannot mark the container as stopped: its restart policy may start it early");
                }
                drop(sender.send((claim, (saved, former))));
                Ok(Deployed { engine_id: String::new(), image })
            })
        }));
        let attributes = member.provenance.iter().map(|its| &its.first).fold(guard, Attributes::with);
        task.deploy(member.deploy.clone(), Way::Deploy(by.clone()), origin, attributes).await?;
        created.await.map_err(|_| stopping())
    }

    /// Resumes the members that ran, or else starts them. Then puts the jobs on their schedules.
    async fn start_restored(
        &self,
        task: &Lifecycle,
        (mut created, manifest): (Vec<Created>, &Manifest),
        with_memory: bool,
        report: &mut RestoredBackup,
    ) -> Result<(), ApiProblem> {
        let mut jobs = Vec::new();
        for (saved, _) in &created {
            let godwit_containers::Deploy { container, address, ref name, .. } = saved.spec.deploy;
            report.containers.push(RestoredContainer {
                container,
                name: name.clone(),
                address,
                started: !saved.has_exited(),
            });
            report.notes.extend(saved.lacks_layer().then(|| format!("of {name} the backup has only the volumes")));
            let provenance =
                manifest.containers.iter().find(|one| one.name() == name).and_then(|one| one.provenance.as_ref());
            match &saved.spec.deploy.options.host.schedule {
                _ if !saved.has_exited() => {}
                Some(schedule) if provenance.is_none_or(|its| !its.is_stopped) => {
                    jobs.push((container, schedule.clone()))
                }
                Some(_) => {
                    report.notes.push(format!("the schedule of {name} is suspended, as it was: `godwit start {name}`"))
                }
                None => report.notes.push(format!("{name} is stopped, as it was: `godwit start {name}`")),
            }
        }
        created.retain(|(saved, _)| !saved.has_exited());
        if with_memory && created.iter().any(|(saved, _)| saved.has_memory()) {
            match task.resume_restored(created.clone()).await {
                Ok(()) => report.resumed = true,
                Err(problem) => {
                    let lack = format!(
                        "its memory cannot be restored here: {problem}. It starts from its files, as with `--files-only`"
                    );
                    report.notes.push(lack.clone());
                    report.failed.push(lack);
                }
            }
        }
        if !report.resumed {
            for (saved, _) in &created {
                task.start(saved.spec.deploy.container).await?;
            }
        }
        for (job, schedule) in jobs {
            // The times since the backup are not made up: such a run could overwrite what was just restored.
            task.plan_job(job, schedule, now()).await?;
            task.start(job).await?;
        }
        Ok(())
    }
}
