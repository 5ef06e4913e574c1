//! Compose projects, and the runs that plan, apply and remove them.

use godwit_protocol::Time;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ContainerView;

/// A Compose project that has containers.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProjectView {
    /// Its name.
    pub name: String,
    /// Its tenant.
    pub tenant: Option<String>,
    /// Its containers, by name.
    pub containers: Vec<ContainerView>,
}

/// A Compose file. It can name no path, and sees only the variables of `env`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectFile {
    /// The file's text.
    pub compose: String,
    /// The text of its `.env` file.
    pub env: Option<String>,
    /// The project's name; the file's `name` if absent.
    pub name: Option<String>,
    /// The project's tenant; the caller's if absent.
    pub tenant: Option<String>,
    /// The active Compose profiles.
    #[serde(default)]
    pub profiles: Vec<String>,
    /// Whether to remove the project's containers that are no longer in the file.
    #[serde(default)]
    pub remove_orphans: bool,
    /// Whether to leave the services at sites that do not answer as they are, and change the others.
    #[serde(default)]
    pub skip_unreachable: bool,
}

/// The Compose file that was last applied to a project through this site's API.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct AppliedFile {
    /// The file's text.
    pub compose: String,
    /// The names of the variables that it took from its `.env` file. Their values are not kept.
    pub variables: Vec<String>,
    /// The active Compose profiles.
    pub profiles: Vec<String>,
    /// The user who applied it.
    pub user: String,
    /// When its run began.
    #[schema(value_type = u64)]
    pub applied_ms: Time,
    /// Whether the containers may differ from it: its run has failed half-way, or they have changed since.
    pub outdated: bool,
}

/// A request to remove a project's containers. Its named volumes stay.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProjectRemoval {
    /// The project's tenant; the caller's if absent.
    pub tenant: Option<String>,
}

/// The command that a run executes: `apply --dry-run`, `apply` or `down`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProjectRunKind {
    Plan,
    Apply,
    Down,
}

/// The state of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProjectRunState {
    Running,
    Done,
    Failed,
}

/// A command on a project that the site executes for a user.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct ProjectRun {
    /// Its id.
    pub run: String,
    /// Its command.
    pub kind: ProjectRunKind,
    /// The project's name.
    pub project: String,
    /// The project's tenant.
    pub tenant: Option<String>,
    /// The user whose rights it has.
    pub user: String,
    /// When it began.
    #[schema(value_type = u64)]
    pub started_ms: Time,
    /// Its state.
    pub state: ProjectRunState,
    /// Its notes and progress so far.
    pub notes: Vec<String>,
    /// The change of each container, once it has ended. Empty if a check has failed.
    pub changes: Vec<ProjectChange>,
    /// Why it has failed; may have several lines.
    pub error: Option<String>,
    /// What to do about that.
    pub remedy: Option<String>,
}

/// The change of one container of a project.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ProjectChange {
    /// The container's name.
    pub container: String,
    /// The planned action.
    pub action: ProjectAction,
    /// Its site, if that is known.
    pub site: Option<String>,
    /// The names of the settings that change.
    pub changes: Vec<String>,
    /// Whether its process is replaced.
    pub restarts: bool,
    /// Whether it is recreated, and so loses the files outside its volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recreates: bool,
    /// Whether the container is a job in a run, so that its site stores the revision and installs it after that run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub after_run: bool,
    /// The result of the action; absent in a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<ChangeOutcome>,
    /// Why it is skipped, or was not removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The keys of its service, and of the file's top level, that it runs without.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<KeyLoss>,
}

/// A key of a Compose file that the mesh does not honour, so that isolation is weaker or something else runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct KeyLoss {
    /// Its path, such as `services.web.dns`.
    pub key: String,
    /// The consequence.
    pub lost: String,
    /// Whether `apply` lets it pass: the user has accepted it, or few images notice it.
    pub tolerated: bool,
}

impl KeyLoss {
    pub fn new(key: &str, lost: &str) -> Self {
        let [key, lost] = [key, lost].map(|text| text.replace(char::is_control, "?"));
        Self { key, lost, tolerated: false }
    }
}

/// The action on one container of a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProjectAction {
    Created,
    /// It gets a new revision, and keeps its id, address and log.
    Revised,
    /// It is removed, and a new container gets its volumes.
    Recreated,
    Started,
    /// It is stopped and started, by `restart` in its `depends_on`.
    Restarted,
    /// Only its constraints have changed, and it runs on.
    Constrained,
    /// Only files of its bound paths have changed, and it runs on.
    Updated,
    Unchanged,
    Removed,
    /// It is left as it is, because a site does not answer.
    Skipped,
}

/// The result of an action. After `rolled-back` the container has its former settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeOutcome {
    Done,
    Failed,
    RolledBack,
    NotDone,
}

/// The facts by which `apply` judges a file's keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ComposeSupport {
    /// Whether `apply` refuses a key that it cannot honour. Always true.
    pub strict: bool,
    /// Whether this site can define fleets: it commands for an operator.
    #[serde(default)]
    pub fleets: bool,
    /// Whether a fleet can carry read-only directories. Always true.
    #[serde(default)]
    pub fleet_directories: bool,
    /// Whether this site hears no quorum.
    #[serde(default)]
    pub cut_off: bool,
    /// Whether this site's engine is not Docker, so that it sees none of Docker's volumes.
    #[serde(default)]
    pub other_engine: bool,
    /// The architecture of each site that has gossiped one, such as `x86_64`, by the site's id.
    pub architectures: std::collections::BTreeMap<String, String>,
}

impl ProjectAction {
    /// Whether the container gets the file's settings.
    pub const fn deploys(self) -> bool {
        matches!(self, Self::Created | Self::Revised | Self::Recreated)
    }
}
