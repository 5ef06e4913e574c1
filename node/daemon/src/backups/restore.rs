//! Restores a backup from a store at this site.
//!
//! Invariant: a present container is stopped only once the backup is complete on this disk, and its successors are admitted.
//! Invariant: it is removed only once all its files are kept. A restore that is cut short can be repeated.
//! Invariant: the restore has a claim on each replaced container before it stops any, and on each successor from its creation.

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, RestoreBackup, RestoredBackup, RestoredContainer};
use godwit_config::storage::layout::REPLACED;
use godwit_containers::containers::kept_name;
use godwit_containers::migration::saved::Unpacked;
use godwit_containers::traits::{ImageOps, ProtectionOps, StateOps};
use godwit_containers::{Deployed, image};
use godwit_deadline::scaled;
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::fleet::Rule;
use godwit_protocol::protection::Protection;
use godwit_protocol::{Address, ContainerId, FleetId, ImageId, SiteId};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::{info, warn};

use super::caller::{RestorePlan, progress_to};
use crate::activity::{Activity, Claim, Request};
use crate::admission::{Principal, Way};
use crate::backups::manifest::{IMAGES, Member, STATE, VOLUMES};
use crate::backups::{Progress, blocking};
use crate::commands::Commands;
use crate::commands::execute::privileged;
use crate::disk::GuestDisk;
use crate::jobs::is_job;
use crate::lifecycle::admission::check_rules;
use crate::lifecycle::{Lifecycle, Origin};
use crate::loop_core::{Completion, LoopCore};
use crate::problem::{engine, stopping};
use crate::remote::wire::Frame;
use crate::{constraints, spec};

/// The note on a container that has no predecessor whose settings it could take over.
const AS_BACKED_UP: &str = "it gets a new address, the backup's constraints and schedule, and neither clients nor a \
                            standby: `godwit update` sets those";

/// The longest wait for a fleet to create a member on its restored volumes.
const REFILL: Duration = Duration::from_secs(30);

/// A container that exists, stopped, with the address that it had in the backup.
type Created = (Arc<Unpacked>, Address);

/// Each volume of a member: its mount point, the name under which it outlives the container, and its downloaded tree.
fn volumes_of(member: &Member, files: &Path) -> Vec<(String, Option<String>, PathBuf)> {
    let (deploy, _) = spec::split(member.deploy.clone(), spec::Assigned::placeholder());
    member
        .volumes
        .iter()
        .map(|(at, tree)| (at.clone(), kept_name(&deploy, at), files.join(VOLUMES).join(tree)))
        .collect()
}

/// Reads a download's checkpoint, and checks that all volumes are there. Blocks.
fn open(files: &Path, members: &[Member]) -> Result<Vec<Unpacked>, ApiProblem> {
    let saved = Unpacked::open_exported(&files.join(STATE)).map_err(|error| ApiProblem::failed(&error))?;
    let mut trees = members.iter().flat_map(|member| volumes_of(member, files)).map(|(.., tree)| tree);
    if saved.len() == members.len()
        && !files.join(VOLUMES).is_symlink()
        && trees.all(|it| it.is_dir() && !it.is_symlink())
    {
        return Ok(saved);
    }
    Err(ApiProblem::new(Kind::Failed, "the backup is incomplete")
        .remedy("restore an earlier one, and run `restic check`"))
}

impl Commands {
    /// Runs a restore for a user of the tenant `viewer`. It goes on if the caller is cut off.
    pub(crate) async fn restore_here(
        self: &Arc<Self>,
        request: RestoreBackup,
        (sender, by, viewer): (SiteId, Principal, Option<String>),
        out: &mpsc::Sender<Frame>,
    ) -> Result<RestoredBackup, ApiProblem> {
        self.backups.check_shares_with(&sender)?;
        let (this, progress) = (Arc::clone(self), progress_to(out));
        let restore = async move {
            let plan = this.plan_restore(&request, viewer.as_deref()).await?;
            Box::pin(this.carry_out_restore(plan, &by, &request, &progress)).await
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
        let (directory, members) = (files.0.clone(), plan.manifest.containers.clone());
        let (saved, size) =
            blocking(move || Ok((open(&directory, &members)?, godwit_disk::measure_tree(&directory).bytes))).await?;
        let _images = self.context.runtime.image_book.hold_arrivals();
        for member in &plan.manifest.containers {
            self.load_restored_image(&member.deploy, member.image, &files.0).await?;
        }
        // The download may have taken hours.
        self.admit_restore(&plan, by, request.replace, size).await?;

        let (backup, site_name) = (plan.found.view.clone(), self.context.name_of(&self.context.me));
        let (containers, resumed, kept_aside, notes) = Default::default();
        let mut report = RestoredBackup { backup, site_name, containers, resumed, kept_aside, notes };
        let (task, mut claims) = (&self.lifecycle.for_one_task(), Vec::new());
        for container in &plan.replaced {
            claims.push(task.claim(*container, Request::Restore).await?);
        }
        let state = self.context.ledger.borrow().clone();
        let protection = plan.replaced.iter().find_map(|id| state.protected(id)).map(|it| it.protection);
        self.stop_and_copy_aside(task, &plan.replaced, &mut report).await?;
        let exchanged = async {
            let member = plan.replaced.iter().find_map(|id| Some((*id, state.fleet_of(id)?.id)));
            let empty_slot = member.map(|(id, _)| self.context.claims.impose(id, Activity::EmptySlot, None));
            self.remove_replaced(task, &plan.replaced).await?;
            self.install_volumes(&plan, &files.0, &mut report).await?;
            drop(empty_slot);
            if let Some((_, fleet)) = member {
                self.await_successor(fleet, &plan, &mut report).await;
                return Ok(());
            }
            let mut members: Vec<_> = plan.manifest.containers.iter().zip(saved).collect();
            // A member needs the one whose network it joins.
            members.sort_by_key(|(one, _)| {
                one.deploy.options.group.as_ref().map(|it| (it.network.is_some(), it.ipc.is_some()))
            });
            let mut created = Vec::new();
            for (member, saved) in members {
                let (claim, one) = self.create_restored(task, (member, saved), &files.0, by, protection).await?;
                claims.push(claim);
                created.push(one);
            }
            self.start_restored(task, created, !request.files_only, &mut report).await
        };
        if let Err(problem) = exchanged.await {
            warn!(backup = report.backup.backup, %problem, notes = ?report.notes, "a restore has failed");
            let again =
                format!("then restore again, with `--replace` and the `--site` {}; {AS_BACKED_UP}", report.site_name);
            let remedy = problem.remedy.clone().unwrap_or_else(|| "see `godwit health`".to_owned());
            return Err(problem.remedy([vec![remedy, again], report.notes].concat().join("; ")));
        }
        report.notes.extend((plan.replaced.is_empty() && request.name.is_none()).then(|| AS_BACKED_UP.to_owned()));
        if let Some(&RestoredContainer { container, .. }) = report.containers.first().filter(|_| protection.is_some())
            && let Err(problem) = self.protector.record_protection(container, protection).await
        {
            report.notes.push(format!("it has no standby yet, and its site keeps trying: {problem}"));
        }
        info!(backup = report.backup.backup, notes = ?report.notes, "restored a backup");
        Ok(report)
    }

    /// Waits until a fleet has created this site's member again, and reports it.
    async fn await_successor(&self, fleet: FleetId, plan: &RestorePlan, report: &mut RestoredBackup) {
        report
            .notes
            .push("a fleet's member gets only its named volumes back, and runs the fleet's revision".to_owned());
        let successor = |state: &State| {
            let (container, _) =
                state.fleet(&fleet)?.members_at(state, &self.context.me).find(|(id, _)| !plan.replaced.contains(id))?;
            let register = &state.container(&container)?.register;
            Some(RestoredContainer { container, name: register.name.to_string(), address: register.address })
        };
        let mut ledger = self.context.ledger.clone();
        drop(timeout(scaled(REFILL), ledger.wait_for(|state| successor(state).is_some())).await);
        report.containers.extend(successor(&ledger.borrow()));
        if report.containers.is_empty() {
            report.notes.push("the fleet has not created the member yet: `godwit fleets` says why".to_owned());
        }
    }

    /// Makes all checks that are possible while the replaced containers exist.
    async fn admit_restore(
        &self,
        plan: &RestorePlan,
        by: &Principal,
        may_replace: bool,
        size_bytes: u64,
    ) -> Result<(), ApiProblem> {
        if plan.manifest.architecture != ARCH {
            return Err(ApiProblem::new(
                Kind::Conflict,
                format!("the backup's image is for {:.32}", plan.manifest.architecture),
            )
            .remedy("choose such a `--site`, or get the volumes with `restic restore`"));
        }
        self.event_loop.core(|core| core.check_ledger("a restore")).await??;
        let has_volumes =
            matches!(&plan.manifest.containers[..], [one] if !one.deploy.options.named_volumes.is_empty());
        for &container in &plan.replaced {
            let rule = self.context.ledger.borrow().fleet_of(&container).map(|fleet| fleet.terms.rule);
            if rule.is_some_and(|rule| matches!(rule, Rule::Replicas(_)) || !has_volumes) {
                return Err(ApiProblem::new(
                    Kind::Conflict,
                    "of a fleet's member only named volumes of its own are restored in place",
                )
                .remedy("restore a copy with `--name`, or remove the fleet first"));
            }
            self.context.admission().check(&Way::Exec(by.clone()), &container).map_err(privileged)?;
            let check = move |core: &mut LoopCore| {
                core.check_owned(&container)
                    .map_err(|problem| problem.remedy("leave `--site` out, or migrate it first"))?;
                core.check_ahead(&container, Request::Restore)
            };
            self.event_loop.core(check).await??;
        }
        for Member { deploy, .. } in &plan.manifest.containers {
            constraints::of_deployment(&self.context, deploy, &self.context.me).map_err(|problem| {
                problem.remedy("restore it at an allowed `--site`, or with `--default-constraints`")
            })?;
            self.check_no_bystander(deploy, &plan.replaced)?;
            for name in deploy.options.named_volumes.keys().filter(|_| !may_replace) {
                if let Some((site, _)) = self.keepers_of(deploy, name).into_iter().find(|(_, is_lost)| !is_lost) {
                    let error =
                        format!("{} keeps the volume `{name}`, which may be newer", self.context.name_of(&site));
                    return Err(ApiProblem::new(Kind::Conflict, error)
                        .remedy("`--replace` replaces it and keeps its files aside; `--name` restores a copy"));
                }
            }
            self.admit_here(deploy, Way::Check(by.clone())).await?;
            if let Some(guest) = self.context.disk.guest_at(Some(&self.context.home(deploy.tenant.clone()))) {
                guest.admit(size_bytes).await?;
            }
            let deploy = deploy.clone();
            self.event_loop.core(move |core| check_rules(core, &deploy)).await??;
        }
        Ok(())
    }

    /// The sites that keep a volume of a deployment's tenant, and whether it is lost with each.
    fn keepers_of(&self, deploy: &Deploy, name: &str) -> Vec<(SiteId, bool)> {
        let state = self.context.ledger.borrow().clone();
        let kept =
            state.volumes_kept_in(&state.volume_scopes(Some(&self.context.home(deploy.tenant.clone()))), Some(name));
        kept.into_iter().filter(|one| one.is_live()).map(|one| (one.entry.site, state.is_volume_lost(one))).collect()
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

    async fn load_restored_image(&self, deploy: &Deploy, id: ImageId, files: &Path) -> Result<(), ApiProblem> {
        let (runtime, directory) = (&self.context.runtime, files.join(IMAGES).join(id.to_string()));
        let guest = self.context.disk.guest_at(Some(&self.context.home(deploy.tenant.clone())));
        let load = async {
            if runtime.image_present(id).await.map_err(engine)? {
                return Ok(());
            }
            let checked = directory.clone();
            let check = move || image::check(id, &image::layers(id, &checked)?.into_iter().collect(), &checked);
            blocking(move || check().map_err(|error| ApiProblem::failed(&error))).await?;
            runtime.load_image(id, directory).await.map_err(engine)
        };
        GuestDisk::receive(guest.as_ref(), id, load).await
    }

    /// Stops the containers, and copies the files that their removal would delete. After a failure they run again.
    async fn stop_and_copy_aside(
        &self,
        task: &Lifecycle,
        replaced: &[ContainerId],
        report: &mut RestoredBackup,
    ) -> Result<(), ApiProblem> {
        let (aside, mut ran) = (self.context.config.data_dir.join(REPLACED).join(now().0.to_string()), Vec::new());
        let copied = async {
            for &container in replaced.iter().rev() {
                let state = self.context.runtime.state(container).await.map_err(engine)?;
                let is_on_schedule =
                    is_job(&self.context.ledger.borrow(), &container) && !self.context.is_stopped(&container);
                if state != godwit_containers::State::Absent {
                    task.stop(container).await?;
                }
                ran.extend((state == godwit_containers::State::Running || is_on_schedule).then_some(container));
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
    async fn remove_replaced(&self, task: &Lifecycle, replaced: &[ContainerId]) -> Result<(), ApiProblem> {
        let mut ordered = replaced.to_vec();
        ordered.sort_by_key(|id| self.context.ledger.borrow().network_provider(id).is_none());
        for container in ordered {
            task.remove(container, true).await?;
        }
        Ok(())
    }

    async fn install_volumes(
        &self,
        plan: &RestorePlan,
        files: &Path,
        report: &mut RestoredBackup,
    ) -> Result<(), ApiProblem> {
        let members = &plan.manifest.containers;
        let lasting: BTreeMap<_, _> = members
            .iter()
            .flat_map(|one| volumes_of(one, files))
            .filter_map(|(_, name, tree)| Some((name?, tree)))
            .collect();
        for (name, tree) in lasting {
            let keepers = self.keepers_of(&members[0].deploy, &name);
            if let Some(aside) = self.volumes.install(members[0].deploy.tenant.clone(), &name, &tree).await? {
                report.notes.push(format!("{} keeps the replaced volume `{name}` as `{aside}`", report.site_name));
                report.kept_aside.insert(name.clone(), aside);
            }
            for (site, _) in keepers.iter().filter(|(site, _)| *site != self.context.me) {
                let site = self.context.name_of(site);
                report.notes.push(format!("the volume `{name}` at {site} is given up, and set aside there"));
            }
        }
        Ok(())
    }

    /// Deploys a member without starting it.
    async fn create_restored(
        &self,
        task: &Lifecycle,
        (member, mut saved): (&Member, Unpacked),
        files: &Path,
        by: &Principal,
        protection: Option<Protection>,
    ) -> Result<(Claim, Created), ApiProblem> {
        let unnamed = volumes_of(member, files)
            .into_iter()
            .filter(|(_, name, _)| name.is_none())
            .map(|(at, _, tree)| (at, tree))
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
        task.deploy(member.deploy.clone(), Way::Deploy(by.clone()), origin, Attributes::default()).await?;
        created.await.map_err(|_| stopping())
    }

    /// Resumes the members that ran, or else starts them.
    async fn start_restored(
        &self,
        task: &Lifecycle,
        mut created: Vec<Created>,
        with_memory: bool,
        report: &mut RestoredBackup,
    ) -> Result<(), ApiProblem> {
        for (saved, _) in &created {
            let godwit_containers::Deploy { container, address, ref name, .. } = saved.spec.deploy;
            report.containers.push(RestoredContainer { container, name: name.clone(), address });
            report.notes.extend(saved.lacks_layer().then(|| format!("of {name} the backup has only the volumes")));
            if saved.spec.deploy.options.host.schedule.is_some() && saved.has_exited() {
                report.notes.push(format!("the schedule of {name} is suspended until `godwit start {name}`"));
            } else if saved.has_exited() {
                report.notes.push(format!("{name} is stopped, as it was: `godwit start {name}`"));
            }
        }
        created.retain(|(saved, _)| !saved.has_exited());
        if with_memory && created.iter().any(|(saved, _)| saved.has_memory()) {
            match task.resume_restored(created.clone()).await {
                Ok(()) => report.resumed = true,
                Err(problem) => report.notes.push(format!("its memory cannot be restored here: {problem}")),
            }
        }
        if !report.resumed {
            for (saved, _) in &created {
                task.start(saved.spec.deploy.container).await?;
            }
        }
        Ok(())
    }
}
