//! Sets a container aside under another name during an update, and changes the limits of one that exists.

use bollard::models::{ContainerSummary, ContainerUpdateBody};
use bollard::query_parameters::{InspectContainerOptions, ListContainersOptionsBuilder, RenameContainerOptionsBuilder};
use godwit_protocol::ContainerId;

use super::{DockerRuntime, stored_spec};
use crate::blocking::on_thread;
use crate::engine::{ASIDE, Container};
use crate::monitor::site_cpu;
use crate::{Deploy, ErrorKind, Spec};

/// Stands for no memory limit.
const UNLIMITED_BYTES: i64 = 1 << 60;

/// Docker's name for a container. Names are unique on an engine, ids in the mesh.
pub(super) fn name_of(deploy: &Deploy) -> String {
    format!("{}.{}", deploy.name, deploy.container.short())
}

pub(super) fn is_aside(summary: &ContainerSummary) -> bool {
    summary.names.iter().flatten().any(|name| name.ends_with(ASIDE))
}

impl DockerRuntime {
    pub(super) async fn rename_aside(&self, found: &Container, is_aside: bool) -> Result<(), ErrorKind> {
        let name = name_of(&found.spec()?.deploy) + if is_aside { ASIDE } else { "" };
        Ok(self.docker.rename_container(&found.id, RenameContainerOptionsBuilder::new().name(&name).build()).await?)
    }

    pub(super) async fn inspect_aside(&self, container: ContainerId) -> Result<Option<Container>, ErrorKind> {
        let options = ListContainersOptionsBuilder::new().all(true).filters(&self.labels(Some(container))).build();
        match self.docker.list_containers(Some(options)).await?.into_iter().find(is_aside).and_then(|found| found.id) {
            Some(id) => self.inspect_id(&id).await.map(Some),
            None => Ok(None),
        }
    }

    pub(super) async fn change_limits(&self, found: &Container, spec: &Spec) -> Result<(), ErrorKind> {
        let Deploy { cpu, memory, .. } = self.config.site_limits(spec.deploy.container)?.applied_to(&spec.deploy);
        let inspected = self.docker.inspect_container(&found.id, None::<InspectContainerOptions>).await?;
        let (present, most) = (inspected.host_config.unwrap_or_default(), site_cpu());
        let [nano_cpus, all_cpus] = [cpu.min(most), most].map(|cpu| i64::from(cpu.0) * 1_000_000);
        let nano_cpus = changed(present.nano_cpus, nano_cpus, all_cpus);
        let memory = changed(present.memory, memory.0.try_into().unwrap_or(0), UNLIMITED_BYTES);
        if nano_cpus.or(memory).is_some() {
            let limits = ContainerUpdateBody { nano_cpus, memory, memory_swap: memory, ..Default::default() };
            self.docker.update_container(&found.id, limits).await?;
        }
        let (root, id, spec) = (self.root.clone(), found.id.clone(), spec.clone());
        on_thread(move || stored_spec::replace(&root, &id, &spec)).await
    }
}

/// The value to send for a limit, if it differs. Docker cannot lift one, so `most` stands for 0.
fn changed(present: Option<i64>, wanted: i64, most: i64) -> Option<i64> {
    (present.unwrap_or(0) != wanted).then_some(if wanted == 0 { most } else { wanted })
}
