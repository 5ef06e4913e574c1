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
    let all = |count: fn(&Node) -> Result<f64>| mesh.nodes.iter().map(count).collect::<Result<Vec<_>>>();
    let before = [all(ticks)?, all(wire_bytes)?];
    until("idleness", span + LONG, || (start.elapsed() >= span).then_some(()).context("not yet"))?;
    let (after, seconds) = ([all(ticks)?, all(wire_bytes)?], start.elapsed().as_secs_f64());
    let [ticks, wire_bytes] = [0, 1].map(|kind| {
        after[kind].iter().zip(&before[kind]).map(|(after, before)| (after - before) / seconds).fold(0.0, f64::max)
    });
    let rss = mesh.nodes.iter().map(rss_mb).collect::<Result<Vec<_>>>()?;
    Ok(Idle { rss_mb: rss.into_iter().fold(0.0, f64::max), cpu_percent: ticks / TICKS_PER_S * 100.0, wire_bytes })
}

/// User and system time so far.
fn ticks(node: &Node) -> Result<f64> {
    number(node, "sed 's/.*) //' /proc/$pid/stat | awk '{ print $12 + $13 }'")
}

/// The bytes that the site's interface has received and sent so far.
fn wire_bytes(node: &Node) -> Result<f64> {
    number(node, "sed -n 's/^ *eth0://p' /proc/net/dev | awk '{ printf \"%.0f\", $1 + $9 }'")
}

fn rss_mb(node: &Node) -> Result<f64> {
    number(node, "awk '/^VmRSS/ { print $2 / 1024 }' /proc/$pid/status")
}

fn number(node: &Node, script: &str) -> Result<f64> {
    let said = node.site().shell(&format!("pid=$(cat /run/godwit.pid); {script}"))?;
    said.trim().parse().with_context(|| format!("{script}: {said}"))
}
