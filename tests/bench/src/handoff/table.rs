//! Renders the journal as Markdown tables, and inserts them into a document.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result, bail};
use godwit_tests::lab::Engine;

use super::cells::{self, Cell, Conditions, Link, Size, Subject};
use super::godwit::STEPS;
use crate::journal::{Journal, Run};
use crate::report::Figures;

/// What stands between these lines of a document is made by the command, and made anew the next time.
const BEGIN: &str = "<!-- made by tests/bench.sh handoff -->";
const END: &str = "<!-- end of what is made -->";

/// So many values have a 99th percentile.
const PERCENTILE_FROM: usize = 100;

/// In the order in which they follow each other.
const SPANS: [&str; 6] = ["freeze", "collect", "send", "pull", "commit", "switch"];

/// Of all that the journal holds. Writing to a string does not fail.
pub fn tables(journal: &Journal) -> String {
    let cells = cells::all();
    let rows: Vec<(&Cell, Vec<&Run>)> =
        cells.iter().map(|cell| (cell, journal.runs(&cell.name))).filter(|(_, runs)| !runs.is_empty()).collect();
    let mut text = String::new();
    for session in journal.sessions() {
        let _ = writeln!(text, "{}", session.line());
    }
    godwit(&rows, &mut text);
    sizes(&rows, &mut text);
    parts("of the downtime, ms", &SPANS, |run| &run.spans_ms, &rows, &mut text);
    parts("of the total, ms, until", &STEPS, |run| &run.steps_ms, &rows, &mut text);
    others(&rows, &mut text);
    plain_tcp(&rows, &mut text);
    images(&rows, &mut text);
    drains(&rows, &mut text);
    rest(&cells, journal, &mut text);
    text
}

fn godwit(rows: &[(&Cell, Vec<&Run>)], text: &mut String) {
    let of_godwit = |(cell, runs): &(&Cell, Vec<&Run>)| match cell.subject {
        Subject::Godwit(conditions) => Some(row(&label(&conditions, runs), runs)),
        Subject::Application(label, _, Link::Lossy) => Some(row(&format!("{label}, the lossy link"), runs)),
        Subject::Application(label, ..) => Some(row(label, runs)),
        Subject::Checkpoints(_) | Subject::Drain(_) | Subject::Image(_) | Subject::PlainTcp(_) | Subject::Other(..) => {
            None
        }
    };
    let lines: Vec<String> = rows.iter().filter_map(of_godwit).collect();
    if lines.is_empty() {
        return;
    }
    let _ = writeln!(
        text,
        "\n| Godwit, a Docker container | downtime, ms | predicted, ms | stall of a kept connection, ms | of new connections, ms | total, ms | \
         moved, MB | answers lost before, after, % | failed requests | n |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |"
    );
    text.extend(lines);
}

fn row(label: &str, runs: &[&Run]) -> String {
    let failed: Option<u64> = runs.iter().map(|run| run.failed_requests).sum();
    let failed = failed.map_or_else(|| "–".to_owned(), |count| count.to_string());
    format!(
        "| {label} | {} | {} | {} | {} | {} | {} | {}, {} | {failed} | {} |\n",
        spread(runs, |run| Some(run.downtime_ms)),
        median(runs, |run| run.predicted_ms),
        spread(runs, |run| run.stall_kept_ms),
        spread(runs, |run| run.stall_new_ms),
        spread(runs, |run| Some(run.total_ms)),
        moved(runs),
        median(runs, |run| run.dip_before),
        median(runs, |run| run.dip_after),
        runs.len()
    )
}

fn label(conditions: &Conditions, runs: &[&Run]) -> String {
    let Conditions {
        mb,
        dirty_mb_s,
        is_sparse,
        layer_mb,
        log_mb,
        size,
        link,
        engine,
        at_once,
        dead_validators,
        is_protected,
    } = *conditions;
    let mut label = format!("{mb} MB");
    label += match engine {
        Engine::Docker => "",
        Engine::Runc => ", runc without Docker",
        Engine::Kubernetes => ", a Pod between two clusters",
    };
    if is_sparse {
        let _ = write!(label, ", writing one word in each of {} pages a second", dirty_mb_s * 256);
    } else if dirty_mb_s > 0 {
        let _ = write!(label, ", writing {dirty_mb_s} MB/s (it reached {})", median(runs, |run| run.dirty_mb_s));
    }
    if layer_mb > 0 {
        let _ = write!(label, ", {layer_mb} MB in the writable layer");
    }
    if log_mb > 0 {
        let _ = write!(label, ", {log_mb} MB of output before");
    }
    match size {
        Some(Size::DatabaseGb(gb)) => label += &format!(", a file of {gb} GB with ten synced writes a second"),
        Some(Size::Files(count)) => label += &format!(", {count} unchanged files"),
        Some(Size::Connections(count)) => label += &format!(", {count} open connections"),
        None => {}
    }
    match link {
        Link::Near => {}
        Link::Far => label += ", 100 Mbit/s, a round trip of 20 ms",
        Link::Apart(ms) => label += &format!(", a round trip of {ms} ms"),
        Link::Lossy => label += ", the lossy link",
        Link::LossyTcp => label += ", the lossy link without QUIC",
    }
    if is_protected {
        label += ", protected";
    }
    if dead_validators > 0 {
        let _ = write!(label, ", {dead_validators} of 4 validators dead");
    }
    if at_once > 1 {
        let _ = write!(label, ", {at_once} at once");
    }
    label
}

/// The freezes of large containers, as ratios to the idle container's downtime.
fn sizes(rows: &[(&Cell, Vec<&Run>)], text: &mut String) {
    let downtime_ms = |runs: &[&Run]| figures(runs, |run| Some(run.downtime_ms)).map(|figures| figures.p50);
    let base_ms = rows.iter().find(|(cell, _)| cell.name == "base").and_then(|(_, runs)| downtime_ms(runs));
    let decimal = |value: Option<f64>| value.map_or_else(|| "–".to_owned(), |value| format!("{value:.1}"));
    let mut head = "\n| size | frozen for | ms | to the base's downtime | moved, MB | owner's CPU, % of a core | n |\n\
        | --- | --- | --- | --- | --- | --- | --- |\n";
    for (cell, runs) in rows.iter().filter(|(cell, _)| cell.is_of_size()) {
        let (conditions, occasion) = match &cell.subject {
            Subject::Godwit(conditions) => (conditions, "a move"),
            Subject::Checkpoints(conditions) => (conditions, "each checkpoint"),
            _ => continue,
        };
        let _ = writeln!(
            text,
            "{}| {} | {occasion} | {} | {} | {} | {} | {} |",
            std::mem::take(&mut head),
            label(conditions, runs),
            spread(runs, |run| Some(run.downtime_ms)),
            decimal(downtime_ms(runs).zip(base_ms).map(|(ms, base_ms)| ms / base_ms)),
            moved(runs),
            decimal(figures(runs, |run| run.owner_cpu_percent).map(|figures| figures.p50)),
            runs.len()
        );
    }
}

/// What a time is made of, for the cells that say so.
fn parts(
    title: &str,
    names: &[&str],
    of: fn(&Run) -> &BTreeMap<String, u64>,
    rows: &[(&Cell, Vec<&Run>)],
    text: &mut String,
) {
    let mut head = format!("\n| {title} | {} |\n| --- |{}\n", names.join(" | "), " --- |".repeat(names.len()));
    for (cell, runs) in rows.iter().filter(|(_, runs)| runs.iter().any(|run| !of(run).is_empty())) {
        // Below 2^53.
        #[allow(clippy::cast_precision_loss)]
        let part = |name: &&str| median(runs, |run| of(run).get(*name).map(|ms| *ms as f64));
        let medians: Vec<String> = names.iter().map(part).collect();
        let _ = writeln!(text, "{}| {} | {} |", std::mem::take(&mut head), cell.name, medians.join(" | "));
    }
}

fn others(rows: &[(&Cell, Vec<&Run>)], text: &mut String) {
    let mut head = "\n| other ways, by script | MB | downtime, ms | total, ms | moved, MB | n |\n\
        | --- | --- | --- | --- | --- | --- |\n";
    for (cell, runs) in rows {
        let Subject::Other(method, mb) = cell.subject else { continue };
        let (downtime, total) = (spread(runs, |run| Some(run.downtime_ms)), spread(runs, |run| Some(run.total_ms)));
        let line = format!("| {} | {mb} | {downtime} | {total} | {} | {} |", method.label, moved(runs), runs.len());
        let _ = writeln!(text, "{}{line}", std::mem::take(&mut head));
    }
}

fn plain_tcp(rows: &[(&Cell, Vec<&Run>)], text: &mut String) {
    for (cell, runs) in rows {
        let Subject::PlainTcp(mb) = cell.subject else { continue };
        let total = median(runs, |run| Some(run.total_ms));
        let _ = writeln!(text, "\nOne TCP connection with BBR carries {mb} MB over the lossy link in {total} ms.");
    }
}

fn images(rows: &[(&Cell, Vec<&Run>)], text: &mut String) {
    for (cell, runs) in rows {
        let Subject::Image(recipe) = cell.subject else { continue };
        let (name, total, sent) = (recipe.name, median(runs, |run| Some(run.total_ms)), moved(runs));
        let _ = writeln!(text, "\nThe image of {name} crosses the lossy link in {total} ms, as {sent} MB.");
    }
}

fn drains(rows: &[(&Cell, Vec<&Run>)], text: &mut String) {
    for (cell, runs) in rows {
        let Subject::Drain(count) = cell.subject else { continue };
        let (deploy, drain) = (median(runs, |run| run.deploy_ms), median(runs, |run| Some(run.total_ms)));
        let downtime = median(runs, |run| Some(run.downtime_ms));
        let single = median(runs, |run| run.single_deploy_ms);
        let (run, rm) = (median(runs, |run| run.docker_run_ms), median(runs, |run| run.docker_rm_ms));
        let _ = writeln!(
            text,
            "\n| each of {count} idle containers | ms |\n| --- | --- |\n\
             | `docker run`, one by one | {run} |\n| `docker rm --force`, one by one | {rm} |\n\
             | `godwit deploy`, one by one | {single} |\n| `godwit apply` | {deploy} |\n\
             | `godwit drain` | {drain} |\n| its downtime in the drain | {downtime} |"
        );
    }
}

/// What is no table, and what could not be measured.
fn rest(cells: &[Cell], journal: &Journal, text: &mut String) {
    if let Some(idle) = journal.idle() {
        let _ = writeln!(text, "\nAn idle site: {}.", idle.line());
    }
    let mut why: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for cell in cells {
        let (failures, runs) = (journal.failures(&cell.name), journal.runs(&cell.name).len());
        let Some(last) = failures.last() else { continue };
        let what = match runs {
            0 => format!("{} (not measured)", cell.name),
            _ => format!("{} ({} of {} failed)", cell.name, failures.len(), failures.len() + runs),
        };
        why.entry(reason(last)).or_default().push(what);
    }
    if !why.is_empty() {
        let _ = writeln!(text, "\nWhat failed, and with what in the end:\n");
    }
    for (reason, cells) in why {
        let _ = writeln!(text, "- {}: `{reason}`", cells.join(", "));
    }
}

/// Characters.
const REASON_MAX: usize = 200;

/// The line of an error that says most: the last that calls itself an error, else how it ends. It begins with a command.
fn reason(error: &str) -> String {
    let mut lines = error.lines().map(str::trim).filter(|line| !line.is_empty());
    let last = lines.clone().rfind(|line| line.starts_with("Error") || line.contains("level=error"));
    let line = last.or(lines.next_back()).unwrap_or_default();
    let beyond = line.chars().count().saturating_sub(REASON_MAX);
    line.replace('`', "'").chars().skip(beyond).collect()
}

fn figures(runs: &[&Run], of: impl Fn(&Run) -> Option<f64>) -> Option<Figures> {
    let values: Vec<f64> = runs.iter().filter_map(|run| of(run)).collect();
    (!values.is_empty()).then(|| Figures::of(values))
}

fn median(runs: &[&Run], of: impl Fn(&Run) -> Option<f64>) -> String {
    figures(runs, of).map_or("–".to_owned(), |figures| format!("{:.0}", figures.p50))
}

/// The median, and the 99th percentile or the largest.
fn spread(runs: &[&Run], of: impl Fn(&Run) -> Option<f64>) -> String {
    let Some(Figures { p50, p99, n }) = figures(runs, of) else { return "–".to_owned() };
    let what = if n >= PERCENTILE_FROM { "p99" } else { "max" };
    format!("{p50:.0} ({what} {p99:.0})")
}

fn moved(runs: &[&Run]) -> String {
    // Below 2^53.
    #[allow(clippy::cast_precision_loss)]
    let megabytes = |run: &Run| (run.bytes > 0).then_some(run.bytes as f64 / 1_048_576.0);
    figures(runs, megabytes).map_or("–".to_owned(), |figures| format!("{:.1}", figures.p50))
}

/// Puts the tables where the document has room for them; a document that is not there is begun.
///
/// # Errors
/// When it has no such place, or cannot be written.
pub fn publish(tables: &str, path: &Path) -> Result<()> {
    let named = || format!("{}", path.display());
    let document = match std::fs::read_to_string(path) {
        Ok(document) => document,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => format!("{BEGIN}\n{END}\n"),
        Err(error) => return Err(error).with_context(named),
    };
    std::fs::write(path, splice(&document, tables).with_context(named)?).with_context(named)
}

fn splice(document: &str, tables: &str) -> Result<String> {
    let place = document.split_once(BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let Some((before, after)) = place else { bail!("no line {BEGIN}, or no {END} after it") };
    Ok(format!("{before}{BEGIN}\n\n{}\n\n{END}{after}", tables.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::Line;
    use crate::report::Session;

    fn journal(lines: impl IntoIterator<Item = Line>) -> Journal {
        let mut journal = Journal::open(None, false).unwrap();
        lines.into_iter().for_each(|line| journal.keep(line).unwrap());
        journal
    }

    fn run(cell: &str, downtime_ms: f64) -> Line {
        Line::Run(Run {
            cell: cell.to_owned(),
            downtime_ms,
            stall_kept_ms: Some(downtime_ms + 10.0),
            total_ms: 3000.0,
            bytes: 3 << 20,
            dip_before: Some(4.4),
            failed_requests: Some(1),
            dirty_mb_s: Some(96.0),
            spans_ms: [("freeze".to_owned(), 50)].into(),
            steps_ms: [("ready".to_owned(), 2900), ("done".to_owned(), 100)].into(),
            ..Run::default()
        })
    }

    fn failed(cell: &str, why: &str) -> Line {
        Line::Failed { cell: cell.to_owned(), why: why.to_owned() }
    }

    #[test]
    fn a_row_has_medians_and_of_a_hundred_the_99th_percentile() {
        let (few, many) =
            ((1..=3).map(|ms| run("writing-100", f64::from(ms))), (1..=100).map(|ms| run("base", f64::from(ms))));
        let text = tables(&journal(few.chain(many)));
        assert!(
            text.contains("| 256 MB | 50 (p99 99) | – | 60 (p99 109) | – | 3000 (p99 3000) | 3.0 | 4, – | 100 | 100 |"),
            "{text}"
        );
        assert!(text.contains("| 256 MB, writing 100 MB/s (it reached 96) | 2 (max 3) | – | 12 (max 13) |"), "{text}");
        assert!(text.contains("| base | 50 | – | – | – | – |"), "{text}");
        assert!(text.contains("| base | – | 2900 | – | 100 |"), "{text}");
    }

    #[test]
    fn failed_requests_that_were_not_counted_are_not_shown_as_zero() {
        let text = row("Redis", &[&Run::default()]);
        assert!(text.ends_with("| – | 1 |\n"), "{text}");
    }

    #[test]
    fn rows_follow_the_plan_whatever_was_measured_first() {
        let lines = ["podman-1", "far", "docker-scp-64", "base"].map(|cell| run(cell, 1.0));
        let text = tables(&journal(lines));
        let place = |row: &str| text.find(row).unwrap_or_else(|| panic!("{row} in {text}"));
        let places =
            ["| 256 MB | 1", "| 256 MB, 100 Mbit/s", "scp + create + start | 64 |", "| podman checkpoint"].map(place);
        assert!(places.is_sorted(), "{text}");
        assert_eq!(text.matches("| other ways").count(), 1);
    }

    #[test]
    fn what_failed_is_said_with_its_reason_once() {
        let why = "runc: exit status: 1\nError: criu failed\n";
        let mut lines = vec![run("base", 1.0), failed("base", "x"), failed("podman-1", why), failed("podman-64", why)];
        lines.insert(0, Line::Session(Session { machine: "m".into(), date: "d".into(), profile: "dev".into() }));
        let text = tables(&journal(lines));
        assert!(text.starts_with("m, d, dev build\n"), "{text}");
        assert!(text.contains("- podman-1 (not measured), podman-64 (not measured): `Error: criu failed`\n"), "{text}");
        assert!(text.contains("- base (1 of 2 failed): `x`\n"), "{text}");
    }

    #[test]
    fn a_document_keeps_what_is_not_made() {
        let document = format!("# Speed\n\n{BEGIN}\nold\n{END}\n\nand more\n");
        let once = splice(&document, "\n| new |\n").unwrap();
        assert_eq!(once, format!("# Speed\n\n{BEGIN}\n\n| new |\n\n{END}\n\nand more\n"));
        assert_eq!(splice(&once, "| new |").unwrap(), once);
        assert!(splice("# Speed\n", "").is_err());
        assert!(splice(&format!("{END}{BEGIN}"), "").is_err());
    }

    #[test]
    fn a_document_that_is_not_there_is_begun() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("speed.md");
        publish("| new |", &path).unwrap();
        publish("| newer |", &path).unwrap();
        let document = std::fs::read_to_string(&path).unwrap();
        assert!(document.contains("| newer |") && !document.contains("| new |"), "{document}");
    }
}
