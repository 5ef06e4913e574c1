//! Carries out a checked plan, in the order of the services' dependencies.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ChangeOutcome, ContainerState, ContainerView, EndingView, Health, OnSiteLoss, Update};
use reqwest::Method;
use tokio::sync::RwLock;

use super::conflicts::{group_of, joins};
use super::containers::{containers_of, joiners_first, remove, spec_of};
use super::plan::{Plan, Step, changes_constraints};
use super::{Action, ApplyFlags, addresses, jobs, of_service, restore, summary};
use crate::client::{ApiClient, containers, first_second, volumes};
use crate::compose::Condition;
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

const POLL: Duration = Duration::from_millis(250);

/// The length of the run that ends a crash loop, as a site judges it.
const STEADY: Duration = Duration::from_secs(60);

/// The most containers that are created side by side. An engine mostly waits for the kernel while it starts one.
const AT_ONCE: usize = 4;

/// The most containers that are watched side by side. Each watch holds one of the log streams that a site allows a user.
const WATCHED_AT_ONCE: usize = 24;

/// Read while a site creates a container. A site completes that for a client that has left, so an interrupted run waits for it.
pub(super) static CREATING: RwLock<()> = RwLock::const_new(());

pub(super) async fn execute(
    api: &ApiClient,
    project: &str,
    plan: &mut Plan<'_>,
    flags: &ApplyFlags,
    out: Out,
) -> Result<(), CliError> {
    for step in &plan.steps {
        if step.action.deploys() && (flags.leave_volumes || step.service.deploy.site.is_some()) {
            volumes::supersede_others(api, &step.wanted, flags.leave_volumes, out).await?;
        }
    }
    jobs::put_recreated_last(&mut plan.steps);
    fill_all(api, &mut plan.steps, out).await?;
    let changed = change_all(api, project, plan, flags, out).await;
    restore::bring_back_all(api, &mut plan.steps, out).await;
    changed
}

async fn change_all(
    api: &ApiClient,
    project: &str,
    plan: &mut Plan<'_>,
    flags: &ApplyFlags,
    out: Out,
) -> Result<(), CliError> {
    joiners_first(api, &mut plan.orphans).await;
    let (last, first): (Vec<_>, Vec<_>) = plan.orphans.iter().cloned().partition(|one| plan.can_go_last(one));
    plan.orphans = first.iter().chain(&last).cloned().collect();
    for orphan in &first {
        remove_joiners(api, &orphan.name, &mut plan.steps, out).await?;
        remove(api, orphan).await?;
        plan.orphans_removed += 1;
    }
    plan.fleets.remove_leaving(api, out).await?;
    let (mut created_until, mut incomplete) = (0, None);
    for index in 0..plan.steps.len() {
        if index >= created_until {
            created_until = index + create_independent(api, &mut plan.steps[index..], out).await?;
        }
        if index < created_until {
            continue;
        }
        let Step { service, action, .. } = plan.steps[index];
        let changes =
            action != Action::Unchanged || plan.steps[index].fleet.as_ref().is_some_and(|fleet| fleet.renews());
        let is_due = |(name, condition): &&(String, Condition)| {
            let awaited = plan.steps.iter().find(|step| step.service.container_name() == *name);
            let is_new_job = *condition == Condition::Completed && awaited.is_some_and(|step| step.action.deploys());
            // After a revision, this site may still show the former process's health or exit code.
            // A fleet's further replicas have no step.
            awaited.map_or(plan.skipped.has(name), |step| !step.has_passed) && (changes || is_new_job)
        };
        for (container, condition) in Vec::from_iter(service.depends_on.iter().filter(is_due)) {
            let Some(failure) = await_condition(api, project, container, *condition, flags, out).await? else {
                continue;
            };
            let awaited = plan.steps.iter().find(|step| step.service.container_name() == *container);
            if awaited.is_none_or(|step| !service.optional_dependencies.contains(&step.service.name)) {
                return Err(CliError::Verdict(format!(
                    "another service depends on {container}, which {failure}; see `godwit logs {container}`, and apply again"
                )));
            }
            eprintln!("warning: {} goes on without {container}, which {failure}", service.name);
        }
        plan.steps[index].outcome = Some(ChangeOutcome::Failed);
        let changed = match action {
            _ if plan.steps[index].fleet.is_some() => plan.steps[index]
                .change_fleet(api, flags, out)
                .await
                .map(|failure| incomplete = incomplete.take().or(failure)),
            Action::Created | Action::Recreated => create(api, &mut plan.steps[index..], out).await,
            _ => change_in_place(api, &mut plan.steps[index], flags, out).await,
        };
        changed.map_err(|error| of_service(service, error))?;
        plan.steps[index].outcome = Some(ChangeOutcome::Done);
    }
    for orphan in &last {
        remove(api, orphan).await?;
        plan.orphans_removed += 1;
    }
    incomplete.map_or(Ok(()), Err)
}

/// Copies all files before any container changes, because a full disk or a guest's limit shows only here.
async fn fill_all(api: &ApiClient, steps: &mut [Step<'_>], out: Out) -> Result<(), CliError> {
    for index in 0..steps.len() {
        steps[index].copy_from_docker(api, out).await?;
        let Step { service, wanted, fill, action, outcome, fleet, .. } = &mut steps[index];
        fill.copy(api, wanted, out).await.map_err(|error| of_service(service, error))?;
        *outcome = (*action == Action::Unchanged && fleet.is_none()).then_some(ChangeOutcome::Done);
        // A new volume fixes the site of its whole group.
        let (Some(group), site) = (group_of(&wanted.options).map(str::to_owned), wanted.site.clone()) else { continue };
        for member in steps.iter_mut().filter(|step| group_of(&step.wanted.options) == Some(group.as_str())) {
            member.wanted.site = member.wanted.site.take().or(site.clone());
        }
    }
    Ok(())
}

/// Creates the leading steps' containers side by side, if there are many that need no order. Returns their number. After a failure
/// it begins no more, and completes those that it has begun.
async fn create_independent(api: &ApiClient, steps: &mut [Step<'_>], out: Out) -> Result<usize, CliError> {
    // The site chooses a free host port before it takes that.
    let is_independent = |Step { action, service, wanted, .. }: &&Step<'_>| {
        *action == Action::Created
            && service.depends_on.is_empty()
            && group_of(&wanted.options).is_none()
            && wanted.ports.is_empty()
    };
    let count = steps.iter().take_while(is_independent).count();
    if count <= AT_ONCE || steps.iter().any(|step| step.action == Action::Recreated) {
        return Ok(0);
    }
    let (mut waiting, mut running, mut failure) = (steps[..count].chunks_mut(1), FuturesUnordered::new(), None);
    loop {
        let room = if failure.is_none() { AT_ONCE - running.len() } else { 0 };
        running.extend(waiting.by_ref().take(room).map(|step| create_alone(api, step, out)));
        match running.next().await {
            Some(created) => failure = failure.or(created.err()),
            None => return failure.map_or(Ok(count), Err),
        }
    }
}

async fn create_alone(api: &ApiClient, step: &mut [Step<'_>], out: Out) -> Result<(), CliError> {
    let created = create(api, step, out).await;
    step[0].outcome = Some(if created.is_ok() { ChangeOutcome::Done } else { ChangeOutcome::Failed });
    created.map_err(|error| of_service(step[0].service, error))
}

/// Gives the first step a new container. The containers that later steps replace go now if they are in its way.
async fn create(api: &ApiClient, steps: &mut [Step<'_>], out: Out) -> Result<(), CliError> {
    out.remark(&format!("creating {}", steps[0].service.container_name()));
    for index in (0..steps.len()).rev() {
        let old = steps[index].old.as_ref().filter(|_| steps[index].action == Action::Recreated);
        if old.is_some_and(|old| index == 0 || old.obstructs(&steps[0].wanted).is_some()) {
            remove_joiners(api, &steps[index].service.container_name(), steps, out).await?;
            remove_old(api, &mut steps[index], out).await?;
        }
    }
    addresses::ask_for_former(steps);
    // Since the checks, a container may have moved with its volumes, or away from its new ones.
    let Step { wanted, fill, action, .. } = &mut steps[0];
    if *action == Action::Created && !wanted.options.named_volumes.is_empty() {
        volumes::follow_volumes(api, wanted, |_| true, out).await?;
    }
    fill.copy(api, wanted, out).await?;
    let created = api.answered_at();
    let creating = CREATING.read().await;
    let container = containers::deploy(api, wanted, out).await?;
    drop(creating);
    addresses::note_change(steps, &container);
    containers::warn_if_too_large(api, &container, out).await;
    steps[0].wanted.site = Some(container.owner_name.clone());
    steps[0].handover.make_up(api, &container, created).await;
    steps[0].successor = Some(container);
    Ok(())
}

/// A group keeps its protection while members are replaced, so a file that asks for none must end it.
async fn end_unwanted_protection(api: &ApiClient, Step { wanted, old, .. }: &Step<'_>) -> Result<(), CliError> {
    let protected = old.as_ref().filter(|old| old.spec.options.group.is_some() && old.view.protection.is_some());
    if let Some(old) = protected.filter(|_| wanted.on_site_loss == OnSiteLoss::Wait) {
        let path = ["v1", "containers", &old.view.container.to_string(), "update"];
        api.post_empty(&path, &Update { on_site_loss: Some(OnSiteLoss::Wait), ..Update::default() }).await?;
        eprintln!("note: the group of {} is no longer protected: the file sets no `on_site_loss`", old.view.name);
    }
    Ok(())
}

async fn change_in_place(api: &ApiClient, step: &mut Step<'_>, flags: &ApplyFlags, out: Out) -> Result<(), CliError> {
    if step.action == Action::Revised {
        out.remark(&format!("revising {}: {}", step.service.container_name(), summary(&step.change())));
        step.has_passed = step.revise(api, flags, out).await?;
    } else if let Some(old) = &step.old {
        jobs::cancel_waiting_update(api, &old.view).await?;
    }
    let Step { wanted, old, action, restarts, has_passed, .. } = &*step;
    let Some(old) = old.as_ref().map(|old| &old.view).filter(|_| *action != Action::Unchanged) else { return Ok(()) };
    let id = old.container.to_string();
    if changes_constraints(api, wanted, old).await? {
        let update = Update { constraints: wanted.constraints.clone(), ..Update::default() };
        api.post_empty(&["v1", "containers", &id, "update"], &update).await?;
        let changed: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
        if changed.confinement.is_some_and(|its| its.violation.is_some()) {
            eprintln!("note: {0} is at an excluded site until `godwit migrate {0}`", old.name);
        }
    }
    if old.schedule.is_some() {
        // This resumes a stopped job's schedule. Any other start would be a run.
        if !old.is_on_schedule() {
            api.act(Method::POST, &["v1", "containers", &id, "start"], &[]).await?;
        }
        return Ok(());
    }
    if *restarts && !has_passed {
        return Ok(api.act(Method::POST, &["v1", "containers", &id, "restart"], &[]).await?);
    }
    if step.starts_again() {
        api.act(Method::POST, &["v1", "containers", &id, "start"], &[]).await?;
    }
    Ok(())
}

impl Step<'_> {
    /// Whether this run starts the present container outside the trial of a revision.
    fn starts_again(&self) -> bool {
        let is_stopped = self.old.as_ref().is_some_and(|old| old.view.state == ContainerState::Stopped);
        let is_down = self.action == Action::Revised && is_stopped && !self.is_job;
        self.action == Action::Started || (self.restarts || is_down) && !self.has_passed
    }

    /// Watches the container that this step has started, or has found in a crash loop. A job with a schedule has no run yet.
    async fn watch_start(&self, api: &ApiClient) -> Result<(), ApiError> {
        let is_looping = |old: &&ContainerView| old.ending.as_ref().is_some_and(|ending| ending.crash_loop);
        let looping = self.old.as_ref().map(|old| &old.view).filter(is_looping);
        if let Some(looping) = looping.filter(|old| old.schedule.is_none() && !self.has_passed) {
            return await_end_of_loop(api, looping, self.starts_again()).await;
        }
        let old = self.old.as_ref().map(|old| &old.view).filter(|_| self.starts_again());
        match self.successor.as_ref().or(old).filter(|started| started.schedule.is_none()) {
            Some(started) => first_second::watch(api, started, old.and_then(|old| old.ending.as_ref())).await,
            None => Ok(()),
        }
    }
}

/// Waits until a container in a crash loop runs steadily, since this run may have removed the cause. Fails at its next crash.
async fn await_end_of_loop(api: &ApiClient, container: &ContainerView, is_started: bool) -> Result<(), ApiError> {
    let (api, id, begun) = (api.retrying(), container.container.to_string(), Instant::now());
    eprintln!("note: {} was in a crash loop; waiting until it has run for a minute, or crashes again", container.name);
    let mut first = None;
    loop {
        let now: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
        let ending = now.ending.filter(EndingView::is_failure);
        let at = ending.as_ref().and_then(|ending| ending.at_ms);
        let is_new = *first.get_or_insert(at) != at;
        match ending {
            Some(EndingView { summary, remedy, .. }) if is_new || begun.elapsed() > 3 * STEADY => {
                let problem = ApiProblem::new(Kind::Failed, format!("{} keeps failing: it {summary}", container.name));
                return Err(ApiError::Refused(ApiProblem { remedy, ..problem }));
            }
            Some(ending) if ending.is_problem => {}
            // A start resets the site's count of failures.
            _ if is_started && begun.elapsed() < STEADY => {}
            _ => return Ok(()),
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Watches the first second of all containers that a run has started, side by side. One that fails stays deployed.
pub(super) async fn watch_started(api: &ApiClient, steps: &mut [Step<'_>]) -> Result<(), CliError> {
    let (mut watched, mut first) = (Vec::new(), Ok(()));
    for batch in steps.chunks(WATCHED_AT_ONCE) {
        watched.extend(join_all(batch.iter().map(|step| step.watch_start(api))).await);
    }
    for (step, result) in steps.iter_mut().zip(watched) {
        if let Err(error) = result {
            step.outcome = Some(ChangeOutcome::Failed);
            first = first.and(Err(of_service(step.service, error.into())));
        }
    }
    first
}

async fn remove_joiners(api: &ApiClient, provider: &str, steps: &mut [Step<'_>], out: Out) -> Result<(), CliError> {
    for step in steps {
        if step.action == Action::Recreated && step.old.as_ref().is_some_and(|old| joins(&old.spec.options, provider)) {
            remove_old(api, step, out).await?;
        }
    }
    Ok(())
}

async fn remove_old(api: &ApiClient, step: &mut Step<'_>, out: Out) -> Result<(), CliError> {
    end_unwanted_protection(api, step).await?;
    let Some(old) = &mut step.old else { return Ok(()) };
    let id = old.view.container.to_string();
    step.handover.await_end_of_run(api, &old.view, out).await?;
    restore::save_files(api, old, out).await;
    // A stopped container moves no more, so its volumes stay at this site.
    api.act(Method::POST, &["v1", "containers", &id, "stop"], &[]).await?;
    let removal = async {
        let stopped: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
        step.handover.note_stopped_run(api, &old.view).await?;
        volumes::follow_owner(api, &mut step.wanted, &stopped).await?;
        restore::reserve_image(api, &stopped, &step.wanted).await;
        api.act(Method::DELETE, &["v1", "containers", &id], &[("force", true.to_string())])
            .await
            .map_err(CliError::from)
    };
    if let Err(error) = removal.await {
        if (old.view.exit_code.is_none() || old.view.is_on_schedule())
            && let Err(error) = api.act(Method::POST, &["v1", "containers", &id, "start"], &[]).await
        {
            eprintln!("note: {} is stopped, and cannot be started again: {error}", old.view.name);
        }
        return Err(error);
    }
    step.removed = step.old.take();
    Ok(())
}

/// Why a container does not meet a condition, in words that follow its name.
#[derive(Debug, thiserror::Error)]
pub enum Unmet {
    #[error("is paused, because its site has no lease from the validators")]
    Paused,
    #[error("is unhealthy")]
    Unhealthy,
    #[error("has exited with code {0}")]
    Exited(i64),
    #[error("keeps exiting")]
    KeepsExiting,
    #[error("does not wake: {0}")]
    DoesNotWake(String),
    #[error("has fallen asleep before it has completed")]
    Asleep,
    #[error("has no health check")]
    NoCheck,
    #[error("is not ready after `--timeout`")]
    Late,
    #[error("is not deployed")]
    Absent,
}

/// Says whether the wait for a container has ended, and why it will not meet the condition, if so. Wakes a sleeper.
pub async fn check_condition(
    api: &ApiClient,
    found: &ContainerView,
    condition: Condition,
    is_late: bool,
) -> Result<ControlFlow<Option<Unmet>>, ApiError> {
    let failure = match (condition, found.health, found.exit_code) {
        // A paused container fails its health check, and its dependant could not reach it.
        _ if found.paused => is_late.then_some(Unmet::Paused),
        (Condition::Started, ..)
        | (Condition::Healthy, Some(Health::Healthy), _)
        | (Condition::Completed, _, Some(0)) => {
            return Ok(ControlFlow::Break(None));
        }
        (Condition::Healthy, Some(Health::Unhealthy), _) => Some(Unmet::Unhealthy),
        (_, _, Some(code)) => Some(Unmet::Exited(code)),
        // A sleeper has no health, and may have been starting or unhealthy when it fell asleep.
        (Condition::Healthy, ..) if found.asleep => {
            let woken = api.act(Method::POST, &["v1", "containers", &found.container.to_string(), "wake"], &[]).await;
            woken.err().filter(|_| is_late).map(|error| Unmet::DoesNotWake(error.to_string()))
        }
        (Condition::Completed, ..) if found.asleep => Some(Unmet::Asleep),
        (Condition::Healthy, None, _) => {
            let command = spec_of(api, found).await?.options.health.and_then(|check| check.command);
            command.is_none_or(|command| command.is_empty()).then_some(Unmet::NoCheck)
        }
        _ => None,
    };
    let failure = failure.or(is_late.then_some(Unmet::Late));
    Ok(failure.map_or(ControlFlow::Continue(()), |failure| ControlFlow::Break(Some(failure))))
}

/// Returns why the container will not meet the condition, if so.
pub(super) async fn await_condition(
    api: &ApiClient,
    project: &str,
    name: &str,
    condition: Condition,
    flags: &ApplyFlags,
    out: Out,
) -> Result<Option<Unmet>, CliError> {
    let (until, bar) =
        (Instant::now() + Duration::from_millis(flags.timeout.0), out.progress(&format!("wait for {name}")));
    let api = &api.retrying();
    let failure = loop {
        let all = containers_of(api, project, flags.tenant.as_deref()).await?;
        let Some(found) = all.into_iter().find(|one| one.name == name) else {
            break Some(Unmet::Absent);
        };
        if let ControlFlow::Break(failure) = check_condition(api, &found, condition, Instant::now() > until).await? {
            break failure;
        }
        tokio::time::sleep(POLL).await;
    };
    bar.finish_and_clear();
    Ok(failure)
}
