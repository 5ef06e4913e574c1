//! `godwit backup restore` and `godwit backup verify`.

use clap::Args;
use godwit_api::view::{RestoreBackup, RestoreProject, RestoredBackup, RestoredProject};
use godwit_project::client::ApiClient;
use godwit_project::client::containers::with_progress;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::moment;
use godwit_protocol::Millis;

use super::{check_complete, is_not_found, remark, subject, until_interrupted};

const AFTER_INTERRUPT: &str =
    "`godwit ps` shows its result, and `godwit volume list` the replaced volumes, as NAME.TIME";

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit backup restore db --replace
  godwit backup restore 4f1c09ab --name db-monday
  godwit backup restore db --site porto
  godwit backup restore shop --until 4f1c09ab --replace
  godwit backup restore --volume shop_data --replace
  godwit backup restore till-faro --slot lagos --replace

If the container's site is lost, run `godwit abandon SITE` first. In another mesh, add the store first.")]
pub struct RestoreArgs {
    /// A backup's id; or, for its newest backups, the name of a container, or else of a project or a fleet
    #[arg(required_unless_present = "volume")]
    backup: Option<String>,
    /// Replace the present container; its volumes and files are kept aside
    #[arg(long)]
    replace: bool,
    /// Restore a separate copy with this name and volumes of its own, without ports, aliases and schedule
    #[arg(long)]
    name: Option<String>,
    /// Restore only this volume, by default from the newest backup that holds it
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    /// Give a member's volumes to the fleet's member for this site or client
    #[arg(long, value_name = "SITE|CLIENT", conflicts_with_all = ["name", "volume"])]
    slot: Option<String>,
    /// Take the name as a project's or a fleet's, even if a container has it
    #[arg(long, conflicts_with_all = ["name", "volume", "slot"])]
    all: bool,
    /// For a project or a fleet: ignore the backups after the one with this id
    #[arg(long, value_name = "BACKUP", conflicts_with_all = ["name", "volume", "slot"])]
    until: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit backup verify db
  godwit backup verify 4f1c09ab --site porto --timeout 20m

The copy has no ports, and reaches neither its host, nor other containers, nor the Internet.
Exit code 1 if it does not become healthy, or if the saved memory cannot be restored; `--files-only` leaves that out.")]
pub struct VerifyArgs {
    /// A backup's id, or a container's name for its newest backup
    backup: String,
    /// The longest wait for the copy's health check
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "5m")]
    timeout: Millis,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Debug)]
struct CommonArgs {
    /// The site that is to run it [default: that of a replaced container, or this site]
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

impl CommonArgs {
    fn request(self, backup: String) -> RestoreBackup {
        let Self { site, store, tenant, files_only, default_constraints } = self;
        RestoreBackup { backup, site, store, tenant, files_only, default_constraints, ..Default::default() }
    }
}

pub(super) async fn run(api: &ApiClient, args: RestoreArgs, out: Out) -> Result<(), CliError> {
    let RestoreArgs { backup, replace, name, volume, slot, all, until, common } = args;
    let may_be_project = name.is_none() && volume.is_none() && slot.is_none();
    let request = RestoreBackup { replace, name, volume, slot, ..common.request(backup.unwrap_or_default()) };
    if all || until.is_some() {
        return restore_project(api, request, until, out).await;
    }
    let title = format!("restore {}", request.volume.as_ref().unwrap_or(&request.backup));
    let answer = with_progress(api, &request.backup, &title, api.post(&["v1", "restores"], &request), out);
    let answer = until_interrupted(answer, "the restore", AFTER_INTERRUPT).await;
    let restored: RestoredBackup = match answer {
        Err(first) if may_be_project && is_not_found(&first) => {
            let restored = restore_project(api, request, None, out).await;
            return restored.map_err(|second| if is_not_found(&second) { first } else { second });
        }
        answer => answer?,
    };
    // A fleet's first replica has the fleet's name, and only the fleet can create it.
    if may_be_project
        && restored.containers.is_empty()
        && restored.volumes.is_empty()
        && restored.backup.fleet.as_ref() == Some(&request.backup)
    {
        return restore_project(api, request, None, out).await;
    }
    out.show(&restored, lines)?;
    remark(&Vec::from_iter(remarks(&restored).cloned()), out);
    if may_be_project && restored.backup.project.iter().chain(&restored.backup.fleet).any(|its| *its == request.backup)
    {
        out.remark(&format!("note: `--all` restores the whole project or fleet {}", request.backup));
    }
    check_complete(&restored.failed, &format!("the restore of {}", subject(&restored.backup, ", ")))
}

/// The notes of a restore, without those that its error repeats.
fn remarks(restored: &RestoredBackup) -> impl Iterator<Item = &String> {
    restored.notes.iter().filter(|note| !restored.failed.contains(note))
}

async fn restore_project(
    api: &ApiClient,
    request: RestoreBackup,
    until: Option<String>,
    out: Out,
) -> Result<(), CliError> {
    let RestoreBackup { backup: name, store, tenant, replace, site, files_only, default_constraints, .. } = request;
    let request = RestoreProject { name, until, store, tenant, replace, site, files_only, default_constraints };
    let answer = api.post(&["v1", "project-restores"], &request);
    let answer = with_progress(api, &request.name, "read the stores", answer, out);
    let report: RestoredProject = until_interrupted(answer, "the restore", AFTER_INTERRUPT).await?;
    out.show(&report, |RestoredProject { restored, fleets, .. }| {
        restored.iter().map(lines).chain(fleets.iter().map(|name| format!("created the fleet {name}\n"))).collect()
    })?;
    for one in &report.restored {
        remark(&Vec::from_iter(remarks(one).map(|note| format!("{}: {note}", subject(&one.backup, ", ")))), out);
    }
    remark(&report.notes, out);
    if report.restored.is_empty() && report.fleets.is_empty() {
        out.remark("note: no service was restored");
    }
    check_complete(&report.failed, &format!("the restore of {}", request.name))
}

pub(super) async fn verify(api: &ApiClient, args: VerifyArgs, out: Out) -> Result<(), CliError> {
    let title = format!("verify {}", args.backup);
    let request = RestoreBackup { verify_ms: Some(args.timeout), ..args.common.request(args.backup) };
    let answer = with_progress(api, &request.backup, &title, api.post(&["v1", "restores"], &request), out);
    let verified: RestoredBackup =
        until_interrupted(answer, "the verification", "the site removes the copy by itself").await?;
    out.show(&verified, |RestoredBackup { backup, site_name, failed, .. }| {
        let (names, taken) = (subject(backup, ", "), moment(backup.taken_ms));
        let part = if failed.is_empty() { "" } else { "a part of " };
        format!("verified {part}{} of {names}, taken {taken:.19} UTC, at {site_name}\n", backup.backup)
    })?;
    remark(&Vec::from_iter(remarks(&verified).cloned()), out);
    check_complete(&verified.failed, &format!("the verification of {}", subject(&verified.backup, ", ")))
}

fn lines(RestoredBackup { backup, site_name, containers, volumes, resumed, .. }: &RestoredBackup) -> String {
    let (taken, how) = (moment(backup.taken_ms), if *resumed { "with its memory" } else { "from its files" });
    let volumes = volumes.iter().filter(|_| containers.is_empty()).map(|name| format!("volume {name}\n"));
    let lines = containers.iter().map(|one| format!("{}  {}  at {}\n", one.container, one.name, one.address));
    format!(
        "restored {} of {taken:.19} UTC at {site_name}, {how}\n{}",
        backup.backup,
        String::from_iter(lines.chain(volumes))
    )
}
