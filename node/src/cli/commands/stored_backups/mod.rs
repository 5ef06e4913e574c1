//! `godwit backup`: stores, and the backups in them, in restic's format.

mod create;
mod restore;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use godwit_api::error::Kind;
use godwit_api::view::{BackupList, BackupStore, BackupStoreView, BackupView};
use godwit_project::client::ApiClient;
use godwit_project::deployment::run_options::env_file;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, moment, or_dash, span, table};
use godwit_protocol::{Bytes, Time};
use reqwest::Method;

use crate::cli::several::Failures;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Add, list and remove the stores that keep backups
    #[command(subcommand)]
    Store(StoreCommand),
    /// Back up a container with its group, a fleet, a project or a volume
    Create(create::CreateArgs),
    /// List backups, the oldest first
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  godwit backup list\n  godwit backup list db --store vault"
    )]
    List {
        /// Only those of the container, fleet, project or volume with this name
        container: Option<String>,
        /// Only those in this store
        #[arg(long, value_name = "NAME")]
        store: Option<String>,
    },
    /// Bring a container with its group, a fleet, a project or a volume back
    Restore(restore::RestoreArgs),
    /// Restore a backup into an isolated copy, wait until that is healthy, and remove it
    Verify(restore::VerifyArgs),
    /// Delete backups
    #[command(after_help = "Examples:\n  godwit backup rm 4f1c09ab")]
    Rm {
        /// The backup's id
        #[arg(required = true, value_name = "BACKUP")]
        backups: Vec<String>,
        /// Look only in this store
        #[arg(long, value_name = "NAME")]
        store: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Name a directory, an SFTP host or an S3 bucket, for all of the operator's sites
    Add(AddArgs),
    /// List the stores
    #[command(visible_alias = "ls", after_help = "Examples:\n  godwit backup store list")]
    List,
    /// Forget a store and its secrets; the backups in it stay
    #[command(after_help = "Examples:\n  godwit backup store rm vault")]
    Rm {
        /// The store's name
        name: String,
    },
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit backup store add disk /mnt/backups --password-file password
  godwit backup store add nas sftp:backup@nas.example:/srv/godwit --password-file password --ssh-key-file id_ed25519
  godwit backup store add vault s3:https://s3.example/godwit --password-file password --credentials-file s3.env

Keep the password outside the mesh too: nobody can read the backups without it. Repeat the command to change the secrets.")]
pub struct AddArgs {
    /// The store's name
    name: String,
    /// The restic repository, which is created if it is absent
    location: String,
    /// The file with the repository's password
    #[arg(long, value_name = "FILE")]
    password_file: String,
    /// For S3: a file that sets AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY [default: this environment]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// For S3: the server's certificate authority [default: the system's]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<String>,
    /// For SFTP: a private key without a passphrase [default: that of each site's root]
    #[arg(long, value_name = "FILE")]
    ssh_key_file: Option<String>,
    /// For SFTP: the host's public key, as `ssh-keyscan` prints it [default: the one that it shows now]
    #[arg(long, value_name = "FILE")]
    known_hosts_file: Option<String>,
    /// Accept a directory on the machine's own disk, whose backups are lost with that disk
    #[arg(long)]
    same_disk: bool,
}

/// `godwit backup`.
pub async fn run(api: &ApiClient, command: BackupCommand, out: Out) -> Result<(), CliError> {
    let query = |store: Option<String>| Vec::from_iter(store.map(|store| ("store", store)));
    match command {
        BackupCommand::Store(StoreCommand::Add(args)) => add_store(api, args, out).await,
        BackupCommand::Store(StoreCommand::List) => {
            let stores: Vec<BackupStoreView> = api.get(&["v1", "backup-stores"], &[]).await?;
            let rows: Vec<_> = stores.iter().map(|one| vec![one.name.clone(), or_dash(one.location.clone())]).collect();
            out.show(&stores, |_| table(&["NAME", "LOCATION"], &rows))
        }
        BackupCommand::Store(StoreCommand::Rm { name }) => {
            api.act(Method::DELETE, &["v1", "backup-stores", &name], &[]).await?;
            out.done(&format!("removed the store {name}; its backups stay at its location"))
        }
        BackupCommand::Create(args) => create::run(api, args, out).await,
        BackupCommand::List { container, store } => {
            let bar = out.progress("read the stores");
            let listed = api.get::<BackupList>(&["v1", "backups"], &query(store)).await;
            bar.finish_and_clear();
            let mut list = listed?;
            list.backups.retain(|one| container.as_ref().is_none_or(|name| is_of(one, name)));
            out.show(&list, |list| listing(&list.backups, api.answered_at()))?;
            if let Some(name) = container.filter(|_| list.backups.is_empty() && list.failed.is_empty()) {
                out.remark(&format!("note: no backup matches `{name}`"));
            }
            if list.failed.is_empty() { Ok(()) } else { Err(CliError::Verdict(list.failed.join("; "))) }
        }
        BackupCommand::Restore(args) => restore::run(api, args, out).await,
        BackupCommand::Verify(args) => restore::verify(api, args, out).await,
        BackupCommand::Rm { backups, store } => {
            let (query, mut failures) = (query(store), Failures::default());
            for backup in &backups {
                let bar = out.progress(&format!("delete {backup}"));
                let answer = api.act(Method::DELETE, &["v1", "backups", backup], &query).await;
                bar.finish_and_clear();
                if failures.check(backup, answer)?.is_some() {
                    out.done(&format!("deleted the backup {backup}"))?;
                }
            }
            failures.finish()
        }
    }
}

fn remark(notes: &[String], out: Out) {
    notes.iter().for_each(|note| out.remark(&format!("note: {}", note.replace(char::is_control, " "))));
}

fn credentials(args: &AddArgs) -> Result<BTreeMap<String, String>, CliError> {
    let Some(file) = &args.credentials_file else {
        let names = BackupStore::CREDENTIALS.into_iter().filter(|_| args.location.starts_with("s3:"));
        return Ok(names.filter_map(|name| Some((name.to_owned(), std::env::var(name).ok()?))).collect());
    };
    let lines = env_file(file)?;
    let pairs = lines.iter().filter_map(|line| line.split_once('='));
    Ok(pairs.map(|(name, value)| (name.to_owned(), value.trim().trim_matches(['"', '\'']).to_owned())).collect())
}

async fn add_store(api: &ApiClient, args: AddArgs, out: Out) -> Result<(), CliError> {
    let read = |file: &Option<String>| file.as_deref().map(input::read_text).transpose();
    let store = BackupStore {
        // As restic reads the same file.
        password: input::read_text(&args.password_file)?.trim().to_owned(),
        credentials: credentials(&args)?,
        certificate: read(&args.ca_file)?,
        ssh_key: read(&args.ssh_key_file)?,
        known_hosts: read(&args.known_hosts_file)?,
        name: args.name,
        location: args.location,
        same_disk: args.same_disk,
    };
    let bar = out.progress("open the store from each site");
    let added = api.post::<_, BackupStoreView>(&["v1", "backup-stores"], &store).await;
    bar.finish_and_clear();
    let added = added?;
    out.show(&added, |added| format!("added the store {}\n", added.name))?;
    remark(&added.notes, out);
    Ok(())
}

/// Fails with a line for each part of a project or a fleet that has failed.
fn check_complete(failed: &[String], what: &str) -> Result<(), CliError> {
    let lines = Vec::from_iter(failed.iter().map(|line| line.replace(char::is_control, " ")));
    if lines.is_empty() {
        Ok(())
    } else {
        Err(CliError::Verdict(format!("{what} is incomplete:\n  {}", lines.join("\n  "))))
    }
}

fn is_not_found(error: &CliError) -> bool {
    matches!(error, CliError::Api(ApiError::Refused(problem)) if problem.kind == Kind::NotFound)
}

/// Whether a backup is of the container, the fleet, the project or the volume with this name.
fn is_of(backup: &BackupView, name: &String) -> bool {
    backup
        .containers
        .iter()
        .chain(&backup.fleet)
        .chain(&backup.project)
        .chain(backup.volumes.keys())
        .any(|its| its == name)
}

/// The names of a backup's containers, or of its only volume.
fn subject(backup: &BackupView, separator: &str) -> String {
    match backup.volumes.keys().next().filter(|_| backup.containers.is_empty()) {
        Some(volume) => format!("volume {volume}"),
        None => backup.containers.join(separator),
    }
}

/// Awaits work that the site finishes without this command, and says so after Ctrl-C.
async fn until_interrupted<T>(
    answer: impl Future<Output = Result<T, ApiError>>,
    what: &str,
    remedy: &str,
) -> Result<T, CliError> {
    let reason = "the wait was interrupted; if the site has begun, it goes on".to_owned();
    tokio::select! {
        answer = answer => Ok(answer?),
        Ok(()) = tokio::signal::ctrl_c() => Err(CliError::Input { what: what.to_owned(), reason, remedy: remedy.to_owned() }),
    }
}

fn listing(backups: &[BackupView], now: Time) -> String {
    let row = |one: &BackupView| {
        vec![
            one.backup.clone(),
            subject(one, ","),
            format!("{:.19}", moment(one.taken_ms)),
            span(now.since(one.taken_ms)),
            bytes(Bytes(one.size_bytes)),
            if one.memory { "memory" } else { "files" }.to_owned(),
            if one.scheduled { "schedule" } else { "command" }.to_owned(),
            one.store.clone(),
            format!("{}{}", one.site_name, if one.other_mesh { " (other mesh)" } else { "" }),
            or_dash(one.tenant.clone()),
            or_dash(one.project.clone()),
        ]
    };
    let headings =
        ["BACKUP", "CONTAINERS", "TAKEN (UTC)", ">AGE", ">SIZE", "HOLDS", "BY", "STORE", "SITE", "TENANT", "PROJECT"];
    table(&headings, &backups.iter().map(row).collect::<Vec<_>>())
}
