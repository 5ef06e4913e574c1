//! The file by which `join` tells a later `up` that this machine is on its way into a mesh.
//!
//! Invariant: the file exists before the site applies for its admission, and until the site has the mesh's genesis.

use std::path::PathBuf;

use godwit_config::Config;
use godwit_config::storage::json;
use godwit_os::file::WriteOptions;
use godwit_project::terminal::error::CliError;
use godwit_protocol::record::membership::Role;
use serde::{Deserialize, Serialize};

/// The arguments of `godwit join` that the configuration does not keep.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct UnfinishedJoin {
    /// The invitation, which is a secret.
    pub token: String,
    pub name: Option<String>,
    pub role: Option<Role>,
    pub independent: bool,
}

pub(super) fn path(config: &Config) -> PathBuf {
    config.key.with_file_name("unfinished-join.json")
}

/// The joins that were begun, the latest first. Any of their invitations may have admitted the site.
pub(super) fn read(config: &Config) -> Result<Vec<UnfinishedJoin>, CliError> {
    if config.genesis.exists() {
        return Ok(Vec::new());
    }
    json::read(&path(config)).map(Option::unwrap_or_default).map_err(CliError::file("read", path(config)))
}

/// Writes nothing at a site that has a genesis, since `up` founds no mesh there.
pub(super) fn record(config: &Config, latest: &UnfinishedJoin) -> Result<(), CliError> {
    if config.genesis.exists() {
        return Ok(());
    }
    let mut all = read(config).unwrap_or_default();
    all.retain(|earlier| earlier.token != latest.token);
    all.insert(0, latest.clone());
    let write = || godwit_os::file::write(&path(config), serde_json::to_vec(&all)?, WriteOptions::DURABLE.mode(0o600));
    write().map_err(CliError::file("write", path(config)))
}

pub(super) fn forget(config: &Config) {
    drop(std::fs::remove_file(path(config)));
}
