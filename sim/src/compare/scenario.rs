//! The scenario file: sites, users and failures, each from a trace or from a generator.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde::Deserialize;

/// A scenario. `sim/scenarios/README.md` describes the keys.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Scenario {
    /// The title of the report.
    pub name: String,
    /// The simulated time of one run.
    pub seconds: u32,
    /// The runs of each policy.
    pub seeds: u32,
    pub(super) tune_share: f64,
    pub(super) commit_ms: u32,
    pub(super) link_mbit: u32,
    pub(super) sites: Sites,
    pub(super) users: Users,
    pub(super) failures: Option<Failures>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Sites {
    pub file: Option<PathBuf>,
    pub count: u32,
    pub spacing_m: f64,
    pub network_m: f64,
    pub neighbours: usize,
    pub cores: f64,
    pub burst_share: f64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Users {
    pub vehicles: Option<PathBuf>,
    pub positions: Option<PathBuf>,
    pub count: u32,
    pub speed_mps: f64,
    pub share: f64,
    pub tracked_share: f64,
    pub report_s: u32,
    pub cpu: f64,
    pub memory_mb: u32,
    pub service_ms: f64,
    pub deadlines_ms: Vec<u32>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Failures {
    pub file: Option<PathBuf>,
    pub system: u32,
    pub per_day: f64,
    pub day_s: u32,
}

impl Default for Scenario {
    fn default() -> Self {
        let (sites, users) = Default::default();
        Self {
            name: "Scenario".to_owned(),
            seconds: 1_800,
            seeds: 5,
            tune_share: 0.4,
            commit_ms: 60,
            link_mbit: 1_000,
            sites,
            users,
            failures: None,
        }
    }
}

impl Default for Sites {
    fn default() -> Self {
        Self { file: None, count: 25, spacing_m: 300.0, network_m: 900.0, neighbours: 64, cores: 8.0, burst_share: 0.1 }
    }
}

impl Default for Users {
    fn default() -> Self {
        Self {
            vehicles: None,
            positions: None,
            count: 100,
            speed_mps: 0.0,
            share: 1.0,
            tracked_share: 1.0,
            report_s: 1,
            cpu: 0.25,
            memory_mb: 64,
            service_ms: 2.0,
            deadlines_ms: vec![20, 50, 100],
        }
    }
}

impl Default for Failures {
    fn default() -> Self {
        Self { file: None, system: 2, per_day: 0.05, day_s: 20 }
    }
}

impl Scenario {
    /// Reads and checks a file.
    ///
    /// # Errors
    /// Names the file and the key.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let read = || {
            ensure!(std::fs::metadata(path)?.len() <= 1 << 20, "it is larger than 1 MiB");
            Self::parse(&std::fs::read_to_string(path)?)
        };
        read().with_context(|| format!("read the scenario {}", path.display()))
    }

    /// Parses and checks a file's text.
    ///
    /// # Errors
    /// Names the key.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let scenario: Self = toml::from_str(text)?;
        let Self { sites, users, .. } = &scenario;
        let failures = scenario.failures.clone().unwrap_or_default();
        let ranges = [
            ("seconds", scenario.seconds.into(), 1.0, 86_400.0),
            ("seeds", scenario.seeds.into(), 1.0, 1_000.0),
            ("tune_share", scenario.tune_share, 0.05, 0.95),
            ("commit_ms", scenario.commit_ms.into(), 1.0, 5_000.0),
            ("link_mbit", scenario.link_mbit.into(), 1.0, 1e6),
            ("sites.count", sites.count.into(), 2.0, 5_000.0),
            ("sites.spacing_m", sites.spacing_m, 10.0, 1e5),
            ("sites.network_m", sites.network_m, 1.0, 1e7),
            ("sites.neighbours", sites.neighbours as f64, 4.0, 5_000.0),
            ("sites.cores", sites.cores, 0.1, 1_024.0),
            ("sites.burst_share", sites.burst_share, 0.0, 1.0),
            ("users.count", users.count.into(), 1.0, 100_000.0),
            ("users.speed_mps", users.speed_mps, 0.0, 100.0),
            ("users.share", users.share, 0.001, 1.0),
            ("users.tracked_share", users.tracked_share, 0.0, 1.0),
            ("users.report_s", users.report_s.into(), 1.0, 60.0),
            ("users.cpu", users.cpu, 0.01, 64.0),
            ("users.memory_mb", users.memory_mb.into(), 1.0, 65_536.0),
            ("users.service_ms", users.service_ms, 0.01, 1e5),
            ("failures.per_day", failures.per_day, 0.001, 2.0),
            ("failures.day_s", failures.day_s.into(), 1.0, 86_400.0),
        ];
        for (key, value, least, most) in ranges {
            ensure!((least..=most).contains(&value), "`{key}` must be from {least} to {most}");
        }
        ensure!(!users.deadlines_ms.is_empty(), "`users.deadlines_ms` is empty");
        ensure!(
            users.vehicles.is_none() || users.positions.is_none(),
            "give `users.vehicles` or `users.positions`, not both"
        );
        ensure!(
            users.positions.is_some() == sites.file.is_some(),
            "`users.positions` and `sites.file` need each other"
        );
        Ok(scenario)
    }

    /// The scenario with a seeded generator in place of each trace.
    #[must_use]
    pub fn generated(mut self) -> Self {
        (self.sites.file, self.users.vehicles, self.users.positions) = (None, None, None);
        self.failures.iter_mut().for_each(|failures| failures.file = None);
        self
    }
}
