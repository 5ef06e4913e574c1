//! Creates containers in Docker.

use std::collections::HashMap;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use bollard::models::{
    ContainerCreateBody, DeviceRequest, HostConfig, HostConfigLogConfig, RestartPolicy, RestartPolicyNameEnum,
};
use bollard::query_parameters::CreateContainerOptionsBuilder;
use godwit_protocol::ContainerId;
use godwit_protocol::device::GPU;

use super::group::SHARING;
use super::records::turn;
use super::{DockerRuntime, LABEL_CONTAINER, LABEL_KEY, LABEL_MESH, LABEL_SPEC, stored_spec};
use crate::blocking::on_thread;
use crate::engine::{Engine, network, without_mptcp};
use crate::{Deploy, ErrorKind, Spec};

/// Logs travel with their container: two files of this size at most.
const LOG_SIZE: &str = "8m";
const LOG_FILES: &str = "2";

/// The engine's name for our OCI runtime.
pub const RUNTIME: &str = "godwit";

/// From this version of its API on the engine takes annotations, by which our OCI runtime finds the site.
const ANNOTATIONS: (usize, usize) = (1, 43);

/// How long the engine's word holds that it knows our OCI runtime. Docker runs several programs for each `docker info`.
const RUNTIME_KNOWN: Duration = Duration::from_secs(3);

impl DockerRuntime {
    fn api(&self) -> (usize, usize) {
        let version = self.docker.client_version();
        (version.major_version, version.minor_version)
    }

    /// Creates a container; the engine's id for it.
    pub(super) async fn create(&self, spec: &Spec) -> Result<String, ErrorKind> {
        let deploy = &spec.deploy;
        let kept =
            self.shelter.select(|other| !other.is_removed && !other.is_aside && other.container != deploy.container);
        let others = kept.into_iter().filter_map(|other| Some(Spec::from_json(&other.spec?).ok()?.deploy));
        network::check_address(deploy, self.config.range, others)?;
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
        self.write_etc(&spec.deploy).await?;
        let id = self.docker.create_container(Some(options), body).await?.id;
        // These serve a start by hand. The site's own start writes them again, and fails if it cannot.
        drop(self.write_endpoint(&id, &spec.deploy).and(self.link_handoff(&id, spec.deploy.container)));
        Ok(id)
    }

    /// The request that creates a container.
    pub(super) async fn request(&self, spec: &Spec) -> Result<ContainerCreateBody, ErrorKind> {
        let deploy = &spec.deploy;
        self.can_enter().await?;
        let image = self.expect_image(spec.image.id).await?;
        let mut body = self.body(spec, image.id)?;
        let limits = self.config.site_limits(deploy.container)?;
        super::options::apply(&mut body, &deploy.within(&limits), &image.config, &self.config);
        super::host::apply(&mut body, deploy, self.config.range.gateway());
        set_limits(body.host_config.get_or_insert_default(), &deploy.within(&limits), limits.pids);
        self.bind_group_volumes(&mut body, deploy);
        self.disable_network(&mut body, deploy);
        Ok(body)
    }

    fn body(&self, spec: &Spec, image: String) -> Result<ContainerCreateBody, ErrorKind> {
        let deploy = &spec.deploy;
        let labels = HashMap::from([
            (LABEL_MESH.to_owned(), self.config.mesh.to_string()),
            (LABEL_CONTAINER.to_owned(), deploy.container.to_string()),
            (LABEL_KEY.to_owned(), String::new()),
            (LABEL_SPEC.to_owned(), stored_spec::label(spec)?),
        ]);
        let assigned = self.config.assigned_devices(deploy.container)?.filter(|it| it.has_docker_gpus);
        let gpus = assigned.iter().flat_map(|it| &it.names).filter(|(kind, _)| kind.as_str() == GPU);
        let gpus = DeviceRequest {
            device_ids: Some(gpus.map(|(_, index)| index.to_string()).collect()),
            capabilities: Some(vec![vec!["gpu".into()]]),
            ..DeviceRequest::default()
        };
        let is_annotated = self.api() >= ANNOTATIONS;
        let work_dir = self.work_dir(deploy.container).root().to_string_lossy().into_owned();
        // The daemon's own options count where a container has none. Compressed, the older part would not travel.
        let logs = [("max-size", LOG_SIZE), ("max-file", LOG_FILES), ("compress", "false")];
        let logs = logs.map(|(key, value)| (key.into(), value.into()));
        let host_config = HostConfig {
            device_requests: assigned.map(|_| vec![gpus]),
            runtime: Some(RUNTIME.to_owned()),
            annotations: is_annotated.then(|| HashMap::from([(godwit_oci::ANNOTATION.to_owned(), work_dir)])),
            log_config: Some(HostConfigLogConfig { typ: Some("json-file".into()), config: Some(logs.into()) }),
            sysctls: without_mptcp().map(|(name, value)| HashMap::from([(name.to_owned(), value.to_owned())])),
            // A second copy must never start by itself.
            restart_policy: Some(RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None }),
            ..HostConfig::default()
        };
        Ok(ContainerCreateBody {
            hostname: Some(deploy.hostname()),
            image: Some(image),
            cmd: (!deploy.command.is_empty()).then(|| deploy.command.clone()),
            env: Some(deploy.env.clone()),
            volumes: Some(deploy.volume_paths().cloned().collect()),
            labels: Some(labels),
            tty: Some(false),
            host_config: Some(host_config),
            ..ContainerCreateBody::default()
        })
    }

    /// Shows our OCI runtime the handoff directory of a container that has no annotation for it, by a link beside its `/etc/hostname`.
    /// That file is the site's or Docker's.
    pub(super) fn link_handoff(&self, id: &str, container: ContainerId) -> Result<(), ErrorKind> {
        for directory in [self.config.files_dir(container), self.root.join("containers").join(id)] {
            let link = directory.join(godwit_oci::HANDOFF_LINK);
            if self.api() < ANNOTATIONS && directory.exists() && !link.is_symlink() {
                symlink(self.work_dir(container).root(), &link).map_err(ErrorKind::io("create", &link))?;
            }
        }
        Ok(())
    }

    /// Why the engine cannot create the mesh's containers: it is unfit, or was not told of our OCI runtime.
    pub(super) async fn obstacle(&self) -> Result<Option<String>, ErrorKind> {
        if self.runtime_seen.lock().is_some_and(|at| at.elapsed() < RUNTIME_KNOWN) {
            return Ok(None);
        }
        let info = self.docker.info().await?;
        let is_known = info.runtimes.as_ref().is_some_and(|runtimes| runtimes.contains_key(RUNTIME));
        let unknown = "godwit's OCI runtime is not registered with the engine: godwit doctor --fix registers it";
        let obstacle = super::Unfit::of(&info).map(|unfit| unfit.refusal()).or((!is_known).then(|| unknown.to_owned()));
        *self.runtime_seen.lock() = obstacle.is_none().then(Instant::now);
        Ok(obstacle)
    }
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

    use super::*;
    use crate::engine::docker::testing::engine;
    use crate::spec::tests::spec;

    #[tokio::test]
    async fn servers_in_a_container_listen_with_what_criu_can_capture() {
        let socket = tempfile::NamedTempFile::new().unwrap();
        let body = engine(socket.path()).body(&spec(), "image".into()).unwrap();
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
}
