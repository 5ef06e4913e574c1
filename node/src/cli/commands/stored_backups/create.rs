//! `godwit backup create`.

use std::collections::BTreeSet;

use clap::Args;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ContainerView, CreateBackup, CreatedBackup};
use godwit_project::client::ApiClient;
use godwit_project::client::containers::with_progress;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, span};
use godwit_protocol::Bytes;
use serde::Serialize;

use super::{check_complete, is_not_found, remark, subject, until_interrupted};
use crate::cli::subjects::{self, Parts, ScopeArgs, Subject};

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit backup create db --store vault
  godwit backup create cache --memory
  godwit backup create shop
  godwit backup create --volume shop_data

`godwit update db --backup-every 6h` sets a schedule.")]
pub struct CreateArgs {
    /// A container's name, id or unique id prefix, or else the name of a project or a fleet
    #[arg(required_unless_present = "volume")]
    container: Option<String>,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Back up only this volume
    #[arg(long, value_name = "NAME", conflicts_with_all = ["container", "all", "memory"])]
    volume: Option<String>,
    /// The store [default: that of its schedule, or the only one]
    #[arg(long, value_name = "NAME")]
    store: Option<String>,
    /// Save its memory too, so that a restore resumes it
    #[arg(long)]
    memory: bool,
}

/// The backups of a project or a fleet.
#[derive(Default, Serialize)]
struct CreatedBackups {
    backups: Vec<CreatedBackup>,
    failed: Vec<String>,
}

pub(super) async fn run(api: &ApiClient, args: CreateArgs, out: Out) -> Result<(), CliError> {
    let CreateArgs { container, scope, volume, store, memory } = args;
    let (name, request) = (container.unwrap_or_default(), CreateBackup { store, memory });
    let created = if let Some(volume) = volume {
        let query = Vec::from_iter(scope.tenant.map(|tenant| ("tenant", tenant)));
        take(api, &volume, ["volumes", &volume], &query, &request, out).await?
    } else {
        match subjects::find_container_first(api, &name, &scope).await? {
            Subject::Container { key, .. } => {
                let found = api.get::<ContainerView>(&["v1", "containers", &key], &[]).await.map_err(CliError::from);
                let one = found.map_err(|error| if is_not_found(&error) { not_found(&name) } else { error })?;
                take(api, &name, ["containers", &one.container.to_string()], &[], &request, out).await?
            }
            Subject::Fleet { fleet, members } => {
                return take_all(api, &name, Parts { containers: members, fleets: vec![*fleet] }, &request, out).await;
            }
            Subject::Project(project) => return take_all(api, &name, project, &request, out).await,
        }
    };
    out.show(&created, line)?;
    remark(&created.notes, out);
    if created.backup.project.as_ref() == Some(&name) {
        out.remark(&format!("note: `--all` backs up the whole project {name}"));
    }
    Ok(())
}

async fn take(
    api: &ApiClient,
    name: &str,
    [kind, id]: [&str; 2],
    query: &[(&str, String)],
    request: &CreateBackup,
    out: Out,
) -> Result<CreatedBackup, CliError> {
    let (path, title) = (["v1", kind, id, "backups"], format!("read the files of {name}"));
    let answer = with_progress(api, id, &title, api.post_with(&path, query, request), out);
    until_interrupted(answer, "the backup", "`godwit backup list` shows it once it is complete").await
}

/// Backs up each container or group of a project or a fleet. A replica without lasting volumes stands for all.
async fn take_all(
    api: &ApiClient,
    name: &str,
    Parts { containers, fleets }: Parts,
    request: &CreateBackup,
    out: Out,
) -> Result<(), CliError> {
    if containers.is_empty() {
        return Err(not_found(name));
    }
    let (mut report, mut covered, mut failures) = (CreatedBackups::default(), BTreeSet::new(), Vec::new());
    for one in &containers {
        if covered.contains(&one.name) {
            continue;
        }
        match take(api, &one.name, ["containers", &one.container.to_string()], &[], request, out).await {
            Ok(created) => {
                let replicas =
                    fleets.iter().filter(|its| its.options.replicas.is_some() && Some(&its.name) == one.fleet.as_ref());
                let alike = replicas.filter(|_| created.backup.volumes.is_empty());
                covered.extend(alike.flat_map(|its| &its.slots).map(|slot| slot.name.clone()));
                covered.extend(created.backup.containers.iter().cloned());
                remark(&created.notes, out);
                report.backups.push(created);
            }
            Err(CliError::Api(ApiError::Refused(ApiProblem { error, remedy, .. }))) => {
                failures.push((&one.name, Vec::from_iter([error].into_iter().chain(remedy)).join("; ")));
            }
            Err(error) => return Err(error),
        }
    }
    let empty = fleets.iter().flat_map(|fleet| &fleet.slots).filter(|slot| slot.container.is_none());
    failures.extend(empty.map(|slot| (&slot.name, "the member does not exist; see `godwit fleets`".to_owned())));
    failures.retain(|(name, _)| !covered.contains(*name));
    report.failed = failures.iter().map(|(name, why)| format!("{name}: {why}")).collect();
    out.show(&report, |report| report.backups.iter().map(line).collect())?;
    check_complete(&report.failed, &format!("the backup of {name}"))
}

fn not_found(name: &str) -> CliError {
    let problem =
        ApiProblem::new(Kind::NotFound, format!("no container, project or fleet with members matches `{name}`"));
    ApiError::Refused(problem.remedy("`godwit ps` lists them; for a volume, add `--volume`")).into()
}

fn line(CreatedBackup { backup, added_bytes, frozen_ms, .. }: &CreatedBackup) -> String {
    let [size, added] = [backup.size_bytes, *added_bytes].map(|size| bytes(Bytes(size)));
    let (names, frozen) = (subject(backup, ", "), span(*frozen_ms));
    format!("backup {} of {names} in {}: {size}, {added} new, frozen for {frozen}\n", backup.backup, backup.store)
}
