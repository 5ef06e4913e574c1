//! Changes a fleet through a site's API, and follows the sites' work on it.

use std::time::{Duration, Instant};

use godwit_api::error::Kind;
use godwit_api::view::{
    ChangeFleet, ContainerView, FleetChanged, FleetFailure, FleetState, FleetView, SlotState, SlotView,
};
use godwit_protocol::Millis;
use indicatif::{ProgressBar, ProgressFinish};
use reqwest::Method;

use super::ApiClient;
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

const POLL: Duration = Duration::from_millis(300);

/// The time without any change after which a command stops waiting: the longest trial, and some more.
pub const STALL: Millis = Millis(3_900_000);

/// How long a command follows a change.
#[derive(Clone, Copy)]
pub struct Wait {
    /// Whether it returns once the change no longer depends on the site that took it.
    pub until_kept: bool,
    /// The longest time without progress, beyond the rollout's own pauses.
    pub stall: Millis,
}

/// The end of a change that was followed.
pub struct Followed {
    pub fleet: FleetView,
    /// Why the change is not complete at the sites that answer.
    pub failure: Option<CliError>,
}

/// The fleets that the user may see.
pub async fn list(api: &ApiClient) -> Result<Vec<FleetView>, ApiError> {
    api.get(&["v1", "fleets"], &[]).await
}

/// The fleet that a name means in a command that also takes containers. A container that the name means, and that is not that
/// fleet's own first replica, comes first.
pub async fn named(api: &ApiClient, name: &str) -> Result<Option<FleetView>, ApiError> {
    let fleet: FleetView = match api.get(&["v1", "fleets", name], &[]).await {
        Err(ApiError::Refused(problem)) if !matches!(problem.kind, Kind::Unavailable | Kind::Timeout) => {
            return Ok(None);
        }
        found => found?,
    };
    let container = if fleet.tenant.is_some() {
        api.get::<ContainerView>(&["v1", "containers", name], &[]).await.ok()
    } else {
        None
    };
    Ok(container.is_none_or(|one| one.fleet.is_some() || one.foreign).then_some(fleet))
}

/// Sends a change of a fleet, or creates one.
pub async fn change(
    api: &ApiClient,
    fleet: Option<&FleetView>,
    request: &ChangeFleet,
    out: Out,
) -> Result<FleetChanged, ApiError> {
    let id = fleet.map(|fleet| fleet.fleet.to_string());
    let _bar = out.progress("check the fleet").with_finish(ProgressFinish::AndClear);
    api.post(&Vec::from_iter(["v1", "fleets"].into_iter().chain(id.as_deref())), request).await
}

/// Starts the members that were stopped one by one, or have exited. `with_jobs` also gives each job a run.
pub async fn start_members(api: &ApiClient, fleet: &FleetView, with_jobs: bool, out: Out) -> Result<(), ApiError> {
    let idle = if with_jobs && fleet.schedule.is_some() { SlotState::Ready } else { SlotState::Stopped };
    for slot in fleet.slots.iter().filter(|_| fleet.state != FleetState::Stopped) {
        // For a second after its exit a member may still show as serving, so only the start itself tells whether it runs.
        let has_failed = slot.state == SlotState::Failed && slot.revision == Some(fleet.revision);
        let Some(container) = slot.container.filter(|_| slot.state == idle || has_failed) else { continue };
        match api.act(Method::POST, &["v1", "containers", &container.to_string(), "start"], &[]).await {
            // A failed member may be running, unhealthy or between two crashes. Its slot shows the failure in any case.
            Err(_) if has_failed && slot.serves => {}
            Err(error) if has_failed => {
                out.remark(&format!("the failed member {} was not started: {error}", container.short()))
            }
            started => started?,
        }
    }
    Ok(())
}

/// Waits for the sites that answer, and reports each slot's steps on standard error.
pub async fn follow(api: &ApiClient, asked: &FleetView, wait: Wait, out: Out) -> Result<Followed, CliError> {
    let (api, mut progress) = (&api.retrying(), Progress::new(asked, out));
    let (fleet, has_stalled) = loop {
        let fleet: FleetView = api.get(&["v1", "fleets", &asked.fleet.to_string()], &[]).await?;
        let pauses = [fleet.options.update, fleet.options.rollback]
            .map(|its| its.delay_ms.unwrap_or_default().0 + its.monitor_ms.unwrap_or_default().0);
        let has_stalled =
            progress.show(&fleet) > Duration::from_millis(wait.stall.0.saturating_add(pauses[0].max(pauses[1])));
        if fleet.settled || wait.until_kept && fleet.kept || has_stalled {
            break (fleet, has_stalled);
        }
        tokio::time::sleep(POLL).await;
    };
    drop(progress);
    note_absentees(&fleet, out);
    let reason = failure_of(asked, &fleet)
        .or(has_stalled.then(|| "some sites are still at work, and go on by themselves".to_owned()));
    if reason.is_some() {
        print_failures(api, &fleet, out).await;
    }
    let back = if fleet.state == FleetState::Paused { ", or run `godwit rollback`" } else { "" };
    let has = |state: SlotState| fleet.slots.iter().any(|slot| slot.state == state);
    let start = if has(SlotState::Blocked) && has(SlotState::Stopped) {
        format!("start its stopped members with `godwit start {}`, or ", fleet.name)
    } else {
        String::new()
    };
    let remedy =
        format!("`godwit fleets {}` shows each slot; {start}correct it by `update` or `apply`{back}", fleet.name);
    Ok(Followed {
        failure: reason.map(|reason| CliError::Input { what: format!("the fleet {}", fleet.name), reason, remedy }),
        fleet,
    })
}

/// Removes a fleet, and waits until its name is free.
pub async fn remove(api: &ApiClient, fleet: &FleetView, force: bool, out: Out) -> Result<(), ApiError> {
    let (path, mut progress) = (["v1", "fleets", &fleet.fleet.to_string()], Progress::new(fleet, out));
    api.act(Method::DELETE, &path, &[("force", force.to_string())]).await?;
    loop {
        match api.retrying().get::<FleetView>(&path, &[]).await {
            Err(error) if error.is_absent() => return Ok(()),
            found => {
                let found = found?;
                // The validators need half a minute to agree that a site is silent.
                if progress.show(&found) > Duration::from_millis(if found.settled { 60_000 } else { STALL.0 }) {
                    out.remark(&format!("note: {} keeps its name until its last members have left", found.name));
                    return Ok(());
                }
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

fn failure_of(asked: &FleetView, fleet: &FleetView) -> Option<String> {
    let revision = fleet.revision;
    match &fleet.failure {
        Some(why) if revision != asked.revision => Some(format!("{why}; it is rolled back to revision {revision}")),
        None if revision != asked.revision => Some(format!("another command has changed it to revision {revision}")),
        Some(why) if fleet.state == FleetState::Paused && asked.failure.is_none() => {
            Some(format!("{why}; its rollout is paused"))
        }
        _ => Some(
            fleet
                .slots
                .iter()
                .filter(|slot| !slot.is_clients_vacancy())
                .filter(|slot| {
                    slot.reason.is_some() && !(slot.state == SlotState::Failed && asked.slots.contains(slot))
                })
                .map(|slot| format!("\n  {}", slot_line(slot)))
                .collect::<String>(),
        )
        .filter(|lines| !lines.is_empty() && fleet.settled)
        .map(|lines| format!("it has {}:{lines}", fleet.readiness())),
    }
}

fn note_absentees(fleet: &FleetView, out: Out) {
    let behind =
        fleet.slots.iter().filter(|slot| slot.state == SlotState::Asleep && slot.revision != Some(fleet.revision));
    match behind.count() {
        0 if fleet.options.each_client && fleet.slots.is_empty() => {
            out.remark("note: each vehicle gets its member when it attaches")
        }
        0 => {}
        count => {
            out.remark(&format!("note: {count} sleeping member(s) take revision {} when they wake", fleet.revision))
        }
    }
    for slot in fleet.slots.iter().filter(|slot| slot.state == SlotState::Behind && fleet.state != FleetState::Paused) {
        out.remark(&format!("note: {} takes revision {} after its run", slot.name, fleet.revision));
    }
    for slot in fleet.slots.iter().filter(|slot| matches!(slot.state, SlotState::Silent | SlotState::Drained)) {
        let site = slot.site_name.as_deref().unwrap_or_default();
        out.remark(&format!("note: {} catches up when {site} is no longer {}", slot.name, word(&slot.state)));
    }
    if let ([only], true) = (&fleet.keepers[..], fleet.slots.iter().any(|slot| slot.state == SlotState::Silent)) {
        out.remark(&format!("note: until then only {only} has revision {}", fleet.revision));
    }
}

/// Prints the sites' own words for a fleet's failures, if the user may read them.
pub async fn print_failures(api: &ApiClient, fleet: &FleetView, out: Out) {
    let failures = api.get::<Vec<FleetFailure>>(&["v1", "fleets", &fleet.fleet.to_string(), "failures"], &[]).await;
    for FleetFailure { site_name, lines } in failures.unwrap_or_default() {
        lines.iter().for_each(|line| out.remark(&format!("{site_name} | {line}").replace(char::is_control, " ")));
    }
}

/// The state of a fleet or a slot, for people.
pub fn word(state: &impl serde::Serialize) -> String {
    serde_json::json!(state).as_str().unwrap_or_default().replace('-', " ")
}

fn slot_line(SlotView { name, site_name, revision, state, reason, .. }: &SlotView) -> String {
    let site = site_name.as_ref().map(|site| format!(" at {site}")).unwrap_or_default();
    let revision =
        revision.filter(|_| !state.is_changing()).map(|number| format!(", revision {number}")).unwrap_or_default();
    format!(
        "{name}{site}: {}{revision}{}",
        word(state),
        reason.as_ref().map(|why| format!(": {why}")).unwrap_or_default()
    )
}

/// Prints a line for each step of a slot, and keeps a count on a terminal.
struct Progress {
    out: Out,
    bar: ProgressBar,
    lines: Vec<String>,
    changed: Instant,
}

impl Progress {
    fn new(fleet: &FleetView, out: Out) -> Self {
        let bar = out.progress(&fleet.name).with_finish(ProgressFinish::AndClear);
        Self { out, bar, lines: fleet.slots.iter().map(slot_line).collect(), changed: Instant::now() }
    }

    /// Returns the time since the last step.
    fn show(&mut self, fleet: &FleetView) -> Duration {
        let lines: Vec<_> = fleet.slots.iter().filter(|slot| slot.state != SlotState::Waiting).map(slot_line).collect();
        for line in lines.iter().filter(|line| !self.lines.contains(line)) {
            self.out.remark(line);
            self.changed = Instant::now();
        }
        self.lines = lines;
        let FleetView { name, state, revision, slots, .. } = fleet;
        self.bar.set_message(format!(
            "{name}: {}, {} of {} ready with revision {revision}",
            word(state),
            fleet.ready(),
            slots.len()
        ));
        self.changed.elapsed()
    }
}
