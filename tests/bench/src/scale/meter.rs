//! Reads what the sites of a mesh have used so far.

use std::time::Instant;

use anyhow::{Context, Result};
use godwit_tests::{Node, large};
use serde::Serialize;

use crate::ledger::founding::{busy_ms, resident_mb};

/// The counters of some sites at one moment.
pub struct Reading {
    at: Instant,
    busy_ms: u64,
    payload: u64,
    operations: u64,
}

/// The mean use of a site between two readings.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Used {
    pub seconds: f64,
    pub busy_ms: f64,
    /// The bytes of the messages that it received, without duplicates and framing.
    pub payload: f64,
    /// On the state's tables.
    pub operations: f64,
    pub connections: f64,
    /// Of the largest of the sites.
    pub resident_mb: f64,
}

fn sum(nodes: &[Node], metric: &str) -> Result<u64> {
    nodes.iter().map(|node| large::metric(node, metric)).sum()
}

impl Reading {
    pub fn of(nodes: &[Node]) -> Result<Self> {
        let (payload, operations) =
            (sum(nodes, "godwit_net_received_bytes_total")?, sum(nodes, "godwit_ledger_state_operations_total")?);
        // Last, so that the answers above do not count.
        Ok(Self { payload, operations, busy_ms: busy_ms(nodes)?, at: Instant::now() })
    }

    pub fn since(&self, nodes: &[Node]) -> Result<Used> {
        let (seconds, busy_ms, resident_mb) = (self.at.elapsed().as_secs_f64(), busy_ms(nodes)?, resident_mb(nodes)?);
        let (now, mean) = (Self::of(nodes)?, |sum: u64| sum as f64 / nodes.len() as f64);
        Ok(Used {
            seconds,
            busy_ms: mean(busy_ms - self.busy_ms),
            payload: mean(now.payload - self.payload),
            operations: mean(now.operations - self.operations),
            connections: mean(sum(nodes, "godwit_net_peers")?),
            resident_mb,
        })
    }
}

impl Used {
    pub fn percent_of_a_core(&self) -> f64 {
        self.busy_ms / self.seconds / 10.0
    }

    pub fn payload_per_second(&self) -> f64 {
        self.payload / self.seconds
    }
}

/// The bytes that the loopback interface has carried, with all headers.
pub fn wire_bytes() -> Result<u64> {
    let devices = std::fs::read_to_string("/proc/self/net/dev").context("read the interfaces' counters")?;
    let loopback = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    loopback
        .and_then(|counters| counters.split_whitespace().next()?.parse().ok())
        .context("no counter of the loopback interface")
}
