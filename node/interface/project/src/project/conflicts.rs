//! Checks a plan as a whole. A site checks each deployment alone, and cannot know which containers will be gone by then.

use godwit_api::view::{ContainerView, Deploy, Port, StatusView, TenantView};
use godwit_options::{PORT_HOME, RunOptions};

use super::plan::{Deployed, Plan, Step};
use super::{Action, of_service};
use crate::client::{ApiClient, volumes};
use crate::compose::Condition;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

pub(super) fn group_of(options: &RunOptions) -> Option<&str> {
    options.group.as_ref().map(|group| group.name.as_str())
}

/// Whether a container with these options is in the network namespace of the named one.
pub(super) fn joins(options: &RunOptions, provider: &str) -> bool {
    options.group.as_ref().is_some_and(|group| group.network.as_deref() == Some(provider))
}

impl Deployed {
    /// The thing for which a deployment needs this container gone.
    pub fn obstructs(&self, wanted: &Deploy) -> Option<String> {
        if joins(&self.spec.options, wanted.name.as_ref()?.as_str()) {
            return Some("its network namespace".to_owned());
        }
        self.holds(wanted)
    }

    /// The thing for which a revision needs this container gone.
    pub fn holds(&self, wanted: &Deploy) -> Option<String> {
        let (view, options) = (&self.view, &self.spec.options);
        let lan_address = options.network.lan_address.filter(|its| Some(*its) == wanted.options.network.lan_address);
        if let Some(address) =
            lan_address.filter(|_| view.project.as_deref() == wanted.project.as_ref().map(|it| it.as_str()))
        {
            // Another project may have it on another LAN. The site checks that.
            return Some(format!("the LAN address {address}"));
        }
        let may_share = group_of(options).is_some() && group_of(options) == group_of(&wanted.options);
        if may_share && (view.kind != wanted.kind || wanted.mode.is_some_and(|mode| mode != view.mode)) {
            return Some(format!("its group's former mode, {}", view.mode));
        }
        let volume =
            options.named_volumes.keys().find(|name| !may_share && wanted.options.named_volumes.contains_key(*name));
        let is_there =
            wanted.site.as_ref().map_or(view.local, |site| [&view.owner_name, &view.owner.to_string()].contains(&site));
        let (home, wanted_home) = (self.port_home(), wanted.options.labels.get(PORT_HOME));
        // A deployment without a site is for the command's own, which may be the home.
        let is_home =
            home.is_some_and(|home| wanted.site.as_ref().map_or(*home != view.owner_name, |site| site == home));
        let shares_site =
            is_there || is_home || wanted_home.is_some_and(|it| Some(it) == home || *it == view.owner_name);
        let is_wanted =
            |its: &&Port| wanted.ports.iter().any(|port| (port.host, port.protocol) == (its.host, its.protocol));
        let (ours, theirs) = (&options.network.entry_sites, &wanted.options.network.entry_sites);
        let meets = |its: &&Port| match [options, &wanted.options].map(|one| one.network.is_entry(&its.key())) {
            [true, true] => {
                ours.iter().any(|site| theirs.contains(site)) || ours.iter().chain(theirs).any(|site| site == "all")
            }
            [false, false] => shares_site,
            // The sites check these.
            _ => false,
        };
        let port = self.spec.ports.iter().filter(is_wanted).find(meets);
        volume.map(|name| format!("the volume `{name}`")).or(port.map(|port| format!("the host port {}", port.host)))
    }
}

fn in_use(step: &Step<'_>, what: String, user: &str) -> CliError {
    let remedy = format!("change the file, or remove that container: `godwit rm --force {user}`");
    of_service(step.service, CliError::Input { what, reason: format!("the container {user} has it"), remedy })
}

impl Plan<'_> {
    pub(super) async fn check_conflicts(&self, api: &ApiClient, out: Out) -> Result<(), CliError> {
        let deploying = || self.steps.iter().filter(|step| step.action.deploys());
        let has_volumes = deploying().any(|step| !step.wanted.options.named_volumes.is_empty());
        let volumes =
            if has_volumes { volumes::list(api, self.tenant.as_deref(), out).await?.volumes } else { Vec::new() };
        let is_stranger = |name: &&String| self.strangers.iter().any(|one| one.name == **name);
        for step in deploying() {
            if let Some(name) = Some(&step.service.container_name()).filter(is_stranger).filter(|_| step.old.is_none())
            {
                return Err(in_use(step, "its name".to_owned(), name));
            }
            let mut wanted = volumes.iter().filter(|one| step.wanted.options.named_volumes.contains_key(&one.name));
            if let Some((name, user)) =
                wanted.find_map(|one| Some((&one.name, one.container.as_ref().filter(is_stranger)?)))
                && step.old.as_ref().is_none_or(|old| !old.spec.options.named_volumes.contains_key(name))
            {
                return Err(in_use(step, format!("the volume `{name}`"), user));
            }
            let obstacle = if step.action == Action::Revised { Deployed::holds } else { Deployed::obstructs };
            if let Some((what, user)) = self.spared.iter().find_map(|one| Some((obstacle(one, &step.wanted)?, one))) {
                return Err(in_use(step, what, &user.view.name));
            }
        }
        self.check_health_conditions()?;
        self.check_quota(api).await
    }

    /// Whether a container that is to be removed can run until all services have changed. A tenant's counts towards the quota.
    pub(super) fn can_go_last(&self, orphan: &ContainerView) -> bool {
        let Some(found) = self.leaving.iter().find(|one| one.view.container == orphan.container) else { return false };
        let options = &found.spec.options;
        let is_apart =
            options.group.is_none() && options.network.address.is_none() && options.host.reasons().is_empty();
        is_apart && self.tenant.is_none() && self.steps.iter().all(|step| found.obstructs(&step.wanted).is_none())
    }

    /// Refuses to wait for the health of a service that is known to have no check.
    fn check_health_conditions(&self) -> Result<(), CliError> {
        let command = |options: &RunOptions| options.health.as_ref().and_then(|check| check.command.clone());
        for awaited in &self.steps {
            let lacks_check = match awaited.old.as_ref().filter(|_| !awaited.action.deploys()) {
                Some(old) => command(&old.spec.options).is_none_or(|words| words.is_empty()),
                None => command(&awaited.wanted.options).is_some_and(|words| words.is_empty()),
            };
            let condition = (awaited.service.container_name(), Condition::Healthy);
            let waits = |step: &&Step<'_>| {
                step.action != Action::Unchanged
                    && step.service.depends_on.contains(&condition)
                    && !step.service.optional_dependencies.contains(&awaited.service.name)
            };
            if let Some(step) = self.steps.iter().find(waits).filter(|_| lacks_check) {
                let reason = format!("it waits until {} is healthy, which has no health check", awaited.service.name);
                return Err(of_service(step.service, CliError::Verdict(reason)));
            }
        }
        Ok(())
    }

    /// The quota must hold after each step.
    async fn check_quota(&self, api: &ApiClient) -> Result<(), CliError> {
        let Some(name) = &self.tenant else { return Ok(()) };
        let refusal = |reason: String, remedy: &str| CliError::Input {
            what: format!("the tenant `{name}`"),
            reason,
            remedy: remedy.to_owned(),
        };
        let found =
            api.get::<Vec<TenantView>>(&["v1", "tenants"], &[]).await?.into_iter().find(|one| one.name == *name);
        let TenantView { quota, used, .. } =
            found.ok_or_else(|| refusal("this site does not know it".to_owned(), "add it with `godwit tenant add`"))?;
        let defaults = api.get::<StatusView>(&["v1", "status"], &[]).await?.default_limits;
        let limits = [
            (used.cpu_m, quota.cpu_m, "thousandths of a core"),
            (used.memory_bytes, quota.memory_bytes, "bytes of memory"),
            (used.gpu, quota.gpu, "GPUs"),
            (used.containers, quota.containers, "containers"),
        ];
        for (kind, (used, most, unit)) in limits.into_iter().enumerate() {
            let freed = |old: &ContainerView| [old.cpu_m.0.into(), old.memory_bytes.0, old.gpu.into(), 1][kind];
            let mut total = self.orphans.iter().map(freed).fold(used, u64::saturating_sub);
            for Step { wanted, old, .. } in self.steps.iter().filter(|step| step.action.deploys()) {
                let mut wanted = wanted.clone();
                defaults.limit_as_guest(&mut wanted);
                let taken = [wanted.cpu_m.0.into(), wanted.memory_bytes.0, wanted.gpu.into(), 1][kind];
                total = total.saturating_sub(old.as_ref().map_or(0, |old| freed(&old.view))).saturating_add(taken);
                if let Some(most) = most.filter(|most| total > *most) {
                    let reason = format!("it would have {total} {unit}, and its quota is {most}");
                    return Err(refusal(reason, "ask for less, or have an admin raise the quota: `godwit tenant set`"));
                }
            }
        }
        Ok(())
    }
}
