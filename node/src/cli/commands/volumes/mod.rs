//! `godwit volume`: lists, deletes, moves, exports and imports named volumes.

mod archive;
mod placing;

use archive::{VolumeExportArgs, VolumeImportArgs};
use clap::{Args, Subcommand};
use godwit_api::view::{VolumeList, VolumeState, VolumeView};
use godwit_project::client::ApiClient;
use godwit_project::client::volumes::{list, query_at, warn_of_namesakes};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{or_dash, table};
use reqwest::Method;

use crate::cli::several::Failures;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the named volumes, with their sites and containers
    #[command(visible_alias = "ls", after_help = "Examples:\n  godwit volume list")]
    List(Tenant),
    /// Delete volumes that no container uses, with their data
    #[command(after_help = "Examples:\n  godwit volume rm pgdata")]
    Rm {
        /// The volume's name
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
        /// Delete only the one at this site [default: at every site]
        #[arg(long)]
        site: Option<String>,
        /// Whose they are
        #[command(flatten)]
        tenant: Tenant,
    },
    /// Write a volume's files to a tar archive
    Export(VolumeExportArgs),
    /// Make a volume from a tar archive, for the next container that names it
    Import(VolumeImportArgs),
    /// Move volumes that no container uses to another site
    Move(placing::VolumeMoveArgs),
    /// Free the names of volumes whose site is lost or does not answer
    GiveUp(placing::VolumeGiveUpArgs),
    /// Choose between volumes of one name at several sites
    Choose(placing::VolumeChooseArgs),
}

/// The tenant of the volumes.
#[derive(Args, Debug)]
pub struct Tenant {
    /// The volumes' tenant [default: the user's tenant]
    #[arg(long)]
    tenant: Option<String>,
}

/// `godwit volume`.
pub async fn run(api: &ApiClient, command: VolumeCommand, out: Out) -> Result<(), CliError> {
    match command {
        VolumeCommand::List(Tenant { tenant }) => {
            let found = list(api, tenant.as_deref(), out).await?;
            warn_of_namesakes(&found, |_| true);
            out.show(&found, volume_table)
        }
        VolumeCommand::Move(args) => placing::move_to(api, args, out).await,
        VolumeCommand::GiveUp(args) => placing::give_up(api, args, out).await,
        VolumeCommand::Choose(args) => placing::choose(api, args, out).await,
        VolumeCommand::Export(args) => archive::export(api, &args, out).await,
        VolumeCommand::Import(args) => archive::import(api, &args, out).await,
        VolumeCommand::Rm { volumes, site, tenant } => {
            let query = query_at(tenant.tenant.as_deref(), site);
            let (mut failures, mut removed) = (Failures::default(), Vec::new());
            for name in &volumes {
                let answer = api.act(Method::DELETE, &["v1", "volumes", name], &query).await;
                removed.extend(failures.check(name, answer)?.map(|()| name.as_str()));
            }
            if !removed.is_empty() {
                out.done(&format!("removed {}", removed.join(", ")))?;
            }
            failures.finish()
        }
    }
}

/// The column of states appears only if a volume needs attention.
fn volume_table(list: &VolumeList) -> String {
    let state = |one: &VolumeView| match one.state {
        Some(VolumeState::Lost) => Some("lost"),
        _ if list.unreachable.contains(one) => Some("unreachable"),
        Some(VolumeState::Moving) => Some("moving"),
        Some(VolumeState::Duplicate) => Some("duplicate"),
        Some(VolumeState::Kept) | None => None,
    };
    let mut all: Vec<_> = list.volumes.iter().chain(&list.unreachable).collect();
    all.sort();
    let columns = 3 + usize::from(all.iter().any(|one| state(one).is_some()));
    let row = |one: &VolumeView| {
        [
            one.name.clone(),
            one.site_name.clone(),
            or_dash(one.container.clone()),
            or_dash(state(one).map(str::to_owned)),
        ][..columns]
            .to_vec()
    };
    table(&["NAME", "SITE", "CONTAINER", "STATE"][..columns], &all.into_iter().map(row).collect::<Vec<_>>())
}
