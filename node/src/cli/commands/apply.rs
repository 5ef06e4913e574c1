//! `godwit apply` and `down`: make the mesh's containers match a Compose file, and remove them.
//!
//! Invariant: no container is removed before every service's fields and image have been checked.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use godwit_protocol::ImageId;
use godwit_protocol::bounded::Text;
use reqwest::Method;
use serde::Serialize;
use serde_json::json;

use super::{deploy, volumes};
use crate::api::view::{ConstraintsView, ContainerState, ContainerView, Deploy, Health, ImageList, SiteView, SpecView};
use crate::cli::client::ApiClient;
use crate::cli::compose::{Condition, ProjectArgs, Service};
use crate::cli::error::{ApiError, CliError};
use crate::cli::input;
use crate::cli::output::Out;
use crate::cli::output::table::{or_dash, table};

/// The label with a hash of the service's settings. It is in the container's specification, and not in the ledger.
const DIGEST: &str = "godwit.compose.digest";

/// The label with the image's name in the file.
const IMAGE: &str = "godwit.compose.image";

const POLL: Duration = Duration::from_millis(250);

/// Arguments of `godwit apply`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit apply\n  godwit apply -f compose.yaml --dry-run\n\n\
    A service whose settings or image have changed is recreated at its present site, and keeps its volumes.")]
pub struct ApplyArgs {
    /// The project
    #[command(flatten)]
    pub project: ProjectArgs,
    /// Also run the services of this Compose profile; repeatable
    #[arg(long = "profile", value_name = "NAME", env = "COMPOSE_PROFILES", value_delimiter = ',')]
    pub profiles: Vec<String>,
    /// Remove the project's containers that are no longer in the file
    #[arg(long)]
    pub remove_orphans: bool,
    /// Only print what would be done
    #[arg(long)]
    pub dry_run: bool,
    /// How long to wait for a service that another depends on
    #[arg(long, default_value = "5m", value_name = "TIME", value_parser = input::duration)]
    pub timeout: godwit_protocol::Millis,
}

/// Arguments of `godwit down`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit down\n  godwit down -p shop --volumes")]
pub struct DownArgs {
    /// The project
    #[command(flatten)]
    pub project: ProjectArgs,
    /// Also delete the project's named volumes, with their data
    #[arg(long, short)]
    pub volumes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Action {
    Created,
    Recreated,
    Started,
    /// Only its constraints have changed, and it runs on.
    Constrained,
    Unchanged,
    Removed,
}

/// What became of one container.
#[derive(Debug, Serialize)]
struct Change {
    container: String,
    action: Action,
    site: Option<String>,
}

/// `godwit apply`.
pub async fn apply(api: &ApiClient, args: &ApplyArgs, out: Out) -> Result<(), CliError> {
    let project = args.project.load(&args.profiles)?;
    project.notes.iter().for_each(|note| eprintln!("note: {note}"));
    let existing = containers_of(api, &project.name, args.project.tenant.as_deref()).await?;
    let images = api.get::<ImageList>(&["v1", "images"], &[]).await.map(|list| list.images).unwrap_or_default();
    let mut plan = Vec::new();
    for service in &project.services {
        let mut wanted = request(api, service, args.project.tenant.as_deref()).await?;
        let old = existing.iter().find(|old| Some(old.name.as_str()) == wanted.name.as_ref().map(Text::as_str));
        let names = [wanted.image.to_string(), format!("{}:latest", wanted.image)];
        let image = images.iter().find(|image| image.names.iter().any(|name| names.contains(name)));
        let labels = labels_of(api, old).await?;
        let differs = |label: &str| labels.get(label) != wanted.options.labels.get(label);
        let kept_image = old.filter(|_| !differs(IMAGE)).map(|old| old.image_id);
        let action = match old {
            None => Action::Created,
            Some(old) if image.is_some_and(|image| image.image != old.image_id) || differs(DIGEST) => Action::Recreated,
            Some(old)
                if old.state == ContainerState::Stopped && !(old.exit_code == Some(0) && project.is_job(service)) =>
            {
                Action::Started
            }
            Some(old) if changes_constraints(api, &wanted, old).await? => Action::Constrained,
            Some(_) => Action::Unchanged,
        };
        if let Some(old) = old.filter(|_| matches!(action, Action::Recreated) && !args.dry_run) {
            volumes::follow_owner(api, &mut wanted, old).await?;
            inherit_constraints(&mut wanted, old);
        }
        wanted.site = old.map(|old| old.owner_name.clone()).or(wanted.site);
        if matches!(action, Action::Created | Action::Recreated) && !args.dry_run {
            volumes::follow_volumes(api, &mut wanted, out).await?;
            let bar = out.progress(&format!("check {} and its image", service.name));
            let checked = check(api, &mut wanted, kept_image).await;
            bar.finish_and_clear();
            checked.map_err(|error| of_service(service, error.into()))?;
        }
        plan.push((service, wanted, old, action));
    }

    let mut changes = Vec::new();
    for orphan in existing.iter().filter(|old| !project.container_names.contains(&old.name)) {
        if !args.remove_orphans {
            eprintln!("note: {} is no longer in the file; `--remove-orphans` removes it", orphan.name);
            continue;
        }
        if !args.dry_run {
            remove(api, orphan).await?;
        }
        changes.push(Change {
            container: orphan.name.clone(),
            action: Action::Removed,
            site: Some(orphan.owner_name.clone()),
        });
    }
    for (service, wanted, old, action) in plan {
        let mut site = old.map(|old| old.owner_name.clone()).or(wanted.site.clone());
        if !args.dry_run && action != Action::Unchanged {
            for (container, condition) in &service.depends_on {
                await_condition(api, &project.name, container, *condition, args, out).await?;
            }
            site = carry_out(api, wanted, old, action, out).await.map_err(|error| of_service(service, error))?.or(site);
        }
        changes.push(Change { container: service.container_name(), action, site });
    }
    out.show(&changes, |changes| changes_table(changes))
}

async fn changes_constraints(api: &ApiClient, wanted: &Deploy, old: &ContainerView) -> Result<bool, ApiError> {
    if wanted.constraints.is_empty() {
        return Ok(false);
    }
    let present = old.confinement.as_ref().map(|its| its.constraints.clone()).unwrap_or_default();
    Ok(!wanted.constraints.describes(&present, &api.get::<Vec<SiteView>>(&["v1", "sites"], &[]).await?))
}

/// A successor has the same volumes, so it keeps the constraints that the file does not mention.
fn inherit_constraints(wanted: &mut Deploy, old: &ContainerView) {
    let Some(present) = &old.confinement else { return };
    let merged = wanted.constraints.clone().or(present.constraints.clone());
    if merged != wanted.constraints {
        eprintln!("note: {} keeps the constraints that the file omits; `any` and `pin: false` lift them", old.name);
    }
    wanted.constraints = merged;
}

/// An image travels without its name. If the container has moved to a site that cannot pull that name, it keeps its image.
async fn check(api: &ApiClient, wanted: &mut Deploy, kept_image: Option<ImageId>) -> Result<(), ApiError> {
    const ROUTE: &[&str] = &["v1", "deployments", "check"];
    let by_name = api.post_empty(ROUTE, wanted).await;
    let Some(image) = kept_image.filter(|_| by_name.is_err()) else { return by_name };
    let name = std::mem::replace(&mut wanted.image, Text::clipped(&format!("sha256:{image}")));
    api.post_empty(ROUTE, wanted).await.or(by_name)?;
    eprintln!("note: the site cannot pull {name}, so the container keeps its image");
    Ok(())
}

/// Returns the site of a new container.
async fn carry_out(
    api: &ApiClient,
    mut wanted: Deploy,
    old: Option<&ContainerView>,
    action: Action,
    out: Out,
) -> Result<Option<String>, CliError> {
    if let Some(old) = old {
        let id = old.container.to_string();
        if action != Action::Recreated && changes_constraints(api, &wanted, old).await? {
            api.post_empty(&["v1", "containers", &id, "update"], &json!({ "constraints": wanted.constraints })).await?;
            let changed: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
            if changed.confinement.is_some_and(|its| its.violation.is_some()) {
                eprintln!("note: {0} is at an excluded site until `godwit migrate {0}`", old.name);
            }
        }
        if action == Action::Constrained {
            return Ok(None);
        }
        if action == Action::Started {
            return Ok(api.act(Method::POST, &["v1", "containers", &id, "start"], &[]).await.map(|()| None)?);
        }
        // A stopped container moves no more, so its volumes stay at this site.
        api.act(Method::POST, &["v1", "containers", &id, "stop"], &[]).await?;
        let stopped: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
        volumes::follow_owner(api, &mut wanted, &stopped).await?;
        api.act(Method::DELETE, &["v1", "containers", &id], &[("force", true.to_string())]).await?;
    }
    let container = deploy::submit(api, &wanted, out).await?;
    deploy::warn_if_too_large(api, &container, out).await;
    Ok(Some(container.owner_name))
}

/// A service's deployment, with the label by which a later `apply` recognises it.
async fn request(api: &ApiClient, service: &Service, tenant: Option<&str>) -> Result<Deploy, CliError> {
    let mut wanted =
        Deploy { tenant: tenant.map(|name| deploy::plain(name, "--tenant")).transpose()?, ..service.deploy.clone() };
    if let Some(name) = &wanted.profile {
        let profile = super::profile::named(api, name.as_str(), tenant).await?;
        wanted.cpu_m = service.cpus.unwrap_or(profile.cpu_m);
        wanted.memory_bytes = service.memory.unwrap_or(profile.memory_bytes);
    }
    // The first site is no setting of the container, and its constraints change in place.
    let settings =
        serde_json::to_vec(&Deploy { site: None, constraints: ConstraintsView::default(), ..wanted.clone() })
            .unwrap_or_default();
    wanted.options.labels.insert(DIGEST.to_owned(), blake3::hash(&settings).to_string());
    wanted.options.labels.insert(IMAGE.to_owned(), wanted.image.to_string());
    if service.wants_all_gpus {
        wanted.gpu = deploy::all_gpus(api, wanted.site.as_deref()).await?;
    }
    Ok(wanted)
}

async fn labels_of(api: &ApiClient, old: Option<&ContainerView>) -> Result<BTreeMap<String, String>, ApiError> {
    let Some(old) = old else { return Ok(BTreeMap::new()) };
    Ok(api.get::<SpecView>(&["v1", "containers", &old.container.to_string(), "spec"], &[]).await?.options.labels)
}

async fn containers_of(api: &ApiClient, project: &str, tenant: Option<&str>) -> Result<Vec<ContainerView>, CliError> {
    let mut all: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    let me: serde_json::Value = api.get(&["v1", "auth", "me"], &[]).await?;
    let tenant = tenant.or(me["tenant"].as_str());
    all.retain(|one| {
        one.project.as_deref() == Some(project)
            && one.tenant.as_deref() == tenant
            && (!one.foreign || one.tenant.is_none() && one.local)
    });
    Ok(all)
}

async fn await_condition(
    api: &ApiClient,
    project: &str,
    name: &str,
    condition: Condition,
    args: &ApplyArgs,
    out: Out,
) -> Result<(), CliError> {
    let (until, bar) =
        (Instant::now() + Duration::from_millis(args.timeout.0), out.progress(&format!("wait for {name}")));
    let failure = loop {
        let all = containers_of(api, project, args.project.tenant.as_deref()).await?;
        let Some(found) = all.into_iter().find(|one| one.name == name) else {
            break Some("is not deployed".to_owned());
        };
        match (condition, found.health, found.exit_code) {
            (Condition::Started, ..)
            | (Condition::Healthy, Some(Health::Healthy), _)
            | (Condition::Completed, _, Some(0)) => break None,
            (Condition::Healthy, Some(Health::Unhealthy), _) => break Some("is unhealthy".to_owned()),
            (_, _, Some(code)) => break Some(format!("has exited with code {code}")),
            (Condition::Healthy, None, _) => {
                let spec: SpecView = api.get(&["v1", "containers", &found.container.to_string(), "spec"], &[]).await?;
                if spec.options.health.and_then(|check| check.command).is_none_or(|command| command.is_empty()) {
                    break Some("has no health check".to_owned());
                }
            }
            _ => {}
        }
        if Instant::now() > until {
            break Some("is not ready after `--timeout`".to_owned());
        }
        tokio::time::sleep(POLL).await;
    };
    bar.finish_and_clear();
    failure.map_or(Ok(()), |failure| {
        Err(CliError::Verdict(format!(
            "another service depends on {name}, which {failure}; see `godwit logs {name}`, and apply again"
        )))
    })
}

fn of_service(service: &Service, error: CliError) -> CliError {
    let remedy = error.remedy().unwrap_or_else(|| "correct the file, and apply it again".to_owned());
    CliError::Input { what: format!("service {}", service.name), reason: crate::error::chain(&error), remedy }
}

/// Asks a container to stop first.
async fn remove(api: &ApiClient, container: &ContainerView) -> Result<(), ApiError> {
    let id = container.container.to_string();
    if container.state != ContainerState::Failed {
        api.act(Method::POST, &["v1", "containers", &id, "stop"], &[]).await?;
    }
    api.act(Method::DELETE, &["v1", "containers", &id], &[("force", true.to_string())]).await
}

/// `godwit down`.
pub async fn down(api: &ApiClient, args: &DownArgs, out: Out) -> Result<(), CliError> {
    let (project, tenant) = (args.project.outline()?, args.project.tenant.as_deref());
    let mut existing = containers_of(api, &project.name, tenant).await?;
    // A service goes before those that it depends on.
    existing.sort_by_key(|one| std::cmp::Reverse(project.container_names.iter().position(|name| *name == one.name)));
    let (mut changes, mut prefixes, mut named) = (Vec::new(), Vec::new(), project.volumes);
    for container in &existing {
        if let Ok(SpecView { options, .. }) =
            api.get(&["v1", "containers", &container.container.to_string(), "spec"], &[]).await
        {
            prefixes.extend(options.volume_prefix.map(|prefix| format!("{prefix}.")));
            named.extend(
                options.named_volumes.into_keys().filter(|name| name.starts_with(&format!("{}_", project.name))),
            );
        }
        remove(api, container).await?;
        changes.push(Change {
            container: container.name.clone(),
            action: Action::Removed,
            site: Some(container.owner_name.clone()),
        });
    }
    let is_due =
        |name: &String| prefixes.iter().any(|prefix| name.starts_with(prefix)) || args.volumes && named.contains(name);
    let mut kept: Vec<String> = volumes::list(api, tenant, out)
        .await?
        .volumes
        .into_iter()
        .filter(|one| one.container.is_none())
        .map(|one| one.name)
        .collect();
    kept.dedup();
    for name in kept.into_iter().filter(is_due) {
        volumes::remove(api, tenant, &name).await?;
    }
    if changes.is_empty() {
        out.remark(&format!("the project `{}` has no containers", project.name));
    }
    out.show(&changes, |changes| changes_table(changes))
}

fn changes_table(changes: &[Change]) -> String {
    let row = |change: &Change| {
        vec![change.container.clone(), format!("{:?}", change.action).to_lowercase(), or_dash(change.site.clone())]
    };
    table(&["CONTAINER", "ACTION", "SITE"], &changes.iter().map(row).collect::<Vec<_>>())
}
