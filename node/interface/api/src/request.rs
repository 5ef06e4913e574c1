//! The site's notices, and the bounds on requests.

use godwit_protocol::{ContainerId, Event, OfferId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::{ApiProblem, Kind};
pub use super::handles::SiteHandle;
use super::view::StepView;

/// The most requests that wait for the daemon's event loop. Further ones fail as unavailable.
pub const ASKS_MAX: usize = 64;

/// The number of notices buffered for the event stream. A reader that lags further gets [`Notice::Missed`].
pub const NOTICES_MAX: usize = 1024;

/// The number of log lines buffered for a slow reader. A full buffer pauses reading from the engine.
pub const LOG_LINES_MAX: usize = 256;

/// The maximum number of records returned for an id prefix. Further matches would only be reported as ambiguous.
pub const FOUND_MAX: usize = 16;

/// An event of `GET /v1/events`; `kind` names its variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Notice {
    /// A committed record changed the ledger's state.
    Committed {
        /// The block's height.
        height: u64,
        /// The block's time, in ms since the Unix epoch.
        #[schema(value_type = u64)]
        time: Time,
        /// The state change.
        #[schema(value_type = Object)]
        event: Box<Event>,
    },
    /// A step of a handoff at this site.
    Step {
        /// The handoff's offer id.
        #[schema(value_type = String)]
        offer: OfferId,
        /// The step.
        step: StepView,
    },
    /// Progress of an image pull or a transfer.
    Progress {
        /// The image reference or offer id.
        subject: String,
        /// The current task, for example `pull layer 3 of 7`.
        task: String,
        /// Bytes transferred.
        done: u64,
        /// Total bytes; 0 while unknown.
        total: u64,
    },
    /// A problem that needs the operator.
    Alert {
        /// The problem.
        problem: String,
        /// The suggested fix, if any.
        remedy: Option<String>,
    },
    /// The reader was too slow and missed events.
    Missed {
        /// The number of missed events.
        notices: u64,
    },
    /// A container at any site has ended, or has become unhealthy. Sent only with `endings=true`.
    Ended {
        /// The container's id.
        #[schema(value_type = String)]
        container: ContainerId,
        /// The container's name.
        name: String,
        /// The name of its site.
        site: String,
        /// The cause, with the remedy.
        ending: Box<super::view::EndingView>,
    },
}

impl Notice {
    /// The value of the notice's JSON field `kind`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Committed { .. } => "committed",
            Self::Step { .. } => "step",
            Self::Progress { .. } => "progress",
            Self::Alert { .. } => "alert",
            Self::Missed { .. } => "missed",
            Self::Ended { .. } => "ended",
        }
    }
}

/// The refusal of a request while [`ASKS_MAX`] others are waiting.
pub fn overloaded() -> ApiProblem {
    ApiProblem::new(Kind::Unavailable, format!("the site has {ASKS_MAX} requests waiting"))
        .remedy("try again in a moment; if it persists, check the site's log and load")
}
