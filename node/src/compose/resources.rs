//! Reads a service's limits, reservations and GPUs.

use godwit_protocol::MilliCpu;

use super::Service;
use super::keys::Keys;
use crate::deployment::limits::{cpus, memory};
use crate::deployment::run_options::{self, Gpus};

const NO_SWAP: &str = "a container with a memory limit does not swap";
const OOM_ORDER: &str = "on a full site, the containers without a memory limit are killed first";
const PIDS: &str = "only guests have such a limit, by the site's setting `guest_pids_limit`";

/// The kernel's default period of a CPU quota.
const PERIOD_US: u64 = 100_000;

const IGNORED: [(&str, &str); 10] = [
    ("blkio_config", "each site has other disks"),
    ("cpu_count", "it is for Windows; use `cpus`"),
    ("cpu_percent", "it is for Windows; use `cpus`"),
    ("cpu_shares", "all containers have the same weight"),
    ("cpuset", "each site has other CPUs; use `cpus`"),
    ("mem_swappiness", NO_SWAP),
    ("memswap_limit", NO_SWAP),
    ("oom_kill_disable", OOM_ORDER),
    ("oom_score_adj", OOM_ORDER),
    ("pids_limit", PIDS),
];

/// Reads the service's own keys, and its `deploy.resources`. To Compose, a value of 0 is the same as none.
pub(super) fn read(service: &mut Service, keys: &mut Keys<'_>, mut resources: Keys<'_>) {
    let (mut limits, mut reserved) = (resources.child("limits"), resources.child("reservations"));
    IGNORED.iter().for_each(|(key, why)| keys.ignore(key, why));
    limits.ignore("pids", PIDS);
    let cores = |keys: &mut Keys<'_>| keys.parse("cpus", cpus).filter(|cpu| cpu.0 > 0);
    let size = |keys: &mut Keys<'_>, key: &str| keys.parse(key, memory).filter(|size| size.0 > 0);
    service.cpus = cores(&mut limits).or(cores(keys)).or(quota(keys));
    service.memory = size(&mut limits, "memory").or(size(keys, "mem_limit"));
    let deploy = &mut service.deploy;
    (deploy.cpu_m, deploy.memory_bytes) = (service.cpus.unwrap_or_default(), service.memory.unwrap_or_default());
    deploy.reservation.cpu_m = cores(&mut reserved);
    deploy.reservation.memory_bytes = size(&mut reserved, "memory").or(size(keys, "mem_reservation"));

    let mut gpus = keys.parse("gpus", run_options::gpus);
    for device in reserved.items("devices") {
        let mut device = reserved.nested("devices", device);
        device.take("driver");
        if !device.texts("capabilities").iter().any(|capability| capability == "gpu") {
            device.fail("capabilities", "expected gpu; name other devices in the service's `devices`");
        }
        gpus = Some(device.parse("count", run_options::gpus).unwrap_or(Gpus::All));
    }
    service.wants_all_gpus = gpus == Some(Gpus::All);
    service.deploy.gpu = if let Some(Gpus::Count(count)) = gpus { count } else { 0 };
}

/// The CPU limit that `cpu_quota` and `cpu_period` give.
fn quota(keys: &mut Keys<'_>) -> Option<MilliCpu> {
    let [quota, period] = ["cpu_quota", "cpu_period"].map(|key| {
        let micros = keys.parse(key, |text| text.parse::<i64>().map_err(|_| "expected a number of microseconds"))?;
        u64::try_from(micros).ok().filter(|micros| *micros > 0)
    });
    let thousandths = quota?.saturating_mul(1000).div_ceil(period.unwrap_or(PERIOD_US));
    Some(MilliCpu(u32::try_from(thousandths).unwrap_or(u32::MAX)))
}
