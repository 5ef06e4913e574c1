//! Refuses a plan by which a service would start without data that it would have with Docker.

use godwit_api::view::{VolumeList, VolumeView};
use godwit_options::is_path_volume;

use super::plan::{Deployed, Plan, Step};
use super::{Action, ApplyFlags, of_service};
use crate::client::{ApiClient, volumes};
use crate::deployment::mounts::{is_read_only_copy, is_written_by};
use crate::files::fill;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

impl Plan<'_> {
    pub(super) async fn check_data(
        &self,
        api: &ApiClient,
        project: &str,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<(), CliError> {
        let mut list = volumes::list(api, self.tenant.as_deref(), out).await?;
        let is_mounted =
            |name: &String| self.steps.iter().any(|step| step.wanted.options.named_volumes.contains_key(name));
        volumes::warn_of_namesakes(&list, is_mounted);
        for VolumeView { name, container, .. } in &list.volumes {
            if container.is_none() && is_written_by(project, name) && !is_mounted(name) && !self.skipped.mounts(name) {
                eprintln!("note: no service sees the volume {name}; `godwit cp --volume` fetches its files");
            }
        }
        let is_used = |name: &str| {
            self.steps.iter().flat_map(|step| &step.old).any(|old| old.spec.options.named_volumes.contains_key(name))
        };
        let paths = self.steps.iter().flat_map(|step| &step.service.paths.volumes).filter(|path| !is_used(&path.name));
        let remedy = "in each of these services, set `x-godwit: { copy_paths: true }` for a copy that moves with the service, or \
            `x-godwit: { pin: true }` to keep the host's path and stay at this site; `copy_paths` at the file's top level holds \
            for all. A path that no service writes needs only `:ro`";
        fill::refuse_unchosen(paths, &list, true, remedy)?;
        if flags.leave_volumes {
            list.unreachable.clear();
        }
        for step in self.steps.iter().filter(|step| step.action.deploys()) {
            let checked = volumes::check_whereabouts(&list, &step.wanted, step.service.deploy.site.is_some());
            checked.map_err(|error| of_service(step.service, error))?;
            if !flags.leave_volumes {
                step.check_operator(&list)?;
                step.check_unmounted(api, out).await?;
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
