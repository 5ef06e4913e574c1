//! The `deadline` policy: gives a request the container of a service that meets its deadline, at the edge if possible.
//!
//! The cases are tried in this order:
//!
//! 1. The most used edge site that meets the deadline. A running container goes before a new one.
//! 3. The edge site of the most tolerant container that can move to the cloud; the new container takes its place.
//! 2. The cloud.
//!
//! A request's delay is the round trip to its site, the container's backlog and the model's delay. Starting a container is
//! not part of it: otherwise no short deadline would ever get its first container.

#[cfg(test)]
mod tests;

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::Placement;
use super::score::{Bidder, OfferContext, Part, Term};
use crate::capacity::Share;
use crate::delay::DelayModel;
use crate::id::{ContainerId, SiteId};
use crate::profile::Priority;
use crate::units::{Bytes, MilliCpu, Millis, PerMille};

/// The mesh policy `deadline`: an auction goes to the most used edge site that fits, as a request does.
#[derive(Clone, Copy, Debug)]
pub struct Deadline;

impl Placement for Deadline {
    fn merit(&self, _: &super::Strategy, _: &OfferContext<'_>, bidder: &Bidder<'_>) -> Vec<Term> {
        vec![Term::linear(Part::Load, bidder.bid.load.0, 1)]
    }
}

/// A request for a service, with the needs of the service's profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The delay model of its workload.
    pub model: DelayModel,
    /// The longest acceptable delay.
    pub deadline: Millis,
    /// It displaces no container of a higher priority.
    pub priority: Priority,
    /// The highest CPU limit of a new container.
    pub most_cpu: MilliCpu,
    /// The memory limit of a new container.
    pub memory: Bytes,
    /// The GPUs of a new container.
    pub gpu: u16,
}

/// A site that may serve the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The site.
    pub site: SiteId,
    /// Whether its class is `cloud`.
    pub is_cloud: bool,
    /// From the site that was asked.
    pub round_trip: Millis,
    /// Its CPU. The containers of services count with their whole limits.
    pub cpu: Share<MilliCpu>,
    /// Its memory, counted likewise.
    pub memory: Share<Bytes>,
    /// Its GPUs.
    pub gpu: Share<u16>,
    /// The CPU load that a new container must not exceed.
    pub cpu_limit: PerMille,
    /// The same for memory. Above it the site serves no requests.
    pub memory_limit: PerMille,
    /// Whether it may start a container of the service.
    pub may_start: bool,
    /// Its containers of all services.
    pub containers: Vec<Running>,
}

/// A container of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// The container.
    pub container: ContainerId,
    /// Whether it can take the request.
    pub serves: bool,
    /// Its CPU limit.
    pub cpu: MilliCpu,
    /// Its memory limit.
    pub memory: Bytes,
    /// Its GPUs.
    pub gpu: u16,
    /// The predicted time for the requests that it was given before.
    pub backlog: Millis,
    /// Its priority.
    pub priority: Priority,
    /// The deadline of its request with the least time to spare.
    pub deadline: Millis,
    /// That request's predicted delay.
    pub delay: Millis,
    /// For how long a move would interrupt it; none if it cannot move.
    pub move_time: Option<Millis>,
}

/// How a site would serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The site.
    pub site: SiteId,
    /// The running container; none if one is to be started.
    pub reuse: Option<ContainerId>,
    /// The container's CPU limit.
    pub cpu: MilliCpu,
    /// The request's predicted delay.
    pub predicted: Millis,
}

/// The policy's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Case 1: an edge site meets the deadline.
    Edge(Plan),
    /// Case 3: an edge site meets it once one of its containers has moved to the cloud.
    Displace {
        /// The new container.
        plan: Plan,
        /// The container that moves.
        victim: ContainerId,
        /// Its destination.
        cloud: SiteId,
    },
    /// Case 2: only the cloud meets it.
    Cloud(Plan),
    /// No site meets it.
    Refused(Refusal),
}

/// The reason why no site meets a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Even the highest CPU limit at the nearest site takes this long.
    TooTight(Millis),
    /// The sites that are near enough have no room, or may start no container.
    NoRoom,
}

/// The reason why one site cannot serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// Even the highest CPU limit takes this long, with the round trip.
    TooSlow(Millis),
    /// It is short of memory.
    Memory,
    /// It has no room for this CPU limit.
    Cpu(MilliCpu),
    /// It has too few free GPUs.
    Gpu,
    /// It may start no container, and none that runs there meets the deadline.
    NoStart,
}

/// Decides where a request goes. The order of sites and containers does not matter.
#[must_use]
pub fn decide(request: &Request, sites: &[Candidate]) -> Decision {
    let plans = |is_cloud: bool| {
        let of_class = sites.iter().filter(move |site| site.is_cloud == is_cloud);
        of_class.filter_map(|site| Some((site, plan(request, site).ok()?)))
    };
    let edge = plans(false).min_by_key(|(at, plan)| (plan.reuse.is_none(), Reverse(at.load()), at.round_trip, at.site));
    if let Some((_, plan)) = edge {
        return Decision::Edge(plan);
    }
    if let Some(decision) = displace(request, sites) {
        return decision;
    }
    let cloud = plans(true).min_by_key(|(at, plan)| (plan.reuse.is_none(), at.round_trip, at.load(), at.site));
    if let Some((_, plan)) = cloud {
        return Decision::Cloud(plan);
    }
    let fastest = sites.iter().map(|site| fastest(request, site)).min().filter(|delay| *delay > request.deadline);
    Decision::Refused(fastest.map_or(Refusal::NoRoom, Refusal::TooTight))
}

/// How one site would serve a request without displacing a container.
///
/// # Errors
/// [`Unfit`] says why it cannot.
pub fn plan(request: &Request, site: &Candidate) -> Result<Plan, Unfit> {
    if site.memory.load_with(Bytes(0)) > site.memory_limit {
        return Err(Unfit::Memory);
    }
    reuse(request, site).map_or_else(|| start(request, site, None), Ok)
}

/// The smallest running container that meets the deadline, which leaves the larger ones to tighter deadlines.
fn reuse(request: &Request, site: &Candidate) -> Option<Plan> {
    let serving = site.containers.iter().filter(|running| running.serves && running.cpu >= request.model.least_cpu);
    let plans = serving.map(|running| Plan {
        site: site.site,
        reuse: Some(running.container),
        cpu: running.cpu,
        predicted: site.round_trip.plus(running.backlog).plus(request.model.delay(running.cpu)),
    });
    plans.filter(|plan| plan.predicted <= request.deadline).min_by_key(|plan| (plan.cpu, plan.predicted, plan.reuse))
}

/// A new container with the CPU that the model asks for, once `leaving` has left.
fn start(request: &Request, site: &Candidate, leaving: Option<&Running>) -> Result<Plan, Unfit> {
    let cpu = request.model.limit_for(request.deadline.minus(site.round_trip), request.most_cpu);
    let cpu = cpu.ok_or(Unfit::TooSlow(fastest(request, site)))?;
    site.has_room(cpu, request.memory, request.gpu, leaving)?;
    if !site.may_start {
        return Err(Unfit::NoStart);
    }
    Ok(Plan { site: site.site, reuse: None, cpu, predicted: site.round_trip.plus(request.model.delay(cpu)) })
}

/// Case 3. Only a container whose requests are more tolerant than the new one yields, so two never displace each other.
fn displace(request: &Request, sites: &[Candidate]) -> Option<Decision> {
    let clouds: Vec<&Candidate> = sites.iter().filter(|site| site.is_cloud).collect();
    let at_edge = sites.iter().filter(|site| !site.is_cloud);
    let containers = at_edge.flat_map(|site| site.containers.iter().map(move |victim| (site, victim)));
    let yielding =
        containers.filter(|(_, victim)| victim.deadline > request.deadline && victim.priority <= request.priority);
    let moves = yielding.filter_map(|(site, victim)| {
        let plan = start(request, site, Some(victim)).ok()?;
        let able = clouds.iter().filter(|cloud| cloud.takes(victim));
        let cloud = able.min_by_key(|cloud| (cloud.round_trip, cloud.load(), cloud.site))?.site;
        let rank = (Reverse(victim.deadline), victim.priority, Reverse(site.load()), site.site, victim.container);
        Some((rank, Decision::Displace { plan, victim: victim.container, cloud }))
    });
    moves.min_by_key(|(rank, _)| *rank).map(|(_, decision)| decision)
}

fn fastest(request: &Request, site: &Candidate) -> Millis {
    site.round_trip.plus(request.model.delay(request.most_cpu))
}

impl Candidate {
    /// The higher of its CPU and memory loads.
    #[must_use]
    pub fn load(&self) -> PerMille {
        self.cpu.load_with(MilliCpu(0)).max(self.memory.load_with(Bytes(0)))
    }

    /// Whether a container would fit here, and meet its deadline with the round trip and the move counted.
    fn takes(&self, victim: &Running) -> bool {
        let in_time = |move_time| victim.delay.plus(self.round_trip).plus(move_time) <= victim.deadline;
        victim.move_time.is_some_and(in_time) && self.has_room(victim.cpu, victim.memory, victim.gpu, None).is_ok()
    }

    fn has_room(&self, cpu: MilliCpu, memory: Bytes, gpu: u16, leaving: Option<&Running>) -> Result<(), Unfit> {
        let freed = leaving.map_or((MilliCpu(0), Bytes(0), 0), |gone| (gone.cpu, gone.memory, gone.gpu));
        let held = self.memory.used.plus(self.memory.reserved).minus(freed.1).plus(memory);
        if exceeds(held.0, self.memory.total.0, self.memory_limit) {
            return Err(Unfit::Memory);
        }
        let held = self.cpu.used.plus(self.cpu.reserved).minus(freed.0).plus(cpu);
        if exceeds(held.0.into(), self.cpu.total.0.into(), self.cpu_limit) {
            return Err(Unfit::Cpu(cpu));
        }
        let held = self.gpu.used.saturating_add(self.gpu.reserved).saturating_sub(freed.2);
        if self.gpu.total.saturating_sub(held) < gpu { Err(Unfit::Gpu) } else { Ok(()) }
    }
}

/// Whether `held` is more than `limit` of `total`, without rounding.
fn exceeds(held: u64, total: u64, limit: PerMille) -> bool {
    u128::from(held) * 1_000 > u128::from(total) * u128::from(limit.0.min(1_000))
}
