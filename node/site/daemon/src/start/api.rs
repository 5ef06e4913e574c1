//! Binds the API's listeners, and serves the API on them and on the containers' Docker sockets.

use std::sync::Arc;

use anyhow::Context;
use futures::FutureExt;
use godwit_api::docker::DockerApi;
use godwit_api::serve::Tcp;
use godwit_api::tls::Identity;
use godwit_api::users::Users;
use godwit_config::Config;
use godwit_config::storage::damage;
use godwit_config::storage::layout::{API_IDENTITY, PROJECTS};
use godwit_daemon_core::context::SiteContext;
use prometheus_client::registry::Registry;
use tokio::task::JoinHandle;
use tracing::info;

use crate::requests::certificate;

pub(super) fn serve_api(
    context: &SiteContext,
    listeners: godwit_api::Listeners,
    site: godwit_api::SiteHandle,
) -> JoinHandle<()> {
    certificate::keep_renewed(context, listeners.identity());
    let (docker, sockets) = (DockerApi::new(site.clone()), context.runtime.api_sockets.clone());
    sockets.set_handler(Some(Arc::new(move |holder, stream, last| {
        Box::pin(docker.clone().serve(holder, stream, move || last.touch()))
    })));
    // The handler refers to the runtime that keeps it.
    tokio::spawn(context.stopping.clone().cancelled_owned().map(move |()| sockets.set_handler(None)));
    let mut registry = Registry::default();
    context.net.metrics().register(&mut registry);
    context.metrics.register(&mut registry);
    tokio::spawn(listeners.serve(godwit_api::routes::Api {
        site,
        metrics: Arc::new(registry),
        stopping: context.stopping.clone(),
    }))
}

/// Opens the store of users, and binds the API's listeners.
pub(super) async fn listen(config: &Config) -> anyhow::Result<(godwit_api::Listeners, Users)> {
    let settings = &config.api;
    let tcp = settings.listen.map(|address| {
        let public = config.net.addresses.reaching(address.ip()).unwrap_or(std::net::Ipv4Addr::LOCALHOST.into());
        let names = vec![public.to_string(), "localhost".to_owned()];
        let tls = match &settings.certificate {
            Some((certificate, key)) => Some(Identity::read(certificate, key)?),
            None if address.ip().is_loopback() => None,
            None => Some(Identity::self_signed(&config.data_dir.join(API_IDENTITY), names)?),
        };
        if let Some(tls) = &tls {
            info!(%address, fingerprint = tls.fingerprint, "the API speaks TLS");
        }
        anyhow::Ok(Tcp { address, public, token_file: settings.token_file.as_deref(), tls })
    });
    let listeners = godwit_api::Listeners::bind_with(&settings.socket, tcp.transpose()?).await?;
    let users = damage::open_users(&config.data_dir, settings.registration).context("open the store of users")?;
    Ok((listeners.with_users(users.clone()).with_project_files(config.data_dir.join(PROJECTS)), users))
}
