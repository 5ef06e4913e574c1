//! Finds the volumes and projects that a user of Docker has made, such as Compose. None is ever removed.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::errors::Error::DockerResponseServerError;
use bollard::models::{
    ChangeType, ContainerSummary, ContainerSummaryStateEnum, ContainerUpdateBody, MountPoint, RestartPolicy,
    RestartPolicyNameEnum,
};
use bollard::query_parameters::{
    ContainerArchiveInfoOptionsBuilder, InspectContainerOptions, ListContainersOptionsBuilder, StartContainerOptions,
    StopContainerOptions,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use godwit_options::engine::has_mesh_id;
use godwit_os::deadline::scaled;

use super::LABEL_MESH;
use crate::ErrorKind;
use crate::blocking::{QUICK, TRANSFER};

/// The most files of a container's layer that are named.
const FILES_MAX: usize = 5;

/// Docker's kind of change for a deleted file.
const DELETED: ChangeType = ChangeType::_2;

/// The bits of Go's file mode that mark anything but a regular file.
const NOT_REGULAR: u32 = 0x8f28_0000;

/// The directories whose files a program makes again, and Docker's own files.
const SCRATCH: [&str; 9] = [
    "/tmp",
    "/run",
    "/dev",
    "/var/tmp",
    "/var/run",
    "/var/cache",
    "/var/log",
    "/sbin/docker-init",
    "/usr/sbin/docker-init",
];

async fn connect(socket: &Path, timeout: Duration) -> Result<Docker, ErrorKind> {
    let unreachable = |error| ErrorKind::Unreachable(socket.to_owned(), error);
    let docker = Docker::connect_with_unix(&socket.to_string_lossy(), scaled(timeout).as_secs(), API_DEFAULT_VERSION);
    docker.map_err(unreachable)?.negotiate_version().await.map_err(unreachable)
}

fn name_of(container: &ContainerSummary) -> Option<String> {
    // A link adds a name of the form `/OTHER/ALIAS`.
    let mut names = container.names.iter().flatten().map(|name| name.trim_start_matches('/'));
    names.find(|name| !name.contains('/')).or(container.id.as_deref()).map(str::to_owned)
}

pub struct NamedVolume {
    /// None for another driver's volume or a mount, whose files are there only while a container runs.
    pub directory: Option<PathBuf>,
    /// The names of the running and paused containers that use it.
    pub users: Vec<String>,
}

impl NamedVolume {
    pub async fn find(socket: &Path, name: &str) -> Result<Option<Self>, ErrorKind> {
        let docker = connect(socket, QUICK).await?;
        let volume = match docker.inspect_volume(name).await {
            Err(DockerResponseServerError { status_code: 404, .. }) => return Ok(None),
            found => found?,
        };
        let options = ListContainersOptionsBuilder::new().filters(&HashMap::from([("volume", vec![name])])).build();
        let users = docker.list_containers(Some(options)).await?.iter().filter_map(name_of).collect();
        let is_plain = volume.driver == "local" && !volume.options.contains_key("device");
        Ok(Some(Self { directory: is_plain.then(|| volume.mountpoint.into()), users }))
    }
}

/// A project of Docker Compose, by the engine's socket and its name.
pub struct ComposedProject<'a>(pub &'a Path, pub &'a str);

/// A container of one of its services.
pub struct ComposedContainer {
    pub name: String,
    pub service: String,
    /// Its host ports, such as `8080/tcp`.
    pub ports: Vec<String>,
    /// Its IPv4 address on each network.
    pub addresses: Vec<String>,
    /// Its number among its service's replicas.
    pub number: u32,
    pub is_stopped: bool,
    /// Whether `docker compose run` has made it.
    pub is_one_off: bool,
    pub mounts: Vec<ComposedMount>,
}

/// A volume of a container, or a bind that it can write.
pub struct ComposedMount {
    pub path: String,
    /// None for a bind.
    pub volume: Option<String>,
    /// The path on the host.
    pub source: String,
}

impl ComposedMount {
    fn of(mount: MountPoint) -> Option<Self> {
        let volume = match mount.typ.as_deref()? {
            "volume" => Some(mount.name?),
            "bind" if mount.rw != Some(false) => None,
            _ => return None,
        };
        Some(Self { path: mount.destination?, volume, source: mount.source.unwrap_or_default() })
    }
}

/// The log driver, if it sends a container's output to another place than Docker's own files. The mesh's containers use none such.
#[must_use]
pub fn foreign_log_driver(driver: Option<String>) -> Option<String> {
    driver.filter(|driver| !matches!(driver.as_str(), "" | "json-file" | "local" | "none"))
}

fn is_scratch(path: &Path) -> bool {
    SCRATCH.iter().any(|directory| path.starts_with(directory))
        || path.iter().any(|part| part == "__pycache__" || part == ".cache")
        || path.extension().is_some_and(|extension| extension == "pid")
}

impl ComposedProject<'_> {
    pub async fn containers(&self) -> Result<Vec<ComposedContainer>, ErrorKind> {
        self.list(&connect(self.0, QUICK).await?).await
    }

    /// A container's [foreign log driver](foreign_log_driver).
    pub async fn log_driver(&self, name: &str) -> Result<Option<String>, ErrorKind> {
        let found = connect(self.0, QUICK).await?.inspect_container(name, None::<InspectContainerOptions>).await?;
        Ok(foreign_log_driver(found.host_config.and_then(|host| host.log_config?.typ)))
    }

    /// The first few files with content that a container has written outside its mounts and its scratch directories. One that
    /// Docker cannot describe counts too.
    pub async fn layer_files(&self, name: &str) -> Result<Vec<String>, ErrorKind> {
        let docker = connect(self.0, TRANSFER).await?;
        let found = docker.inspect_container(name, None::<InspectContainerOptions>).await?;
        let mounted: Vec<String> =
            found.mounts.unwrap_or_default().into_iter().filter_map(|mount| mount.destination).collect();
        let changes = docker.container_changes(name).await?.unwrap_or_default();
        let mut paths: Vec<PathBuf> =
            changes.iter().filter(|change| change.kind != DELETED).map(|change| PathBuf::from(&change.path)).collect();
        paths.sort();
        let mut files = Vec::new();
        for (index, path) in paths.iter().enumerate() {
            let is_directory = paths.get(index + 1).is_some_and(|next| next.starts_with(path));
            if is_directory || is_scratch(path) || mounted.iter().any(|mount| path.starts_with(mount)) {
                continue;
            }
            let path = path.to_string_lossy().into_owned();
            let options = ContainerArchiveInfoOptionsBuilder::new().path(&path).build();
            match docker.get_container_archive_info(name, Some(options)).await {
                Ok(its) if its.file_mode & NOT_REGULAR != 0 || its.size == 0 => {}
                Err(DockerResponseServerError { status_code: 404, .. }) => {}
                _ => files.push(path),
            }
            if files.len() == FILES_MAX {
                break;
            }
        }
        Ok(files)
    }

    /// Stops or starts those of its containers that have these names, side by side. Tries all, and returns the first error.
    pub async fn switch(&self, names: &[String], is_on: bool) -> Result<(), ErrorKind> {
        // A stop takes as long as the container's grace period.
        let docker = connect(self.0, TRANSFER).await?;
        let all = self.list(&docker).await?;
        let switch = async |name: &String| match all.iter().any(|one| one.name == *name && !one.is_one_off) {
            false => Err(ErrorKind::Unsupported(format!("Docker's project {} has no container {name}", self.1))),
            true if is_on => Ok(docker.start_container(name, None::<StartContainerOptions>).await.map(drop)?),
            true => Ok(docker.stop_container(name, None::<StopContainerOptions>).await.map(drop)?),
        };
        let mut switching = Vec::new();
        for name in names {
            switching.push(switch(name));
        }
        futures::future::join_all(switching).await.into_iter().collect()
    }

    /// Keeps a boot from starting those of its stopped containers that have these names. Docker starts one with the policy
    /// `always` despite a stop, so that becomes `unless-stopped`, which still restarts it after `docker compose start`.
    pub async fn keep_stopped(&self, names: &[String]) -> Result<(), ErrorKind> {
        let docker = connect(self.0, QUICK).await?;
        for one in self.list(&docker).await? {
            if !one.is_stopped || !names.contains(&one.name) {
                continue;
            }
            let found = docker.inspect_container(&one.name, None::<InspectContainerOptions>).await?;
            if found.host_config.and_then(|host| host.restart_policy?.name) == Some(RestartPolicyNameEnum::ALWAYS) {
                let policy =
                    RestartPolicy { name: Some(RestartPolicyNameEnum::UNLESS_STOPPED), maximum_retry_count: None };
                let update = ContainerUpdateBody { restart_policy: Some(policy), ..ContainerUpdateBody::default() };
                docker.update_container(&one.name, update).await?;
            }
        }
        Ok(())
    }

    async fn list(&self, docker: &Docker) -> Result<Vec<ComposedContainer>, ErrorKind> {
        let filters = HashMap::from([("label", vec![format!("com.docker.compose.project={}", self.1)])]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let describe = |one: ContainerSummary| {
            let (name, labels) = (name_of(&one)?, one.labels?);
            if labels.contains_key(LABEL_MESH) && has_mesh_id(&name) {
                return None;
            }
            let number = labels.get("com.docker.compose.container-number").and_then(|number| number.parse().ok());
            let ports = one.ports.into_iter().flatten();
            let networks = one.network_settings.and_then(|settings| settings.networks).into_iter().flatten();
            Some(ComposedContainer {
                name,
                service: labels.get("com.docker.compose.service")?.clone(),
                ports: ports.filter_map(|port| Some(format!("{}/{}", port.public_port?, port.typ?))).collect(),
                addresses: networks.filter_map(|(_, network)| network.ip_address).collect(),
                number: number.unwrap_or(1),
                is_stopped: !matches!(
                    one.state,
                    Some(
                        ContainerSummaryStateEnum::RUNNING
                            | ContainerSummaryStateEnum::PAUSED
                            | ContainerSummaryStateEnum::RESTARTING
                    )
                ),
                is_one_off: labels.get("com.docker.compose.oneoff").is_some_and(|it| it == "True"),
                mounts: one.mounts.into_iter().flatten().filter_map(ComposedMount::of).collect(),
            })
        };
        Ok(docker.list_containers(Some(options)).await?.into_iter().filter_map(describe).collect())
    }
}
