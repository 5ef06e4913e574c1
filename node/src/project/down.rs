//! Removes a project's containers, and those of its volumes that are to go with them.

use super::containers::{containers_of, joiners_first, remove, spec_of};
use super::removal;
use crate::api::view::{ChangeOutcome, ProjectChange, SpecView};
use crate::client::{ApiClient, volumes};
use crate::compose::Project;
use crate::deployment::mounts::{is_private_copy, is_written_by};
use crate::options::is_unnamed_of;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

pub async fn down(
    api: &ApiClient,
    project: Project,
    tenant: Option<&str>,
    with_volumes: bool,
    out: Out,
) -> Result<Vec<ProjectChange>, CliError> {
    volumes::warn_of_namesakes(&volumes::list(api, tenant, out).await?, |name| {
        is_written_by(&project.name, name)
            || name.starts_with(&format!("{}_", project.name))
            || project.volumes.contains(name)
    });
    let mut existing = containers_of(api, &project.name, tenant).await?;
    // A service goes before those that it depends on.
    existing.sort_by_key(|one| std::cmp::Reverse(project.container_names.iter().position(|name| *name == one.name)));
    joiners_first(api, &mut existing).await;
    let (mut changes, mut prefixes, mut named) = (Vec::new(), Vec::new(), project.volumes);
    for container in &existing {
        if let Ok(SpecView { options, .. }) = spec_of(api, container).await {
            prefixes.extend(options.volume_prefix);
            named.extend(
                options.named_volumes.into_keys().filter(|name| name.starts_with(&format!("{}_", project.name))),
            );
        }
        remove(api, container).await?;
        changes.push(removal(container, Some(ChangeOutcome::Done)));
    }
    named.retain(|name| !project.external_volumes.contains(name));
    let is_due = |name: &String| {
        prefixes.iter().any(|prefix| is_unnamed_of(prefix, name)) || with_volumes && named.contains(name)
    };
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
    remove_copies(api, &project.name, tenant, out).await?;
    if changes.is_empty() {
        out.remark(&format!("the project `{}` has no containers", project.name));
    }
    Ok(changes)
}

/// Deletes a project's read-only copies, and names the volumes with its containers' writes. Docker deletes no bound path either.
async fn remove_copies(api: &ApiClient, project: &str, tenant: Option<&str>, out: Out) -> Result<(), CliError> {
    let all = volumes::list(api, tenant, out).await?.volumes;
    let is_unused = |name: &&str| all.iter().all(|one| one.name != *name || one.container.is_none());
    let mut kept: Vec<&str> = all.iter().map(|one| one.name.as_str()).filter(is_unused).collect();
    kept.dedup();
    for name in kept.iter().filter(|name| is_private_copy(project, name)) {
        volumes::remove(api, tenant, name).await?;
    }
    kept.retain(|name| is_written_by(project, name));
    if !kept.is_empty() {
        eprintln!(
            "note: the data of the project's bound paths stays; `godwit volume rm {}` deletes it",
            kept.join(" ")
        );
    }
    Ok(())
}
