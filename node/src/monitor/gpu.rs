//! Reads GPU usage through NVML, if it is installed, and checks whether GPU state can be checkpointed.

use std::path::{Path, PathBuf};

use godwit_protocol::capacity::Share;
use godwit_protocol::policy::room::GpuUse;
use godwit_protocol::{Bytes, MilliCpu};
use nvml_wrapper::Nvml;

use super::platform;

/// What takes a process's state out of its GPUs and puts it back. CRIU's plugin looks for it in the search path.
const TOOL: &str = "cuda-checkpoint";

/// CRIU's plugin for CUDA.
const PLUGIN: &str = "cuda_plugin.so";

/// The first driver that works together with CRIU.
const MIN_DRIVER: u32 = 570;

/// Why what containers keep in this machine's GPUs cannot be moved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lacking {
    /// There is nothing to move.
    #[error("no GPUs")]
    Gpus,
    /// The driver is too old, or does not say its version.
    #[error("driver {0} is too old: GPU checkpoints need {MIN_DRIVER} or later")]
    Driver(String),
    /// The driver's tool is not in the search path.
    #[error("cannot run {TOOL}")]
    Tool,
    /// CRIU was built or installed without its plugin.
    #[error("{} is missing", .0.display())]
    Plugin(PathBuf),
}

/// Whether what containers keep in this machine's GPUs can be moved by this CRIU.
///
/// # Errors
/// [`Lacking`] names the first thing that is missing.
pub async fn state(criu: &Path) -> Result<(), Lacking> {
    let driver = tokio::task::spawn_blocking(|| Nvml::init().ok().map(|nvml| nvml.sys_driver_version()));
    let driver = driver.await.ok().flatten().ok_or(Lacking::Gpus)?.unwrap_or_else(|error| error.to_string());
    can_move(&driver)?;
    if platform::output_of(Path::new(TOOL), &["--help"], platform::DEADLINE).await.is_err() {
        return Err(Lacking::Tool);
    }
    let plugin = platform::plugins(criu).await.unwrap_or_default().join(PLUGIN);
    if plugin.is_file() { Ok(()) } else { Err(Lacking::Plugin(plugin)) }
}

/// Whether a driver of this version can.
fn can_move(version: &str) -> Result<(), Lacking> {
    let major = version.split('.').next().and_then(|major| major.parse().ok());
    if major.is_some_and(|major: u32| major >= MIN_DRIVER) { Ok(()) } else { Err(Lacking::Driver(version.to_owned())) }
}

/// The machine's GPUs.
#[derive(Debug)]
pub(super) struct Gpus(Option<Nvml>);

impl Gpus {
    /// The library is loaded at run time: a machine without it has no GPUs that we could hand out.
    pub(super) fn find() -> Self {
        Self(Nvml::init().inspect_err(|error| tracing::debug!(%error, "monitor.no_gpu")).ok())
    }

    /// The busy time and the memory of all GPUs. One that does not answer is left out.
    pub(super) fn usage(&self) -> GpuUse {
        let Some(nvml) = &self.0 else { return GpuUse::default() };
        let mut sum = GpuUse::default();
        for gpu in (0..nvml.device_count().unwrap_or(0)).filter_map(|index| nvml.device_by_index(index).ok()) {
            if let Ok(rates) = gpu.utilization_rates() {
                sum.compute.total = sum.compute.total.plus(MilliCpu(1_000));
                sum.compute.used = sum.compute.used.plus(MilliCpu(rates.gpu.min(100) * 10));
            }
            if let Ok(memory) = gpu.memory_info() {
                sum.memory.total = sum.memory.total.plus(Bytes(memory.total));
                sum.memory.used = sum.memory.used.plus(Bytes(memory.used));
            }
        }
        sum
    }

    /// How many there are, and on how many a process computes.
    pub(super) fn share(&self) -> Share<u16> {
        let Some(nvml) = &self.0 else {
            return Share::default();
        };
        let total = nvml.device_count().unwrap_or(0);
        let busy = |&index: &u32| {
            nvml.device_by_index(index).and_then(|gpu| gpu.running_compute_processes_count()).is_ok_and(|n| n > 0)
        };
        let used = (0..total).filter(busy).count();
        Share { total: total.try_into().unwrap_or(u16::MAX), used: used.try_into().unwrap_or(u16::MAX), reserved: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_that_is_too_old_or_does_not_say_its_version_is_named() {
        assert_eq!(can_move("570.86.10"), Ok(()));
        assert_eq!(can_move("1000"), Ok(()));
        for version in ["560.35.03", "", "unknown"] {
            assert_eq!(can_move(version), Err(Lacking::Driver(version.to_owned())));
        }
    }
}
