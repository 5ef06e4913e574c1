//! Measures what takes a site's disk, and lists, removes and collects the data that the site has set aside. `docs/disk-space.md`
//! describes the behaviour. All calls block.

mod items;
mod metrics;
mod set_aside;
mod usage;

pub use items::{Owner, health_note};
pub use metrics::DiskMetrics;
pub use set_aside::{Hold, SetAside, Visible};
pub use usage::{EngineFiles, measure, space_of};
