//! Checks whether a site can take a container. A site checks itself; its peers estimate from its gossip.

use super::{Limits, cpu_features};
use crate::capacity::{Capacity, Platform};
use crate::container::Needs;
use crate::machine::criu_series;
use crate::record::bid::Reason;
use crate::record::offer::Offer;
use crate::units::{Bytes, MilliCpu};

/// Whether a site with this capacity can take what is offered without passing its limits.
///
/// # Errors
/// The first [`Reason`] why not; what no waiting changes comes first.
pub fn fits(offer: &Offer, site: &Capacity, limits: &Limits) -> Result<(), Reason> {
    restores(&offer.needs, &site.platform)?;
    has_room(site, offer.cpu, offer.memory, offer.gpu, limits)
}

/// Checks that a platform meets the needs in an offer's body. A site also compares the register state and the way back.
///
/// # Errors
/// The first need that it misses.
pub fn restores(needs: &Needs, has: &Platform) -> Result<(), Reason> {
    if needs.architecture != has.architecture {
        return Err(Reason::Architecture);
    }
    check_flags(needs, has, |_| true)?;
    if has.kernel < needs.kernel {
        return Err(Reason::Kernel);
    }
    if has.criu < criu_series(needs.criu) { Err(Reason::Criu) } else { Ok(()) }
}

/// Checks that a platform has those needed flags of `/proc/cpuinfo` that `counts` accepts.
pub(crate) fn check_flags(needs: &Needs, has: &Platform, counts: impl Fn(&str) -> bool) -> Result<(), Reason> {
    let mut missing = needs.cpu_features.iter().filter(|flag| has.cpu_features.binary_search(flag).is_err());
    missing
        .find(|flag| cpu_features::is_needed(needs.architecture.as_str(), flag.as_str()) && counts(flag.as_str()))
        .map_or(Ok(()), |flag| Err(Reason::CpuFeature(flag.clone())))
}

/// Whether a site takes containers, and one that needs so much without passing its limits.
///
/// # Errors
/// The first [`Reason`] why not.
pub fn has_room(site: &Capacity, cpu: MilliCpu, memory: Bytes, gpu: u16, limits: &Limits) -> Result<(), Reason> {
    if !site.accepting {
        return Err(Reason::Draining);
    }
    if site.gpu.free() < gpu {
        return Err(Reason::Gpu);
    }
    if site.memory.load_with(memory) > limits.memory {
        return Err(Reason::Memory);
    }
    if site.cpu.load_with(cpu) > limits.cpu {
        return Err(Reason::Cpu);
    }
    Ok(())
}
