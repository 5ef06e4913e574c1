//! Takes the containers of releases up to 0.4.0 off Docker's network `godwit`, and removes that network.
//!
//! Docker cannot change a container's network mode. So an exited container is removed from Docker, and [created again](super::pruned)
//! with its sheltered files, as after a prune. Docker deletes the bridge together with its network, so the site removes that only at its
//! own start, and only while no container is on the bridge.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use bollard::query_parameters::{InspectNetworkOptions, ListContainersOptionsBuilder, RemoveContainerOptions};
use godwit_dataplane::bridge_ports::BridgePorts;

use super::{DockerRuntime, LABEL_MESH};
use crate::disk::free_bytes;
use crate::engine::Container;
use crate::{ErrorKind, State};

const NETWORK: &str = "godwit";

/// With fewer free bytes a container starts as it is, because Docker might fail to create it again.
const ROOM: u64 = 64 << 20;

impl DockerRuntime {
    /// Docker's ids of the containers on the network, running or not. They are listed also after its removal.
    async fn on_old_network(&self) -> Result<Vec<String>, ErrorKind> {
        if self.repairs.has_left_old_network.load(Ordering::Relaxed) {
            return Ok(Vec::new());
        }
        let filters = HashMap::from([("network", vec![NETWORK])]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let listed = self.docker.list_containers(Some(options)).await?;
        self.repairs.has_left_old_network.fetch_or(listed.is_empty(), Ordering::Relaxed);
        Ok(listed.into_iter().filter_map(|summary| summary.id).collect())
    }

    pub(super) async fn is_on_old_network(&self, id: &str) -> Result<bool, ErrorKind> {
        Ok(self.on_old_network().await?.iter().any(|other| other == id))
    }

    /// Returns an exited container as it is created again off the network, and any other as it is.
    pub(super) async fn change_over(&self, found: Container) -> Result<Container, ErrorKind> {
        let has_exited = matches!(found.state, State::Ended { .. });
        if !(has_exited && self.is_on_old_network(&found.id).await? && self.drop_from_docker(&found.id).await?) {
            return Ok(found);
        }
        self.await_creation_of(found.spec()?.deploy.container).await;
        Ok(Container { state: found.state, ..self.inspect_id(&found.id).await? })
    }

    /// Removes a container from Docker if it does not run and can be created again. Returns whether Docker lacks it now.
    async fn drop_from_docker(&self, id: &str) -> Result<bool, ErrorKind> {
        // The inspection shelters a container that an earlier release has created, and keeps its log.
        self.inspect_id(id).await?;
        let is_sheltered = self.shelter.find(id).is_some_and(|record| {
            self.has_files(&record) && !self.repairs.unsheltered.lock().contains_key(&record.key)
        });
        if !is_sheltered || free_bytes(&self.root)? < ROOM || self.obstacle().await?.is_some() {
            return Ok(false);
        }
        match self.docker.remove_container(id, None::<RemoveContainerOptions>).await.map_err(ErrorKind::from) {
            Ok(()) | Err(ErrorKind::Absent) => Ok(true),
            Err(cause) if cause.is_unclear() => Err(cause),
            Err(_) => Ok(false),
        }
    }

    /// Removes the network, unless a container is on the bridge or cannot do without the network.
    pub(super) async fn remove_old_network(&self) -> Result<(), ErrorKind> {
        if BridgePorts::is_in_use() {
            return Ok(());
        }
        let found = self.docker.inspect_network(NETWORK, None::<InspectNetworkOptions>).await.ok();
        if !found.and_then(|found| found.labels).is_some_and(|labels| labels.contains_key(LABEL_MESH)) {
            return Ok(());
        }
        for id in self.on_old_network().await? {
            if !self.drop_from_docker(&id).await? {
                return Ok(());
            }
        }
        Ok(self.docker.remove_network(NETWORK).await?)
    }
}
