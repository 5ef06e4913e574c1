//! Matches the mounts of a project's containers in Docker with those of the containers that replace them.
//!
//! Invariant: the data of each mount reaches the same path of the successor, or the plan is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use godwit_api::view::{DockerContainerView, DockerMountView, is_anonymous_in_docker};
use godwit_options::is_path_volume;
use godwit_options::volume::unnamed_volume;
use godwit_protocol::bounded::{List, Text};

use super::fleets::FleetStep;
use super::plan::{Plan, Step};
use super::{ApplyFlags, of_service};
use crate::terminal::error::CliError;

/// The Docker volume from which each of the mesh's volumes comes, by the mesh's name.
pub(super) type Sources = BTreeMap<String, String>;

/// The reason why a mount's data would not arrive, and the remedy.
type Mismatch = (String, String);

impl Plan<'_> {
    /// Finds the mesh's volume for each volume of Docker's containers. `known` are the volumes that the mesh has.
    pub(super) fn match_docker_mounts(
        &mut self,
        known: &BTreeSet<String>,
        flags: &ApplyFlags,
    ) -> Result<Sources, CliError> {
        let (mut sources, takes_over) = (Sources::new(), !self.in_docker.is_empty());
        let mut containers = Vec::from_iter(self.composed.iter().filter(|one| !one.one_off));
        containers.sort_by_key(|one| (one.number, one.stopped));
        for (index, container) in containers.iter().enumerate() {
            let rank = containers[..index].iter().filter(|one| one.service == container.service).count();
            let mut steps = Vec::from_iter(self.steps.iter_mut().filter(|step| step.service.name == container.service));
            // A replica that the file lacks may only have the volumes that all replicas share.
            let is_surplus = rank >= steps.len();
            let Some(step) = steps.get_mut(if is_surplus { 0 } else { rank }) else {
                if takes_over && !container.mounts.is_empty() {
                    eprintln!("note: no active service replaces {}, so its own data stays in Docker", container.name);
                }
                continue;
            };
            if step.old.is_some() || step.fleet.as_ref().is_some_and(FleetStep::has_predecessor) {
                continue;
            }
            for mount in &container.mounts {
                // Docker's stopped containers may be those of a project that has come in long ago, and has changed since.
                let is_settled = !takes_over && step.volume_at(&mount.path).is_some_and(|name| known.contains(name));
                let matched = match &mount.volume {
                    _ if is_settled || step.binds(mount) => Ok(()),
                    Some(volume) => step.match_volume(volume, &mount.path, is_surplus, &mut sources),
                    None if takes_over => step.match_bind(mount, known),
                    None => Ok(()),
                };
                if let Err(mismatch) = matched {
                    step.refuse_mount(container, mount, mismatch, flags)?;
                }
            }
        }
        Ok(sources)
    }
}

impl Step<'_> {
    fn refuse_mount(
        &self,
        container: &DockerContainerView,
        mount: &DockerMountView,
        (reason, remedy): Mismatch,
        flags: &ApplyFlags,
    ) -> Result<(), CliError> {
        let what = format!("the data of Docker's {} at {}", container.name, mount.path);
        if flags.leave_volumes {
            eprintln!("note: {what} is not copied: {reason}");
            return Ok(());
        }
        let remedy = format!("{remedy}; or start without the data: `--leave-volumes`");
        Err(of_service(self.service, CliError::Input { what, reason, remedy }))
    }

    /// The named volume or path volume at a path of the container.
    fn volume_at(&self, path: &str) -> Option<&String> {
        self.wanted.options.mounted_volumes().find(|(at, _)| *at == path).map(|(_, name)| name)
    }

    fn has_host_path_at(&self, path: &str) -> bool {
        let options = &self.wanted.options;
        self.volume_at(path).is_some_and(|name| is_path_volume(name))
            || options.host.binds.iter().any(|bind| bind.target == path)
            || options.host.directories.iter().any(|directory| directory.path == path)
    }

    /// Whether the container gets the host's path that Docker has bound.
    fn binds(&self, DockerMountView { path, volume, source }: &DockerMountView) -> bool {
        let options = &self.wanted.options;
        if let Some(volume) = volume {
            return self.service.paths.binding_volumes.contains(volume);
        }
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let is_source = |other: &Path| real(other) == real(Path::new(source));
        self.service.paths.volumes.iter().any(|one| self.volume_at(path) == Some(&one.name) && is_source(&one.source))
            || options.host.binds.iter().any(|bind| bind.target == *path && is_source(Path::new(&bind.source)))
            || options.files.iter().any(|file| file.path == *path)
            || options.host.directories.iter().any(|directory| directory.path == *path)
            || options.host.docker_api.as_ref() == Some(path)
    }

    /// The user may have imported the directory as the named volume that takes its place.
    fn match_bind(&self, mount: &DockerMountView, known: &BTreeSet<String>) -> Result<(), Mismatch> {
        if self.volume_at(&mount.path).is_some_and(|name| !is_path_volume(name) && known.contains(name)) {
            return Ok(());
        }
        let remedy = "apply the file that Docker runs, from its directory".to_owned();
        Err((format!("the file does not bind {} there", mount.source), remedy))
    }

    fn match_volume(
        &mut self,
        volume: &str,
        path: &str,
        is_surplus: bool,
        sources: &mut Sources,
    ) -> Result<(), Mismatch> {
        let refuse = |reason: &str, remedy: &str| Err((reason.to_owned(), remedy.to_owned()));
        let (named, is_anonymous) = (self.volume_at(path).cloned(), is_anonymous_in_docker(volume));
        let is_covered = self.has_host_path_at(path) || self.wanted.options.tmpfs.contains_key(path);
        let name = match named.clone() {
            _ if self.fleet.is_some() => {
                return refuse("the service would become a fleet", "apply the file without `--force-recreate` first");
            }
            Some(name) if name == volume => name,
            _ if is_covered || !is_anonymous => {
                let reason = format!("the file does not mount the volume {volume} there");
                return refuse(&reason, "apply the file that Docker runs");
            }
            _ if is_surplus => return refuse("the file has fewer replicas", "set the service's `scale`"),
            Some(name) => name,
            None => unnamed_volume(&self.service.container_name(), path),
        };
        if is_anonymous && sources.iter().any(|(other, its)| its == volume && *other != name) {
            let remedy = "mount one named volume at that path in all services that share it";
            return refuse("another container shares that volume, which has no name", remedy);
        }
        if sources.entry(name.clone()).or_insert_with(|| volume.to_owned()).as_str() != volume {
            let reason = format!("another container's data is to fill the volume {name}");
            return refuse(&reason, "give each its own volume");
        }
        if named.is_none() {
            // The image that runs here may not declare the volume that Docker's did.
            if self.wanted.volumes.iter().all(|listed| listed.as_str() != path) {
                let listed = self.wanted.volumes.iter().cloned().chain([Text::clipped(path)]).collect();
                let Ok(listed) = List::new(listed) else { return refuse("it has too many volumes", "name some") };
                self.wanted.volumes = listed;
            }
            self.unnamed_volumes.push(name);
        }
        Ok(())
    }
}
