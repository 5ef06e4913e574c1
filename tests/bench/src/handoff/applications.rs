//! Measures handoffs of unmodified applications, back and forth between two sites, under load.

use std::thread;

use anyhow::{Context, Result};
use godwit_tests::Mesh;
use godwit_tests::application::{Application, Load, Recipe, at_work};

use super::cells::Cell;
use super::godwit::{CALM, predicted_ms, released, remove, steps_ms, total_ms};
use crate::journal::Run;

/// Deploys it and moves it `most` times. Nothing is handed on before its clients say that no request has failed.
pub fn measure(
    mesh: &Mesh,
    cell: &Cell,
    recipe: &'static Recipe,
    most: usize,
    keep: impl FnMut(Run) -> Result<()>,
) -> Result<()> {
    let application = Application::deploy(mesh, mesh.node(1), mesh.node(4), recipe)?;
    let (writer, mut load) = (application.write()?, application.load()?);
    let mut runs = Vec::new();
    for round in 0..most {
        let (from, to) = if round % 2 == 0 { (1, 2) } else { (2, 1) };
        let (source, target) = (mesh.node(from), mesh.node(to));
        at_work(mesh, &[&writer])?;
        // Of this move alone.
        let _ = writer.longest();
        let offer = mesh.moves(recipe.name, &source.name, &target.name)?;
        let timeline = released(mesh, source, &offer)?;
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
            failed_requests: Some(0),
            total_ms: total_ms(&timeline)?,
            bytes: timeline.bytes.context("no count of bytes")?,
            spans_ms,
            steps_ms: steps_ms(&timeline)?,
            ..Run::default()
        });
    }
    load.map(Load::finish).transpose()?;
    writer.finish()?;
    runs.into_iter().try_for_each(keep)?;
    remove(mesh, &[recipe.name])
}
