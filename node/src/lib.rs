//! The part of a site that performs IO: the daemon, the container runtime, storage, the API and the command line.
//!
//! Invariant: this crate performs effects; `godwit_protocol::site` and `godwit_ledger::replica` make the decisions.
//! Invariant: the CLI reaches a site only through [`api`].

pub mod api;
pub mod chunks;
pub mod cli;
pub mod clock;
pub mod config;
pub mod daemon;
pub mod error;
pub mod monitor;
pub mod options;
pub mod runtime;
pub mod storage;

mod client;
mod compat;
mod compose;
mod copy;
mod deployment;
mod files;
mod project;
#[cfg(test)]
mod reference;
mod terminal;
mod volume;

#[doc(hidden)]
pub use compat::root::*;

#[cfg(not(debug_assertions))]
const _: () = assert!(godwit_protocol::IS_SOUND, "a site must not be built with the simulator's features");
