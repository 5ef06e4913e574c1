//! Converts the result of `docker inspect` into a [`Container`].

use std::path::{Path, PathBuf};

use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::InspectContainerOptions;
use godwit_oci::anchor;
use godwit_protocol::ContainerId;

use super::{DockerRuntime, LABEL_CONTAINER, LABEL_KEY, LABEL_SPEC, Store, stored_spec};
use crate::engine::{ASIDE, Container};
use crate::{ErrorKind, State};

/// A container as Docker has it, with Docker's paths.
pub(super) struct Inspected {
    pub found: Container,
    pub container: Option<ContainerId>,
    /// Its key in the shelter.
    pub key: String,
    pub is_aside: bool,
    /// Docker's id for its image.
    pub image: String,
}

impl DockerRuntime {
    /// A container with the paths of its sheltered files, also if Docker has removed it.
    pub(super) async fn inspect_id(&self, id: &str) -> Result<Container, ErrorKind> {
        let present = self.shelter.find(id).map(|record| record.id);
        match self.ask(present.as_deref().unwrap_or(id)).await {
            Ok(seen) => Ok(self.reconcile(seen).await),
            Err(ErrorKind::Absent) => {
                let record = self.shelter.find(id).filter(|record| !record.is_removed);
                record.map(|record| self.recorded(record)).ok_or(ErrorKind::Absent)
            }
            Err(cause) => Err(cause),
        }
    }

    pub(super) async fn ask(&self, id: &str) -> Result<Inspected, ErrorKind> {
        let inspected = self.docker.inspect_container(id, None::<InspectContainerOptions>).await?;
        let has_hosts_pids = inspected.host_config.as_ref().and_then(|host| host.pid_mode.as_deref()) == Some("host");
        let label = |name: &str| inspected.config.as_ref()?.labels.as_ref()?.get(name).cloned();
        // Another's container has these labels too if its image is a commit of one of ours.
        let is_ours = |container: &ContainerId| {
            inspected.name.as_ref().is_some_and(|name| name.contains(&container.short()))
                || self.shelter.find(id).is_some()
        };
        let in_mesh = label(LABEL_CONTAINER).and_then(|id| id.parse::<ContainerId>().ok()).filter(is_ours);
        let key = label(LABEL_KEY).filter(|key| !key.is_empty());
        let is_aside = inspected.name.as_ref().is_some_and(|name| name.ends_with(ASIDE));
        let image = inspected.image.clone().unwrap_or_default();
        let mut found = container(&self.root, self.store, id, inspected);
        // Of one that came from another site, the engine knows a process that stands for it.
        if !has_hosts_pids {
            found.pid = found.pid.and_then(anchor::first_of);
        }
        Ok(Inspected { key: key.unwrap_or_else(|| found.id.clone()), found, container: in_mesh, is_aside, image })
    }
}

/// What the engine has said, whose data directory is `root`.
fn container(root: &Path, store: Store, id: &str, inspected: ContainerInspectResponse) -> Container {
    let state = inspected.state.unwrap_or_default();
    let pid = state.pid.and_then(|pid| u32::try_from(pid).ok()).filter(|pid| *pid > 0);
    let was_oom_killed = state.oom_killed == Some(true);
    let started_at = state.started_at.unwrap_or_default();
    // The engine's zero time. A failed start leaves it.
    let ran = !started_at.is_empty() && !started_at.starts_with("0001-");
    let state = match state.running {
        Some(true) => State::Running,
        _ if ran => State::Ended { code: state.exit_code.unwrap_or(0) },
        _ => State::Prepared,
    };
    let id = inspected.id.unwrap_or_else(|| id.to_owned());
    let (upper, merged) = match (inspected.graph_driver, store) {
        (Some(mut driver), Store::Engine) if driver.name == "overlay2" => {
            let mut directory = |name| driver.data.remove(name).map(PathBuf::from);
            (directory("UpperDir"), directory("MergedDir"))
        }
        // Of containerd's the engine does not say where they are: this is where it mounts them. From version 29 on it
        // gives no `GraphDriver` for them.
        (_, Store::Containerd) if inspected.driver.as_deref() == Some("overlayfs") => {
            (None, Some(root.join("rootfs/overlayfs").join(&id)))
        }
        _ => (None, None),
    };
    let volume = |mount: bollard::models::MountPoint| {
        let is_volume = mount.typ.as_deref() == Some("volume");
        is_volume.then_some((mount.destination?, PathBuf::from(mount.source?)))
    };
    let mut volumes: Vec<_> = inspected.mounts.unwrap_or_default().into_iter().filter_map(volume).collect();
    volumes.sort();
    let label = inspected.config.and_then(|config| config.labels).and_then(|mut labels| labels.remove(LABEL_SPEC));
    let spec = label.and_then(|label| stored_spec::read(root, &id, state, label));
    Container {
        log: root.join("containers").join(&id).join(format!("{id}-json.log")),
        id,
        state,
        pid,
        started_at,
        was_oom_killed,
        upper,
        merged,
        volumes,
        spec,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn container(inspected: serde_json::Value) -> Container {
        super::container(Path::new("/d"), Store::Engine, "ab", serde_json::from_value(inspected).unwrap())
    }

    #[test]
    fn a_state_is_what_the_engine_says_it_is() {
        let state = |running, started: &str, code| {
            container(json!({"State": {"Running": running, "StartedAt": started, "ExitCode": code}})).state
        };
        let (never, once) = ("0001-01-01T00:00:00Z", "2026-11-22T04:12:56.175051522Z");
        assert_eq!(state(true, once, 0), State::Running);
        assert_eq!(state(false, once, 137), State::Ended { code: 137 });
        assert_eq!(state(false, never, 0), State::Prepared);
        // A start that failed did not make it run.
        assert_eq!(state(false, never, 128), State::Prepared);
    }

    #[test]
    fn paths_are_taken_where_the_engine_has_them() {
        let found = container(json!({
            "GraphDriver": {"Name": "overlay2", "Data": {"UpperDir": "/d/overlay2/x/diff", "MergedDir": "/d/m"}},
            "Mounts": [
                {"Type": "volume", "Source": "/d/volumes/b/_data", "Destination": "/b"},
                {"Type": "bind", "Source": "/etc", "Destination": "/etc"},
                {"Type": "volume", "Source": "/d/volumes/a/_data", "Destination": "/a"},
            ],
        }));
        assert_eq!(found.trees().unwrap()[0].path, PathBuf::from("/d/overlay2/x/diff"));
        assert_eq!(found.log, PathBuf::from("/d/containers/ab/ab-json.log"));
        assert_eq!(found.merged().unwrap(), &PathBuf::from("/d/m"));
        assert_eq!(found.volumes.iter().map(|(at, _)| at.as_str()).collect::<Vec<_>>(), ["/a", "/b"]);
        let other = container(json!({"GraphDriver": {"Name": "btrfs", "Data": {}}}));
        assert!(matches!(other.trees(), Err(ErrorKind::Unsupported(_))));
    }

    #[test]
    fn a_container_of_containerds_store_is_found_whatever_the_engines_version() {
        let before = json!({"Id": "ab", "Driver": "overlayfs", "GraphDriver": {"Name": "overlayfs", "Data": null}});
        let storage = json!({"RootFS": {"Snapshot": {"Name": "overlayfs"}}});
        for inspected in [before, json!({"Id": "ab", "Driver": "overlayfs", "Storage": storage})] {
            let inspected = serde_json::from_value(inspected).unwrap();
            let found = super::container(Path::new("/d"), Store::Containerd, "ab", inspected);
            assert_eq!(found.merged().unwrap(), &PathBuf::from("/d/rootfs/overlayfs/ab"));
        }
    }
}
