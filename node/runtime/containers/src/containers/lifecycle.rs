//! Deploys, restarts, stops, removes, lists and measures containers, and describes one for a migration.

use std::path::PathBuf;
use std::time::Instant;

use futures::{StreamExt, TryFutureExt, TryStreamExt};
use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::inventory::Inventory;
use godwit_dataplane::NextHop;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::{Image, Kind};
use godwit_protocol::{ContainerId, ImageId, MilliCpu};

use super::job::JobLogs;
use super::needs::NeedsBook;
use super::postcopy::is_frozen_by_cgroup;
use super::spec_dir::Stdio;
use super::{Containers, config_files, hooks, spec_dir};
use crate::blocking::on_thread;
use crate::migration::file_sync::tmpfs;
use crate::migration::preflight;
use crate::migration::process::Init;
use crate::monitor::milli_cpu;
use crate::monitor::platform::own_terms;
use crate::traits::ContainerDetails;
use crate::{
    Deploy, Deployed, Description, Error, ErrorKind, ListedContainer, LogStream, Logs, Movability, Spec, State, Usage,
};

impl Containers {
    pub(super) async fn deploy_new(&self, deploy: Deploy, image: Option<ImageId>) -> Result<Deployed, ErrorKind> {
        deploy.check()?;
        if self.find(deploy.container).await?.is_some() {
            return Err(ErrorKind::Occupied);
        }
        self.forget_absent_members(&deploy).await?;
        self.check_ipc_provider(&deploy)?;
        let id = match (image, &deploy.options.pod) {
            (Some(id), _) => id,
            (None, Some(pod)) if deploy.options.pod_member.is_some() => {
                self.note_pull(&deploy.image, || self.engine.obtain_pod_image(&deploy.image, pod)).await?
            }
            (None, _) => self.pull_noted(&deploy.image).await?,
        };
        let image = Image { id, reference: Text::clipped(&deploy.image) };
        let spec = Spec { deploy, image: image.clone() };
        let engine_id = self.create(&spec, None).await?;
        let found = self.engine.inspect(&engine_id).await;
        let is_adopted = match &found {
            Ok(found) => {
                self.adopt_volumes(found, &spec.deploy).and_then(|()| self.apply_fs_group(found, &spec.deploy)).await
            }
            Err(_) => Ok(()),
        };
        let started = async {
            let found = is_adopted.and(found)?;
            self.sync_engine().await?;
            match spec.deploy.options.host.schedule {
                Some(_) => {
                    self.note_member_layer(&spec).await.and_then(|()| self.set_stopped_flag(spec.deploy.container, 0))
                }
                None => self.start_new(spec.deploy.container, &found).await,
            }
        };
        if let Err(error) = started.await {
            // It never ran, and its address must be free for the next attempt. Its volumes may be an earlier container's.
            let _ = self.remove_and_free_address(spec.deploy.container).await;
            return Err(error);
        }
        self.confirm_ports(spec.deploy.container);
        Ok(Deployed { engine_id, image })
    }

    /// Creates a container with its configuration files. `spec_dir` is the directory that came with one that arrives.
    pub(super) async fn create(&self, spec: &Spec, spec_dir: Option<PathBuf>) -> Result<String, ErrorKind> {
        if spec.deploy.options.pod.is_some() && !self.engine.has_pods() {
            return Err(ErrorKind::Unsupported("a MobilePod needs the engine `kubernetes`".into()));
        }
        if !spec.deploy.options.volume_mounts.is_empty()
            || spec.deploy.shares_network()
            || spec.deploy.shared_ipc().is_some()
            || spec.deploy.options.network.lan_address.is_some()
        {
            // Our OCI runtime makes these mounts, joins the namespace, and adds the LAN address.
            self.engine.can_enter().await?;
        }
        let _hold = self.image_book.hold_arrivals();
        self.image_book.touch(spec.image.id).await;
        self.make_headroom().await;
        let admitted = self.gate.as_ref().map(|gate| gate.proof_of(&spec.deploy)).transpose()?;
        self.clear_stopped_flag(spec.deploy.container);
        self.forget_move(spec.deploy.container)?;
        let (config, deploy, sent) = (self.config.clone(), spec.deploy.clone(), spec_dir.clone());
        let written = on_thread(move || {
            admitted.map_or(Ok(()), |admitted| config_files::write_limits(&config, deploy.container, &admitted))?;
            config_files::write(&config, &deploy, spec_dir.as_deref())
        })
        .await;
        let created = async {
            written?;
            self.open_api_socket(&spec.deploy)?;
            self.assign_devices(&spec.deploy, sent.as_deref()).await?;
            self.load_held_image(spec).await?;
            self.image_book.note_use(spec.image.id, spec.image.reference.as_str());
            self.book_ports(&spec.deploy).await?;
            let _recorded = self.record_member(&spec.deploy).await?;
            self.release_mark(spec.deploy.container).remove();
            let id = self.engine.create(spec).await?;
            self.enclose_or_remove(spec.deploy.container, id).await
        }
        .await;
        if created.as_ref().is_err_and(|cause| !cause.is_unclear()) {
            config_files::remove(&self.config, spec.deploy.container)?;
            self.forget_api_socket(spec.deploy.container);
            self.forget_member(spec.deploy.container).await?;
            // An update that is undone gives the old revision its ports again.
            if !self.update_journal(spec.deploy.container).exists() {
                self.unbook_ports(spec.deploy.container).await?;
            }
        }
        created
    }

    pub(super) async fn effective_spec(&self, container: ContainerId) -> Result<Spec, ErrorKind> {
        let mut spec = self.expect(container).await?.spec()?;
        let own = &mut spec.deploy.options.health;
        if own.as_ref().is_none_or(|check| check.command.is_none()) {
            let images = self.engine.image_health(spec.image.id).await?;
            match own {
                Some(own) => own.command = images.and_then(|check| check.command),
                None => *own = images,
            }
        }
        Ok(spec)
    }

    pub(super) async fn details_of(&self, container: ContainerId) -> Result<ContainerDetails, ErrorKind> {
        let found = self.expect(container).await?;
        // Both engines keep the log in a directory that they create with the container.
        let created = found.log.parent().and_then(|directory| directory.metadata().ok()?.created().ok());
        Ok(ContainerDetails { exposed: self.engine.image_ports(found.spec()?.image.id).await?, created })
    }

    pub(super) async fn check_movability(
        &self,
        container: ContainerId,
        with_inventory: bool,
    ) -> Result<Movability, ErrorKind> {
        let found = self.expect(container).await?;
        if self.is_frozen(container) {
            return Err(ErrorKind::Frozen);
        }
        let pid = found.pid.filter(|_| found.state == State::Running).ok_or(ErrorKind::NotRunning)?;
        let deploy = found.spec()?.deploy;
        let stateful = match deploy.kind {
            Kind::Stateful => Some((self.engine.memory_of(&found.id).await?, own_terms(&self.config.criu).await)),
            Kind::Stateless => None,
        };
        let (foreign, mount) = (found.foreign_processes(&self.engine), self.hook_mount(container, &found));
        let has_gpu_state = self.may_checkpoint_devices(container).await;
        on_thread(move || {
            let mut movability = Movability::default();
            if let Some((memory, mut terms)) = stateful {
                terms.has_gpu_state = has_gpu_state;
                let (mut obstacles, _) = preflight::find_obstacles(Init::of(pid)?, &deploy, &foreign)?;
                obstacles.extend(preflight::await_losses(Init::of(pid)?, terms)?.into_iter().chain(mount));
                hooks::leave_to_hook(&deploy, &mut obstacles);
                movability =
                    Movability { obstacles, memory, processes: Tree::of(pid)?.pids().count(), inventory: None };
            }
            movability.inventory =
                with_inventory.then(|| Tree::of(pid).map(|tree| Inventory::of(&tree))).transpose()?;
            Ok(movability)
        })
        .await
    }

    pub(super) async fn restart(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let found = self.expect(container).await?;
        match found.state {
            // To its engine it runs.
            _ if self.is_frozen(container) => Err(ErrorKind::Frozen),
            State::Running => Err(ErrorKind::StillRunning),
            State::Ended { .. } => {
                self.start_fenced(container, &found).await?;
                self.mark_running(&found.spec()?).await
            }
            // It is on its way here.
            State::Prepared | State::Absent => Err(ErrorKind::Frozen),
        }
    }

    pub(super) async fn stop_found(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let found = self.expect(container).await?;
        match found.state {
            _ if self.is_frozen(container) => Err(ErrorKind::Frozen),
            State::Running => {
                let arrival = self.target_work_dir(container);
                if arrival.ran().exists() {
                    // The write fails if post-copy has just ended.
                    let _ = std::fs::write(arrival.disturbed(), "");
                }
                // So that it gets its stop signal. Without a lease it stays cut off.
                self.unpause(container).await?;
                self.run_pre_stop(&[container]).await;
                self.engine.stop(&found).await?;
                self.keep_image(container);
                self.forfeit_sleep(container).await
            }
            // Pages that it lost are given up with that: whoever asks has looked whether its source still has them.
            State::Ended { .. } => {
                if let Some(sleep) = self.sleepers.of(&container) {
                    self.sleepers.note_loss(&sleep, "it was stopped without waking, and so without its stop signal");
                }
                self.forfeit_sleep(container).await.and_then(|()| self.target_work_dir(container).forget_loss())
            }
            // It is on its way here, and would run when it may.
            State::Prepared | State::Absent => Err(ErrorKind::NotRunning),
        }
    }

    /// Removes a container that does not move, and frees its address for another.
    pub(super) async fn remove_and_free_address(&self, container: ContainerId) -> Result<(), ErrorKind> {
        self.close_update(container).await?;
        let found = self.find(container).await?;
        let spec = found.as_ref().and_then(|found| found.spec().ok());
        if self.is_frozen(container) {
            return Err(ErrorKind::Frozen);
        }
        if let Some(sleep) = self.sleepers.of(&container).filter(|sleep| sleep.members.len() > 1) {
            self.sleepers.note_loss(&sleep, "a member of its group was removed without waking");
        }
        self.forfeit_sleep(container).await?;
        self.sleepers.dismiss_loss(container);
        if let Some(spec) = &spec {
            self.forget_absent_members(&spec.deploy).await?;
        }
        match &found {
            Some(found) => self.remove_keeping(container, found).await?,
            None => {
                self.settle_staged(container, State::Absent).await?;
                self.remove_found(container).await?;
            }
        }
        match spec {
            Some(spec) => Ok(self.routes.set(spec.deploy.address, NextHop::Here).await?),
            None => Ok(()),
        }
    }

    /// Removes whatever is there of it, with its volumes.
    pub(super) async fn remove_found(&self, container: ContainerId) -> Result<(), ErrorKind> {
        self.close_update(container).await?;
        self.forfeit_sleep(container).await?;
        let found = self.find(container).await?;
        if let Some(found) = &found {
            match self.engine.remove(&found.id).await {
                Ok(()) | Err(ErrorKind::Absent) => {}
                Err(error) => return Err(error),
            }
            // Also of one that has run: its engine may have died in an earlier start. It is gone, and nobody would ask again.
            if let Err(cause) = self.engine.clear(found).await {
                tracing::warn!(%container, %cause, "cannot clean up after a removed container");
            }
        }
        self.routes.remove_lan_address(container).await?;
        config_files::remove(&self.config, container)?;
        self.api_sockets.remove(container);
        found
            .iter()
            .flat_map(|found| found.spec())
            .for_each(|spec| super::name_servers::remove(&self.config, &spec.deploy));
        JobLogs(&self.config).remove(container);
        NeedsBook(&self.config).remove(container);
        self.forget_after_move(container);
        super::kept_volumes::forget_removal(&self.config.state, container);
        self.clear_stopped_flag(container);
        self.release_mark(container).remove();
        self.forget_move(container)?;
        self.unbook_ports(container).await?;
        self.forget_member(container).await?;
        self.set_frozen(container, false)?;
        // Nobody waits for its packets any more.
        match found.and_then(|found| found.spec().ok()).map(|spec| spec.deploy.address) {
            Some(address) if self.held_addresses().remove(&address) => {
                Ok(self.routes.set(address, NextHop::Here).await?)
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn list_found(&self) -> Result<Vec<ListedContainer>, ErrorKind> {
        let mut found = Vec::new();
        for (container, id) in self.engine.ids(None).await? {
            let slept = self.sleepers.has_processes(&container);
            match self.inspect_or_note(container, &id).await {
                Ok(its) => match its.spec() {
                    Ok(spec) => found.push(ListedContainer {
                        engine_id: id,
                        spec,
                        state: self.shown_state(container, slept, its.state),
                        // Godwit's own pause may end between the first two tests.
                        is_paused: is_frozen_by_cgroup(&its)
                            && !self.fences.is_paused(container)
                            && is_frozen_by_cgroup(&its),
                    }),
                    Err(error) => {
                        tracing::warn!(engine_id = id, %error, "ignoring a container with an invalid specification")
                    }
                },
                Err(ErrorKind::Absent) => {} // removed meanwhile
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    pub(super) async fn log_stream(
        &self,
        container: ContainerId,
        logs: Logs,
        is_timed: bool,
    ) -> Result<LogStream, ErrorKind> {
        let found = self.expect(container).await?;
        let failed = move |cause| Error { operation: "read the logs of", container: Some(container), cause };
        let lines = if is_timed {
            self.engine
                .timed_logs(&found, logs)
                .ok_or_else(|| ErrorKind::Unsupported("this engine's log has no times".into()))?
        } else {
            self.engine.logs(&found, logs).await?
        };
        Ok(lines.map_err(failed).boxed())
    }

    pub(super) async fn usage_of_all(&self) -> Result<Vec<Usage>, ErrorKind> {
        let mut busy = self.engine.usage().await?;
        busy.retain(|running| {
            !(self.sleepers.is_asleep(&running.container) && self.work_dir(running.container).detached().exists())
        });
        let now = Instant::now();
        let mut cpu_samples = self.cpu_samples.lock();
        cpu_samples.retain(|container, _| busy.iter().any(|running| running.container == *container));
        let usage = busy.into_iter().map(|running| {
            let cpu = match cpu_samples.insert(running.container, (now, running.cpu_time)) {
                Some((then, earlier)) => milli_cpu(running.cpu_time.saturating_sub(earlier), now.duration_since(then)),
                None => MilliCpu(0),
            };
            Usage { container: running.container, cpu, memory: running.memory }
        });
        Ok(usage.collect())
    }

    pub(super) async fn describe_into(&self, container: ContainerId, dir: PathBuf) -> Result<Description, ErrorKind> {
        // What an earlier target was sent.
        self.stop_precopy(container).await?;
        let found = self.expect(container).await?;
        if self.adopt_plan(&found, &dir).await? {
            self.check_as_offered(container, found.state == State::Running)?;
            self.write_spec(found.spec()?, dir).await?;
            return self.measure_sizes(&found).await;
        }
        let found = self.expect_carried(container).await?;
        if found.state != State::Running {
            return Err(ErrorKind::NotRunning);
        }
        let (spec, pid) = (found.spec()?, found.pid.ok_or(ErrorKind::NotRunning)?);
        let (terms, deploy) = (spec_dir::read_terms(&dir)?, spec.deploy.clone());
        self.agreed().insert(container, terms);
        let foreign = found.foreign_processes(&self.engine);
        // Else all of it would travel first, again and again.
        preflight::refuse(Vec::from_iter(self.hook_mount(container, &found)))?;
        on_thread(move || {
            if deploy.options.host.hooks.before_move.is_empty() {
                return preflight::refuse_under(Init::of(pid)?, &deploy, terms, &foreign).map(drop);
            }
            // The hook may end any obstacle in a process.
            let (mut found, _) = preflight::find_obstacles(Init::of(pid)?, &deploy, &foreign)?;
            found.retain(|obstacle| obstacle.process.is_none() && !obstacle.may_pass);
            preflight::refuse(found)
        })
        .await?;
        let description = self.measure_sizes(&found).await?;
        let mounts = self.synced_tmpfs(container, &found).await?;
        self.write_spec(spec, dir.clone()).await?;
        NeedsBook(&self.config).send(container, &dir).await?;
        let engine = self.engine.clone();
        on_thread(move || {
            spec_dir::write_stdio(&dir, &Stdio::new(engine.stdio(&found)?))?;
            tmpfs::announce(&mounts, 1 + found.volumes.len(), &dir)
        })
        .await?;
        Ok(description)
    }

    /// Writes the specification and the configuration files from which a target creates a container.
    pub(super) async fn write_spec(&self, spec: Spec, dir: PathBuf) -> Result<(), ErrorKind> {
        let config = self.config.clone();
        on_thread(move || {
            std::fs::create_dir_all(&dir).map_err(ErrorKind::io("create", &dir))?;
            config_files::send(&config, &spec.deploy, &dir)?;
            spec.write(&dir)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::testing::containers;
    use crate::migration::preflight::tests::with_open;
    use crate::spec::tests::spec;

    #[tokio::test]
    async fn a_container_that_runs_or_moves_is_not_started_from_its_beginning() {
        let container = spec().deploy.container;
        for (state, is_frozen, why) in [
            (State::Running, false, ErrorKind::StillRunning),
            (State::Running, true, ErrorKind::Frozen),
            (State::Ended { code: 137 }, true, ErrorKind::Frozen),
            (State::Prepared, false, ErrorKind::Frozen),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let containers = containers(dir.path(), state);
            containers.set_frozen(container, is_frozen).unwrap();
            let refused = containers.restart(container).await.unwrap_err();
            assert_eq!(refused.to_string(), why.to_string());
        }
    }

    #[tokio::test]
    async fn nobody_is_told_that_a_container_is_stopped_which_is_still_to_run() {
        let dir = tempfile::tempdir().unwrap();
        let stopped = containers(dir.path(), State::Prepared).stop_found(spec().deploy.container).await;
        assert!(matches!(stopped, Err(ErrorKind::NotRunning)), "{stopped:?}");
        containers(dir.path(), State::Ended { code: 0 }).stop_found(spec().deploy.container).await.unwrap();
    }

    #[tokio::test]
    async fn the_engine_is_given_only_a_specification_whose_proof_is_held() {
        use crate::admission::{Asker, Gate, Grants, Policy};
        let dir = tempfile::tempdir().unwrap();
        let nothing = Grants { capabilities: 0, privileges: Default::default() };
        let gate = Gate::new(Policy {
            deployer: nothing,
            guest: nothing,
            admins_from: None,
            ulimit_ceilings: Default::default(),
            guest_pids: None,
            guest_ceiling: (MilliCpu(1000), godwit_protocol::Bytes(1 << 30)),
            guest_service_images: Vec::new(),
            shared_images: Vec::new(),
            deployer_devices: Vec::new(),
            guest_devices: Vec::new(),
            entry_ports: Vec::new(),
            guest_entry_ports: Vec::new(),
            lan_addresses: Vec::new(),
            guest_lan_addresses: Vec::new(),
        });
        let containers = containers(dir.path(), State::Absent).with_gate(Some(gate.clone()));
        let is_barred = async |spec: Spec| {
            containers.create(&spec, None).await.unwrap_err().to_string().contains("has not admitted")
        };
        let (admitted, mut changed) = (gate.admit(&Asker::Tenant.into(), &spec().deploy).unwrap(), spec());
        changed.deploy.options.cap_add.push("SYS_NICE".into());
        assert!(!is_barred(spec()).await && is_barred(changed).await);
        drop(admitted);
        assert!(is_barred(spec()).await);
    }

    /// As root.
    #[tokio::test]
    async fn what_keeps_a_container_from_leaving_is_said_before_anything_of_it_travels() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("app.db");
        std::fs::write(&file, "SQLite format 3\0").unwrap();
        let (init, _container) = with_open(&file, "<>");
        let mut containers = containers(dir.path(), State::Running);
        containers.idle_mut().found.pid = Some(init.pid);
        let described = containers.describe_into(spec().deploy.container, dir.path().join("spec")).await;
        assert!(matches!(described, Err(ErrorKind::Obstacle(_))), "{described:?}");
    }
}
