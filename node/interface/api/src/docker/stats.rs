//! A container's CPU and memory use as Docker's counters. A site measures rates, so each request counts from zero.

use std::time::Duration;

use axum::response::Response;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::catalog::{Entry, Holder};
use super::{Parameters, json_lines};
use crate::error::{ApiProblem, Kind};

const INTERVAL: Duration = Duration::from_secs(1);

/// The samples of one request.
struct Sampler {
    holder: Holder,
    entry: Entry,
    /// The limit of a container that has none: its site's memory.
    site_memory: u64,
    /// The nanoseconds that the container has used, of those that have passed on one processor.
    counters: (u64, u64),
    read: Timestamp,
}

pub(super) async fn respond(holder: &Holder, entry: Entry, query: &Parameters) -> Result<Response, ApiProblem> {
    let site = holder.site().reads.sites().await?.into_iter().find(|site| site.site == entry.view.owner);
    let site_memory = site.and_then(|site| site.capacity).map_or(0, |capacity| capacity.memory_bytes.total);
    let (holder, read) = (holder.clone(), Timestamp::now() - INTERVAL);
    let mut sampler = Sampler { holder, entry, site_memory, counters: (0, 0), read };
    let first = sampler.sample().await?;
    let further = stream::unfold(sampler, |mut sampler| async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            match sampler.sample().await {
                Ok(sample) => return Some((sample, sampler)),
                // Its owner may be changing, or restarting.
                Err(problem) if problem.kind != Kind::NotFound => {}
                Err(_) => return None,
            }
        }
    });
    let streams = query.get("stream").is_none() || query.flag("stream");
    Ok(json_lines(stream::iter([first]).chain(further).take(if streams { usize::MAX } else { 1 })))
}

impl Sampler {
    async fn sample(&mut self) -> Result<Value, ApiProblem> {
        let container = self.entry.view.container;
        let stats = self.holder.acting(|site| site.containers.stats(container)).await?;
        let (cpu_m, memory) = stats.usage.map_or((0, 0), |usage| (u64::from(usage.cpu_m.0), usage.memory_bytes.0));
        let (before, preread) = (self.counters, std::mem::replace(&mut self.read, Timestamp::now()));
        let passed = u64::try_from(self.read.duration_since(preread).as_nanos()).unwrap_or(0);
        self.counters = (before.0.saturating_add((passed / 1000).saturating_mul(cpu_m)), before.1 + passed);
        let cpu = |(used, passed): (u64, u64)| json!({ "cpu_usage": { "total_usage": used }, "system_cpu_usage": passed, "online_cpus": 1 });
        let limit = if stats.memory_bytes.0 == 0 { self.site_memory } else { stats.memory_bytes.0 };
        Ok(json!({
            "id": container,
            "name": format!("/{}", self.entry.name),
            "read": self.read.to_string(),
            "preread": preread.to_string(),
            "cpu_stats": cpu(self.counters),
            "precpu_stats": cpu(before),
            "memory_stats": { "usage": memory, "limit": limit, "stats": {} },
            "pids_stats": {},
            "blkio_stats": {},
            "networks": {},
        }))
    }
}
