//! `godwit update` and `rollback`: change a container in place.

mod authors;
pub mod history;
mod port_home;
mod project;
mod revision_args;

use clap::{ArgGroup, Args};
use godwit_api::view::{
    ChangeFleet, ContainerView, FailureAction, FleetOptions, OnSiteLoss, Revise, Revised, RevisionOutcome, Rollback,
    Update, UpdateOrder, Updated,
};
use godwit_project::client::containers::{pending_note, revise};
use godwit_project::client::{ApiClient, fleets};
use godwit_project::deployment::constraints::ConstraintArgs;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::short;
use godwit_protocol::Millis;
use godwit_protocol::bounded::List;
use revision_args::RevisionArgs;

use crate::cli::container_text::warn_if_excluded;
use crate::cli::fleet_changes::{self, PolicyArgs, WaitArgs};
use crate::cli::subjects::{self, ScopeArgs, Subject};

/// Arguments of `godwit update`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args(["sites", "operators", "require", "pin"])
        .args(["backup_at", "backup_keep_daily", "backup_keep_weekly", "backup_keep_monthly"])
        .args(["backup_every", "backup_keep", "backup_store", "backup_memory"]).args(fleet_changes::POLICY_FLAGS)),
    override_usage = "godwit update <CONTAINER> <OPTIONS> [-- <CMD>...]", after_help = "\
Examples:
  godwit update web --image shop:2 -e MODE=fast
  godwit update web --memory 1g --cpus 2
  godwit update profiler --client car-8 --remove-client car-7
  godwit update redis --on-site-loss resume --checkpoint-every 10s
  godwit update shop --on-site-loss resume
  godwit update redis --operators own --sites any

Whatever is not given stays as it is. Clients, constraints and protection change while the container runs.
A restart keeps its address, volumes and log. A new image, environment or command recreates it, as in Docker, without
its other files. A revision that does not start, exits or does not become healthy is rolled back.
Once a new image has started on a written volume it stays, because it may have migrated the data: `godwit rollback` returns.")]
pub struct UpdateArgs {
    /// Container name, id or unique id prefix, or a fleet's name; for protection also a project's
    pub container: String,
    /// Bind this client, by id or enrolled name; repeatable
    #[arg(long = "client", value_name = "CLIENT", group = "change")]
    pub add: Vec<String>,
    /// Unbind this client, by id or enrolled name; repeatable
    #[arg(long = "remove-client", value_name = "CLIENT", group = "change")]
    pub remove: Vec<String>,
    /// What happens to the container when its site is lost
    #[arg(long, value_enum, value_name = "ACTION", group = "change")]
    pub on_site_loss: Option<OnSiteLoss>,
    /// The time between two checkpoints of a protected container
    #[arg(long, value_name = "TIME", value_parser = input::duration, group = "change")]
    pub checkpoint_every: Option<Millis>,
    /// The sites that may have it
    #[command(flatten)]
    pub constraints: ConstraintArgs,
    /// Check the new revision and get its image, but change nothing
    #[arg(long, conflicts_with_all = ["add", "remove", "on_site_loss", "checkpoint_every", "sites", "operators", "require", "pin"])]
    dry_run: bool,
    /// The time that the new revision has to become healthy [default: until its health check has failed; 30m for a new image on a written volume]
    #[arg(long, value_name = "TIME", value_parser = input::duration)]
    timeout: Option<Millis>,
    #[command(flatten)]
    revision: RevisionArgs,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// `godwit update`.
pub async fn update(api: &ApiClient, args: UpdateArgs, out: Out) -> Result<(), CliError> {
    let bounded = |flag: &str, clients: Vec<String>| {
        List::new(clients).map_err(|long| CliError::Input {
            what: flag.to_owned(),
            reason: format!("it is given {} times", long.got),
            remedy: format!("a container has at most {} clients", long.most),
        })
    };
    let update = Update {
        add_clients: bounded("--client", args.add)?,
        remove_clients: bounded("--remove-client", args.remove)?,
        on_site_loss: args.on_site_loss,
        checkpoint_every_ms: args.checkpoint_every,
        constraints: args.constraints.into(),
    };
    let (name, options) = (&args.container, args.policy.options());
    let port_home = args.revision.port_home().cloned();
    let request =
        args.revision.request()?.map(|request| Revise { dry_run: args.dry_run, timeout_ms: args.timeout, ..request });
    let protection =
        Update { on_site_loss: args.on_site_loss, checkpoint_every_ms: args.checkpoint_every, ..Update::default() };
    let only_protects = update == protection && request.is_none() && options == FleetOptions::default();
    let (fleet, key) = match subjects::find(api, name, &args.scope).await? {
        // Without a flag, another tenant's container or fleet of this name goes before the project.
        Subject::Project(_) if !args.scope.all && args.scope.tenant.is_none() && names_a_service(api, name).await? => {
            (fleets::named(api, name).await?.map(Box::new), name.clone())
        }
        Subject::Project(parts) if only_protects => {
            return project::protect(api, &parts, &update, args.wait, out).await;
        }
        Subject::Project(_) => {
            return Err(CliError::Input {
                what: name.to_owned(),
                reason: "it is a project, of which `update` changes only the protection".to_owned(),
                remedy: "name a service as `godwit ps` lists it, or edit the Compose file and run `godwit apply`"
                    .to_owned(),
            });
        }
        Subject::Fleet { fleet, .. } => (Some(fleet), name.clone()),
        Subject::Container { key, hides_project } => {
            if hides_project && only_protects {
                out.remark(&format!("note: {name} is a container; `--all` updates the project {name}"));
            }
            (None, key)
        }
    };
    let name = &key;
    if let Some(fleet) = fleet {
        let revise = request.or(args.dry_run.then(|| Revise { dry_run: true, ..Revise::default() }));
        return fleet_changes::run(api, Some(&fleet), &fleet_change(revise, update, options)?, args.wait, out).await;
    }
    let (start_first, roll_back) = single_policy(name, options, request.is_some())?;
    let Some(request) = request else {
        let (updated, summary) = update_placement(api, name, &update, out).await?;
        return out.show(&updated, |_| format!("{summary}\n"));
    };
    let request = Revise { start_first, roll_back, ..request };
    if update != Update::default() {
        // The check comes first, so that a mistake in either part changes nothing.
        revise(api, name, "revisions", &Revise { dry_run: true, ..request.clone() }, out).await?;
        out.remark(&update_placement(api, name, &update, out).await?.1);
    }
    let revised = revise(api, name, "revisions", &request, out).await?;
    report(name, &revised, out)?;
    note_if_pending(api, &revised, out).await;
    if let (Some(home), RevisionOutcome::Updated | RevisionOutcome::Unchanged) = (port_home, revised.outcome) {
        port_home::await_open(api, revised.container, &home).await?;
    }
    Ok(())
}

async fn names_a_service(api: &ApiClient, name: &str) -> Result<bool, CliError> {
    let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    Ok(containers.iter().any(|one| !one.foreign && (one.name == name || one.fleet.as_deref() == Some(name))))
}

fn fleet_change(revise: Option<Revise>, update: Update, options: FleetOptions) -> Result<ChangeFleet, CliError> {
    let Update { add_clients, remove_clients, on_site_loss, checkpoint_every_ms, constraints } = update;
    if !add_clients.is_empty() || !remove_clients.is_empty() {
        return Err(CliError::Verdict("a fleet follows no clients: bind them to a member, by its id".to_owned()));
    }
    Ok(ChangeFleet { revise, options, constraints, on_site_loss, checkpoint_every_ms, ..ChangeFleet::default() })
}

/// Of a fleet's flags a single container takes only these two, for this update: whether it starts first, and is always rolled back.
fn single_policy(name: &str, mut options: FleetOptions, has_revision: bool) -> Result<(bool, bool), CliError> {
    let action = options.update.failure_action.take_if(|action| has_revision && *action == FailureAction::Rollback);
    let order = options.update.order.take_if(|_| has_revision).and(options.rollback.order.take());
    if options != FleetOptions::default() {
        return Err(CliError::Input {
            what: name.to_owned(),
            reason: "it is no fleet, and so keeps no policy of updates or replicas".to_owned(),
            remedy: "`godwit fleets` lists the fleets; give `--update-order` or `--update-failure-action rollback` together with the change".to_owned(),
        });
    }
    Ok((order == Some(UpdateOrder::StartFirst), action.is_some()))
}

/// Changes clients, constraints and protection, and describes the result.
async fn update_placement(
    api: &ApiClient,
    name: &str,
    update: &Update,
    out: Out,
) -> Result<(Updated, String), CliError> {
    let updated: Updated = api.post(&["v1", "containers", name, "update"], update).await?;
    if update.on_site_loss.is_some_and(|action| action.is_wait()) {
        eprintln!("note: {}", godwit_api::lasting::protection_ends(name, "the update turns it off"));
    }
    let container: ContainerView = api.get(&["v1", "containers", &updated.container.to_string()], &[]).await?;
    if let Some(fleet) = container.fleet.as_ref().filter(|_| update.on_site_loss.is_some_and(|its| !its.is_wait())) {
        eprintln!(
            "note: a member that replaces {name} is not protected; `godwit update {fleet}` protects the whole fleet"
        );
    }
    let summary = if !update.constraints.is_empty() {
        warn_if_excluded(&container, out);
        format!(
            "{name} updated; its constraints: {}",
            container.confinement.as_ref().map_or("none", |its| &its.summary)
        )
    } else if update.add_clients.is_empty() && update.remove_clients.is_empty() {
        protection_summary(name, update.on_site_loss)
    } else if updated.clients.is_empty() {
        format!("clients of {name}: none")
    } else {
        format!("clients of {name}: {}", updated.clients.iter().map(short).collect::<Vec<_>>().join(", "))
    };
    Ok((updated, summary))
}

/// Describes an update of only the protection. The container's view may not show that yet.
fn protection_summary(name: &str, on_site_loss: Option<OnSiteLoss>) -> String {
    match on_site_loss {
        Some(OnSiteLoss::Wait) => format!("{name} updated; it has no standby, and waits for its site if that is lost"),
        Some(_) => format!("{name} updated; `godwit ps` shows its standby"),
        None => format!("{name} updated"),
    }
}

async fn note_if_pending(api: &ApiClient, revised: &Revised, out: Out) {
    if revised.outcome != RevisionOutcome::Updated || out.json {
        return;
    }
    let found = api.get::<ContainerView>(&["v1", "containers", &revised.container.to_string()], &[]).await.ok();
    if let Some(note) = pending_note(found.as_slice()) {
        out.remark(&note);
    }
}

/// Prints an outcome, and fails if the revision has.
fn report(name: &str, revised: &Revised, out: Out) -> Result<(), CliError> {
    let plain = |text: &String| text.replace(char::is_control, " ");
    let (number, changes) = (revised.revision, plain(&revised.changes.join(", ")));
    let how = match revised.restarts {
        true if revised.recreates => "in a recreated container",
        true => "with a restart",
        false => "without a restart",
    };
    out.show(revised, |revised| match revised.outcome {
        RevisionOutcome::Unchanged => format!("{name} is unchanged, at revision {number}\n"),
        RevisionOutcome::Planned => format!("{name} would be updated {how}: {changes}\n"),
        RevisionOutcome::Updated => format!("{name} is at revision {number}, {how}: {changes}\n"),
        RevisionOutcome::Waiting if revised.recreates => format!("{name} is updated after its run, {how}: {changes}\n"),
        RevisionOutcome::Waiting => format!("{name} is updated after its run: {changes}\n"),
        RevisionOutcome::RolledBack => format!("{name} is back at revision {number}\n"),
    })?;
    revised.notes.iter().for_each(|note| out.remark(&format!("note: {}", plain(note))));
    if !revised.log.is_empty() {
        out.remark("the end of its log at the failure:");
        revised.log.iter().for_each(|line| out.remark(&format!("  {}", plain(line))));
    }
    let failed = |reason| Err(CliError::Verdict(format!("the new revision was rolled back: {}", plain(reason))));
    revised.reason.as_ref().map_or(Ok(()), failed)
}

/// Arguments of `godwit rollback`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit rollback web
  godwit rollback web --to 3

The data in its volumes is not rolled back. During an update, the command cancels that.")]
pub struct RollbackArgs {
    /// Container name, id or unique id prefix, or a fleet's name
    pub container: String,
    /// The revision, as `godwit history` lists it [default: the one before]
    #[arg(long, value_name = "N")]
    pub to: Option<u32>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// `godwit rollback`.
pub async fn rollback(api: &ApiClient, args: &RollbackArgs, out: Out) -> Result<(), CliError> {
    if let Some(fleet) = fleets::named(api, &args.container).await? {
        let request = ChangeFleet { rollback: Some(Rollback { to: args.to }), ..ChangeFleet::default() };
        return fleet_changes::run(api, Some(&fleet), &request, args.wait, out).await;
    }
    let revised = revise(api, &args.container, "rollback", &Rollback { to: args.to }, out).await?;
    report(&args.container, &revised, out)?;
    note_if_pending(api, &revised, out).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_update_that_protects_promises_a_standby() {
        for (action, has_standby) in [(Some(OnSiteLoss::Resume), true), (Some(OnSiteLoss::Wait), false), (None, false)]
        {
            assert_eq!(protection_summary("db", action).contains("shows its standby"), has_standby);
        }
    }
}
