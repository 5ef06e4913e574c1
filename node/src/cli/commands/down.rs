//! `godwit down`: removes the containers of a Compose project.

use clap::Args;
use godwit_project::client::ApiClient;
use godwit_project::compose::ProjectArgs;
use godwit_project::project::{self, Report};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use crate::cli::changes::changes_table;

/// Arguments of `godwit down`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit down\n  godwit down -p shop --volumes\n\n\
    A container whose site does not answer stays, with its volumes. The others are removed, and the command then fails.")]
pub struct DownArgs {
    /// The project
    #[command(flatten)]
    pub project: ProjectArgs,
    /// Also delete the project's volumes, named or not, with their data
    #[arg(long, short)]
    pub volumes: bool,
}

/// `godwit down`.
pub async fn down(api: &ApiClient, args: &DownArgs, out: Out) -> Result<(), CliError> {
    // Only the file says which volumes are external.
    let project =
        args.project.outline().or_else(|error| args.project.named().filter(|_| !args.volumes).ok_or(error))?;
    let Report { changes, failure } =
        project::down(api, project, args.project.tenant.as_deref(), args.volumes, out).await?;
    let shown = out.show(&changes, |changes| changes_table(changes, out));
    failure.map_or(shown, Err)
}
