//! Measures what takes a site's disk, and lists, removes and collects the data that the site has set aside. `docs/disk-space.md`
//! describes the behaviour. [`retention`] decides which blocks of the ledger it keeps. All calls block.

mod items;
mod metrics;
pub mod retention;
mod set_aside;
mod usage;

pub use items::{Owner, health_note};
pub use metrics::DiskMetrics;
pub use set_aside::{Hold, SetAside, Visible};
pub use usage::{EngineFiles, measure, space_of};
