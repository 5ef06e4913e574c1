//! Sets a container aside under another name during an update, and changes the limits of one that exists.

use bollard::models::{ContainerSummary, ContainerUpdateBody};
use bollard::query_parameters::{InspectContainerOptions, RenameContainerOptionsBuilder};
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
        let (options, record) =
            (RenameContainerOptionsBuilder::new().name(&name).build(), self.shelter.find(&found.id));
        let id = record.as_ref().map_or(&found.id, |record| &record.id);
        match self.docker.rename_container(id, options).await.map_err(ErrorKind::from) {
            Err(ErrorKind::Absent) if record.is_some() => {}
            renamed => renamed?,
        }
        self.amend(id, move |record| record.is_aside = is_aside).await
    }

    pub(super) async fn inspect_aside(&self, container: ContainerId) -> Result<Option<Container>, ErrorKind> {
        match self.list(Some(container), true).await?.pop() {
            Some((_, id)) => self.inspect_id(&id).await.map(Some),
            None => Ok(None),
        }
    }

    pub(super) async fn change_limits(&self, found: &Container, spec: &Spec) -> Result<(), ErrorKind> {
        let Deploy { cpu, memory, .. } = spec.deploy.within(&self.config.site_limits(spec.deploy.container)?);
        let inspected = self.docker.inspect_container(&found.id, None::<InspectContainerOptions>).await?;
        let (present, most) = (inspected.host_config.unwrap_or_default(), site_cpu());
        let [nano_cpus, all_cpus] = [cpu.min(most), most].map(|cpu| i64::from(cpu.0) * 1_000_000);
        let nano_cpus = changed(present.nano_cpus, nano_cpus, all_cpus);
        let memory = changed(present.memory, memory.0.try_into().unwrap_or(0), UNLIMITED_BYTES);
        if nano_cpus.or(memory).is_some() {
            let limits = ContainerUpdateBody { nano_cpus, memory, memory_swap: memory, ..Default::default() };
            self.docker.update_container(&found.id, limits).await?;
        }
        let (root, id, json, spec) = (self.root.clone(), found.id.clone(), spec.to_json()?, spec.clone());
        on_thread(move || stored_spec::replace(&root, &id, &spec)).await?;
        self.amend(&found.id, move |record| record.spec = Some(json)).await
    }
}

/// The value to send for a limit, if it differs. Docker cannot lift one, so `most` stands for 0.
fn changed(present: Option<i64>, wanted: i64, most: i64) -> Option<i64> {
    (present.unwrap_or(0) != wanted).then_some(if wanted == 0 { most } else { wanted })
}
