//! Checks a deployment against this host's paths, devices and ports, and chooses the host ports that it leaves open.
//!
//! Call these only after admission: their answers show what exists on the host.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, DockerContainerView, Port, Transport};
use godwit_containers::containers::port_book::{PortConflict, PortOps};
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::lifecycle::{group, resources};
use godwit_daemon_core::port_conflicts;
use godwit_daemon_core::problem::engine;
use godwit_daemon_core::spec::engine_port;
use godwit_daemon_routing::address;
use godwit_ledger::state::State;
use godwit_options::{AnyPort, HostAccess, HostNamespace};
use godwit_protocol::application::Naming;
use godwit_protocol::bounded::List;
use godwit_protocol::{ContainerId, Hash};

use super::Deployments;

/// The host ports for a port that names none: below Kubernetes' node ports and the kernel's ephemeral ones.
const CHOSEN_PORTS: RangeInclusive<u16> = 20_000..=29_999;

/// The most host ports that are tried for one port.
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
        let is_leaving = |holder: ContainerId| self.is_replaced_by(&port_conflicts::member_for(&state, holder), deploy);
        let booked = self.context.runtime.booked_ports();
        let leaving: Vec<_> = booked.iter().filter(|it| is_leaving(it.holder)).map(|it| it.port).collect();
        let chosen = self.choose_ports(deploy.clone(), &leaving).await?;
        let (network, home) = (&chosen.options.network, self.context.home(deploy.tenant.clone()));
        for port in chosen.ports.iter().copied().filter(|it| !network.is_entry(&it.key())).map(engine_port) {
            let addresses: Vec<_> = port.addresses(network).into_iter().flatten().collect();
            let conflict = match self.conflict_for_new(port, &addresses) {
                _ if deploy.tenant.is_some() && port.site == godwit_dns::PORT => PortConflict::Godwit,
                None => continue,
                Some(PortConflict::Container { holder, .. }) if is_leaving(holder) => continue,
                Some(conflict) => conflict,
            };
            let is_freed = conflict == PortConflict::HostProgram
                && (in_docker.iter().any(|one| one.holds(&port.key())) || self.replaces_host_network(deploy).await?);
            if !is_freed {
                return Err(port_conflicts::denied(&self.context, Some(&home), &port, conflict));
            }
        }
        Ok(())
    }

    fn conflict_for_new(&self, port: godwit_containers::Port, addresses: &[IpAddr]) -> Option<PortConflict> {
        self.context.runtime.port_conflict(ContainerId(rand::random()), port, addresses)
    }

    /// Whether a deployment replaces a container on the host's network, whose ports look like those of the host's programs.
    async fn replaces_host_network(&self, deploy: &Deploy) -> Result<bool, ApiProblem> {
        let here = self.context.runtime.list().await.map_err(engine)?;
        let mut all = here.iter().map(|listed| &listed.spec.deploy);
        Ok(all.any(|it| it.options.host.shares(HostNamespace::Network) && self.is_replaced_by(&it.container, deploy)))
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
        if !deploy.options.network.any_ports.is_empty() {
            // A predecessor that has just been removed may still hold the port that its successor should get.
            let height = self.context.ledger.borrow().height();
            self.context.balancing.await_block(height.0).await;
        }
        for wanted in std::mem::take(&mut deploy.options.network.any_ports) {
            let port = self.free_port(&deploy, wanted, leaving)?;
            deploy.options.network.port_addresses.extend(wanted.address.map(|address| (port.key(), [address].into())));
            deploy.ports = List::new(deploy.ports.iter().copied().chain([port]).collect())
                .map_err(|long| ApiProblem::new(Kind::Invalid, format!("the list of ports: {long}")))?;
        }
        Ok(deploy)
    }

    fn free_port(
        &self,
        deploy: &Deploy,
        wanted: AnyPort,
        leaving: &[godwit_containers::Port],
    ) -> Result<Port, ApiProblem> {
        let protocol = if wanted.udp { Transport::Udp } else { Transport::Tcp };
        for host in candidates(deploy, wanted) {
            let port = Port { host, container: wanted.container, protocol };
            if deploy.ports.iter().all(|its| its.key() != port.key())
                && (leaving.iter().any(|its| its.site == host)
                    || self.conflict_for_new(engine_port(port), &[]).is_none())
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
