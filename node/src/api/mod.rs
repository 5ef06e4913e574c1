//! The site's local HTTP API, used by the CLI, scripts and dashboards.
//!
//! Each route sends an [`request::ApiRequest`] with a typed reply channel to the site's event loop. The API makes no
//! decisions and holds no state besides that channel.
//!
//! It listens on a UNIX socket that only its owner can open and, if configured, on loopback behind a bearer token.
//! Invariant: it never listens on an address that another machine can reach.
//! Invariant: every body, wait and connection count is bounded.

pub mod auth;
pub mod error;
pub mod raw;
pub mod request;
pub mod routes;
pub mod serve;
pub mod view;

mod body;
pub(crate) mod resolve;
mod stream;

pub use error::{ApiProblem, Kind};
pub use request::{ApiRequest, Notice, Reply, SiteHandle};
pub use serve::{Listeners, ServeError};

#[doc(hidden)]
pub use crate::compat::api::*;

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;
