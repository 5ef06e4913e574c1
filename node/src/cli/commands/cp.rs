//! `godwit cp`: copies files between this machine and a container or volume at any site.

use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use godwit_api::view::FileAction;
use godwit_copy::{FileTree, archive};
use godwit_project::client::{ApiClient, volumes};
use godwit_project::files::remote::{RemoteFiles, note_skipped};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

/// Arguments of `godwit cp`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit cp db:/var/log/postgresql ./logs
  godwit cp ./site/. web:/usr/share/nginx/html
  godwit cp --volume --archive shop+data:/ ./backup

If DESTINATION is a directory, SOURCE is copied into it; SOURCE/. copies only its content. Symbolic links are copied as
links. Devices, sockets and FIFOs are left out. Of a stopped container only the volumes can be reached.")]
pub struct CpArgs {
    /// CONTAINER:PATH, or a path of this machine
    source: String,
    /// A path of this machine, or CONTAINER:PATH
    destination: String,
    /// Keep the owners [default: the owner of the replaced file, or of its directory]
    #[arg(long, short)]
    archive: bool,
    /// The name before the colon is a volume's
    #[arg(long)]
    volume: bool,
    /// The volume's tenant [default: the user's tenant]
    #[arg(long, requires = "volume")]
    tenant: Option<String>,
    /// The site that keeps the volume [default: the only one of your operator that does]
    #[arg(long, requires = "volume")]
    site: Option<String>,
}

/// `godwit cp`.
pub async fn cp(api: &ApiClient, args: &CpArgs, out: Out) -> Result<(), CliError> {
    let (what, keep_owners) = (format!("copy {} to {}", args.source, args.destination), args.archive);
    match (remote(&args.source), remote(&args.destination)) {
        _ if args.source == "-" || args.destination == "-" => {
            return Err(CliError::Input {
                what,
                reason: "`-` for a tar stream is not supported".to_owned(),
                remedy: "run `tar` with `godwit exec -i`, or write `./-` for a file of that name".to_owned(),
            });
        }
        (Some((name, path)), None) => {
            let (to, top) = (PathBuf::from(&args.destination), top_name(path));
            let unpack = move |input: &mut dyn BufRead, _: &mut dyn Write| {
                archive::unpack(input, &FileTree::local(&to, top.as_deref().map(AsRef::as_ref))?, keep_owners)
            };
            let action = FileAction::Read { path: path.to_owned() };
            args.files(api, name, out).await?.exchange(api, &action, &what, unpack, out).await?;
        }
        (None, Some((name, path))) => {
            let from = PathBuf::from(&args.source);
            from.symlink_metadata().map_err(CliError::file("read", &from))?;
            let pack = move |_: &mut dyn BufRead, output: &mut dyn Write| {
                archive::pack(&FileTree::local(&from, None)?, output)
            };
            let action = FileAction::Write { path: path.to_owned(), name: top_name(&args.source), keep_owners };
            let skipped = args.files(api, name, out).await?.exchange(api, &action, &what, pack, out).await?;
            skipped.iter().for_each(|path| note_skipped(&path.to_string_lossy()));
        }
        _ => {
            return Err(CliError::Input {
                what,
                reason: "exactly one of the two must be NAME:PATH".to_owned(),
                remedy: "begin a path of this machine with `./` if it has a colon".to_owned(),
            });
        }
    }
    out.done(&format!("copied {} to {}", args.source, args.destination))
}

fn remote(argument: &str) -> Option<(&str, &str)> {
    argument.split_once(':').filter(|_| !argument.starts_with(['/', '.', ':']))
}

/// The name that a source gets in a directory; none if only its content is copied.
fn top_name(source: &str) -> Option<String> {
    Some(Path::new(source).file_name().filter(|_| !source.ends_with("/."))?.to_string_lossy().into_owned())
}

impl CpArgs {
    async fn files(&self, api: &ApiClient, name: &str, out: Out) -> Result<RemoteFiles, CliError> {
        if !self.volume {
            return Ok(RemoteFiles::of_container(name));
        }
        let found = volumes::find(api, self.tenant.as_deref(), name, self.site.as_deref(), out).await?;
        Ok(RemoteFiles::of_volume(name, self.tenant.as_deref(), found.site))
    }
}
