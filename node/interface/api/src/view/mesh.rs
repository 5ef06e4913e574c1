//! The mesh's rules version and parameters, and the versions that sites announce.

use std::collections::BTreeMap;

use godwit_protocol::{ClientId, MeshId, SiteId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{ApiProblem, Kind};

/// The mesh's rules version and parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MeshView {
    /// The mesh id.
    #[schema(value_type = String)]
    pub mesh: MeshId,
    /// The rules version in force.
    pub rules: u16,
    /// The newest rules version that the answering site supports.
    pub newest_rules: u16,
    /// The membership epoch, which a proposal names.
    pub epoch: u64,
    /// The approvals that a change needs.
    pub approvals_needed: u32,
    /// Whether the answering site is a validator.
    pub validator: bool,
    /// Whether the mesh would take the answering site's seat by itself, if that site left now.
    #[serde(default)]
    pub hands_seat_on: bool,
    /// All parameters that are known or set.
    pub parameters: Vec<ParameterView>,
    /// The members that are not known to support `newest_rules`.
    pub outdated: Vec<OutdatedView>,
    /// The enrolled vehicles that are not known to support `newest_rules`. Empty once those are in force, and without `vehicles=true`.
    #[serde(default)]
    pub outdated_vehicles: Vec<OutdatedVehicle>,
}

/// A vehicle that is not known to support a rules version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutdatedVehicle {
    /// Its key.
    #[schema(value_type = String)]
    pub client: ClientId,
    /// Its name.
    pub name: String,
    /// The newest rules that its `godwit-client` may support; absent if no site that answers has heard it since its start.
    pub newest_rules: Option<u16>,
}

/// A mesh parameter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ParameterView {
    /// Its name.
    pub key: String,
    /// The value in force.
    pub value: String,
    /// False if the value is the default.
    pub set: bool,
    /// Its meaning and range; absent for a parameter of a later release.
    pub help: Option<String>,
}

/// A member that is not known to support a rules version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutdatedView {
    /// Its key.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// Its name.
    pub name: String,
    /// Whether it blocks the upgrade: it validates, owns a container, or takes part in an open offer.
    pub needed: bool,
    /// Why it is listed.
    pub reason: String,
}

impl OutdatedView {
    /// The refusal of an upgrade that these members block.
    #[must_use]
    pub fn problem(blocking: &[Self], rules: u16) -> ApiProblem {
        let names: Vec<String> = blocking.iter().map(|site| format!("{} {}", site.name, site.reason)).collect();
        ApiProblem::new(Kind::Conflict, format!("not every site is ready for rules {rules}: {}", names.join("; ")))
            .remedy("install this release there first; with --force these sites stop following until they have it")
    }
}

/// A site's last announcement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AnnouncedView {
    /// The version of its program.
    pub version: String,
    /// The newest rules version that it supports.
    pub newest_rules: u16,
    /// The oldest and newest version of each stream protocol that it speaks.
    pub streams: BTreeMap<String, Vec<u16>>,
    /// Its cgroup version; absent for an observer.
    pub cgroup: Option<u8>,
    /// Its kernel's page size; absent for an observer.
    pub page_size_bytes: Option<u32>,
    /// Its CRIU version; absent without a usable CRIU.
    pub criu: Option<String>,
    /// Whether an operator is draining it.
    pub draining: bool,
    /// Whether its container engine is missing or does not answer.
    pub engine_absent: bool,
    /// The Kubernetes cluster of which it is a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Its name in that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}
