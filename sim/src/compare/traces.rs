//! Reads the public traces: positions, vehicles and failures, as CSV that may be compressed with xz.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use anyhow::{Context, ensure};
use lzma_rust2::XzReader;

use super::city::{Point, Waypoint};

/// Calls `row` with the named columns of each row.
fn rows<const N: usize>(
    path: &Path,
    names: [&str; N],
    mut row: impl FnMut([&str; N]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut read = || {
        let file = BufReader::new(File::open(path).context("`--data` names the directory of the traces")?);
        let is_compressed = path.extension().is_some_and(|extension| extension == "xz");
        let bytes: Box<dyn Read> = if is_compressed { Box::new(XzReader::new(file, true)) } else { Box::new(file) };
        let mut reader = csv::ReaderBuilder::new().flexible(true).from_reader(bytes);
        let header = reader.byte_headers()?.clone();
        let mut columns = [0; N];
        for (column, name) in columns.iter_mut().zip(names) {
            let found = header.iter().position(|title| title.trim_ascii().eq_ignore_ascii_case(name.as_bytes()));
            *column = found.with_context(|| format!("it has no column `{name}`; columns are separated by commas"))?;
        }
        let (mut record, mut count) = (csv::ByteRecord::new(), 0);
        while reader.read_byte_record(&mut record)? {
            let field = |column: usize| {
                record.get(column).and_then(|bytes| str::from_utf8(bytes).ok()).unwrap_or_default().trim()
            };
            if record.iter().any(|field| !field.is_empty()) {
                row(columns.map(field))
                    .with_context(|| format!("line {}", record.position().map_or(0, csv::Position::line)))?;
                count += 1;
            }
        }
        ensure!(count > 0, "it has no rows");
        Ok(())
    };
    read().with_context(|| format!("read {}", path.display()))
}

fn number(text: &str) -> anyhow::Result<f64> {
    text.parse()
        .ok()
        .filter(|value: &f64| value.abs() < 1e9)
        .with_context(|| format!("{text:?} is not a number below 10^9"))
}

/// The rows' latitudes and longitudes.
pub(super) fn degrees(path: &Path) -> anyhow::Result<Vec<(f64, f64)>> {
    let mut all = Vec::new();
    rows(path, ["latitude", "longitude"], |[latitude, longitude]| {
        all.push((number(latitude)?, number(longitude)?));
        Ok(())
    })?;
    Ok(all)
}

/// A position in metres from an origin nearby.
pub(super) fn project((latitude, longitude): (f64, f64), origin: (f64, f64)) -> Point {
    const METRES_PER_DEGREE: f64 = 111_320.0;
    let x = (longitude - origin.1) * METRES_PER_DEGREE * origin.0.to_radians().cos();
    Point { x, y: (latitude - origin.0) * METRES_PER_DEGREE }
}

/// Each vehicle's positions in the order of time.
pub(super) fn vehicles(path: &Path) -> anyhow::Result<Vec<Vec<Waypoint>>> {
    let mut tracks: BTreeMap<String, Vec<Waypoint>> = BTreeMap::new();
    rows(path, ["t_s", "vehicle", "x_m", "y_m"], |[second, vehicle, x, y]| {
        let waypoint = Waypoint { second: number(second)?, at: Point { x: number(x)?, y: number(y)? } };
        tracks.entry(vehicle.to_owned()).or_default().push(waypoint);
        Ok(())
    })?;
    tracks.values_mut().for_each(|track| track.sort_by(|a, b| a.second.total_cmp(&b.second)));
    Ok(tracks.into_values().collect())
}

/// The start and the end of each node's failures, in days, for one system of LANL's failure data.
pub(super) fn failures(path: &Path, system: u32) -> anyhow::Result<Vec<Vec<(f64, f64)>>> {
    let mut nodes: BTreeMap<u32, Vec<(f64, f64)>> = BTreeMap::new();
    rows(path, ["System", "nodenumz", "Prob Started", "Down Time"], |[of, node, started, minutes]| {
        // Rows without a node concern the whole system.
        if let (Ok(true), Ok(node)) = (of.parse().map(|of: u32| of == system), node.parse()) {
            let start = day(started).with_context(|| format!("{started:?} is not MONTH/DAY/YEAR HOUR:MINUTE"))?;
            nodes.entry(node).or_default().push((start, start + number(minutes)?.max(1.0) / 1_440.0));
        }
        Ok(())
    })?;
    ensure!(!nodes.is_empty(), "{} has no failures of system {system}", path.display());
    Ok(nodes.into_values().collect())
}

/// The days since 1 March of the year 0, in the Julian calendar, which suffices for differences from 1901 to 2099.
fn day(text: &str) -> Option<f64> {
    let parts: Vec<u16> = text.split(['/', ' ', ':']).map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let [month @ 1..=12, day, year @ 1..=9_999, hour, minute, ..] = parts[..] else { return None };
    let (year, month) =
        if month < 3 { (u32::from(year) - 1, u32::from(month) + 9) } else { (year.into(), u32::from(month) - 3) };
    let days = year * 365 + year / 4 + (153 * month + 2) / 5 + u32::from(day);
    Some(f64::from(days) + (f64::from(hour) * 60.0 + f64::from(minute)) / 1_440.0)
}
