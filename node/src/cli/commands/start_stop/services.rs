//! Decides what a command does to each service of a project, and in which order.
//!
//! Invariant: knows no site.

use std::collections::BTreeSet;

use godwit_api::view::{ContainerState, ContainerView, FleetView};
use godwit_options::RunOptions;
use godwit_options::dependencies::{self, Dependencies};

use super::Verb;

/// A fleet of a project, or a container that is no fleet's member.
pub(super) struct Service<'a> {
    pub name: &'a str,
    pub unit: Unit<'a>,
    /// The services that start before it, and stop after it.
    pub dependencies: Dependencies,
    /// Whether another service waits for its completion.
    pub is_one_shot: bool,
    pub has_health_check: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Unit<'a> {
    Container(&'a ContainerView),
    Fleet(&'a FleetView),
}

impl<'a> Service<'a> {
    /// `project` has all containers of the project.
    pub fn of_container(view: &'a ContainerView, options: &RunOptions, project: &[ContainerView]) -> Self {
        let network = view.group.as_ref().and_then(|group| group.network).filter(|id| *id != view.container);
        let mut dependencies = dependencies::read(options);
        if let Some(provider) = project.iter().find(|one| Some(one.container) == network) {
            dependencies.entry(provider.name.clone()).or_default();
        }
        let check = options.health.as_ref().and_then(|check| check.command.as_ref());
        Self {
            name: &view.name,
            unit: Unit::Container(view),
            dependencies,
            is_one_shot: options.labels.contains_key(RunOptions::ONE_SHOT),
            has_health_check: check.is_some_and(|command| !command.is_empty()),
        }
    }

    pub fn of_fleet(fleet: &'a FleetView) -> Self {
        let (unit, dependencies) = (Unit::Fleet(fleet), Dependencies::new());
        Self { name: &fleet.name, unit, dependencies, is_one_shot: false, has_health_check: false }
    }

    /// The verb for this service when its project gets `verb`; none if it stays as it is.
    pub fn verb(&self, verb: Verb) -> Option<Verb> {
        match (self.unit, verb) {
            (Unit::Container(view), _) if self.is_one_shot && view.exit_code == Some(0) => None,
            // A job has no process that could be restarted. Its start only resumes its schedule.
            (Unit::Container(view), Verb::Restart) if view.schedule.is_some() => Some(Verb::Start),
            (Unit::Fleet(fleet), Verb::Restart) if fleet.schedule.is_some() => Some(Verb::Start),
            // It runs, and its site would refuse the start because of the handoff.
            (Unit::Container(view), Verb::Start)
                if view.state == ContainerState::Moving && view.exit_code.is_none() =>
            {
                None
            }
            _ => Some(verb),
        }
    }
}

/// Sorts services into stages, in the order in which `verb` takes them. The services of one stage may change side by side.
pub(super) fn stages(mut waiting: Vec<Service<'_>>, verb: Verb) -> Vec<Vec<Service<'_>>> {
    let mut stages = Vec::new();
    while !waiting.is_empty() {
        let names = BTreeSet::from_iter(waiting.iter().map(|service| service.name));
        // Fleets have no label with their dependencies, so they start as late as possible. Labels from different versions of a
        // file may form a cycle, in which all services count as blocked.
        let rank = |service: &Service<'_>| {
            let is_blocked = service.dependencies.keys().any(|name| names.contains(name.as_str()));
            (is_blocked, matches!(service.unit, Unit::Fleet(_)))
        };
        let (first, mut groups) = (waiting.iter().map(rank).min(), BTreeSet::new());
        // The members of a group share namespaces and volumes, so they change one after another.
        let stage = waiting.extract_if(.., |service| {
            Some(rank(service)) == first
                && match service.unit {
                    Unit::Container(view) => groups.insert(view.leader()),
                    Unit::Fleet(_) => true,
                }
        });
        stages.push(Vec::from_iter(stage));
    }
    if verb == Verb::Stop {
        stages.reverse();
    }
    stages
}

#[cfg(test)]
mod tests {
    use godwit_api::fake;
    use godwit_api::view::GroupView;
    use godwit_protocol::ContainerId;

    use super::*;

    fn container(number: u8, name: &str) -> ContainerView {
        ContainerView { container: ContainerId([number; 16]), name: name.to_owned(), ..fake::containers().remove(0) }
    }

    /// The stages of a project, in which each pair of `depends_on` names a service and its dependency.
    fn order(project: &[ContainerView], depends_on: &[(&str, &str)], verb: Verb) -> String {
        let mut services = Vec::new();
        for view in project {
            let own = depends_on.iter().filter(|(name, _)| *name == view.name);
            let mut options = RunOptions::default();
            dependencies::write(&mut options, &own.map(|(_, other)| (other.to_string(), false)).collect());
            services.push(Service::of_container(view, &options, project));
        }
        let stages = stages(services, verb);
        let names = stages.iter().map(|stage| Vec::from_iter(stage.iter().map(|service| service.name)).join(" "));
        Vec::from_iter(names).join(", ")
    }

    #[test]
    fn a_service_starts_after_its_dependencies_and_stops_before_them() {
        let project = [container(1, "api"), container(2, "cache"), container(3, "db"), container(4, "web")];
        let depends_on = [("api", "db"), ("web", "api"), ("cache", "removed")];
        assert_eq!(order(&project, &depends_on, Verb::Start), "cache db, api, web");
        assert_eq!(order(&project, &depends_on, Verb::Stop), "web, api, cache db");
        assert_eq!(order(&project, &[("api", "db"), ("db", "api")], Verb::Restart), "cache web, api db");
    }

    #[test]
    fn a_groups_members_take_turns_after_the_one_whose_network_they_share() {
        let vpn = ContainerId([3; 16]);
        let group = GroupView { name: "g".to_owned(), leader: vpn, network: Some(vpn), must_stay: None };
        let project = [container(1, "a"), container(2, "b"), container(3, "vpn")]
            .map(|one| ContainerView { group: Some(group.clone()), ..one });
        assert_eq!(order(&project, &[], Verb::Start), "vpn, a, b");
    }

    #[test]
    fn a_one_shot_service_runs_again_only_if_it_has_not_completed() {
        let mut options = RunOptions::default();
        options.labels.insert(RunOptions::ONE_SHOT.to_owned(), String::new());
        for (code, verb) in [(0, None), (143, Some(Verb::Start))] {
            let view = ContainerView { state: ContainerState::Stopped, exit_code: Some(code), ..container(1, "setup") };
            assert_eq!(Service::of_container(&view, &options, &[]).verb(Verb::Start), verb);
        }
    }
}
