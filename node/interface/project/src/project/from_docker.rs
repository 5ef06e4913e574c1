//! Takes over a project that Docker Compose still runs at the command's site, and rehearses that in a dry run.
//!
//! Invariant: Docker's containers are stopped only after all checks, and started again only when the mesh's are gone.
//! Invariant: a failed run deletes no copy of a volume, because a service may have written to it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use godwit_api::view::{ChangeOutcome, ContainerView, DockerContainerView, DockerSwitch, LogItem, VolumeView};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::containers::{containers_of, is_admin};
use super::execute::{CREATING, Unmet, await_condition, execute};
use super::losses::Sites;
use super::plan::{Plan, Step};
use super::{ApplyFlags, down, of_service};
use crate::client::{ApiClient, volumes};
use crate::compose::{Condition, Project};
use crate::deployment::mounts::is_written_by;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

/// The time for which the new containers must run without an exit. Most that cannot start have ended by then.
const SETTLING: Duration = Duration::from_secs(3);

/// The most such times for which a service may restart, as while it waits for its database.
const SETTLINGS_MAX: usize = 10;

/// The way in for a project that `--from-docker` cannot take over.
const BY_HAND: &str = "run `docker compose stop`, copy each volume with `godwit volume import`, and apply the file without `--from-docker`";

/// The containers that the Docker of the command's site has for a project. They are the operator's, so a tenant has none.
pub(super) async fn containers(
    api: &ApiClient,
    project: &Project,
    tenant: Option<&str>,
    flags: &ApplyFlags,
) -> Result<Vec<DockerContainerView>, CliError> {
    if tenant.is_some() {
        return Ok(Vec::new());
    }
    let is_new = containers_of(api, &project.name, None).await?.is_empty();
    let query = [("all", true.to_string()), ("files", (is_new && !flags.leave_files).to_string())];
    let found: Vec<DockerContainerView> = match api.get(&["v1", "projects", &project.name, "docker"], &query).await {
        Ok(found) => found,
        Err(error) if flags.from_docker => return Err(error.into()),
        Err(error) if error.is_absent() => Vec::new(),
        Err(error) if is_new => return Err(error.into()),
        // A project that runs in the mesh can be changed while this site's Docker is down.
        Err(_) => Vec::new(),
    };
    if flags.from_docker && is_new && found.is_empty() {
        return Err(CliError::Input {
            what: format!("the project `{}`", project.name),
            reason: "this site's engine is not Docker, or has no container of a project with that name".to_owned(),
            remedy: format!("use Docker's machine and the name that `docker compose ls --all` shows; or {BY_HAND}"),
        });
    }
    Ok(found)
}

/// A note for a project whose containers send their output elsewhere, mostly by Docker's `daemon.json` and not by the file.
fn lost_log_drivers(composed: &[DockerContainerView]) -> Option<String> {
    let drivers = BTreeSet::from_iter(composed.iter().filter_map(|one| one.log_driver.as_deref()));
    let drivers = Vec::from_iter(drivers).join(", ");
    (!drivers.is_empty()).then(|| {
        format!(
            "Docker sends this project's output to {drivers}, and the mesh does not: have your log collector read the mesh's \
             Docker API, or use `godwit logs`"
        )
    })
}

impl Plan<'_> {
    /// Finds the containers that this run stops in Docker, or refuses a run that they would obstruct.
    pub(super) async fn find_docker_project(
        &mut self,
        api: &ApiClient,
        project: &Project,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<(), CliError> {
        let name = &project.name;
        let refusal =
            |reason: String, remedy: String| CliError::Input { what: format!("the project `{name}`"), reason, remedy };
        if self.tenant.is_some() && flags.from_docker {
            let remedy = BY_HAND.to_owned();
            return Err(refusal("a tenant cannot take a project over from Docker".to_owned(), remedy));
        }
        if let Some(note) = lost_log_drivers(&self.composed)
            && containers_of(api, name, None).await?.is_empty()
        {
            eprintln!("note: {note}");
        }
        let running = Vec::from_iter(self.composed.iter().filter(|one| one.serves()).cloned());
        if running.is_empty() {
            return self.refuse_layer_files();
        }
        let names = listed(&running);
        let is_new = containers_of(api, name, None).await?.is_empty();
        if flags.from_docker && !is_new {
            let remedy = "stop one of the two: `docker compose stop`, or `godwit down`".to_owned();
            return Err(refusal(format!("the mesh has containers of it, and Docker runs {names}"), remedy));
        }
        if !is_new || !flags.from_docker && !flags.dry_run {
            return self.refuse_conflicts(api, &running, is_new).await;
        }
        if flags.from_docker && !is_admin(api).await? {
            return Err(refusal(
                format!("only an admin may stop Docker's {names}"),
                "have an admin apply the file once".to_owned(),
            ));
        }
        let is_orphan = |one: &&DockerContainerView| project.services.iter().all(|service| service.name != one.service);
        let orphans = Vec::from_iter(running.iter().filter(is_orphan).cloned());
        if !orphans.is_empty() && !flags.remove_orphans {
            return Err(refusal(
                format!("Docker runs {}, which no active service of the file replaces", listed(&orphans)),
                "add the service or its `--profile`, or have it stopped for good with `--remove-orphans`".to_owned(),
            ));
        }
        let one_offs = Vec::from_iter(self.composed.iter().filter(|one| one.one_off && !one.stopped).cloned());
        if !one_offs.is_empty() {
            let reason = format!("`docker compose run` still runs {}, whose writes would be lost", listed(&one_offs));
            return Err(refusal(reason, "wait for its end, or stop it with `docker stop`".to_owned()));
        }
        self.refuse_layer_files()?;
        let mut stale = volume_names(api, out, |one| is_written_by(name, &one.name)).await?;
        stale.retain(|_| !flags.leave_volumes);
        if !stale.is_empty() {
            let remedy =
                format!("delete them with `godwit volume rm {}`, or use them with `--leave-volumes`", stale.join(" "));
            return Err(refusal(
                "the mesh has copies of its bound paths, which Docker has used since".to_owned(),
                remedy,
            ));
        }
        if flags.dry_run {
            let by = if flags.from_docker { "this command" } else { "`godwit apply --from-docker`" };
            eprintln!(
                "note: Docker runs {names}; {by} would stop that after all checks, and start it again after a failure"
            );
            for path in BTreeSet::from_iter(
                self.steps.iter().flat_map(|step| &step.service.paths.volumes).map(|path| &path.shown),
            ) {
                eprintln!("note: the path {path} would be copied into the mesh");
            }
        }
        self.in_docker = running;
        Ok(())
    }

    /// Refuses to replace a container that has data outside its mounts. The site lists none after `--leave-files`.
    fn refuse_layer_files(&self) -> Result<(), CliError> {
        let is_replaced = |one: &DockerContainerView| self.steps.iter().any(|step| step.service.name == one.service);
        let Some(one) = self.composed.iter().find(|one| !one.files.is_empty() && is_replaced(one)) else {
            return Ok(());
        };
        let files = one.files.join(", ").replace(char::is_control, "?");
        Err(CliError::Input {
            what: format!("Docker's {}", one.name),
            reason: format!("it has written files outside its mounts, which its successor would lack: {files}"),
            remedy: format!(
                "`docker diff {}` lists all. If it needs them, put them into a volume; otherwise pass `--leave-files`",
                one.name
            ),
        })
    }

    /// A site's check passes over the ports and LAN addresses of Docker's containers of the same project.
    async fn refuse_conflicts(
        &self,
        api: &ApiClient,
        running: &[DockerContainerView],
        is_new: bool,
    ) -> Result<(), CliError> {
        let sites = Sites::of(api).await?;
        for step @ Step { service, wanted, .. } in
            self.steps.iter().filter(|step| step.action.deploys() || step.fleet.is_some())
        {
            let is_here = sites.find(step.site().as_deref()).is_some_and(|site| site.local);
            let ports = wanted.ports.iter().filter(|_| is_here).map(|port| port.key());
            for needed in ports.chain(wanted.options.network.lan_address.map(|address| address.to_string())) {
                if let Some(holder) = running.iter().find(|one| one.holds(&needed)) {
                    let remedy =
                        if is_new { "apply the file with `--from-docker`" } else { "run `docker compose stop`" };
                    let (what, reason) = (needed, format!("Docker's container {} has it", holder.name));
                    return Err(of_service(service, CliError::Input { what, reason, remedy: remedy.to_owned() }));
                }
            }
        }
        Ok(())
    }
}

fn listed(containers: &[DockerContainerView]) -> String {
    Vec::from_iter(BTreeSet::from_iter(containers.iter().map(|one| one.name.as_str()))).join(", ")
}

async fn volume_names(
    api: &ApiClient,
    out: Out,
    is_wanted: impl Fn(&VolumeView) -> bool,
) -> Result<Vec<String>, CliError> {
    let all = volumes::list(api, None, out).await?.volumes;
    Ok(BTreeSet::from_iter(all.into_iter().filter(is_wanted).map(|one| one.name)).into_iter().collect())
}

/// Stops Docker's containers, and carries out the plan. After a failure or an interruption the project runs in Docker again.
pub(super) async fn take_over(
    api: &ApiClient,
    project: &Project,
    plan: &mut Plan<'_>,
    flags: &ApplyFlags,
    out: Out,
) -> Result<(), CliError> {
    let (waves, before) = (waves(project, &plan.in_docker), volume_names(api, out, |_| true).await?);
    let listen = |kind| signal(kind).map_err(|source| CliError::Io { what: "listen for signals".to_owned(), source });
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let hung_up = tokio::spawn(discard_output_at(listen(SignalKind::hangup())?));
    eprintln!("note: if this command is killed, `godwit down` and `docker compose start` bring the project back");
    let interrupted = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hung_up => {}
        }
        drop(CREATING.write().await);
        Err(CliError::Verdict("interrupted".to_owned()))
    };
    let taken = async {
        // Docker would complete an interrupted stop after the start that is to undo it.
        for wave in &waves {
            switch(api, project, wave, false, out).await?;
        }
        let started = async {
            // The services have written to their paths until now.
            plan.scan_paths(api, out).await?;
            execute(api, &project.name, plan, flags, out).await?;
            await_services(api, project, plan, flags, out).await
        };
        tokio::select! {
            biased;
            failure = interrupted => failure,
            outcome = started => outcome,
        }
    };
    let Err(failure) = taken.await else {
        eprintln!("note: Docker's containers are stopped; `docker compose down` removes them");
        return Ok(());
    };
    match give_back(api, project, &waves, out).await {
        Ok(()) => eprintln!("note: the project runs in Docker again"),
        Err(error) => {
            eprintln!(
                "warning: the project is not back in Docker: {error}; run `godwit down`, and then `docker compose start`"
            );
            return Err(failure);
        }
    }
    for step in plan.steps.iter_mut().filter(|step| step.outcome == Some(ChangeOutcome::Done)) {
        step.outcome = Some(ChangeOutcome::NotDone);
    }
    let copies = volume_names(api, out, |one| !before.contains(&one.name)).await.unwrap_or_default();
    if !copies.is_empty() {
        let copies = copies.join(" ");
        eprintln!(
            "note: what the services wrote in the mesh stays in its volumes; before the next try: `godwit volume rm {copies}`"
        );
    }
    Err(failure)
}

/// Keeps a boot from starting Docker's stopped containers beside the services that are to replace them.
pub(super) async fn keep_stopped(api: &ApiClient, project: &str, plan: &Plan<'_>) -> Result<(), CliError> {
    let is_replaced = |one: &&DockerContainerView| {
        one.stopped && !one.one_off && plan.steps.iter().any(|step| step.is_new() && step.service.name == one.service)
    };
    let replaced = plan.composed.iter().filter(is_replaced).chain(&plan.in_docker);
    let containers = Vec::from_iter(replaced.map(|one| one.name.clone()));
    if containers.is_empty() {
        return Ok(());
    }
    let request = DockerSwitch { containers, on: false, keep_stopped: true };
    api.post_empty(&["v1", "projects", project, "docker"], &request).await.map_err(|error| CliError::Input {
        what: format!(
            "the project runs in the mesh, but a reboot may start Docker's {} too",
            request.containers.join(", ")
        ),
        reason: error.to_string(),
        remedy: "run `docker compose down`, without `--volumes`".to_owned(),
    })
}

/// Waits for the loss of the terminal, after which printing to it would panic.
async fn discard_output_at(mut hangup: Signal) -> std::io::Result<()> {
    hangup.recv().await;
    let null = std::fs::File::options().write(true).open("/dev/null")?;
    nix::unistd::dup2_stdout(&null)?;
    Ok(nix::unistd::dup2_stderr(&null)?)
}

async fn give_back(api: &ApiClient, project: &Project, waves: &[Vec<String>], out: Out) -> Result<(), CliError> {
    down(api, project.clone(), None, false, out).await?.failure.map_or(Ok(()), Err)?;
    let mut outcome = Ok(());
    for wave in waves.iter().rev() {
        outcome = outcome.and(switch(api, project, wave, true, out).await);
    }
    outcome
}

async fn switch(api: &ApiClient, project: &Project, names: &[String], on: bool, out: Out) -> Result<(), CliError> {
    out.remark(&format!("{} Docker's {}", if on { "starting" } else { "stopping" }, names.join(", ")));
    let request = DockerSwitch { containers: names.to_vec(), on, keep_stopped: false };
    Ok(api.post_empty(&["v1", "projects", &project.name, "docker"], &request).await?)
}

/// Docker's containers in the groups that stop together, each before those that it depends on.
fn waves(project: &Project, running: &[DockerContainerView]) -> Vec<Vec<String>> {
    let mut depths = BTreeMap::<String, usize>::new();
    for service in &project.services {
        let below = service.depends_on.iter().filter_map(|(name, _)| depths.get(name)).max();
        depths.insert(service.container_name(), below.map_or(0, |depth| depth + 1));
    }
    let mut waves = BTreeMap::<_, Vec<String>>::new();
    for one in running {
        let service = project.services.iter().find(|service| service.name == one.service);
        let depth = service.map_or(usize::MAX, |service| depths[&service.container_name()]);
        waves.entry(Reverse(depth)).or_default().push(one.name.clone());
    }
    waves.into_values().collect()
}

/// Fails if a service keeps exiting with an error after its start, or does not become healthy.
async fn await_services(
    api: &ApiClient,
    project: &Project,
    plan: &mut Plan<'_>,
    flags: &ApplyFlags,
    out: Out,
) -> Result<(), CliError> {
    let (running, mut failure) = settle(api, project).await?;
    for name in running {
        if failure.is_none() {
            let reason = await_condition(api, &project.name, &name, Condition::Healthy, flags, out).await?;
            failure = reason
                .filter(|reason| !matches!(reason, Unmet::NoCheck | Unmet::Exited(0)))
                .map(|reason| (name, reason));
        }
    }
    let Some((name, reason)) = failure else { return Ok(()) };
    let steps = plan.steps.iter_mut().filter(|step| step.service.container_name() == name);
    steps.for_each(|step| step.outcome = Some(ChangeOutcome::Failed));
    show_last_lines(api, &name).await;
    Err(CliError::Verdict(format!("{name} {reason}")))
}

/// Waits until no service exits any more. Returns the running containers' names, or the name of one that fails, with the reason.
async fn settle(api: &ApiClient, project: &Project) -> Result<(Vec<String>, Option<(String, Unmet)>), CliError> {
    let (mut before, mut failure) = (Vec::<ContainerView>::new(), None);
    for _ in 0..SETTLINGS_MAX {
        tokio::time::sleep(SETTLING).await;
        let mut now = containers_of(api, &project.name, None).await?;
        now.retain(|one| one.schedule.is_none() && one.exit_code != Some(0));
        let earlier = |one: &ContainerView| before.iter().find(|its| its.container == one.container);
        let is_restarted = |name: &str, code| {
            let mut services = project.services.iter().filter(|service| service.container_name() == name);
            services.any(|service| service.deploy.options.restart.applies(code, 0))
        };
        let has_ended = |one: &&ContainerView| {
            one.exit_code.is_some_and(|code| !is_restarted(&one.name, code))
                && earlier(one).is_some_and(|its| its.exit_code.is_some())
        };
        let is_unsettled =
            |one: &&ContainerView| one.exit_code.is_some() || one.restarts > earlier(one).map_or(0, |its| its.restarts);
        let ended = now.iter().find(has_ended);
        let Some(found) = ended.or_else(|| now.iter().find(is_unsettled)) else {
            return Ok((now.into_iter().map(|one| one.name).collect(), None));
        };
        failure = Some((found.name.clone(), found.exit_code.map_or(Unmet::KeepsExiting, Unmet::Exited)));
        if ended.is_some() {
            break;
        }
        before = now;
    }
    Ok((Vec::new(), failure))
}

/// Prints the end of a log that is about to be removed with its container.
async fn show_last_lines(api: &ApiClient, name: &str) {
    let query = [("tail", "10".to_owned())];
    let Ok(mut lines) = api.json_lines(&["v1", "containers", name, "logs"], &query, "a log").await else { return };
    while let Some(Ok(LogItem::Line(line))) = lines.next().await {
        eprintln!("{name} | {}", line.line.replace(char::is_control, " "));
    }
}

#[cfg(test)]
mod tests {
    use godwit_api::view::ProjectFile;

    use super::*;
    use crate::compose::ProjectArgs;

    #[test]
    fn a_service_stops_before_those_that_it_depends_on() {
        let compose = "name: p
services:
  db: { image: a }
  cache: { image: a }
  api: { image: a, depends_on: [db] }
  web: { image: a, depends_on: [api, cache] }";
        let file = ProjectFile { compose: compose.to_owned(), ..ProjectFile::default() };
        let running = ["api", "cache", "db", "orphan", "web"].map(|name| DockerContainerView {
            name: name.to_owned(),
            service: name.to_owned(),
            ..DockerContainerView::default()
        });
        let waves = waves(&ProjectArgs::submitted(file).load(&[]).unwrap(), &running);
        assert_eq!(Vec::from_iter(waves.iter().map(|wave| wave.join(" "))), ["orphan", "web", "api", "cache db"]);
    }

    #[test]
    fn a_log_driver_that_the_mesh_does_not_use_is_named_once() {
        let with =
            |driver: Option<&str>| DockerContainerView { log_driver: driver.map(Into::into), ..Default::default() };
        assert_eq!(lost_log_drivers(&[with(None)]), None);
        let note = lost_log_drivers(&[Some("loki"), None, Some("journald"), Some("loki")].map(with)).unwrap();
        assert!(note.contains("to journald, loki, and"), "{note}");
    }
}
