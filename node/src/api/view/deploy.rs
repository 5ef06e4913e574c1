//! Requests to load an image and to deploy a container.

use std::path::PathBuf;

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::{Bytes, ClientId, ImageId, MilliCpu, Millis};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The most published ports of a container.
pub const MAX_PORTS: usize = 64;

/// The most volumes named at deployment.
pub const MAX_VOLUMES: usize = 16;

/// The most environment variables given at deployment.
pub const MAX_ENV: usize = 256;

/// The most arguments given at deployment.
pub const MAX_ARGUMENTS: usize = 256;

/// A container to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Deploy {
    /// The image's reference.
    #[schema(value_type = String, example = "docker.io/library/redis:7")]
    pub image: Text<255>,
    /// A name for people; made from the image's if absent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub name: Option<Text<63>>,
    /// Processor time it may use, in thousandths of a core.
    #[schema(value_type = u32, example = 500)]
    pub cpu_m: MilliCpu,
    /// Memory it may use.
    #[schema(value_type = u64, example = 268_435_456)]
    pub memory_bytes: Bytes,
    /// GPUs it needs.
    #[serde(default)]
    pub gpu: u16,
    /// Ports published at the site where it runs. Its own address is reachable in the mesh without any.
    #[serde(default)]
    #[schema(value_type = Vec<Port>)]
    pub ports: List<Port, MAX_PORTS>,
    /// Folders that are volumes, beside those that the image declares: they move with it.
    #[serde(default)]
    #[schema(value_type = Vec<String>, example = json!(["/var/lib/redis"]))]
    pub volumes: List<Text<4096>, MAX_VOLUMES>,
    /// Environment variables as `KEY=VALUE`.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub env: List<Text<4096>, MAX_ENV>,
    /// Arguments instead of the image's own.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub command: List<Text<4096>, MAX_ARGUMENTS>,
    /// Whether its state moves.
    #[serde(default = "stateful")]
    #[schema(value_type = String, example = "stateful")]
    pub kind: Kind,
    /// How its state moves: `stop-and-copy`, `pre-copy`, `post-copy` or `hybrid`, the default; `restart` for a stateless one.
    #[serde(default)]
    #[schema(value_type = Option<String>, example = "hybrid")]
    pub mode: Option<Mode>,
    /// The longest delay its users tolerate.
    #[schema(value_type = u64, example = 100)]
    pub max_delay_ms: Millis,
    /// The longest standstill in a move; a site that predicts a longer one does not take it. 0 is any.
    #[serde(default)]
    #[schema(value_type = u64)]
    pub max_downtime_ms: Millis,
    /// For how long after a move it may depend on its source; an operator is told when it is longer. 0 is any.
    #[serde(default)]
    #[schema(value_type = u64)]
    pub max_dependency_ms: Millis,
    /// Whose signal reports may move it.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub clients: List<ClientId, 16>,
}

fn stateful() -> Kind {
    Kind::Stateful
}

/// A published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Port {
    /// The port at the site, on all of its addresses: the next site has others.
    pub host: u16,
    /// The port in the container.
    pub container: u16,
    /// Of what.
    #[serde(default)]
    pub protocol: Transport,
}

/// A port's transport.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
}

/// An image to take from an archive on the site's machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoadImage {
    /// The archive's absolute path: as `docker save` writes it, or an OCI layout in a tar file.
    #[schema(value_type = String, example = "/root/redis.tar")]
    pub archive: PathBuf,
    /// What it is to be called; as the archive says if absent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub name: Option<Text<255>>,
}

/// An image that is at the site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageView {
    /// Its id: the digest of its configuration.
    #[schema(value_type = String)]
    pub image: ImageId,
    /// What it is called.
    pub names: Vec<String>,
}
