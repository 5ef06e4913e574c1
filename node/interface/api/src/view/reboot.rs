//! Reboots of sites, one at a time.

use std::fmt;

use godwit_protocol::{Millis, SiteId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to reboot sites in turn.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Reboot {
    /// The site's name, id or unique id prefix; this site if absent.
    pub site: Option<String>,
    /// Reboot all sites of this site's operator instead, this one last.
    pub all: bool,
    /// Skip a site unless its machine asks for a reboot.
    pub if_needed: bool,
    /// The time that a site has for each stage: getting the turn, draining, and coming back healthy. 20 minutes if absent.
    #[schema(value_type = Option<u64>)]
    pub timeout_ms: Option<Millis>,
}

/// The present or last round of reboots of this site's operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RebootRound {
    /// Its sites in the order of their turns. The answer to a request has only the requested ones.
    pub sites: Vec<RebootView>,
    /// In the answer to a request: sites that are left out, containers that cannot leave, and pauses of the ledger.
    pub notes: Vec<String>,
}

/// One site's reboot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RebootView {
    /// The site's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The site's name.
    pub name: String,
    /// The reboot's state.
    pub state: RebootState,
    /// What the site waits for, or why it has failed.
    pub reason: Option<String>,
    /// The containers that did not move live, and the connections that the reboot has ended.
    pub losses: Option<String>,
}

/// The state of one site's reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RebootState {
    /// The site waits for the mesh's turn.
    Waiting,
    /// The site has the turn, and drains.
    Draining,
    /// The site has the turn, and is not yet back and healthy.
    Rebooting,
    /// The site has come back without a problem that it did not have before its turn.
    Rebooted,
    /// The site needed no reboot.
    Skipped,
    /// The site could not reboot, or has not come back healthy in time.
    Failed,
    /// The round has ended before the site's reboot.
    Cancelled,
}

impl fmt::Display for RebootView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            RebootState::Waiting => "waits for its turn",
            RebootState::Draining => "drains",
            RebootState::Rebooting if self.reason.is_some() => "is back, but not healthy yet",
            RebootState::Rebooting => "reboots",
            RebootState::Rebooted => "has rebooted without a new problem",
            RebootState::Skipped => "needs no reboot",
            RebootState::Failed => "has stopped the reboots",
            RebootState::Cancelled => "was not rebooted",
        };
        write!(f, "{} {state}", self.name)?;
        self.reason.iter().try_for_each(|reason| write!(f, ": {reason}"))?;
        self.losses.iter().try_for_each(|losses| write!(f, " ({losses})"))
    }
}
