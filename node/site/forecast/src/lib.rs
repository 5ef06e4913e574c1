//! Logs the failures of sites and forecasts their availability.
//!
//! [`Detector`] turns gossip and its absence into failures, [`Log`] keeps them, and [`Forecaster`] derives each site's
//! outlook in the protocol's fixed point.
//!
//! Invariant: no IO and no clock, so the node and the simulator run the same code.
//! Invariant: floating point stays inside this crate. Replicas never compute a forecast; they read it from a record.

mod detector;
mod forecaster;
mod history;
mod log;
mod svr;

pub use detector::{Condition, Detector};
pub use forecaster::{DAY, Forecast, Forecaster, Method};
pub use log::{Failure, Kind, Log, MAX_FAILURES};
