//! `godwit run`: runs the site's daemon in the foreground.

use std::path::Path;

use godwit_config::Config;
use godwit_project::terminal::error::CliError;

use crate::cli::logging;
use crate::cli::panics::FatalPanics;
use crate::cli::settings::{SettingArgs, load};

/// The end of `godwit run --help`.
pub const EXAMPLES: &str = "\
Examples:
  godwit run
  godwit run --listen /ip4/0.0.0.0/udp/4101/quic-v1 --peer /dns4/faro.example/udp/4101/quic-v1
  godwit run --set cpu_threshold=700 --set log=debug";

/// `godwit run`.
pub async fn run(config: Option<&Path>, settings: &SettingArgs) -> Result<(), CliError> {
    let config = load(config, settings)?;
    logging::start(&config.log, &config.data_dir);
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let _fatal = FatalPanics::arm();
    run_daemon(config).await
}

/// Runs the site until a signal stops it.
///
/// # Errors
/// The error that prevented the start or stopped the site.
pub async fn run_daemon(config: Config) -> Result<(), CliError> {
    let failed = |error: anyhow::Error| CliError::Part {
        what: "run the site",
        remedy: godwit_daemon::is_loss(&error).then(|| {
            "`godwit rebuild` moves the damaged ledger aside and lets this site fetch it again from its peers"
                .to_owned()
        }),
        source: error.into(),
    };
    godwit_daemon::run(config).await.map_err(failed)
}
