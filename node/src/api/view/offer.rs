//! Offers, their bids, and the timeline of a handoff.

use std::collections::BTreeMap;

use godwit_protocol::record::bid::Reason;
use godwit_protocol::{Bytes, ContainerId, Millis, OfferId, PerMille, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A container is to move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Migrate {
    /// A site that the operator would like: its name, its id or a unique beginning of it. It weighs in the score.
    #[serde(default)]
    pub prefer: Option<String>,
}

/// The offer that was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Offered {
    /// Its id.
    #[schema(value_type = String)]
    pub offer: OfferId,
}

/// Where an offer stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OfferState {
    /// Sites bid.
    Bidding,
    /// A winner prepares.
    Awarded,
    /// The winner is ready: the source freezes and yields.
    Ready,
    /// The winner owns the container.
    Received,
    /// The handoff is complete.
    Done,
    /// It ended without a change of owner, or was taken back.
    Ended,
}

/// An offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OfferView {
    /// Its id.
    #[schema(value_type = String)]
    pub offer: OfferId,
    /// What is offered.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub container_name: String,
    /// Who offers.
    #[schema(value_type = String)]
    pub source: SiteId,
    /// That site's name.
    pub source_name: String,
    /// Why, in a word: overload, mobility, drain or manual.
    pub why: String,
    /// Where it stands.
    pub state: OfferState,
    /// The attempt that is on; 0 before the award.
    pub attempt: u32,
    /// Whose attempt it is.
    #[schema(value_type = Option<String>)]
    pub winner: Option<SiteId>,
    /// That site's name.
    pub winner_name: Option<String>,
    /// Bids, best first once awarded.
    pub bids: Vec<BidView>,
    /// Sites that declined.
    pub declines: Vec<DeclineView>,
    /// When it was committed.
    #[schema(value_type = u64)]
    pub opened: Time,
    /// When bidding ends at the latest.
    #[schema(value_type = u64)]
    pub closes: Time,
    /// Why it ended, if it ended without success.
    pub ended: Option<String>,
}

/// A bid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BidView {
    /// Who bid.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// That site's name.
    pub name: String,
    /// Larger is better; as all replicas compute it.
    pub score: i64,
    /// How loaded the bidder would be, in thousandths.
    #[schema(value_type = u16)]
    pub load_per_mille: PerMille,
    /// Whether it is on the source's network.
    pub same_network: bool,
    /// The standstill it predicts.
    #[schema(value_type = u64)]
    pub predicted_downtime_ms: Millis,
    /// The time that it predicts from the award until the container lacks nothing.
    #[schema(value_type = u64)]
    pub predicted_total_ms: Millis,
}

/// A refusal to bid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeclineView {
    /// Who declined.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// That site's name.
    pub name: String,
    /// Why.
    #[schema(value_type = Object)]
    pub reason: Reason,
}

/// One handoff, step by step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TimelineView {
    /// The offer.
    #[schema(value_type = String)]
    pub offer: OfferId,
    /// The container.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// Its name.
    pub container_name: String,
    /// The source's name.
    pub source_name: String,
    /// The name of the site that has it, or is to have it.
    pub target_name: Option<String>,
    /// Where the offer stands.
    pub state: OfferState,
    /// In order of time. Steps of the ledger carry block time; this site's own steps its own clock.
    pub steps: Vec<StepView>,
    /// The standstill in its parts, once `Done` is committed, by name in milliseconds.
    pub downtime_ms: Option<BTreeMap<String, u64>>,
    /// From the award until the container lacked nothing, once `Done` is committed.
    #[schema(value_type = Option<u64>)]
    pub total_ms: Option<Millis>,
    /// Bytes that travelled, once `Done` is committed.
    #[schema(value_type = Option<u64>)]
    pub bytes: Option<Bytes>,
}

/// One step of a handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepView {
    /// What happened: offer, bid, award, ready, freeze, yield, receipt, resume, done and so on.
    pub name: String,
    /// When, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub at_ms: Time,
    /// Who did it, by name.
    pub site: String,
    /// More, for people.
    pub detail: String,
    /// Since the step before.
    #[schema(value_type = u64)]
    pub since_previous_ms: Millis,
}
