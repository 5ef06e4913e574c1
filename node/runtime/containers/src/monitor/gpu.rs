//! Sums the use of NVIDIA's GPUs, checks whether their state can be checkpointed, and resumes it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_os::deadline::program::output_of;
use godwit_protocol::capacity::Share;
use godwit_protocol::device::{Device, GPU};
use godwit_protocol::policy::room::GpuUse;
use nvml_wrapper::Nvml;

use super::platform;

/// What takes a process's state out of its GPUs and puts it back. CRIU's plugin looks for it in the search path.
const TOOL: &str = "cuda-checkpoint";

/// CRIU's plugin for CUDA.
const PLUGIN: &str = "cuda_plugin.so";

/// The first driver that restores a process on another GPU.
const MIN_DRIVER: u32 = if cfg!(target_arch = "aarch64") { 595 } else { 580 };

/// The level of Godwit's patches from which CRIU reports a failed restore of a GPU, and rolls a dump back.
const MIN_PATCHES: u16 = 3;

/// The longest time for copying a process's memory back into its GPU.
const RESUMING: Duration = Duration::from_secs(120);

/// Why what containers keep in this machine's GPUs cannot be moved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lacking {
    /// NVML knows no GPU, or only a Jetson's, whose driver has no checkpoints.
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
    /// CRIU would hide a failed restore of a GPU.
    #[error("CRIU lacks Godwit's patches")]
    Patches,
}

/// Whether what containers keep in this machine's GPUs can be moved by this CRIU.
///
/// # Errors
/// [`Lacking`] names the first thing that is missing.
pub async fn state(criu: &Path) -> Result<(), Lacking> {
    if super::jetson::is_present() {
        return Err(Lacking::Gpus);
    }
    let driver = tokio::task::spawn_blocking(|| Nvml::init().ok().map(|nvml| nvml.sys_driver_version()));
    let driver = driver.await.ok().flatten().ok_or(Lacking::Gpus)?.unwrap_or_else(|error| error.to_string());
    can_move(&driver)?;
    if output_of(Path::new(TOOL), &["--help"], platform::DEADLINE).await.is_err() {
        return Err(Lacking::Tool);
    }
    if platform::own_terms(criu).await.criu_patches < MIN_PATCHES {
        return Err(Lacking::Patches);
    }
    let plugin = platform::plugins(criu).await.unwrap_or_default().join(PLUGIN);
    if plugin.is_file() { Ok(()) } else { Err(Lacking::Plugin(plugin)) }
}

/// Whether a driver of this version can.
fn can_move(version: &str) -> Result<(), Lacking> {
    let major = version.split('.').next().and_then(|major| major.parse().ok());
    if major.is_some_and(|major: u32| major >= MIN_DRIVER) { Ok(()) } else { Err(Lacking::Driver(version.to_owned())) }
}

/// Resumes the GPU work of a process, if a checkpoint has left it suspended.
pub(crate) async fn resume(pid: u32) -> Result<(), String> {
    let (tool, pid) = (Path::new(TOOL), pid.to_string());
    // The tool fails for a process that does not use CUDA.
    let state = output_of(tool, &["--get-state", "--pid", &pid], platform::DEADLINE).await.unwrap_or_default();
    let actions: &[&str] = match state.as_str() {
        "checkpointed" => &["restore", "unlock"],
        "locked" => &["unlock"],
        "failed" => return Err("the driver reports the state `failed`".to_owned()),
        _ => &[],
    };
    for action in actions {
        let done = output_of(tool, &["--action", action, "--pid", &pid], RESUMING).await;
        done.map_err(|why| format!("{TOOL} cannot {action} it: {why}"))?;
    }
    Ok(())
}

/// The number of GPUs among these devices, and the sums of the figures that are known.
pub fn sums<'a>(devices: impl Iterator<Item = &'a Device>) -> (Share<u16>, GpuUse) {
    let (mut count, mut sum) = (Share::<u16>::default(), GpuUse::default());
    for GpuUse { compute, memory } in devices.filter(|device| device.kind.as_str() == GPU).map(Device::usage) {
        count.total = count.total.saturating_add(1);
        count.used = count.used.saturating_add((compute.used.0 > 0).into());
        (sum.compute.total, sum.compute.used) =
            (sum.compute.total.plus(compute.total), sum.compute.used.plus(compute.used));
        (sum.memory.total, sum.memory.used) = (sum.memory.total.plus(memory.total), sum.memory.used.plus(memory.used));
    }
    (count, sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_that_is_too_old_or_does_not_say_its_version_is_named() {
        assert_eq!(can_move("595.45.04"), Ok(()));
        assert_eq!(can_move("1000"), Ok(()));
        for version in ["560.35.03", "", "unknown"] {
            assert_eq!(can_move(version), Err(Lacking::Driver(version.to_owned())));
        }
    }
}
