//! `godwit config`: validates the configuration, or prints an example file.

use std::path::Path;

use clap::Args;
use godwit_config::example;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use crate::cli::settings::{SettingArgs, load};

/// Arguments of `godwit config`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit config
  godwit config --example > /etc/godwit/godwit.toml")]
pub struct ConfigArgs {
    /// Print a configuration file with every setting commented out at its default
    #[arg(long)]
    pub example: bool,
    #[command(flatten)]
    pub settings: SettingArgs,
}

/// `godwit config`.
pub fn config(args: &ConfigArgs, file: Option<&Path>, out: Out) -> Result<(), CliError> {
    if args.example {
        return out.text(&example(&[]));
    }
    let config = load(file, &args.settings)?;
    for warning in &config.warnings {
        out.remark(&format!("warning: {warning}"));
    }
    out.show(&serde_json::json!({ "valid": true, "warnings": config.warnings }), |_| "valid\n".to_owned())
}
