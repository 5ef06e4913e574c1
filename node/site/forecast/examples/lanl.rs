//! Measures the forecaster on the failures of a system of Los Alamos National Laboratory (LA-UR-05-7318).
//!
//! ```text
//! xzcat lanl-failures-1996-2005.csv.xz | cargo run -p godwit-forecast --example lanl -- 2 18 19
//! ```
//!
//! Each node that ever fails is a site. At the start of each of the last 40 % of the system's days, the forecaster gets the
//! log until then, and its rates are compared with the nodes that fail on that day.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use godwit_forecast::{DAY, Failure, Forecaster, Kind, Log};
use godwit_protocol::{Hash, Millis, SiteId, Time};

/// The score of each node on one day, and whether it failed.
type Day = Vec<(u32, bool)>;

fn main() -> Result<(), Box<dyn Error>> {
    let systems = read()?;
    println!(
        "| system | nodes | failures | days | forecast | AUC | better half |\n| --- | --- | --- | --- | --- | --- | --- |"
    );
    for system in std::env::args().skip(1) {
        let failures = systems.get(&system).ok_or(format!("the data has no system {system}"))?;
        let [forecasts, averages] = replay(failures);
        for (name, days) in [("forecaster", forecasts), ("30-day moving average", averages)] {
            let (nodes, count) = (days.first().map_or(0, Vec::len), failures.len());
            let (auc, half) = (auc(&days), better_half(&days));
            println!("| {system} | {nodes} | {count} | {} | {name} | {auc:.3} | {half:.2} |", days.len());
        }
    }
    Ok(())
}

/// The failures of each system, in order.
fn read() -> Result<BTreeMap<String, Vec<Failure>>, Box<dyn Error>> {
    let mut systems: BTreeMap<String, Vec<Failure>> = BTreeMap::new();
    for row in csv::Reader::from_reader(std::io::stdin()).deserialize() {
        let row: BTreeMap<String, String> = row?;
        let field = |name: &str| row.get(name).ok_or(format!("the data has no column `{name}`"));
        let start = time(field("Prob Started")?).ok_or(format!("`{}` is not a time", field("Prob Started")?))?;
        let end = Some(start.after(Millis(field("Down Time")?.parse::<u64>()? * 60_000)));
        let site = SiteId(Hash::of_parts("node", &[field("nodenum")?.as_bytes()]).0);
        systems.entry(field("System")?.clone()).or_default().push(Failure { site, kind: Kind::Silent, start, end });
    }
    systems.values_mut().for_each(|failures| failures.sort_by_key(|failure| failure.start));
    Ok(systems)
}

/// Parses `6/21/2005 10:54`. Days count from March of the year 0.
fn time(text: &str) -> Option<Time> {
    let numbers: Vec<u64> = text.split(['/', ' ', ':']).map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let [month, day, year, hour, minute] = numbers[..] else { return None };
    let (year, month) = if month > 2 { (year, month - 3) } else { (year.checked_sub(1)?, month + 9) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    Some(Time(days * DAY.0 + (hour * 60 + minute) * 60_000))
}

/// The days as the forecaster scores them, and as a count of the last 30 days' failures does.
fn replay(failures: &[Failure]) -> [Vec<Day>; 2] {
    let nodes: BTreeSet<SiteId> = failures.iter().map(|failure| failure.site).collect();
    let [first, last] = [failures[0], failures[failures.len() - 1]].map(|failure| failure.start.0 / DAY.0);
    let between = |from: u64, to: u64| {
        let [from, to] = [from, to].map(|day| failures.partition_point(|failure| failure.start.0 < day * DAY.0));
        &failures[from..to]
    };
    let (mut log, mut forecaster) = (Log::new(Time(first * DAY.0)), Forecaster::new(DAY));
    let mut days = [Vec::new(), Vec::new()];
    for day in first..=last {
        let now = Time(day * DAY.0);
        if 10 * (day - first) >= 6 * (last - first) {
            log.retain(|failure| now.since(failure.start) < forecaster.memory());
            let forecasts = forecaster.forecast(&log, now);
            let count = |node: &SiteId, from, to| between(from, to).iter().map(|it| u32::from(it.site == *node)).sum();
            let forecast = |node: &SiteId| forecasts.get(node).map_or(0, |forecast| forecast.outlook.failures);
            let fails = |node: &SiteId| count(node, day, day + 1) > 0_u32;
            days[0].push(nodes.iter().map(|node| (forecast(node), fails(node))).collect());
            days[1].push(nodes.iter().map(|node| (count(node, day - 30, day), fails(node))).collect());
        }
        for failure in between(day, day + 1) {
            log.record(*failure);
        }
    }
    days
}

/// The numbers of node-days without and with a failure, for each score.
fn by_score<'a>(scores: impl Iterator<Item = &'a (u32, bool)>) -> impl Iterator<Item = [f64; 2]> {
    let mut counts: BTreeMap<u32, [f64; 2]> = BTreeMap::new();
    scores.for_each(|(score, fails)| counts.entry(*score).or_default()[usize::from(*fails)] += 1.0);
    counts.into_values()
}

/// The probability that a node-day with a failure has a higher score than one without. A tie counts half.
fn auc(days: &[Day]) -> f64 {
    let (mut quiet, mut failed, mut ordered) = (0.0, 0.0, 0.0);
    for [without, with] in by_score(days.iter().flatten()) {
        ordered += with * (quiet + without / 2.0);
        (quiet, failed) = (quiet + without, failed + with);
    }
    ordered / (quiet * failed)
}

/// How often each day's better half of the nodes fails, relative to all. Tied nodes are in it in proportion.
fn better_half(days: &[Day]) -> f64 {
    let (mut in_half, mut all) = (0.0, 0.0);
    for day in days {
        let mut room = day.len() as f64 / 2.0;
        for [without, with] in by_score(day.iter()) {
            let taken = room.min(without + with);
            (in_half, all, room) = (in_half + with * taken / (without + with), all + with, room - taken);
        }
    }
    2.0 * in_half / all
}
