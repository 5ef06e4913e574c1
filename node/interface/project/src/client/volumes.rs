//! Finds and deletes kept volumes, and sends a deployment to the site that keeps its volumes.

use std::collections::BTreeSet;
use std::sync::Once;

use godwit_api::resolve::is_id_prefix;
use godwit_api::view::{ContainerView, Deploy, SiteView, VolumeList, VolumeState, VolumeView};
use godwit_options::{PORT_HOME, is_unnamed_of};
use godwit_protocol::SiteId;
use reqwest::Method;

use super::ApiClient;
use crate::deployment::mounts::is_read_only_copy;
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

const UNPROVED: &str = "which has not proved to be your operator's, and would get the deployment with its secrets";

/// Whether a volume is at the site with this name or id prefix.
pub fn is_at(volume: &VolumeView, site: &str) -> bool {
    volume.site_name == site || is_id_prefix(site, &volume.site)
}

fn query(tenant: Option<&str>) -> Vec<(&'static str, String)> {
    Vec::from_iter(tenant.map(|tenant| ("tenant", tenant.to_owned())))
}

pub fn query_at(tenant: Option<&str>, site: Option<String>) -> Vec<(&'static str, String)> {
    query(tenant).into_iter().chain(site.map(|site| ("site", site))).collect()
}

pub async fn list(api: &ApiClient, tenant: Option<&str>, out: Out) -> Result<VolumeList, CliError> {
    static WARNING: Once = Once::new();
    let found: VolumeList = api.get(&["v1", "volumes"], &query(tenant)).await?;
    if !found.silent.is_empty() && !found.complete {
        let sites = found.silent.join(", ");
        WARNING.call_once(|| {
            out.remark(&format!("warning: these sites or their engines did not answer, and may keep volumes: {sites}"))
        });
    }
    Ok(found)
}

/// The volume that a container uses, or else the one at the named site, or at the only site of this operator that keeps one.
pub async fn find(
    api: &ApiClient,
    tenant: Option<&str>,
    name: &str,
    site: Option<&str>,
    out: Out,
) -> Result<VolumeView, CliError> {
    let list = list(api, tenant, out).await?;
    let found: Vec<_> = list.volumes.iter().filter(|one| one.name == name).collect();
    check_reachable(&list, name)?;
    // Any member can claim to keep a volume.
    let mut chosen = found.iter().filter(|one| match site {
        Some(site) => is_at(one, site),
        None => !list.foreign.contains(&one.site),
    });
    let only = chosen.next().filter(|_| chosen.next().is_none());
    if let Some(one) = found.iter().find(|one| one.container.is_some()).or(only) {
        if let Some(user) = one.container.as_ref().filter(|_| site.is_some_and(|site| !is_at(one, site))) {
            return Err(CliError::Input {
                what: format!("the volume `{name}`"),
                reason: format!("{user} uses it at {}, which hides any other of that name", one.site_name),
                remedy: "leave out `--site`, or remove that container first".to_owned(),
            });
        }
        return Ok((*one).clone());
    }
    let (reason, remedy) = match found.iter().map(|one| one.site_name.as_str()).collect::<Vec<_>>().join(", ") {
        sites if sites.is_empty() => ("no site that answers has it".to_owned(), "see `godwit volume list`"),
        sites => (format!("it is kept at {sites}"), "name a site that you trust with `--site`"),
    };
    Err(CliError::Input { what: format!("the volume `{name}`"), reason, remedy: remedy.to_owned() })
}

/// Warns of the kept volumes that have the name of one in use.
pub fn warn_of_namesakes(list: &VolumeList, matters: impl Fn(&String) -> bool) {
    let kept = list.volumes.iter().filter(|one| one.container.is_none() && !is_read_only_copy(&one.name));
    for VolumeView { name, site_name, .. } in kept.filter(|one| matters(&one.name)) {
        if let Some(user) = list.volumes.iter().filter(|one| one.name == *name).find_map(|one| one.container.as_ref()) {
            eprintln!(
                "warning: {site_name} keeps an earlier volume {name}, which {user} does not see. It is renamed to {name}.TIME \
                 if {user} is removed or recreated there; see `godwit volume list`"
            );
        }
    }
}

pub async fn remove(api: &ApiClient, tenant: Option<&str>, name: &str) -> Result<(), CliError> {
    Ok(api.act(Method::DELETE, &["v1", "volumes", name], &query(tenant)).await?)
}

/// The prefix of the container that has left a volume for which it had no name. One that was set aside has a further suffix, and
/// no prefix.
pub fn unnamed_prefix_of(volume: &str) -> Option<&str> {
    volume.rsplit_once('.').map(|(prefix, _)| prefix).filter(|prefix| is_unnamed_of(prefix, volume))
}

/// Deletes the volumes without a name that removed containers have left under these prefixes.
pub async fn remove_unnamed(
    api: &ApiClient,
    tenant: Option<&str>,
    prefixes: &[String],
    out: Out,
) -> Result<(), CliError> {
    let VolumeList { volumes, unreachable, .. } = list(api, tenant, out).await?;
    let is_theirs =
        |name: &&str| unnamed_prefix_of(name).is_some_and(|prefix| prefixes.iter().any(|its| its == prefix));
    let names = BTreeSet::from_iter(volumes.iter().chain(&unreachable).map(|one| one.name.as_str()).filter(is_theirs));
    for name in names {
        remove(api, tenant, name).await?;
    }
    Ok(())
}

/// Frees the name of a volume. Its site keeps the files under another.
pub async fn give_up(api: &ApiClient, tenant: Option<&str>, name: &str, site: Option<String>) -> Result<(), ApiError> {
    api.act(Method::POST, &["v1", "volumes", name, "give-up"], &query_at(tenant, site)).await
}

/// Gives up a volume in favour of another of its name, and says so.
pub async fn supersede(api: &ApiClient, tenant: Option<&str>, volume: &VolumeView) -> Result<(), CliError> {
    let VolumeView { name, site, site_name, .. } = volume;
    give_up(api, tenant, name, Some(site.to_string())).await?;
    eprintln!("note: the volume {name} at {site_name} is given up; that site keeps its files as {name}.TIME");
    Ok(())
}

/// Refuses a volume that only a silent or lost site keeps.
fn check_reachable(list: &VolumeList, name: &str) -> Result<(), CliError> {
    let away = list.named(name).next().filter(|_| list.volumes.iter().all(|one| one.name != name));
    away.map(VolumeView::absence).map_or(Ok(()), |(reason, remedy)| {
        Err(CliError::Input { what: format!("the volume `{name}`"), reason, remedy })
    })
}

/// Refuses a deployment with a volume that is out of reach, or that several sites keep unless the user has named a site.
pub fn check_whereabouts(list: &VolumeList, deploy: &Deploy, has_named_site: bool) -> Result<(), CliError> {
    for name in deploy.options.named_volumes.keys().filter(|name| !is_read_only_copy(name)) {
        check_reachable(list, name)?;
        let is_chosen = has_named_site || list.named(name).any(|one| one.container.is_some());
        let counts =
            |one: &&VolumeView| one.state.map_or(!list.foreign.contains(&one.site), |it| it != VolumeState::Kept);
        if let [one, other, ..] = list.named(name).filter(|_| !is_chosen).filter(counts).collect::<Vec<_>>()[..] {
            let choice = match one.state {
                Some(_) => format!("run `godwit volume choose {name} --site SITE`"),
                None => "choose one with `--site` or `x-godwit.site`".to_owned(),
            };
            return Err(CliError::Input {
                what: format!("the volume `{name}`"),
                reason: format!("{} and {} each keep one of that name", one.site_name, other.site_name),
                remedy: format!("look at them with `godwit cp --volume --site`, and {choice}"),
            });
        }
    }
    Ok(())
}

/// Gives up the volumes in the ledger that a checked deployment has passed over: the namesakes of those at its site, and with
/// `leaves_unreachable` those that are out of reach.
pub async fn supersede_others(
    api: &ApiClient,
    deploy: &Deploy,
    leaves_unreachable: bool,
    out: Out,
) -> Result<(), CliError> {
    if deploy.options.named_volumes.is_empty() {
        return Ok(());
    }
    let tenant = deploy.tenant.as_ref().map(|tenant| tenant.as_str());
    let list = list(api, tenant, out).await?;
    let is_there = |one: &VolumeView| deploy.site.as_ref().is_some_and(|site| is_at(one, site));
    for name in deploy.options.named_volumes.keys().filter(|name| !is_read_only_copy(name)) {
        let is_chosen = list.named(name).any(|one| is_there(one) && one.state == Some(VolumeState::Duplicate));
        for one in list.named(name) {
            if one.state.is_some()
                && !is_there(one)
                && (is_chosen || leaves_unreachable && list.unreachable.contains(one))
            {
                supersede(api, tenant, one).await?;
            }
        }
    }
    Ok(())
}

/// Whether a site is known to be another operator's. A container that is created there is that operator's.
pub async fn is_foreign(api: &ApiClient, site: SiteId) -> Result<bool, CliError> {
    Ok(api.get::<Vec<SiteView>>(&["v1", "sites"], &[]).await?.iter().any(|one| one.site == site && one.foreign))
}

/// Sends the successor of a container to that container's site, unless that is another operator's, or may be and was not named.
pub async fn follow_owner(api: &ApiClient, deploy: &mut Deploy, old: &ContainerView) -> Result<(), CliError> {
    if !old.local && is_foreign(api, old.owner).await? {
        return Err(CliError::Input {
            what: format!("the container {}", old.name),
            reason: format!(
                "it runs at {}, another operator's site, where no new one gets its volumes",
                old.owner_name
            ),
            remedy: format!("bring it to one of your sites first: `godwit migrate {} --prefer SITE`", old.name),
        });
    }
    let is_chosen =
        old.local || deploy.site.as_ref().is_some_and(|site| *site == old.owner_name || *site == old.owner.to_string());
    if is_chosen || !api.get::<VolumeList>(&["v1", "volumes"], &[]).await?.foreign.contains(&old.owner) {
        deploy.site = Some(old.owner_name.clone());
        return Ok(());
    }
    Err(CliError::Input {
        what: format!("the container {}", old.name),
        reason: format!("it runs at {}, {UNPROVED}", old.owner_name),
        remedy: "migrate it to one of your sites, or name that site in `x-godwit.site`".to_owned(),
    })
}

/// Sends a new container to the site that keeps its volumes, so that it does not begin with empty ones. `passes_on` says
/// whether a container will share its volumes with the deployment, or leave them to it.
pub async fn follow_volumes(
    api: &ApiClient,
    deploy: &mut Deploy,
    passes_on: impl Fn(&str) -> bool,
    out: Out,
) -> Result<(), CliError> {
    let is_for_here =
        deploy.site.is_none() && deploy.constraints.sites.is_empty() && deploy.constraints.require.is_empty();
    match locate_volumes(api, deploy, passes_on, out).await? {
        Some(volume) if is_foreign(api, volume.site).await? => Err(left_behind(&volume)),
        _ if is_for_here => keep_ports_here(api, deploy).await,
        _ => Ok(()),
    }
}

/// Makes the command's site the home of a deployment's ports, if only its volumes have sent it elsewhere.
async fn keep_ports_here(api: &ApiClient, deploy: &mut Deploy) -> Result<(), CliError> {
    let has_ports = !deploy.ports.is_empty() || !deploy.options.network.any_ports.is_empty();
    let Some(site) = deploy.site.as_ref().filter(|_| has_ports) else { return Ok(()) };
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    let here = sites.into_iter().find(|one| one.local && one.capacity.as_ref().is_some_and(|has| has.accepting));
    if let Some(here) = here.filter(|here| here.name != *site && here.site.to_string() != *site) {
        deploy.options.labels.entry(PORT_HOME.to_owned()).or_insert(here.name);
    }
    Ok(())
}

fn left_behind(VolumeView { name, site_name, state, .. }: &VolumeView) -> CliError {
    let moving = state.map(|_| format!("`godwit volume move {name} --to SITE`, or ")).unwrap_or_default();
    CliError::Input {
        what: format!("the volume `{name}`"),
        reason: format!("it is claimed by {site_name}, {UNPROVED}"),
        remedy: format!(
            "fetch it: {moving}`godwit volume export {name} --site {site_name} | godwit volume import {name}`; or delete it: \
             `godwit volume rm {name} --site {site_name}`"
        ),
    }
}

/// Sets or checks the site of a deployment's volumes. Any member can claim to keep a volume, so a site that has not proved to be
/// this operator's counts only if it is named. Returns a volume that the deployment expects at such a site.
pub async fn locate_volumes(
    api: &ApiClient,
    deploy: &mut Deploy,
    passes_on: impl Fn(&str) -> bool,
    out: Out,
) -> Result<Option<VolumeView>, CliError> {
    let (named, prefix) = (&deploy.options.named_volumes, deploy.options.volume_prefix.as_deref());
    if named.is_empty() && prefix.is_none() {
        return Ok(None);
    }
    let VolumeList { volumes, foreign, .. } =
        list(api, deploy.tenant.as_ref().map(|tenant| tenant.as_str()), out).await?;
    let counts = |volume: &&VolumeView| match &volume.container {
        Some(user) => passes_on(user),
        None => volumes.iter().all(|other| other.name != volume.name || other.container.is_none()),
    };
    let has_data = |volume: &&VolumeView| named.contains_key(&volume.name) && !is_read_only_copy(&volume.name);
    let mut kept: Vec<_> = volumes.iter().filter(has_data).filter(counts).collect();
    let unnamed = volumes.iter().filter(|volume| prefix.is_some_and(|prefix| is_unnamed_of(prefix, &volume.name)));
    kept.sort_by_key(|volume| foreign.contains(&volume.site));
    if let Some(claimed) = kept.first().filter(|volume| deploy.site.is_none() && foreign.contains(&volume.site)) {
        return Err(left_behind(claimed));
    }
    let first = kept.iter().copied().chain(unnamed.clone()).find(|volume| !foreign.contains(&volume.site));
    let site = deploy.site.clone().or_else(|| Some(first?.site_name.clone()));
    for VolumeView { name, site_name, .. } in unnamed.filter(|one| site.as_ref().is_none_or(|site| !is_at(one, site))) {
        eprintln!("note: an earlier container's volume {name} stays at {site_name}, and the new one will not see it");
    }
    let Some(site) = site else { return Ok(None) };
    let has_copy = |name: &str| kept.iter().any(|volume| volume.name == name && is_at(volume, &site));
    if let Some(elsewhere) = kept.iter().find(|volume| !has_copy(&volume.name)) {
        if elsewhere.container.is_none() && foreign.contains(&elsewhere.site) {
            return Err(left_behind(elsewhere));
        }
        return Err(CliError::Input {
            what: format!("the volume `{}`", elsewhere.name),
            reason: format!("it is kept at {}, and the container would run at {site}", elsewhere.site_name),
            remedy: match &elsewhere.container {
                Some(user) => format!("bring it there first: `godwit migrate {user} --prefer {site}`"),
                None if elsewhere.state.is_some() => {
                    format!("bring it there first: `godwit volume move {} --to {site}`", elsewhere.name)
                }
                None => format!(
                    "deploy it at {} and migrate it, or delete the data: `godwit volume rm {}`",
                    elsewhere.site_name, elsewhere.name
                ),
            },
        });
    }
    let away = kept.into_iter().find(|volume| is_at(volume, &site) && foreign.contains(&volume.site)).cloned();
    deploy.site = Some(site);
    Ok(away)
}
