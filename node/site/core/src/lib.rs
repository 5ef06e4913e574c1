//! The lower floors of a site's daemon: the core of its event loop, its snapshots, and the life of its containers and volumes, from
//! their deployment to handoffs and takeovers. `godwit-daemon` has the event loop, the commands and the features on top.
//!
//! Its modules form floors, and each imports only from the floors below. `tests/local/layout.rs` lists and enforces them.
//!
//! The name of this crate begins with the daemon's, so that a log filter on the daemon covers it.

pub mod access;
pub mod activity;
pub mod admission;
pub mod advice;
pub mod backups;
pub mod checkpoint_space;
pub mod clients;
pub mod constraints;
pub mod context;
pub mod disk;
pub mod drain_book;
#[allow(clippy::disallowed_methods)] // The ledger's recovery is the claim.
pub mod failover;
pub mod failures;
pub mod findings;
pub mod gate;
pub mod gossip;
#[allow(clippy::disallowed_methods)] // The ledger's offer is the claim.
pub mod handoff;
pub mod history;
pub mod identity;
pub mod images;
pub mod keeper;
pub mod lan;
pub mod lifecycle;
pub mod loop_core;
pub mod mesh_clock;
pub mod metrics;
pub mod passages;
pub mod port_conflicts;
pub mod ports;
pub mod power;
pub mod problem;
pub mod remote;
pub mod replica;
pub mod snapshot;
pub mod spec;
pub mod states;
pub mod stop_signals;
pub mod volume_names;
pub mod volume_store;
pub mod volumes;
pub mod waiting_revisions;
pub mod warm;
