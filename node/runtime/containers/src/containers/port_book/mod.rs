//! The book of this site's host ports.

mod ops;

pub use ops::{BookedPort, Pool, PortConflict, PortOps, Reason, Servers, WantedPort, WantedPorts};
