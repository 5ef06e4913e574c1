//! `godwit ps` and `rm`: list and remove containers.

use std::collections::BTreeMap;

use clap::Args;
use godwit_api::view::{
    BackupStatus, ContainerView, EndCause, FleetView, MemoryLossView, ProtectionView, SiteView, SpecView, TakeoverView,
};
use godwit_project::client::containers::note_removal;
use godwit_project::client::{ApiClient, fleets, volumes};
use godwit_project::deployment::ports;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::layout::{Layout, NarrowColumns};
use godwit_project::terminal::output::table::{bytes, cores, or_dash, short, shown, span};
use godwit_protocol::Time;
use godwit_protocol::version::RELEASE_5_RULES;
use reqwest::Method;

use crate::cli::container_text::{done, state, warn_if_excluded};
use crate::cli::several::Failures;

/// Arguments of `godwit ps`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit ps\n  godwit ps --wide\n  godwit ps --local --json")]
pub struct PsArgs {
    /// List only this site's containers
    #[arg(long)]
    pub local: bool,
    /// Show all columns and whole names on a terminal, as piped output does
    #[arg(long)]
    pub wide: bool,
}

/// `godwit ps`.
pub async fn ps(api: &ApiClient, args: &PsArgs, out: Out) -> Result<(), CliError> {
    let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[("local", args.local.to_string())]).await?;
    out.show(&containers, |containers| containers_table(containers, out.layout(args.wide), api.answered_at()))?;
    if !out.json {
        group_lines(&containers).iter().for_each(|summary| out.remark(summary));
    }
    for container in containers.iter().filter(|_| !out.json) {
        if let ContainerView { name, revision, updating: true, .. } = container {
            out.remark(&format!(
                "{name} is being updated to revision {revision}; `godwit rollback {name}` cancels that"
            ));
        } else if let Some(activity) = &container.activity {
            out.remark(&format!("{} {activity}", container.name).replace(char::is_control, " "));
        }
        if let Some(line) = ending_line(container) {
            out.remark(&line.replace(char::is_control, " "));
        }
        if let Some(problem) = container.protection.as_ref().and_then(|protection| protection.problem.as_ref()) {
            out.remark(&format!("{}: {}", container.name, problem.replace(char::is_control, " ")));
        }
        if let Some(BackupStatus { problem: Some(problem), remedy, .. }) = &container.backup {
            let remedy = remedy.as_ref().map(|remedy| format!("; {remedy}")).unwrap_or_default();
            out.remark(&format!("backup of {}: {problem}{remedy}", container.name).replace(char::is_control, " "));
        }
        warn_if_excluded(container, out);
        if let Some(site) = &container.returns_to {
            out.remark(&format!(
                "{} was drained from {site}, and returns once it can move there unharmed; `migrate` cancels that",
                container.name
            ));
        }
        ports::refusal_lines(&container.name, &container.ports).iter().for_each(|line| out.remark(line));
        if let Some(TakeoverView { record, from_name, possible_second_copy, .. }) = &container.takeover {
            let risk = if *possible_second_copy { ", possible second copy" } else { "" };
            out.remark(&format!(
                "{} was taken from {from_name}{risk}: `godwit timeline {}`",
                container.name,
                short(record)
            ));
        }
        if let Some(MemoryLossView { record, at_ms, site_name, reason, .. }) = &container.memory_loss {
            out.remark(&format!(
                "{} lost its memory {} ago at {site_name}: {}; `godwit timeline {}`",
                container.name,
                span(api.answered_at().since(*at_ms)),
                reason.replace(char::is_control, " "),
                short(record)
            ));
        }
    }
    Ok(())
}

/// The reason for a container's failure, with the remedy.
fn ending_line(container: &ContainerView) -> Option<String> {
    match container {
        ContainerView { name, waits_for: Some(awaited), schedule: Some(_), .. } => {
            Some(format!("{name} has a run due, and waits for {awaited}"))
        }
        ContainerView { name, waits_for: Some(awaited), ending: Some(ending), .. } => {
            Some(format!("{name} {}, and waits for {awaited}", ending.summary))
        }
        ContainerView { name, waits_for: Some(awaited), .. } => Some(format!("{name} waits for {awaited}")),
        ContainerView { name, awake_because: Some(why), ending: None, .. } => {
            Some(format!("{name} stays awake because {why}"))
        }
        ContainerView { name, ending: Some(ending), .. } => {
            let remedy = ending.remedy.as_ref().map(|remedy| format!(": {remedy}")).unwrap_or_default();
            ending.is_failure().then(|| format!("{name} {}{remedy}", ending.summary))
        }
        ContainerView { name, exit_code: Some(code), restarts: restarts @ 1.., .. } => {
            Some(format!("{name} exited with code {code} after {restarts} restart(s): `godwit logs {name}`"))
        }
        _ => None,
    }
}

/// A line for each group, with its members.
fn group_lines(containers: &[ContainerView]) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for (one, group) in containers.iter().filter_map(|one| Some((one, one.group.as_ref()?))) {
        groups.entry((&group.name, group.leader)).or_default().push(&one.name);
    }
    groups.values_mut().for_each(|members| members.sort_unstable());
    groups.iter().map(|((name, _), members)| format!("group {name}: {}", members.join(", "))).collect()
}

pub(in crate::cli) fn containers_table(containers: &[ContainerView], layout: Layout, now: Time) -> String {
    let mut containers: Vec<_> = containers.iter().collect();
    containers.sort_by_key(|one| (&one.name, &one.tenant, one.container));
    let row = |container: &ContainerView| {
        let usage = container.usage.as_ref();
        let word = if container.paused {
            "paused".to_owned()
        } else if container.asleep {
            "asleep".to_owned()
        } else if layout == Layout::Piped {
            state(container.state).to_owned()
        } else {
            state_with_exit(container)
        };
        vec![
            container.name.clone(),
            short(&container.container),
            container.image.clone(),
            container.owner_name.clone(),
            if container.pending_since_ms.is_some() { format!("{word} (pending)") } else { word },
            container.mode.name().to_owned(),
            container.address.to_string(),
            or_dash(container.address_v6.map(|address| address.to_string())),
            match usage {
                Some(usage) => format!("{} / {}", cores(usage.cpu_m), shown(container.cpu_m, cores)),
                None => shown(container.cpu_m, cores),
            },
            match usage {
                Some(usage) => format!("{} / {}", bytes(usage.memory_bytes), shown(container.memory_bytes, bytes)),
                None => shown(container.memory_bytes, bytes),
            },
            crate::cli::container_text::gpus(container.gpu, container.devices.as_ref().map(|it| it.each)),
            span(container.max_delay_ms),
            container.epoch.0.saturating_sub(1).to_string(),
            or_dash(container.exit_code.map(|code| code.to_string())),
            or_dash(container.tenant.clone()),
            or_dash(container.health.map(|health| format!("{health:?}").to_lowercase())),
            container.restarts.to_string(),
            or_dash(container.protection.as_ref().map(standby)),
            or_dash(container.confinement.as_ref().map(|its| its.summary.clone())),
            or_dash(ports::summary(&container.ports)),
            or_dash(container.backup.as_ref().map(|status| last_backup(status, now))),
            or_dash(container.lan_address.map(|address| address.to_string())),
        ]
    };
    let headings = [
        "NAME",
        "CONTAINER",
        "IMAGE",
        "SITE",
        "STATE",
        "MODE",
        "ADDRESS",
        "IPV6",
        ">CPU",
        ">MEMORY",
        ">GPU",
        ">MAX DELAY",
        ">MOVES",
        ">EXIT",
        "TENANT",
        "HEALTH",
        ">RESTARTS",
        "STANDBY",
        "CONSTRAINTS",
        "PORTS",
        "BACKUP",
        "LAN",
    ];
    let narrow = NarrowColumns {
        required: &["NAME", "CONTAINER", "SITE", "STATE", "ADDRESS"],
        optional: &["LAN", "STANDBY", "BACKUP", "HEALTH", "RESTARTS", "TENANT", "PORTS", "IMAGE", "MEMORY", "CPU"],
    };
    layout.table(&headings, &containers.into_iter().map(row).collect::<Vec<_>>(), &narrow)
}

/// A container's state, in which a crash differs from a stop. Where no cause is reported, a code
/// that `godwit stop` also gives (success, SIGKILL, SIGTERM) is never called a crash.
fn state_with_exit(container: &ContainerView) -> String {
    if container.updating {
        return "updating".to_owned();
    }
    if let Some(ending) = container.ending.as_ref().filter(|its| its.is_problem || container.exit_code.is_some()) {
        if container.schedule.is_some() && ending.cause == EndCause::Completed {
            return "scheduled".to_owned();
        }
        let code = ending.exit_code.filter(|_| ending.cause == EndCause::Crashed && !ending.crash_loop);
        return code.map_or_else(|| ending.label.clone(), |code| format!("{} ({code})", ending.label));
    }
    match (container.exit_code, container.restarts) {
        (None, _) | (Some(0 | 137 | 143), 0) => state(container.state).to_owned(),
        (Some(code @ (0 | 137 | 143)), _) => format!("exited ({code})"),
        (Some(code), _) => format!("crashed ({code})"),
    }
}

/// The age of the last backup, and whether a later one has failed.
fn last_backup(status: &BackupStatus, now: Time) -> String {
    let age = status.last_ms.map_or_else(|| "none yet".to_owned(), |last| format!("{} old", span(now.since(last))));
    if status.problem.is_some() { format!("failing ({age})") } else { age }
}

/// The site that has the copy, with the copy's age or the wait of commits; or else the standby.
fn standby(protection: &ProtectionView) -> String {
    let name = protection.copy_site_name.as_ref().or(protection.standby_name.as_ref());
    match (name, protection.copy_age_ms.filter(|_| protection.protected)) {
        (Some(name), Some(age)) => match (protection.in_step, protection.commit_wait_us) {
            (_, Some(wait)) => format!("{name} (in step, commits wait {}.{} ms)", wait / 1000, wait / 100 % 10),
            (Some(true), None) => format!("{name} (in step, {} old)", span(age)),
            _ => format!("{name} ({} old)", span(age)),
        },
        (Some(name), None) => format!("{name} (not protected)"),
        (None, _) => "not protected".to_owned(),
    }
}

/// Arguments of `godwit rm`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit rm cam\n  godwit rm --force 3fa9 77c1")]
pub struct RmArgs {
    /// Container name, id or unique id prefix, or a fleet's name
    #[arg(required = true, value_name = "CONTAINER")]
    pub containers: Vec<String>,
    /// Remove a container even if it is running
    #[arg(long, short)]
    pub force: bool,
    /// Also delete its volumes without a name, which are otherwise kept. Named volumes always stay
    #[arg(long, short)]
    pub volumes: bool,
}

/// `godwit rm`.
pub async fn remove(api: &ApiClient, args: &RmArgs, out: Out) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for container in &args.containers {
        let fleet = fleets::named(api, container).await;
        let ending = ending_with(api, container, fleet.as_ref().ok().and_then(Option::as_ref)).await;
        let prefixes = if args.volumes { unnamed_prefixes(api, &ending).await? } else { Vec::new() };
        if !args.volumes {
            check_volumes_stay(api, &ending).await?;
        }
        let answer = match fleet {
            Ok(Some(fleet)) => fleets::remove(api, &fleet, args.force, out).await,
            Ok(None) => {
                api.act(Method::DELETE, &["v1", "containers", container], &[("force", args.force.to_string())]).await
            }
            Err(error) => Err(error),
        };
        if failures.check(container, answer)?.is_some() {
            ending.iter().for_each(note_removal);
            match ending.first().filter(|_| args.volumes) {
                Some(first) => volumes::remove_unnamed(api, first.tenant.as_deref(), &prefixes, out).await?,
                None if args.volumes => out.remark(&format!("note: {container} has no volumes that end with it")),
                None => {}
            }
            done(out, container, "removed")?;
        }
    }
    failures.finish()
}

/// Refuses to remove a container at a site of 0.4.0, which keeps volumes without a name only for a project.
async fn check_volumes_stay(api: &ApiClient, containers: &[ContainerView]) -> Result<(), CliError> {
    for one in containers.iter().filter(|one| !one.local && one.project.is_none()) {
        // A tenant's user may not list the sites.
        let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await.unwrap_or_default();
        let owner = sites.into_iter().find(|site| site.site == one.owner).and_then(|site| site.announced);
        if let Some(old) = owner.filter(|owner| owner.newest_rules < RELEASE_5_RULES) {
            return Err(CliError::Input {
                what: format!("the container `{}`", one.name),
                reason: format!(
                    "{} runs Godwit {}, which would delete its volumes without a name",
                    one.owner_name, old.version
                ),
                remedy: "upgrade that site first, or accept that with `--volumes`".to_owned(),
            });
        }
    }
    Ok(())
}

/// The prefixes under which these containers leave their volumes without a name.
async fn unnamed_prefixes(api: &ApiClient, containers: &[ContainerView]) -> Result<Vec<String>, CliError> {
    let mut prefixes = Vec::new();
    for one in containers {
        let spec: SpecView = api.get(&["v1", "containers", &one.container.to_string(), "spec"], &[]).await?;
        prefixes.push(spec.options.unnamed_prefix(&one.name, one.container));
    }
    Ok(prefixes)
}

/// The containers that a removal ends for good. A fleet creates a single removed member again.
async fn ending_with(api: &ApiClient, name: &str, fleet: Option<&FleetView>) -> Vec<ContainerView> {
    let Some(fleet) = fleet else {
        let found = api.get::<ContainerView>(&["v1", "containers", name], &[]).await;
        return found.into_iter().filter(|one| one.fleet.is_none()).collect();
    };
    let mut all: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await.unwrap_or_default();
    all.retain(|one| fleet.slots.iter().any(|slot| slot.container == Some(one.container)));
    all
}

#[cfg(test)]
mod tests {
    use godwit_api::fake;
    use godwit_project::client::containers::pending_note;
    use godwit_protocol::Time;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pending_change_shows_with_the_state_and_in_one_note() {
        let mut all = fake::containers();
        assert_eq!(pending_note(&all), None);
        (all[0].pending_since_ms, all[1].pending_since_ms) = (Some(Time(1)), Some(Time(2)));
        for layout in [Layout::Narrow, Layout::Wide, Layout::Piped] {
            assert_eq!(containers_table(&all, layout, Time(0)).matches("running (pending)").count(), 2);
        }
        assert!(pending_note(&all).unwrap().contains("cam, redis is pending"));
    }

    #[test]
    fn a_container_that_waits_says_for_what() {
        let mut cam = ContainerView { waits_for: Some("the ledger".to_owned()), ..fake::containers().remove(0) };
        assert_eq!(ending_line(&cam).unwrap(), "cam waits for the ledger");
        let ending = json!({
            "cause": "interrupted", "label": "interrupted", "is_problem": true, "crash_loop": false, "failures": 0,
            "summary": "was ended by a reboot of its site",
        });
        cam.ending = Some(serde_json::from_value(ending).unwrap());
        assert_eq!(ending_line(&cam).unwrap(), "cam was ended by a reboot of its site, and waits for the ledger");
    }
}
