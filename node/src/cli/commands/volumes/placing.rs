//! `godwit volume move`, `give-up` and `choose`: decide which site has a volume.

use clap::Args;
use godwit_api::view::{VolumeMove, VolumeView};
use godwit_project::client::volumes::{self, is_at};
use godwit_project::client::{ApiClient, containers};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use super::Tenant;
use crate::cli::several::Failures;

/// Arguments of `godwit volume move`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit volume move pgdata --to porto

A volume in use moves with its container: see `godwit migrate`. Ctrl-C leaves the volume where it is.")]
pub struct VolumeMoveArgs {
    /// The volume's name
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
    /// The site that is to keep it
    #[arg(long, value_name = "SITE")]
    to: String,
    #[command(flatten)]
    tenant: Tenant,
}

/// Arguments of `godwit volume give-up`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit volume give-up pgdata

The next container that names the volume starts with an empty one. Nothing is deleted: the volume's site, if it ever
returns, keeps the files as NAME.TIME.")]
pub struct VolumeGiveUpArgs {
    /// The volume's name
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
    /// The volume's site, if several keep one of that name
    #[arg(long)]
    site: Option<String>,
    #[command(flatten)]
    tenant: Tenant,
}

/// Arguments of `godwit volume choose`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit volume choose pgdata --site porto

Nothing is deleted: the other sites keep their files as NAME.TIME.")]
pub struct VolumeChooseArgs {
    /// The volume's name
    volume: String,
    /// The site whose volume keeps the name
    #[arg(long)]
    site: String,
    #[command(flatten)]
    tenant: Tenant,
}

pub async fn move_to(api: &ApiClient, args: VolumeMoveArgs, out: Out) -> Result<(), CliError> {
    let request = VolumeMove { to: args.to, tenant: args.tenant.tenant };
    let (mut failures, mut moved) = (Failures::default(), Vec::new());
    for name in &args.volumes {
        let path = ["v1", "volumes", name, "move"];
        let answer =
            containers::with_progress(api, name, &format!("move {name}"), api.post(&path, &request), out).await;
        moved.extend(failures.check::<VolumeView>(name, answer)?);
    }
    if !moved.is_empty() {
        out.show(&moved, |moved| moved.iter().map(|one| format!("{} is at {}\n", one.name, one.site_name)).collect())?;
    }
    failures.finish()
}

pub async fn give_up(api: &ApiClient, args: VolumeGiveUpArgs, out: Out) -> Result<(), CliError> {
    let (mut failures, mut given_up) = (Failures::default(), Vec::new());
    for name in &args.volumes {
        let answer = volumes::give_up(api, args.tenant.tenant.as_deref(), name, args.site.clone()).await;
        given_up.extend(failures.check(name, answer)?.map(|()| name.as_str()));
    }
    if !given_up.is_empty() {
        out.done(&format!("gave up {}", given_up.join(", ")))?;
    }
    failures.finish()
}

pub async fn choose(api: &ApiClient, args: VolumeChooseArgs, out: Out) -> Result<(), CliError> {
    let (name, tenant) = (&args.volume, args.tenant.tenant.as_deref());
    let list = volumes::list(api, tenant, out).await?;
    let (chosen, others): (Vec<_>, Vec<_>) = list.named(name).partition(|one| is_at(one, &args.site));
    let Some(chosen) = chosen.first().filter(|first| chosen.iter().all(|one| one.site == first.site)) else {
        return Err(CliError::Input {
            what: format!("the volume `{name}`"),
            reason: format!("`{}` is not one site that has it", args.site),
            remedy: "`godwit volume list` names its sites".to_owned(),
        });
    };
    for other in others {
        volumes::supersede(api, tenant, other).await?;
    }
    out.done(&format!("{name} is the one at {}", chosen.site_name))
}
