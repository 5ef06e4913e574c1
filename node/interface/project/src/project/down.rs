//! Removes a project's containers, and those of its volumes that are to go with them.

use std::collections::BTreeSet;

use futures::future::join_all;
use godwit_api::view::{ChangeOutcome, ContainerView, ProjectChange, SpecView, VolumeList, VolumeView};
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::Slot;

use super::containers::{AT_ONCE, Specs, joiners_first, remove, tenants_containers};
use super::unreachable::{is_silence, no_answer, silent_owners};
use super::{Report, fleets, removal};
use crate::client::{ApiClient, volumes};
use crate::compose::{Project, Service};
use crate::deployment::mounts::{is_private_copy, is_written_by};
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

/// A container whose site does not answer stays, with its volumes, and makes the run fail at its end.
pub async fn down(
    api: &ApiClient,
    project: Project,
    tenant: Option<&str>,
    with_volumes: bool,
    out: Out,
) -> Result<Report, CliError> {
    volumes::warn_of_namesakes(&volumes::list(api, tenant, out).await?, |name| {
        is_written_by(&project.name, name)
            || name.starts_with(&format!("{}_", project.name))
            || project.volumes.contains(name)
    });
    let (own_tenant, mut existing) = tenants_containers(api, tenant).await?;
    existing.retain(|one| one.project.as_ref() == Some(&project.name));
    // A service goes before those that it depends on.
    let rank = |its: &String| std::cmp::Reverse(project.container_names.iter().position(|name| name == its));
    existing.sort_by_key(|one| rank(&one.name));
    let (silent, mut left) = (silent_owners(api, &existing).await, Vec::<ProjectChange>::new());
    for away in existing.extract_if(.., |one| silent.contains(&one.owner)) {
        left.extend(
            away.fleet.is_none().then(|| left_over(&away, ChangeOutcome::NotDone, no_answer(&away.owner_name))),
        );
    }
    let specs = joiners_first(api, &mut existing).await;
    existing.iter().for_each(crate::client::containers::note_removal);
    let (mut changes, mut prefixes, mut named) = (Vec::new(), Vec::new(), project.volumes);
    for SpecView { options, .. } in specs.values().flatten() {
        prefixes.extend(options.volume_prefix.clone());
        named.extend(
            options.named_volumes.keys().filter(|name| name.starts_with(&format!("{}_", project.name))).cloned(),
        );
    }
    let mut waiting = fleets::of_project(api, &project.name, own_tenant.as_deref()).await?;
    waiting.sort_by_key(|fleet| rank(&fleet.name));
    let singles = Vec::from_iter(existing.iter().filter(|one| one.fleet.is_none()));
    let mut rest = &singles[..];
    loop {
        let due = waiting.partition_point(|fleet| rest.first().is_none_or(|next| rank(&fleet.name) < rank(&next.name)));
        for fleet in Vec::from_iter(waiting.drain(..due)) {
            crate::client::fleets::remove(api, &fleet, true, out).await?;
            changes.extend(fleets::removals(&fleet.slots, Some(ChangeOutcome::Done)));
        }
        let precedes_fleets =
            |one: &&&ContainerView| waiting.first().is_none_or(|fleet| rank(&one.name) <= rank(&fleet.name));
        let ahead = &rest[..rest.iter().take_while(precedes_fleets).count()];
        let Some(together) = rest.split_off(..count_independent(ahead, &project.services, &specs).max(1)) else {
            break;
        };
        for (container, removed) in together.iter().zip(join_all(together.iter().map(|one| remove(api, one))).await) {
            match removed {
                Ok(()) => changes.push(removal(container, Some(ChangeOutcome::Done))),
                Err(error) if is_silence(container, &error) => {
                    left.push(left_over(container, ChangeOutcome::Failed, error.to_string()));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    named.retain(|name| !project.external_volumes.contains(name));
    let VolumeList { volumes: all, unreachable, .. } = volumes::list(api, tenant, out).await?;
    for service in project.services.iter().filter(|service| service.fleet.every_site) {
        for common in
            service.deploy.options.named_volumes.keys().filter(|name| !project.external_volumes.contains(*name))
        {
            let members = all.iter().chain(&unreachable).filter(|one| fleets::is_members_volume(one, common));
            named.extend(members.map(|one| one.name.clone()));
        }
    }
    let is_unnamed = |volume: &VolumeView| {
        volumes::unnamed_prefix_of(&volume.name).is_some_and(|prefix| {
            prefixes.iter().any(|its| its == prefix)
                || project.container_names.iter().any(|service| is_member_of(service, prefix, &volume.site_name))
        })
    };
    let unnamed =
        BTreeSet::from_iter(all.iter().chain(&unreachable).filter(|one| is_unnamed(one)).map(|one| &one.name));
    let is_due = |name: &String| with_volumes && (named.contains(name) || unnamed.contains(name));
    if !with_volumes && !unnamed.is_empty() {
        let names = Vec::from_iter(unnamed.iter().map(|name| name.as_str())).join(", ");
        eprintln!(
            "note: the volumes without a name stay for the next `apply`, and `down --volumes` deletes them: {names}"
        );
    }

    for away in unreachable.iter().filter(|one| is_due(&one.name)) {
        let (reason, remedy) = away.absence();
        eprintln!("warning: the volume {} is not deleted: {reason}; {remedy}", away.name);
    }
    let is_left = |user: &String| left.iter().any(|change| change.container == *user);
    let is_held = |name: &String| all.iter().any(|one| one.name == *name && one.container.iter().any(is_left));
    let mut kept: Vec<String> =
        all.iter().filter(|one| one.container.is_none() && !is_held(&one.name)).map(|one| one.name.clone()).collect();
    kept.dedup();
    for name in kept.into_iter().filter(is_due) {
        volumes::remove(api, tenant, &name).await?;
    }
    remove_copies(api, &project.name, tenant, out).await?;
    let failure = (!left.is_empty()).then(|| incomplete(&project.name, &left));
    changes.append(&mut left);
    if changes.is_empty() {
        out.remark(&format!("the project `{}` has no containers", project.name));
    }
    Ok(Report { changes, failure })
}

/// The number of leading containers that may go side by side: the file has each, none is in a group, and none depends on another.
fn count_independent(containers: &[&ContainerView], services: &[Service], specs: &Specs) -> usize {
    let mut needed = BTreeSet::new();
    let is_free = |one: &&&ContainerView| {
        let Some(service) = services.iter().find(|service| service.container_name() == one.name) else { return false };
        needed.extend(service.depends_on.iter().map(|(name, _)| name));
        !needed.contains(&one.name) && specs[&one.container].as_ref().is_ok_and(|spec| spec.options.group.is_none())
    };
    containers.iter().take(AT_ONCE).take_while(is_free).count()
}

/// Whether a name is that of a service's container, of one of its replicas, or of its member at this site.
fn is_member_of(service: &str, name: &str, site: &str) -> bool {
    let replica = name.rsplit_once('-').and_then(|(_, number)| number.parse().ok()).map(Slot::Replica);
    name == service
        || replica.into_iter().chain([Slot::Site(Text::clipped(site))]).any(|slot| slot.name(service) == name)
}

fn left_over(container: &ContainerView, outcome: ChangeOutcome, reason: String) -> ProjectChange {
    ProjectChange { reason: Some(reason), ..removal(container, Some(outcome)) }
}

fn incomplete(project: &str, left: &[ProjectChange]) -> CliError {
    let place = |one: &ProjectChange| format!("{} at {}", one.container, one.site.as_deref().unwrap_or_default());
    let places: Vec<String> = left.iter().map(place).collect();
    CliError::Input {
        what: format!("the project `{project}`"),
        reason: format!("these containers are left, with their volumes: {}", places.join(", ")),
        remedy: "remove the project again when their sites answer; `godwit abandon` gives up a lost site".to_owned(),
    }
}

/// Whether a volume is named `NAME.TIME`, with the time in milliseconds. Only `godwit volume rm` deletes such a one.
pub(super) fn is_kept_aside(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, time)| time.len() >= 13 && time.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Deletes a project's read-only copies, and names the volumes with its containers' writes. Docker deletes no bound path either.
async fn remove_copies(api: &ApiClient, project: &str, tenant: Option<&str>, out: Out) -> Result<(), CliError> {
    let all = volumes::list(api, tenant, out).await?.volumes;
    let is_unused = |name: &&str| all.iter().all(|one| one.name != *name || one.container.is_none());
    let mut kept: Vec<&str> = all.iter().map(|one| one.name.as_str()).filter(is_unused).collect();
    kept.dedup();
    for name in kept.iter().filter(|name| is_private_copy(project, name) && !is_kept_aside(name)) {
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
