//! Turns Swarm's constraints on a node's host name and architecture into the list of the sites that meet them today.

use godwit_api::view::SiteView;
use godwit_protocol::record::membership::Role;

use super::losses::{Sites, is_native};
use crate::client::ApiClient;
use crate::compose::{Project, Service, SiteFact, SiteTest};
use crate::terminal::error::CliError;

pub(super) async fn resolve(api: &ApiClient, project: &mut Project) -> Result<(), CliError> {
    if project.services.iter().all(|service| service.site_tests.is_empty()) {
        return Ok(());
    }
    let sites = Sites::of(api).await?;
    for service in project.services.iter_mut().filter(|service| !service.site_tests.is_empty()) {
        let note = choose(service, &sites)?;
        project.notes.extend((!service.is_further_replica()).then_some(note));
    }
    Ok(())
}

/// Sets a service's sites, and returns the note that says so.
fn choose(service: &mut Service, sites: &Sites) -> Result<String, CliError> {
    let (tests, constraints) = (&service.site_tests, &mut service.deploy.constraints);
    let is_named = |site: &SiteView| constraints.sites.iter().any(|name| sites.find(Some(name)) == Some(site));
    let allows_all = constraints.sites.iter().all(|name| name == "any");
    let candidates = sites.views.iter().filter(|site| site.role != Role::Observer && (allows_all || is_named(site)));
    let (met, unmet): (Vec<_>, Vec<_>) = candidates.partition(|site| tests.iter().all(|test| meets(site, test, sites)));
    let names = |sites: &[&SiteView]| Vec::from_iter(sites.iter().map(|site| site.name.clone()));
    let (key, written) = (
        format!("services.{}.deploy.placement.constraints", service.name),
        tests.iter().map(|test| format!("`{}`", test.text)),
    );
    let written = written.collect::<Vec<_>>().join(" and ");
    if met.is_empty() {
        let reason = format!("none of the sites {} meets {written}", names(&unmet).join(", "));
        let remedy = "correct the constraint: a host name is a site's name, as in `godwit sites`".to_owned();
        return Err(CliError::Input { what: key, reason, remedy });
    }
    // A list would exclude the sites that join later.
    if unmet.is_empty() && tests.iter().all(|test| test.is_negated || test.fact != SiteFact::Name) {
        return Ok(format!("{key}: every site meets {written}; apply the file again when one joins that does not"));
    }
    constraints.sites = names(&met);
    Ok(format!(
        "{key}: {written} means the sites {}, as of now. A file without it leaves that in force, unless it has `x-godwit.sites: [any]`",
        constraints.sites.join(", ")
    ))
}

fn meets(site: &SiteView, SiteTest { fact, value, is_negated, .. }: &SiteTest, sites: &Sites) -> bool {
    match fact {
        SiteFact::Name => (site.name.to_lowercase() == *value) != *is_negated,
        // A site that has not been heard stays allowed, so that its absence moves nothing.
        SiteFact::Architecture => sites.architecture(site).is_none_or(|its| is_native(value, its) != *is_negated),
    }
}
