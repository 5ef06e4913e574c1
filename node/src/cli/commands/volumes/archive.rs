//! `godwit volume export` and `import`: a named volume as a tar archive.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::path::PathBuf;

use clap::Args;
use godwit_api::view::{ContainerState, ContainerView, FileAction, VolumeList, VolumeView};
use godwit_copy::volume;
use godwit_project::client::{ApiClient, volumes};
use godwit_project::files::remote::{RemoteFiles, note_skipped};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use super::Tenant;
use crate::cli::archive_file::{ArchiveFile, refusal};

/// Arguments of `godwit volume export`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit volume export pgdata -o pgdata.tar.gz\n  godwit volume export pgdata")]
pub struct VolumeExportArgs {
    /// The volume's name
    volume: String,
    #[command(flatten)]
    file: ArchiveFile,
    /// Export it although its container runs. Files that change meanwhile can be torn
    #[arg(long)]
    live: bool,
    /// The site that keeps the volume [default: the only one of your operator that does]
    #[arg(long)]
    site: Option<String>,
    #[command(flatten)]
    tenant: Tenant,
}

/// Arguments of `godwit volume import`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit volume import pgdata pgdata.tar.gz --site porto")]
pub struct VolumeImportArgs {
    /// The new volume's name
    volume: String,
    /// A tar archive, which may be compressed with gzip; - is standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// If the site keeps a volume of that name, rename that one to NAME.TIME
    #[arg(long)]
    replace: bool,
    /// The site that is to keep it [default: the one that keeps a volume of that name, or this one]
    #[arg(long)]
    site: Option<String>,
    #[command(flatten)]
    tenant: Tenant,
}

pub(super) async fn export(api: &ApiClient, args: &VolumeExportArgs, out: Out) -> Result<(), CliError> {
    let (name, archive, tenant) = (&args.volume, args.file.create()?, args.tenant.tenant.as_deref());
    let found = volumes::find(api, tenant, name, args.site.as_deref(), out).await?;
    if found.container.is_some() && !args.live {
        check_users_are_stopped(api, &found, tenant, out).await?;
    }
    let files = RemoteFiles::of_volume(name, tenant, found.site);
    let Some(path) = archive.fill(api, &files, "/".to_owned(), &format!("export {name}"), out).await? else {
        return Ok(());
    };
    out.done(&format!("exported {name} from {} to {}", found.site_name, path.display()))
}

/// Refuses a volume whose files a container may change during the export.
async fn check_users_are_stopped(
    api: &ApiClient,
    volume: &VolumeView,
    tenant: Option<&str>,
    out: Out,
) -> Result<(), CliError> {
    let (name, list) = (&volume.name, volumes::list(api, tenant, out).await?);
    let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    // A shared volume is listed for each of its containers.
    let users = Vec::from_iter(list.named(name).filter_map(|one| one.container.as_ref()));
    let running = containers.iter().find(|one| {
        users.contains(&&one.name)
            && one.owner == volume.site
            && tenant.is_none_or(|tenant| one.tenant.as_deref() == Some(tenant))
            && !matches!(one.state, ContainerState::Stopped | ContainerState::Failed)
    });
    let Some(ContainerView { name: user, .. }) = running else { return Ok(()) };
    Err(refusal(
        format!("export {name}"),
        &format!("{user} runs with the volume, so the files would not be of one instant"),
        &format!(
            "stop {user} first, or save one instant with `godwit backup create --volume {name}`; `--live` exports it as it is"
        ),
    ))
}

pub(super) async fn import(api: &ApiClient, args: &VolumeImportArgs, out: Out) -> Result<(), CliError> {
    let (name, tenant) = (&args.volume, args.tenant.tenant.as_deref());
    let source: Box<dyn Read + Send> = match args.file.to_str() {
        Some("-") if io::stdin().is_terminal() => {
            return Err(refusal("standard input", "it is a terminal", "name an archive, or redirect it"));
        }
        Some("-") => Box::new(io::stdin()),
        _ => Box::new(File::open(&args.file).map_err(CliError::file("read", &args.file))?),
    };
    let before = volumes::list(api, tenant, out).await?;
    let files = RemoteFiles::of_volume_at(name, tenant, args.site(&before)?);
    let work = move |_: &mut dyn BufRead, output: &mut dyn Write| {
        volume::from_user(&mut BufReader::new(source), output, &|path| note_skipped(&path.to_string_lossy()))
    };
    let action = FileAction::Import { replace: args.replace };
    files.exchange(api, &action, &format!("import {name}"), work, out).await.map_err(|error| match error {
        CliError::Io { what, source } if source.kind() != io::ErrorKind::BrokenPipe => {
            refusal(what, &source.to_string(), "no volume has changed; give a whole tar archive, plain or with gzip")
        }
        other => other,
    })?;
    note_namesakes(name, &before, &volumes::list(api, tenant, out).await?);
    out.done(&format!("imported {name}"))
}

impl VolumeImportArgs {
    /// The site that is to keep the volume; none for the command's own.
    fn site(&self, list: &VolumeList) -> Result<Option<String>, CliError> {
        let is_rival = |one: &&VolumeView| one.name == self.volume && !list.foreign.contains(&one.site);
        let mut rivals: Vec<_> = list.volumes.iter().chain(&list.unreachable).filter(is_rival).collect();
        rivals.retain(|one| one.state != Some(godwit_api::view::VolumeState::Lost));
        // A shared volume is listed for each of its containers.
        rivals.dedup_by_key(|one| one.site);
        match (&self.site, &rivals[..]) {
            (None, [one]) => Ok(Some(one.site.to_string())),
            (None, [_, _, ..]) => Err(refusal(&self.volume, "several sites have one", "choose one with `--site`")),
            (named, _) => Ok(named.clone()),
        }
    }
}

fn note_namesakes(name: &str, before: &VolumeList, after: &VolumeList) {
    let is_former = |one: &&VolumeView| one.name.starts_with(&format!("{name}.")) && !before.volumes.contains(one);
    for former in after.volumes.iter().filter(is_former) {
        eprintln!("note: the former volume is now {0}; `godwit volume rm {0}` deletes it", former.name);
    }
    let sites: Vec<_> = after.named(name).map(|one| one.site_name.as_str()).collect();
    if sites.len() > 1 {
        eprintln!(
            "note: {} each have a volume {name}; `godwit volume choose` picks one, and `godwit volume rm --site` deletes one",
            sites.join(" and ")
        );
    }
}
