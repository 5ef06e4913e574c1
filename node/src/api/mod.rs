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
pub(crate) mod revision;
pub mod routes;
pub mod serve;
pub mod tls;
pub mod users;
pub mod view;

pub(crate) mod acting;
pub(crate) mod body;
pub(crate) mod connections;
pub(crate) mod csv;
pub(crate) mod download;
pub(crate) mod evidence;
mod guard;
pub(crate) mod handles;
pub(crate) mod oidc;
pub(crate) mod operation;
pub(crate) mod pending;
pub(crate) mod permissions;
pub(crate) mod project_files;
pub(crate) mod project_runs;
pub(crate) mod resolve;
pub(crate) mod shares;
mod stream;
pub(crate) mod tenancy;

pub use error::{ApiProblem, Kind};
pub(crate) use guard::TIME_HEADER;
pub use request::{Notice, SiteHandle};
pub use serve::{Listeners, ServeError};

#[doc(hidden)]
pub use crate::compat::api::*;

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;
