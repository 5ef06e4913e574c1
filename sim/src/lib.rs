//! A deterministic simulator: runs the production [`godwit_protocol::site::Site`] and
//! [`godwit_ledger::replica::Replica`] under a virtual clock, with seeded disk, engine and network faults and Byzantine
//! sites.
//!
//! A [`Plan`] determines a run: the same plan gives the same events in the same order, which a running hash over them
//! proves. Safety is checked after each event, and liveness some time after the faults end. [`marks`] count the rare
//! paths that runs have reached.

mod alone;
pub mod byzantine;
pub mod campaign;
pub mod check;
pub mod compare;
pub mod disk;
pub mod engine;
mod fleet_host;
pub mod host;
pub mod links;
pub mod marks;
pub mod plan;
pub mod protection;
pub mod shrink;
pub mod warm;
pub mod witness;
pub mod world;

pub use check::Violation;
pub use plan::{Faults, Plan};
pub use world::{Summary, World};
