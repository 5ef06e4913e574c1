//! Settings of the runtime: which engine, its directories, and the mesh's network.

use std::path::PathBuf;

use godwit_dataplane::tunnel::Tunnel;
use godwit_dataplane::{Firewall, Range};
pub use godwit_options::engine::{EngineKind, KubernetesSettings};
use godwit_protocol::bounded::Text;
use godwit_protocol::device::{Build, DeviceKind, DeviceNeeds};
use godwit_protocol::{ContainerId, MeshId};
use serde::{Deserialize, Serialize};

use super::ErrorKind;
use super::admission::SiteLimits;
use super::disk::read_json;
use super::spec::{Deploy, INIT};

/// The devices that this site has given to a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AssignedDevices {
    pub needs: DeviceNeeds,
    pub names: Vec<(DeviceKind, Text<48>)>,
    /// Their builds at the container's last start, and those of its devices at the site from which it came.
    pub builds: Vec<Build>,
    pub former: Vec<Build>,
    /// Whether Docker gives it its GPUs, because they had no CDI specification.
    pub has_docker_gpus: bool,
}

impl AssignedDevices {
    pub const FILE: &str = "assigned-devices.json";
}

/// Directories, programs and addresses of the runtime.
#[derive(Clone, Debug)]
pub struct Config {
    /// A directory on disk for what must be known after a reboot.
    pub state: PathBuf,
    /// A directory in memory for what moves, with a short path: there are sockets in it.
    pub run: PathBuf,
    /// The CRIU program.
    pub criu: PathBuf,
    /// Which mesh's containers these are.
    pub mesh: MeshId,
    /// The mesh's container addresses.
    pub range: Range,
    /// To sites on other networks.
    pub tunnel: Tunnel,
    /// The site's firewall rules and policy rules.
    pub firewall: Firewall,
}

impl Config {
    /// The directory of a container's configuration files, secrets and init program.
    pub(super) fn files_dir(&self, container: ContainerId) -> PathBuf {
        self.state.join("files").join(container.to_string())
    }

    /// Each entry of that directory, and the socket of the Docker API, with its path in the container.
    pub(super) fn bound_files(&self, deploy: &Deploy) -> Vec<(PathBuf, String)> {
        let directory = self.files_dir(deploy.container);
        let files = deploy.options.carried().enumerate();
        let files = files.map(|(number, (path, _))| (directory.join(number.to_string()), path.clone()));
        let remounts = (self.remounts_file(deploy.container), godwit_oci::remount::LIST.to_owned());
        let files = files.chain((!deploy.options.volume_mounts.is_empty()).then_some(remounts));
        let socket = |target: &String| (super::api_socket::path(&self.state, deploy.container), target.clone());
        let files = files.chain(deploy.options.init.then(|| (directory.join("init"), INIT.to_owned())));
        files.chain(deploy.options.host.docker_api.iter().map(socket)).collect()
    }

    pub(super) fn remounts_file(&self, container: ContainerId) -> PathBuf {
        self.files_dir(container).join("remounts.json")
    }

    pub(super) fn limits_file(&self, container: ContainerId) -> PathBuf {
        self.files_dir(container).join("limits.json")
    }

    /// The limits with which a container was admitted. One that an earlier release created has none.
    pub(super) fn site_limits(&self, container: ContainerId) -> Result<SiteLimits, ErrorKind> {
        Ok(read_json(&self.limits_file(container))?.unwrap_or_default())
    }

    pub(super) fn devices_file(&self, container: ContainerId) -> PathBuf {
        self.files_dir(container).join(AssignedDevices::FILE)
    }

    pub(super) fn assigned_devices(&self, container: ContainerId) -> Result<Option<AssignedDevices>, ErrorKind> {
        read_json(&self.devices_file(container))
    }

    /// The file in which our OCI runtime finds the edits for a container's devices.
    pub(super) fn edits_file(&self, container: ContainerId) -> PathBuf {
        self.run.join(godwit_oci::devices::EDITS).join(container.to_string())
    }
}
