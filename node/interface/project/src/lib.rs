//! The caller's side of the API: its client, terminal output, deployments, and Compose files with their projects.
//!
//! Invariant: this crate reaches a site only through its API.
//!
//! This crate is internal, and may change in any release. Programs use the paths that the crate `godwit` re-exports.
#![allow(missing_docs)] // Many items are public only for the other internal crates.

pub mod client;
pub mod compose;
pub mod deployment;
pub mod files;
pub mod project;
pub mod terminal;
