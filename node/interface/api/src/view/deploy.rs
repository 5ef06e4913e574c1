//! Requests to load an image and to deploy a container.

use std::path::PathBuf;

use godwit_options::RunOptions;
use godwit_protocol::application::MAX_ALIASES;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::operator::TenantName;
use godwit_protocol::profile::ProfileName;
use godwit_protocol::{Bytes, ClientId, ImageId, MilliCpu, Millis};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::OnSiteLoss;

/// The most published ports of a container.
pub const MAX_PORTS: usize = 64;

/// The most volumes named at deployment.
pub const MAX_VOLUMES: usize = 16;

/// The most environment variables given at deployment.
pub const MAX_ENV: usize = 256;

/// The most arguments given at deployment.
pub const MAX_ARGUMENTS: usize = 256;

/// A request to run a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Deploy {
    /// The image reference.
    #[schema(value_type = String, example = "docker.io/library/redis:7")]
    pub image: Text<255>,
    /// The container's name, which is unique within its tenant; derived from the image's name if absent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub name: Option<Text<63>>,
    /// CPU limit, in thousandths of a core; 0 for none.
    #[schema(value_type = u32, example = 500)]
    pub cpu_m: MilliCpu,
    /// Memory limit; 0 for none.
    #[schema(value_type = u64, example = 268_435_456)]
    pub memory_bytes: Bytes,
    /// The resources that sites count in place of the limits.
    #[serde(default, skip_serializing_if = "super::ReservationView::is_empty")]
    pub reservation: super::ReservationView,
    /// Number of GPUs that the container needs.
    #[serde(default)]
    pub gpu: u16,
    /// Ports to publish at its first site, and wherever it runs. Its own address is reachable in the mesh without any.
    #[serde(default)]
    #[schema(value_type = Vec<Port>)]
    pub ports: List<Port, MAX_PORTS>,
    /// Directories to make volumes, in addition to those that the image declares. They migrate with the container.
    #[serde(default)]
    #[schema(value_type = Vec<String>, example = json!(["/var/lib/redis"]))]
    pub volumes: List<Text<4096>, MAX_VOLUMES>,
    /// Environment variables as `KEY=VALUE`.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub env: List<Text<4096>, MAX_ENV>,
    /// Arguments that replace the image's `CMD`.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub command: List<Text<4096>, MAX_ARGUMENTS>,
    /// `stateful`, the default, or `stateless`.
    #[serde(default = "stateful")]
    #[schema(value_type = String, example = "stateful")]
    pub kind: Kind,
    /// The migration mode: `pre-copy`, the default, `hybrid`, `post-copy` or `stop-and-copy`; `restart` for a stateless
    /// container.
    #[serde(default)]
    #[schema(value_type = Option<String>, example = "hybrid")]
    pub mode: Option<Mode>,
    /// The delay that the container's users tolerate.
    #[schema(value_type = u64, example = 100)]
    pub max_delay_ms: Millis,
    /// Downtime limit for a migration; a site that predicts more declines. 0 means no limit.
    #[serde(default)]
    #[schema(value_type = u64)]
    pub max_downtime_ms: Millis,
    /// The operator is alerted if the container depends on its source for longer after a migration. 0 means no limit.
    #[serde(default)]
    #[schema(value_type = u64)]
    pub max_dependency_ms: Millis,
    /// Ids of the clients whose signal reports may trigger a migration.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub clients: List<ClientId, 16>,
    /// The container's tenant; the caller's if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<TenantName>,
    /// The site that is to run the container, by name, id or unique id prefix; this site if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The sites that may have the container. If they exclude this site and `site` is absent, it starts at an allowed one.
    #[serde(default, skip_serializing_if = "super::ConstraintsView::is_empty")]
    pub constraints: super::ConstraintsView,
    /// The name of a profile. The container gets its priority, and must stay within its quotas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub profile: Option<ProfileName>,
    /// The container's host name; its name if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Further options of `docker run`.
    #[serde(default, skip_serializing_if = "RunOptions::is_default")]
    pub options: RunOptions,
    /// Environment variables in addition to `env`, whose values may contain line breaks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub multiline_env: Vec<String>,
    /// Arguments after those of `command`, which may contain line breaks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub multiline_command: Vec<String>,
    /// The Compose project that the container belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub project: Option<Text<63>>,
    /// Further names by which the containers of the same project resolve it.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub aliases: List<Text<63>, MAX_ALIASES>,
    /// Whether the container also joins the network that all operators share. A tenant's container cannot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared_network: bool,
    /// What happens to the container when its site is lost; `wait` by default.
    #[serde(default, skip_serializing_if = "OnSiteLoss::is_wait")]
    pub on_site_loss: OnSiteLoss,
    /// The time between two checkpoints of a protected container, from 1 s to a day; 5 s by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub checkpoint_every_ms: Option<Millis>,
}

impl Deploy {
    /// The mode that the deployment names, or asks for by a limit on post-copy.
    #[must_use]
    pub fn asked_mode(&self) -> Option<Mode> {
        self.mode.or((self.kind == Kind::Stateful && self.max_dependency_ms.0 > 0).then_some(Mode::Hybrid))
    }

    /// Removes all but the name and the volumes that a copy must not have in common with its original.
    pub fn drop_exclusive_parts(&mut self, copy: &str) {
        (self.project, self.ports, self.aliases) = Default::default();
        (self.options.volume_prefix, self.options.host.backup, self.options.host.schedule) = Default::default();
        self.options.host.run_timeout_ms = None;
        let network = &mut self.options.network;
        (network.entry_sites, network.port_addresses, network.address, network.lan_address) = Default::default();
        network.separate_networks(copy);
    }

    /// A stateful container with these limits, and the defaults of all other fields.
    #[must_use]
    pub fn new(image: Text<255>, cpu_m: MilliCpu, memory_bytes: Bytes, max_delay_ms: Millis) -> Self {
        Self {
            image,
            name: None,
            cpu_m,
            memory_bytes,
            reservation: super::ReservationView::default(),
            gpu: 0,
            ports: List::default(),
            volumes: List::default(),
            env: List::default(),
            command: List::default(),
            kind: stateful(),
            mode: None,
            max_delay_ms,
            max_downtime_ms: Millis(0),
            max_dependency_ms: Millis(0),
            clients: List::default(),
            tenant: None,
            site: None,
            constraints: super::ConstraintsView::default(),
            profile: None,
            hostname: None,
            options: RunOptions::default(),
            multiline_env: Vec::new(),
            multiline_command: Vec::new(),
            project: None,
            aliases: List::default(),
            shared_network: false,
            on_site_loss: OnSiteLoss::Wait,
            checkpoint_every_ms: None,
        }
    }
}

fn stateful() -> Kind {
    Kind::Stateful
}

/// A published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Port {
    /// The port on all addresses of the site, or on those in `options.network.port_addresses`.
    pub host: u16,
    /// The port in the container.
    pub container: u16,
    /// The transport protocol; `tcp` by default.
    #[serde(default)]
    pub protocol: Transport,
}

impl Port {
    /// Its host port and protocol, such as `8080/tcp`.
    pub fn key(&self) -> String {
        godwit_options::port_key(self.host, self.protocol == Transport::Udp)
    }
}

/// The transport protocol of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
}

/// A request to load an image from an archive on the site's machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoadImage {
    /// Absolute path of a `docker save` archive, or of an OCI layout in a tar file.
    #[schema(value_type = String, example = "/root/redis.tar")]
    pub archive: PathBuf,
    /// The image's name; taken from the archive if absent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub name: Option<Text<255>>,
}

/// An image stored at the site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageView {
    /// The image's id: the digest of its configuration.
    #[schema(value_type = String)]
    pub image: ImageId,
    /// The image's names.
    pub names: Vec<String>,
}
