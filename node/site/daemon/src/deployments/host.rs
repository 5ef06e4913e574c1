//! Checks a deployment against this host's paths, devices and ports, and chooses the host ports that it leaves open.
//!
//! Call these only after admission: their answers show what exists on the host.

use std::ops::RangeInclusive;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, DockerContainerView, Port, Transport};
use godwit_containers::ErrorKind;
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::lifecycle::{group, resources};
use godwit_daemon_core::problem::engine;
use godwit_daemon_core::spec::engine_port;
use godwit_daemon_routing::address;
use godwit_ledger::state::State;
use godwit_options::{AnyPort, HostAccess, HostNamespace, RunOptions};
use godwit_protocol::application::Naming;
use godwit_protocol::bounded::List;
use godwit_protocol::{ContainerId, Hash};

use super::Deployments;

/// The host ports for a port that names none: below Kubernetes' node ports and the kernel's ephemeral ones.
const CHOSEN_PORTS: RangeInclusive<u16> = 20_000..=29_999;

/// The most host ports that are tried for one port. Each try lists the engine's containers.
const TRIES_MAX: usize = 128;

impl Deployments {
    /// Refuses a deployment that needs something which this host lacks, or has given to another project or program.
    pub(super) async fn check_host(
        &self,
        deploy: &Deploy,
        in_docker: &[DockerContainerView],
    ) -> Result<(), ApiProblem> {
        self.check_machine(deploy)?;
        let state = self.context.ledger.borrow().clone();
        address::fixed(&state, deploy, |holder| self.is_replaced_by(holder, deploy))?;
        group::check_kinship(&self.context, &state, deploy)?;
        if deploy.ports.is_empty() && deploy.options.network.any_ports.is_empty() {
            return Ok(());
        }
        self.context.balancing.await_block(state.height().0).await;
        let mut here = self.context.runtime.list().await.map_err(engine)?;
        let is_dnat = |options: &RunOptions| self.context.config.engine.publishes_by_dnat(options);
        // Only Docker lends the ports of a stopped container to another.
        here.retain(|it| {
            it.state == godwit_containers::State::Running
                || is_dnat(&it.spec.deploy.options)
                || is_dnat(&deploy.options)
        });
        let (own, others): (Vec<_>, Vec<_>) =
            here.iter().map(|listed| &listed.spec.deploy).partition(|it| self.is_replaced_by(&it.container, deploy));
        let leaving: Vec<_> = own.iter().flat_map(|it| it.ports.iter().copied()).collect();
        let deploy = &self.choose_ports(deploy.clone(), &leaving).await?;
        for port in
            deploy.ports.iter().copied().filter(|it| !deploy.options.network.is_entry(&it.key())).map(engine_port)
        {
            let publishes = |it: &&godwit_containers::Deploy| {
                it.ports.iter().any(|its| (its.site, its.protocol) == (port.site, port.protocol))
            };
            let may_be_own = own.iter().any(|it| publishes(it) || it.options.host.shares(HostNamespace::Network));
            let supported = if is_dnat(&deploy.options) { port.check_dnat(&deploy.options.network) } else { Ok(()) };
            let cause = match supported.and_then(|()| port.check_free(&deploy.options.network)).map_err(ErrorKind::from)
            {
                _ if others.iter().flat_map(|it| it.local_ports()).any(|its| its.is_at(&port)) => {
                    ErrorKind::PortTaken(port.site)
                }
                _ if deploy.tenant.is_some() && port.site == godwit_dns::PORT => ErrorKind::PortTaken(port.site),
                Ok(()) => continue,
                Err(ErrorKind::PortTaken(_)) if may_be_own || in_docker.iter().any(|one| one.holds(&port.key())) => {
                    continue;
                }
                Err(cause) => cause,
            };
            return Err(ApiProblem::new(Kind::Conflict, cause.to_string()));
        }
        Ok(())
    }

    /// Whether a container has the name or the project of a deployment, whose sender then answers for their conflicts.
    fn is_replaced_by(&self, container: &ContainerId, deploy: &Deploy) -> bool {
        let scope = State::name_scope(Some(&self.context.home(deploy.tenant.clone())));
        let state = self.context.ledger.borrow();
        let project = state.container_attributes(container).get::<Naming>().and_then(|naming| naming.project);
        let is_namesake = state.container(container).map(|known| &known.register.name) == deploy.name.as_ref();
        State::name_scope(state.home(container).as_ref()) == scope
            && (is_namesake || project.is_some() && project == deploy.project)
    }

    /// Checks a deployment's host paths and CPU limit, and chooses the host ports that it leaves open.
    pub async fn fit_to_host(&self, deploy: Deploy) -> Result<Deploy, ApiProblem> {
        self.check_machine(&deploy)?;
        self.choose_ports(deploy, &[]).await
    }

    pub fn check_machine(&self, deploy: &Deploy) -> Result<(), ApiProblem> {
        let is_absent =
            |name: &&String| matches!(std::fs::exists(format!("/proc/sys/{}", name.replace('.', "/"))), Ok(false));
        if let Some(name) = deploy.options.sysctls.keys().find(is_absent) {
            return Err(ApiProblem::new(Kind::Invalid, format!("the site's kernel has no sysctl `{name}`"))
                .remedy("correct its name, or load its module"));
        }
        resources::check_cpu(&self.context.config.engine, deploy).and_then(|()| check_paths(&deploy.options.host))
    }

    /// Gives each of a deployment's `any_ports` a host port that is free, or is among those `leaving`.
    pub async fn choose_ports(
        &self,
        mut deploy: Deploy,
        leaving: &[godwit_containers::Port],
    ) -> Result<Deploy, ApiProblem> {
        for wanted in std::mem::take(&mut deploy.options.network.any_ports) {
            let port = self.free_port(&deploy, wanted, leaving).await?;
            deploy.options.network.port_addresses.extend(wanted.address.map(|address| (port.key(), [address].into())));
            deploy.ports = List::new(deploy.ports.iter().copied().chain([port]).collect())
                .map_err(|long| ApiProblem::new(Kind::Invalid, format!("the list of ports: {long}")))?;
        }
        Ok(deploy)
    }

    async fn free_port(
        &self,
        deploy: &Deploy,
        wanted: AnyPort,
        leaving: &[godwit_containers::Port],
    ) -> Result<Port, ApiProblem> {
        let protocol = if wanted.udp { Transport::Udp } else { Transport::Tcp };
        for host in candidates(deploy, wanted) {
            let port = Port { host, container: wanted.container, protocol };
            if deploy.ports.iter().all(|its| its.key() != port.key())
                && (leaving.iter().any(|its| its.site == host) || self.protector.is_port_free(engine_port(port)).await)
            {
                return Ok(port);
            }
        }
        Err(ApiProblem::new(Kind::Conflict, format!("no host port is free for the port {}", wanted.container))
            .remedy("name a host port, or another range"))
    }
}

/// The host ports to try. Without a range the first follows from the container's name, so that a successor gets the same,
/// and containers that meet at another site rarely do.
fn candidates(deploy: &Deploy, wanted: AnyPort) -> Vec<u16> {
    if let Some([first, last]) = wanted.among {
        return (first..=last).take(TRIES_MAX).collect();
    }
    let name = deploy.name.as_ref().map_or_else(|| rand::random::<u64>().to_string(), ToString::to_string);
    let tenant = deploy.tenant.as_ref().map(ToString::to_string).unwrap_or_default();
    let drawn = Hash::of_parts("godwit/port", &[tenant.as_bytes(), name.as_bytes(), &wanted.container.to_le_bytes()]).0;
    CHOSEN_PORTS.cycle().skip(u16::from_le_bytes([drawn[0], drawn[1]]).into()).take(TRIES_MAX).collect()
}

fn check_paths(access: &HostAccess) -> Result<(), ApiProblem> {
    let is_device = |path: &str| {
        let kind = Path::new(path).metadata().map(|found| found.file_type());
        kind.is_ok_and(|kind| kind.is_char_device() || kind.is_block_device() || kind.is_dir())
    };
    let bind = access.binds.iter().find(|bind| !bind.creates_source() && !Path::new(&bind.source).exists());
    let device = access.devices.iter().find(|device| !is_device(&device.source));
    match bind.map(|bind| ("path", &bind.source)).or(device.map(|device| ("device", &device.source))) {
        Some((kind, path)) => Err(ApiProblem::new(Kind::Conflict, format!("the site has no {kind} {path}"))
            .remedy("name a site that has it, with `--site` or `x-godwit.site`")),
        None => Ok(()),
    }
}
