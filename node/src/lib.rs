//! Everything of a site that touches the world: network, container engine, disk, operator.
//!
//! Invariant: whoever performs never decides; decisions are `godwit_protocol::site`'s and `godwit_ledger::replica`'s.
//! Invariant: the CLI reaches a site only through [`api`].

pub mod api;
pub mod chunks;
pub mod cli;
pub mod clock;
pub mod config;
pub mod daemon;
pub mod error;
pub mod monitor;
pub mod runtime;
pub mod storage;

mod compat;
mod volume;

#[doc(hidden)]
pub use compat::root::*;

#[cfg(not(debug_assertions))]
const _: () = assert!(godwit_protocol::IS_SOUND, "a site must not be built with the simulator's features");
