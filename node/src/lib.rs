//! The part of a site that performs IO: the daemon, the container runtime, storage, the API and the command line.
//!
//! This program finds the API of this machine's site in its settings, and lists the mesh's sites:
//!
//! ```no_run,standalone_crate
//! use godwit::api::view::SiteView;
//! use godwit::config::Config;
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     let socket = Config::api_socket(None, std::env::vars())?;
//!     let api = reqwest::Client::builder().unix_socket(socket).build()?;
//!     let sites: Vec<SiteView> = api.get("http://localhost/v1/sites").send().await?.error_for_status()?.json().await?;
//!     for site in sites {
//!         println!("{}: {} containers", site.name, site.containers);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! This crate has the command line. Its other modules re-export, name by name, the stable part of the crates below `node/`.
//!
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

mod compat;
#[cfg(test)]
mod reference;

pub use compat::root::*;

#[cfg(not(debug_assertions))]
const _: () = assert!(godwit_protocol::IS_SOUND, "a site must not be built with the simulator's features");
