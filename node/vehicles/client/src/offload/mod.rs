//! Runs an application's graph of tasks, each on the device, at an edge site or in the cloud.
//!
//! A task that fails at one place is run again at the next best, so a task that may leave must be safe to repeat.

mod application;
mod choice;
mod ingress;
mod work;

use std::collections::BTreeMap;
use std::fmt;
use std::process::Stdio;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::Instant;

pub use application::Application;
use application::Task;
use choice::{Demand, Place};

/// The most bytes of a task's input file, and of its output.
const DATA_MAX: usize = 256 << 20;

/// The tasks that run at a time.
const CONCURRENT_MAX: usize = 8;

/// The result of one task.
#[derive(Debug, Serialize)]
pub struct TaskReport {
    /// The task's name.
    pub task: String,
    /// `local`, `edge` or `cloud`.
    pub place: &'static str,
    /// The site's name.
    pub site: Option<String>,
    /// The predicted response time at that place.
    pub predicted_ms: f64,
    /// The predicted energy of the device.
    pub predicted_joules: f64,
    /// The response time with all failed attempts; none in a plan.
    pub took_ms: Option<f64>,
    /// The places that could not be used, each with its cause.
    pub failures: Vec<String>,
    /// Whether no other task takes its output.
    pub is_last: bool,
    /// Its output.
    #[serde(skip)]
    pub output: Bytes,
}

impl fmt::Display for TaskReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let site = self.site.as_ref().map(|site| format!(" at {site}")).unwrap_or_default();
        write!(f, "{}: {}{site}, ", self.task, self.place)?;
        if self.predicted_ms > 0.0 {
            write!(f, "predicted {:.0} ms and {:.2} J", self.predicted_ms, self.predicted_joules)?;
        } else {
            write!(f, "not measured yet")?;
        }
        self.took_ms.iter().try_for_each(|ms| write!(f, ", took {ms:.0} ms"))?;
        self.failures.iter().try_for_each(|failure| write!(f, "\n  not at {failure}"))
    }
}

impl Application {
    /// Runs all tasks, or with `only_plan` only chooses their places. `done` is called after each.
    ///
    /// # Errors
    /// Names the task that has failed at every place, with each cause.
    pub async fn run(&self, only_plan: bool, done: impl Fn(&TaskReport)) -> anyhow::Result<Vec<TaskReport>> {
        let mut reports: Vec<TaskReport> = Vec::new();
        for stage in self.stages()? {
            let outputs: BTreeMap<&str, &Bytes> =
                reports.iter().map(|report| (report.task.as_str(), &report.output)).collect();
            let running =
                stream::iter(stage).map(|task| self.run_task(task, &outputs, only_plan)).buffered(CONCURRENT_MAX);
            let finished: Vec<TaskReport> = running.inspect_ok(&done).try_collect().await?;
            reports.extend(finished);
        }
        Ok(reports)
    }

    async fn run_task(
        &self,
        task: &Task,
        outputs: &BTreeMap<&str, &Bytes>,
        only_plan: bool,
    ) -> anyhow::Result<TaskReport> {
        let (begun, input) = (Instant::now(), self.input(task, outputs)?);
        let planned = self.tasks.iter().filter(|other| only_plan && task.after.contains(&other.name));
        let size = input.len() + planned.map(|other| other.output_bytes as usize).sum::<usize>();
        let demand = Demand { work: self.work.of_task(task), bytes: size + task.output_bytes as usize };
        let sites = if task.service.is_some() { self.sites.as_slice() } else { &[] };
        let probes = join_all(sites.iter().map(|site| ingress::probe(&site.address))).await;
        let (mut places, mut failures) =
            (Vec::from_iter((!task.command.is_empty()).then_some(Place::Device)), Vec::new());
        for (site, probe) in sites.iter().zip(&probes) {
            match probe {
                Ok(probe) => places.push(Place::Site(site, probe)),
                Err(error) => failures.push(format!("{}: {error:#}", site.address)),
            }
        }
        while let Some(index) = choice::best(&self.device, demand, &places) {
            let (chosen, started) = (places.remove(index), Instant::now());
            let result = match chosen {
                _ if only_plan => Ok(Bytes::new()),
                Place::Device => self.run_locally(task, &input).await,
                Place::Site(site, _) => ingress::call(&site.address, task, input.clone()).await,
            };
            let (place, site) = match chosen {
                Place::Device => ("local", None),
                Place::Site(_, probe) => (probe.class.name(), Some(probe.name.clone())),
            };
            let estimate = chosen.estimate(&self.device, demand);
            match result {
                Ok(output) => {
                    if !only_plan {
                        let ms = started.elapsed().as_secs_f64() * 1e3;
                        self.work.note(task, chosen, chosen.work_ms(&self.device, size + output.len(), ms));
                    }
                    return Ok(TaskReport {
                        task: task.name.clone(),
                        place,
                        site,
                        predicted_ms: estimate.ms,
                        predicted_joules: estimate.joules,
                        took_ms: (!only_plan).then(|| begun.elapsed().as_secs_f64() * 1e3),
                        failures,
                        is_last: self.tasks.iter().all(|other| !other.after.contains(&task.name)),
                        output,
                    });
                }
                Err(error) => failures.push(format!("{}: {error:#}", site.as_deref().unwrap_or("the device"))),
            }
        }
        ensure!(!failures.is_empty(), "the task `{}` has no `command`, and the application has no [[site]]", task.name);
        bail!("the task `{}` has failed at every place: {}", task.name, failures.join("; "))
    }

    fn input(&self, task: &Task, outputs: &BTreeMap<&str, &Bytes>) -> anyhow::Result<Bytes> {
        let mut input = Vec::new();
        if let Some(path) = task.input.as_ref().map(|path| self.directory.join(path)) {
            let mut read = || {
                std::io::Read::read_to_end(
                    &mut std::io::Read::take(std::fs::File::open(&path)?, DATA_MAX as u64 + 1),
                    &mut input,
                )?;
                ensure!(input.len() <= DATA_MAX, "it is larger than 256 MiB");
                Ok(())
            };
            read().with_context(|| format!("read {}, the input of `{}`", path.display(), task.name))?;
        }
        task.after
            .iter()
            .filter_map(|name| outputs.get(name.as_str()))
            .for_each(|output| input.extend_from_slice(output));
        Ok(input.into())
    }

    async fn run_locally(&self, task: &Task, input: &[u8]) -> anyhow::Result<Bytes> {
        let (program, arguments) = task.command.split_first().context("no command")?;
        let mut command = Command::new(program);
        command
            .args(arguments)
            .current_dir(&self.directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("start {program}"))?;
        let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).context("open the pipes")?;
        // A program may exit without reading its input.
        let write = async move { drop(stdin.write_all(input).await) };
        let read = async move {
            let mut output = Vec::new();
            stdout.take(DATA_MAX as u64 + 1).read_to_end(&mut output).await.map(|_| output)
        };
        let output = tokio::join!(write, read).1?;
        ensure!(output.len() <= DATA_MAX, "the output of {program} is larger than 256 MiB");
        let status = child.wait().await?;
        ensure!(status.success(), "{program} ended with {status}");
        Ok(output.into())
    }
}
