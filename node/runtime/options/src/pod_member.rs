//! A container's place in a Pod, and the data that its home cluster has resolved for it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Toleration;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::RunOptions;
use super::pod_data::PodData;
use super::pod_volumes::PodVolumes;

/// The most containers of a Pod, init containers included. Each takes a worker Pod of its node's 110.
pub const CONTAINERS_MAX: usize = 32;

/// What a guest's template may use only with the consent of the target's operator.
pub const SENSITIVE: [&str; 6] =
    ["annotations", "configMap", "priorityClassName", "secret", "serviceAccount", "tolerations"];

/// One container of a Pod. It may come from any site, so each site checks it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PodMember {
    /// Its name in the Pod template.
    pub container: String,
    /// All containers of the Pod, in the order in which they start.
    pub containers: Vec<PodContainer>,
    /// The digest of the whole Pod template, from which the member's own was cut.
    pub template_digest: String,
    /// Whether the Pod has a stand-in at a virtual Node of its home cluster.
    pub has_stand_in: bool,
    /// Its `emptyDir` volumes, and its mounts of claims.
    #[serde(skip_serializing_if = "PodVolumes::is_empty")]
    pub volumes: PodVolumes,
    /// The named volume of each claim that it mounts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, String>,
    /// The ports that the NetworkPolicies of its home leave open; all if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub open_ports: Option<OpenPorts>,
    /// The values of a stand-in's ConfigMaps, Secrets and downward API. No answer of the API has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub data: Option<PodData>,
    /// The tolerations and the priority class of its stand-in, for the other clusters that allow them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub scheduling: Option<Scheduling>,
}

/// The names and the role of a Pod's container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PodContainer {
    /// Its name in the Pod template.
    pub name: String,
    /// Its name in the mesh.
    pub mesh_name: String,
    /// `init`, `sidecar` or `main`.
    #[schema(value_type = String, example = "main")]
    pub role: Role,
}

impl PodContainer {
    #[must_use]
    pub fn from_fields(name: String, mesh_name: String, role: Role) -> Self {
        Self { name, mesh_name, role }
    }
}

impl PodMember {
    /// Its role in the Pod.
    #[must_use]
    pub fn role(&self) -> Role {
        self.containers.iter().find(|one| one.name == self.container).map_or(Role::Main, |one| one.role)
    }

    pub(super) fn check(&self, options: &RunOptions) -> Result<(), String> {
        if options.pod.is_none() {
            return Err("the option `pod_member` needs the option `pod`".to_owned());
        }
        self.volumes.check()?;
        self.data.iter().try_for_each(PodData::check)?;
        self.check_claims(options)?;
        let names: BTreeSet<_> = self.containers.iter().map(|one| &one.name).collect();
        let is_valid = names.len() == self.containers.len()
            && names.len() <= CONTAINERS_MAX
            && names.contains(&self.container)
            && self.containers.iter().all(|one| is_dns_label(&one.name) && super::is_name(&one.mesh_name))
            && self.template_digest.len() <= 64;
        if !is_valid {
            return Err(format!("a Pod's member lists itself among at most {CONTAINERS_MAX} distinct, valid names"));
        }
        Ok(())
    }
}

/// A container's role in its Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// An init container that completes before the next starts.
    Init,
    /// An init container with `restartPolicy: Always`.
    Sidecar,
    /// One of `spec.containers`.
    Main,
}

/// The first and the last port of a range.
pub type PortRange = (u16, u16);

/// The only ports at which a Pod accepts connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OpenPorts {
    /// Its TCP ports.
    pub tcp: BTreeSet<PortRange>,
    /// Its UDP ports.
    pub udp: BTreeSet<PortRange>,
}

/// The tolerations and the priority class that a Pod's author has given it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scheduling {
    pub tolerations: Vec<Toleration>,
    pub priority_class: Option<String>,
}

impl Eq for Scheduling {}

impl Scheduling {
    /// That of a Pod which tolerates every taint.
    #[must_use]
    pub fn tolerating_all() -> Self {
        let all = Toleration { operator: Some("Exists".into()), ..Toleration::default() };
        Self { tolerations: vec![all], priority_class: None }
    }

    /// Keeps the fields that `allows` accepts, by their names in [`SENSITIVE`]. Never keeps a
    /// critical class, for which a kubelet evicts other Pods.
    #[must_use]
    pub fn limited_to(self, allows: impl Fn(&str) -> bool) -> Self {
        Self {
            tolerations: if allows("tolerations") { self.tolerations } else { Vec::new() },
            priority_class: self
                .priority_class
                .filter(|name| allows("priorityClassName") && !name.starts_with("system-")),
        }
    }
}

/// Whether a text can name a container or a volume of a Pod (RFC 1123).
#[must_use]
pub fn is_dns_label(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && name.trim_matches('-') == name
}
