//! Creates the mesh's Docker network, and containers on it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use bollard::models::{
    ContainerCreateBody, DeviceRequest, EndpointIpamConfig, EndpointSettings, HostConfig, HostConfigLogConfig, Ipam,
    IpamConfig, NetworkCreateRequest, NetworkInspect, NetworkingConfig, PortBinding, RestartPolicy,
    RestartPolicyNameEnum,
};
use bollard::query_parameters::{CreateContainerOptionsBuilder, InspectNetworkOptions, ListContainersOptionsBuilder};
use godwit_dataplane::{BRIDGE, Range, iptables, ipv6, setup};
use godwit_protocol::Address;
use godwit_protocol::device::GPU;

use super::group::SHARING;
use super::records::turn;
use super::{DockerRuntime, LABEL_CONTAINER, LABEL_KEY, LABEL_MESH, LABEL_SPEC, stored_spec};
use crate::blocking::on_thread;
use crate::engine::{Container, Engine, without_mptcp};
use crate::{Deploy, ErrorKind, Port, Spec};

/// The engine's name for the mesh's network.
pub(crate) const NETWORK: &str = "godwit";

/// Logs travel with their container: two files of this size at most.
const LOG_SIZE: &str = "8m";
const LOG_FILES: &str = "2";

/// From this version of its API on, the engine takes a MAC address for each network.
const MAC_PER_NETWORK: (usize, usize) = (1, 44);
/// The engine's name for our OCI runtime.
pub const RUNTIME: &str = "godwit";

/// From this version on it takes annotations, by which our OCI runtime finds the site.
const ANNOTATIONS: (usize, usize) = (1, 43);
/// From this version on it drops what others send to a container's address, unless the network says otherwise.
pub(crate) const GATEWAY_MODE: (usize, usize) = (1, 48);
/// The gateway mode that says otherwise.
const UNPROTECTED: &str = "nat-unprotected";

/// How long the engine's word holds that it knows our OCI runtime. Docker runs several programs for each `docker info`.
const RUNTIME_KNOWN: Duration = Duration::from_secs(3);

impl DockerRuntime {
    fn api(&self) -> (usize, usize) {
        let version = self.docker.client_version();
        (version.major_version, version.minor_version)
    }

    /// The network is there, with the mesh's range, and the firewall lets it through.
    pub(super) async fn ensure_network(&self) -> Result<(), ErrorKind> {
        let (range, _turn) = (self.config.range, self.repairs.network.lock().await);
        godwit_dataplane::enable_forwarding()?;
        let mut found = self.find_network().await;
        // One that an earlier version has made, or an earlier mesh, is made again while no container knows it.
        let is_old = |found: &NetworkInspect| {
            let is_ours = found.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL_MESH));
            let lacks_six = ipv6::is_enabled() && found.enable_ipv6 != Some(true);
            is_ours && (!has_range(found, range) || lacks_six || self.api() >= GATEWAY_MODE && !routes_directly(found))
        };
        if found.as_ref().is_ok_and(is_old)
            && self.is_unused().await?
            && self.docker.remove_network(NETWORK).await.is_ok()
        {
            found = self.find_network().await;
        }
        match found {
            Ok(found) => {
                if !has_range(&found, range) {
                    return Err(ErrorKind::Network(format!(
                        "the engine's network {NETWORK} has range {}, the mesh has {range} and {}/64; \
                         docker network rm {NETWORK}",
                        subnets(&found).collect::<Vec<_>>().join(" and "),
                        range.six
                    )));
                }
            }
            Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => {
                self.drop_stranded().await?;
                let has_six = ipv6::is_enabled();
                match self.docker.create_network(self.network(range, has_six)).await {
                    // Not every engine can have IPv6 there.
                    Err(error) if has_six => {
                        tracing::warn!(%error, "cannot create the network with IPv6: containers on this site get only IPv4 addresses");
                        self.docker.create_network(self.network(range, false)).await?;
                    }
                    created => drop(created?),
                }
            }
            Err(error) => return Err(error.into()),
        }
        // Ahead of time too: Docker can be upgraded under running containers.
        if !routes_directly(&self.find_network().await?) {
            iptables::allow_direct_routing(range).await;
        }
        Ok(setup::configure_host(range, iptables::chain_beside_docker().await?).await?)
    }

    /// Whether no container is on the network. One that has ended would not start on another of that name.
    async fn is_unused(&self) -> Result<bool, ErrorKind> {
        let filters = HashMap::from([("network", vec![NETWORK])]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        Ok(self.docker.list_containers(Some(options)).await?.is_empty())
    }

    async fn find_network(&self) -> Result<NetworkInspect, bollard::errors::Error> {
        self.docker.inspect_network(NETWORK, None::<InspectNetworkOptions>).await
    }

    fn network(&self, range: Range, has_six: bool) -> NetworkCreateRequest {
        let mut options = HashMap::from([
            ("com.docker.network.bridge.name".to_owned(), BRIDGE.to_owned()),
            ("com.docker.network.bridge.enable_ip_masquerade".to_owned(), "false".to_owned()),
        ]);
        if self.api() >= GATEWAY_MODE {
            for version in ["ipv4", "ipv6"] {
                let key = format!("com.docker.network.bridge.gateway_mode_{version}");
                options.insert(key, UNPROTECTED.to_owned());
            }
        }
        let config = |subnet: String, gateway: String| IpamConfig {
            subnet: Some(subnet),
            gateway: Some(gateway),
            ..IpamConfig::default()
        };
        let four = config(range.to_string(), range.gateway().to_string());
        let six = config(format!("{}/64", range.six), range.to_ipv6(range.gateway()).to_string());
        NetworkCreateRequest {
            name: NETWORK.into(),
            driver: Some("bridge".into()),
            ipam: Some(Ipam {
                config: Some([four].into_iter().chain(has_six.then_some(six)).collect()),
                ..Ipam::default()
            }),
            enable_ipv6: Some(has_six),
            options: Some(options),
            labels: Some(HashMap::from([(LABEL_MESH.to_owned(), self.config.mesh.to_string())])),
            ..NetworkCreateRequest::default()
        }
    }

    /// Creates a container; the engine's id for it.
    pub(super) async fn create(&self, spec: &Spec) -> Result<String, ErrorKind> {
        let deploy = &spec.deploy;
        if !self.config.range.admits(deploy.address.0) {
            let reason = format!("not a container address in {}", self.config.range);
            return Err(ErrorKind::Route { address: deploy.address, reason });
        }
        self.check_conflicts(deploy).await?;
        let body = self.request(spec).await?;
        let _sharing = if self.group_volumes(deploy).is_empty() { None } else { Some(SHARING.lock().await) };
        let id = self.submit(spec, body).await?;
        let (root, created, stored) = (self.root.clone(), id.clone(), spec.clone());
        let seen = match on_thread(move || stored_spec::write(&root, &created, &stored)).await {
            Ok(()) => self.ask(&id).await?,
            Err(cause) => return self.remove(&id).await.and(Err(cause)),
        };
        self.take_in_or_note(turn(deploy.container).await, deploy.container, &seen).await;
        Ok(id)
    }

    /// Has Docker create a container; its id.
    pub(super) async fn submit(&self, spec: &Spec, body: ContainerCreateBody) -> Result<String, ErrorKind> {
        let options = CreateContainerOptionsBuilder::new().name(&super::update::name_of(&spec.deploy)).build();
        Ok(self.docker.create_container(Some(options), body).await?.id)
    }

    /// The request that creates a container.
    pub(super) async fn request(&self, spec: &Spec) -> Result<ContainerCreateBody, ErrorKind> {
        let deploy = &spec.deploy;
        let network = match self.find_network().await {
            // Somebody has removed it while no container was on it, as `docker network prune` does.
            Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => {
                self.ensure_network().await?;
                self.find_network().await?
            }
            found => found?,
        };
        let has_six = network.enable_ipv6 == Some(true);
        let image = self.expect_image(spec.image.id).await?;
        let mut body = self.body(spec, image.id, self.knows_runtime().await?, has_six)?;
        let limits = self.config.site_limits(deploy.container)?;
        super::options::apply(&mut body, &deploy.within(&limits), &image.config, &self.config);
        self.bind_resolv_conf(&mut body, deploy);
        super::host::apply(&mut body, deploy, self.config.range.gateway());
        set_limits(body.host_config.get_or_insert_default(), &deploy.within(&limits), limits.pids);
        self.join_group(&mut body, deploy)?;
        // NVIDIA's runtime would give the container every GPU that its environment names.
        let runtime = &mut body.host_config.get_or_insert_default().runtime;
        if runtime.is_none() && self.docker.info().await?.default_runtime.is_some_and(|name| name.contains("nvidia")) {
            *runtime = Some("runc".to_owned());
        }
        Ok(body)
    }

    fn body(
        &self,
        spec: &Spec,
        image: String,
        knows_runtime: bool,
        has_six: bool,
    ) -> Result<ContainerCreateBody, ErrorKind> {
        let deploy = &spec.deploy;
        let labels = HashMap::from([
            (LABEL_MESH.to_owned(), self.config.mesh.to_string()),
            (LABEL_CONTAINER.to_owned(), deploy.container.to_string()),
            (LABEL_KEY.to_owned(), String::new()),
            (LABEL_SPEC.to_owned(), stored_spec::label(spec)?),
        ]);
        let port = |port: &Port| format!("{}/{}", port.container, port.protocol);
        let mut bindings: HashMap<String, Option<Vec<PortBinding>>> = HashMap::new();
        for published in &self.config.published_ports(deploy) {
            for address in published.addresses(&deploy.options.network) {
                let host_ip = address.map(|address| address.to_string());
                let binding = PortBinding { host_ip, host_port: Some(published.site.to_string()) };
                bindings.entry(port(published)).or_default().get_or_insert_default().push(binding);
            }
        }
        let assigned = self.config.assigned_devices(deploy.container)?.filter(|it| it.has_docker_gpus);
        let gpus = assigned.iter().flat_map(|it| &it.names).filter(|(kind, _)| kind.as_str() == GPU);
        let gpus = DeviceRequest {
            device_ids: Some(gpus.map(|(_, index)| index.to_string()).collect()),
            capabilities: Some(vec![vec!["gpu".into()]]),
            ..DeviceRequest::default()
        };
        let is_annotated = knows_runtime && self.api() >= ANNOTATIONS;
        let work_dir = self.work_dir(deploy.container).root().to_string_lossy().into_owned();
        // The daemon's own options count where a container has none. Compressed, the older part would not travel.
        let logs = [("max-size", LOG_SIZE), ("max-file", LOG_FILES), ("compress", "false")];
        let logs = logs.map(|(key, value)| (key.into(), value.into()));
        let host_config = HostConfig {
            device_requests: assigned.map(|_| vec![gpus]),
            runtime: knows_runtime.then(|| RUNTIME.to_owned()),
            annotations: is_annotated.then(|| HashMap::from([(godwit_oci::ANNOTATION.to_owned(), work_dir)])),
            log_config: Some(HostConfigLogConfig { typ: Some("json-file".into()), config: Some(logs.into()) }),
            dns: Some(vec![self.config.range.gateway().to_string()]),
            network_mode: Some(NETWORK.into()),
            port_bindings: Some(bindings),
            sysctls: without_mptcp().map(|(name, value)| HashMap::from([(name.to_owned(), value.to_owned())])),
            // A second copy must never start by itself.
            restart_policy: Some(RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None }),
            ..HostConfig::default()
        };
        let endpoint = EndpointSettings {
            ipam_config: Some(EndpointIpamConfig {
                ipv4_address: Some(deploy.address.to_string()),
                ipv6_address: has_six.then(|| self.config.range.to_ipv6(deploy.address.0).to_string()),
                ..EndpointIpamConfig::default()
            }),
            mac_address: (self.api() >= MAC_PER_NETWORK).then(|| godwit_dataplane::mac(deploy.address)),
            ..EndpointSettings::default()
        };
        Ok(ContainerCreateBody {
            hostname: Some(deploy.hostname()),
            image: Some(image),
            cmd: (!deploy.command.is_empty()).then(|| deploy.command.clone()),
            env: Some(deploy.env.clone()),
            exposed_ports: Some(deploy.ports.iter().map(port).collect()),
            volumes: Some(deploy.volume_paths().cloned().collect()),
            labels: Some(labels),
            tty: Some(false),
            host_config: Some(host_config),
            networking_config: Some(NetworkingConfig {
                endpoints_config: Some(HashMap::from([(NETWORK.into(), endpoint)])),
            }),
            ..ContainerCreateBody::default()
        })
    }

    /// Shows our OCI runtime the handoff directory of a container that has no annotation for it. Docker removes the link with
    /// the container.
    pub(super) fn link_handoff(&self, found: &Container) -> Result<(), ErrorKind> {
        let link = self.root.join("containers").join(&found.id).join(godwit_oci::HANDOFF_LINK);
        if self.api() >= ANNOTATIONS || link.is_symlink() {
            return Ok(());
        }
        symlink(self.work_dir(found.spec()?.deploy.container).root(), &link).map_err(ErrorKind::io("create", &link))
    }

    /// Whether the engine was told of our OCI runtime.
    pub(super) async fn knows_runtime(&self) -> Result<bool, ErrorKind> {
        if self.runtime_seen.lock().is_some_and(|at| at.elapsed() < RUNTIME_KNOWN) {
            return Ok(true);
        }
        let is_known = self.docker.info().await?.runtimes.is_some_and(|runtimes| runtimes.contains_key(RUNTIME));
        *self.runtime_seen.lock() = is_known.then(Instant::now);
        Ok(is_known)
    }

    /// The engine sees a taken address or port only when it starts a container: too late for one that moves.
    async fn check_conflicts(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let mine = deploy.address.to_string();
        let listed = self.docker.list_containers(Some(ListContainersOptionsBuilder::new().all(true).build())).await?;
        for other in listed.into_iter().filter(|other| !super::update::is_aside(other)) {
            let networks = other.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
            let taken = networks.get(NETWORK).is_some_and(|endpoint| {
                let fixed = endpoint.ipam_config.as_ref().and_then(|config| config.ipv4_address.as_deref());
                endpoint.ip_address.as_deref() == Some(&mine) || fixed == Some(&mine)
            });
            if taken {
                return Err(ErrorKind::AddressTaken(Address(deploy.address.0)));
            }
        }
        Ok(self.config.published_ports(deploy).iter().try_for_each(|port| port.check_free(&deploy.options.network))?)
    }
}

/// Whether the network has the option without which Docker 28 and newer drop packets from other sites.
pub(crate) fn routes_directly(network: &NetworkInspect) -> bool {
    let mode = network.options.as_ref().and_then(|options| options.get("com.docker.network.bridge.gateway_mode_ipv4"));
    mode.is_some_and(|mode| mode == UNPROTECTED)
}

fn subnets(found: &NetworkInspect) -> impl Iterator<Item = &str> {
    let config = found.ipam.as_ref().and_then(|ipam| ipam.config.as_ref());
    config.into_iter().flatten().filter_map(|config| config.subnet.as_deref())
}

/// Whether a network has the mesh's range, and no IPv6 addresses but the mesh's.
fn has_range(found: &NetworkInspect, range: Range) -> bool {
    let parse = |subnet: &str| {
        let (first, length) = subnet.split_once('/')?;
        Some((first.parse::<IpAddr>().ok()?, length.parse::<u8>().ok()?))
    };
    let (four, six) = (Some((range.network.into(), range.prefix)), Some((range.six.into(), 64)));
    let subnets: Vec<Option<(IpAddr, u8)>> = subnets(found).map(parse).collect();
    subnets.contains(&four) && subnets.iter().all(|subnet| [four, six].contains(subnet))
}

/// Sets the limits of the container's cgroup. To Docker too, 0 means none.
fn set_limits(host: &mut HostConfig, deploy: &Deploy, pids: Option<u32>) {
    // Docker refuses a limit above the machine's CPUs, with which a container may arrive if it reserves less.
    host.nano_cpus = Some(i64::from(deploy.cpu.min(godwit_options::engine::machine_cpu()).0) * 1_000_000);
    host.memory = i64::try_from(deploy.memory.0).ok();
    // Memory that was swapped out would be read back by every capture.
    host.memory_swap = host.memory;
    host.oom_score_adj = deploy.oom_score().map(i64::from);
    host.pids_limit = pids.map(i64::from);
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use godwit_dataplane::testing::RANGE;

    use super::*;
    use crate::engine::docker::testing::engine;
    use crate::spec::tests::spec;

    #[tokio::test]
    async fn servers_in_a_container_listen_with_what_criu_can_capture() {
        let socket = tempfile::NamedTempFile::new().unwrap();
        let body = engine(socket.path()).body(&spec(), "image".into(), false, false).unwrap();
        let off = HashMap::from([("net.mptcp.enabled".to_owned(), "0".to_owned())]);
        let expected = Path::new("/proc/sys/net/mptcp").exists().then_some(off);
        assert_eq!(body.host_config.unwrap().sysctls, expected);
    }

    #[test]
    fn a_cpu_limit_from_a_larger_site_is_lowered_to_this_machine() {
        let (mut host, mut deploy) = (HostConfig::default(), spec().deploy);
        deploy.cpu.0 = u32::MAX;
        set_limits(&mut host, &deploy, None);
        assert_eq!(host.nano_cpus, Some(i64::from(godwit_options::engine::machine_cpu().0) * 1_000_000));
    }

    #[test]
    fn a_network_of_another_mesh_is_told_from_this_ones() {
        let network = |subnets: &[&str]| {
            let config =
                subnets.iter().map(|subnet| IpamConfig { subnet: Some((*subnet).into()), ..IpamConfig::default() });
            let ipam = Ipam { config: Some(config.collect()), ..Ipam::default() };
            NetworkInspect { ipam: Some(ipam), ..NetworkInspect::default() }
        };
        for own in [&["10.50.0.0/16", "fd00:67::/64"][..], &["fd00:67:0:0::/64", "10.50.0.0/16"], &["10.50.0.0/16"]] {
            assert!(has_range(&network(own), RANGE), "{own:?}");
        }
        for other in [&["10.50.0.0/16", "fd00:68::/64"][..], &["10.51.0.0/16", "fd00:67::/64"], &["10.50.0.0/20"], &[]]
        {
            assert!(!has_range(&network(other), RANGE), "{other:?}");
        }
    }
}
