//! Reads a service's limits and reservations.

use godwit_protocol::MilliCpu;

use super::Service;
use super::keys::Keys;
use crate::deployment::limits::{cpus, memory};

/// The kernel's default period of a CPU quota.
const PERIOD_US: u64 = 100_000;

/// Reads the service's own keys, and its `deploy.resources`. To Compose, a value of 0 is the same as none.
pub(super) fn read<'a>(service: &mut Service, keys: &mut Keys<'a>, mut resources: Keys<'a>) {
    let (mut limits, mut reserved) = (resources.child("limits"), resources.child("reservations"));
    for (keys, key) in [(&mut *keys, "pids_limit"), (&mut limits, "pids")] {
        if keys.text(key).is_some_and(|most| !matches!(most.as_str(), "" | "0" | "-1")) {
            keys.loss(
                key,
                "the service can start any number of processes; only a guest has a limit, its site's `guest_pids_limit`",
            );
        }
    }
    if keys.text("cpu_shares").is_some_and(|weight| !matches!(weight.as_str(), "" | "0" | "1024")) {
        keys.loss("cpu_shares", "on busy CPUs the service has the same weight as all others; use `cpus`");
    }
    reserved.ignore("generic_resources", "it is for Swarm");
    let cores = |keys: &mut Keys<'_>| keys.parse("cpus", cpus).filter(|cpu| cpu.0 > 0);
    let size = |keys: &mut Keys<'_>, key: &str| keys.parse(key, memory).filter(|size| size.0 > 0);
    service.cpus = cores(&mut limits).or(cores(keys)).or(quota(keys));
    service.memory = size(&mut limits, "memory").or(size(keys, "mem_limit"));
    if let Some((with_swap, limit)) = keys.text("memswap_limit").zip(service.memory)
        && (with_swap == "-1" || memory(&with_swap).is_ok_and(|size| size > limit))
    {
        keys.loss("memswap_limit", "the service does not swap, and is killed at its memory limit");
    }
    let deploy = &mut service.deploy;
    (deploy.cpu_m, deploy.memory_bytes) = (service.cpus.unwrap_or_default(), service.memory.unwrap_or_default());
    deploy.reservation.cpu_m = cores(&mut reserved);
    deploy.reservation.memory_bytes = size(&mut reserved, "memory").or(size(keys, "mem_reservation"));

    super::devices::read_requests(service, keys, &mut reserved);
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
