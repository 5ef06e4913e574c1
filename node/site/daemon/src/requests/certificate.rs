//! Serves a renewed `api_tls_cert` without a restart.

use std::path::PathBuf;
use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::tls::Identity;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::keeper::{Next, Outcome, Retry};
use godwit_options::error::chain;
use tracing::info;

/// The interval at which the files are read. Tools renew them in place, by renaming, or by moving a link, and polling sees all three.
const POLL: Duration = Duration::from_secs(10);

/// Starts the keeper, if the site has an operator's certificate.
pub fn keep_renewed(context: &SiteContext, identity: Option<Identity>) {
    let Some(state) = identity.zip(context.config.api.certificate.clone()) else { return };
    let keeper = context.keepers.define("certificate", "read the API's certificate again").also_during_rebuild();
    let keeper = keeper.retrying(Retry::up_to(POLL / 2));
    keeper.spawn(state, |(identity, files)| Box::pin(renew(identity.clone(), files.clone())));
}

async fn renew(identity: Identity, (certificate, key): (PathBuf, PathBuf)) -> Outcome {
    let renewed = tokio::task::spawn_blocking(move || identity.renew(&certificate, &key)).await;
    let renewed = renewed.map_err(|error| ApiProblem::failed(&error))?.map_err(|error| {
        ApiProblem::new(Kind::Invalid, chain(&error)).remedy(
            "write a certificate and its own key there: the site serves the former one, but would not start again",
        )
    })?;
    if let Some(fingerprint) = renewed {
        info!(fingerprint, "the API serves a renewed certificate");
    }
    Ok(Next::After(POLL))
}
