//! Measures the resource usage of an idle site.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node};

use super::report::Idle;

/// Ticks of the clock that procfs counts processor time in: fixed at 100 a second for user space on Linux.
const TICKS_PER_S: f64 = 100.0;

/// The time in which new sites measure their links.
const PROBING: Duration = Duration::from_secs(15);

pub fn measure(mesh: &Mesh, quick: bool) -> Result<Idle> {
    let span = Duration::from_secs(if quick { 30 } else { 60 });
    eprintln!("bench: idle sites, {} s", span.as_secs());
    std::thread::sleep(PROBING);
    let start = Instant::now();
    let before = mesh.nodes.iter().map(counters).collect::<Result<Vec<_>>>()?;
    until("idleness", span + LONG, || (start.elapsed() >= span).then_some(()).context("not yet"))?;
    let seconds = start.elapsed().as_secs_f64();
    let after = mesh.nodes.iter().map(counters).collect::<Result<Vec<_>>>()?;
    let rates: Vec<[f64; 4]> = (after.iter().zip(&before))
        .map(|(after, before)| std::array::from_fn(|kind| (after[kind] - before[kind]) / seconds))
        .collect();
    let ticks = |rates: &&[f64; 4]| rates[..3].iter().sum::<f64>();
    let busiest = rates.iter().max_by(|a, b| ticks(a).total_cmp(&ticks(b))).context("no sites")?;
    let [own, children, docker] = [0, 1, 2].map(|kind| busiest[kind] / TICKS_PER_S * 100.0);
    let largest = |field| mesh.nodes.iter().try_fold(0.0, |most, node| memory_mb(node, field).map(|mb| mb.max(most)));
    Ok(Idle {
        rss_mb: largest("VmRSS")?,
        own_mb: Some(largest("RssAnon")?),
        cpu_percent: own,
        children_percent: Some(children),
        docker_percent: Some(docker),
        wire_bytes: rates.iter().map(|rates| rates[3]).fold(0.0, f64::max),
    })
}

/// The user and system time so far of the daemon, of its ended children, and of dockerd with its own; and [`wire_bytes`].
fn counters(node: &Node) -> Result<[f64; 4]> {
    let ticks =
        |pid: &str, sum: &str| number(node, &format!("sed 's/.*) //' /proc/{pid}/stat | awk '{{ print {sum} }}'"));
    let docker = ticks("$(cat /run/docker.pid)", "$12 + $13 + $14 + $15")?;
    Ok([ticks("$pid", "$12 + $13")?, ticks("$pid", "$14 + $15")?, docker, wire_bytes(node)?])
}

/// The bytes that the site's interface has received and sent so far.
fn wire_bytes(node: &Node) -> Result<f64> {
    number(node, "sed -n 's/^ *eth0://p' /proc/net/dev | awk '{ printf \"%.0f\", $1 + $9 }'")
}

fn memory_mb(node: &Node, field: &str) -> Result<f64> {
    number(node, &format!("awk '/^{field}/ {{ print $2 / 1024 }}' /proc/$pid/status"))
}

fn number(node: &Node, script: &str) -> Result<f64> {
    let said = node.site().shell(&format!("pid=$(cat /run/godwit.pid); {script}"))?;
    said.trim().parse().with_context(|| format!("{script}: {said}"))
}
