//! The inputs that all runs of a scenario share: sites, users' tracks, failures and their forecasts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::ensure;
use godwit_forecast::{Failure, Forecaster, Kind, Log};
use godwit_protocol::availability::Outlook;
use godwit_protocol::{Millis, SiteId, Time};

use super::dice::{Draw, uniform, whole};
use super::scenario::{Failures, Scenario};
use super::traces;

/// The days of failures that a generator makes, and the days after which a forecast is renewed.
const GENERATED_DAYS: u32 = 1_000;
const FORECAST_DAYS: u32 = 5;

/// The part of a trace that is simulated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// The first `tune_share` of it, with other seeds.
    Tune,
    /// The rest.
    Report,
}

/// A position in metres.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Point {
    pub x: f64,
    pub y: f64,
}

impl Point {
    pub fn squared_distance(self, other: Self) -> f64 {
        (self.x - other.x) * (self.x - other.x) + (self.y - other.y) * (self.y - other.y)
    }

    fn cell(self, size: f64) -> (u32, u32) {
        // The offset keeps negative coordinates apart.
        (whole(self.x / size + 1e6), whole(self.y / size + 1e6))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Waypoint {
    pub second: f64,
    pub at: Point,
}

/// An edge site.
#[derive(Debug)]
pub(super) struct Place {
    pub at: Point,
    pub network: (u32, u32),
    /// The edge sites that it hears, and that hear it.
    pub neighbours: Vec<usize>,
    /// The seconds of the run in which it is down, in order.
    pub outages: Vec<(u32, u32)>,
}

/// The inputs of a scenario's runs. Times are seconds from the start of a run.
#[derive(Debug)]
pub struct City {
    pub(super) scenario: Scenario,
    pub(super) part: Part,
    pub(super) places: Vec<Place>,
    pub(super) tracks: Vec<Vec<Waypoint>>,
    pub(super) forecasts: BTreeMap<u32, BTreeMap<SiteId, Outlook>>,
}

/// The id of the site with this index.
pub(super) fn site_id(index: usize) -> SiteId {
    SiteId(numbered(index))
}

/// An id that begins with an index.
pub(super) fn numbered<const N: usize>(index: usize) -> [u8; N] {
    let bytes = (index as u64).to_le_bytes();
    std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0))
}

/// The index in an id from [`numbered`].
pub(super) fn index_of(id: &[u8]) -> usize {
    id[..size_of::<u32>()].iter().rev().fold(0, |index, byte| index << 8 | usize::from(*byte))
}

impl City {
    /// Reads the scenario's traces from `data`, and generates what it names no trace for.
    ///
    /// # Errors
    /// Names the trace that cannot be read, or that leaves nothing to simulate.
    pub fn load(mut scenario: Scenario, data: &Path, part: Part) -> anyhow::Result<Self> {
        let (points, mut tracks) = match (&scenario.sites.file, &scenario.users.positions, &scenario.users.vehicles) {
            (Some(sites), Some(users), _) => {
                let (sites, users) = (traces::degrees(&data.join(sites))?, traces::degrees(&data.join(users))?);
                let project = |degrees: &(f64, f64)| traces::project(*degrees, sites[0]);
                (sites.iter().map(project).collect(), users.iter().map(|user| standing(project(user))).collect())
            }
            (_, _, Some(vehicles)) => {
                let mut tracks = traces::vehicles(&data.join(vehicles))?;
                scenario.seconds = scenario.seconds.min(cut(&mut tracks, scenario.tune_share, part));
                (along(&tracks, scenario.sites.spacing_m), tracks)
            }
            _ => (grid(&scenario), generated_tracks(&scenario, part)),
        };
        tracks.retain(|track: &Vec<Waypoint>| {
            track[track.len() - 1].second > 0.0 && track[0].second < scenario.seconds.into()
        });
        ensure!(!tracks.is_empty() && scenario.seconds > 0, "this part of the trace has no users");
        ensure!((2..=5_000).contains(&points.len()), "there are {} sites, and 2 to 5000 are needed", points.len());
        let mut city = Self { places: places(&points, &scenario), scenario, part, tracks, forecasts: BTreeMap::new() };
        if let Some(failures) = city.scenario.failures.clone() {
            let nodes = match &failures.file {
                Some(file) => traces::failures(&data.join(file), failures.system)?,
                None => (0..city.places.len()).map(|site| generated_failures(site, failures.per_day)).collect(),
            };
            city.add_failures(&nodes, &failures);
        }
        Ok(city)
    }

    pub(super) fn seeds(&self) -> impl Iterator<Item = u64> + use<> {
        let first = if self.part == Part::Tune { 1_000_000 } else { 1 };
        first..first + u64::from(self.scenario.seeds)
    }

    /// Gives each site one node's failures, with time compressed, and forecasts from those that are past.
    fn add_failures(&mut self, nodes: &[Vec<(f64, f64)>], failures: &Failures) {
        let starts = || nodes.iter().flatten().map(|(start, _)| *start);
        let (first, last) = (starts().fold(f64::MAX, f64::min), starts().fold(f64::MIN, f64::max));
        let (day_s, split) = (f64::from(failures.day_s), (last - first) * self.scenario.tune_share);
        let days = f64::from(self.scenario.seconds) / day_s;
        // The tuning part ends where the reported part begins.
        let begin = first + if self.part == Part::Tune { (split - days).max(0.0) } else { split };
        let time =
            |day: f64| Time(u64::from(whole((day - first) * 1_440.0)) * u64::from(failures.day_s) * 1_000 / 1_440);
        for (place, node) in self.places.iter_mut().zip(nodes) {
            let seconds = node
                .iter()
                .map(|(start, end)| (whole(((start - begin) * day_s).round()), whole(((end - begin) * day_s).round())));
            place.outages = seconds.filter(|(start, end)| start < end && *start < self.scenario.seconds).collect();
            place.outages.sort_unstable();
        }
        let mut forecaster = Forecaster::new(Millis(u64::from(failures.day_s) * 1_000));
        for second in (0..self.scenario.seconds).step_by((failures.day_s * FORECAST_DAYS) as usize) {
            let today = begin + f64::from(second) / day_s;
            let mut log = Log::new(time(first.max(today - 365.0)));
            for (site, node) in nodes.iter().enumerate().take(self.places.len()) {
                for (start, end) in node.iter().filter(|(start, _)| (today - 365.0..today).contains(start)) {
                    log.record(Failure {
                        site: site_id(site),
                        kind: Kind::Silent,
                        start: time(*start),
                        end: (*end < today).then(|| time(*end)),
                    });
                }
            }
            let forecasts = forecaster.forecast(&log, time(today)).into_iter();
            self.forecasts.insert(second, forecasts.map(|(site, forecast)| (site, forecast.outlook)).collect());
        }
    }
}

fn standing(at: Point) -> Vec<Waypoint> {
    vec![Waypoint { second: 0.0, at }, Waypoint { second: 1e9, at }]
}

/// Shifts the tracks so that the part begins at 0. Returns its length in seconds.
fn cut(tracks: &mut [Vec<Waypoint>], tune_share: f64, part: Part) -> u32 {
    let seconds = || tracks.iter().flatten().map(|waypoint| waypoint.second);
    let (first, last) = (seconds().fold(f64::MAX, f64::min), seconds().fold(f64::MIN, f64::max));
    let split = first + (last - first) * tune_share;
    let (begin, end) = if part == Part::Tune { (first, split) } else { (split, last) };
    tracks.iter_mut().flatten().for_each(|waypoint| waypoint.second -= begin);
    whole(end - begin)
}

/// A site in the centre of each square cell that a track touches.
fn along(tracks: &[Vec<Waypoint>], spacing: f64) -> Vec<Point> {
    let cells: BTreeSet<(u32, u32)> = tracks.iter().flatten().map(|waypoint| waypoint.at.cell(spacing)).collect();
    let centre = |cell: u32| (f64::from(cell) - 1e6 + 0.5) * spacing;
    cells.into_iter().map(|(x, y)| Point { x: centre(x), y: centre(y) }).collect()
}

fn columns(scenario: &Scenario) -> u32 {
    whole(f64::from(scenario.sites.count).sqrt().ceil())
}

fn grid(scenario: &Scenario) -> Vec<Point> {
    let place = |site: u32| {
        let along = |cell: u32, axis| {
            (f64::from(cell) + 0.3 + 0.4 * uniform(0, Draw::SitePlace, site as usize, axis)) * scenario.sites.spacing_m
        };
        Point { x: along(site % columns(scenario), 0), y: along(site / columns(scenario), 1) }
    };
    (0..scenario.sites.count).map(place).collect()
}

/// Users that stand, more of them towards the centre, or drive between random waypoints.
fn generated_tracks(scenario: &Scenario, part: Part) -> Vec<Vec<Waypoint>> {
    let side = f64::from(columns(scenario)) * scenario.sites.spacing_m;
    let track = |user: usize| {
        let draw = |step: u64| uniform(part as u64, Draw::Track, user, step) * side;
        if scenario.users.speed_mps < 0.01 {
            return standing(Point { x: f64::midpoint(draw(0), draw(1)), y: f64::midpoint(draw(2), draw(3)) });
        }
        let mut track = vec![Waypoint { second: 0.0, at: Point { x: draw(0), y: draw(1) } }];
        while let Some(last) = track.last().copied().filter(|last| last.second < scenario.seconds.into()) {
            // A leg ends within a few cells, which keeps the density even in a large city.
            let reach = side.min(8.0 * scenario.sites.spacing_m) / side;
            let step = |from: f64, axis: u64| {
                side - (side - (from + (2.0 * draw(2 * track.len() as u64 + axis) - side) * reach).abs()).abs()
            };
            let at = Point { x: step(last.at.x, 0), y: step(last.at.y, 1) };
            track.push(Waypoint {
                second: last.second + 1.0 + at.squared_distance(last.at).sqrt() / scenario.users.speed_mps,
                at,
            });
        }
        track
    };
    (0..scenario.users.count as usize).map(track).collect()
}

/// Failures of some hours. One site in five fails eight times as often as the others.
fn generated_failures(site: usize, per_day: f64) -> Vec<(f64, f64)> {
    let chance = per_day * if site % 5 == 2 { 10.0 / 3.0 } else { 5.0 / 12.0 };
    let draw = |day: u32, purpose: u32| uniform(purpose.into(), Draw::Failure, site, day.into());
    let days = (0..GENERATED_DAYS).filter(|day| draw(*day, 0) < chance);
    days.map(|day| (f64::from(day) + draw(day, 1) / 2.0, draw(day, 2) / 2.0))
        .map(|(start, length)| (start, start + length))
        .collect()
}

fn places(points: &[Point], scenario: &Scenario) -> Vec<Place> {
    let mut neighbours = vec![BTreeSet::new(); points.len()];
    for (site, at) in points.iter().enumerate() {
        let mut others: Vec<usize> = (0..points.len()).filter(|other| *other != site).collect();
        others.sort_by(|a, b| at.squared_distance(points[*a]).total_cmp(&at.squared_distance(points[*b])));
        for other in others.into_iter().take(scenario.sites.neighbours) {
            neighbours[site].insert(other);
            neighbours[other].insert(site);
        }
    }
    let place = |(at, neighbours): (&Point, BTreeSet<usize>)| Place {
        at: *at,
        network: at.cell(scenario.sites.network_m),
        neighbours: neighbours.into_iter().collect(),
        outages: Vec::new(),
    };
    points.iter().zip(neighbours).map(place).collect()
}
