//! The replicated permissioned ledger: the validity and effects of records, consensus, storage and catch-up.
//!
//! Invariant: applying a block depends only on the block and the state, so all replicas that apply the same blocks hold
//! the same state.
//! Invariant: only `wal` and `store` do IO; `replica` is driven through `step`.

// Some private helpers serve only the replica.
#![cfg_attr(not(feature = "replica"), allow(dead_code))]

pub mod alone;
pub mod audit;
pub mod author;
pub mod block;
pub mod custody;
pub mod ephemeral;
pub mod failover;
pub mod fleet;
pub mod frames;
pub mod genesis;
#[cfg(any(test, feature = "harness"))]
pub mod harness;
pub mod light;
pub mod merkle;
pub mod mesh_time;
#[cfg(feature = "replica")]
pub mod neighbourhood;
pub mod pending;
pub mod quorum;
pub mod reboot;
pub mod record;
pub mod recover;
pub mod refusal;
#[cfg(feature = "replica")]
pub mod replica;
pub mod rules;
pub mod seats;
pub mod state;
#[cfg(feature = "replica")]
pub mod store;
#[cfg(feature = "replica")]
pub mod sync;
#[cfg(feature = "replica")]
pub mod wal;

mod apply;
/// A mesh for tests, this crate's and others': names say what there is.
#[cfg(any(test, feature = "harness"))]
#[allow(clippy::new_without_default)]
pub mod testing;
