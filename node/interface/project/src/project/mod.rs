//! Makes the mesh's containers match a Compose project: plans, checks and executes the changes, through a site's API.
//!
//! Invariant: a dry run and a real run make the same checked `Plan`. Only `execute` changes a container or a volume.

mod addresses;
mod conflicts;
pub mod containers;
mod data;
mod docker_mounts;
mod docker_volumes;
pub mod down;
mod execute;
mod fleets;
mod from_docker;
mod images;
mod jobs;
mod lans;
mod lasting;
mod local_docker;
mod losses;
mod plan;
mod request;
mod restore;
mod revise;
mod site_tests;
mod unreachable;

use std::collections::BTreeSet;

pub use containers::tenants_containers;
pub use down::down;
pub use execute::{Unmet, check_condition};
use godwit_api::view::{ChangeOutcome, ContainerView, ProjectAction as Action, ProjectChange, SiteView};
use godwit_protocol::Millis;
use plan::{Plan, Step};

use crate::client::ApiClient;
use crate::client::containers::pending_note;
use crate::compose::{Project, ProjectArgs, Service};
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

/// The default of `--timeout`.
pub const TIMEOUT: Millis = Millis(300_000);

/// The remedy of a failure whose cause is the state of a site, and not the file.
const SITE_REMEDY: &str = "see `godwit health` at the service's site, and apply the file again";

/// How a project is applied. The help of `godwit apply` describes each flag.
#[derive(Debug, Default)]
pub struct ApplyFlags {
    pub tenant: Option<String>,
    pub remove_orphans: bool,
    pub force_recreate: bool,
    pub leave_volumes: bool,
    pub leave_files: bool,
    pub from_docker: bool,
    pub skip_unreachable: bool,
    pub accept_losses: bool,
    pub dry_run: bool,
    pub skip_images: bool,
    pub build: bool,
    pub no_build: bool,
    pub no_wait: bool,
    pub timeout: Millis,
}

/// The result of a plan that has passed its checks.
pub struct Report {
    pub changes: Vec<ProjectChange>,
    /// The error at which the run has stopped.
    pub failure: Option<CliError>,
}

fn removal(container: &ContainerView, outcome: Option<ChangeOutcome>) -> ProjectChange {
    let (container, site) = (container.name.clone(), Some(container.owner_name.clone()));
    ProjectChange {
        container,
        action: Action::Removed,
        site,
        changes: Vec::new(),
        restarts: false,
        recreates: false,
        after_run: false,
        outcome,
        reason: None,
        losses: Vec::new(),
    }
}

/// Reads a project for this mesh.
pub async fn load(api: &ApiClient, args: &ProjectArgs, profiles: &[String]) -> Result<Project, CliError> {
    let mut project = lans::load(api, args, profiles).await?;
    site_tests::resolve(api, &mut project).await.map(|()| project)
}

/// Checks a project, and applies it unless this is a dry run. After an error nothing has changed.
pub async fn apply(api: &ApiClient, project: &Project, flags: &ApplyFlags, out: Out) -> Result<Report, CliError> {
    project.notes.iter().for_each(|note| eprintln!("note: {note}"));
    let mut plan = Plan::checked(api, project, flags, out).await?;
    let failure = if flags.dry_run {
        let notes: BTreeSet<_> = plan.steps.iter().flat_map(|step| &step.fill.preview).collect();
        notes.iter().for_each(|note| eprintln!("note: {note}"));
        None
    } else if !plan.in_docker.is_empty() {
        from_docker::take_over(api, project, &mut plan, flags, out).await.err()
    } else {
        match execute::execute(api, &project.name, &mut plan, flags, out).await {
            Ok(()) if !flags.no_wait => execute::watch_started(api, &mut plan.steps).await.err(),
            executed => executed.err(),
        }
    };
    // A failed takeover has given the project back. After any other failure, the services that were created stay.
    let is_in_mesh = !flags.dry_run && (failure.is_none() || plan.in_docker.is_empty());
    let kept_stopped = if is_in_mesh { from_docker::keep_stopped(api, &project.name, &plan).await } else { Ok(()) };
    let failure = failure.or(kept_stopped.err());
    let orphans = plan.orphans.iter().enumerate();
    let removals =
        orphans.map(|(index, one)| removal(one, (index < plan.orphans_removed).then_some(ChangeOutcome::Done)));
    let mut changes: Vec<_> = removals
        .chain(plan.fleets.removals())
        .chain(plan.steps.iter().flat_map(Step::rows))
        .chain(plan.skipped.changes())
        .collect();
    changes.sort_by_key(|change| change.action != Action::Removed);
    for ProjectChange { action, outcome, .. } in changes.iter_mut().filter(|_| !flags.dry_run) {
        outcome.get_or_insert(if *action == Action::Unchanged { ChangeOutcome::Done } else { ChangeOutcome::NotDone });
    }
    if !flags.dry_run {
        note_pending(api, &project.name, &changes, flags).await;
    }
    if failure.is_some() {
        name_sites(api, &mut changes).await;
    }
    Ok(Report { changes, failure })
}

/// Replaces site ids by names. A step that has filled a volume, and has created no container, knows only its site's id.
async fn name_sites(api: &ApiClient, changes: &mut [ProjectChange]) {
    let sites = api.get::<Vec<SiteView>>(&["v1", "sites"], &[]).await.unwrap_or_default();
    for change in changes {
        if let Some(found) = sites.iter().find(|one| change.site == Some(one.site.to_string())) {
            change.site = Some(found.name.clone());
        }
    }
}

/// Prints one note for all containers whose changes of this run the ledger does not have yet.
async fn note_pending(api: &ApiClient, project: &str, changes: &[ProjectChange], flags: &ApplyFlags) {
    let is_changed = |name: &str| changes.iter().any(|change| change.container == name && change.action.deploys());
    let mut all = containers::containers_of(api, project, flags.tenant.as_deref()).await.unwrap_or_default();
    all.retain(|one| is_changed(&one.name));
    if let Some(note) = pending_note(&all) {
        eprintln!("{note}");
    }
}

fn remedy_of(error: &CliError) -> String {
    error.remedy().unwrap_or_else(|| match error {
        CliError::Api(error) if error.is_transient() => SITE_REMEDY.to_owned(),
        _ => "correct the file, and apply it again".to_owned(),
    })
}

fn of_service(service: &Service, error: CliError) -> CliError {
    let remedy = remedy_of(&error);
    CliError::Input { what: format!("service {}", service.name), reason: godwit_options::error::chain(&error), remedy }
}

/// The changed settings of a revision, and whether it restarts or recreates the container.
pub fn summary(change: &ProjectChange) -> String {
    let restart = match change.restarts {
        true if change.after_run && change.recreates => "(recreated after its run)",
        true if change.after_run => "(after its run)",
        true if change.recreates => "(recreated in place)",
        true => "(restarts)",
        false if change.changes.is_empty() => "Godwit's own labels (no restart)",
        false => "(no restart)",
    };
    format!("{} {restart}", change.changes.join(", ")).trim_start().to_owned()
}

#[cfg(test)]
mod tests {
    use godwit_api::error::{ApiProblem, Kind};

    use super::*;
    use crate::terminal::error::ApiError;

    #[test]
    fn the_file_is_not_blamed_for_a_site_that_is_overloaded() {
        for (kind, is_blamed) in [(Kind::Invalid, true), (Kind::Timeout, false), (Kind::Unavailable, false)] {
            let remedy = remedy_of(&ApiError::Refused(ApiProblem::new(kind, "refused")).into());
            assert_eq!(remedy.contains("correct the file"), is_blamed, "{kind:?}");
        }
    }
}
