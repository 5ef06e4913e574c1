//! The questions that sites ask each other about fleets.

use godwit_protocol::FleetId;
use serde::{Deserialize, Serialize};

/// A question about fleets. The addressee judges by its ledger whether the sender may have the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FleetQuestion {
    /// Send a revision's specification.
    Specification(FleetId, u32),
    /// Serve a revision's image.
    Image(FleetId, u32),
    /// Send the site's own words for its last failure.
    Failure(FleetId),
    /// Answer once the site's ports and names follow the block at this height.
    Balanced(u64),
    /// Send a frame each second.
    Heartbeat,
}
