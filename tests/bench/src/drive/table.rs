//! The Markdown tables of a drive's results.

use super::Results;
use super::client::Pair;
use super::handovers::{Drive, HandoverFigures};
use crate::report::Figures;

/// A row's title, and its figure for one drive.
type Row = (&'static str, fn(&Drive) -> String);

const ROWS: [Row; 9] = [
    ("handovers", |drive| drive.handovers.len().to_string()),
    ("connections broken", |drive| drive.connections_broken.to_string()),
    ("requests lost", |drive| format!("{} ({} answered)", drive.requests_lost, drive.requests)),
    ("time with the container at the serving site", |drive| format!("{:.1} %", drive.local_share * 100.0)),
    ("radio gap, median", |drive| median(drive, |one| one.gap_ms)),
    ("downtime, median", |drive| median(drive, |one| one.downtime_ms)),
    ("longest wait at a handover, median", |drive| median(drive, |one| one.longest_wait_ms)),
    ("that wait beyond the larger of gap and downtime, median", |drive| {
        median(drive, |one| one.longest_wait_ms - one.gap_ms.max(one.downtime_ms))
    }),
    ("from attaching to being served locally, median", |drive| {
        median(drive, |one| one.until_local_ms.unwrap_or(f64::INFINITY))
    }),
];

pub fn render(results: &Results) -> String {
    let mut text = String::new();
    if !results.drives.is_empty() {
        let cells = |cell: fn(&Drive) -> String| results.drives.iter().map(cell).collect::<Vec<_>>().join(" | ");
        text += &format!("| | {} |\n", cells(|drive| drive.mobility.to_owned()));
        text += &format!("| --- | {} |\n", cells(|_| "---".to_owned()));
        for (title, cell) in ROWS {
            text += &format!("| {title} | {} |\n", cells(cell));
        }
        text += "\n";
    }
    let rows = single_rows(results);
    if !rows.is_empty() {
        text += "| | measured |\n| --- | --- |\n";
        for (title, figure) in rows {
            text += &format!("| {title} | {figure} |\n");
        }
    }
    text
}

fn single_rows(results: &Results) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    if let Some(bytes) = &results.return_bytes {
        let (first, back) = (bytes.first_move as f64 / 1e6, bytes.return_move as f64 / 1e6);
        let figure = format!("{:.1} % ({back:.1} of {first:.1} MB)", back / first * 100.0);
        rows.push(("bytes of a return after 48 s, idle container", figure));
    }
    if let Some(cost) = &results.client {
        let Pair { client, plain } = cost.round_trip_ms;
        let added = format!("{:.2} ms ({client:.2} against {plain:.2})", client - plain);
        let share =
            |Pair { client, plain }| format!("{:.0} % ({client:.0} of {plain:.0} Mbit/s)", client / plain * 100.0);
        rows.extend([
            ("`godwit-client`, resident", format!("{:.1} MB", cost.resident_mb)),
            ("added to a round trip, median", added),
            ("throughput with 2 % loss, radio of 100 Mbit/s", share(cost.lossy_mbit_s)),
            ("throughput with 2 % loss, unlimited radio", share(cost.lossy_unlimited_mbit_s)),
        ]);
    }
    rows
}

fn median(drive: &Drive, figure: fn(&HandoverFigures) -> f64) -> String {
    let median = Figures::of(drive.handovers.iter().map(figure).collect()).p50;
    if median.is_finite() { format!("{median:.0} ms") } else { "never".to_owned() }
}
