//! Checks of Docker: its version, storage and Godwit's runtime.

use std::fs;
use std::path::Path;

use bollard::models::{LocalNodeState, SystemInfo};
use bollard::{API_DEFAULT_VERSION, Docker};
use godwit_os::deadline::scaled;

use super::host::{MEMORY_CONTROLLER, disk};
use super::{Check, DEADLINE, PRUNE};
use crate::engine::docker::daemon_config::Running;
use crate::engine::docker::{RUNTIME, Store, Unfit, foreign_log_driver};
use crate::oci_runtime;

const CHANGE_DRIVER: &str = "set \"storage-driver\": \"overlay2\" and \"features\": {\"containerd-snapshotter\": false} in \
    /etc/docker/daemon.json. Docker then hides its present images and containers, so first save the images that no registry has, \
    with `docker save`; its volumes stay";

async fn ask(socket: &Path) -> Result<SystemInfo, bollard::errors::Error> {
    let docker = Docker::connect_with_unix(&socket.to_string_lossy(), scaled(DEADLINE).as_secs(), API_DEFAULT_VERSION)?;
    docker.negotiate_version().await?.info().await
}

pub(super) async fn checks(socket: &Path) -> Vec<Check> {
    let info = match ask(socket).await {
        Ok(answer) => answer,
        Err(error) => {
            if let Some(unfit) = Unfit::installed(Path::new("/")) {
                let found = format!("{}: {error}; this host has {unfit}", socket.display());
                return vec![Check::new("engine", false, found, unfit.remedy())];
            }
            let remedy =
                "install and start Docker Engine (systemctl start docker), or set its socket in the configuration";
            return vec![Check::new("engine", false, format!("{}: {error}", socket.display()), remedy)];
        }
    };
    if let Some(unfit) = Unfit::of(&info) {
        // The other checks' remedies would mislead.
        return vec![Check::new("engine", false, unfit.to_string(), unfit.remedy()).needed_to_move()];
    }
    let store = Store::of(&info);
    let (overlay, whose) = match store {
        Store::Engine => ("overlay2", ""),
        Store::Containerd => ("overlayfs", "containerd's "),
    };
    let (restarts, more) = (restarts(&info), [images(store, &info), selinux(&info), log_driver(&info)]);
    let store_root = store.root(&info);
    let driver = info.driver.unwrap_or_default();
    let root = info.docker_root_dir.unwrap_or_default();
    let mut checks = vec![
        Check::new("engine", true, format!("Docker {}", info.server_version.unwrap_or_default()), ""),
        runtime(info.runtimes.unwrap_or_default().get(RUNTIME), oci_runtime::program().as_deref()),
        restarts,
        Check::new("engine: storage", driver == overlay, format!("{whose}{driver}"), CHANGE_DRIVER),
        Check::new(
            "engine: data directory",
            Path::new(&root).is_dir(),
            root.clone(),
            "godwit must see the engine's data directory under the same path as the engine",
        ),
    ];
    let cgroup = info.cgroup_version.map(|version| format!("version {version}")).unwrap_or_default();
    checks.push(Check::new("engine: cgroups", info.memory_limit != Some(false), cgroup, MEMORY_CONTROLLER));
    checks.extend(more.into_iter().flatten());
    checks.push(disk("disk for the engine", Path::new(&root), PRUNE));
    checks.extend((store_root != Path::new(&root)).then(|| disk("disk for the engine's images", &store_root, PRUNE)));
    checks
}

/// Godwit reads manifests from the files of containerd's image store.
fn images(store: Store, engine: &SystemInfo) -> Option<Check> {
    (store == Store::Containerd).then(|| {
        let root = store.root(engine);
        let is_readable = store.is_readable(&root);
        let found = if is_readable { root.display().to_string() } else { "containerd's root was not found".to_owned() };
        Check::new(
            "engine: image store",
            is_readable,
            found,
            "run godwit as root, in the same namespaces as containerd",
        )
    })
}

fn selinux(engine: &SystemInfo) -> Option<Check> {
    engine.security_options.iter().flatten().any(|option| option.starts_with("name=selinux")).then(|| {
        let remedy = "move a test container first, and look for denials (ausearch -m avc)";
        Check::advice(
            "engine: SELinux",
            false,
            "Docker labels containers; restored sockets may keep the source's label",
            remedy,
        )
    })
}

fn log_driver(engine: &SystemInfo) -> Option<Check> {
    foreign_log_driver(engine.logging_driver.clone()).map(|driver| {
        let found = format!("the mesh's containers do not use Docker's driver {driver}");
        let remedy = "have your log collector read the mesh's Docker API, or use `godwit logs`";
        Check::advice("engine: log driver", false, found, remedy)
    })
}

/// What becomes of containers when the engine is restarted or upgraded.
fn restarts(engine: &SystemInfo) -> Check {
    let (found, remedy) = match (engine.live_restore_enabled, is_in_swarm(engine)) {
        (Some(true), _) => ("containers keep running", ""),
        (_, true) => (
            "they stop all containers, and swarm mode rules out live-restore",
            "empty the site (godwit drain) before Docker is restarted or upgraded",
        ),
        (_, false) => (
            "they stop all containers, whose memory is lost",
            r#"set "live-restore": true in /etc/docker/daemon.json; godwit doctor --fix does so unless the file sets it"#,
        ),
    };
    Check::advice("engine: restarts", false, found, remedy)
}

/// What a change of the engine's configuration has to know of the engine.
pub async fn running_docker(socket: &Path) -> Running {
    match ask(socket).await {
        Ok(engine) => running(&engine),
        Err(_) => Running { unfit: Unfit::installed(Path::new("/")), ..Running::default() },
    }
}

fn running(engine: &SystemInfo) -> Running {
    let version = engine.server_version.as_deref().unwrap_or_default();
    Running {
        unfit: Unfit::of(engine),
        lacks_live_restore: engine.live_restore_enabled != Some(true) && !is_in_swarm(engine),
        knows_runtime: engine.runtimes.as_ref().is_some_and(|runtimes| runtimes.contains_key(RUNTIME)),
        reload_loses_addresses: ["29.0.", "29.1.", "29.2."].into_iter().any(|start| version.starts_with(start)),
    }
}

/// An engine in a swarm does not start with `live-restore`.
fn is_in_swarm(engine: &SystemInfo) -> bool {
    let state = engine.swarm.as_ref().and_then(|swarm| swarm.local_node_state);
    !matches!(state, None | Some(LocalNodeState::EMPTY | LocalNodeState::INACTIVE))
}

/// Whether the engine knows our OCI runtime, and where. `own` is the one that came with this program.
fn runtime(known: Option<&bollard::models::Runtime>, own: Option<&Path>) -> Check {
    let path = known.and_then(|runtime| runtime.path.as_deref());
    let differs = |path: &str, own: &Path| {
        fs::canonicalize(path).ok() != fs::canonicalize(own).ok() && fs::read(path).ok() != fs::read(own).ok()
    };
    let (ok, found) = match (path, own) {
        (None, _) => (false, "not registered with the engine".to_owned()),
        (Some(path), _) if !Path::new(path).is_file() => (false, format!("{path}, which does not exist")),
        (Some(path), Some(own)) if differs(path, own) => {
            (false, format!("{path}, which is another build than {}", own.display()))
        }
        (Some(path), _) => (true, path.to_owned()),
    };
    Check::new(
        "engine: godwit's runtime",
        ok,
        found,
        "godwit doctor --fix; without it no container can be deployed at this site or move to it",
    )
    .needed_to_move()
}

#[cfg(test)]
mod tests {
    use bollard::models::SwarmInfo;

    use super::*;

    #[test]
    fn an_engine_that_ends_its_containers_with_itself_is_told_to_stop_that_unless_a_swarm_forbids_it() {
        let remedy = |live_restore: bool, node: LocalNodeState| {
            let swarm = SwarmInfo { local_node_state: Some(node), ..SwarmInfo::default() };
            let engine =
                SystemInfo { live_restore_enabled: Some(live_restore), swarm: Some(swarm), ..SystemInfo::default() };
            let check = restarts(&engine);
            assert!(check.ok, "the site can do its work");
            check.remedy
        };
        assert_eq!(remedy(true, LocalNodeState::INACTIVE), "");
        assert!(remedy(false, LocalNodeState::INACTIVE).contains("live-restore"));
        assert!(remedy(false, LocalNodeState::ACTIVE).contains("godwit drain"));
    }

    #[test]
    fn a_runtime_that_an_upgrade_has_left_at_another_path_fails() {
        let directory = tempfile::tempdir().unwrap();
        let [own, copy, old] = [("own", "new"), ("copy", "new"), ("old", "old")].map(|(name, content)| {
            let path = directory.path().join(name);
            fs::write(&path, content).unwrap();
            path
        });
        let passes = |path: &Path| {
            let known = bollard::models::Runtime { path: Some(path.display().to_string()), ..Default::default() };
            runtime(Some(&known), Some(&own)).ok
        };
        assert_eq!([passes(&own), passes(&copy), passes(&old)], [true, true, false]);
    }

    #[test]
    fn a_log_driver_that_sends_the_output_elsewhere_gets_a_warning() {
        let engine = |driver: &str| SystemInfo { logging_driver: Some(driver.into()), ..SystemInfo::default() };
        assert!(log_driver(&engine("journald")).is_some_and(|check| check.ok && check.found.contains("journald")));
        assert!(["json-file", "local", "none"].into_iter().all(|driver| log_driver(&engine(driver)).is_none()));
    }

    #[test]
    fn only_docker_29_0_to_29_2_loses_addresses_in_a_reload() {
        let loses = |version: &str| {
            running(&SystemInfo { server_version: Some(version.into()), ..SystemInfo::default() })
                .reload_loses_addresses
        };
        assert_eq!(
            ["28.5.2", "29.0.0", "29.2.1+dfsg1", "29.3.0", "29.10.0"].map(loses),
            [false, true, true, false, false]
        );
    }

    #[test]
    fn selinux_labels_get_a_warning() {
        let engine = |option: &str| SystemInfo { security_options: Some(vec![option.into()]), ..SystemInfo::default() };
        assert!(selinux(&engine("name=selinux")).is_some_and(|check| check.ok && !check.remedy.is_empty()));
        assert_eq!(selinux(&engine("name=apparmor")), None);
    }
}
