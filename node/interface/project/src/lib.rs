//! The caller's side of the API: its client, terminal output, deployments, and Compose files with their projects.
//!
//! Invariant: this crate reaches a site only through its API.

pub mod client;
pub mod compose;
pub mod deployment;
pub mod files;
pub mod project;
pub mod terminal;
