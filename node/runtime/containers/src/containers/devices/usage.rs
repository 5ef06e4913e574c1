//! Finds out which containers hold their devices, how much of them they use, and what of that stands in the way of a dump.

use std::collections::BTreeSet;
use std::path::Path;

use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::inventory::{HeldDevice, Obstacle, held_devices};
use godwit_layer::Form;
use godwit_oci::external::ContainerView;
use godwit_protocol::container::Kind;
use godwit_protocol::device::{Device, DeviceUser, GPU, HostDevices, Portion};
use godwit_protocol::site::FileFootprint;
use godwit_protocol::{Bytes, ContainerId, PerMille};
use oci_spec::runtime::Spec as Bundle;

use crate::blocking::{QUICK, SLOW, on_thread, within};
use crate::config::AssignedDevices;
use crate::containers::Containers;
use crate::containers::kept_volumes::is_lasting;
use crate::containers::needs::NeedsBook;
use crate::engine::Container;
use crate::monitor::devices::{self, Measured};
use crate::monitor::files::measure_files;
use crate::{Answer, ErrorKind, State};

/// The measurements of devices and files for offers.
pub trait DeviceOps: Send + Sync {
    /// The host's devices, and each container's use of them.
    fn host_devices(&self) -> Answer<'_, HostDevices>;

    /// Measures the writable layer and the volumes that would move with a container.
    fn file_footprint(&self, container: ContainerId) -> Answer<'_, FileFootprint>;
}

impl DeviceOps for Containers {
    fn host_devices(&self) -> Answer<'_, HostDevices> {
        Box::pin(within("measure devices", None, QUICK, self.measure_devices()))
    }

    fn file_footprint(&self, container: ContainerId) -> Answer<'_, FileFootprint> {
        Box::pin(within("measure", Some(container), SLOW, async move {
            let found = self.expect_carried(container).await?;
            let deploy = found.spec()?.deploy;
            let is_stateful = deploy.kind == Kind::Stateful;
            let layer = found.upper().filter(|_| is_stateful).map(|path| (path, Form::Overlay));
            let volumes = found.volumes.iter().filter(|(at, _)| is_stateful || is_lasting(&deploy, at));
            let volumes = volumes.map(|(_, path)| (path.clone(), Form::Plain));
            let trees = Vec::from_iter(layer.into_iter().chain(volumes));
            let pid = found.pid;
            on_thread(move || Ok(measure_files(&trees, pid))).await
        }))
    }
}

/// A container that has devices.
#[derive(Default)]
struct Holder {
    assigned: AssignedDevices,
    devices: Vec<usize>,
    held: BTreeSet<HeldDevice>,
    /// The memory that its limit leaves for a copy of its devices' memory.
    spare: Bytes,
}

impl Holder {
    /// Its weight in a device's use that the driver does not attribute to processes. One without a share counts as half.
    fn weight(&self, device: usize) -> u64 {
        match self.assigned.needs.each().share.0 {
            _ if self.held.is_empty() || !self.devices.contains(&device) => 0,
            0 => 500,
            share => share.into(),
        }
    }

    fn use_of(&self, index: usize, measured: &Measured, all_weights: u64) -> Portion {
        let (pids, device) = (BTreeSet::from_iter(self.held.iter().map(|held| held.pid)), &measured.device);
        let part = |whole: u64| whole.saturating_mul(self.weight(index)) / all_weights.max(1);
        Portion {
            share: match &measured.process_loads {
                Some(each) => pids.iter().filter_map(|pid| each.get(pid).copied()).fold(PerMille(0), PerMille::plus),
                None => PerMille::of(part(device.load.unwrap_or_default().0.into()), 1_000),
            },
            memory: match &measured.process_memory {
                Some(each) => pids.iter().filter_map(|pid| each.get(pid).copied()).fold(Bytes(0), Bytes::plus),
                None => Bytes(part(device.used_memory.unwrap_or_default().0)),
            },
        }
    }
}

impl Containers {
    async fn measure_devices(&self) -> Result<HostDevices, ErrorKind> {
        let (present, mut holders) = (self.usable(&devices::latest()), Vec::new());
        if present.is_empty() {
            return Ok(HostDevices::default());
        }
        for (container, assigned) in self.assignments() {
            holders.push((container, self.holder(container, assigned, &present).await?));
        }
        let has_checkpoints = self.has_cuda_checkpoints().await;
        let user = |container, holder: &Holder| {
            // The driver's checkpoint needs a running thread, and a baseline's supervisor parks all of them.
            let has_checkpoints = has_checkpoints && !NeedsBook(&self.config).is_supervised(container);
            let weights = |index| holders.iter().map(|(_, holder)| holder.weight(index)).sum();
            let uses = || holder.devices.iter().map(|index| holder.use_of(*index, &present[*index], weights(*index)));
            let fits = uses().fold(Portion::default(), Portion::plus).memory <= holder.spare;
            DeviceUser {
                devices: holder.devices.clone(),
                builds: holder.assigned.builds.clone(),
                has_hook_mounts: holder.assigned.has_docker_gpus,
                holds: !holder.held.is_empty(),
                may_checkpoint: has_checkpoints && fits && holder.held.iter().all(HeldDevice::is_cuda),
                used: uses().max_by_key(|used| (used.share, used.memory)).unwrap_or_default(),
            }
        };
        let device = |Measured { device, .. }: &Measured| Device {
            has_checkpoints: has_checkpoints && device.kind.as_str() == GPU,
            ..device.clone()
        };
        let users = holders.iter().map(|(container, holder)| (*container, user(*container, holder))).collect();
        Ok(HostDevices { devices: present.iter().map(device).collect(), users })
    }

    async fn holder(
        &self,
        container: ContainerId,
        assigned: AssignedDevices,
        present: &[Measured],
    ) -> Result<Holder, ErrorKind> {
        let mut holder = Holder { devices: assigned.among(present), assigned, ..Holder::default() };
        let running = self.find(container).await?.filter(|found| found.state == State::Running);
        let Some((pid, found)) = running.and_then(|found| Some((found.pid?, found))) else { return Ok(holder) };
        if self.engine.has_pods() {
            holder.devices = (0..present.len()).filter(|index| is_in(&present[*index], pid)).collect();
            holder.assigned.builds = holder.devices.iter().map(|index| present[*index].device.build.clone()).collect();
        }
        holder.held = on_thread(move || Ok(Tree::of(pid).map(|tree| held_devices(&tree)).unwrap_or_default())).await?;
        if self.has_cuda_checkpoints().await {
            let used = self.engine.memory_of(&found.id).await.unwrap_or_default();
            holder.spare = found.spec()?.deploy.memory_bound().minus(used);
        }
        Ok(holder)
    }

    /// Whether the driver can checkpoint all that a container holds.
    pub(in crate::containers) async fn may_checkpoint_devices(&self, container: ContainerId) -> bool {
        let may = |host: HostDevices| host.users.get(&container).is_some_and(|user| user.holds && user.may_checkpoint);
        self.config.devices_file(container).exists() && self.measure_devices().await.is_ok_and(may)
    }

    /// A mount that a hook of a container's devices has made.
    pub(in crate::containers) fn hook_mount(&self, container: ContainerId, found: &Container) -> Option<Obstacle> {
        let assigned = self.config.assigned_devices(container).ok()??;
        let bundle = Bundle::load(self.engine.bundle(found).ok()?).ok()?;
        let mount = ContainerView::by(found.pid?.cast_signed()).ok()?.unlisted_mount(&bundle)?;
        let remedy = match assigned.has_docker_gpus {
            true => "generate a CDI specification as `godwit doctor` says, and deploy it again",
            false => "remove that hook from the CDI specification, and restart the container",
        };
        Some(Obstacle::of_container(format!("has the mount {} from a hook of its devices", mount.display()), remedy))
    }
}

/// Whether the container of a process has a GPU's nodes.
fn is_in(measured: &Measured, pid: u32) -> bool {
    let has = |path: &Path| Path::new(&format!("/proc/{pid}/root{}", path.display())).exists();
    measured.cdi.as_ref().is_some_and(|it| it.kind == GPU && it.own.device_nodes.iter().all(|node| has(&node.path)))
}
