//! Reads containers' CPU and memory use from their cgroups, or from Docker's statistics where those are out of sight.
//!
//! The site samples every second, and each request for statistics passes through dockerd, containerd and the container's shim.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::models::{ContainerMemoryStats, ContainerStatsResponse};
use bollard::query_parameters::{ListContainersOptionsBuilder, StatsOptionsBuilder};
use futures::StreamExt;
use futures::future::join_all;
use godwit_oci::external::ContainerView;
use godwit_os::deadline::scaled;
use godwit_protocol::{Bytes, ContainerId};
use tokio::time::timeout;

use super::listing::Running;
use super::{DockerRuntime, LABEL_CONTAINER};
use crate::ErrorKind;
use crate::blocking::on_thread;
use crate::engine::UsageCounters;
use crate::monitor::cgroup::{Cgroup, PAGE_CACHE};

/// The engine answers within milliseconds, unless the container's shim hangs: then never.
const ANSWERING: Duration = Duration::from_secs(3);

/// The cgroup of a running container, and its first process.
#[derive(Clone)]
pub(super) struct ContainerCgroup {
    pid: u32,
    cgroup: Cgroup,
}

impl ContainerCgroup {
    fn of(id: &str, pid: u32) -> Option<Self> {
        let all = ContainerView::by(pid.cast_signed()).ok()?.cgroups();
        let own: Vec<PathBuf> = all.iter().filter_map(|dir| named_after(id, dir)).collect();
        Some(Self { pid, cgroup: Cgroup::at(&own).ok()? })
    }

    /// None once the first process has exited. Docker may list the container as running long after that.
    fn read(&self, container: ContainerId) -> Option<UsageCounters> {
        std::fs::read_link(format!("/proc/{}/exe", self.pid)).ok()?;
        Some(UsageCounters {
            container,
            cpu_time: self.cgroup.cpu_time().ok()?,
            memory: self.cgroup.memory_used().ok()?,
        })
    }
}

/// The outermost cgroup on a path that has the engine's id in its name. A container may move its processes further down.
fn named_after(id: &str, dir: &Path) -> Option<PathBuf> {
    let has_id = |dir: &&Path| dir.file_name().is_some_and(|name| name.to_string_lossy().contains(id));
    dir.ancestors().filter(has_id).last().map(Path::to_owned)
}

impl DockerRuntime {
    pub(super) async fn usage_of_all(&self) -> Result<Vec<UsageCounters>, ErrorKind> {
        if let Some(running) = self.listing.current() {
            let all: Option<Vec<_>> = self.read_cgroups(running).await?.into_iter().map(|(usage, ..)| usage).collect();
            if let Some(all) = all {
                return Ok(all);
            }
        }
        let running = self.listing.renew(self.list_running()).await?;
        self.cgroups.lock().retain(|id, _| running.contains_key(id));
        let all = self.read_cgroups(running).await?;
        let asked = all.into_iter().map(|(usage, id, container)| async move {
            match usage {
                // One that hangs must not keep back the figures of others.
                None => timeout(scaled(ANSWERING), self.ask_usage(container, id)).await.ok()?,
                read => read,
            }
        });
        Ok(join_all(asked).await.into_iter().flatten().collect())
    }

    async fn list_running(&self) -> Result<Running, ErrorKind> {
        let options = ListContainersOptionsBuilder::new().filters(&self.filters(None)).build();
        let running = self.docker.list_containers(Some(options)).await?.into_iter().filter_map(|summary| {
            let container: ContainerId = summary.labels?.get(LABEL_CONTAINER)?.parse().ok()?;
            Some((summary.id?, container))
        });
        Ok(running.collect())
    }

    /// Each container's figures, if its cgroup is known and its first process runs.
    async fn read_cgroups(
        &self,
        running: Running,
    ) -> Result<Vec<(Option<UsageCounters>, String, ContainerId)>, ErrorKind> {
        if running.is_empty() {
            return Ok(Vec::new());
        }
        let known = self.cgroups.lock().clone();
        let read = move |(id, container)| (known.get(&id).and_then(|cgroup| cgroup.read(container)), id, container);
        on_thread(move || Ok(running.into_iter().map(read).collect())).await
    }

    /// Asks Docker for a container's figures, and finds its cgroup for the next sample. None if it has ended meanwhile.
    async fn ask_usage(&self, container: ContainerId, id: String) -> Option<UsageCounters> {
        let stats = self.stats(&id).await.ok()?;
        // One that exited on a full disk stays in Docker's list, with empty figures.
        let memory = stats.memory_stats.as_ref().filter(|it| it.usage.is_some() || !cpu_time(&stats).is_zero())?;
        if let Some(cgroup) = self.inspect_id(&id).await.ok().and_then(|found| ContainerCgroup::of(&id, found.pid?)) {
            self.cgroups.lock().insert(id, cgroup);
        }
        Some(UsageCounters { container, cpu_time: cpu_time(&stats), memory: memory_used(memory) })
    }

    pub(super) async fn memory_of(&self, id: &str) -> Result<Bytes, ErrorKind> {
        Ok(self.stats(id).await?.memory_stats.as_ref().map_or(Bytes(0), memory_used))
    }

    /// One look, without the second that the engine waits for a difference.
    async fn stats(&self, id: &str) -> Result<ContainerStatsResponse, ErrorKind> {
        let options = StatsOptionsBuilder::new().stream(false).one_shot(true).build();
        let first = self.docker.stats(id, Some(options)).next().await;
        Ok(first.ok_or(ErrorKind::NotRunning)??)
    }
}

fn cpu_time(stats: &ContainerStatsResponse) -> Duration {
    let usage = stats.cpu_stats.as_ref().and_then(|cpu| cpu.cpu_usage.as_ref());
    Duration::from_nanos(usage.and_then(|usage| usage.total_usage).unwrap_or(0))
}

/// The memory in use without the page cache, from Docker's figures.
fn memory_used(memory: &ContainerMemoryStats) -> Bytes {
    let stat = |key: &str| memory.stats.as_ref().and_then(|stats| stats.get(key).copied());
    let cache = PAGE_CACHE.iter().filter_map(|key| stat(&format!("total_{key}")).or_else(|| stat(key))).sum();
    Bytes(memory.usage.unwrap_or(0).saturating_sub(cache))
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use axum::http::Uri;
    use axum::{Json, Router};
    use serde_json::json;
    use tokio::net::UnixListener;

    use super::*;
    use crate::engine::docker::testing::engine;

    #[tokio::test]
    async fn containers_are_measured_though_one_of_them_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine");
        let [hangs, answers] = [1, 2].map(|n| ContainerId([n; 16]));
        let listed = [hangs, answers].map(|container| {
            let id = container.to_string();
            json!({"Id": id, "Labels": {LABEL_CONTAINER: id}})
        });
        let says = Router::new().fallback(move |asked: Uri| async move {
            if asked.path().ends_with("/containers/json") {
                return Json(json!(listed));
            }
            if asked.path().contains(&hangs.to_string()) {
                pending::<()>().await;
            }
            Json(json!({"memory_stats": {"usage": 100}}))
        });
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move { axum::serve(listener, says).await });
        let found = engine(&socket).usage_of_all().await.unwrap();
        assert_eq!(found, [UsageCounters { container: answers, cpu_time: Duration::ZERO, memory: Bytes(100) }]);
    }

    #[test]
    fn memory_is_counted_without_page_cache() {
        let of = |stats: serde_json::Value| memory_used(&serde_json::from_value(stats).unwrap());
        let v1 =
            json!({"usage": 100, "stats": {"total_inactive_file": 20, "total_active_file": 10, "inactive_file": 10}});
        assert_eq!(of(v1), Bytes(70));
        assert_eq!(of(json!({"usage": 100, "stats": {"inactive_file": 10}})), Bytes(90));
        assert_eq!(of(json!({})), Bytes(0));
    }

    #[test]
    fn a_containers_cgroup_is_the_outermost_with_its_id() {
        let of = |dir: &str| named_after("ab12", Path::new(dir));
        assert_eq!(
            of("/c/system.slice/docker-ab12.scope/init.scope"),
            Some("/c/system.slice/docker-ab12.scope".into())
        );
        assert_eq!(of("/c/memory/docker/ab12/docker/ab12"), Some("/c/memory/docker/ab12".into()));
        assert_eq!(of("/c/memory/docker"), None);
    }

    #[test]
    fn a_cgroup_has_figures_until_its_first_process_exits() {
        let (dir, container) = (tempfile::tempdir().unwrap(), ContainerId([1; 16]));
        for (file, text) in [
            ("memory.current", "100"),
            ("memory.stat", "inactive_file 20\nactive_file 10"),
            ("cpu.stat", "usage_usec 5"),
        ] {
            std::fs::write(dir.path().join(file), text).unwrap();
        }
        let mut first = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let cgroup = ContainerCgroup { pid: first.id(), cgroup: Cgroup::V2(dir.path().to_owned()) };
        let running = cgroup.read(container);
        first.kill().unwrap();
        first.wait().unwrap();
        assert_eq!(running, Some(UsageCounters { container, cpu_time: Duration::from_micros(5), memory: Bytes(70) }));
        assert_eq!(cgroup.read(container), None);
    }
}
