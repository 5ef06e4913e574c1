//! Checkpoints and restores running processes by calling CRIU directly, and transfers their memory separately: most of
//! it by pre-copy while they run, the rest by post-copy after they resume.
//!
//! [`criu`] drives CRIU's RPC and holds a dump or a restore at its commit point; [`dirty`] tracks the pages that a
//! running process writes; [`precopy`] sends them to the target; [`pages`] serves those that a restored process still
//! lacks; [`inventory`] lists their kernel state, and carries the part that CRIU loses; [`saved`] keeps their memory in a pack.
//!
//! Invariant: direct kernel calls live in this crate, and each unsafe block says why it is sound.

pub mod criu;
pub mod dirty;
pub mod inventory;
pub mod page_file;
pub mod pages;
pub mod precopy;
pub mod saved;
mod shared_memory;
pub mod supervisor;
pub mod task;
#[cfg(feature = "harness")]
pub mod testing;
