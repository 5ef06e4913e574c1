//! The resource use of a site or container over the last hour.

use godwit_protocol::{Millis, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Resource use over the last hour. Sites keep it in memory, so a restart leaves a gap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsageSeries {
    /// The time that one point covers.
    #[schema(value_type = u64)]
    pub step_ms: Millis,
    /// The site's CPU or the container's limit, in thousandths of a core; null if unknown.
    pub cpu_limit_m: Option<u64>,
    /// The site's memory or the container's limit; null if unknown.
    pub memory_limit_bytes: Option<u64>,
    /// The site's GPUs, or those that the container needs; null if unknown.
    pub gpu_limit: Option<u64>,
    /// The points, oldest first. Steps without a measurement are missing.
    pub points: Vec<UsagePoint>,
    /// Why points may be missing, as free text.
    pub note: Option<String>,
}

/// The mean use during one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsagePoint {
    /// The step's beginning, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub at_ms: Time,
    /// CPU use, in thousandths of a core.
    pub cpu_m: u32,
    /// Memory use.
    pub memory_bytes: u64,
    /// The most GPUs in use. A container uses all that it was given while it runs.
    pub gpu: u16,
    /// Id of the site that ran the container; null in a site's series.
    #[schema(value_type = Option<String>)]
    pub site: Option<SiteId>,
}
