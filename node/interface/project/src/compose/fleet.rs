//! Reads a service's rule and rollout policies from `deploy`, and judges whether it can be a fleet.

use clap::ValueEnum;
use godwit_api::view::{Deploy, FailureAction, RolloutOptions};
use godwit_protocol::PerMille;

use super::keys::Keys;
use super::service::shortened;
use super::{Project, Service};
use crate::terminal::input;

pub(super) fn read(service: &mut Service, deployment: &mut Keys<'_>, placement: &mut Keys<'_>) {
    let options = &mut service.fleet;
    match deployment.text("mode").as_deref() {
        None | Some("replicated") => {}
        Some("global") if service.replicas == 1 => options.every_site = true,
        Some("global") => deployment.note("mode", "ignored, because the service has a number of replicas"),
        Some(_) => deployment.note("mode", "ignored, because it is for Swarm"),
    }
    options.replicas = u16::try_from(service.replicas).ok().filter(|_| !options.every_site);
    options.max_per_site = placement.parse("max_replicas_per_node", str::parse);
    options.update = policy(deployment.child("update_config"));
    options.rollback = policy(deployment.child("rollback_config"));
    if options.rollback.failure_action == Some(FailureAction::Rollback) {
        deployment.note("rollback_config", "a rollback that fails is paused");
    }
}

fn policy(mut keys: Keys<'_>) -> RolloutOptions {
    RolloutOptions {
        parallelism: keys.parse("parallelism", str::parse),
        delay_ms: keys.parse("delay", input::duration),
        monitor_ms: keys.parse("monitor", input::duration),
        order: keys
            .parse("order", |text| ValueEnum::from_str(text, false).map_err(|_| "expected stop-first or start-first")),
        failure_action: keys.parse("failure_action", |text| {
            ValueEnum::from_str(text, false).map_err(|_| "expected rollback, pause or continue")
        }),
        max_failure_per_mille: keys.parse("max_failure_ratio", |text| {
            let ratio = text.parse::<f32>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
            ratio.and_then(|ratio| format!("{:.0}", ratio * 1000.0).parse().ok()).map(PerMille).ok_or("expected 0 to 1")
        }),
    }
}

impl Service {
    /// Whether its file asks for several containers.
    pub fn asks_for_fleet(&self) -> bool {
        self.fleet.every_site || self.replicas > 1
    }

    /// Whether it has replicas with one host port, which only a fleet can run.
    pub fn shares_host_port(&self) -> bool {
        self.replicas > 1 && !self.deploy.ports.is_empty()
    }

    pub fn is_further_replica(&self) -> bool {
        self.replica_name != self.name
    }
}

impl Project {
    /// A service's deployment as a fleet, or the reason why it cannot be one, to follow "it".
    pub fn as_fleet(&self, service: &Service) -> Result<Deploy, String> {
        let (deploy, every_site) = (service.paths.packed(&service.deploy)?, service.fleet.every_site);
        let obstacles = [
            (
                service.container_name() != shortened(format!("{}-{}", self.name, service.name)) && !every_site,
                "has a `container_name`",
            ),
            (self.is_job(service), "must complete before another service starts"),
            (!service.clients.is_empty(), "follows clients"),
            (!every_site && deploy.options.pinned_because().is_some(), "uses its host"),
            (
                deploy.options.named_volumes.keys().any(|name| self.external_volumes.contains(name)),
                "has an external volume",
            ),
        ];
        let obstacle = deploy
            .fleet_obstacle(every_site)
            .or(obstacles.into_iter().find_map(|(holds, reason)| holds.then_some(reason)));
        obstacle.map_or(Ok(deploy), |reason| Err(reason.to_owned()))
    }
}
