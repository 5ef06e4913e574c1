//! Measures handoffs of unmodified applications, back and forth between two sites, under load.

use std::process::Stdio;
use std::thread;

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::{Application, Load, Recipe, at_work, import};
use godwit_tests::artifacts::run;

use super::cells::{Cell, Link};
use super::godwit::{CALM, predicted_ms, released, remove, steps_ms, total_ms};
use super::others::sent_bytes;
use crate::journal::Run;

/// Deploys it and moves it `most` times. Nothing is handed on before its clients say that no request has failed.
/// On the lossy link the load tool's report is not read, so those runs have no count of failed requests.
pub fn measure(
    mesh: &Mesh,
    cell: &Cell,
    recipe: &'static Recipe,
    link: Link,
    most: usize,
    keep: impl FnMut(Run) -> Result<()>,
) -> Result<()> {
    let application = Application::deploy(mesh, mesh.node(1), mesh.node(4), recipe)?;
    if link == Link::Lossy {
        copy_image(mesh, recipe)?;
    }
    let (writer, mut load) = (application.write()?, application.load()?);
    // On the lossy link, the run that redis-benchmark would finish first takes a quarter of an hour.
    let reads_report = link != Link::Lossy;
    let mut runs = Vec::new();
    for round in 0..most {
        let (from, to) = if round % 2 == 0 { (1, 2) } else { (2, 1) };
        let (source, target) = (mesh.node(from), mesh.node(to));
        at_work(mesh, &[&writer])?;
        // Of this move alone.
        let _ = writer.longest();
        let sent = sent_bytes(source.site())?;
        let offer = mesh.moves(recipe.name, &source.name, &target.name)?;
        let timeline = released(mesh, source, &offer)?;
        let sent = sent_bytes(source.site())? - sent;
        thread::sleep(CALM);
        load.iter_mut().try_for_each(Load::goes_on)?;
        let spans_ms = timeline.downtime_ms.clone().context("no parts of the standstill")?;
        let downtime = u32::try_from(spans_ms.values().sum::<u64>()).context("a standstill of weeks")?;
        let [predicted_ms, predicted_total_ms] = predicted_ms(source, &offer)?;
        runs.push(Run {
            cell: cell.name.clone(),
            downtime_ms: downtime.into(),
            predicted_ms,
            predicted_total_ms,
            stall_kept_ms: Some(writer.longest().as_secs_f64() * 1000.0),
            failed_requests: reads_report.then_some(0),
            total_ms: total_ms(&timeline)?,
            // Godwit counts files before their compression.
            bytes: if link == Link::Lossy { sent } else { timeline.bytes.context("no count of bytes")? },
            spans_ms,
            steps_ms: steps_ms(&timeline)?,
            ..Run::default()
        });
    }
    load.filter(|_| reads_report).map(Load::finish).transpose()?;
    writer.finish()?;
    runs.into_iter().try_for_each(keep)?;
    remove(mesh, &[recipe.name])
}

/// Gives the second site the first one's image, without their link.
fn copy_image(mesh: &Mesh, recipe: &Recipe) -> Result<()> {
    let docker = |site| mesh.node(site).command("docker");
    let mut save = docker(1).args(["save", recipe.name]).stdout(Stdio::piped()).spawn().context("start docker save")?;
    let loaded = run(docker(2).arg("load").stdin(save.stdout.take().context("no stdout")?));
    ensure!(save.wait()?.success(), "docker save has failed");
    loaded.map(drop)
}

/// Moves a container without state to a site that lacks its image. Returns the time, and the bytes that left the source.
pub fn image(mesh: &Mesh, cell: &Cell, recipe: &Recipe) -> Result<Run> {
    let (source, target) = (mesh.node(1), mesh.node(2));
    import(source, recipe)?;
    source.say(&["deploy", "--stateless", "--name", recipe.name, recipe.name])?;
    let sent = sent_bytes(source.site())?;
    let timeline = released(mesh, source, &mesh.moves(recipe.name, &source.name, &target.name)?)?;
    let bytes = sent_bytes(source.site())? - sent;
    remove(mesh, &[recipe.name])?;
    Ok(Run { cell: cell.name.clone(), total_ms: total_ms(&timeline)?, bytes, ..Run::default() })
}
