//! A [`DockerRuntime`] for tests that need no daemon, or that play the daemon themselves.

use std::path::{Path, PathBuf};

use bollard::{API_DEFAULT_VERSION, Docker};
use godwit_dataplane::testing::RANGE;
use godwit_dataplane::tunnel::Tunnel;
use godwit_protocol::MeshId;

use super::DockerRuntime;
use crate::blocking::TRANSFER;
use crate::config::Config;

/// The one behind this socket, which has not been asked anything.
pub fn engine(socket: &Path) -> DockerRuntime {
    let config = Config {
        state: PathBuf::new(),
        run: PathBuf::new(),
        criu: PathBuf::new(),
        mesh: MeshId([1; 32]),
        range: RANGE,
        tunnel: Tunnel::new().0,
        firewall: godwit_dataplane::Firewall::new(RANGE),
    };
    let docker = Docker::connect_with_unix(&socket.to_string_lossy(), TRANSFER.as_secs(), API_DEFAULT_VERSION).unwrap();
    DockerRuntime::new(docker, socket.to_owned(), config)
}
