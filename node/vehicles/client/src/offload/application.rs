//! The file that describes an application: its tasks, the device, and the sites to which tasks may go.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;

/// The most bytes of the file, and its most tasks and sites.
pub(super) const FILE_MAX: u64 = 1 << 20;
const TASKS_MAX: usize = 1_024;
const SITES_MAX: usize = 64;

/// An application.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Application {
    #[serde(default)]
    pub(super) device: Device,
    #[serde(default, rename = "site")]
    pub(super) sites: Vec<Site>,
    #[serde(rename = "task")]
    pub(super) tasks: Vec<Task>,
    /// The file's directory, against which paths are resolved.
    #[serde(skip)]
    pub(super) directory: PathBuf,
    #[serde(skip)]
    pub(super) work: super::work::LearntWork,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Device {
    /// On the same scale as the speeds of the sites.
    pub speed: f64,
    pub compute_watts: f64,
    pub radio_watts: f64,
    pub idle_watts: f64,
    /// The response time that one joule is worth.
    pub ms_per_joule: f64,
}

impl Default for Device {
    fn default() -> Self {
        Self { speed: 1.0, compute_watts: 4.0, radio_watts: 1.5, idle_watts: 0.5, ms_per_joule: 100.0 }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Site {
    /// The site's `ingress_listen`, as HOST:PORT.
    pub address: String,
    #[serde(default = "one")]
    pub speed: f64,
    /// The link's bandwidth in Mbit/s.
    #[serde(default = "twenty")]
    pub mbit: f64,
}

const fn one() -> f64 {
    1.0
}

const fn twenty() -> f64 {
    20.0
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Task {
    pub name: String,
    /// A guess of its time at speed 1, until it has run.
    #[serde(default)]
    pub work_ms: f64,
    /// The tasks whose outputs, in this order, follow `input` in its input.
    #[serde(default)]
    pub after: Vec<String>,
    pub input: Option<PathBuf>,
    /// The expected size of its output.
    #[serde(default)]
    pub output_bytes: u32,
    /// The program that runs it on the device, from standard input to standard output.
    #[serde(default)]
    pub command: Vec<String>,
    /// The published service that runs it at a site. Without one it may not leave the device.
    pub service: Option<String>,
    pub workload: Option<String>,
    /// The path to which its input is posted.
    pub path: Option<String>,
    pub deadline_ms: Option<u64>,
}

impl Application {
    /// Reads and checks a file.
    ///
    /// # Errors
    /// Names the file, and what is wrong in it.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let read = || {
            ensure!(std::fs::metadata(path)?.len() <= FILE_MAX, "it is larger than 1 MiB");
            let text = String::from_utf8(std::fs::read(path)?).ok().filter(|text| !text.contains('\0'));
            let mut application: Self = toml::from_str(&text.context("it is not UTF-8: save it as UTF-8")?)?;
            application.directory = std::path::absolute(path)?.parent().map(Path::to_owned).unwrap_or_default();
            application.check()?;
            application.work = super::work::LearntWork::of(path, &application.tasks);
            Ok(application)
        };
        read().with_context(|| format!("read the application {}", path.display()))
    }

    /// Stores the work that the tasks have shown in their runs, beside the application's file.
    ///
    /// # Errors
    /// Names the file that cannot be written.
    pub fn save_work(&self) -> anyhow::Result<()> {
        self.work.save()
    }

    fn check(&self) -> anyhow::Result<()> {
        ensure!(self.tasks.len() <= TASKS_MAX, "it has more than {TASKS_MAX} tasks");
        ensure!(self.sites.len() <= SITES_MAX, "it has more than {SITES_MAX} sites");
        let Device { speed, compute_watts, radio_watts, idle_watts, ms_per_joule } = self.device;
        let rates = self.sites.iter().flat_map(|site| [site.speed, site.mbit]).chain([speed]);
        ensure!(
            rates.into_iter().all(|rate| rate.is_finite() && rate > 0.0),
            "each `speed` and `mbit` must be above 0"
        );
        let mut amounts =
            self.tasks.iter().map(|task| task.work_ms).chain([compute_watts, radio_watts, idle_watts, ms_per_joule]);
        ensure!(
            amounts.all(|amount| amount.is_finite() && amount >= 0.0),
            "work, watts and `ms_per_joule` must not be negative"
        );
        for Site { address, .. } in &self.sites {
            let is_valid =
                address.rsplit_once(':').is_some_and(|(host, port)| !host.contains('/') && port.parse::<u16>().is_ok());
            ensure!(is_valid, "the site address `{address}` is not HOST:PORT, such as 192.0.2.7:4181");
        }
        let mut names = BTreeSet::new();
        for Task { name, command, service, path, .. } in &self.tasks {
            let is_plain = name.chars().all(|c| c.is_alphanumeric() || "-_".contains(c)) && !name.is_empty();
            ensure!(is_plain, "the task name `{name}` may have only letters, digits, `-` and `_`");
            ensure!(names.insert(name), "two tasks are named `{name}`");
            ensure!(
                !command.is_empty() || service.is_some(),
                "the task `{name}` needs a `command`, a `service`, or both"
            );
            ensure!(path.as_ref().is_none_or(|path| path.starts_with('/')), "the `path` of `{name}` must begin with /");
        }
        if let Some(unknown) = self.tasks.iter().flat_map(|task| &task.after).find(|before| !names.contains(before)) {
            bail!("`after` names `{unknown}`, which is not a task");
        }
        self.stages().map(drop)
    }

    /// The tasks in groups that depend only on earlier groups.
    pub(super) fn stages(&self) -> anyhow::Result<Vec<Vec<&Task>>> {
        let (mut stages, mut done, mut left) = (Vec::new(), BTreeSet::new(), self.tasks.iter().collect::<Vec<_>>());
        while let Some(first) = left.first() {
            let name = &first.name;
            let (ready, rest): (Vec<&Task>, _) =
                left.iter().partition(|task| task.after.iter().all(|before| done.contains(before)));
            ensure!(!ready.is_empty(), "the task `{name}` waits for a cycle of `after`");
            done.extend(ready.iter().map(|task| &task.name));
            stages.push(ready);
            left = rest;
        }
        Ok(stages)
    }
}
