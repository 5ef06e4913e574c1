//! Settings of the runtime: which engine, its directories, and the mesh's network.

use std::path::PathBuf;

use godwit_protocol::MeshId;

use super::network::Range;
use super::network::tunnel::Tunnel;

/// Which engine, and where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineKind {
    /// Docker, at this socket.
    Docker(PathBuf),
    /// Runc, without a daemon.
    Runc,
}

/// Directories, programs and addresses of the runtime.
#[derive(Clone, Debug)]
pub struct Config {
    /// A directory on disk for what must be known after a reboot.
    pub state: PathBuf,
    /// A directory in memory for what moves, with a short path: there are sockets in it.
    pub run: PathBuf,
    /// The CRIU program.
    pub criu: PathBuf,
    /// Which mesh's containers these are.
    pub mesh: MeshId,
    /// The mesh's container addresses.
    pub range: Range,
    /// To sites on other networks.
    pub tunnel: Tunnel,
}
