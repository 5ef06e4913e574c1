//! Whether containers can move between the mesh's machines with their memory.

use godwit_protocol::SiteId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a container can get to a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PassageVerdict {
    /// It is at that site.
    Here,
    /// With its memory, and it can return so.
    LiveAndBack,
    /// With its memory, but it cannot return so.
    LiveOneWay,
    /// Only by a restart, which loses its memory.
    RestartOnly,
    /// Not at all, because of its constraints.
    Never,
    /// The site has not been heard.
    #[serde(other)]
    Unknown,
}

/// A verdict with its cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PassageView {
    /// How the container can get there.
    pub verdict: PassageVerdict,
    /// What prevents a better verdict.
    pub cause: Option<String>,
}

/// How one container can get to one site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SitePassage {
    /// The site's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The site's name.
    pub name: String,
    /// How the container can get there.
    pub verdict: PassageVerdict,
    /// What prevents a better verdict.
    pub cause: Option<String>,
    /// False if only a command that names the site moves the container there, as to an ephemeral site.
    #[serde(default)]
    pub gets_it_unasked: bool,
}

/// The sites with one kind of machine, and the moves from them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MachineView {
    /// The sites' names, sorted.
    pub sites: Vec<String>,
    /// The architecture, as `uname -m` names it.
    pub architecture: String,
    /// The major and minor version of Linux, such as `6.12`.
    pub kernel: String,
    /// What their kernel lacks, each with its effect on moves.
    pub limits: Vec<String>,
    /// How a container that has started on one of them gets to each kind of machine, in the order of the list.
    pub to: Vec<PassageView>,
    /// The baseline with which such a container would reach more kinds of machine, or return from more.
    pub advised_baseline: Option<String>,
    /// Whether the site that answers is one of them.
    pub is_own: bool,
}

/// The moves between all pairs of sites that run containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MachinesView {
    /// The kinds of machine, sorted by their first sites.
    pub machines: Vec<MachineView>,
    /// The names of the sites that have not been heard.
    pub unknown: Vec<String>,
}
