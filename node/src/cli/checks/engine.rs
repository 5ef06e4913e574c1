//! Checks of the container engine, CRIU and the kernel, and the engine setup that `--fix` performs.

use std::path::Path;

use godwit_config::Config;
use godwit_containers::config::EngineKind;
use godwit_containers::engine::docker::daemon_config;
use godwit_options::error::chain;
use godwit_project::terminal::error::CliError;

use super::check::{CheckResult, Verdict};

/// Checks of the container engine, CRIU and the kernel.
pub async fn engine_checks(config: &Config) -> Vec<CheckResult> {
    let found = godwit_containers::doctor::checks(&config.engine, &config.criu, &config.data_dir).await;
    let convert = |check: godwit_containers::Check| CheckResult {
        name: check.name,
        verdict: match (check.ok, check.remedy.is_empty()) {
            (true, true) => Verdict::Pass,
            (true, false) => Verdict::Warn,
            (false, _) => Verdict::Fail,
        },
        found: check.found,
        remedy: Some(check.remedy).filter(|remedy| !remedy.is_empty()),
    };
    found.into_iter().map(convert).collect()
}

/// Registers the OCI runtime with Docker or containerd, or installs runc's drop-in. Returns a message for the operator.
pub async fn register_runtime(config: &Config) -> Result<&'static str, CliError> {
    if let EngineKind::Kubernetes(settings) = &config.engine {
        return super::kubernetes::set_up(settings, &program()?).await;
    }
    let EngineKind::Docker(socket) = &config.engine else {
        let failed = |cause: godwit_containers::ErrorKind| CliError::Part {
            what: "install the systemd drop-in for the runc engine",
            source: cause.into(),
            remedy: Some("run as root".to_owned()),
        };
        return Ok(if godwit_containers::systemd::install_runc_drop_in().await.map_err(failed)? {
            "installed the systemd drop-in for the runc engine; restart godwit if it runs"
        } else {
            "the runc engine needs no configuration"
        });
    };
    let running = godwit_containers::doctor::running_docker(socket).await;
    if let Some(unfit) = running.unfit {
        let (what, reason) = ("register godwit's runtime with Docker".to_owned(), format!("this host has {unfit}"));
        return Err(CliError::Input { what, reason, remedy: unfit.remedy().to_owned() });
    }
    let program = program()?;
    let registered = daemon_config::register(Path::new(daemon_config::DAEMON_FILE), &program, running);
    let failed = |cause| CliError::Input {
        what: "register godwit's runtime with Docker".to_owned(),
        reason: chain(&cause),
        remedy: format!("check that {} is valid and writable; run as root", daemon_config::DAEMON_FILE),
    };
    Ok(match registered.map_err(failed)? {
        daemon_config::Registered::Already => "Docker is already configured",
        daemon_config::Registered::Reloaded => "updated Docker's configuration and reloaded Docker",
        daemon_config::Registered::NeedsRestart => {
            "updated Docker's configuration, but a reload alone would give this Docker's new containers invalid name servers: \
             run `systemctl reload docker && systemctl restart docker`. With live-restore, containers keep running"
        }
        daemon_config::Registered::AtRestart => {
            "updated Docker's configuration; Docker is not running: systemctl start docker"
        }
    })
}

fn program() -> Result<std::path::PathBuf, CliError> {
    daemon_config::program().ok_or_else(|| CliError::Input {
        what: daemon_config::PROGRAM.to_owned(),
        reason: "not found beside godwit or in PATH".to_owned(),
        remedy: daemon_config::INSTALL.to_owned(),
    })
}
