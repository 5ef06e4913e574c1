//! Turns flags, limits, ports and mounts into the parts of a deployment, for commands and for Compose files.
//!
//! Invariant: knows no site.

pub mod backup;
pub mod constraints;
pub mod devices;
pub mod host_options;
pub mod limits;
pub mod mode;
pub mod mounts;
pub mod networks;
pub mod ports;
pub mod process;
pub mod run_options;
pub mod text;
