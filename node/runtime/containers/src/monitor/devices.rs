//! Lists and measures the host's devices: those that [CDI](super::cdi) describes, and the GPUs that only NVML knows.
//!
//! A process has one list, as NVML has one state. All calls but [`latest`] block.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use godwit_oci::devices::Edits;
use godwit_protocol::bounded::Text;
use godwit_protocol::device::{Build, Device, GPU};
use godwit_protocol::{Bytes, PerMille};
use nvml_wrapper::Nvml;
use nvml_wrapper::enums::device::UsedGpuMemory;
use parking_lot::Mutex;

use super::cdi::{self, CdiDevice};
use super::jetson;

/// The interval at which the specifications are read again.
const RESCAN: Duration = Duration::from_secs(10);

static SCANNER: LazyLock<Mutex<Scanner>> = LazyLock::new(Mutex::default);
static LATEST: LazyLock<Mutex<Arc<DeviceList>>> = LazyLock::new(Mutex::default);

/// The host's devices at one moment.
#[derive(Debug, Default)]
pub(crate) struct DeviceList {
    pub devices: Vec<Measured>,
    /// A sentence for each specification that cannot be used.
    pub problems: Vec<String>,
}

/// A device with its measurements.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measured {
    pub device: Device,
    /// None for a GPU without a specification, which only Docker can give to a container, by NVIDIA's hook.
    pub cdi: Option<CdiDevice>,
    /// The time and the memory of each process, where the driver tells.
    pub process_loads: Option<BTreeMap<u32, PerMille>>,
    pub process_memory: Option<BTreeMap<u32, Bytes>>,
}

#[derive(Default)]
struct Scanner {
    at: Option<Instant>,
    nvml: Option<Nvml>,
    found: DeviceList,
}

/// The result of the last [`sample`] or [`rescan`].
pub(crate) fn latest() -> Arc<DeviceList> {
    Arc::clone(&LATEST.lock())
}

/// Reads the specifications, and measures the devices.
pub(crate) fn rescan() -> Arc<DeviceList> {
    SCANNER.lock().at = None;
    sample()
}

pub(super) fn sample() -> Arc<DeviceList> {
    let mut scanner = SCANNER.lock();
    if scanner.at.is_none_or(|at| at.elapsed() > RESCAN) {
        scanner.scan();
    }
    let devices = scanner.found.devices.iter().map(|one| scanner.measure(one.clone())).collect();
    *LATEST.lock() = Arc::new(DeviceList { devices, problems: scanner.found.problems.clone() });
    latest()
}

impl Scanner {
    fn scan(&mut self) {
        // The library is loaded at run time, and its driver may come after the site's start.
        self.nvml = self.nvml.take().or_else(|| Nvml::init().ok());
        let (described, problems) = cdi::scan(&cdi::DIRECTORIES);
        let mut devices = if described.iter().any(|it| it.kind == GPU) { Vec::new() } else { self.undescribed_gpus() };
        devices.extend(
            described.into_iter().map(|it| Measured { cdi: Some(it.clone()), ..named(&it.kind, &it.name, it.driver) }),
        );
        (self.at, self.found) = (Some(Instant::now()), DeviceList { devices, problems });
    }

    /// NVIDIA's hook refuses to run on a Jetson.
    fn undescribed_gpus(&self) -> Vec<Measured> {
        let Some(nvml) = self.nvml.as_ref().filter(|_| !jetson::is_present()) else { return Vec::new() };
        let version = nvml.sys_driver_version().unwrap_or_default();
        let driver = cdi::digest(version.as_bytes(), &Edits::default()).unwrap_or_default();
        (0..nvml.device_count().unwrap_or(0)).map(|index| named(GPU, &index.to_string(), driver)).collect()
    }

    fn measure(&self, mut one: Measured) -> Measured {
        if one.device.kind.as_str() != GPU {
            return one;
        }
        if let Some(gpu) = self.gpu_named(one.device.name.as_str()) {
            read_nvml(&gpu, &mut one);
        }
        // A board may also have a card with memory of its own.
        if one.device.memory.is_none() && jetson::is_present() {
            let (device, (used, each)) = (&mut one.device, jetson::memory());
            (device.is_unified, device.memory) = (true, Some(super::site_memory()));
            let by_nvml = one.process_memory.as_ref().map(|each| each.values().copied().fold(Bytes(0), Bytes::plus));
            (device.load, device.used_memory) = (device.load.or_else(jetson::load), used.max(by_nvml));
            device.build.model = Text::clipped(&jetson::model());
            one.process_memory = one.process_memory.filter(|each| !each.is_empty()).or(each);
        }
        one
    }

    fn gpu_named(&self, name: &str) -> Option<nvml_wrapper::Device<'_>> {
        let (nvml, index) = (self.nvml.as_ref()?, if name == "all" { "0" } else { name.trim_start_matches("gpu") });
        index.parse().map_or_else(|_| nvml.device_by_uuid(name), |index| nvml.device_by_index(index)).ok()
    }
}

fn named(kind: &str, name: &str, driver: u64) -> Measured {
    let (kind, name, build) = (Text::clipped(kind), Text::clipped(name), Build { driver, model: Text::default() });
    Measured { device: Device { kind, name, build, ..Device::default() }, ..Measured::default() }
}

fn read_nvml(gpu: &nvml_wrapper::Device<'_>, Measured { device, process_loads, process_memory, .. }: &mut Measured) {
    let load = |percent: u32| PerMille::of(percent.min(100).into(), 100);
    device.build.model = Text::clipped(&gpu.name().unwrap_or_default());
    device.load = gpu.utilization_rates().ok().map(|rates| load(rates.gpu));
    (device.memory, device.used_memory) = gpu.memory_info().ok().map(|it| (Bytes(it.total), Bytes(it.used))).unzip();
    let samples = gpu.process_utilization_stats(None).ok().filter(|samples| !samples.is_empty());
    *process_loads = samples.map(|all| all.iter().map(|it| (it.pid, load(it.sm_util))).collect());
    *process_memory = gpu.running_compute_processes().ok().and_then(|all| {
        let used =
            |memory: &UsedGpuMemory| if let UsedGpuMemory::Used(bytes) = memory { Some(Bytes(*bytes)) } else { None };
        all.iter().map(|it| Some((it.pid, used(&it.used_gpu_memory)?))).collect()
    });
}
