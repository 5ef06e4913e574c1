//! `godwit apply`: makes the mesh's containers match a Compose file.
//!
//! Invariant: a dry run and a real run make the same checked `Plan`. Only `execute` changes a container or a volume.

mod addresses;
mod conflicts;
mod data;
mod execute;
mod images;
mod plan;
mod request;

use std::collections::BTreeSet;

use clap::Args;
use reqwest::Method;
use serde::Serialize;

use crate::api::view::{ContainerState, ContainerView, SpecView};
use crate::cli::client::ApiClient;
use crate::cli::compose::{self, ProjectArgs, Service};
use crate::cli::error::{ApiError, CliError};
use crate::cli::input;
use crate::cli::output::Out;
use crate::cli::output::table::{or_dash, table};
use plan::{Plan, Step};

/// Arguments of `godwit apply`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit apply\n  godwit apply -f compose.yaml --dry-run\n\n\
    A service whose settings or image have changed is recreated at its present site, and keeps its volumes.")]
pub struct ApplyArgs {
    /// The project
    #[command(flatten)]
    pub project: ProjectArgs,
    /// Also run the services of this Compose profile, or with * of all; repeatable
    #[arg(long = "profile", value_name = "NAME", env = "COMPOSE_PROFILES", value_delimiter = ',')]
    pub profiles: Vec<String>,
    /// Remove the project's containers that are no longer in the file
    #[arg(long)]
    pub remove_orphans: bool,
    /// Recreate the unchanged services too; they keep their volumes
    #[arg(long)]
    pub force_recreate: bool,
    /// Start services even without their data: that of a changed bind, or at a site that does not answer
    #[arg(long)]
    pub leave_volumes: bool,
    /// No effect: services always run in the background
    #[arg(long, short)]
    pub detach: bool,
    /// Check everything and print what would be done; absent images are pulled or built
    #[arg(long)]
    pub dry_run: bool,
    /// With --dry-run: neither pull nor build, and so leave the images unchecked
    #[arg(long, requires = "dry_run")]
    pub skip_images: bool,
    /// Only print the project with its files merged and its variables substituted; needs no site
    #[arg(long)]
    pub print: bool,
    /// Build the images again, also those that the site has
    #[arg(long)]
    pub build: bool,
    /// Build no image
    #[arg(long, conflicts_with = "build")]
    pub no_build: bool,
    /// How long to wait for a service that another depends on
    #[arg(long, default_value = "5m", value_name = "TIME", value_parser = input::duration)]
    pub timeout: godwit_protocol::Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Action {
    Created,
    Recreated,
    Started,
    /// It is stopped and started, by `restart` in its `depends_on`.
    Restarted,
    /// Only its constraints have changed, and it runs on.
    Constrained,
    /// Only files of its bound paths have changed, and it runs on.
    Updated,
    Unchanged,
    Removed,
}

impl Action {
    const fn deploys(self) -> bool {
        matches!(self, Self::Created | Self::Recreated)
    }
}

/// What became of one container.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    container: String,
    action: Action,
    site: Option<String>,
}

impl Change {
    pub fn removed(container: &ContainerView) -> Self {
        Self { container: container.name.clone(), action: Action::Removed, site: Some(container.owner_name.clone()) }
    }
}

/// `godwit apply`.
pub async fn apply(api: &ApiClient, args: &ApplyArgs, out: Out) -> Result<(), CliError> {
    let project = args.project.load(&args.profiles)?;
    project.notes.iter().for_each(|note| eprintln!("note: {note}"));
    let mut plan = Plan::checked(api, &project, args, out).await?;
    if args.dry_run {
        let notes: BTreeSet<_> = plan.steps.iter().flat_map(|step| &step.fill.preview).collect();
        notes.iter().for_each(|note| eprintln!("note: {note}"));
        out.remark("dry run: no container or volume has changed");
    } else {
        execute::execute(api, &project.name, &mut plan, args, out).await?;
    }
    let changes: Vec<_> = plan.orphans.iter().map(Change::removed).chain(plan.steps.iter().map(Step::change)).collect();
    out.show(&changes, |changes| changes_table(changes))
}

/// `godwit apply --print`.
pub fn print(args: &ApplyArgs, out: Out) -> Result<(), CliError> {
    let (tree, notes) = args.project.resolved(&args.profiles)?;
    notes.iter().for_each(|note| eprintln!("note: {note}"));
    out.show(&tree, |tree| compose::to_yaml(tree) + "\n")
}

/// The named tenant or else the user's, and its containers.
async fn tenants_containers(
    api: &ApiClient,
    tenant: Option<&str>,
) -> Result<(Option<String>, Vec<ContainerView>), CliError> {
    let mut all: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    let me: serde_json::Value = api.get(&["v1", "auth", "me"], &[]).await?;
    let tenant = tenant.or(me["tenant"].as_str());
    all.retain(|one| one.tenant.as_deref() == tenant && (!one.foreign || one.tenant.is_none() && one.local));
    Ok((tenant.map(str::to_owned), all))
}

pub(super) async fn containers_of(
    api: &ApiClient,
    project: &str,
    tenant: Option<&str>,
) -> Result<Vec<ContainerView>, CliError> {
    let (_, all) = tenants_containers(api, tenant).await?;
    Ok(all.into_iter().filter(|one| one.project.as_deref() == Some(project)).collect())
}

pub(super) async fn spec_of(api: &ApiClient, container: &ContainerView) -> Result<SpecView, ApiError> {
    api.get(&["v1", "containers", &container.container.to_string(), "spec"], &[]).await
}

/// Puts the containers that have joined another's network namespace first, because that one cannot be removed before them.
pub(super) async fn joiners_first(api: &ApiClient, containers: &mut [ContainerView]) {
    let mut joiners = Vec::new();
    for container in &*containers {
        let group = spec_of(api, container).await.ok().and_then(|spec| spec.options.group);
        joiners.extend(group.and_then(|group| group.network).map(|_| container.container));
    }
    containers.sort_by_key(|one| !joiners.contains(&one.container));
}

fn of_service(service: &Service, error: CliError) -> CliError {
    let remedy = error.remedy().unwrap_or_else(|| "correct the file, and apply it again".to_owned());
    CliError::Input { what: format!("service {}", service.name), reason: crate::error::chain(&error), remedy }
}

/// Asks a container to stop first.
pub(super) async fn remove(api: &ApiClient, container: &ContainerView) -> Result<(), ApiError> {
    let id = container.container.to_string();
    if container.state != ContainerState::Failed {
        api.act(Method::POST, &["v1", "containers", &id, "stop"], &[]).await?;
    }
    api.act(Method::DELETE, &["v1", "containers", &id], &[("force", true.to_string())]).await
}

pub(super) fn changes_table(changes: &[Change]) -> String {
    let row = |change: &Change| {
        vec![change.container.clone(), format!("{:?}", change.action).to_lowercase(), or_dash(change.site.clone())]
    };
    table(&["CONTAINER", "ACTION", "SITE"], &changes.iter().map(row).collect::<Vec<_>>())
}
