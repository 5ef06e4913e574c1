//! The site's HTTP API, used by the CLI, scripts and the dashboard.
//!
//! Each route sends an operation through the [`SiteHandle`], or calls one of the typed handles in it. The API itself
//! decides only who may do what, by the [`users`] that it keeps.
//!
//! It listens on a UNIX socket that only its owner can open and, if configured, on TCP, where callers authenticate.
//! Invariant: on an address that another machine can reach it speaks only TLS.
//! Invariant: every body and wait is bounded, and no caller on TCP can take all connections.

pub mod application;
pub mod auth;
pub mod caller;
pub mod dashboard;
pub mod error;
pub mod query;
pub mod raw;
pub mod request;
pub mod revision;
pub mod routes;
pub mod serve;
pub mod text_causes;
pub mod tls;
pub mod users;
pub mod view;

pub mod acting;
pub mod body;
pub mod connections;
pub mod csv;
pub mod docker;
pub mod download;
pub mod evidence;
pub mod gate;
mod guard;
pub mod handles;
pub mod lasting;
pub mod oidc;
pub mod operation;
pub mod pending;
pub mod permissions;
pub mod project_files;
pub mod project_runs;
pub mod resolve;
pub mod shares;
mod stream;
pub mod tenancy;

pub use error::{ApiProblem, Kind};
pub use guard::TIME_HEADER;
pub use request::{Notice, SiteHandle};
pub use serve::{Listeners, ServeError};

#[cfg(any(test, feature = "fake"))]
pub mod fake;
#[cfg(test)]
mod tests;
