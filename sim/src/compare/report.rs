//! The result of a comparison as Markdown, SVG and JSON.

use std::collections::BTreeMap;
use std::path::Path;

use godwit_protocol::policy::Policy;
use plotters::prelude::*;
use serde::Serialize;

use super::city::{City, Part};
use super::metrics::{Interval, METRICS, Metric, Tally};
use super::{Contender, name};

/// The metrics that are drawn, by their index.
const DRAWN: [usize; 6] = [0, 1, 2, 4, 6, 8];
const DEFAULT_BAR: RGBColor = RGBColor(31, 119, 180);
const OTHER_BAR: RGBColor = RGBColor(175, 185, 195);

/// The metrics of all contenders in one scenario.
#[derive(Debug, PartialEq, Serialize)]
pub struct Comparison {
    scenario: String,
    part: &'static str,
    sites: usize,
    /// The mean number of users at a time.
    users: f64,
    seconds: u32,
    seeds: u32,
    policies: Vec<Row>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Row {
    policy: &'static str,
    #[serde(flatten)]
    metrics: BTreeMap<&'static str, Interval>,
}

impl Comparison {
    pub(super) fn new(city: &City, runs: Vec<(Contender, Vec<Tally>)>) -> Self {
        let users: Vec<f64> =
            runs.iter().flat_map(|(_, tallies)| tallies).map(|it| it.user_seconds / it.seconds).collect();
        let row = |(contender, tallies): (Contender, Vec<Tally>)| {
            let interval =
                |metric: &Metric| (metric.key, Interval::of(&tallies.iter().map(metric.of).collect::<Vec<_>>()));
            Row { policy: name(contender), metrics: METRICS.iter().map(interval).collect() }
        };
        Self {
            scenario: city.scenario.name.clone(),
            part: if city.part == Part::Tune { "tune" } else { "report" },
            sites: city.places.len(),
            users: Interval::of(&users).mean,
            seconds: city.scenario.seconds,
            seeds: city.scenario.seeds,
            policies: runs.into_iter().map(row).collect(),
        }
    }

    /// A contender's metric by its key.
    #[must_use]
    pub fn get(&self, policy: &str, key: &str) -> Option<Interval> {
        self.policies.iter().find(|row| row.policy == policy)?.metrics.get(key).copied()
    }

    /// Whether any run has accepted a container beyond a site's threshold.
    #[must_use]
    pub fn overcommits(&self) -> bool {
        self.policies.iter().any(|row| row.metrics["overcommitments"].mean > 0.0)
    }

    /// The report, with the plot at `image` if there is one.
    #[must_use]
    pub fn markdown(&self, image: Option<&str>) -> String {
        let Self { scenario, part, sites, users, seconds, seeds, policies } = self;
        let line = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));
        let row = |first: &str, cell: &dyn Fn(&Metric) -> String| {
            line(std::iter::once(first.to_owned()).chain(METRICS.iter().map(cell)).collect())
        };
        let title: String = scenario.chars().filter(|c| !c.is_control() && !"<>[]`".contains(*c)).collect();
        let mut text = format!(
            "## {title}\n\n{sites} edge sites and a cloud site, {users:.0} users at a time, {seconds} s of the part `{part}`. \
             Means of {seeds} seeds with 95 % confidence intervals.\n\n"
        );
        text += &(row("policy", &|metric| metric.title.to_owned()) + &row("---", &|_| "---".to_owned()));
        for Row { policy, metrics } in policies {
            text += &row(&format!("`{policy}`"), &|metric| shown(metrics[metric.key], metric.decimals));
        }
        let verdicts: Vec<String> = METRICS[..2].iter().filter_map(|metric| self.verdict(metric)).collect();
        text.extend((policies.len() > 1 && !verdicts.is_empty()).then(|| format!("\n{}\n", verdicts.join(" "))));
        text.extend(image.map(|image| format!("\n![The policies in {title}](<{image}>)\n")));
        text
    }

    /// The default policy's standing in a metric.
    fn verdict(&self, metric: &Metric) -> Option<String> {
        let own = self.get(Policy::default().name(), metric.key)?;
        let cost = |interval: Interval| if metric.more_is_better { -interval.mean } else { interval.mean };
        let leader =
            self.policies.iter().min_by(|a, b| cost(a.metrics[metric.key]).total_cmp(&cost(b.metrics[metric.key])))?;
        let best = leader.metrics[metric.key];
        let standing = match cost(own) - cost(best) {
            gap if gap <= 0.0 => "is the best".to_owned(),
            gap if gap <= best.margin => format!("is within the interval of the best, `{}`", leader.policy),
            _ => format!("is behind `{}`", leader.policy),
        };
        Some(format!("In \"{}\" the default {standing}.", metric.title))
    }

    /// Draws bars with their intervals.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn plot(&self, file: &Path) -> anyhow::Result<()> {
        let root = SVGBackend::new(file, (1_260, 520)).into_drawing_area();
        root.fill(&WHITE)?;
        for (panel, metric) in root.split_evenly((2, 3)).iter().zip(DRAWN.map(|index| METRICS[index])) {
            let values: Vec<Interval> = self.policies.iter().map(|row| row.metrics[metric.key]).collect();
            let top = values.iter().map(|value| value.mean + value.margin).fold(0.01, f64::max) * 1.05;
            let mut chart = ChartBuilder::on(panel)
                .caption(metric.title, ("sans-serif", 18))
                .margin(8)
                .x_label_area_size(24)
                .y_label_area_size(46)
                .build_cartesian_2d((0..values.len().max(2) - 1).into_segmented(), 0.0..top)?;
            let label = |at: &SegmentValue<usize>| match at {
                SegmentValue::CenterOf(index) => self.policies.get(*index).map_or("", |row| row.policy).to_owned(),
                _ => String::new(),
            };
            chart
                .configure_mesh()
                .disable_x_mesh()
                .y_max_light_lines(0)
                .y_labels(5)
                .x_label_formatter(&label)
                .draw()?;
            for (index, (Interval { mean, margin }, row)) in values.into_iter().zip(&self.policies).enumerate() {
                let colour = if row.policy == Policy::default().name() { DEFAULT_BAR } else { OTHER_BAR };
                let end =
                    if index + 1 < self.policies.len() { SegmentValue::Exact(index + 1) } else { SegmentValue::Last };
                let mut bar = Rectangle::new([(SegmentValue::Exact(index), 0.0), (end, mean)], colour.filled());
                bar.set_margin(0, 0, 6, 6);
                chart.draw_series([bar])?;
                let (at, least) = (SegmentValue::CenterOf(index), (mean - margin).max(0.0));
                chart.draw_series([PathElement::new([(at.clone(), least), (at, mean + margin)], BLACK)])?;
            }
        }
        Ok(root.present()?)
    }
}

fn shown(Interval { mean, margin }: Interval, decimals: usize) -> String {
    if margin > 0.0 { format!("{mean:.decimals$} ± {margin:.decimals$}") } else { format!("{mean:.decimals$}") }
}
