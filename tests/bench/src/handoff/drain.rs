//! Deploys a project of many idle containers at one site, and drains that site.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use godwit_tests::workload::{IMAGE, load_image};
use godwit_tests::{Mesh, inspect};
use serde_json::{Map, json};

use super::cells::Cell;
use crate::journal::Run;
use crate::report::Figures;

const PROJECT: &str = "/tmp/compose.yaml";

/// Returns the times for each container, and the median downtime.
pub fn measure(mesh: &Mesh, cell: &Cell, count: u32) -> Result<Run> {
    let source = mesh.node(1);
    mesh.nodes.iter().try_for_each(|node| load_image(node.site()))?;
    let service =
        json!({ "image": IMAGE, "command": ["record", "--file", "/values"], "mem_limit": "16m", "cpus": 0.02 });
    let services: Map<_, _> = (0..count).map(|number| (format!("idle{number}"), service.clone())).collect();
    source.put(PROJECT, json!({ "name": "many", "services": services }).to_string().as_bytes())?;
    let each = |arguments: &[&str]| {
        let began = Instant::now();
        source.say(arguments).map(|_| began.elapsed().as_secs_f64() * 1000.0 / f64::from(count))
    };
    let (deploy_ms, total_ms) = (each(&["apply", "--file", PROJECT])?, each(&["drain", "--wait"])?);

    let running = mesh.nodes[1..].iter().map(|node| Ok(inspect::containers(node.site(), "running")?.len()));
    let running = running.sum::<Result<usize>>()?;
    ensure!(running == count as usize, "{running} containers run after the drain");
    let mut downtimes = Vec::new();
    for offer in source.offers()?.iter().filter(|offer| offer.state == "done") {
        let spans = source.timeline(&offer.offer)?.downtime_ms.context("no parts of the downtime")?;
        downtimes.push(u32::try_from(spans.values().sum::<u64>())?.into());
    }
    ensure!(!downtimes.is_empty(), "the site lists no handoff");
    let downtime_ms = Figures::of(downtimes).p50;
    Ok(Run { cell: cell.name.clone(), downtime_ms, total_ms, deploy_ms: Some(deploy_ms), ..Run::default() })
}
