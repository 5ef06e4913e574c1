//! Checks of the container engine, CRIU and the kernel, and the engine setup that `--fix` performs.

use std::path::Path;

use super::check::{CheckResult, Verdict};
use crate::cli::error::CliError;
use crate::config::Config;
use crate::error::chain;
use crate::runtime;
use crate::runtime::config::EngineKind;
use crate::runtime::engine::docker::daemon_config;

/// Checks of the container engine, CRIU and the kernel.
pub async fn engine_checks(config: &Config) -> Vec<CheckResult> {
    let found = runtime::doctor::checks(&config.engine, &config.criu, &config.data_dir).await;
    let told = |check: runtime::Check| CheckResult {
        name: check.name,
        verdict: match (check.ok, check.remedy.is_empty()) {
            (true, true) => Verdict::Pass,
            (true, false) => Verdict::Warn,
            (false, _) => Verdict::Fail,
        },
        found: check.found,
        remedy: Some(check.remedy).filter(|remedy| !remedy.is_empty()),
    };
    found.into_iter().map(told).collect()
}

/// Tells Docker of our OCI runtime, and that containers are to outlive it; what came of it, for people.
pub async fn register_runtime(config: &Config) -> Result<&'static str, CliError> {
    let EngineKind::Docker(socket) = &config.engine else {
        let failed = |cause: runtime::ErrorKind| CliError::Part {
            what: "install the systemd drop-in for the runc engine",
            source: cause.into(),
            remedy: Some("run as root".to_owned()),
        };
        return Ok(if runtime::systemd::install_runc_drop_in().await.map_err(failed)? {
            "installed the systemd drop-in for the runc engine; restart godwit if it runs"
        } else {
            "the engine runc needs no configuration"
        });
    };
    let program = daemon_config::program().ok_or_else(|| CliError::Input {
        what: daemon_config::PROGRAM.to_owned(),
        reason: "it is neither beside godwit nor in the search path".to_owned(),
        remedy: daemon_config::INSTALL.to_owned(),
    })?;
    let live_restore = runtime::doctor::lacks_live_restore(socket).await;
    let registered = daemon_config::register(Path::new(daemon_config::DAEMON_FILE), &program, live_restore);
    let failed = |cause| CliError::Input {
        what: "tell Docker of godwit's runtime".to_owned(),
        reason: chain(&cause),
        remedy: format!("see that {} is valid and can be written: run as root", daemon_config::DAEMON_FILE),
    };
    Ok(match registered.map_err(failed)? {
        daemon_config::Registered::Already => "Docker's configuration has all that is needed",
        daemon_config::Registered::Reloaded => "Docker's configuration was changed, and Docker reads it again",
        daemon_config::Registered::AtRestart => {
            "Docker's configuration was changed, and no Docker runs: systemctl start docker"
        }
    })
}
