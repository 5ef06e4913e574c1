//! `godwit logs`: prints the log of a container, or those of a fleet or a project with a name before each line.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use godwit_api::error::Kind;
use godwit_api::request::LOG_LINES_MAX;
use godwit_api::view::{ContainerState, FleetView, LogItem, LogLine, SlotState, Stream};
use godwit_project::client::{ApiClient, fleets};
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;

use crate::cli::subjects::{self, Parts, ScopeArgs, Subject};

/// The interval at which `--follow` looks for containers that are new or run again.
const POLL: Duration = Duration::from_secs(1);

/// Arguments of `godwit logs`.
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  godwit logs --tail 20 cam\n  godwit logs --follow cam\n  godwit logs -f -n 5 shop"
)]
pub struct LogsArgs {
    /// Container name, id or unique id prefix, or the name of a fleet or a project
    pub container: String,
    /// Print only the last LINES lines of each container
    #[arg(long, short = 'n', value_name = "LINES")]
    pub tail: Option<u32>,
    /// Keep printing new output, also when the container moves
    #[arg(long, short)]
    pub follow: bool,
    #[command(flatten)]
    scope: ScopeArgs,
}

/// One of several containers whose logs are merged.
struct Source {
    id: String,
    name: String,
    /// The width to which its name is padded.
    width: usize,
    runs: bool,
}

/// `godwit logs`: what the container wrote to standard output and error goes to ours.
pub async fn logs(api: &ApiClient, args: &LogsArgs, out: Out) -> Result<(), CliError> {
    let subject = subjects::find(api, &args.container, &args.scope).await?;
    let sources = match &subject {
        Subject::Container { key, .. } => return print_log(api, key, None, (args.tail, args.follow), out).await,
        Subject::Fleet { fleet, .. } => fleets_sources(fleet),
        Subject::Project(project) => projects_sources(project),
    };
    if args.follow {
        return follow_all(api, &subject, sources, args, out).await;
    }
    let mut incomplete = Vec::new();
    for source in sources {
        if !print_source(api, &source, (args.tail, false), out).await? {
            incomplete.push(source.name);
        }
    }
    if incomplete.is_empty() {
        return Ok(());
    }
    Err(CliError::Verdict(format!("these logs are incomplete: {}", incomplete.join(", "))))
}

fn fleets_sources(fleet: &FleetView) -> Vec<Source> {
    let sources = fleet.slots.iter().filter_map(|slot| {
        let runs =
            matches!(slot.state, SlotState::Ready | SlotState::Asleep | SlotState::Updating | SlotState::Starting);
        Some(Source { id: slot.container?.to_string(), name: slot.name.clone(), width: 0, runs })
    });
    sources.collect()
}

fn projects_sources(project: &Parts) -> Vec<Source> {
    let width = project.containers.iter().map(|one| one.name.len()).max().unwrap_or_default();
    let sources = project.containers.iter().map(|one| {
        let runs = matches!(one.state, ContainerState::Running | ContainerState::Moving);
        Source { id: one.container.to_string(), name: one.name.clone(), width, runs }
    });
    sources.collect()
}

/// The containers that a fleet or a project has now; none once it is removed.
async fn present_sources(api: &ApiClient, name: &str, subject: &Subject) -> Result<Option<Vec<Source>>, ApiError> {
    let tenants = match subject {
        Subject::Container { .. } => return Ok(None),
        Subject::Fleet { fleet, .. } => {
            return Ok(fleets::named(api, &fleet.fleet.to_string()).await?.as_ref().map(fleets_sources));
        }
        Subject::Project(project) => project.tenants(),
    };
    let scope = ScopeArgs { all: true, tenant: tenants.first().cloned() };
    match subjects::find(api, name, &scope).await {
        Ok(Subject::Project(project)) if project.tenants() == tenants => Ok(Some(projects_sources(&project))),
        // The name has passed to something else.
        Ok(_) => Ok(None),
        Err(ApiError::Refused(problem)) if matches!(problem.kind, Kind::NotFound | Kind::Conflict) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Follows the logs of all containers, also through restarts and rollouts.
async fn follow_all(
    api: &ApiClient,
    subject: &Subject,
    mut sources: Vec<Source>,
    args: &LogsArgs,
    out: Out,
) -> Result<(), CliError> {
    let read = |source: Source, tail: Option<u32>| async move {
        let printed = print_source(api, &source, (tail, true), out).await;
        printed.map(|_| source.id)
    };
    // Each container so far, with whether its log is being read.
    let (mut seen, mut readers) = (BTreeMap::<String, bool>::new(), FuturesUnordered::new());
    loop {
        for source in sources {
            let tail = match seen.get(&source.id) {
                None => args.tail,
                Some(false) if source.runs => {
                    out.remark(&format!("{0} runs again; `godwit logs {0}` has its first lines", source.name));
                    Some(0)
                }
                Some(_) => continue,
            };
            seen.insert(source.id.clone(), true);
            readers.push(read(source, tail));
        }
        let until = tokio::time::Instant::now() + POLL;
        while let Ok(Some(ended)) = tokio::time::timeout_at(until, readers.next()).await {
            seen.insert(ended?, false);
        }
        tokio::time::sleep_until(until).await;
        let Some(present) = present_sources(&api.retrying(), &args.container, subject).await? else { return Ok(()) };
        sources = present;
    }
}

/// Prints one of several logs, and returns whether it is complete. Its failure is only a warning, so that the others go on.
async fn print_source(api: &ApiClient, source: &Source, part: (Option<u32>, bool), out: Out) -> Result<bool, CliError> {
    match print_log(api, &source.id, Some(source), part, out).await {
        Ok(()) => Ok(true),
        Err(error) if error.is_broken_pipe() => Err(error),
        Err(error) => {
            eprintln!("warning: {}: {error}", source.name);
            Ok(false)
        }
    }
}

/// Prints a container's log; each line of a `source` after its name.
async fn print_log(
    api: &ApiClient,
    container: &str,
    source: Option<&Source>,
    (tail, follow): (Option<u32>, bool),
    out: Out,
) -> Result<(), CliError> {
    let member = source.map(|its| its.name.as_str());
    let prefix = source.map(|its| format!("{:1$} | ", its.name, its.width)).unwrap_or_default();
    let mut query = vec![("follow", follow.to_string())];
    query.extend(tail.map(|tail| ("tail", tail.to_string())));
    let lines = api.json_lines::<LogItem>(&["v1", "containers", container, "logs"], &query, "log lines").await?;
    let mut batches = lines.ready_chunks(LOG_LINES_MAX);
    while let Some(batch) = batches.next().await {
        // The lines that have arrived take one write, unless something else must be printed between them.
        let mut text = String::new();
        for item in batch {
            if let (Ok(LogItem::Line(LogLine { stream: Stream::Stdout, line })), false) = (&item, out.json) {
                text.extend([prefix.as_str(), line, "\n"]);
                continue;
            }
            out.text(&std::mem::take(&mut text))?;
            match item? {
                LogItem::Cut(problem) => return Err(ApiError::Refused(problem).into()),
                LogItem::Line(LogLine { stream, line }) if out.json && member.is_some() => {
                    out.json_line(&serde_json::json!({ "stream": stream, "line": line, "container": member }))?;
                }
                LogItem::Line(line) if out.json => out.json_line(&line)?,
                LogItem::Line(line) => eprintln!("{prefix}{}", line.line),
            }
        }
        out.text(&text)?;
    }
    Ok(())
}
