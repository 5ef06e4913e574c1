//! `godwit backup`: stores, and the backups in them, in restic's format.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use godwit_api::view::{
    BackupList, BackupStore, BackupStoreView, BackupView, ContainerView, CreateBackup, CreatedBackup, RestoreBackup,
    RestoredBackup,
};
use godwit_options::build;
use godwit_project::client::ApiClient;
use godwit_project::client::containers::with_progress;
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
    /// Back a container up now, with its whole group
    #[command(after_help = "\
Examples:
  godwit backup create db --store vault
  godwit backup create cache --memory

`godwit update db --backup-every 6h` sets a schedule.")]
    Create {
        /// Container name, id or unique id prefix
        container: String,
        /// The store [default: that of its schedule, or the only one]
        #[arg(long, value_name = "NAME")]
        store: Option<String>,
        /// Save its memory too, so that a restore resumes it
        #[arg(long)]
        memory: bool,
    },
    /// List backups, the oldest first
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  godwit backup list\n  godwit backup list db --store vault"
    )]
    List {
        /// Only those of the container with this name
        container: Option<String>,
        /// Only those in this store
        #[arg(long, value_name = "NAME")]
        store: Option<String>,
    },
    /// Bring a container or a group back from a backup
    Restore(RestoreArgs),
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
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit backup restore db --replace
  godwit backup restore 4f1c09ab --name db-monday
  godwit backup restore db --site porto

If the container's site is lost, run `godwit abandon SITE` first. In another mesh, add the store first.")]
pub struct RestoreArgs {
    /// A backup's id, or a container's name for its newest backup
    backup: String,
    /// Replace the present container; its volumes and files are kept aside
    #[arg(long)]
    replace: bool,
    /// Restore a separate copy with this name and volumes of its own, without ports, aliases and schedule
    #[arg(long)]
    name: Option<String>,
    /// The site that is to run it [default: that of the replaced container, or this site]
    #[arg(long)]
    site: Option<String>,
    /// Look only in this store
    #[arg(long, value_name = "NAME")]
    store: Option<String>,
    /// The container's tenant [default: the user's tenant]
    #[arg(long)]
    tenant: Option<String>,
    /// Start it from its files, without the saved memory
    #[arg(long)]
    files_only: bool,
    /// Give it the site's default constraints, in place of those in the backup
    #[arg(long)]
    default_constraints: bool,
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
        BackupCommand::Create { container, store, memory } => {
            create(api, &container, &build!(CreateBackup { store, memory }), out).await
        }
        BackupCommand::List { container, store } => {
            let bar = out.progress("read the stores");
            let listed = api.get::<BackupList>(&["v1", "backups"], &query(store)).await;
            bar.finish_and_clear();
            let mut list = listed?;
            list.backups.retain(|one| container.as_ref().is_none_or(|name| one.containers.contains(name)));
            out.show(&list, |list| listing(&list.backups, api.answered_at()))?;
            if list.failed.is_empty() { Ok(()) } else { Err(CliError::Verdict(list.failed.join("; "))) }
        }
        BackupCommand::Restore(args) => restore(api, args, out).await,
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
    let store = build!(BackupStore {
        // As restic reads the same file.
        password: input::read_text(&args.password_file)?.trim_start_matches('\u{feff}').trim().to_owned(),
        credentials: credentials(&args)?,
        certificate: read(&args.ca_file)?,
        ssh_key: read(&args.ssh_key_file)?,
        known_hosts: read(&args.known_hosts_file)?,
        name: args.name,
        location: args.location,
    });
    let bar = out.progress("open the store from each site");
    let added = api.post::<_, BackupStoreView>(&["v1", "backup-stores"], &store).await;
    bar.finish_and_clear();
    let added = added?;
    out.show(&added, |added| format!("added the store {}\n", added.name))?;
    remark(&added.notes, out);
    Ok(())
}

async fn create(api: &ApiClient, name: &str, request: &CreateBackup, out: Out) -> Result<(), CliError> {
    let id = api.get::<ContainerView>(&["v1", "containers", name], &[]).await?.container.to_string();
    let (path, title) = (["v1", "containers", &id, "backups"], format!("read the files of {name}"));
    let created: CreatedBackup = until_interrupted(
        with_progress(api, &id, &title, api.post(&path, request), out),
        "the backup",
        "`godwit backup list` shows it once it is complete",
    )
    .await?;
    out.show(&created, |CreatedBackup { backup, added_bytes, frozen_ms, .. }| {
        let [size, added] = [backup.size_bytes, *added_bytes].map(|size| bytes(Bytes(size)));
        let (names, frozen) = (backup.containers.join(", "), span(*frozen_ms));
        format!("backup {} of {names} in {}: {size}, {added} new, frozen for {frozen}\n", backup.backup, backup.store)
    })?;
    remark(&created.notes, out);
    Ok(())
}

async fn restore(api: &ApiClient, args: RestoreArgs, out: Out) -> Result<(), CliError> {
    let RestoreArgs { backup, replace, name, site, store, tenant, files_only, default_constraints } = args;
    let title = format!("restore {backup}");
    let request = build!(RestoreBackup { backup, store, tenant, name, replace, site, files_only, default_constraints });
    let answer = with_progress(api, &request.backup, &title, api.post(&["v1", "restores"], &request), out);
    let remedy = "`godwit ps` shows its result, and `godwit volume list` the replaced volumes, as NAME.TIME";
    let restored: RestoredBackup = until_interrupted(answer, "the restore", remedy).await?;
    out.show(&restored, |RestoredBackup { backup, site_name, containers, resumed, .. }| {
        let (taken, how) = (moment(backup.taken_ms), if *resumed { "with its memory" } else { "from its files" });
        let lines = containers.iter().map(|one| format!("{}  {}  at {}\n", one.container, one.name, one.address));
        format!("restored {} of {taken:.19} UTC at {site_name}, {how}\n{}", backup.backup, lines.collect::<String>())
    })?;
    remark(&restored.notes, out);
    Ok(())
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
            one.containers.join(","),
            format!("{:.19}", moment(one.taken_ms)),
            span(now.since(one.taken_ms)),
            bytes(Bytes(one.size_bytes)),
            if one.memory { "memory" } else { "files" }.to_owned(),
            if one.scheduled { "schedule" } else { "command" }.to_owned(),
            one.store.clone(),
            format!("{}{}", one.site_name, if one.other_mesh { " (other mesh)" } else { "" }),
            or_dash(one.tenant.clone()),
        ]
    };
    let headings = ["BACKUP", "CONTAINERS", "TAKEN (UTC)", ">AGE", ">SIZE", "HOLDS", "BY", "STORE", "SITE", "TENANT"];
    table(&headings, &backups.iter().map(row).collect::<Vec<_>>())
}
