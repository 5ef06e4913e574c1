//! Works below Docker's API: finds containerd's files for a container, and repairs what an interrupted start or pause has left.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use bollard::models::{ContainerSummaryStateEnum, ContainerUpdateBody, RestartPolicy, RestartPolicyNameEnum};
use bollard::query_parameters::ListContainersOptionsBuilder;
use godwit_os::deadline::program::within;
use godwit_os::deadline::scaled;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Deserialize;
use tokio::process::Command;

use super::DockerRuntime;
use crate::disk::read_json;
use crate::{ErrorKind, State};

/// Where containerd keeps what a container is started from: the engine's own containerd, or the machine's.
pub(super) const BUNDLES: [&str; 2] = [
    "/run/docker/containerd/daemon/io.containerd.runtime.v2.task/moby",
    "/run/containerd/io.containerd.runtime.v2.task/moby",
];

/// Where containerd has runc keep its records unless it is told otherwise.
const RECORDS: &str = "/run/containerd/runc";

/// The mount point of cgroup v2, or the directory of the hierarchies of cgroup v1.
pub(super) const CGROUPS: &str = "/sys/fs/cgroup";

/// The time that the last processes of a removed container get to exit.
const EXITING: Duration = Duration::from_secs(3);

/// The deadline of `runc pause` and `runc resume`.
const PAUSING: Duration = Duration::from_secs(10);

impl DockerRuntime {
    /// Pauses or unpauses a container, through runc if Docker refuses.
    ///
    /// A dockerd that was killed during either call disagrees with containerd about the state afterwards, and refuses both calls for
    /// good. runc reads the state from the cgroup.
    pub(super) async fn set_paused(&self, id: &str, paused: bool) -> Result<(), ErrorKind> {
        let answer =
            if paused { self.docker.pause_container(id).await } else { self.docker.unpause_container(id).await };
        let Err(refusal) = answer.map_err(ErrorKind::from) else { return Ok(()) };
        let Some(root) = records(id).ok().filter(|_| !refusal.is_unclear()) else { return Err(refusal) };
        let mut runc = Command::new("runc");
        runc.arg("--root").arg(root).args([if paused { "pause" } else { "resume" }, id]).stdin(Stdio::null());
        let output = within(scaled(PAUSING), &mut runc).output().await;
        if output.is_ok_and(|output| output.status.success()) { Ok(()) } else { Err(refusal) }
    }

    /// Makes Docker save that a container runs. If its disk was full at the start, Docker still lists the former state, and would
    /// lose track of the container at its own restart. Fails while the disk is still full.
    pub(super) async fn persist_state(&self, id: &str) -> Result<(), ErrorKind> {
        let filters = HashMap::from([("id", vec![id])]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let listed = self.docker.list_containers(Some(options)).await?;
        let stale = [ContainerSummaryStateEnum::CREATED, ContainerSummaryStateEnum::EXITED].map(Some);
        if !listed.iter().any(|one| stale.contains(&one.state)) || self.inspect_id(id).await?.state != State::Running {
            return Ok(());
        }
        tracing::warn!(container = id, "Docker has not saved that the container runs: forcing it to");
        // The update changes nothing, but makes Docker write its state.
        let restart_policy = Some(RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None });
        let update = ContainerUpdateBody { restart_policy, ..ContainerUpdateBody::default() };
        Ok(self.docker.update_container(id, update).await?)
    }
}

/// What containerd has started a container from.
pub(super) fn bundle(id: &str) -> Result<PathBuf, ErrorKind> {
    let bundles = BUNDLES.iter().map(|directory| Path::new(directory).join(id).join("config.json"));
    bundles.into_iter().find(|config| config.exists()).ok_or_else(|| {
        ErrorKind::Unsupported(format!("the container's bundle is neither in {} nor in {}", BUNDLES[0], BUNDLES[1]))
    })
}

/// Where containerd has runc keep the records of the engine's containers.
pub(super) fn records(id: &str) -> Result<PathBuf, ErrorKind> {
    #[derive(Deserialize)]
    struct Options {
        root: Option<PathBuf>,
    }
    let options: Option<Options> = read_json(&bundle(id)?.with_file_name("options.json"))?;
    Ok(options.and_then(|options| options.root).unwrap_or_else(|| RECORDS.into()).join("moby"))
}

/// Kills the shim of a container that was removed, if there is one still: an engine that died while it started the container
/// does not know of it any more. Containerd then clears away what was prepared: processes, cgroups, records.
pub(super) fn end_shim(engine_id: &str) -> Result<(), ErrorKind> {
    let all = Path::new("/proc");
    for entry in fs::read_dir(all).map_err(ErrorKind::io("look for a shim in", all))?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // What cannot be read has ended.
        let Ok(line) = fs::read(entry.path().join("cmdline")) else { continue };
        let mut arguments = line.split(|byte| *byte == 0);
        let is_shim = arguments.next().is_some_and(|program| program.ends_with(b"containerd-shim-runc-v2"));
        if is_shim && arguments.any(|argument| argument == engine_id.as_bytes()) {
            tracing::warn!(engine_id, "killing the leftover shim of a removed container");
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
    Ok(())
}

/// Removes the cgroups that a cancelled or interrupted start has left of a removed container. Under systemd's driver they are
/// scopes, which systemd removes.
pub(super) fn remove_cgroups(root: &Path, engine_id: &str) -> Result<(), ErrorKind> {
    let hierarchies = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    let cgroups = hierarchies.chain([root.to_owned()]).map(|hierarchy| hierarchy.join("docker").join(engine_id));
    let began = Instant::now();
    for cgroup in cgroups {
        while let Err(error) = fs::remove_dir(&cgroup) {
            match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => break,
                io::ErrorKind::ResourceBusy if began.elapsed() < EXITING => thread::sleep(Duration::from_millis(50)),
                _ => return Err(ErrorKind::io("remove", &cgroup)(error)),
            }
        }
    }
    Ok(())
}

/// Unmounts the root of a container that was removed, if it is there still: an engine that died while it started the container
/// has forgotten that it has mounted it.
pub(super) fn unmount(root: &Path) -> Result<(), ErrorKind> {
    match umount2(root, MntFlags::MNT_DETACH) {
        Ok(()) => tracing::warn!(root = %root.display(), "unmounted the leftover root of a removed container"),
        // The rule: it is no mount, or not there.
        Err(Errno::EINVAL | Errno::ENOENT) => return Ok(()),
        Err(errno) => return Err(ErrorKind::io("unmount", root)(errno.into())),
    }
    // What it was mounted on is of no use to anybody, and does no harm.
    let _ = fs::remove_dir(root);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cgroups_of_one_container_are_removed_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        let cgroups = ["docker/a", "cpu/docker/a", "pids/docker/a", "cpu/docker/b"].map(|path| root.path().join(path));
        cgroups.iter().for_each(|cgroup| fs::create_dir_all(cgroup).unwrap());
        fs::write(root.path().join("cgroup.procs"), "").unwrap();
        remove_cgroups(root.path(), "a").unwrap();
        assert_eq!(cgroups.map(|cgroup| cgroup.exists()), [false, false, false, true]);
    }
}
