//! The reasons for an award, and the inputs of placement.

use godwit_protocol::policy::Policy;
use godwit_protocol::policy::facts::SiteClass;
use godwit_protocol::{OfferId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why the winner of an offer won, and the other sites did not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// The offer's id.
    #[schema(value_type = String)]
    pub offer: OfferId,
    /// The policy that ranked the bids.
    #[schema(value_type = String, example = "weighted")]
    pub policy: Policy,
    /// The outcome in one sentence.
    pub summary: String,
    /// The bidders by rank, then the sites that declined, did not answer, or were not asked.
    pub sites: Vec<ExplainedSite>,
    /// The number of further sites that were not asked.
    pub omitted: u32,
}

/// One site's part in an auction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExplainedSite {
    /// The site's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The site's name.
    pub name: String,
    /// Its result.
    pub verdict: Verdict,
    /// The reason for that result.
    pub reason: String,
    /// Its place in the award, from 1; null if it has none.
    pub rank: Option<u32>,
    /// The parts of its score, in order of precedence. Empty under the policy `classic`.
    pub terms: Vec<TermView>,
}

/// A site's result in an auction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// It won.
    Won,
    /// It has bid, and the auction is open.
    Bid,
    /// Another bid had a higher score.
    Outscored,
    /// It won, and did not take the container.
    Failed,
    /// It declined.
    Declined,
    /// It was asked and did not answer.
    NoAnswer,
    /// It sleeps, and was not needed.
    Asleep,
    /// The source did not ask it.
    NotAsked,
}

/// One part of a bid's score.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TermView {
    /// Its subject, such as `latency` or `load`.
    pub part: String,
    /// Its value with the unit.
    pub text: String,
    /// Its contribution to the score. Larger is better.
    pub points: i64,
    /// The points by which the winner leads in this part; negative if it trails.
    pub behind: i64,
}

/// A site's inputs to placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlacementView {
    /// `edge` or `cloud`.
    #[schema(value_type = String, example = "edge")]
    pub class: SiteClass,
    /// Whether it sleeps.
    pub asleep: bool,
    /// The round trip from this site in microseconds; null until it is measured.
    pub round_trip_us: Option<u32>,
    /// The rate from that site to the answering one, in bytes a second, if it was measured.
    #[serde(default)]
    pub link_bytes_per_s: Option<u64>,
    /// The busy time of its GPUs, in thousandths; null if unknown.
    pub gpu_load: Option<u16>,
    /// The used memory of its GPUs, in thousandths; null if unknown.
    pub gpu_memory: Option<u16>,
    /// Its forecast availability, in millionths.
    pub availability_ppm: u32,
}

/// The forecast for one site, and the failures behind it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AvailabilityView {
    /// The site's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The site's name.
    pub name: String,
    /// Its forecast availability, in millionths: the lower of its own forecast and this site's.
    pub availability_ppm: u32,
    /// Its expected failures in 1,000 days.
    pub failures_per_1000_days: u32,
    /// This site's method, `moving-average` or `svr`; null if it has seen no failure.
    pub method: Option<String>,
    /// The number of its failures in this site's log.
    pub logged: u32,
    /// The newest 20 of them, newest first.
    pub failures: Vec<FailureView>,
}

/// One failure of a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailureView {
    /// `crash`, `reboot`, `engine`, `isolated`, `silent` or `handoff`.
    pub kind: String,
    /// Its start, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub start_ms: Time,
    /// Its end; null while it lasts.
    #[schema(value_type = Option<u64>)]
    pub end_ms: Option<Time>,
}
