//! Finds the health checks that Docker runs itself. Godwit 0.2.0 and older left an image's check on, and Docker cannot turn it
//! off in an existing container.

use bollard::query_parameters::InspectContainerOptions;

use super::DockerRuntime;
use crate::ErrorKind;

impl DockerRuntime {
    /// The pids of a container's exec instances that run the command of its health check.
    pub(super) async fn check_processes(&self, id: &str) -> Result<Vec<i32>, ErrorKind> {
        let inspected = self.docker.inspect_container(id, None::<InspectContainerOptions>).await?;
        let test = inspected.config.and_then(|config| config.healthcheck?.test).unwrap_or_default();
        // The first word is `NONE`, `CMD` or `CMD-SHELL`. For the last, Docker puts a shell before the others.
        let Some(command) = test.get(1..).filter(|command| !command.is_empty()) else { return Ok(Vec::new()) };
        let mut pids = Vec::new();
        for exec in inspected.exec_ids.unwrap_or_default() {
            // It may have ended since.
            let Ok(exec) = self.docker.inspect_exec(&exec).await else { continue };
            let process = exec.process_config.unwrap_or_default();
            let words: Vec<_> = process.entrypoint.into_iter().chain(process.arguments.unwrap_or_default()).collect();
            if exec.running == Some(true) && words.ends_with(command) {
                pids.extend(exec.pid.and_then(|pid| i32::try_from(pid).ok()));
            }
        }
        Ok(pids)
    }
}
