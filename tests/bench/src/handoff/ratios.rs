//! Computes the ratios that compare across machines, and checks them against those that the documentation records.

use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::journal::{Journal, Run};
use crate::report::Figures;

/// The document whose table holds the recorded ratios. `--markdown` rewrites it.
const RECORD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/performance/handoff.md");

/// How much worse than the recorded one a ratio may be.
const TOLERANCE: f64 = 1.25;

/// The cell whose downtime is the floor: CRIU alone on one host, at 1 MB.
pub const FLOOR: &str = "criu-alone-1";

/// The row that records the floor itself.
const FLOOR_ROW: &str = "the floor, ms";

/// The cell with which a move on the lossy link is compared.
pub const PLAIN_TCP: &str = "lossy-plain-tcp";

/// The time that 256 MiB take at 1 Gbit/s.
const LINK_MS: f64 = 256.0 * 1_048_576.0 * 8.0 / 1e6;

/// The cells with all validators alive and one container on a fast link, whose auctions are alike.
const PLAIN_AUCTIONS: [&str; 5] = ["base", "memory-1", "memory-64", "memory-1024", "writing-10"];

/// The cell with a distance, and its round trip in ms.
const DISTANT: (&str, f64) = ("round-trip-40", 40.0);

/// A predicted downtime, and a predicted total, is right if it differs from the measured one by at most this share of that.
const PREDICTED_WITHIN: (f64, f64) = (0.3, 0.5);

/// A figure of which less is better.
#[derive(Clone, Debug, PartialEq)]
pub struct Ratio {
    name: &'static str,
    /// None if one of its cells was not measured.
    value: Option<f64>,
    /// For a ratio in floors: the floor's median and its upper quartile, in ms.
    floor: Option<(f64, f64)>,
}

/// All ratios, from the medians of the journal's cells.
pub fn of(journal: &Journal) -> Vec<Ratio> {
    let median = |cells: &[&str], figure: fn(&Run) -> Option<f64>| {
        let values: Vec<f64> = cells.iter().flat_map(|cell| journal.runs(cell)).filter_map(figure).collect();
        (!values.is_empty()).then(|| Figures::of(values).p50)
    };
    let downtime = |cell| median(&[cell], |run| Some(run.downtime_ms));
    let award = |cells| median(cells, |run| Some(u32::try_from(*run.steps_ms.get("award")?).ok()?.into()));
    let over = |part: Option<f64>, whole: Option<f64>| Some(part? / whole?);
    let floors = |cell| over(downtime(cell), downtime(FLOOR));
    let stall = median(&PLAIN_AUCTIONS, |run| Some(run.stall_new_ms? - run.downtime_ms));
    let total = |cell| median(&[cell], |run| Some(run.total_ms));
    let far_stall = median(&[DISTANT.0], |run| Some(run.stall_kept_ms? - run.downtime_ms));
    let downtime_hits = moves_per_hit(journal, |run| Some((run.predicted_ms?, run.downtime_ms)), PREDICTED_WITHIN.0);
    let total_hits = moves_per_hit(journal, |run| Some((run.predicted_total_ms?, run.total_ms)), PREDICTED_WITHIN.1);
    let outside = journal.saturation().map(|cost| cost.validator_us / cost.replica_us - 1.0);
    let all = [
        ("downtime at 1 MB, in floors", floors("memory-1")),
        ("downtime at 256 MB, in floors", floors("base")),
        ("downtime at 1 GB, in floors", floors("memory-1024")),
        ("downtime at 256 MB, writing 10 MB/s, in floors", floors("writing-10")),
        ("downtime of PostgreSQL under pgbench, in floors", floors("postgresql")),
        ("downtime of four at once, each, to one alone", over(downtime("four-at-once"), downtime("memory-64"))),
        ("downtime of a protected container, to an unprotected one's", over(downtime("protected"), downtime("base"))),
        ("downtime at a round trip of 40 ms, in round trips", over(downtime(DISTANT.0), Some(DISTANT.1))),
        ("stall of a kept connection beyond that downtime, in round trips", over(far_stall, Some(DISTANT.1))),
        ("drain of 60 containers, each, in floors", over(total("drain-60"), downtime(FLOOR))),
        ("moves for each one whose downtime was predicted within 30 %", downtime_hits),
        ("moves for each one whose total was predicted within 50 %", total_hits),
        ("stall of a new connection beyond the downtime, ms", stall),
        ("total at 256 MB, to the link's time", over(total("base"), Some(LINK_MS))),
        ("total on the lossy link, to plain TCP with BBR", over(total("lossy"), total(PLAIN_TCP))),
        ("that total with one word written in each page, to idle", over(total("lossy-sparse"), total("lossy"))),
        ("an idle site of four, sent and received, KB/s", journal.idle().map(|idle| idle.wire_bytes / 1000.0)),
        (
            "offer to award with a validator dead, to none dead",
            over(award(&["validator-dead"]), award(&PLAIN_AUCTIONS)),
        ),
        ("a saturated validator's CPU outside the replica, to the replica's", outside),
    ];
    let floor = downtime(FLOOR).zip(slow_floor(journal));
    all.map(|(name, value)| Ratio { name, value, floor: floor.filter(|_| name.ends_with("in floors")) }).into()
}

/// The floor's upper quartile.
fn slow_floor(journal: &Journal) -> Option<f64> {
    let mut floors: Vec<f64> = journal.runs(FLOOR).iter().map(|run| run.downtime_ms).collect();
    floors.sort_by(f64::total_cmp);
    floors.get(floors.len() * 3 / 4).copied()
}

/// Over the cells of `--quick`: 1.25 is eight right predictions in ten.
fn moves_per_hit(journal: &Journal, figures: fn(&Run) -> Option<(f64, f64)>, within: f64) -> Option<f64> {
    let (mut moves, mut hits) = (0_u32, 0_u32);
    for run in super::cells::all().iter().filter(|cell| cell.quick).flat_map(|cell| journal.runs(&cell.name)) {
        let Some((predicted, measured)) = figures(run) else { continue };
        moves += 1;
        hits += u32::from((predicted - measured).abs() <= within * measured);
    }
    (moves > 0).then(|| f64::from(moves) / f64::from(hits.max(1)))
}

/// The measured ratios as Markdown; empty if there are none.
pub fn table(ratios: &[Ratio]) -> String {
    let (mut text, mut head) = (String::new(), "\n| ratio | measured |\n| --- | --- |\n");
    for Ratio { name, value, .. } in ratios {
        if let Some(value) = value {
            // Writing to a string does not fail.
            let _ = writeln!(text, "{}| {name} | {value:.2} |", std::mem::take(&mut head));
        }
    }
    if let Some((median, _)) = ratios.iter().find_map(|ratio| ratio.value.and(ratio.floor)) {
        let _ = writeln!(text, "| {FLOOR_ROW} | {median:.2} |");
    }
    text
}

/// The document with the recorded ratios.
///
/// # Errors
/// When it cannot be read.
pub fn record() -> Result<String> {
    std::fs::read_to_string(Path::new(RECORD)).with_context(|| format!("read the recorded ratios in {RECORD}"))
}

/// Compares with the table in `record`. `all_expected` says that every ratio should have been measured.
///
/// # Errors
/// Names each ratio that is more than a quarter worse than the recorded one, or missing.
pub fn check(ratios: &[Ratio], record: &str, all_expected: bool) -> Result<()> {
    let complaint = |Ratio { name, value, floor }: &Ratio| match (value, recorded(record, name)) {
        (None, _) => all_expected.then(|| format!("{name}: not measured")),
        (Some(_), None) => Some(format!("{name}: not recorded")),
        (Some(value), Some(before)) => {
            // A floor that happens to be fast is no regression.
            let certain =
                floor.map_or(1.0, |(median, slow)| median / slow.max(recorded(record, FLOOR_ROW).unwrap_or(0.0)));
            (value * certain > before * TOLERANCE).then(|| format!("{name}: {value:.2}, recorded {before:.2}"))
        }
    };
    let complaints: Vec<String> = ratios.iter().filter_map(complaint).collect();
    ensure!(
        complaints.is_empty(),
        "ratios are missing, or more than a quarter worse than in docs/performance/handoff.md:\n  {}\n\
         Run again on an idle machine. To record new figures, add --markdown docs/performance/handoff.md",
        complaints.join("\n  ")
    );
    Ok(())
}

fn recorded(record: &str, name: &str) -> Option<f64> {
    let row = record.lines().find_map(|line| line.strip_prefix("| ")?.strip_prefix(name)?.strip_prefix(" | "))?;
    row.split_once(" |")?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::Line;
    use crate::report::Saturation;

    /// The ratios of a floor of 40 ms and a base case with this downtime.
    fn measured(downtime_ms: f64) -> Vec<Ratio> {
        let mut journal = Journal::open(None, false).unwrap();
        let run = |cell: &str, downtime_ms, award| {
            let (cell, steps_ms) = (cell.to_owned(), [("award".to_owned(), award)].into());
            Line::Run(Run { cell, downtime_ms, total_ms: LINK_MS * 1.5, steps_ms, ..Run::default() })
        };
        let saturation = Line::Saturation(Saturation { validator_us: 90.0, replica_us: 60.0 });
        for line in [run(FLOOR, 40.0, 0), run("base", downtime_ms, 10), run("validator-dead", 1.0, 25), saturation] {
            journal.keep(line).unwrap();
        }
        of(&journal)
    }

    #[test]
    fn ratios_come_from_the_cells_that_were_measured() {
        let values: Vec<f64> = measured(80.0).iter().filter_map(|ratio| ratio.value).collect();
        assert_eq!(values, [2.0, 1.5, 2.5, 0.5]);
    }

    #[test]
    fn a_floor_that_varies_fails_no_ratio_by_itself() {
        let with_floors = |floors: [f64; 4], recorded_ms: f64| {
            let mut journal = Journal::open(None, false).unwrap();
            for (cell, downtime_ms) in floors.map(|ms| (FLOOR, ms)).into_iter().chain([("memory-1", 80.0)]) {
                journal.keep(Line::Run(Run { cell: cell.to_owned(), downtime_ms, ..Run::default() })).unwrap();
            }
            check(
                &of(&journal),
                &table(&[Ratio {
                    name: "downtime at 1 MB, in floors",
                    value: Some(2.0),
                    floor: Some((recorded_ms, recorded_ms)),
                }]),
                false,
            )
        };
        assert!(with_floors([28.0, 29.0, 30.0, 40.0], 30.0).is_ok());
        assert!(with_floors([28.0, 29.0, 30.0, 31.0], 40.0).is_ok());
        assert!(with_floors([28.0, 29.0, 30.0, 31.0], 30.0).is_err());
    }

    #[test]
    fn a_ratio_fails_when_it_is_more_than_a_quarter_worse_or_missing() {
        let record = table(&measured(80.0));
        check(&measured(100.0), &record, false).unwrap();
        let worse = check(&measured(101.0), &record, false).unwrap_err().to_string();
        assert!(worse.contains("downtime at 256 MB, in floors: 2.5") && !worse.contains("link's time"), "{worse}");
        let missing = check(&measured(80.0), &record, true).unwrap_err().to_string();
        assert!(missing.contains("downtime at 1 GB, in floors: not measured"), "{missing}");
    }

    #[test]
    fn the_documentation_records_every_ratio() {
        let record = record().unwrap();
        for ratio in measured(1.0) {
            assert!(recorded(&record, ratio.name).is_some(), "{}", ratio.name);
        }
    }
}
