//! Offers, their bids, and the timeline of a handoff.

use std::collections::BTreeMap;

use godwit_protocol::record::bid::Reason;
use godwit_protocol::{Bytes, ContainerId, MilliCpu, Millis, OfferId, PerMille, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to migrate a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Migrate {
    /// The preferred target, by name, id or unique id prefix. The preference raises that site's score.
    #[serde(default)]
    pub prefer: Option<String>,
    /// The only target, in place of `prefer`. The container stays if that site does not take it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The offer that a migration request opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Offered {
    /// The offer's id.
    #[schema(value_type = String)]
    pub offer: OfferId,
}

/// The state of an offer.
///
/// - `bidding`: sites are bidding.
/// - `awarded`: the winner is preparing.
/// - `ready`: the winner is ready, and the source freezes and yields the container.
/// - `received`: the winner owns the container.
/// - `done`: the handoff is complete.
/// - `ended`: the offer ended without a change of owner, or the container was reclaimed.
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

/// An offer of a container for migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OfferView {
    /// The offer's id.
    #[schema(value_type = String)]
    pub offer: OfferId,
    /// Id of the offered container.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub container_name: String,
    /// Id of the offering site.
    #[schema(value_type = String)]
    pub source: SiteId,
    /// The source's name.
    pub source_name: String,
    /// The offer's reason: `overload`, `mobility`, `approaching`, `drain` or `manual`.
    pub why: String,
    /// Whether the move restarts a running container with its owner's consent, so that it loses its memory.
    #[serde(default)]
    pub restarts: bool,
    /// Whether the container's processes move with their memory.
    #[serde(default)]
    pub carries_memory: bool,
    /// Whether the container has ended with its source, or at the target before the transfer did, so that the move has lost its memory.
    #[serde(default)]
    pub lost_memory: bool,
    /// The names of the sites that may bid, and from which the container could not return with its memory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub one_way: Vec<String>,
    /// The offer's state.
    pub state: OfferState,
    /// Number of the current attempt; 0 before the award.
    pub attempt: u32,
    /// Id of the current attempt's target.
    #[schema(value_type = Option<String>)]
    pub winner: Option<SiteId>,
    /// The winner's name.
    pub winner_name: Option<String>,
    /// Bids, best first once awarded.
    pub bids: Vec<BidView>,
    /// Sites that declined.
    pub declines: Vec<DeclineView>,
    /// When the offer was committed, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub opened: Time,
    /// When bidding ends at the latest, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub closes: Time,
    /// Why the offer failed, if it did.
    pub ended: Option<String>,
    /// Whether it failed because the other site fell silent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended_by_silence: bool,
}

/// A site's bid for an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BidView {
    /// The bidder's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The bidder's name.
    pub name: String,
    /// The score that every replica computes; higher is better.
    pub score: i64,
    /// The bidder's load with the container, in thousandths.
    #[schema(value_type = u16)]
    pub load_per_mille: PerMille,
    /// Whether the bidder has the source's network label.
    pub same_network: bool,
    /// The downtime that the bidder predicts.
    #[schema(value_type = u64)]
    pub predicted_downtime_ms: Millis,
    /// The time that the bidder predicts from the award to the end of the transfer.
    #[schema(value_type = u64)]
    pub predicted_total_ms: Millis,
    /// The rate from the source with which the bidder has predicted, in bytes a second; none if its release does not say.
    #[serde(default)]
    pub link_bytes_per_s: Option<u64>,
    /// Whether the bidder has measured that rate. Otherwise it guesses.
    #[serde(default)]
    pub link_measured: bool,
}

/// The progress of a container's move. Sizes are counted before compression, except for a frozen container's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferView {
    /// The move's offer.
    #[schema(value_type = String)]
    pub offer: OfferId,
    /// Whether the container has resumed at its target. The sizes then count only the pages that follow it.
    pub is_postcopy: bool,
    /// The bytes of image, files and memory that were sent.
    pub done_bytes: u64,
    /// Those and the bytes that are left. It grows while the container writes.
    pub total_bytes: u64,
    /// The rate of the last seconds. The owner measures it between requests, so it is null until one follows another by a second.
    #[serde(default)]
    pub bytes_per_s: Option<u64>,
    /// The time for the bytes that are left, at that rate; null while nothing is sent.
    #[serde(default)]
    #[schema(value_type = Option<u64>)]
    pub left_ms: Option<Millis>,
    /// The CPU limit with which the source slows down a container that writes its memory faster than the link carries it, in
    /// thousandths of a core; null if it does not.
    #[serde(default)]
    #[schema(value_type = Option<u32>)]
    pub throttled_cpu_m: Option<MilliCpu>,
}

/// A site's refusal to bid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeclineView {
    /// Id of the site that declined.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// That site's name.
    pub name: String,
    /// The reason for the decline.
    #[schema(value_type = Object)]
    pub reason: Reason,
}

/// The steps and durations of one handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TimelineView {
    /// The offer's id.
    #[schema(value_type = String)]
    pub offer: OfferId,
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub container_name: String,
    /// The source's name.
    pub source_name: String,
    /// The target's name; null before the award.
    pub target_name: Option<String>,
    /// The offer's state.
    pub state: OfferState,
    /// The steps in order of time. Ledger steps carry block time; local steps carry this site's clock.
    pub steps: Vec<StepView>,
    /// The parts of the downtime by name, in ms; null until the handoff is done.
    pub downtime_ms: Option<BTreeMap<String, u64>>,
    /// Time from the award to the end of the transfer; null until the handoff is done.
    #[schema(value_type = Option<u64>)]
    pub total_ms: Option<Millis>,
    /// Bytes transferred; null until the handoff is done.
    #[schema(value_type = Option<u64>)]
    pub bytes: Option<Bytes>,
    /// Who asked for the move; absent if a policy did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<super::ActorView>,
}

/// One step of a handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepView {
    /// The step's name, such as `offer`, `bid`, `award`, `ready`, `freeze`, `yield`, `receipt`, `resume` or `done`.
    pub name: String,
    /// The step's time, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub at_ms: Time,
    /// Name of the site that performed the step.
    pub site: String,
    /// Details, as free text.
    pub detail: String,
    /// Time since the previous step.
    #[schema(value_type = u64)]
    pub since_previous_ms: Millis,
}
