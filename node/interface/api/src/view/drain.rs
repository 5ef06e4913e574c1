//! A drain's deadline, and its report.

use std::fmt;

use godwit_protocol::ContainerId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Problem;

/// A request to drain a site whose machine is about to go away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainDeadline {
    /// The time until the machine goes away, from 1 s to 1 day. An earlier deadline of the same drain stays.
    pub within_ms: u64,
    /// Whether the machine comes back with its disk. Containers that cannot move then sleep, and kept volumes stay.
    #[serde(default)]
    pub comes_back: bool,
}

/// The results of a site's drain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainReport {
    /// Whether the site is draining.
    pub on: bool,
    /// Whether the last drain with a deadline has done all that it can. During a drain without one, whether all containers have left.
    pub finished: bool,
    /// The time until the deadline; 0 after it, and absent without one.
    pub deadline_in_ms: Option<u64>,
    /// The containers of the last drain with a deadline, which may have been a shutdown.
    pub outcomes: Vec<DrainedContainer>,
    /// The connections that end when the site goes off. If it is not draining, those that its last shutdown has ended.
    pub connections: Vec<DependentConnections>,
    /// The replicas that wait, because their fleets cannot spare them for a restart.
    #[serde(default)]
    pub held: Vec<Problem>,
}

/// One container of a drain with a deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainedContainer {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub name: String,
    /// What the drain has done with it.
    pub outcome: DrainOutcome,
    /// The name of its new site, if it has left.
    pub site: Option<String>,
}

/// What a drain with a deadline has done with a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DrainOutcome {
    /// Its move or its fallback is not complete.
    Pending,
    /// It has moved with all of its state.
    Moved,
    /// It has moved without its memory.
    Restarted,
    /// It sleeps on the site's disk.
    Asleep,
    /// It was stopped at the site.
    Stopped,
    /// It is left to its standby.
    Protected,
    /// The drain has left it as it was.
    Stays,
}

/// The open connections of a container at another site, whose addresses the draining site translates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DependentConnections {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub name: String,
    /// The number of TCP connections and UDP streams.
    pub count: u32,
}

impl fmt::Display for DrainedContainer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, site) = (&self.name, self.site.as_deref().unwrap_or("another site"));
        match self.outcome {
            DrainOutcome::Pending => write!(f, "{name} has not finished moving or stopping"),
            DrainOutcome::Moved => write!(f, "{name} moved to {site}"),
            DrainOutcome::Restarted => write!(f, "{name} moved to {site} with a restart"),
            DrainOutcome::Asleep => write!(f, "{name} was put to sleep on the disk"),
            DrainOutcome::Stopped => write!(f, "{name} was stopped"),
            DrainOutcome::Protected => write!(f, "{name} was left to its standby"),
            DrainOutcome::Stays => write!(f, "{name} stayed at the site"),
        }
    }
}

impl DrainReport {
    /// Names the containers whose connections depend on the site, with the remedy.
    #[must_use]
    pub fn connections_problem(&self) -> Option<Problem> {
        let counts: Vec<_> = self.connections.iter().map(|one| format!("{} ({})", one.name, one.count)).collect();
        let (fate, wait) = if self.on {
            (
                "still pass through the drained site, and end when it goes off",
                "`godwit drain --wait-connections` waits for them; ",
            )
        } else {
            ("passed through the site, and ended with its last shutdown", "")
        };
        (!counts.is_empty()).then(|| Problem {
            problem: format!("these containers' connections {fate}: {}", counts.join(", ")),
            remedy: Some(format!("{wait}connections by a container's `--lan-address` depend on no other site")),
        })
    }
}
