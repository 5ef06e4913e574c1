//! The site's HTTP API, used by the CLI, scripts and the dashboard.
//!
//! Each route sends an operation through the [`SiteHandle`], or calls one of the typed handles in it. The API itself
//! decides only who may do what, by the [`users`] that it keeps.
//!
//! It listens on a UNIX socket that only its owner can open and, if configured, on TCP, where callers authenticate.
//! Invariant: on an address that another machine can reach it speaks only TLS.
//! Invariant: every body and wait is bounded, and no caller on TCP can take all connections.
//!
//! This crate is internal, and may change in any release. Programs use the paths that the crate `godwit` re-exports.
#![allow(missing_docs)] // Many items are public only for the other internal crates.

pub mod application;
pub mod auth;
pub mod caller;
mod compat;
pub mod dashboard;
pub mod error;
pub mod query;
pub mod raw;
pub mod request;
#[doc(hidden)]
pub mod revision;
pub mod routes;
pub mod serve;
pub mod tls;
pub mod users;
pub mod view;

#[doc(hidden)]
pub mod acting;
#[doc(hidden)]
pub mod body;
#[doc(hidden)]
pub mod connections;
#[doc(hidden)]
pub mod csv;
#[doc(hidden)]
pub mod docker;
#[doc(hidden)]
pub mod download;
#[doc(hidden)]
pub mod evidence;
mod guard;
#[doc(hidden)]
pub mod handles;
#[doc(hidden)]
pub mod lasting;
#[doc(hidden)]
pub mod oidc;
#[doc(hidden)]
pub mod operation;
#[doc(hidden)]
pub mod pending;
#[doc(hidden)]
pub mod permissions;
#[doc(hidden)]
pub mod project_files;
#[doc(hidden)]
pub mod project_runs;
#[doc(hidden)]
pub mod resolve;
#[doc(hidden)]
pub mod shares;
mod stream;
#[doc(hidden)]
pub mod tenancy;

pub use error::{ApiProblem, Kind};
pub use guard::TIME_HEADER;
pub use request::{Notice, SiteHandle};
pub use serve::{Listeners, ServeError};

#[cfg(any(test, feature = "fake"))]
#[doc(hidden)]
pub mod fake;
#[cfg(test)]
mod tests;
