//! `godwit doctor`: checks that this machine can run a site, and gives a remedy for each failure.

use std::path::Path;

use clap::Args;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use crate::cli::checks::check::{Verdict, checks_table};
use crate::cli::checks::{engine, site};
use crate::cli::settings::{SettingArgs, load};

/// Arguments of `godwit doctor`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit doctor
  godwit doctor --fix
  godwit doctor --json | jq '.[] | select(.verdict == \"fail\")'

Prints a remedy for each failure. Exits with 1 if a check fails.")]
pub struct DoctorArgs {
    /// First register Godwit's OCI runtime and enable live-restore in /etc/docker/daemon.json; for the runc engine,
    /// install the systemd drop-in; for Kubernetes, fetch the site's credentials and add containerd's runtime handler
    #[arg(long)]
    pub fix: bool,
    #[command(flatten)]
    pub settings: SettingArgs,
}

/// `godwit doctor`.
pub async fn doctor(args: &DoctorArgs, config: Option<&Path>, out: Out) -> Result<(), CliError> {
    let config = load(config, &args.settings)?;
    if args.fix {
        out.remark(engine::register_runtime(&config).await?);
    }
    let mut found = site::checks(&config).await;
    found.extend(engine::engine_checks(&config).await);
    out.show(&found, |found| checks_table(found))?;
    match found.iter().filter(|check| check.verdict == Verdict::Fail).count() {
        0 => Ok(()),
        failed => Err(CliError::Verdict(format!("{failed} of {} checks failed", found.len()))),
    }
}
