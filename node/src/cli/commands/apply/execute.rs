//! Carries out a checked plan, in the order of the services' dependencies.

use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::json;

use super::conflicts::{group_of, joins};
use super::plan::{Plan, Step, changes_constraints};
use super::{Action, ApplyArgs, addresses, containers_of, joiners_first, of_service, remove, request, spec_of};
use crate::api::view::{ContainerView, Health, OnSiteLoss};
use crate::cli::client::ApiClient;
use crate::cli::commands::{deploy, volumes};
use crate::cli::compose::Condition;
use crate::cli::error::CliError;
use crate::cli::output::Out;

const POLL: Duration = Duration::from_millis(250);

pub(super) async fn execute(
    api: &ApiClient,
    project: &str,
    plan: &mut Plan<'_>,
    args: &ApplyArgs,
    out: Out,
) -> Result<(), CliError> {
    fill_all(api, &mut plan.steps, out).await?;
    let changed = change_all(api, project, plan, args, out).await;
    for step in &mut plan.steps {
        bring_back(api, step, out).await;
    }
    changed
}

/// Runs a service as before, if its container was removed and has got no successor.
async fn bring_back(api: &ApiClient, step: &mut Step<'_>, out: Out) {
    let (Some(old), name) = (step.removed.take(), step.service.container_name()) else { return };
    let was_running = old.view.exit_code.is_none();
    if let Some(former) = request::former(old, &step.wanted).filter(|_| was_running) {
        match deploy::submit(api, &former, out).await {
            Ok(_) => return eprintln!("note: {name} runs again with its former image and options"),
            Err(error) => eprintln!("note: {name} cannot run as before either: {error}"),
        }
    }
    eprintln!("note: the former {name} is removed; the next `apply` gives its volumes to a new one");
}

async fn change_all(
    api: &ApiClient,
    project: &str,
    plan: &mut Plan<'_>,
    args: &ApplyArgs,
    out: Out,
) -> Result<(), CliError> {
    joiners_first(api, &mut plan.orphans).await;
    for orphan in &plan.orphans {
        remove_joiners(api, &orphan.name, &mut plan.steps).await?;
        remove(api, orphan).await?;
    }
    for index in 0..plan.steps.len() {
        let Step { service, action, .. } = plan.steps[index];
        let is_new = |name: &String| {
            plan.steps.iter().any(|step| step.action.deploys() && step.service.container_name() == *name)
        };
        let is_due = |(name, condition): &&(String, Condition)| {
            action != Action::Unchanged || *condition == Condition::Completed && is_new(name)
        };
        for (container, condition) in Vec::from_iter(service.depends_on.iter().filter(is_due)) {
            await_condition(api, project, container, *condition, args, out).await?;
        }
        carry_out(api, &mut plan.steps[index..], out).await.map_err(|error| of_service(service, error))?;
    }
    Ok(())
}

/// Copies all files before any container changes, because a full disk or a guest's limit shows only here.
async fn fill_all(api: &ApiClient, steps: &mut [Step<'_>], out: Out) -> Result<(), CliError> {
    for index in 0..steps.len() {
        let Step { service, wanted, fill, .. } = &mut steps[index];
        fill.copy(api, wanted, out).await.map_err(|error| of_service(service, error))?;
        // A new volume fixes the site of its whole group.
        let (Some(group), site) = (group_of(&wanted.options).map(str::to_owned), wanted.site.clone()) else { continue };
        for member in steps.iter_mut().filter(|step| group_of(&step.wanted.options) == Some(group.as_str())) {
            member.wanted.site = member.wanted.site.take().or(site.clone());
        }
    }
    Ok(())
}

/// Carries out the first step. The containers that later steps replace go now if they are in its way.
async fn carry_out(api: &ApiClient, steps: &mut [Step<'_>], out: Out) -> Result<(), CliError> {
    if !steps[0].action.deploys() {
        return change_in_place(api, &steps[0]).await;
    }
    for index in (0..steps.len()).rev() {
        let old = steps[index].old.as_ref().filter(|_| steps[index].action.deploys());
        if old.is_some_and(|old| index == 0 || old.obstructs(&steps[0].wanted).is_some()) {
            remove_joiners(api, &steps[index].service.container_name(), steps).await?;
            remove_old(api, &mut steps[index]).await?;
        }
    }
    addresses::ask_for_former(steps);
    // Since the checks, a container may have moved with its volumes, or away from its new ones.
    let Step { wanted, fill, action, .. } = &mut steps[0];
    if *action == Action::Created && !wanted.options.named_volumes.is_empty() {
        volumes::follow_volumes(api, wanted, |_| true, out).await?;
    }
    fill.copy(api, wanted, out).await?;
    let container = deploy::submit(api, wanted, out).await?;
    addresses::note_change(steps, &container);
    steps[0].removed = None;
    deploy::warn_if_too_large(api, &container, out).await;
    steps[0].wanted.site = Some(container.owner_name);
    Ok(())
}

/// A group keeps its protection while members are replaced, so a file that asks for none must end it.
async fn end_unwanted_protection(api: &ApiClient, Step { wanted, old, .. }: &Step<'_>) -> Result<(), CliError> {
    let protected = old.as_ref().filter(|old| old.spec.options.group.is_some() && old.view.protection.is_some());
    if let Some(old) = protected.filter(|_| wanted.on_site_loss == OnSiteLoss::Wait) {
        let path = ["v1", "containers", &old.view.container.to_string(), "update"];
        api.post_empty(&path, &json!({ "on_site_loss": OnSiteLoss::Wait })).await?;
        eprintln!("note: the group of {} is no longer protected: the file sets no `on_site_loss`", old.view.name);
    }
    Ok(())
}

async fn change_in_place(api: &ApiClient, Step { wanted, old, action, .. }: &Step<'_>) -> Result<(), CliError> {
    let Some(old) = old.as_ref().map(|old| &old.view).filter(|_| *action != Action::Unchanged) else { return Ok(()) };
    let id = old.container.to_string();
    if changes_constraints(api, wanted, old).await? {
        api.post_empty(&["v1", "containers", &id, "update"], &json!({ "constraints": wanted.constraints })).await?;
        let changed: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
        if changed.confinement.is_some_and(|its| its.violation.is_some()) {
            eprintln!("note: {0} is at an excluded site until `godwit migrate {0}`", old.name);
        }
    }
    if *action == Action::Restarted {
        api.act(Method::POST, &["v1", "containers", &id, "stop"], &[]).await?;
    }
    if matches!(action, Action::Started | Action::Restarted) {
        api.act(Method::POST, &["v1", "containers", &id, "start"], &[]).await?;
    }
    Ok(())
}

async fn remove_joiners(api: &ApiClient, provider: &str, steps: &mut [Step<'_>]) -> Result<(), CliError> {
    for step in steps {
        if step.action.deploys() && step.old.as_ref().is_some_and(|old| joins(&old.spec.options, provider)) {
            remove_old(api, step).await?;
        }
    }
    Ok(())
}

async fn remove_old(api: &ApiClient, step: &mut Step<'_>) -> Result<(), CliError> {
    end_unwanted_protection(api, step).await?;
    let Some(id) = step.old.as_ref().map(|old| old.view.container.to_string()) else { return Ok(()) };
    // A stopped container moves no more, so its volumes stay at this site.
    api.act(Method::POST, &["v1", "containers", &id, "stop"], &[]).await?;
    let stopped: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
    volumes::follow_owner(api, &mut step.wanted, &stopped).await?;
    api.act(Method::DELETE, &["v1", "containers", &id], &[("force", true.to_string())]).await?;
    step.removed = step.old.take();
    Ok(())
}

async fn await_condition(
    api: &ApiClient,
    project: &str,
    name: &str,
    condition: Condition,
    args: &ApplyArgs,
    out: Out,
) -> Result<(), CliError> {
    let (until, bar) =
        (Instant::now() + Duration::from_millis(args.timeout.0), out.progress(&format!("wait for {name}")));
    let failure = loop {
        let all = containers_of(api, project, args.project.tenant.as_deref()).await?;
        let Some(found) = all.into_iter().find(|one| one.name == name) else {
            break Some("is not deployed".to_owned());
        };
        match (condition, found.health, found.exit_code) {
            (Condition::Started, ..)
            | (Condition::Healthy, Some(Health::Healthy), _)
            | (Condition::Completed, _, Some(0)) => break None,
            (Condition::Healthy, Some(Health::Unhealthy), _) => break Some("is unhealthy".to_owned()),
            (_, _, Some(code)) => break Some(format!("has exited with code {code}")),
            (Condition::Healthy, None, _) => {
                let spec = spec_of(api, &found).await?;
                if spec.options.health.and_then(|check| check.command).is_none_or(|command| command.is_empty()) {
                    break Some("has no health check".to_owned());
                }
            }
            _ => {}
        }
        if Instant::now() > until {
            break Some("is not ready after `--timeout`".to_owned());
        }
        tokio::time::sleep(POLL).await;
    };
    bar.finish_and_clear();
    failure.map_or(Ok(()), |failure| {
        Err(CliError::Verdict(format!(
            "another service depends on {name}, which {failure}; see `godwit logs {name}`, and apply again"
        )))
    })
}
