//! `godwit drain`: empties a site, and reports the containers that remain.

use std::time::Duration;

use clap::Args;
use godwit_api::view::{
    ContainerView, DependentConnections, DrainDeadline, DrainOutcome, DrainReport, DrainedContainer, Draining, SiteView,
};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::{Millis, SiteId};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cli::drain_report::{self, connections_text, held_lines, outcomes_text};
use crate::cli::drained_volumes;
use crate::cli::draining::{DrainProgress, POLL, Remaining, copies_at, one_way_notes, request, site_id};
use crate::cli::losses::EarlierLosses;
use crate::cli::offers::stayed;
use crate::cli::transfers::show_moves_from;

/// Arguments of `godwit drain`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit drain
  godwit drain faro --timeout 30m
  godwit drain --deadline 2m
  godwit drain --status
  godwit drain --off

The command waits until the site is empty. Exit code 1 if a container or a volume is left, even a stopped container, or if a move
has lost memory. The drain lasts until `--off`, also after a failure or Ctrl-C.

With `--deadline` each container moves with its memory if it can in time, or else with a restart if it allows that. The others
are stopped before the deadline, and start again after `--off` or a boot. The exit code is then 1.")]
pub struct DrainArgs {
    /// Site name, id or unique id prefix [default: this site]
    pub site: Option<String>,
    /// Stop draining and accept containers again
    #[arg(long)]
    pub off: bool,
    /// Wait until the containers have left, and none needs the site's checkpoints, which is the default
    #[arg(long, short, conflicts_with_all = ["off", "no_wait"])]
    pub wait: bool,
    /// Return once the drain has begun
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = input::span)]
    pub timeout: Millis,
    /// Also wait until no connection passes through the site
    #[arg(long, conflicts_with_all = ["off", "no_wait"])]
    pub wait_connections: bool,
    /// The time until the machine goes away, such as 2m
    #[arg(long, value_name = "TIME", value_parser = input::span, conflicts_with_all = ["off", "timeout"])]
    pub deadline: Option<Millis>,
    /// The machine comes back after the deadline: containers that cannot move sleep on its disk, and volumes stay
    #[arg(long, requires = "deadline")]
    pub comes_back: bool,
    /// Only show the connections that depend on the site, and the outcomes of its last shutdown or deadline
    #[arg(long, conflicts_with_all = ["off", "wait", "no_wait", "wait_connections", "deadline", "timeout"])]
    pub status: bool,
}

/// The output of a drain without a deadline.
#[derive(Serialize)]
struct Drained<'a> {
    #[serde(flatten)]
    draining: &'a Draining,
    /// None if the site cannot count them.
    connections: Option<&'a [DependentConnections]>,
}

/// `godwit drain`.
pub async fn drain(api: &ApiClient, args: &DrainArgs, out: Out) -> Result<(), CliError> {
    let site = args.site.as_deref();
    if args.status {
        return out
            .show(&drain_report::read(api, site).await?, |report| outcomes_text(report) + &connections_text(report));
    }
    if args.off {
        return out.show(&request(api, site, false).await?, |_| "the site accepts containers again\n".to_owned());
    }
    let earlier = EarlierLosses::read(api).await;
    match args.deadline {
        Some(within) => drain_by(api, args, within, out).await?,
        None => drain_until_empty(api, args, out).await?,
    }
    if args.no_wait {
        return Ok(());
    }
    let api = &api.retrying();
    if let Some(ports) = kept_ports(api, site).await {
        out.remark(&format!(
            "note: the site stays the home of these ports, which do not answer there while it is off: {ports}; \
             `godwit update NAME --port-home SITE` gives them another"
        ));
    }
    earlier.check(api, site_id(api, site).await?).await
}

/// The ports that stay at a drained site. They are only a note, so a failure to list them is none of the drain.
async fn kept_ports(api: &ApiClient, site: Option<&str>) -> Option<String> {
    let (id, sites) = (site_id(api, site).await.ok()??, api.get::<Vec<SiteView>>(&["v1", "sites"], &[]).await.ok()?);
    let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await.ok()?;
    godwit_project::deployment::ports::kept_at(&sites.iter().find(|view| view.site == id)?.name, &containers)
}

async fn drain_until_empty(api: &ApiClient, args: &DrainArgs, out: Out) -> Result<(), CliError> {
    let (site, begun, waits) = (args.site.as_deref(), Instant::now(), !args.no_wait);
    let left = || Duration::from_millis(if waits { args.timeout.0 } else { 0 }).saturating_sub(begun.elapsed());
    let mut draining = request(api, site, true).await?;
    let leaving = draining.containers.clone();
    let patient = &if waits { api.retrying() } else { api.clone() };
    let remaining = if waits {
        show_moves_from(api, site, out, follow(patient, args, &mut draining, out)).await?
    } else {
        Remaining::of(api, &draining).await?
    };
    let report = if args.wait_connections {
        Some(drain_report::follow(patient, site, (left(), remaining.is_done()), out).await?)
    } else {
        let warn =
            |error: &CliError| out.remark(&format!("cannot count the connections that depend on the site: {error}"));
        drain_report::read(api, site).await.inspect_err(warn).ok()
    };
    let connections = report.as_ref().map(|report| &report.connections[..]);
    let warning = report.as_ref().map(connections_text).unwrap_or_default();
    out.show(&Drained { draining: &draining, connections }, |_| remaining.text() + &warning)?;
    report.iter().filter(|_| !waits).flat_map(held_lines).for_each(|line| out.remark(&line));
    stayed(&remaining.offers).iter().chain(&one_way_notes(patient, &leaving).await).for_each(|note| out.remark(note));
    let has_data = keeps_data(patient, args, left(), out).await?;
    judge(args, remaining.is_done() && !has_data, connections.unwrap_or_default())?;
    // The member of a fleet of every site belongs to this site.
    let stopped = remaining.containers.iter().filter(|one| waits && !one.every_site).map(|one| one.name.as_str());
    let names = stopped.collect::<Vec<_>>().join(", ").replace(char::is_control, " ");
    if names.is_empty() {
        return Ok(());
    }
    Err(CliError::Verdict(format!(
        "these containers do not run and cannot move, so their files are still at the site: {names}; change their \
         constraints with `godwit update`, or remove them. The site keeps draining"
    )))
}

async fn drain_by(api: &ApiClient, args: &DrainArgs, within: Millis, out: Out) -> Result<(), CliError> {
    let (site, waits) = (drain_report::site_name(api, args.site.as_deref()).await?, !args.no_wait);
    let deadline = DrainDeadline { within_ms: within.0, comes_back: args.comes_back };
    let begun = Instant::now();
    let draining: Draining = api.post(&["v1", "sites", &site, "drain-deadline"], &deadline).await?;
    let api = &if waits { api.retrying() } else { api.clone() };
    let wait = |span_ms| Duration::from_millis(if waits { span_ms } else { 0 });
    let following = drain_report::follow(api, Some(&site), (wait(within.0), args.wait_connections), out);
    let report = show_moves_from(api, Some(&site), out, following).await?;
    out.show(&report, |report| outcomes_text(report) + &connections_text(report))?;
    let wanted = Duration::from_millis(within.0).saturating_sub(begun.elapsed() + POLL);
    if report.deadline_in_ms.is_some_and(|left| Duration::from_millis(left) < wanted) {
        out.remark("the site keeps its earlier deadline; to postpone that, first run `godwit drain --off`");
    }
    one_way_notes(api, &draining.containers).await.iter().for_each(|note| out.remark(note));
    let has_data = !args.comes_back && keeps_data(api, args, wait(report.deadline_in_ms.unwrap_or(0)), out).await?;
    if waits {
        check_outcomes(api, &report, args.comes_back).await?;
    }
    judge(args, !has_data, &report.connections)
}

/// Fails if a drain with a deadline has left a container at the site. A machine that comes back may keep those that lose nothing.
async fn check_outcomes(api: &ApiClient, report: &DrainReport, comes_back: bool) -> Result<(), CliError> {
    let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    let is_left = |one: &&DrainedContainer| match one.outcome {
        DrainOutcome::Moved | DrainOutcome::Restarted => false,
        DrainOutcome::Pending | DrainOutcome::Stopped | DrainOutcome::Protected => true,
        DrainOutcome::Asleep => !comes_back,
        // The member of a fleet of every site belongs to this site.
        DrainOutcome::Stays => {
            !comes_back && containers.iter().any(|its| its.container == one.container && !its.every_site)
        }
    };
    let left: Vec<_> = report.outcomes.iter().filter(is_left).map(ToString::to_string).collect();
    if left.is_empty() {
        return Ok(());
    }
    let left = left.join("; ").replace(char::is_control, " ");
    Err(CliError::Verdict(format!("not all containers have left: {left}; the site keeps draining")))
}

/// Waits for the kept volumes, and names those and the checkpoints that only this site has. Returns whether there are any.
async fn keeps_data(api: &ApiClient, args: &DrainArgs, wait: Duration, out: Out) -> Result<bool, CliError> {
    let site = args.site.as_deref();
    let copies = copies_at(api, site).await;
    let copies = if args.no_wait { copies.unwrap_or_default() } else { copies? };
    if !copies.is_empty() {
        out.remark(&format!("keep the site on: it still has the only checkpoint of {}", copies.join(", ")));
    }
    let kept = drained_volumes::remaining(api, site, wait, out).await;
    let kept = if args.no_wait { kept.unwrap_or_default() } else { kept? };
    if let Some(kept) = &kept {
        out.remark(&format!("these volumes have no container, and are still at the site: {kept}"));
    }
    Ok(!copies.is_empty() || kept.is_some())
}

/// Fails if the command has waited for more than the drain has reached.
fn judge(args: &DrainArgs, is_done: bool, connections: &[DependentConnections]) -> Result<(), CliError> {
    if !args.no_wait && !is_done {
        return Err(CliError::Verdict("the site is not empty yet; it keeps draining".to_owned()));
    }
    if args.wait_connections && !connections.is_empty() {
        return Err(CliError::Verdict("connections still depend on the site; it keeps draining".to_owned()));
    }
    Ok(())
}

/// Waits for the end of a drain or the timeout, and updates `draining`.
async fn follow(api: &ApiClient, args: &DrainArgs, draining: &mut Draining, out: Out) -> Result<Remaining, CliError> {
    let (site, begun) = (args.site.as_deref(), Instant::now());
    let (id, mut progress) = (site_id(api, site).await?, DrainProgress::new(out));
    let mut remaining = Remaining::of(api, draining).await?;
    let mut was_announced = false;
    while begun.elapsed() < Duration::from_millis(args.timeout.0) {
        if remaining.is_stuck() {
            break;
        }
        // Checkpoints are read before containers, because a takeover turns the one into the other.
        let copies = if remaining.is_done() { Some(copies_at(api, site).await?) } else { None };
        match copies.as_deref() {
            Some([]) => {}
            Some(names) => progress.copies(names),
            None => progress.containers(api, &remaining).await,
        }
        let seems_empty = copies.is_some_and(|names| names.is_empty());
        if !seems_empty {
            sleep(POLL).await;
            remaining = Remaining::read(api, |container| Some(container.owner) == id).await?;
            draining.containers = remaining.containers.iter().map(|one| one.container).collect();
        }
        // The request below would undo another operator's `--off`.
        match announced_drain(api, id).await? {
            Some(false) if was_announced => return Err(CliError::Verdict("the drain was ended by `--off`".to_owned())),
            announced => was_announced |= announced == Some(true),
        }
        // Only the answer to a request lists the containers that arrive or are in post-copy.
        if remaining.is_done() || remaining.is_stuck() {
            *draining = request(api, site, true).await?;
            remaining = Remaining::of(api, draining).await?;
        }
        if seems_empty && remaining.is_done() {
            break;
        }
    }
    Ok(remaining)
}

/// Whether a site announces that it is draining; none without a recent announcement.
async fn announced_drain(api: &ApiClient, site: Option<SiteId>) -> Result<Option<bool>, CliError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    Ok(sites.into_iter().find(|one| Some(one.site) == site).and_then(|one| Some(one.announced?.draining)))
}
