//! The flags of a fleet's policies, and the run of a change of a fleet, for the commands that take a fleet's name.

use clap::Args;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{
    ChangeFleet, FailureAction, FleetChanged, FleetOptions, FleetState, FleetView, RevisionOutcome, RolloutOptions,
    SlotState, UpdateOrder,
};
use godwit_options::error::chain;
use godwit_project::client::ApiClient;
use godwit_project::client::fleets::{self, Followed, STALL, Wait};
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::Millis;

/// The heading of the flags that concern fleets.
pub const HEADING: &str = "Fleets";

/// The ids of the flags of [`PolicyArgs`].
pub const POLICY_FLAGS: [&str; 7] = [
    "max_per_site",
    "replace_after",
    "update_order",
    "update_parallelism",
    "update_delay",
    "update_monitor",
    "update_failure_action",
];

/// The flags of a fleet's policies.
#[derive(Args, Clone, Copy, Debug)]
pub struct PolicyArgs {
    /// The most replicas at one site; 0 for any number [default: 0]
    #[arg(long, value_name = "N", help_heading = HEADING)]
    max_per_site: Option<u16>,
    /// Replace a replica whose site is silent for so long, although it may still run there; 0 for never [default: 0]
    #[arg(long, value_name = "TIME", value_parser = input::duration, help_heading = HEADING)]
    replace_after: Option<Millis>,
    /// The order of an update; in `godwit update` also for a single stateless container [default: stop-first]
    #[arg(long, value_enum, value_name = "ORDER", help_heading = HEADING)]
    update_order: Option<UpdateOrder>,
    /// The members that are updated at once; 0 for all [default: 1]
    #[arg(long, value_name = "N", help_heading = HEADING)]
    update_parallelism: Option<u16>,
    /// The pause after a member's update [default: 0]
    #[arg(long, value_name = "TIME", value_parser = input::duration, help_heading = HEADING)]
    update_delay: Option<Millis>,
    /// The time for which a member must stay well after its trial [default: 0]
    #[arg(long, value_name = "TIME", value_parser = input::duration, help_heading = HEADING)]
    update_monitor: Option<Millis>,
    /// What follows a failed trial; `rollback` also for a single container [default: rollback; pause with written volumes]
    #[arg(long, value_enum, value_name = "ACTION", help_heading = HEADING)]
    update_failure_action: Option<FailureAction>,
}

impl PolicyArgs {
    /// A rollback has the same order and parallelism.
    pub(crate) fn options(self) -> FleetOptions {
        let rollback = RolloutOptions {
            order: self.update_order,
            parallelism: self.update_parallelism,
            ..RolloutOptions::default()
        };
        let update = RolloutOptions {
            delay_ms: self.update_delay,
            monitor_ms: self.update_monitor,
            failure_action: self.update_failure_action,
            ..rollback
        };
        FleetOptions {
            max_per_site: self.max_per_site,
            replace_after_ms: self.replace_after,
            update,
            rollback,
            ..FleetOptions::default()
        }
    }
}

/// The flag that ends a command before its outcome is known.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct WaitArgs {
    /// Return once a container has started, or two sites keep a fleet's change; the rollout goes on
    #[arg(long)]
    pub no_wait: bool,
}

/// Sends a change and follows it. Returns the answer with the fleet's last state, and the failure of its rollout.
pub(crate) async fn carry_out(
    api: &ApiClient,
    fleet: Option<&FleetView>,
    request: &ChangeFleet,
    wait: WaitArgs,
    out: Out,
) -> Result<(FleetChanged, Option<CliError>), CliError> {
    let changed = fleets::change(api, fleet, request, out).await?;
    changed.notes.iter().for_each(|note| out.remark(&format!("note: {note}")));
    if request.revise.as_ref().is_some_and(|revise| revise.dry_run) {
        return Ok((changed, None));
    }
    let Followed { fleet, failure } =
        fleets::follow(api, &changed.fleet, Wait { until_kept: wait.no_wait, stall: STALL }, out).await?;
    let outcome = if fleet.revision == changed.fleet.revision { changed.outcome } else { RevisionOutcome::RolledBack };
    let failure = failure.or_else(|| unreached(&fleet, request).filter(|_| !wait.no_wait));
    Ok((FleetChanged { fleet, outcome, ..changed }, failure))
}

/// As [`carry_out`], for a command that goes on to other services: any failure is a refusal of this one.
pub(crate) async fn change_service(
    api: &ApiClient,
    fleet: &FleetView,
    request: &ChangeFleet,
    wait: WaitArgs,
    out: Out,
) -> Result<(), ApiError> {
    let changed = carry_out(api, Some(fleet), request, wait, out).await;
    changed.and_then(|(_, failure)| failure.map_or(Ok(()), Err)).map_err(|failure| {
        let (error, remedy) = (chain(&failure), failure.remedy());
        ApiError::Refused(ApiProblem { kind: Kind::Failed, code: None, error, remedy })
    })
}

/// The failure of a change that has not reached the members at silent sites.
fn unreached(fleet: &FleetView, request: &ChangeFleet) -> Option<CliError> {
    let silent = fleet.slots.iter().filter(|slot| slot.state == SlotState::Silent);
    let behind = silent.filter(|slot| request.stopped.is_some() || slot.revision != Some(fleet.revision));
    let names = behind.map(|slot| slot.name.as_str()).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| CliError::Input {
        what: format!("the fleet {}", fleet.name),
        reason: format!("the change has not reached {names}"),
        remedy: "a silent site catches up when it is back; `--no-wait` does not wait for that".to_owned(),
    })
}

/// As [`carry_out`], and prints the result.
pub(crate) async fn run(
    api: &ApiClient,
    fleet: Option<&FleetView>,
    request: &ChangeFleet,
    wait: WaitArgs,
    out: Out,
) -> Result<(), CliError> {
    let (changed, failure) = carry_out(api, fleet, request, wait, out).await?;
    out.show(&changed, |FleetChanged { fleet, outcome, changes, restarts, recreates, .. }| {
        let (FleetView { name, revision, .. }, changes) = (fleet, changes.join(", ").replace(char::is_control, " "));
        let how = if changes.is_empty() {
            changes
        } else if *recreates {
            format!(", in recreated containers: {changes}")
        } else {
            format!(", {} restarts: {changes}", if *restarts { "with" } else { "without" })
        };
        let ready = if fleet.state == FleetState::Stopped { "stopped".to_owned() } else { fleet.readiness() };
        match outcome {
            RevisionOutcome::Planned => format!("{name} would be updated{how}\n"),
            RevisionOutcome::Unchanged => format!("{name} is unchanged, at revision {revision} ({ready})\n"),
            RevisionOutcome::Updated | RevisionOutcome::Waiting => {
                format!("{name} is at revision {revision} ({ready}){how}\n")
            }
            RevisionOutcome::RolledBack => format!("{name} is back at revision {revision} ({ready})\n"),
        }
    })?;
    failure.map_or(Ok(()), Err)
}
