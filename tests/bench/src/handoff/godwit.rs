//! Handoffs of the test workload back and forth between two sites.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use godwit_tests::crowd::Crowd;
use godwit_tests::kubernetes::mobile_pod;
use godwit_tests::lab::Engine;
use godwit_tests::mesh::Load;
use godwit_tests::view::{Gaps, Offer, SiteLine, Timeline};
use godwit_tests::wait::LONG;
use godwit_tests::workload::{Asking, ECHO_PORT, Probe};
use godwit_tests::{Mesh, Node, Workload, inspect};

use super::cells::{Cell, Conditions, Size};
use super::dip::dip;
use crate::journal::Run;

/// How long clients ask before the move and after it, so that what they got can be compared.
pub const CALM: Duration = Duration::from_secs(1);

/// Dense enough for a window of 100 ms, rare enough to leave the workload idle.
const ASK_EVERY_MS: u64 = 2;
const CONNECT_EVERY_MS: u64 = 10;

/// What the ledger says of a handoff after its offer, in this order.
pub const STEPS: [&str; 4] = ["award", "ready", "receipt", "done"];

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Neither source nor target, nor the site over which clients come.
const DEAD: usize = 3;

/// What each idle client sends between two moves, to see that its connection holds.
const PING: &[u8] = b"ping";

const PAGE_BYTES: f64 = 4096.0;
const MIB: f64 = 1_048_576.0;

/// Deploys the cell's containers and moves them until `most` handoffs were measured, in rounds; hands each on as soon as it is.
pub fn measure(
    mesh: &Mesh,
    cell: &Cell,
    conditions: &Conditions,
    most: usize,
    mut keep: impl FnMut(Run) -> Result<()>,
) -> Result<()> {
    let names = &NAMES[..conditions.at_once];
    let workloads = names.iter().map(|name| deploy(mesh, name, conditions)).collect::<Result<Vec<_>>>()?;
    let first = load(names[0], conditions);
    let mut crowd = (first.connections > 0).then(|| connect(mesh, &first)).transpose()?;
    if conditions.dead_validators > 0 {
        mesh.node(DEAD).kill()?;
        mesh.until("source and target know that it is down", LONG, |mesh| {
            let is_down = |site: &SiteLine| {
                site.name == mesh.node(DEAD).name && site.capacity.as_ref().is_none_or(|capacity| capacity.stale)
            };
            for node in [mesh.node(1), mesh.node(2)] {
                ensure!(node.sites()?.iter().any(is_down), "{} has fresh gossip of it", node.name);
            }
            Ok(())
        })?;
    }
    for round in 0..most.div_ceil(conditions.at_once) {
        let (from, to) = if round % 2 == 0 { (1, 2) } else { (2, 1) };
        if conditions.is_protected {
            mesh.fresh_standby(mesh.node(from), names[0])?;
        }
        let runs = move_all(mesh, cell, names, &workloads, (mesh.node(from), mesh.node(to)), first.time_limit())?;
        if let Some(crowd) = &mut crowd {
            crowd.ask(PING, PING)?;
        }
        runs.into_iter().try_for_each(&mut keep)?;
    }
    if conditions.dead_validators > 0 {
        mesh.node(DEAD).start()?;
        mesh.until("all sites agree again", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    }
    if conditions.engine == Engine::Kubernetes {
        return mesh.node(1).kubectl("delete mobilepods --all").map(drop);
    }
    remove(mesh, names)
}

/// The workload that meets these conditions.
pub fn load(name: &'static str, conditions: &Conditions) -> Load {
    let Conditions { mb, dirty_mb_s, layer_mb, log_mb, .. } = *conditions;
    let idle = Load::new(name, mb);
    // Writing a GiB takes less than a second of a processor.
    let sparse = conditions.is_sparse;
    let load = Load { shared_mb: 0, dirty_mb_s, sparse, layer_mb, log_mb, cpu_m: idle.cpu_m + dirty_mb_s, ..idle };
    // With a fifth of a processor, writing these files would take minutes.
    let load = match conditions.size {
        Some(Size::DatabaseGb(gb)) => Load { database_mb: gb * 1024, cpu_m: 1000, ..load },
        Some(Size::Files(files)) => Load { files, cpu_m: 1000, ..load },
        Some(Size::Connections(connections)) => Load { connections, ..load },
        None => load,
    };
    if conditions.is_protected { load.with("--on-site-loss", "resume") } else { load }
}

fn deploy(mesh: &Mesh, name: &'static str, conditions: &Conditions) -> Result<Workload> {
    let load = load(name, conditions);
    if conditions.engine == Engine::Kubernetes {
        return mesh.apply_workload(mesh.node(1), mesh.node(4), &mobile_pod(&load));
    }
    mesh.deploy(mesh.node(1), mesh.node(4), &load).map(|(_, workload)| workload)
}

fn connect(mesh: &Mesh, load: &Load) -> Result<Crowd> {
    let address = mesh.node(1).container(load.name)?.address;
    Crowd::connect(mesh.node(1).site().lab(), (&address, ECHO_PORT), load.connections, PING, PING)
}

/// What looks on while one container moves.
struct Watched<'a> {
    workload: &'a Workload,
    probe: Probe,
    kept: Asking,
    anew: Asking,
    /// What it wrote in a calm second.
    dirty_mb_s: f64,
}

fn move_all(
    mesh: &Mesh,
    cell: &Cell,
    names: &[&str],
    workloads: &[Workload],
    (source, target): (&Node, &Node),
    time_limit: Duration,
) -> Result<Vec<Run>> {
    let watched = watch(workloads)?;
    workloads.iter().try_for_each(Workload::reset)?;
    let offered_ns = wall_clock_ns()?;
    let offers = names.iter().map(|name| mesh.offer(source, name, Some(&target.name))).collect::<Result<Vec<_>>>()?;
    let mut predictions = Vec::new();
    for offer in &offers {
        let offer = mesh.ended_within(source, &offer.offer, time_limit)?;
        ensure!(offer.winner_name.as_deref() == Some(&target.name) && offer.state == "done", "{offer:?}");
        predictions.push(predicted_ms(source, &offer)?);
    }
    // Until then the source would decline to take it back.
    let timelines = offers.iter().map(|offer| released(mesh, source, offer)).collect::<Result<Vec<_>>>()?;
    thread::sleep(CALM);
    let run = |((watched, timeline), [predicted_ms, predicted_total_ms]): (_, [_; 2])| {
        Ok(Run { predicted_ms, predicted_total_ms, ..look_back(mesh, cell, watched, timeline, offered_ns)? })
    };
    watched.into_iter().zip(&timelines).zip(predictions).map(run).collect()
}

fn watch(workloads: &[Workload]) -> Result<Vec<Watched<'_>>> {
    let begin = |workload| {
        let (kept, anew) =
            (Workload::ask_on(workload, false, ASK_EVERY_MS)?, Workload::ask_on(workload, true, CONNECT_EVERY_MS)?);
        Ok(Watched { workload, probe: workload.probe()?, kept, anew, dirty_mb_s: 0.0 })
    };
    let mut watched = workloads.iter().map(begin).collect::<Result<Vec<_>>>()?;
    let start = Instant::now();
    let written = |watched: &Watched| watched.workload.count().map(|count| count.pages_written);
    let before = watched.iter().map(written).collect::<Result<Vec<_>>>()?;
    thread::sleep(CALM);
    for (watched, before) in watched.iter_mut().zip(before) {
        let pages = written(watched)?.saturating_sub(before);
        // Below 2^53.
        #[allow(clippy::cast_precision_loss)]
        let bytes = pages as f64 * PAGE_BYTES;
        watched.dirty_mb_s = bytes / MIB / start.elapsed().as_secs_f64();
    }
    Ok(watched)
}

/// The offer's course, when the source has let go of the container.
pub fn released(mesh: &Mesh, source: &Node, offer: &Offer) -> Result<Timeline> {
    mesh.until("the source has let it go", LONG, |_| {
        let timeline = source.timeline(&offer.offer)?;
        ensure!(timeline.steps.iter().any(|step| step.name == "released"), "{timeline:?}");
        Ok(timeline)
    })
}

fn look_back(mesh: &Mesh, cell: &Cell, watched: Watched, timeline: &Timeline, offered_ns: u64) -> Result<Run> {
    let gaps: Gaps = mesh.until("the workload answers", LONG, |_| watched.workload.gaps())?;
    let probe = watched.probe.finish()?;
    probe.is_whole()?;
    let (kept, anew) = (watched.kept.finish()?, watched.anew.finish()?);
    for failure in [&kept, &anew].iter().filter_map(|client| client.first_failure.as_ref()) {
        eprintln!("bench: a request failed: {failure}");
    }
    let dip = gaps.largest.and_then(|standstill| dip(&kept, offered_ns, standstill));
    Ok(Run {
        cell: cell.name.clone(),
        downtime_ms: gaps.max_gap_ms,
        stall_kept_ms: Some(probe.max_stall_ms),
        stall_new_ms: Some(anew.max_stall_ms),
        failed_requests: Some(kept.failed + anew.failed),
        total_ms: total_ms(timeline)?,
        bytes: timeline.bytes.context("no count of bytes")?,
        dip_before: dip.map(|dip| dip.before),
        dip_after: dip.map(|dip| dip.after),
        dirty_mb_s: Some(watched.dirty_mb_s),
        spans_ms: timeline.downtime_ms.clone().unwrap_or_default(),
        steps_ms: steps_ms(timeline)?,
        ..Run::default()
    })
}

/// The downtime and the total in the winner's bid.
pub fn predicted_ms(source: &Node, offer: &Offer) -> Result<[Option<f64>; 2]> {
    let offer: serde_json::Value = serde_json::from_str(&source.get(&format!("/v1/offers/{}", offer.offer))?)?;
    let winner = offer["bids"].as_array().into_iter().flatten().find(|bid| bid["name"] == offer["winner_name"]);
    Ok(["predicted_downtime_ms", "predicted_total_ms"].map(|field| winner?[field].as_f64()))
}

/// From the offer to `Done`.
pub fn total_ms(timeline: &Timeline) -> Result<f64> {
    // Below 2^53.
    #[allow(clippy::cast_precision_loss)]
    Ok(steps_ms(timeline)?.values().sum::<u64>() as f64)
}

/// How long after the one before it each of [`STEPS`] came.
pub fn steps_ms(timeline: &Timeline) -> Result<BTreeMap<String, u64>> {
    let at = |name: &str| {
        let step = timeline.steps.iter().find(|step| step.name == name);
        step.map(|step| step.at_ms).with_context(|| format!("a timeline without {name}"))
    };
    let pairs = std::iter::once("offer").chain(STEPS).zip(STEPS);
    pairs.map(|(before, step)| Ok((step.to_owned(), at(step)?.saturating_sub(at(before)?)))).collect()
}

fn wall_clock_ns() -> Result<u64> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock stands before 1970")?;
    u64::try_from(since.as_nanos()).context("the clock stands after 2554")
}

pub fn remove(mesh: &Mesh, names: &[&str]) -> Result<()> {
    for name in names {
        let owner = mesh.named(&mesh.node(4).container(name)?.owner_name)?;
        owner.say(&["rm", "--force", name])?;
    }
    mesh.until("nothing runs any more", LONG, |mesh| {
        for node in &mesh.nodes {
            ensure!(inspect::containers(node.site(), "running")?.is_empty(), "something runs at {}", node.name);
        }
        Ok(())
    })
}
