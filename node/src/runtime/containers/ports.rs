//! Reserves the published ports of containers that this site may take over, and withholds those that are taken all the same.
//!
//! The engine is not told of a withheld port, so it starts the container without it. Once the port is free, Godwit reserves it and
//! publishes it by DNAT. `withheld/ID` in the state directory lists such ports for as long as the engine has the container.
//!
//! Invariant: no port is reserved for a container that the engine has, unless it is withheld.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use godwit_protocol::ContainerId;
use tokio::sync::{RwLock, RwLockReadGuard};

use super::Containers;
use super::port_claims::PortClaims;
use crate::runtime::config::{WITHHELD, WithheldPorts};
use crate::runtime::disk::{read_json, write_json_synced};
use crate::runtime::engine::Engine;
use crate::runtime::network::publish::{publish, unpublish};
use crate::runtime::network::reservation::PortReservation;
use crate::runtime::{Deploy, ErrorKind, ListedContainer, Port};

/// The ports that this process holds for containers.
#[derive(Default)]
pub(super) struct PortReservations {
    /// Shared while a container is created, and exclusive from listing the containers to binding a port that none of them has.
    creating: RwLock<()>,
    standby: Mutex<HashMap<ContainerId, Vec<PortReservation>>>,
    /// The withheld ports that are published. Locked while their rules and files change.
    late: tokio::sync::Mutex<HashMap<ContainerId, Vec<PortReservation>>>,
    pub claims: PortClaims,
}

impl PortReservations {
    fn standby(&self) -> MutexGuard<'_, HashMap<ContainerId, Vec<PortReservation>>> {
        self.standby.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_reserved(&self, container: ContainerId, port: &Port) -> bool {
        self.standby().get(&container).is_some_and(|held| held.iter().any(|one| one.port == *port))
    }

    /// Frees a standby's ports.
    pub fn release(&self, container: ContainerId) {
        self.standby().remove(&container);
    }

    /// Frees a standby's ports for the container itself. They are not reserved again while the guard lives.
    pub async fn hand_over(&self, container: ContainerId) -> RwLockReadGuard<'_, ()> {
        let creating = self.creating.read().await;
        self.release(container);
        creating
    }
}

/// The containers with withheld ports, by the runtime's state directory.
fn all_withheld(state: &Path) -> Vec<(ContainerId, WithheldPorts)> {
    let read = |entry: fs::DirEntry| Some((entry.file_name().to_str()?.parse().ok()?, read_json(&entry.path()).ok()??));
    fs::read_dir(state.join(WITHHELD)).into_iter().flatten().flatten().filter_map(read).collect()
}

/// The containers with withheld ports, each with those that something else still has.
pub(crate) fn taken_ports(state: &Path) -> Vec<(ContainerId, Vec<Port>)> {
    all_withheld(state).into_iter().map(|(container, withheld)| (container, withheld.taken)).collect()
}

fn table(container: ContainerId) -> String {
    format!("godwit-late-{:.12}", container.to_string())
}

impl<E: Engine> Containers<E> {
    /// The ports of a container that lead to it at this site: all but those that are still taken.
    pub(super) fn served_ports(&self, deploy: &Deploy) -> Vec<Port> {
        let withheld: Option<WithheldPorts> = read_json(&self.config.withheld_file(deploy.container)).ok().flatten();
        let taken = withheld.map(|withheld| withheld.taken).unwrap_or_default();
        deploy.ports.iter().copied().filter(|port| !taken.contains(port)).collect()
    }

    /// The ports that this site forwards once the container has left. A forward answers at all of the site's addresses.
    pub(super) fn forwarded_ports(&self, deploy: &Deploy) -> Vec<Port> {
        let is_public = |port: &Port| port.addresses(&deploy.options.network) == [None];
        self.served_ports(deploy).into_iter().filter(is_public).collect()
    }

    /// Binds a port, unless another container publishes it: one that is stopped, or that runc runs, has no socket on it.
    fn bind_port(
        &self,
        container: ContainerId,
        port: Port,
        all: &[ListedContainer],
    ) -> Result<PortReservation, ErrorKind> {
        let others = all.iter().map(|other| &other.spec.deploy).filter(|other| other.container != container);
        let mut published = others.flat_map(|other| self.config.published_ports(other));
        if published.any(|other| (other.site, other.protocol) == (port.site, port.protocol)) {
            return Err(ErrorKind::PortTaken(port.site));
        }
        self.check_claim(container, &port, all)?;
        PortReservation::new(port)
    }

    /// Reserves the ports that are free, and fails if one is not. With `keeps` unset it only tries them.
    pub(super) async fn reserve(&self, container: ContainerId, ports: &[Port], keeps: bool) -> Result<(), ErrorKind> {
        if keeps && let Some(held) = self.ports.standby().get_mut(&container) {
            held.retain(|one| ports.contains(&one.port));
        }
        let is_missing = |port: &&Port| !self.ports.is_reserved(container, port);
        if !ports.iter().any(|port| is_missing(&port)) {
            return Ok(());
        }
        let _alone = self.ports.creating.write().await;
        let all = self.list_found().await?;
        if all.iter().any(|found| found.spec.deploy.container == container) {
            return Ok(());
        }
        let mut outcome = Ok(());
        for port in ports.iter().filter(is_missing) {
            match self.bind_port(container, *port, &all) {
                Ok(reserved) if keeps => self.ports.standby().entry(container).or_default().push(reserved),
                tried => outcome = outcome.and(tried.map(drop)),
            }
        }
        outcome
    }

    /// Withholds the ports that are taken from a container that is about to be created, if that is a takeover.
    pub(super) async fn withhold_taken_ports(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        if deploy.ports.is_empty() || !self.takeovers().contains_key(&deploy.container) {
            return Ok(());
        }
        let (container, all) = (deploy.container, self.list_found().await?);
        let is_taken = |port: &Port| self.bind_port(container, *port, &all).is_err();
        let taken: Vec<Port> = deploy.ports.iter().copied().filter(is_taken).collect();
        if taken.is_empty() {
            return Ok(());
        }
        tracing::warn!(%container, ?taken, "ports are taken: the container comes up without them");
        let directory = self.config.state.join(WITHHELD);
        fs::create_dir_all(&directory).map_err(ErrorKind::io("create", &directory))?;
        write_json_synced(&self.config.withheld_file(container), &WithheldPorts { ports: taken.clone(), taken })
    }

    /// Publishes the withheld ports that have become free. After a restart it reserves the published ones again.
    pub(super) async fn publish_withheld(&self) -> Result<(), ErrorKind> {
        let mut late = self.ports.late.lock().await;
        for (container, withheld) in all_withheld(&self.config.state) {
            let held = late.get(&container).into_iter().flatten().map(|one| one.port).collect::<Vec<_>>();
            let missing: Vec<Port> = withheld.ports.iter().copied().filter(|port| !held.contains(port)).collect();
            if missing == withheld.taken && missing.iter().all(|port| self.bind_port(container, *port, &[]).is_err()) {
                continue;
            }
            let _alone = self.ports.creating.write().await;
            let all = self.list_found().await?;
            let Some(own) = all.iter().find(|found| found.spec.deploy.container == container) else { continue };
            let freed: Vec<_> = missing.iter().filter_map(|port| self.bind_port(container, *port, &all).ok()).collect();
            let published: Vec<Port> = held.into_iter().chain(freed.iter().map(|one| one.port)).collect();
            let taken: Vec<Port> = missing.into_iter().filter(|port| !published.contains(port)).collect();
            if freed.is_empty() && taken == withheld.taken {
                continue;
            }
            let (deploy, gateway) = (&own.spec.deploy, self.config.range.gateway());
            publish(&table(container), deploy.address, &published, &deploy.options.network, gateway).await?;
            late.entry(container).or_default().extend(freed);
            write_json_synced(&self.config.withheld_file(container), &WithheldPorts { taken, ..withheld })?;
        }
        Ok(())
    }

    /// Frees the withheld ports of a container that the engine does not have.
    pub(super) async fn forget_withheld(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let file = self.config.withheld_file(container);
        if !file.exists() {
            return Ok(());
        }
        let mut late = self.ports.late.lock().await;
        unpublish(&table(container)).await?;
        late.remove(&container);
        fs::remove_file(&file).map_err(ErrorKind::io("remove", &file))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;
    use crate::runtime::State;
    use crate::runtime::containers::testing::containers;
    use crate::runtime::spec::tests::spec;

    /// As root: in a network namespace of its own.
    #[test]
    fn a_port_is_reserved_only_while_neither_its_container_nor_another_with_that_port_is_here() {
        let test = async {
            let (dir, Deploy { container, ports, .. }) = (tempfile::tempdir().unwrap(), spec().deploy);
            let mut containers = containers(dir.path(), State::Ended { code: 0 });
            let is_free = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, ports[0].site)).is_ok();
            containers.reserve(container, &ports, true).await.unwrap();
            assert!(is_free(), "the port is the container's own");
            let refused = containers.reserve(ContainerId([0xee; 16]), &ports, true).await;
            assert!(matches!(refused, Err(ErrorKind::PortTaken(_))), "{refused:?}");

            containers.engine.is_gone = true;
            containers.reserve(container, &ports, false).await.unwrap();
            assert!(is_free(), "it was only tried");
            containers.reserve(container, &ports, true).await.unwrap();
            assert!(!is_free());
            containers.reserve(container, &ports, false).await.unwrap();
            drop(containers.ports.hand_over(container).await);
            assert!(is_free());
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
            });
        });
    }
}
