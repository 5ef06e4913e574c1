//! A container's moves, and the details of one handoff.

use godwit_protocol::{Bytes, ContainerId, Millis, OfferId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{OfferState, OfferView, TimelineView};

/// The summary of a handoff, whether it is open, done or has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Move {
    /// The offer's id.
    #[schema(value_type = String)]
    pub offer: OfferId,
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub container_name: String,
    /// The offer's reason, as in `OfferView`.
    pub why: String,
    /// The offer's state.
    pub state: OfferState,
    /// Id of the offering site.
    #[schema(value_type = String)]
    pub source: SiteId,
    /// The source's name.
    pub source_name: String,
    /// Id of the last attempt's target; null before the award.
    #[schema(value_type = Option<String>)]
    pub target: Option<SiteId>,
    /// The target's name.
    pub target_name: Option<String>,
    /// When the offer was committed, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub opened_ms: Time,
    /// The downtime that the target predicted in its bid.
    #[schema(value_type = Option<u64>)]
    pub predicted_downtime_ms: Option<Millis>,
    /// The measured downtime; null until the handoff is done.
    #[schema(value_type = Option<u64>)]
    pub downtime_ms: Option<Millis>,
    /// Time from the award to the end of the transfer; null until the handoff is done.
    #[schema(value_type = Option<u64>)]
    pub total_ms: Option<Millis>,
    /// Bytes transferred; null until the handoff is done.
    #[schema(value_type = Option<u64>)]
    pub bytes: Option<Bytes>,
    /// Why the offer failed, if it did.
    pub ended: Option<String>,
    /// Who asked for the move; absent if a policy did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<super::ActorView>,
}

/// The details of one handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HandoffView {
    /// The outcome, with predicted and measured downtime.
    pub summary: Move,
    /// The bids and declines.
    pub offer: OfferView,
    /// The steps.
    pub timeline: TimelineView,
    /// Why the winner won, as free text; null before the award.
    pub verdict: Option<String>,
    /// The phases that have ended, in order.
    pub waterfall: Vec<WaterfallBar>,
}

/// One phase of a handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaterfallBar {
    /// `bidding`, `failed attempts`, `prepare`, `wait`, a part of the downtime, or `post-copy`.
    pub name: String,
    /// The phase's beginning, counted from the offer's commit.
    #[schema(value_type = u64)]
    pub start_ms: Millis,
    /// The phase's duration.
    #[schema(value_type = u64)]
    pub duration_ms: Millis,
    /// Whether the container was frozen during the phase.
    pub downtime: bool,
}
