//! Lists, stops and starts the containers that this site's Docker has for a project of Docker Compose.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, DockerContainerView, DockerMountView, DockerSwitch};
use godwit_containers::config::EngineKind;
use godwit_containers::engine::docker::{ComposedContainer, ComposedMount, ComposedProject};
use godwit_daemon_core::admission::Principal;

use super::Commands;

impl Commands {
    fn composed<'a>(&'a self, name: &'a str) -> Option<ComposedProject<'a>> {
        match &self.context.config.engine {
            EngineKind::Docker(socket) if socket.exists() => Some(ComposedProject(socket, name)),
            _ => None,
        }
    }

    pub(crate) async fn docker_project(
        &self,
        name: &str,
        with_files: bool,
    ) -> Result<Vec<DockerContainerView>, ApiProblem> {
        let Some(project) = self.composed(name) else { return Ok(Vec::new()) };
        let mut views = Vec::new();
        for one in project.containers().await.map_err(|error| ApiProblem::failed(&error))? {
            let ComposedContainer {
                name,
                service,
                ports,
                addresses,
                number,
                is_stopped: stopped,
                is_one_off: one_off,
                mounts,
            } = one;
            let files = match with_files && !one_off {
                true => project.layer_files(&name).await.map_err(|error| ApiProblem::failed(&error))?,
                false => Vec::new(),
            };
            // Only a note depends on it.
            let log_driver = project.log_driver(&name).await.unwrap_or_default();
            let mounts = mounts.into_iter().map(|ComposedMount { path, volume, source }| DockerMountView {
                path,
                volume,
                source,
            });
            let mounts = mounts.collect();
            views.push(DockerContainerView {
                name,
                service,
                ports,
                addresses,
                number,
                stopped,
                one_off,
                mounts,
                files,
                log_driver,
            });
        }
        Ok(views)
    }

    pub(crate) async fn switch_docker_project(&self, name: &str, switch: DockerSwitch) -> Result<(), ApiProblem> {
        let project = self.composed(name).ok_or_else(|| ApiProblem::new(Kind::NotFound, "the site has no Docker"))?;
        let done = match switch.keep_stopped && !switch.on {
            true => project.keep_stopped(&switch.containers).await,
            false => project.switch(&switch.containers, switch.on).await,
        };
        done.map_err(|error| ApiProblem::failed(&error))
    }

    /// Docker's containers whose ports and addresses a check passes over. Only a user of this site sees them, and answers for them.
    pub(super) async fn leaving_docker(&self, deploy: &Deploy, asker: &Principal) -> Vec<DockerContainerView> {
        match (asker, &deploy.project, &deploy.tenant) {
            (Principal::Local(_), Some(project), None) => {
                let all = self.docker_project(project.as_str(), false).await.unwrap_or_default();
                all.into_iter().filter(DockerContainerView::serves).collect()
            }
            _ => Vec::new(),
        }
    }
}
