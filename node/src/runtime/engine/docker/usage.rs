//! Reads containers' CPU and memory use from Docker's statistics.

use std::time::Duration;

use bollard::models::{ContainerMemoryStats, ContainerStatsResponse};
use bollard::query_parameters::{ListContainersOptionsBuilder, StatsOptionsBuilder};
use futures::StreamExt;
use futures::future::join_all;
use godwit_deadline::scaled;
use godwit_protocol::{Bytes, ContainerId};
use tokio::time::timeout;

use super::{DockerRuntime, LABEL_CONTAINER};
use crate::runtime::ErrorKind;
use crate::runtime::engine::UsageCounters;

/// The engine answers within milliseconds, unless the container's shim hangs: then never.
const ANSWERING: Duration = Duration::from_secs(3);

impl DockerRuntime {
    pub(super) async fn usage_of_all(&self) -> Result<Vec<UsageCounters>, ErrorKind> {
        let options = ListContainersOptionsBuilder::new().filters(&self.labels(None)).build();
        let running = self.docker.list_containers(Some(options)).await?.into_iter().filter_map(|summary| {
            let container: ContainerId = summary.labels?.get(LABEL_CONTAINER)?.parse().ok()?;
            Some((container, summary.id?))
        });
        let asked = running
            .map(|(container, id)| async move { (container, timeout(scaled(ANSWERING), self.stats(&id)).await) });
        // One that ended meanwhile has no figures, and needs none. One that hangs must not keep back those of others.
        let usages = join_all(asked).await.into_iter().filter_map(|(container, stats)| {
            // One that exited on a full disk stays in Docker's list, with empty figures.
            let has_memory =
                |stats: &ContainerStatsResponse| stats.memory_stats.as_ref().is_some_and(|it| it.usage.is_some());
            let stats = stats.ok()?.ok().filter(|stats| has_memory(stats) || !cpu_time(stats).is_zero())?;
            Some(UsageCounters {
                container,
                cpu_time: cpu_time(&stats),
                memory: working_set(stats.memory_stats.as_ref()?),
            })
        });
        Ok(usages.collect())
    }

    pub(super) async fn memory_of(&self, id: &str) -> Result<Bytes, ErrorKind> {
        Ok(self.stats(id).await?.memory_stats.as_ref().map_or(Bytes(0), working_set))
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

/// Without the file pages that the kernel drops first; the key depends on the version of cgroups.
fn working_set(memory: &ContainerMemoryStats) -> Bytes {
    let stat = |key| memory.stats.as_ref().and_then(|stats| stats.get(key).copied());
    let cache = stat("total_inactive_file").or_else(|| stat("inactive_file")).unwrap_or(0);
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
    use crate::runtime::engine::docker::testing::engine;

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
        let of = |stats: serde_json::Value| working_set(&serde_json::from_value(stats).unwrap());
        let v1 = json!({"usage": 100, "stats": {"total_inactive_file": 30, "inactive_file": 10}});
        assert_eq!(of(v1), Bytes(70));
        assert_eq!(of(json!({"usage": 100, "stats": {"inactive_file": 10}})), Bytes(90));
        assert_eq!(of(json!({})), Bytes(0));
    }
}
