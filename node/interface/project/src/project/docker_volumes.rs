//! Decides about each volume that the mesh lacks: it is copied from Docker, or begins empty, or is an error.

use std::collections::BTreeSet;

use futures::StreamExt;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{DockerContainerView, DockerVolumeView, ExecOutput};
use godwit_options::is_path_volume;
use godwit_protocol::SiteId;

use super::containers::is_admin;
use super::plan::{Plan, Step};
use super::{ApplyFlags, of_service};
use crate::client::{ApiClient, volumes};
use crate::compose::Project;
use crate::files::remote::note_skipped;
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::{Out, measure_bytes};

/// A volume's names in the mesh and in Docker.
type Names<'a> = (&'a str, &'a str);

/// What Docker has for a volume that the mesh lacks.
enum InDocker {
    Nothing,
    Copyable,
    /// The mesh's copy has been deleted. Holds the command that makes another.
    CopiedBefore(String),
    Obstructed(ApiProblem),
}

impl Plan<'_> {
    /// Gives each Docker volume to the first step that mounts it, and refuses an external volume that exists nowhere.
    pub(super) async fn find_docker_volumes(
        &mut self,
        api: &ApiClient,
        project: &Project,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<(), CliError> {
        if project.volumes.is_empty() && project.external_volumes.is_empty() && self.composed.is_empty() {
            return Ok(());
        }
        let list = volumes::list(api, self.tenant.as_deref(), out).await?;
        let mut known: BTreeSet<_> = list.volumes.iter().chain(&list.unreachable).map(|one| one.name.clone()).collect();
        let present = self.steps.iter().flat_map(|step| &step.old);
        known.extend(present.flat_map(|old| old.spec.options.named_volumes.keys().cloned()));
        let (sources, takes_over) = (self.match_docker_mounts(&known, flags)?, !self.in_docker.is_empty());
        for step in self.steps.iter_mut().filter(|step| step.action.deploys()) {
            let named = step.wanted.options.named_volumes.keys().filter(|name| !is_path_volume(name));
            for name in Vec::from_iter(named.chain(&step.unnamed_volumes).cloned()) {
                let (source, is_mounted) = (sources.get(&name).unwrap_or(&name), sources.contains_key(&name));
                let in_mesh = list.volumes.iter().find(|one| one.name == name);
                let is_needed = takes_over && is_mounted;
                if self.tenant.is_none()
                    && !flags.leave_volumes
                    && in_mesh.is_some_and(|one| is_needed || one.container.is_none())
                {
                    step.check_copy(api, (&name, source), is_needed).await?;
                }
                if !known.insert(name.clone()) {
                    continue;
                }
                // Docker's volumes are the operator's.
                let found = match self.tenant {
                    Some(_) => InDocker::Nothing,
                    None => step.look_in_docker(api, (&name, source), &list.foreign, &self.in_docker).await?,
                };
                step.decide((&name, source), found, project.external_volumes.contains(&name), flags)?;
            }
        }
        Ok(())
    }
}

impl Step<'_> {
    /// Refuses a volume of the mesh whose original Docker has gone on using, as after an `apply` that failed. If Docker's volume
    /// `is_needed`, the mesh's must be its copy.
    async fn check_copy(&self, api: &ApiClient, (name, source): Names<'_>, is_needed: bool) -> Result<(), CliError> {
        let reason = match api.get::<DockerVolumeView>(&["v1", "volumes", source, "docker"], &[]).await {
            Ok(original) if original.has_changed || original.was_copied && !original.users.is_empty() => {
                "it was copied from Docker, which has used its own since"
            }
            // The user has had to import a volume without a directory.
            Ok(original) if is_needed && !original.was_copied && original.directory.is_some() => {
                "the mesh has one that is no copy of the volume in Docker"
            }
            Ok(_) | Err(ApiError::Refused(ApiProblem { kind: Kind::NotFound, .. })) => return Ok(()),
            Err(error) => return Err(of_service(self.service, error.into())),
        };
        let remedy = format!(
            "for Docker's data, delete the mesh's with `godwit volume rm {name}`, and apply again; for the mesh's, apply \
             with `--leave-volumes`"
        );
        Err(self.refusal(name, reason.to_owned(), &remedy))
    }

    async fn look_in_docker(
        &self,
        api: &ApiClient,
        (name, source): Names<'_>,
        foreign: &[SiteId],
        stopping: &[DockerContainerView],
    ) -> Result<InDocker, CliError> {
        let obstructed = |reason: String, remedy: &str| {
            Ok(InDocker::Obstructed(ApiProblem::new(Kind::Conflict, reason).remedy(remedy)))
        };
        let is_renamed = name != source && self.wanted.options.named_volumes.contains_key(name);
        if is_renamed && api.get::<DockerVolumeView>(&["v1", "volumes", name, "docker"], &[]).await.is_ok() {
            let reason = format!("Docker has a volume of that name, and its container has {source} in that place");
            return obstructed(reason, "apply the file that Docker runs");
        }
        let path = ["v1", "volumes", source, "docker"];
        let mut volume: DockerVolumeView = match api.get(&path, &[]).await {
            Err(ApiError::Refused(ApiProblem { kind: Kind::NotFound, .. })) => {
                let Some(site) = self.site() else { return Ok(InDocker::Nothing) };
                // Another operator's site refuses the question.
                return match api.get::<DockerVolumeView>(&path, &[("site", site.clone())]).await {
                    Ok(volume) if !volume.was_copied || volume.has_changed => obstructed(
                        format!("Docker has a volume of that name at {site}"),
                        "apply the file at that site, which copies it",
                    ),
                    Err(error) if error.is_transient() => Err(of_service(self.service, error.into())),
                    _ => Ok(InDocker::Nothing),
                };
            }
            found => found.map_err(|error| of_service(self.service, error.into()))?,
        };
        let is_left = stopping.is_empty() && volume.was_copied && !volume.has_changed && volume.users.is_empty();
        volume.users.retain(|user| stopping.iter().all(|one| one.name != *user));
        if let Some(directory) = volume.directory.as_ref().filter(|_| is_left) {
            return Ok(InDocker::CopiedBefore(format!("tar --xattrs -cC {directory} . | godwit volume import {name}")));
        }
        if !is_admin(api).await? {
            let reason = "Docker has a volume of that name, which only an admin may copy";
            return obstructed(reason.to_owned(), "have an admin apply the file once");
        }
        let site = self.first_site(api).await?;
        if foreign.contains(&site) {
            let reason =
                "Docker has a volume of that name, and the service's site has not proved to be your operator's";
            return obstructed(reason.to_owned(), "run the service at one of your sites first");
        }
        if let Err(problem) = volume.source(source) {
            return Ok(InDocker::Obstructed(problem));
        }
        match copy(api, (name, source), site.to_string(), true, |_| ()).await {
            Ok(()) => Ok(InDocker::Copyable),
            Err(CliError::Api(ApiError::Refused(problem))) if problem.kind == Kind::Conflict => {
                Ok(InDocker::Obstructed(problem))
            }
            Err(error) => Err(of_service(self.service, error)),
        }
    }

    fn decide(
        &mut self,
        (name, source): Names<'_>,
        found: InDocker,
        is_external: bool,
        flags: &ApplyFlags,
    ) -> Result<(), CliError> {
        let refuse = |reason: &str, remedy: &str| Err(self.refusal(name, reason.to_owned(), remedy));
        match found {
            InDocker::Nothing if is_external => {
                let remedy =
                    format!("correct its name, remove `external`, or make it: `godwit volume import {name} FILE`");
                return refuse("it is external, and exists nowhere", &remedy);
            }
            InDocker::CopiedBefore(command) if is_external => {
                let remedy = format!("copy Docker's old data again: `{command}`");
                return refuse("it is external, and the mesh no longer has its copy of Docker's volume", &remedy);
            }
            InDocker::Obstructed(ApiProblem { error, remedy, .. }) if is_external || !flags.leave_volumes => {
                let waiver = if is_external { "" } else { "; or start without the data: `--leave-volumes`" };
                return refuse(&error, &(remedy.unwrap_or_default() + waiver));
            }
            InDocker::Nothing => {}
            InDocker::CopiedBefore(_) => {
                eprintln!("note: the volume {name} begins empty: Docker's volume of that name was copied once before");
            }
            InDocker::Obstructed(problem) => eprintln!("note: the volume {name} begins empty: {}", problem.error),
            InDocker::Copyable => {
                self.from_docker.push((name.to_owned(), source.to_owned()));
                if flags.dry_run {
                    eprintln!("note: Docker's volume {source} would be copied into the mesh");
                }
            }
        }
        Ok(())
    }

    async fn first_site(&self, api: &ApiClient) -> Result<SiteId, ApiError> {
        match &self.old {
            Some(old) => Ok(old.view.owner),
            None => api.post(&["v1", "deployments", "site"], &self.wanted).await,
        }
    }

    /// Copies the step's Docker volumes to its site, which is fixed for that.
    pub(super) async fn copy_from_docker(&mut self, api: &ApiClient, out: Out) -> Result<(), CliError> {
        for (name, source) in std::mem::take(&mut self.from_docker) {
            let site = self.first_site(api).await?.to_string();
            self.wanted.site.get_or_insert_with(|| site.clone());
            let task = format!("copying Docker's volume {source}");
            out.remark(&task);
            let bar = out.progress(&task);
            let copied =
                copy(api, (&name, &source), site, false, |[done, total]| measure_bytes(&bar, &task, done, total)).await;
            bar.finish_and_clear();
            copied.map_err(|error| {
                let remedy = error.remedy().unwrap_or_else(|| "apply the file again".to_owned());
                self.refusal(&name, godwit_options::error::chain(&error), &remedy)
            })?;
            eprintln!("note: Docker's volume {source} was copied; the original stays, and gets no further writes");
        }
        Ok(())
    }
}

async fn copy(
    api: &ApiClient,
    (name, source): Names<'_>,
    site: String,
    only_checks: bool,
    show: impl Fn([u64; 2]),
) -> Result<(), CliError> {
    let path = ["v1", "volumes", name, "docker"];
    let query = [("site", site), ("from", source.to_owned()), ("dry_run", only_checks.to_string())];
    let mut output = api.exchange_lines::<ExecOutput>(&path, &query, "".into(), "progress").await?;
    while let Some(Ok(item)) = output.next().await {
        match item {
            ExecOutput::Stdout { data } => serde_json::from_slice::<[u64; 2]>(&data.0).into_iter().for_each(&show),
            ExecOutput::Stderr { data } => note_skipped(&String::from_utf8_lossy(&data.0)),
            ExecOutput::Exit { .. } => return Ok(()),
            ExecOutput::Error { problem } => return Err(ApiError::Refused(problem).into()),
            ExecOutput::KeepAlive => {}
        }
    }
    Err(CliError::Verdict("the site ended the copy early".to_owned()))
}
