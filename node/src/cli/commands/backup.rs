//! `godwit checkpoint` and `godwit restore`: a container's backup as a file, encrypted with a passphrase in the format of age.
//!
//! Invariant: the file appears under its name only when it is complete and synced. A file is checked whole before any of it
//! reaches a site.

use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};

use age::secrecy::SecretString;
use age::{DecryptError, Decryptor, Encryptor};
use clap::Args;
use console::Term;
use futures::TryStreamExt;
use godwit_api::view::ContainerView;
use godwit_os::file::{PendingFile, WriteOptions};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::table::bytes;
use godwit_project::terminal::output::{Out, measure_bytes};
use godwit_protocol::Bytes;
use serde_json::json;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::cli::blocking::on_thread;

/// The variable that can hold the passphrase.
const VARIABLE: &str = "GODWIT_PASSPHRASE";

/// The bytes that are read and sent at a time.
const CHUNK: usize = 256 << 10;

/// The cost of scrypt that a file may ask for: 4 GiB of memory.
const WORK_FACTOR_MAX: u8 = 22;

/// Arguments of `godwit checkpoint`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit checkpoint redis redis.backup
  godwit checkpoint --passphrase-file /root/passphrase db db.backup

The container keeps running. The file holds its memory, files and secrets, but not its image. Run the command at the
container's site.")]
pub struct CheckpointArgs {
    /// Container name, id or unique id prefix
    pub container: String,
    /// The file to write
    pub file: PathBuf,
    /// Save the files without the processes
    #[arg(long)]
    pub files_only: bool,
    /// Replace the file if it exists
    #[arg(long, short)]
    pub force: bool,
    /// The source of the passphrase
    #[command(flatten)]
    pub passphrase: PassphraseArgs,
}

/// Arguments of `godwit restore`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit restore redis.backup
  godwit restore --name redis-copy redis.backup

The container gets a new id and address, and its connections are reset. Restore only files from a source that you trust.")]
pub struct RestoreArgs {
    /// A file of `godwit checkpoint`
    pub file: PathBuf,
    /// Restore a separate copy with this name, without published ports, aliases and names of volumes
    #[arg(long)]
    pub name: Option<String>,
    /// Start the container from its files, without the saved processes
    #[arg(long)]
    pub files_only: bool,
    /// Give it this site's default constraints, in place of those in the file
    #[arg(long)]
    pub default_constraints: bool,
    /// The source of the passphrase
    #[command(flatten)]
    pub passphrase: PassphraseArgs,
}

/// Where the passphrase comes from.
#[derive(Args, Clone, Debug)]
pub struct PassphraseArgs {
    /// Read the passphrase from the first line of this file [default: GODWIT_PASSPHRASE, or else the terminal]
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<String>,
}

fn refused(what: impl ToString, reason: &str, remedy: &str) -> CliError {
    CliError::Input { what: what.to_string(), reason: reason.to_owned(), remedy: remedy.to_owned() }
}

impl PassphraseArgs {
    fn read(&self, confirm: bool) -> Result<SecretString, CliError> {
        let missing = |reason| {
            refused("the passphrase", reason, "type it at a terminal, or give `--passphrase-file` or GODWIT_PASSPHRASE")
        };
        let ask = |prompt: &str| {
            eprint!("{prompt}: ");
            Term::stderr().read_secure_line().map_err(|_| missing("cannot read the terminal"))
        };
        let passphrase = match (&self.passphrase_file, std::env::var(VARIABLE)) {
            (Some(file), _) => input::read_secret_line(file)?,
            (None, Ok(passphrase)) => passphrase,
            (None, Err(_)) if !io::stdin().is_terminal() => return Err(missing("none is given")),
            (None, Err(_)) => match ask("Passphrase")? {
                first if confirm && first != ask("Again")? => return Err(missing("the two differ")),
                first => first,
            },
        };
        if passphrase.is_empty() { Err(missing("it is empty")) } else { Ok(passphrase.into()) }
    }
}

/// `godwit checkpoint`.
pub async fn checkpoint(api: &ApiClient, args: &CheckpointArgs, out: Out) -> Result<(), CliError> {
    let path = &args.file;
    if path.exists() && !args.force {
        return Err(refused(path.display(), "it exists", "choose another name, or add `--force`"));
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let pending = PendingFile::create(path, WriteOptions::DURABLE.mode(0o600).concurrent())
        .map_err(CliError::file("create a file in", directory))?;
    let encryptor = Encryptor::with_user_passphrase(args.passphrase.read(true)?);
    let bar = out.progress(&format!("checkpoint {}", args.container));
    let query = [("files_only", args.files_only.to_string())];
    let response = api.download(&["v1", "containers", &args.container, "checkpoint"], &query).await?;
    let (total, mut done, shown) = (response.content_length().unwrap_or(0), 0, bar.clone());
    let chunks = response.bytes_stream().map_err(io::Error::other).inspect_ok(move |chunk| {
        done += chunk.len() as u64;
        measure_bytes(&shown, "download", done, total);
    });
    let mut plain = SyncIoBridge::new(StreamReader::new(chunks));
    let write = move || {
        let mut sealed = encryptor.wrap_output(io::BufWriter::new(pending.file()))?;
        io::copy(&mut plain, &mut sealed)?;
        sealed.finish()?.into_inner()?;
        pending.commit()?.metadata().map(|written| written.len())
    };
    let size = on_thread("checkpoint", write).await?.map_err(CliError::file("write", path))?;
    bar.finish_and_clear();
    let saved = json!({ "container": args.container, "file": path, "bytes": size });
    out.show(&saved, |_| format!("saved {} in {} ({})\n", args.container, path.display(), bytes(Bytes(size))))
}

/// Opens a backup, after reading it once to its end.
fn open(path: &Path, passphrase: &PassphraseArgs) -> Result<(impl Read + Send + use<>, u64), CliError> {
    let bad = |reason: &str| refused(path.display(), reason, "give a complete file of `godwit checkpoint`");
    let file = File::open(path).map_err(CliError::file("open", path))?;
    let decryptor = Decryptor::new_buffered(BufReader::new(file))
        .map_err(|_| bad("it is not a backup, or its header is damaged"))?;
    let mut identity = age::scrypt::Identity::new(passphrase.read(false)?);
    identity.set_max_work_factor(WORK_FACTOR_MAX);
    let mut plain = decryptor.decrypt([&identity as &dyn age::Identity].into_iter()).map_err(|error| match error {
        DecryptError::DecryptionFailed => refused("the passphrase", "it does not open this file", "try again"),
        _ => bad("it is not encrypted with a passphrase, or its header is damaged"),
    })?;
    let size = io::copy(&mut plain, &mut io::sink()).and_then(|size| io::Seek::rewind(&mut plain).map(|()| size));
    Ok((plain, size.map_err(|_| bad("it is damaged or cut short"))?))
}

/// `godwit restore`.
pub async fn restore(api: &ApiClient, args: &RestoreArgs, out: Out) -> Result<(), CliError> {
    let (file, passphrase) = (args.file.clone(), args.passphrase.clone());
    let (mut plain, size) = on_thread("restore", move || open(&file, &passphrase)).await??;
    let (bar, (chunks, body)) = (out.progress("upload"), tokio::sync::mpsc::channel(4));
    let shown = bar.clone();
    tokio::task::spawn_blocking(move || {
        for sent in (0..size).step_by(CHUNK) {
            measure_bytes(&shown, "upload and restore", sent, size);
            let mut chunk = Vec::with_capacity(CHUNK);
            let read = plain.by_ref().take(CHUNK as u64).read_to_end(&mut chunk);
            if chunks.blocking_send(read.map(|_| chunk)).is_err() {
                return;
            }
        }
    });
    let mut query = vec![("files_only", args.files_only.to_string())];
    query.extend(args.default_constraints.then(|| ("default_constraints", true.to_string())));
    query.extend(args.name.clone().map(|name| ("name", name)));
    let body = reqwest::Body::wrap_stream(tokio_stream::wrappers::ReceiverStream::new(body));
    let restored = api.upload::<ContainerView>(&["v1", "checkpoints"], &query, size, body).await;
    bar.finish_and_clear();
    out.show(&restored?, |container| format!("{}  {}  at {}\n", container.container, container.name, container.address))
}
