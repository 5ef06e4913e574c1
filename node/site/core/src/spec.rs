//! Converts between a deployment request and the two parts in which a container keeps it: the engine's and the ledger's.
//!
//! The three forms are released formats, and no other module converts between them. `RunOptions` passes through whole.
//!
//! Invariant: no pattern or literal here has a `..`, so a new field of any form does not compile until both directions handle it.

use godwit_api::view::{ConstraintsView, Deploy, OnSiteLoss, Port, Transport};
use godwit_dataplane::zone::OperatorNetwork;
use godwit_ledger::state::State;
use godwit_protocol::application::Naming;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Kind, Mode, Profile};
use godwit_protocol::operator::TenantName;
use godwit_protocol::policy::reservation::Reservation;
use godwit_protocol::{Address, ContainerId, Hash};

/// The fields that change while the container runs. `image` is the reference here: another image needs a restart.
#[rustfmt::skip]
pub const LIVE_FIELDS: &[&str] = &[
    "image", "cpu_m", "memory_bytes", "reservation", "mode", "max_delay_ms", "max_downtime_ms", "max_dependency_ms",
    "profile", "aliases", "options.restart", "options.volume_prefix", "entry_sites", "compose", "on_drain", "backup",
    "networks", "hooks", "may_restart", "device_share", "schedule", "on_site_loss", "checkpoint_every_ms",
    "sleep_after_ms", "run_timeout_ms", "port_home",
];

/// The values that a site chooses for a new container.
pub struct Assigned {
    pub container: ContainerId,
    pub name: Text<63>,
    pub address: Address,
    /// The name scope of the container's tenant.
    pub scope: Hash,
}

impl Assigned {
    /// Values with which a deployment can be split for a check.
    pub fn placeholder() -> Self {
        let (container, address) = (ContainerId(Default::default()), Address([0; 4].into()));
        Self { container, name: Text::clipped("unnamed"), address, scope: State::name_scope(None) }
    }
}

/// The ledger's part of a deployment.
pub struct Registered {
    /// The registered name. It differs from the engine's if a concurrent deployment took that name first.
    name: Text<63>,
    image: Text<255>,
    pub profile: Profile,
    pub naming: Naming,
    pub reservation: Reservation,
    tenant: Option<TenantName>,
    shared_network: bool,
    pub constraints: ConstraintsView,
}

impl Registered {
    pub fn of(state: &State, container: &ContainerId) -> Option<Self> {
        let register = &state.container(container)?.register;
        Some(Self {
            name: register.name.clone(),
            image: register.image.reference.clone(),
            profile: register.profile,
            reservation: state.container_attributes(container).get().unwrap_or_default(),
            naming: state.container_attributes(container).get().unwrap_or_default(),
            tenant: state.home(container).and_then(|home| home.tenant),
            shared_network: state.container_attributes(container).get().is_some_and(|it: OperatorNetwork| it.shared),
            constraints: (&state.constraints(container).unwrap_or_default()).into(),
        })
    }
}

/// Splits a request into the engine's part and the ledger's.
pub fn split(
    request: Deploy,
    Assigned { container, name, address, scope }: Assigned,
) -> (godwit_containers::Deploy, Registered) {
    let (naming, mode) = (naming(&request), request.asked_mode());
    let Deploy {
        image,
        cpu_m: cpu,
        memory_bytes: memory,
        reservation,
        gpu,
        ports,
        volumes,
        env,
        multiline_env,
        command,
        multiline_command,
        kind,
        mode: _,
        max_delay_ms,
        max_downtime_ms,
        max_dependency_ms,
        tenant,
        constraints,
        hostname,
        options,
        shared_network,
        // `Assigned` and `naming` carry the following fields.
        name: _,
        project: _,
        aliases: _,
        // The following fields refer to the mesh, and `deployments` and `lifecycle::deploy` resolve them.
        clients: _,
        site: _,
        profile: _,
        on_site_loss: _,
        checkpoint_every_ms: _,
    } = request;
    let strings = |texts: &[Text<4096>]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
    let keeps_volumes = !options.named_volumes.is_empty() || options.volume_prefix.is_some() || options.group.is_some();
    let spec = godwit_containers::Deploy {
        container,
        name: name.to_string(),
        image: image.to_string(),
        command: [strings(&command), multiline_command].concat(),
        env: [strings(&env), multiline_env].concat(),
        ports: ports.iter().copied().map(engine_port).collect(),
        volumes: strings(&volumes),
        cpu,
        memory,
        gpu,
        address,
        hostname,
        kind,
        options,
        volume_scope: keeps_volumes.then_some(scope),
    };
    let mode = mode.unwrap_or(if kind == Kind::Stateful { Mode::default() } else { Mode::Restart });
    let profile = Profile { cpu, memory, gpu, kind, mode, max_delay_ms, max_downtime_ms, max_dependency_ms };
    let reservation = reservation.into();
    (spec, Registered { name, image, profile, reservation, naming, tenant, shared_network, constraints })
}

/// The request that deploys a container again, as a backup stores it.
pub fn request_of(
    spec: godwit_containers::Deploy,
    Registered { name, image, profile, reservation, naming, tenant, shared_network, constraints }: Registered,
) -> Deploy {
    let hostname = Some(spec.hostname());
    let godwit_containers::Deploy {
        command,
        env,
        ports,
        volumes,
        options,
        hostname: _,
        // The following fields are taken from the ledger's part.
        name: _,
        image: _,
        cpu: _,
        memory: _,
        gpu: _,
        kind: _,
        // The restoring site assigns the following fields anew.
        container: _,
        address: _,
        volume_scope: _,
    } = spec;
    let Profile { cpu, memory, gpu, kind, mode, max_delay_ms, max_downtime_ms, max_dependency_ms } = profile;
    let Naming { project, aliases, volumes: _ } = naming;
    Deploy {
        image,
        name: Some(name),
        cpu_m: cpu,
        memory_bytes: memory,
        reservation: reservation.into(),
        gpu,
        ports: List::first(ports.into_iter().map(request_port)),
        volumes: List::first(volumes.iter().map(|volume| Text::clipped(volume))),
        env: List::default(),
        multiline_env: env,
        command: List::default(),
        multiline_command: command,
        kind,
        mode: Some(mode),
        max_delay_ms,
        max_downtime_ms,
        max_dependency_ms,
        tenant,
        constraints,
        hostname,
        options,
        project,
        aliases,
        shared_network,
        // A backup may be restored in another mesh, which has other clients, sites and profiles, and may be too small
        // to protect it.
        clients: List::default(),
        site: None,
        profile: None,
        on_site_loss: OnSiteLoss::Wait,
        checkpoint_every_ms: None,
    }
}

/// The project, aliases and volume names of a new container.
pub fn naming(deploy: &Deploy) -> Naming {
    let volumes = List::first(deploy.options.named_volumes.keys().map(|name| Text::clipped(name)));
    Naming { project: deploy.project.clone(), aliases: deploy.aliases.clone(), volumes }
}

pub const fn engine_port(Port { host, container, protocol }: Port) -> godwit_containers::Port {
    let protocol = match protocol {
        Transport::Tcp => godwit_containers::Protocol::Tcp,
        Transport::Udp => godwit_containers::Protocol::Udp,
    };
    godwit_containers::Port { site: host, container, protocol }
}

pub const fn request_port(godwit_containers::Port { site, container, protocol }: godwit_containers::Port) -> Port {
    let protocol = match protocol {
        godwit_containers::Protocol::Tcp => Transport::Tcp,
        godwit_containers::Protocol::Udp => Transport::Udp,
    };
    Port { host: site, container, protocol }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_holds_the_request_from_which_its_container_was_deployed() {
        let request: Deploy = serde_json::from_value(serde_json::json!({
            "image": "redis:7", "name": "cache", "cpu_m": 1, "memory_bytes": 2, "gpu": 3, "mode": "pre-copy",
            "max_delay_ms": 4, "max_downtime_ms": 5, "max_dependency_ms": 6, "tenant": "acme", "hostname": "host",
            "ports": [{ "host": 7, "container": 8, "protocol": "udp" }], "volumes": ["/data"],
            "reservation": { "cpu_m": 1 },
            "multiline_env": ["A=1\n2"], "multiline_command": ["serve"], "project": "shop", "aliases": ["db"],
            "options": { "user": "redis", "named_volumes": { "logs": "/logs" } }, "shared_network": true,
        }))
        .unwrap();
        let (container, address) = (ContainerId([1; 16]), Address([10, 0, 0, 2].into()));
        let assigned = Assigned { container, name: Text::clipped("cache"), address, scope: Hash([9; 32]) };
        let (spec, registered) = split(request.clone(), assigned);
        assert_eq!((spec.ports[0].site, spec.volume_scope), (7, Some(Hash([9; 32]))));
        assert_eq!(request_of(spec, registered), request);
    }
}
