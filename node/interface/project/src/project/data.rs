//! Refuses a plan by which a service would start without data that it would have with Docker.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use godwit_api::view::{SpecView, VolumeList, VolumeView, is_kept_for};
use godwit_options::{ConfigFile, is_path_volume};

use super::down::is_kept_aside;
use super::plan::{Deployed, Plan, Step};
use super::{Action, ApplyFlags, of_service};
use crate::client::{ApiClient, volumes};
use crate::compose::Project;
use crate::deployment::mounts::{is_read_only_copy, is_written_by};
use crate::files::fill;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

impl Plan<'_> {
    pub(super) async fn check_data(
        &self,
        api: &ApiClient,
        project: &Project,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<(), CliError> {
        let mut list = volumes::list(api, self.tenant.as_deref(), out).await?;
        let is_mounted =
            |name: &String| self.steps.iter().any(|step| step.wanted.options.named_volumes.contains_key(name));
        volumes::warn_of_namesakes(&list, is_mounted);
        for VolumeView { name, container, .. } in &list.volumes {
            if container.is_none()
                && is_written_by(&project.name, name)
                && !is_mounted(name)
                && !self.skipped.mounts(name)
            {
                eprintln!("note: no service sees the volume {name}; `godwit cp --volume` fetches its files");
            }
        }
        self.check_choices(api, &list).await?;
        if flags.leave_volumes {
            list.unreachable.clear();
        } else {
            self.check_unbound(api, project, &list, out).await?;
        }
        for step in self.steps.iter().filter(|step| step.action.deploys()) {
            let checked = volumes::check_whereabouts(&list, &step.wanted, step.service.deploy.site.is_some());
            checked.map_err(|error| of_service(step.service, error))?;
            if !flags.leave_volumes {
                step.check_operator(&list)?;
                step.check_unnamed(&list)?;
                step.check_unmounted(api, out).await?;
            }
        }
        Ok(())
    }

    /// Refuses the written paths, and the files outside the project, that the user has neither pinned nor chosen to copy.
    async fn check_choices(&self, api: &ApiClient, list: &VolumeList) -> Result<(), CliError> {
        let is_used = |name: &str| {
            self.steps.iter().flat_map(|step| &step.old).any(|old| old.spec.options.named_volumes.contains_key(name))
        };
        let mut open = Vec::new();
        for step in &self.steps {
            let (name, paths) = (&step.service.name, &step.service.paths);
            for path in paths.volumes.iter().filter(|path| !is_used(&path.name)) {
                open.extend(fill::undecided_user(path, list).map(|user| format!("{} (service {user})", path.shown)));
            }
            if !paths.unchosen_files(&[]).is_empty() {
                let files = paths.unchosen_files(&self.present_files(api, step).await);
                open.extend(files.iter().map(|file| format!("{file} (service {name})")));
            }
        }
        let remedy = "in each of these services, set `x-godwit: { copy_paths: true }` for a copy that moves with the service, or \
            `x-godwit: { pin: true }` to keep the host's path and stay at this site; `copy_paths` at the file's top level holds \
            for all. A path in the project that no service writes needs only `:ro`";
        fill::refuse_unchosen(open, remedy)
    }

    /// The copied files that a step's service has: those of its replicas, or of the first member of its fleet that answers.
    async fn present_files(&self, api: &ApiClient, step: &Step<'_>) -> Vec<ConfigFile> {
        let slots = step.fleet.iter().flat_map(|fleet| &fleet.old).flat_map(|fleet| &fleet.slots);
        let members = Vec::from_iter(slots.filter_map(|slot| slot.container).map(|id| id.to_string()));
        let mut specs: FuturesUnordered<_> = members
            .iter()
            .map(|id| async move { api.get::<SpecView>(&["v1", "containers", id.as_str(), "spec"], &[]).await })
            .collect();
        while let Some(answer) = specs.next().await {
            if let Ok(spec) = answer {
                return spec.options.files;
            }
        }
        let replicas = self.steps.iter().filter(|other| other.service.name == step.service.name);
        replicas.flat_map(|other| &other.old).flat_map(|old| old.spec.options.files.clone()).collect()
    }

    /// Refuses to create a service while a path that the file does not bind any more has left a volume with containers' writes.
    /// Once a container is removed, as by `down`, nothing says which service had that bind.
    async fn check_unbound(
        &self,
        api: &ApiClient,
        project: &Project,
        list: &VolumeList,
        out: Out,
    ) -> Result<(), CliError> {
        let is_new = |step: &&Step<'_>| step.is_new() && !step.service.is_further_replica();
        let Some(new) = self.steps.iter().find(is_new) else { return Ok(()) };
        let is_unbound = |VolumeView { name, .. }: &&VolumeView| {
            is_written_by(&project.name, name)
                && !is_kept_aside(name)
                && !project.path_volumes.contains(name)
                && !self.skipped.mounts(name)
                && list.named(name).all(|one| one.container.is_none())
        };
        let refusal = |name: &str, (reason, remedy): (String, String)| CliError::Input {
            what: format!("the volume `{name}`, whose path no service binds as before"),
            reason,
            remedy,
        };
        if let Some(away) = list.unreachable.iter().find(is_unbound) {
            return Err(refusal(&away.name, away.absence()));
        }
        for VolumeView { name, site, .. } in list.volumes.iter().filter(is_unbound) {
            if fill::has_own_files(api, name, (*site, &new.wanted), out).await? {
                let reason = "it has files that did not come from the host, and the new containers would not see them";
                let remedy = format!(
                    "if a service needs them, run `godwit cp --volume --archive {name}:/ PATH` with the host's path; then \
                     delete it with `godwit volume rm {name}`, or keep it and apply with `--leave-volumes`"
                );
                return Err(refusal(name, (reason.to_owned(), remedy)));
            }
        }
        Ok(())
    }
}

impl Step<'_> {
    pub(super) fn refusal(&self, volume: &str, reason: String, remedy: &str) -> CliError {
        of_service(
            self.service,
            CliError::Input { what: format!("the volume `{volume}`"), reason, remedy: remedy.to_owned() },
        )
    }

    /// A site keeps each operator's volumes apart, and makes new ones only for its own.
    fn check_operator(&self, list: &VolumeList) -> Result<(), CliError> {
        let Some(Deployed { view, spec }) = &self.old else { return Ok(()) };
        let is_unknown = |name: &&String| list.volumes.iter().all(|one| one.name != **name);
        if let Some(name) = spec.options.named_volumes.keys().find(is_unknown).filter(|_| view.foreign) {
            let reason = format!("{} is another operator's, so a new container would get an empty one", view.name);
            return Err(self.refusal(name, reason, "apply the file at a site of that operator"));
        }
        let is_away = self.action == Action::Revised && list.foreign.contains(&view.owner);
        if let Some(name) = self.service.paths.volumes.iter().map(|one| &one.name).find(is_unknown).filter(|_| is_away)
        {
            let reason = format!("it cannot be filled at {}, which is another operator's site", view.owner_name);
            return Err(self.refusal(name, reason, "migrate the container to one of your sites first"));
        }
        Ok(())
    }

    /// Refuses a new container at another site than the one that keeps a volume without a name for it.
    fn check_unnamed(&self, list: &VolumeList) -> Result<(), CliError> {
        let (Some(prefix), Some(site)) = (&self.wanted.options.volume_prefix, &self.wanted.site) else { return Ok(()) };
        let is_left = |one: &&VolumeView| {
            self.is_new()
                && is_kept_for(prefix, &one.name)
                && !list.foreign.contains(&one.site)
                && !list.named(&one.name).any(|copy| volumes::is_at(copy, site))
        };
        let Some(VolumeView { name, site_name, .. }) = list.volumes.iter().find(is_left) else { return Ok(()) };
        let remedy = format!(
            "bring it there first: `godwit volume move {name} --to {site}`; or start without its data: `--leave-volumes`"
        );
        Err(self.refusal(name, format!("it is kept at {site_name}, and the container would run at {site}"), &remedy))
    }

    async fn check_unmounted(&self, api: &ApiClient, out: Out) -> Result<(), CliError> {
        let Some(Deployed { view, spec }) = &self.old else { return Ok(()) };
        let is_lost =
            |name: &&String| !is_read_only_copy(name) && !self.wanted.options.named_volumes.contains_key(*name);
        for name in spec.options.named_volumes.keys().filter(is_lost) {
            if is_path_volume(name) && fill::has_own_files(api, name, (view.owner, &self.wanted), out).await? {
                let reason = "it has files that did not come from the host, and the service would no longer see them";
                let remedy = format!(
                    "if it needs them, run `godwit stop {}` and `godwit cp --volume --archive {name}:/ PATH` with the \
                     host's path; then apply with `--leave-volumes`",
                    view.name
                );
                return Err(self.refusal(name, reason.to_owned(), &remedy));
            }
            eprintln!(
                "note: {} will no longer see the volume {name}; `godwit cp --volume` fetches its files",
                view.name
            );
        }
        Ok(())
    }
}
