//! What the settings and the command line know of the container engines, without linking them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use godwit_protocol::MilliCpu;
use procfs::{CurrentSI, KernelStats};

/// The longest path of the runtime's directory in memory, with a slash at its end. The paths of its sockets are limited.
pub const RUN_DIR_BYTES_MAX: usize = 40;

/// Which engine, and where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineKind {
    /// Docker, at this socket.
    Docker(PathBuf),
    /// Runc, without a daemon.
    Runc,
    /// The kubelet and containerd of a cluster's node.
    Kubernetes(Box<KubernetesSettings>),
}

/// Settings of the Kubernetes engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesSettings {
    /// The site's credentials, which also name the cluster.
    pub kubeconfig: PathBuf,
    /// The node's name.
    pub node: String,
    /// containerd's socket; found if absent.
    pub containerd: Option<PathBuf>,
    /// The site's address, which connections through a Service get as their source.
    pub address: Ipv4Addr,
    /// The namespaces in which the Pods of other clusters may run.
    pub guest_namespaces: BTreeSet<String>,
    /// Those of [`crate::SENSITIVE`] that their templates may use.
    pub guest_fields: BTreeSet<String>,
}

/// Whether a container's name has a short id of the mesh. Its labels prove nothing, since `docker commit` passes them on.
pub fn has_mesh_id(name: &str) -> bool {
    name.split('.').skip(1).any(|part| part.get(..8).is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit())))
}

/// An image's name in Docker's short form, with a tag: `docker.io/library/redis` is `redis:latest`.
pub fn full_name(name: &str) -> String {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    let tagged = name.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
    if tagged { name.to_owned() } else { format!("{name}:latest") }
}

/// All CPUs of the machine. Without bound if they cannot be read.
pub fn machine_cpu() -> MilliCpu {
    let cores = KernelStats::current().ok().and_then(|stat| u32::try_from(stat.cpu_time.len()).ok());
    MilliCpu(cores.map_or(u32::MAX, |cores| cores.saturating_mul(1000)))
}
