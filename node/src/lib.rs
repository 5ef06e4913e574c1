//! The command line of a site, which also starts its daemon.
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
//! Invariant: the CLI reaches a site only through its API.

pub mod cli;
#[cfg(test)]
mod reference;

/// The site's HTTP API.
pub mod api {
    /// The JSON bodies of its responses.
    pub mod view {
        pub use godwit_api::view::SiteView;
    }
}

/// The site's settings.
pub mod config {
    pub use godwit_config::Config;
}

#[cfg(not(debug_assertions))]
const _: () = assert!(godwit_protocol::IS_SOUND, "a site must not be built with the simulator's features");
