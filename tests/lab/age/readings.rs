//! Reads each site's disk use, memory and cost of a start, and compares two periods.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Quantity {
    /// The used part of the file system, without the counter's files and its standby's copy, which move between the sites.
    DiskKib,
    /// The daemon's resident memory, without mapped files.
    MemoryKib,
    /// The processor time until a started daemon answers. The machine's load changes that much less than the elapsed time.
    StartMs,
}

impl Quantity {
    /// The most that follows from a reading without growth. A takeover's copy has 24 MiB, and RocksDB's log up to 16.
    const fn tolerated(self, before: u64) -> u64 {
        match self {
            Self::DiskKib => before + (20 << 10),
            Self::MemoryKib => before + before / 4 + (8 << 10),
            Self::StartMs => before + before / 2 + 300,
        }
    }
}

/// The highest reading of each quantity at each site.
#[derive(Default)]
pub struct Readings(BTreeMap<(Quantity, String), u64>);

impl Readings {
    fn note(&mut self, quantity: Quantity, site: &str, value: u64) {
        let highest = self.0.entry((quantity, site.to_owned())).or_default();
        *highest = value.max(*highest);
    }

    pub fn read_disks_and_memory(&mut self, mesh: &Mesh) -> Result<()> {
        let mut of_containers = 0;
        for node in &mesh.nodes {
            let disk: Value = node.ask(&["df"])?;
            let kib = |value: &Value| value.as_u64().unwrap_or(0) >> 10;
            let used = kib(&disk["data"]["size_bytes"]) - kib(&disk["data"]["free_bytes"]);
            let moving = kib(&disk["parts"]["containers"]) + kib(&disk["parts"]["standby"]);
            of_containers += moving;
            self.note(Quantity::DiskKib, &node.name, used - moving);
            self.note(Quantity::MemoryKib, &node.name, of_daemon(node, "awk '/^RssAnon/ { print $2 }' status")?);
            eprintln!("{}: {used} KiB, {}", node.name, disk["parts"]);
        }
        self.note(Quantity::DiskKib, "all containers", of_containers);
        Ok(())
    }

    /// Restarts each daemon.
    pub fn read_starts(&mut self, mesh: &Mesh) -> Result<()> {
        for node in &mesh.nodes {
            node.stop()?;
            node.start()?;
            mesh.until("the site answers", LONG, |_| node.get("/v1/status"))?;
            let ticks = of_daemon(node, "awk '{ print $14 + $15 }' stat")?;
            self.note(Quantity::StartMs, &node.name, ticks * 10);
            mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        }
        Ok(())
    }
}

/// The number that a command prints in the daemon's directory of `/proc`.
fn of_daemon(node: &Node, command: &str) -> Result<u64> {
    let printed = node.site().shell(&format!("cd /proc/$(cat /run/godwit.pid); {command}"))?;
    printed.trim().parse().with_context(|| format!("`{command}` has printed {printed}"))
}

pub fn check_no_growth(earlier: &Readings, later: &Readings) -> Result<()> {
    let mut grown = Vec::new();
    for (key @ (quantity, site), after) in &later.0 {
        let before = earlier.0.get(key).with_context(|| format!("no earlier {quantity:?} of {site}"))?;
        let line = format!("{quantity:?} of {site}: {before}, then {after}");
        eprintln!("{line}");
        grown.extend((*after > quantity.tolerated(*before)).then_some(line));
    }
    ensure!(grown.is_empty(), "in the last third these have grown: {grown:?}");
    Ok(())
}
