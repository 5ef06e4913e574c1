//! Finds the sites that do not answer, and the containers that `--skip-unreachable` leaves alone because of them.
//!
//! Invariant: a skipped service has no step in the plan, so nothing creates, starts, changes or removes its container.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use godwit_api::error::{Code, Kind};
use godwit_api::resolve::is_id_prefix;
use godwit_api::view::{ContainerView, ProjectChange, SiteView, SpecView, VolumeList, VolumeView};
use godwit_options::is_unnamed_of;
use godwit_protocol::SiteId;

use super::conflicts::group_of;
use super::containers::spec_of;
use super::{Action, ApplyFlags};
use crate::client::{ApiClient, volumes};
use crate::compose::{Condition, Project, Service};
use crate::deployment::mounts::is_read_only_copy;
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

const REMEDY: &str = "bring that site back, or change only the services at the other sites: `--skip-unreachable`";

/// Whether a request for a container at another site has failed for lack of an answer.
pub(super) fn is_silence(container: &ContainerView, error: &ApiError) -> bool {
    !container.local
        && matches!(error, ApiError::Refused(problem) if matches!(problem.kind, Kind::Unavailable | Kind::Timeout))
}

/// The containers' owners that do not answer. Each is asked once, and all at the same time.
pub(super) async fn silent_owners(api: &ApiClient, containers: &[ContainerView]) -> BTreeSet<SiteId> {
    let probes: BTreeMap<SiteId, &ContainerView> =
        containers.iter().filter(|one| !one.local).map(|one| (one.owner, one)).collect();
    let answers = join_all(probes.values().map(|one| spec_of(api, one))).await;
    let mut silent = BTreeSet::new();
    for (one, answer) in probes.into_values().zip(answers) {
        if answer.is_err_and(|error| is_silence(one, &error)) {
            silent.insert(one.owner);
        }
    }
    silent
}

pub(super) fn no_answer(site: &str) -> String {
    format!("{site} does not answer")
}

/// Names the flag in the refusal of a deployment whose site cannot be reached.
pub(super) fn suggest_flag(error: ApiError) -> ApiError {
    match error {
        ApiError::Refused(problem) if problem.code == Some(Code::SiteUnreachable) => {
            ApiError::Refused(problem.remedy(REMEDY))
        }
        other => other,
    }
}

fn refusal(container: &ContainerView) -> CliError {
    CliError::Input {
        what: format!("the container {}", container.name),
        reason: format!("it is at {}, which does not answer", container.owner_name),
        remedy: REMEDY.to_owned(),
    }
}

/// The part of a project that a run leaves alone.
#[derive(Default)]
pub(super) struct Skipped {
    silent: BTreeSet<SiteId>,
    /// The skipped containers, by name.
    changes: BTreeMap<String, ProjectChange>,
    /// The groups that stay as they are, each with the member that causes this.
    groups: BTreeMap<String, String>,
    /// The volumes that the file gives to skipped services, each with one of their containers.
    volumes: BTreeMap<String, String>,
    /// The skipped containers, each with a service that it is to restart with.
    restarts: Vec<(String, String)>,
}

/// The facts from which the skipped services follow.
struct Outage<'a> {
    /// The project's present containers.
    own: &'a [ContainerView],
    volumes: VolumeList,
    /// The other sites that do not answer.
    sites: Vec<SiteView>,
}

impl Outage<'_> {
    fn container(&self, name: &str) -> Option<&ContainerView> {
        self.own.iter().find(|one| one.name == name)
    }
}

impl Skipped {
    /// Without the flag nothing is skipped, and a service at a silent site is an error.
    pub async fn find(
        api: &ApiClient,
        project: &Project,
        own: &[ContainerView],
        tenant: Option<&str>,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<Self, CliError> {
        let mut skipped = Self { silent: silent_owners(api, own).await, ..Self::default() };
        if !flags.skip_unreachable {
            let is_service = |name: &str| project.services.iter().any(|service| service.container_name() == name);
            if let Some(away) = own.iter().find(|one| skipped.is_silent(one) && is_service(&one.name)) {
                return Err(refusal(away));
            }
            return Ok(skipped);
        }
        let mut volumes = volumes::list(api, tenant, out).await?;
        if flags.leave_volumes {
            volumes.unreachable.clear();
        }
        let mut sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
        sites.retain(|one| !one.local && (skipped.silent.contains(&one.site) || volumes.silent.contains(&one.name)));
        skipped.add_services(&project.services, &Outage { own, volumes, sites });
        Ok(skipped)
    }

    pub fn is_silent(&self, container: &ContainerView) -> bool {
        self.silent.contains(&container.owner)
    }

    pub fn has(&self, container: &str) -> bool {
        self.changes.contains_key(container)
    }

    /// Whether a skipped service mounts a volume.
    pub fn mounts(&self, volume: &str) -> bool {
        self.volumes.contains_key(volume)
    }

    pub fn changes(&self) -> impl Iterator<Item = ProjectChange> {
        self.changes.values().cloned()
    }

    /// Skips the removal of an orphan, if its site is silent or a skipped service may need it. Returns whether it has.
    pub fn spare(
        &mut self,
        orphan: &ContainerView,
        spec: Option<&SpecView>,
        flags: &ApplyFlags,
    ) -> Result<bool, CliError> {
        let reason = if self.is_silent(orphan) {
            if !flags.skip_unreachable {
                return Err(refusal(orphan));
            }
            Some(no_answer(&orphan.owner_name))
        } else {
            let mut mounted = spec.into_iter().flat_map(|spec| spec.options.named_volumes.keys());
            let heir = mounted.find_map(|name| self.volumes.get(name));
            let passes = heir.map(|heir| format!("its volume passes to {heir}, which is skipped"));
            passes.or_else(|| self.held_group(&orphan.group.as_ref()?.name))
        };
        let Some(reason) = reason else { return Ok(false) };
        self.add(orphan.name.clone(), Some(orphan.owner_name.clone()), reason);
        Ok(true)
    }

    /// Names the skipped containers that miss a restart, which a later run cannot know of.
    pub fn note_missed_restarts(&self, renewed: &[String]) {
        for (container, with) in self.restarts.iter().filter(|(_, with)| renewed.contains(with)) {
            eprintln!("note: {container} is skipped, and does not restart with {with}: `godwit restart {container}`");
        }
    }

    /// Skips services until no further one follows from those before.
    fn add_services(&mut self, services: &[Service], outage: &Outage<'_>) {
        for one in outage.own.iter().filter(|one| self.silent.contains(&one.owner)) {
            self.groups.extend(one.group.as_ref().map(|group| (group.name.clone(), one.name.clone())));
        }
        while let Some((service, reason)) = self.next_service(services, outage) {
            let name = service.container_name();
            let old = outage.container(&name);
            for group in groups_of(service, old) {
                self.groups.entry(group.to_owned()).or_insert_with(|| name.clone());
            }
            let mounted = service.deploy.options.named_volumes.keys();
            self.volumes.extend(mounted.map(|volume| (volume.clone(), name.clone())));
            if old.is_some() {
                self.restarts.extend(service.restarts_with.iter().map(|with| (name.clone(), with.clone())));
            }
            self.add(name, old.map(|old| old.owner_name.clone()).or_else(|| service.deploy.site.clone()), reason);
        }
    }

    fn next_service<'a>(&self, services: &'a [Service], outage: &Outage<'_>) -> Option<(&'a Service, String)> {
        services.iter().filter(|service| !self.has(&service.container_name())).find_map(|service| {
            let old = outage.container(&service.container_name());
            let reason = self
                .silent_site(service, old, outage)
                .or_else(|| self.absent_volume(service, &outage.volumes))
                .or_else(|| groups_of(service, old).into_iter().find_map(|group| self.held_group(group)))
                .or_else(|| self.unmet_dependency(service, outage))?;
            Some((service, reason))
        })
    }

    /// The site that a service names counts only for its first container.
    fn silent_site(&self, service: &Service, old: Option<&ContainerView>, outage: &Outage<'_>) -> Option<String> {
        if let Some(old) = old {
            return self.is_silent(old).then(|| no_answer(&old.owner_name));
        }
        let named = service.deploy.site.as_deref()?;
        let site = outage.sites.iter().find(|one| one.name == named || is_id_prefix(named, &one.site))?;
        Some(no_answer(&site.name))
    }

    /// A volume of the service that is in use at a silent site, or whose data only such a site keeps.
    fn absent_volume(&self, service: &Service, list: &VolumeList) -> Option<String> {
        let options = &service.deploy.options;
        let is_its = |volume: &VolumeView| {
            options.named_volumes.contains_key(&volume.name)
                || options.volume_prefix.as_deref().is_some_and(|prefix| is_unnamed_of(prefix, &volume.name))
        };
        let used = list.volumes.iter().filter(|one| one.container.is_some() && self.silent.contains(&one.site));
        let is_only = |name: &str| !is_read_only_copy(name) && list.volumes.iter().all(|other| other.name != name);
        let left = list.unreachable.iter().filter(|one| is_only(&one.name));
        let volume = used.chain(left).find(|&one| is_its(one))?;
        Some(format!("its volume {} is at {}, which does not answer", volume.name, volume.site_name))
    }

    fn held_group(&self, group: &str) -> Option<String> {
        self.groups.get(group).map(|member| format!("it is in a group with {member}, which stays as it is"))
    }

    /// A skipped container meets only the condition `service_started`, and only if it exists. Its health or exit code is
    /// unknown, or is that of its former settings.
    fn unmet_dependency(&self, service: &Service, outage: &Outage<'_>) -> Option<String> {
        let (name, _) = service.depends_on.iter().find(|(name, condition)| {
            self.has(name) && (*condition != Condition::Started || outage.container(name).is_none())
        })?;
        Some(format!("it waits for {name}, which is skipped"))
    }

    fn add(&mut self, container: String, site: Option<String>, reason: String) {
        let change = ProjectChange {
            container: container.clone(),
            action: Action::Skipped,
            site,
            changes: Vec::new(),
            restarts: false,
            recreates: false,
            after_run: false,
            outcome: None,
            reason: Some(reason),
            losses: Vec::new(),
        };
        self.changes.insert(container, change);
    }
}

/// The group that the file gives to a service, and that of its container.
fn groups_of<'a>(service: &'a Service, old: Option<&'a ContainerView>) -> Vec<&'a str> {
    let present = old.and_then(|old| old.group.as_ref()).map(|group| group.name.as_str());
    group_of(&service.deploy.options).into_iter().chain(present).collect()
}

#[cfg(test)]
mod tests {
    use godwit_api::fake;
    use godwit_api::view::ProjectFile;

    use super::*;
    use crate::compose::ProjectArgs;

    /// A container of the project `shop` at faro, which is silent, or else at this site.
    fn container(service: &str, is_away: bool) -> ContainerView {
        ContainerView { name: format!("shop-{service}"), ..fake::containers().remove(if is_away { 2 } else { 0 }) }
    }

    fn data_at_faro(container: Option<&str>) -> Vec<VolumeView> {
        let (faro, container) = (fake::sites().remove(1), container.map(str::to_owned));
        vec![VolumeView { name: "shop_data".to_owned(), site: faro.site, site_name: faro.name, container, state: None }]
    }

    fn skipped(services: &[&str], own: &[ContainerView], volumes: VolumeList) -> Skipped {
        let compose = format!("name: shop\nvolumes: {{ data: {{}} }}\nservices:\n  {}\n", services.join("\n  "));
        let project = ProjectArgs::submitted(ProjectFile { compose, ..ProjectFile::default() }).load(&[]).unwrap();
        let sites = fake::sites().split_off(1);
        let mut skipped = Skipped { silent: sites.iter().map(|one| one.site).collect(), ..Skipped::default() };
        skipped.add_services(&project.services, &Outage { own, volumes, sites });
        skipped
    }

    fn names(skipped: &Skipped) -> Vec<String> {
        skipped.changes().map(|change| change.container).collect()
    }

    #[test]
    fn a_dependent_is_skipped_unless_it_only_needs_a_container_that_exists() {
        let services = [
            "db: { image: a }",
            "new: { image: a, x-godwit: { site: faro } }",
            "moved: { image: a, x-godwit: { site: faro } }",
            "web: { image: a, depends_on: [db] }",
            "early: { image: a, depends_on: [new] }",
            "api: { image: a, depends_on: { db: { condition: service_healthy } } }",
            "proxy: { image: a, depends_on: [api] }",
        ];
        let found = skipped(&services, &[container("db", true), container("moved", false)], VolumeList::default());
        assert_eq!(names(&found), ["shop-api", "shop-db", "shop-early", "shop-new", "shop-proxy"]);
    }

    #[test]
    fn a_group_is_skipped_whole() {
        let services = ["db: { image: a }", "side: { image: a, network_mode: 'service:db' }", "web: { image: a }"];
        let found = skipped(&services, &[container("db", true)], VolumeList::default());
        assert_eq!(names(&found), ["shop-db", "shop-side"]);
    }

    #[test]
    fn no_service_starts_without_a_volume_that_a_silent_site_has() {
        let services = ["db: { image: a, volumes: ['data:/data'] }", "web: { image: a }"];
        let left = VolumeList { unreachable: data_at_faro(None), ..VolumeList::default() };
        assert_eq!(names(&skipped(&services, &[], left)), ["shop-db"]);
        let used = VolumeList { volumes: data_at_faro(Some("shop-old")), ..VolumeList::default() };
        assert_eq!(names(&skipped(&services, &[container("old", true)], used)), ["shop-db"]);
        assert!(names(&skipped(&services, &[], VolumeList::default())).is_empty(), "a new volume is no obstacle");
    }

    #[test]
    fn an_orphan_at_a_silent_site_stays_with_the_flag_and_is_an_error_without() {
        let mut found = skipped(&["web: { image: a }"], &[], VolumeList::default());
        let refused = found.spare(&container("old", true), None, &ApplyFlags::default()).unwrap_err().text(true);
        assert!(refused.contains("faro") && refused.contains("--skip-unreachable"), "{refused}");
        let flags = ApplyFlags { skip_unreachable: true, ..ApplyFlags::default() };
        assert!(found.spare(&container("old", true), None, &flags).unwrap());
        assert!(!found.spare(&container("near", false), None, &flags).unwrap());
        assert_eq!(names(&found), ["shop-old"]);
    }
}
