//! The update of a container in place: the request, its outcome, and the history of revisions.

use godwit_options::ConfigFile;
use godwit_protocol::{Bytes, ContainerId, ImageId, MilliCpu, Millis, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Deploy, Port};

/// A request for a container's next revision. Its name, tenant, site, clients, constraints and protection stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[allow(clippy::struct_excessive_bools)] // They are independent flags.
pub struct Revise {
    /// The whole new deployment; the present one if absent. The other fields change it further.
    pub deploy: Option<Box<Deploy>>,
    /// A JSON merge patch (RFC 7386) of the deployment.
    #[schema(value_type = Option<Object>, example = json!({"image": "redis:8", "cpu_m": 500}))]
    pub patch: Option<serde_json::Map<String, serde_json::Value>>,
    /// Environment variables to add or replace, as `KEY=VALUE`.
    pub set_env: Vec<String>,
    /// The names of environment variables to remove.
    pub unset_env: Vec<String>,
    /// Ports to publish, in place of any with the same host port.
    pub add_ports: Vec<Port>,
    /// Host ports to withdraw, such as `8080/tcp`.
    pub remove_ports: Vec<String>,
    /// Configuration files and secrets to add, in place of any with the same path.
    pub set_files: Vec<ConfigFile>,
    /// Make all checks and get the image, but change nothing.
    pub dry_run: bool,
    /// In a dry run, neither look for the image nor pull it.
    pub skip_image: bool,
    /// Ask the registry for the image, even if this site has one of that name.
    pub pull: bool,
    /// Take this site's image of the unchanged name even if it is older than the one that runs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_older: bool,
    /// Start the new revision of a container that was stopped or has finished, if the change needs a restart.
    pub start: bool,
    /// Wait for the new revision to exit with code 0, and not to become healthy.
    pub job: bool,
    /// Have a second container serve while a stateless one is updated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub start_first: bool,
    /// Roll a failing revision back even if its new image has run on the container's volumes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub roll_back: bool,
    /// The time for which the new revision may be unhealthy, or a job may run; at most an hour.
    #[schema(value_type = Option<u64>)]
    pub timeout_ms: Option<Millis>,
}

/// A request to return to an earlier revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Rollback {
    /// Its number; the revision before the present one if absent.
    pub to: Option<u32>,
}

/// The result of an update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Revised {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The revision that is in force now.
    pub revision: u32,
    /// The outcome.
    pub outcome: RevisionOutcome,
    /// The fields that differ, such as `image`, `env.MODE` or `options.health`.
    pub changes: Vec<String>,
    /// Whether these need a new process.
    pub restarts: bool,
    /// Whether the container is recreated, and so loses the files outside its volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recreates: bool,
    /// The reason for a rollback.
    pub reason: Option<String>,
    /// The end of the log at the failure.
    pub log: Vec<String>,
    /// Remarks for the user.
    pub notes: Vec<String>,
    /// The one of these remarks that says that the site has passed over its own, older image of the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_tag_note: Option<String>,
    /// Whether the site had no lease during a failed trial, and so may have caused the rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease_lapsed: bool,
}

impl Revised {
    pub fn new(container: ContainerId, revision: u32, outcome: RevisionOutcome) -> Self {
        let (changes, restarts, recreates, reason, log, notes, stale_tag_note, lease_lapsed) = Default::default();
        Self {
            container,
            revision,
            outcome,
            changes,
            restarts,
            recreates,
            reason,
            log,
            notes,
            stale_tag_note,
            lease_lapsed,
        }
    }
}

/// The outcome of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RevisionOutcome {
    /// Nothing differs.
    Unchanged,
    /// The dry run has found no obstacle.
    Planned,
    /// The new revision is in force.
    Updated,
    /// The new revision has failed or was cancelled, and the old one is in force again.
    RolledBack,
    /// A job's site has stored the new revision, and installs it when the present run has ended.
    Waiting,
}

/// A revision of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RevisionView {
    /// Its number, from 1.
    pub revision: u32,
    /// Its image's reference.
    pub image: String,
    /// Its image's id.
    #[schema(value_type = String)]
    pub image_id: ImageId,
    /// Its CPU limit, in thousandths of a core; 0 for none.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// Its memory limit; 0 for none.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// The time of its update, in ms since 1970; null for the first.
    #[schema(value_type = Option<u64>)]
    pub time_ms: Option<Time>,
    /// The name of the site that ordered it; null for the first.
    pub site_name: Option<String>,
    /// The fields in which it differs from its predecessor.
    pub changes: Vec<String>,
    /// The revision to which `godwit rollback` has returned with it.
    pub returns_to: Option<u32>,
    /// Its state.
    pub state: RevisionState,
    /// The reason why it was rolled back.
    pub reason: Option<String>,
    /// Whether a rollback may name it.
    pub restorable: bool,
}

/// The limits of a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LimitsView {
    /// Its CPU limit, in thousandths of a core; 0 for none.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// Its memory limit; 0 for none.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
}

/// The state of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RevisionState {
    /// It is in force.
    Current,
    /// It has passed, and was replaced.
    Earlier,
    /// Its update is under way.
    Trial,
    /// It has failed.
    RolledBack,
    /// It had passed, but the container came back from an older copy after the loss of its site.
    Lost,
}
