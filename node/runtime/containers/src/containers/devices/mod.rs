//! Gives a container its devices: chooses them when it is created, and lists their edits for our OCI runtime before each start.
//!
//! The kubelet chooses a Pod's devices, and containerd applies their edits.

mod usage;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, Instant};

use godwit_protocol::ContainerId;
use godwit_protocol::device::{Build, Device, DeviceNeeds, GPU, Portion};
pub use usage::DeviceOps;

use super::Containers;
use super::checkpoint_dir::JSON_MAX;
use crate::blocking::on_thread;
use crate::config::{AssignedDevices, Config, EngineKind};
use crate::disk::{read_at_most, read_json, write_json, write_json_synced};
use crate::monitor::devices::{self, DeviceList, Measured};
use crate::monitor::gpu;
use crate::{Deploy, ErrorKind};

/// The builds of a container's devices, in the directory of its specification.
const BUILDS: &str = "devices.json";

/// The age at which the check for the driver's checkpoints is repeated.
const RECHECK: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct DeviceState {
    /// Held while a container gets its devices, so that no two get the same room.
    assigning: tokio::sync::Mutex<()>,
    has_checkpoints: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

/// Adds the builds of a container's devices to the directory that travels.
pub(super) fn send(config: &Config, container: ContainerId, spec_dir: &Path) -> Result<(), ErrorKind> {
    config.assigned_devices(container)?.map_or(Ok(()), |assigned| write_json(&spec_dir.join(BUILDS), &assigned.builds))
}

fn refused(reason: String) -> ErrorKind {
    ErrorKind::Device(reason)
}

fn grows(old: &DeviceNeeds, new: &DeviceNeeds) -> bool {
    new.each().share > old.each().share || new.each().memory > old.each().memory
}

fn check_room(devices: &[Device], chosen: &[usize], wanted: Portion) -> Result<(), ErrorKind> {
    let Some(full) = chosen.iter().map(|index| &devices[*index]).find(|device| !device.has_room(wanted)) else {
        return Ok(());
    };
    let text = |it: Portion| format!("a share of {} and {} MiB", f64::from(it.share.0) / 1e3, it.memory.0 >> 20);
    let size = full.memory.map(|all| format!(" ({} MiB)", all.0 >> 20)).unwrap_or_default();
    let (Device { kind, name, .. }, wanted, reserved) = (full, text(wanted), text(full.reserved));
    Err(refused(format!("the container does not fit on {kind}={name}{size} with {wanted}: others reserve {reserved}")))
}

impl AssignedDevices {
    /// The indexes of those of its devices that the host still has.
    fn among(&self, devices: &[Measured]) -> Vec<usize> {
        let is = |one: &Measured, (kind, name): &(_, _)| one.device.kind == *kind && one.device.name == *name;
        self.names.iter().filter_map(|name| devices.iter().position(|one| is(one, name))).collect()
    }
}

impl Containers {
    /// The devices that this engine can give to a container.
    fn usable(&self, list: &DeviceList) -> Vec<Measured> {
        let has_hook = matches!(self.kind, EngineKind::Docker(_));
        list.devices.iter().filter(|one| one.cdi.is_some() || has_hook).cloned().collect()
    }

    async fn present_devices(&self) -> Result<Vec<Measured>, ErrorKind> {
        Ok(self.usable(&*on_thread(|| Ok(devices::rescan())).await?))
    }

    /// Whether this site can take and restore checkpoints of CUDA's state.
    pub(super) async fn has_cuda_checkpoints(&self) -> bool {
        let mut last = self.devices.has_checkpoints.lock().await;
        match *last {
            Some((at, has)) if at.elapsed() < RECHECK => has,
            _ => last.insert((Instant::now(), gpu::state(&self.config.criu).await.is_ok())).1,
        }
    }

    fn assignments(&self) -> Vec<(ContainerId, AssignedDevices)> {
        let all = super::frozen_flag::named_in(&self.config.state.join("files")).into_iter();
        all.filter_map(|container| Some((container, self.config.assigned_devices(container).ok()??))).collect()
    }

    /// Chooses the devices of a container that is being created. One that arrives has a `spec_dir`, and is never refused for room.
    pub(super) async fn assign_devices(&self, deploy: &Deploy, spec_dir: Option<&Path>) -> Result<(), ErrorKind> {
        let needs = deploy.options.host.device_needs(deploy.gpu);
        if needs.kinds.is_empty() {
            return Ok(());
        }
        let sent = spec_dir.and_then(|dir| read_at_most(&dir.join(BUILDS), JSON_MAX).ok());
        let former: Vec<Build> = sent.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        // Without a share a new container may overbook the GPUs, as it may the CPUs.
        let updated = self.update_journal(deploy.container).files().join(AssignedDevices::FILE);
        let before: Option<AssignedDevices> = read_json(&updated)?;
        let needs_room = needs.portion.is_some() && before.map_or(spec_dir.is_none(), |old| grows(&old.needs, &needs));
        let mut assigned = AssignedDevices { needs, former, ..AssignedDevices::default() };
        let _turn = self.devices.assigning.lock().await;
        if !self.engine.has_pods() {
            let present = self.present_devices().await?;
            self.choose_devices(deploy.container, &mut assigned, &present, needs_room)?;
            self.check_guests_memory(deploy, &assigned, &present)?;
            let chosen = || assigned.among(&present).into_iter().map(|index| present[index].cdi.is_some());
            if chosen().any(|is_described| is_described) {
                self.engine.can_enter().await?;
            }
            assigned.has_docker_gpus = chosen().any(|is_described| !is_described);
        }
        self.store_devices(deploy.container, &assigned)
    }

    /// Changes a container's reservation on the devices that it has. The undoing of a change is never refused.
    pub(super) async fn reserve_devices(&self, deploy: &Deploy, is_undo: bool) -> Result<(), ErrorKind> {
        let (_turn, needs) = (self.devices.assigning.lock().await, deploy.options.host.device_needs(deploy.gpu));
        let Some(old) = self.config.assigned_devices(deploy.container)? else { return Ok(()) };
        let new = AssignedDevices { needs, ..old.clone() };
        if !is_undo {
            let present = self.present_devices().await?;
            self.check_guests_memory(deploy, &new, &present)?;
            if new.needs.portion.is_some() && grows(&old.needs, &new.needs) {
                check_room(
                    &self.reserved_by_others(deploy.container, &present),
                    &new.among(&present),
                    new.needs.each(),
                )?;
            }
        }
        if new == old { Ok(()) } else { self.store_devices(deploy.container, &new) }
    }

    fn check_guests_memory(
        &self,
        deploy: &Deploy,
        its: &AssignedDevices,
        present: &[Measured],
    ) -> Result<(), ErrorKind> {
        let limits = self.config.site_limits(deploy.container)?;
        let is_ram = its.among(present).iter().any(|index| present[*index].device.is_unified);
        if is_ram && limits.ceiling.is_some() && its.needs.each().memory > deploy.within(&limits).memory {
            let why = "this GPU's memory is the site's RAM, so a guest reserves no more of it than its memory limit";
            return Err(refused(why.into()));
        }
        Ok(())
    }

    fn reserved_by_others(&self, container: ContainerId, present: &[Measured]) -> Vec<Device> {
        let mut devices: Vec<Device> = present.iter().map(|one| one.device.clone()).collect();
        for (_, other) in self.assignments().iter().filter(|(id, _)| *id != container && !self.is_frozen(*id)) {
            for index in other.among(present) {
                devices[index].reserved = devices[index].reserved.plus(other.needs.each());
            }
        }
        devices
    }

    fn choose_devices(
        &self,
        container: ContainerId,
        assigned: &mut AssignedDevices,
        present: &[Measured],
        needs_room: bool,
    ) -> Result<(), ErrorKind> {
        let devices = self.reserved_by_others(container, present);
        let chosen = assigned.needs.choose(&devices, &assigned.former).map_err(|kind| {
            let count = devices.iter().filter(|device| device.kind == *kind).count();
            let why = devices::latest().problems.first().map(|problem| format!(" ({problem})")).unwrap_or_default();
            refused(format!("the container needs more devices of the kind {kind}: this site has {count}{why}"))
        })?;
        if needs_room {
            check_room(&devices, &chosen, assigned.needs.each())?;
        }
        let chosen = || chosen.iter().map(|index| &devices[*index]);
        assigned.names = chosen().map(|device| (device.kind.clone(), device.name.clone())).collect();
        assigned.builds = chosen().map(|device| device.build.clone()).collect();
        Ok(())
    }

    fn store_devices(&self, container: ContainerId, assigned: &AssignedDevices) -> Result<(), ErrorKind> {
        let directory = self.config.files_dir(container);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)
            .map_err(ErrorKind::io("create", &directory))?;
        write_json_synced(&self.config.devices_file(container), assigned)
    }

    /// Notes the GPUs of the containers that an earlier release has created. Docker gave each the machine's first ones.
    pub(super) async fn adopt_gpus(&self) -> Result<(), ErrorKind> {
        let gpus =
            Vec::from_iter(self.present_devices().await?.into_iter().filter(|it| it.device.kind.as_str() == GPU));
        let listed = if gpus.is_empty() { Vec::new() } else { self.list_found().await? };
        for deploy in listed.iter().map(|listed| &listed.spec.deploy) {
            if deploy.gpu > 0 && !self.config.devices_file(deploy.container).exists() {
                let first =
                    gpus.iter().take(deploy.gpu.into()).map(|it| (it.device.kind.clone(), it.device.name.clone()));
                let (needs, names) = (DeviceNeeds::gpus(deploy.gpu), first.collect());
                self.store_devices(
                    deploy.container,
                    &AssignedDevices { needs, names, has_docker_gpus: !self.engine.has_pods(), ..Default::default() },
                )?;
            }
        }
        Ok(())
    }

    /// Lists the edits for a container's next start or restore, by the specifications as they are now.
    pub(super) async fn ready_devices(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let file = self.config.edits_file(container);
        drop(fs::remove_file(&file));
        let Some(stored) = self.config.assigned_devices(container)?.filter(|_| !self.engine.has_pods()) else {
            return Ok(());
        };
        let (_turn, mut assigned) = (self.devices.assigning.lock().await, stored.clone());
        let mut present = self.present_devices().await?;
        present.retain(|one| one.cdi.is_some() || assigned.has_docker_gpus);
        if assigned.among(&present).len() < assigned.names.len() {
            self.choose_devices(container, &mut assigned, &present, false)?;
        }
        let own = Vec::from_iter(assigned.among(&present).into_iter().map(|index| &present[index]));
        assigned.builds = own.iter().map(|one| one.device.build.clone()).collect();
        if assigned != stored {
            self.store_devices(container, &assigned)?;
        }
        let described =
            own.iter().filter_map(|one| one.cdi.as_ref()).filter(|it| !(assigned.has_docker_gpus && it.kind == GPU));
        let edits = Vec::from_iter(described.flat_map(|device| [&*device.common, &*device.own]));
        fs::create_dir_all(file.with_file_name("")).map_err(ErrorKind::io("create the directory of", &file))?;
        write_json(&file, &edits)
    }

    /// Refuses to restore processes that have run with another driver than this site's.
    pub(super) fn check_driver(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let Some(AssignedDevices { former, builds, .. }) = self.config.assigned_devices(container)? else {
            return Ok(());
        };
        if former.iter().all(|former| builds.iter().any(|own| own.driver == former.driver)) {
            return Ok(());
        }
        Err(refused("this site has another driver for the container's devices, so its memory cannot resume".into()))
    }
}
