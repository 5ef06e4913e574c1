//! The errors of the data plane.

use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_protocol::Address;

/// Why a route, a rule or a port was not set up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot configure the container network: {0}")]
    Network(String),
    #[error("cannot set the route to {address}: {reason}")]
    Route { address: Address, reason: String },
    #[error("port {0} is already used on this site")]
    PortTaken(u16),
    #[error("not supported: {0}")]
    Unsupported(String),
    #[error("{program}: {reason}")]
    Program { program: &'static str, reason: String },
    #[error("timed out after {:.1} s; the outcome is unknown", .0.as_secs_f64())]
    Deadline(Duration),
    #[error("{what} {}: {source}", path.display())]
    Io { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error("a worker task failed: {0}")]
    Worker(#[from] tokio::task::JoinError),
}

impl Error {
    pub fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }
}
