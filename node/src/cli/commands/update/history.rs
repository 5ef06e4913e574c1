//! `godwit history`: lists a container's revisions, and a job's runs.

use clap::Args;
use godwit_api::view::{ContainerView, FleetView, JobRunView, JobView, RevisionState, SlotState};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{moment, or_dash, short, span, table};

use super::authors::{self, Authored};

const RUN_HEADINGS: [&str; 6] = ["DUE", "STARTED", "TOOK", "RESULT", "EXIT CODE", "SITE"];

/// Arguments of `godwit history`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit history web\n  godwit history nightly --runs --json")]
pub struct HistoryArgs {
    /// Container name, id or unique id prefix, or a fleet's name
    pub container: String,
    /// List only the runs of a job, which `--json` otherwise leaves out
    #[arg(long)]
    runs: bool,
}

/// `godwit history`.
pub async fn history(api: &ApiClient, args: &HistoryArgs, out: Out) -> Result<(), CliError> {
    let fleet = godwit_project::client::fleets::named(api, &args.container).await?;
    let runs = async {
        match &fleet {
            Some(fleet) => show_members_runs(api, fleet, out).await,
            None => show_runs(api, &args.container, out).await,
        }
    };
    if args.runs {
        return runs.await;
    }
    let revisions = match &fleet {
        Some(fleet) => authors::of_fleet(api, fleet, out).await,
        None => authors::of_container(api, &args.container, out).await?,
    };
    let headings = ["REVISION", "STATE", "IMAGE", "IMAGE ID", "TIME", "BY", "USER", "CHANGES"];
    out.show(&revisions, |revisions| table(&headings, &revisions.iter().map(row).collect::<Vec<_>>()))?;
    for (number, reason) in
        revisions.iter().filter_map(|Authored { revision: one, .. }| Some((one.revision, one.reason.as_ref()?)))
    {
        out.remark(&format!("revision {number} was rolled back: {reason}"));
    }
    let is_job = match &fleet {
        _ if out.json => false,
        Some(fleet) => fleet.schedule.is_some(),
        None => api.get::<ContainerView>(&["v1", "containers", &args.container], &[]).await?.schedule.is_some(),
    };
    if is_job {
        out.text("\n")?;
        runs.await?;
    }
    Ok(())
}

/// Prints the runs of a fleet's members in one table, or as JSON by each member's name.
async fn show_members_runs(api: &ApiClient, fleet: &FleetView, out: Out) -> Result<(), CliError> {
    let mut jobs = std::collections::BTreeMap::<_, JobView>::new();
    for slot in &fleet.slots {
        match slot.container {
            _ if slot.state == SlotState::Silent => out.remark(&format!("note: the site of {} is silent", slot.name)),
            Some(id) => {
                drop(jobs.insert(&slot.name, api.get(&["v1", "containers", &id.to_string(), "runs"], &[]).await?))
            }
            None => {}
        }
    }
    let mut runs: Vec<_> = jobs.values().flat_map(|job| &job.runs).collect();
    runs.sort_by_key(|run| run.started_ms);
    out.show(&jobs, |_| table(&RUN_HEADINGS, &runs.iter().copied().map(run_row).collect::<Vec<_>>()))
}

async fn show_runs(api: &ApiClient, name: &str, out: Out) -> Result<(), CliError> {
    let job: JobView = api.get(&["v1", "containers", name, "runs"], &[]).await?;
    out.show(&job, |job| table(&RUN_HEADINGS, &job.runs.iter().map(run_row).collect::<Vec<_>>()))?;
    let next = match job.next_ms {
        Some(next) if next > api.answered_at() => format!("the next run is at {} UTC", moment(next)),
        Some(next) => format!("a run has been due since {} UTC", moment(next)),
        None => format!("the job is stopped until `godwit start {name}`"),
    };
    out.remark(&format!("schedule `{}`: {next}", job.schedule.as_str().escape_debug()));
    if let Some(limit) = job.run_timeout_ms {
        out.remark(&format!("a run is stopped after {}", span(godwit_protocol::Millis(limit.0))));
    }
    if !job.waiting_changes.is_empty() {
        let state =
            job.update_failure.map_or("waits for the end of the run".into(), |why| format!("has failed: {why}"));
        out.remark(&format!("an update of {} {state}", job.waiting_changes.join(", ")).replace(char::is_control, " "));
    }
    Ok(())
}

fn run_row(run: &JobRunView) -> Vec<String> {
    vec![
        or_dash(run.due_ms.map(moment)),
        moment(run.started_ms),
        or_dash(run.ended_ms.map(|ended| span(ended.since(run.started_ms)))),
        run.result.map_or("running", |cause| if run.timed_out { "timed out" } else { cause.name() }).replace('-', " "),
        or_dash(run.exit_code.map(|code| code.to_string())),
        or_dash(run.site_name.clone()),
    ]
}

fn row(Authored { revision, actor }: &Authored) -> Vec<String> {
    let state = match revision.state {
        RevisionState::Current => "current",
        RevisionState::Earlier => "earlier",
        RevisionState::Trial => "on trial",
        RevisionState::RolledBack => "rolled back",
        RevisionState::Lost => "lost",
    };
    let back = revision.returns_to.map(|number| format!("back to {number}: ")).unwrap_or_default();
    vec![
        revision.revision.to_string(),
        state.to_owned(),
        revision.image.clone(),
        short(&revision.image_id),
        or_dash(revision.time_ms.map(moment)),
        or_dash(revision.site_name.clone()),
        or_dash(actor.as_ref().map(ToString::to_string)),
        or_dash(Some(back + &revision.changes.join(", ")).filter(|changes| !changes.is_empty())),
    ]
}
