//! The daemon of a site whose key belongs to another machine. It opens no ledger and no connection, and answers every request
//! with the reason. It does not exit, because systemd would restart it.

use std::time::Duration;

use anyhow::Context;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use godwit_api::view::{HealthView, Problem};
use godwit_api::{ApiProblem, Kind, Listeners};
use godwit_config::Config;
use godwit_config::storage::genesis;
use godwit_config::storage::layout::RESTARTED;
use godwit_config::storage::machine::{self, Board, Hold};
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::teardown;
use godwit_daemon_core::stop_signals::StopSignals;
use godwit_dataplane::tunnel::Tunnel;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::start::engine_config;

/// The interval at which the hold is read again.
const POLL: Duration = Duration::from_millis(500);

/// The pause after a failure to stop the containers.
const STOP_AGAIN: Duration = Duration::from_secs(10);

/// Waits until `godwit disk-moved` ends the hold. False if a signal came first.
pub(super) async fn wait(config: &Config, hold: Hold) -> anyhow::Result<bool> {
    godwit_containers::systemd::watchdog::disarm();
    let mut signals = StopSignals::listen().context("listen for signals")?;
    error!("{}; {}", hold.problem(), hold.remedy());
    let stopping = CancellationToken::new();
    let listeners = Listeners::bind_with(&config.api.socket, None).await?;
    let api = tokio::spawn(listeners.serve_on_socket(routes(hold), stopping.clone()));
    let released = async {
        // On another board this site has started nothing.
        if hold == Hold::Dismissed {
            while let Err(error) = stop_containers(config).await {
                warn!("cannot stop the containers: {error:#}");
                tokio::time::sleep(STOP_AGAIN).await;
                if !is_held(config) {
                    break;
                }
            }
        }
        while is_held(config) {
            tokio::time::sleep(POLL).await;
        }
    };
    let is_released = tokio::select! {
        () = released => true,
        () = signals.recv() => false,
    };
    stopping.cancel();
    drop(api.await);
    Ok(is_released)
}

fn is_held(config: &Config) -> bool {
    machine::hold(&config.data_dir, &Board::here()).is_some()
}

async fn stop_containers(config: &Config) -> anyhow::Result<()> {
    // As after a reboot, the site starts them again if `godwit disk-moved` lets it run.
    godwit_os::file::write(&config.data_dir.join(RESTARTED), "", godwit_os::file::WriteOptions::DURABLE)?;
    let engine = engine_config(config, &genesis::load(&config.genesis)?, Tunnel::new().0);
    let containers = teardown::stop_containers(&LazyRuntime::new(config.engine.clone(), engine)).await?;
    info!(containers, "stopped the containers, because another machine runs this site");
    Ok(())
}

fn routes(hold: Hold) -> Router {
    let health = move || async move {
        let problem = Problem { problem: hold.problem().to_owned(), remedy: Some(hold.remedy().to_owned()) };
        let health = HealthView {
            healthy: false,
            problems: vec![problem],
            notes: Vec::new(),
            validators: None,
            backups: Vec::new(),
        };
        (StatusCode::SERVICE_UNAVAILABLE, Json(health))
    };
    // Commands would repeat a request that is answered as unavailable.
    let refusal = move || async move { ApiProblem::new(Kind::Conflict, hold.problem()).remedy(hold.remedy()) };
    Router::new().route("/v1/health", get(health)).route("/v1/live", get(async || StatusCode::OK)).fallback(refusal)
}
