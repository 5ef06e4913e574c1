//! Turns a name on the command line into a container, a fleet or a Compose project.
//!
//! The default tenant's names come first, then those of the operator's other tenants, and then those of guests. Within one of these a
//! container or a fleet goes before a project. A project's name goes before a short beginning of a container's id.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::resolve::SHORT_ID_LEN;
use godwit_api::resolve::{self, Candidate};
use godwit_api::view::{ContainerView, FleetState, FleetView};
use godwit_project::client::{ApiClient, fleets};
use godwit_project::terminal::error::ApiError;

/// The flags that decide between several things of one name.
#[derive(Args, Debug, Default)]
pub struct ScopeArgs {
    /// Take the name as a project's or a fleet's, even if a container has it
    #[arg(long)]
    pub all: bool,
    /// Look for the name only in this tenant [default: the user's tenant first]
    #[arg(long)]
    pub tenant: Option<String>,
}

/// The thing that a name means.
pub enum Subject {
    /// `key` is a name or an id, which the site resolves or refuses.
    Container { key: String, hides_project: bool },
    /// The members are sorted by name.
    Fleet { fleet: Box<FleetView>, members: Vec<ContainerView> },
    /// A Compose project.
    Project(Parts),
}

/// Containers and fleets. The containers include the fleets' members.
pub struct Parts {
    pub containers: Vec<ContainerView>,
    pub fleets: Vec<FleetView>,
}

/// The owners of names, in the order in which they are preferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    DefaultTenant,
    OtherTenant,
    Guest,
}

impl Owner {
    const fn of(is_foreign: bool, tenant: Option<&String>) -> Self {
        match (is_foreign, tenant) {
            (true, _) => Self::Guest,
            (false, Some(_)) => Self::OtherTenant,
            (false, None) => Self::DefaultTenant,
        }
    }
}

/// Finds what a name means.
pub async fn find(api: &ApiClient, name: &str, scope: &ScopeArgs) -> Result<Subject, ApiError> {
    let mut all = Parts { containers: api.get(&["v1", "containers"], &[]).await?, fleets: fleets::list(api).await? };
    all.containers.sort_by(|one, other| one.name.cmp(&other.name));
    if scope.tenant.is_some() {
        all.containers.retain(|one| !one.foreign && one.tenant == scope.tenant);
        all.fleets.retain(|one| !one.foreign && one.tenant == scope.tenant);
    }
    if let Some(project) = all.project(name, scope.all).map_err(ApiError::Refused)? {
        return Ok(Subject::Project(project));
    }
    let fleet = match all.fleets.iter().find(|one| one.name == name || one.fleet.to_string() == name) {
        Some(_) if scope.tenant.is_none() => fleets::named(api, name).await?,
        listed => listed.cloned(),
    };
    let Some(fleet) = fleet else { return all.container(name, scope).map_err(ApiError::Refused) };
    all.containers.retain(|one| fleet.slots.iter().any(|slot| slot.container == Some(one.container)));
    Ok(Subject::Fleet { fleet: Box::new(fleet), members: all.containers })
}

/// As [`find`], except that a fleet's first replica, which has the fleet's name, goes before the fleet.
pub async fn find_container_first(api: &ApiClient, name: &str, scope: &ScopeArgs) -> Result<Subject, ApiError> {
    let subject = find(api, name, scope).await?;
    if let Subject::Fleet { members, .. } = &subject
        && let Some(first) = members.iter().find(|one| one.name == name && !scope.all)
    {
        return Ok(Subject::Container { key: first.container.to_string(), hides_project: false });
    }
    Ok(subject)
}

/// The members of each group, sorted by their first names. A container outside any group is one of its own.
pub fn groups<'a>(containers: impl IntoIterator<Item = &'a ContainerView>) -> Vec<Vec<&'a ContainerView>> {
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    containers.into_iter().for_each(|one| by_leader.entry(one.leader()).or_default().push(one));
    let mut groups = Vec::from_iter(by_leader.into_values());
    groups.sort_by_key(|members| &members[0].name);
    groups
}

impl Parts {
    /// The tenants that have any of these parts, without the default tenant. A project has at most one.
    pub fn tenants(&self) -> BTreeSet<String> {
        let of_fleets = self.fleets.iter().filter_map(|one| one.tenant.clone());
        self.containers.iter().filter_map(|one| one.tenant.clone()).chain(of_fleets).collect()
    }

    /// The most preferred owner of any of these parts.
    fn first_owner(&self) -> Option<Owner> {
        let of_fleets = self.fleets.iter().map(|one| Owner::of(one.foreign, one.tenant.as_ref()));
        self.containers.iter().map(|one| Owner::of(one.foreign, one.tenant.as_ref())).chain(of_fleets).min()
    }

    fn filtered(&self, container: impl Fn(&ContainerView) -> bool, fleet: impl Fn(&FleetView) -> bool) -> Self {
        Self {
            containers: self.containers.iter().filter(|&one| container(one)).cloned().collect(),
            fleets: self.fleets.iter().filter(|&one| fleet(one)).cloned().collect(),
        }
    }

    /// The project with this name. Without `is_forced` there is none if a container or a fleet has a better claim to the name.
    fn project(&self, name: &str, is_forced: bool) -> Result<Option<Self>, ApiProblem> {
        let candidates = self.filtered(
            |one| one.project.as_deref() == Some(name) && (!one.foreign || one.tenant.is_none() && one.local),
            |one| one.project.as_deref() == Some(name) && !one.foreign && one.state != FleetState::Removing,
        );
        let Some(owner) = candidates.first_owner() else { return Ok(None) };
        // An id that is as long as in `godwit ps` counts like the container's name.
        let has_id = |one: &ContainerView| name.len() >= SHORT_ID_LEN && one.container.to_string().starts_with(name);
        let namesakes = self.filtered(|one| one.name == name || has_id(one), |one| one.name == name && !one.foreign);
        if !is_forced && namesakes.first_owner().is_some_and(|rival| rival <= owner) {
            return Ok(None);
        }
        let project = candidates.filtered(
            |one| Owner::of(one.foreign, one.tenant.as_ref()) == owner,
            |one| Owner::of(one.foreign, one.tenant.as_ref()) == owner,
        );
        let tenants = Vec::from_iter(project.tenants());
        if tenants.len() > 1 {
            let error = format!("several tenants have a project `{name}`: {}", tenants.join(", "));
            return Err(ApiProblem::new(Kind::Conflict, error).remedy("name one with `--tenant`"));
        }
        if owner == Owner::Guest && BTreeSet::from_iter(project.containers.iter().map(|one| one.home)).len() > 1 {
            let error = format!("guests from several sites have a project `{name}`");
            return Err(ApiProblem::new(Kind::Conflict, error).remedy("name the containers, as `godwit ps` lists them"));
        }
        Ok(Some(project))
    }

    /// The subject of a name that means neither a project nor a fleet.
    fn container(&self, name: &str, scope: &ScopeArgs) -> Result<Subject, ApiProblem> {
        if scope.all {
            return Err(ApiProblem::new(Kind::NotFound, format!("no project or fleet has the name `{name}`"))
                .remedy("`godwit ps --json` shows each container's project, and `godwit fleets` lists the fleets"));
        }
        // The site would look in all tenants.
        let key = if scope.tenant.is_some() {
            let candidates = self.containers.iter().map(|one| Candidate { id: one.container, name: one.name.clone() });
            resolve::one("container", name, &Vec::from_iter(candidates))?.to_string()
        } else {
            name.to_owned()
        };
        let hides_project = self.containers.iter().any(|one| !one.foreign && one.project.as_deref() == Some(name));
        Ok(Subject::Container { key, hides_project })
    }
}

#[cfg(test)]
mod tests {
    use godwit_api::fake;

    use super::*;

    /// A container of the project `shop`. The tenant `guest` stands for another operator.
    fn part(name: &str, tenant: Option<&str>) -> ContainerView {
        ContainerView {
            name: name.to_owned(),
            project: Some("shop".to_owned()),
            foreign: tenant == Some("guest"),
            tenant: tenant.filter(|name| *name != "guest").map(str::to_owned),
            ..fake::containers().remove(0)
        }
    }

    fn namesake(tenant: Option<&str>) -> ContainerView {
        ContainerView { project: None, ..part("shop", tenant) }
    }

    /// The containers of the project that `shop` means, or the error.
    fn meant(containers: Vec<ContainerView>, is_forced: bool) -> String {
        let all = Parts { containers, fleets: Vec::new() };
        match all.project("shop", is_forced) {
            Ok(project) => project.into_iter().flat_map(|its| its.containers).map(|one| one.name).collect(),
            Err(problem) => problem.error,
        }
    }

    #[test]
    fn projects_of_one_name_are_never_mixed() {
        let (acme, beta, guest) = (part("a", Some("acme")), part("b", Some("beta")), part("g", Some("guest")));
        assert_eq!(meant(vec![acme.clone(), part("d", None), guest.clone()], false), "d");
        assert_eq!(meant(vec![acme.clone(), guest.clone()], false), "a");
        assert_eq!(meant(vec![guest.clone()], false), "g");
        let stranger = ContainerView { home: Some(godwit_protocol::SiteId([77; 32])), ..guest.clone() };
        assert_eq!(meant(vec![guest, stranger], false), "guests from several sites have a project `shop`");
        assert_eq!(meant(vec![acme, beta], false), "several tenants have a project `shop`: acme, beta");
    }

    #[test]
    fn a_container_hides_a_project_unless_its_owner_comes_later() {
        assert_eq!(meant(vec![part("d", None), namesake(None)], false), "");
        assert_eq!(meant(vec![part("d", None), namesake(None)], true), "d");
        assert_eq!(meant(vec![part("d", None), namesake(Some("acme")), namesake(Some("guest"))], false), "d");
        assert_eq!(meant(vec![part("a", Some("acme")), part("b", Some("beta")), namesake(None)], false), "");
    }
}
