//! A container's place in a Pod, and the data that its home cluster has resolved for it.

use std::collections::{BTreeMap, BTreeSet};

use godwit_kube::template::{CONTAINERS_MAX, is_dns_label};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::RunOptions;
use super::pod_volumes::PodVolumes;

/// One container of a Pod. It may come from any site, so each site checks it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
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
    pub open_ports: Option<godwit_kube::OpenPorts>,
    /// The values of a stand-in's ConfigMaps, Secrets and downward API. No answer of the API has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub data: Option<godwit_kube::data::PodData>,
    /// The tolerations and the priority class of its stand-in, for the other clusters that allow them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub scheduling: Option<godwit_kube::Scheduling>,
}

/// The names and the role of a Pod's container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PodContainer {
    /// Its name in the Pod template.
    pub name: String,
    /// Its name in the mesh.
    pub mesh_name: String,
    /// `init`, `sidecar` or `main`.
    #[schema(value_type = String, example = "main")]
    pub role: godwit_kube::Role,
}

impl PodContainer {
    #[must_use]
    pub fn from_fields(name: String, mesh_name: String, role: godwit_kube::Role) -> Self {
        Self { name, mesh_name, role }
    }
}

impl PodMember {
    /// Its role in the Pod.
    #[must_use]
    pub fn role(&self) -> godwit_kube::Role {
        self.containers.iter().find(|one| one.name == self.container).map_or(godwit_kube::Role::Main, |one| one.role)
    }

    pub(super) fn check(&self, options: &RunOptions) -> Result<(), String> {
        if options.pod.is_none() {
            return Err("the option `pod_member` needs the option `pod`".to_owned());
        }
        self.volumes.check()?;
        self.data.iter().try_for_each(godwit_kube::data::PodData::check)?;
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
