//! Deploys a project of many idle containers at one site, and drains that site. Compares single deployments with Docker's own.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use godwit_tests::workload::{IMAGE, load_image};
use godwit_tests::{Mesh, inspect};
use serde_json::{Map, json};

use super::cells::Cell;
use crate::journal::Run;
use crate::report::Figures;

const PROJECT: &str = "/tmp/compose.yaml";

/// The containers that are created and removed one by one, beside those of the project.
const SINGLES: u32 = 10;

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
    let deploy_ms = Some(each(&["apply", "--file", PROJECT])?);
    let one_by_one = |command: &str| {
        let (began, script) = (Instant::now(), format!("for n in $(seq {SINGLES}); do {command} || exit; done"));
        source.site().shell(&script).map(|_| Some(began.elapsed().as_secs_f64() * 1000.0 / f64::from(SINGLES)))
    };
    let container = format!("--name single$n --memory 16m --cpus 0.02 {IMAGE}");
    let docker_run_ms = one_by_one(&format!("docker run --detach {container} record --file /values"))?;
    let docker_rm_ms = one_by_one("docker rm --force single$n")?;
    let single_deploy_ms = one_by_one(&format!("godwit deploy --no-wait {container} -- record --file /values"))?;
    one_by_one("godwit rm --force single$n")?;
    let total_ms = each(&["drain", "--wait"])?;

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
    Ok(Run {
        cell: cell.name.clone(),
        downtime_ms,
        total_ms,
        deploy_ms,
        single_deploy_ms,
        docker_run_ms,
        docker_rm_ms,
        ..Run::default()
    })
}
