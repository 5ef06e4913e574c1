//! The volumes and projects that a site's Docker has from outside the mesh.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{ApiProblem, Kind};

/// A container of a project of Docker Compose.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DockerContainerView {
    /// Its name in Docker.
    pub name: String,
    /// Its service.
    pub service: String,
    /// Its host ports, such as `8080/tcp`.
    pub ports: Vec<String>,
    /// Its IPv4 addresses.
    pub addresses: Vec<String>,
    /// Its number among its service's replicas.
    pub number: u32,
    /// Whether it does not run.
    pub stopped: bool,
    /// Whether `docker compose run` has made it.
    pub one_off: bool,
    /// Its volumes, and the binds that it can write.
    pub mounts: Vec<DockerMountView>,
    /// On request, the first few files with data that it has written outside its mounts.
    pub files: Vec<String>,
    /// Its log driver, if that sends its output elsewhere, such as `journald`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_driver: Option<String>,
}

/// A mount of a container of Docker.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DockerMountView {
    /// The path in the container.
    pub path: String,
    /// The volume's name in Docker; absent for a bind.
    pub volume: Option<String>,
    /// The path on the host.
    pub source: String,
}

impl DockerContainerView {
    /// Whether it runs for its service.
    pub const fn serves(&self) -> bool {
        !self.stopped && !self.one_off
    }

    /// Whether it has this host port or address.
    pub fn holds(&self, wanted: &String) -> bool {
        self.ports.contains(wanted) || self.addresses.contains(wanted)
    }
}

/// A request to stop or start containers of a project of Docker Compose.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DockerSwitch {
    /// Their names in Docker.
    pub containers: Vec<String>,
    /// Whether to start them.
    pub on: bool,
    /// In place of a stop, change the policy `always` of those that are stopped, so that no boot starts them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_stopped: bool,
}

/// Whether Docker has chosen a volume's name itself.
pub fn is_anonymous_in_docker(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A volume of Docker itself.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DockerVolumeView {
    /// Its directory; absent if it has another driver than `local`, or mounts a device.
    pub directory: Option<String>,
    /// The running containers that use it.
    pub users: Vec<String>,
    /// Whether the site has copied it into the mesh before.
    pub was_copied: bool,
    /// Whether any of its files has changed since that copy.
    pub has_changed: bool,
}

impl DockerVolumeView {
    /// Its directory, if it can be copied now.
    pub fn source(&self, name: &str) -> Result<&str, ApiProblem> {
        if !self.users.is_empty() {
            let error = format!("Docker's volume of that name is in use by {}", self.users.join(", "));
            let remedy = format!(
                "apply the file with `--from-docker` if that is the project's, or run `docker stop {}` first",
                self.users.join(" ")
            );
            return Err(ApiProblem::new(Kind::Conflict, error).remedy(remedy));
        }
        self.directory.as_deref().ok_or_else(|| {
            ApiProblem::new(Kind::Conflict, "Docker's volume of that name is a mount, or has another driver").remedy(
                format!(
                    "copy it: `docker run --rm -v {name}:/v:ro busybox tar -cC /v . | godwit volume import {name}`"
                ),
            )
        })
    }
}
