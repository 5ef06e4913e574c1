//! `godwit volume`: lists and deletes named volumes. A deployment goes to the site that keeps its volumes.

use clap::{Args, Subcommand};
use reqwest::Method;

use crate::api::view::{ContainerView, Deploy, VolumeList, VolumeView};
use crate::cli::client::ApiClient;
use crate::cli::error::CliError;
use crate::cli::output::Out;
use crate::cli::output::table::{or_dash, table};

const UNPROVED: &str = "which has not proved to be your operator's, and would get the deployment with its secrets";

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
        /// Whose they are
        #[command(flatten)]
        tenant: Tenant,
    },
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
            let row = |one: &VolumeView| vec![one.name.clone(), one.site_name.clone(), or_dash(one.container.clone())];
            let found = list(api, tenant.as_deref(), out).await?;
            out.show(&found, |found| {
                table(&["NAME", "SITE", "CONTAINER"], &found.volumes.iter().map(row).collect::<Vec<_>>())
            })
        }
        VolumeCommand::Rm { volumes, tenant } => {
            for name in &volumes {
                remove(api, tenant.tenant.as_deref(), name).await?;
            }
            out.done(&format!("removed {}", volumes.join(", ")))
        }
    }
}

/// Whether a volume is at the site with this name or id prefix.
pub(super) fn is_at(volume: &VolumeView, site: &str) -> bool {
    volume.site_name == site || volume.site.to_string().starts_with(site)
}

pub(super) fn query(tenant: Option<&str>) -> Vec<(&'static str, String)> {
    Vec::from_iter(tenant.map(|tenant| ("tenant", tenant.to_owned())))
}

pub(super) async fn list(api: &ApiClient, tenant: Option<&str>, out: Out) -> Result<VolumeList, CliError> {
    let found: VolumeList = api.get(&["v1", "volumes"], &query(tenant)).await?;
    if !found.silent.is_empty() {
        out.remark(&format!("warning: these sites did not answer, and may keep volumes: {}", found.silent.join(", ")));
    }
    Ok(found)
}

pub(super) async fn remove(api: &ApiClient, tenant: Option<&str>, name: &str) -> Result<(), CliError> {
    Ok(api.act(Method::DELETE, &["v1", "volumes", name], &query(tenant)).await?)
}

/// Sends the successor of a container to that container's site, unless that is another operator's and was not named.
pub(super) async fn follow_owner(api: &ApiClient, deploy: &mut Deploy, old: &ContainerView) -> Result<(), CliError> {
    let is_chosen =
        old.local || deploy.site.as_ref().is_some_and(|site| *site == old.owner_name || *site == old.owner.to_string());
    if is_chosen || !api.get::<VolumeList>(&["v1", "volumes"], &[]).await?.foreign.contains(&old.owner) {
        deploy.site = Some(old.owner_name.clone());
        return Ok(());
    }
    Err(CliError::Input {
        what: format!("the container {}", old.name),
        reason: format!("it runs at {}, {UNPROVED}", old.owner_name),
        remedy: "migrate it to one of your sites, or name that site in `x-godwit.site`".to_owned(),
    })
}

/// Sends a deployment to the site that keeps its named volumes, so that it does not begin with empty ones. Any member can claim
/// to keep a volume, so another operator's site gets the deployment only if it is named.
pub(super) async fn follow_volumes(api: &ApiClient, deploy: &mut Deploy, out: Out) -> Result<(), CliError> {
    if deploy.options.named_volumes.is_empty() {
        return Ok(());
    }
    let VolumeList { volumes: mut kept, foreign, .. } =
        list(api, deploy.tenant.as_ref().map(|tenant| tenant.as_str()), out).await?;
    kept.retain(|volume| volume.container.is_none() && deploy.options.named_volumes.contains_key(&volume.name));
    kept.sort_by_key(|volume| foreign.contains(&volume.site));
    if let Some(claimed) = kept.first().filter(|volume| deploy.site.is_none() && foreign.contains(&volume.site)) {
        return Err(CliError::Input {
            what: format!("the volume `{}`", claimed.name),
            reason: format!("it is claimed by {}, {UNPROVED}", claimed.site_name),
            remedy: format!(
                "name that site with `--site` if you trust it, give the volume another name, or delete it: `godwit volume rm {}`",
                claimed.name
            ),
        });
    }
    let Some(site) = deploy.site.clone().or_else(|| Some(kept.first()?.site_name.clone())) else { return Ok(()) };
    let has_copy = |name: &str| kept.iter().any(|volume| volume.name == name && is_at(volume, &site));
    if let Some(elsewhere) = kept.iter().find(|volume| !has_copy(&volume.name)) {
        return Err(CliError::Input {
            what: format!("the volume `{}`", elsewhere.name),
            reason: format!("it is kept at {}, and the container would run at {site}", elsewhere.site_name),
            remedy: format!(
                "deploy it at {} and migrate it, or delete the data: `godwit volume rm {}`",
                elsewhere.site_name, elsewhere.name
            ),
        });
    }
    deploy.site = Some(site);
    Ok(())
}
