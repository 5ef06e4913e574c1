//! Commands that set up and clear the host, mostly for the package: `man`, `enable-forwarding`, `teardown`.

use std::os::unix::net::UnixStream;
use std::path::Path;

use clap::CommandFactory;
use serde_json::json;

use super::site::load;
use crate::cli::args::{Cli, SettingArgs};
use crate::cli::error::CliError;
use crate::cli::output::Out;
use crate::config::Config;
use crate::runtime::engine::docker::daemon_config;
use crate::runtime::lazy::{EngineKind, LazyRuntime};
use crate::runtime::network::tunnel::Tunnel;
use crate::runtime::{network, teardown};
use crate::storage::genesis;

/// `godwit man`.
pub fn man(directory: &Path) -> Result<(), CliError> {
    let written = std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(Cli::command(), directory));
    written.map_err(CliError::file("write man pages to", directory))
}

/// `godwit enable-forwarding`.
pub fn enable_forwarding() -> Result<(), CliError> {
    network::enable_forwarding().map_err(failed("switch forwarding on"))
}

/// `godwit teardown`.
pub async fn teardown(config: Option<&Path>, settings: &SettingArgs, out: Out) -> Result<(), CliError> {
    let config = load(config, settings)?;
    if UnixStream::connect(&config.api.socket).is_ok() {
        return Err(CliError::Input {
            what: "tear down the site".to_owned(),
            reason: "godwit is running".to_owned(),
            remedy: "move its containers away (godwit drain), then stop it (systemctl disable --now godwit)".to_owned(),
        });
    }
    // A machine without a genesis never ran a site.
    let stopped = if config.genesis.exists() { clear_site(&config).await } else { Ok(0) };
    // After the containers, which Docker stops through the runtime; and even if that failed, or it would name a missing program.
    if matches!(config.engine, EngineKind::Docker(_)) {
        daemon_config::unregister(Path::new(daemon_config::DAEMON_FILE))
            .map_err(failed("remove godwit's runtime from Docker"))?;
    }
    let stopped = stopped?;
    out.show(&json!({ "stopped_containers": stopped }), |_| {
        format!("stopped {stopped} container(s), and removed the site's firewall rules and routes\n")
    })
}

/// How many containers it stopped.
async fn clear_site(config: &Config) -> Result<usize, CliError> {
    let engine = crate::daemon::engine_config(config, &genesis::read(&config.genesis)?, Tunnel::new().0);
    let range = engine.range;
    let stopped = teardown::stop_containers(&LazyRuntime::new(config.engine.clone(), engine)).await;
    teardown::clear_kernel(&config.engine, range).await.map_err(failed("remove the site's network settings"))?;
    stopped.map_err(failed("stop the site's containers"))
}

fn failed<E: std::error::Error + Send + Sync + 'static>(what: &'static str) -> impl FnOnce(E) -> CliError {
    move |error| CliError::Part {
        what,
        source: error.into(),
        remedy: Some("run it as root, with the engine running".to_owned()),
    }
}
