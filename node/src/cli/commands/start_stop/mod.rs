//! `godwit start`, `stop` and `restart`, for containers, fleets and projects.

mod project;
mod readiness;
mod services;

use clap::Args;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use godwit_api::view::{ChangeFleet, ContainerView, FleetView};
use godwit_project::client::{ApiClient, first_second, fleets};
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use indicatif::ProgressFinish;
use reqwest::Method;

use crate::cli::container_text::done;
use crate::cli::fleet_changes::{WaitArgs, change_service};
use crate::cli::several::Failures;
use crate::cli::subjects::{self, ScopeArgs, Subject};

/// The end of `godwit start --help`.
pub const START_EXAMPLES: &str = "\
Examples:
  godwit start cam
  godwit start shop

A container restarts from its entrypoint and keeps its files. A project starts in the order of `depends_on`.
Its jobs only return to their schedules, and its completed one-shot services stay as they are.
Exit code 1 if a container fails in its first second.";

/// The end of `godwit stop --help`.
pub const STOP_EXAMPLES: &str = "\
Examples:
  godwit stop cam
  godwit stop shop --tenant acme

In a project, a service stops before those that it depends on.";

/// The end of `godwit restart --help`.
pub const RESTART_EXAMPLES: &str = "\
Examples:
  godwit restart cam
  godwit restart shop

A container restarts from its entrypoint and keeps its files. A fleet restarts by a rollout, in which only volumes stay.
A project restarts in the order of `depends_on`, and gives neither its jobs nor its completed one-shot services a run.";

/// Arguments of `godwit start`, `stop` and `restart`.
#[derive(Args, Debug)]
pub struct NameArgs {
    /// Container name, id or unique id prefix, or the name of a fleet or a project
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// One of the three commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Start,
    Stop,
    Restart,
}

impl Verb {
    /// The command's name, which is also that of a container's route.
    const fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
        }
    }

    const fn participle(self) -> &'static str {
        match self {
            Self::Start => "started",
            Self::Stop => "stopped",
            Self::Restart => "restarted",
        }
    }
}

/// `godwit start`, `stop` and `restart`.
pub async fn run(api: &ApiClient, verb: Verb, args: &NameArgs, out: Out) -> Result<(), CliError> {
    let (mut failures, mut watches) = (Failures::default(), FuturesOrdered::new());
    let report = |failures: &mut Failures, (name, answer): (&String, Result<(), ApiError>)| {
        failures.check(name, answer)?.map_or(Ok(()), |()| done(out, name, verb.participle()))
    };
    for name in &args.containers {
        let changed = match subjects::find(api, name, &args.scope).await {
            Ok(Subject::Container { key, hides_project }) => {
                if hides_project {
                    out.remark(&format!("note: {name} is a container; `--all` {}s the project {name}", verb.name()));
                }
                change_container(api, verb, &key, name, args.wait, out).await
            }
            Ok(Subject::Fleet { fleet, .. }) => {
                change_fleet(api, verb, &fleet, verb == Verb::Start, args.wait, out).await.map(|()| None)
            }
            Ok(Subject::Project(parts)) => {
                project::change(api, verb, &parts, &mut failures, args.wait, out).await?;
                continue;
            }
            Err(error) => Err(error),
        };
        match changed {
            Ok(Some(started)) => {
                // The next container starts meanwhile.
                let api = api.clone();
                let watch = tokio::spawn(async move { watch(&api, &started).await });
                watches.push_back(watch.map(move |watched| (name, watched.expect("a watch does not panic"))));
            }
            changed => report(&mut failures, (name, changed.map(drop)))?,
        }
        while let Some(Some(watched)) = watches.next().now_or_never() {
            report(&mut failures, watched)?;
        }
    }
    while let Some(watched) = watches.next().await {
        report(&mut failures, watched)?;
    }
    failures.finish()
}

/// Changes a container. If its first second is to be [watched](watch), returns it as it was before.
async fn change_container(
    api: &ApiClient,
    verb: Verb,
    key: &str,
    name: &str,
    wait: WaitArgs,
    out: Out,
) -> Result<Option<ContainerView>, ApiError> {
    let _bar = out.progress(&format!("{} {name}", verb.name())).with_finish(ProgressFinish::AndClear);
    // If the container cannot be read, the change itself says why.
    let before =
        if verb == Verb::Stop || wait.no_wait { None } else { api.get(&["v1", "containers", key], &[]).await.ok() };
    api.act(Method::POST, &["v1", "containers", key, verb.name()], &[]).await.map(|()| before)
}

async fn watch(api: &ApiClient, before: &ContainerView) -> Result<(), ApiError> {
    first_second::watch(api, before, before.ending.as_ref()).await
}

/// Changes a fleet, and waits for its members. With `runs_jobs`, each member that is a job gets a run.
async fn change_fleet(
    api: &ApiClient,
    verb: Verb,
    fleet: &FleetView,
    runs_jobs: bool,
    wait: WaitArgs,
    out: Out,
) -> Result<(), ApiError> {
    if verb != Verb::Stop {
        fleets::start_members(api, fleet, runs_jobs, out).await?;
    }
    let request =
        ChangeFleet { stopped: Some(verb == Verb::Stop), restart: verb == Verb::Restart, ..ChangeFleet::default() };
    change_service(api, fleet, &request, wait, out).await
}
