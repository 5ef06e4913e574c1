//! Reserves the published ports of containers that this site may take over, and withholds those that are taken all the same.
//!
//! The engine is not told of a withheld port, so it starts the container without it. Once the port is free, Godwit reserves it and
//! publishes it by DNAT. `withheld/ID` in the state directory lists such ports for as long as the engine has the container.
//! A loopback port that would be DNAT alone is withheld too. Without the reservation a program of the host could bind it, and
//! the container would get that program's clients. So is port 53 at all addresses, which no engine can bind beside the site's DNS server.
//!
//! Invariant: no port is reserved for a container that the engine has, unless it is withheld.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use godwit_dataplane::publish::{publish, unpublish};
use godwit_dataplane::reservation::PortReservation;
use godwit_options::{NetworkOptions, RunOptions};
use godwit_protocol::ContainerId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{RwLock, RwLockReadGuard};

use super::Containers;
use super::entry_ports::EntryPorts;
use super::port_claims::PortClaims;
use crate::config::{WITHHELD, WithheldPorts};
use crate::disk::{read_json, write_json_synced};
use crate::{Deploy, ErrorKind, ListedContainer, Port};

/// The ports that this process holds for containers.
#[derive(Default)]
pub(super) struct PortReservations {
    /// Shared while a container is created, and exclusive from listing the containers to binding a port that none of them has.
    pub creating: RwLock<()>,
    standby: Mutex<HashMap<ContainerId, Vec<PortReservation>>>,
    pub asleep: Mutex<HashMap<ContainerId, Vec<PortReservation>>>,
    /// The withheld ports that are published. Locked while their rules and files change.
    late: tokio::sync::Mutex<HashMap<ContainerId, Vec<PortReservation>>>,
    pub claims: PortClaims,
    pub entries: EntryPorts,
}

impl PortReservations {
    pub fn standby(&self) -> MutexGuard<'_, HashMap<ContainerId, Vec<PortReservation>>> {
        self.standby.lock()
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
pub fn taken_ports(state: &Path) -> Vec<(ContainerId, Vec<Port>)> {
    all_withheld(state).into_iter().map(|(container, withheld)| (container, withheld.taken)).collect()
}

fn table(container: ContainerId) -> String {
    format!("godwit-late-{:.12}", container.to_string())
}

impl Containers {
    /// The ports of a container that lead to it at this site: all but those that are still taken.
    pub(super) fn served_ports(&self, deploy: &Deploy) -> Vec<Port> {
        let withheld: Option<WithheldPorts> = read_json(&self.config.withheld_file(deploy.container)).ok().flatten();
        let taken = withheld.map(|withheld| withheld.taken).unwrap_or_default();
        deploy.local_ports().into_iter().filter(|port| !taken.contains(port)).collect()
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
        network: &NetworkOptions,
        all: &[ListedContainer],
    ) -> Result<PortReservation, ErrorKind> {
        let others = all.iter().map(|other| &other.spec.deploy).filter(|other| other.container != container);
        let mut published = others.flat_map(|other| self.served_ports(other));
        if published.any(|other| (other.site, other.protocol) == (port.site, port.protocol)) {
            return Err(ErrorKind::PortTaken(port.site));
        }
        self.check_claim(container, &port, all)?;
        Ok(PortReservation::new(port, network)?)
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
            match self.bind_port(container, *port, &NetworkOptions::default(), &all) {
                Ok(reserved) if keeps => self.ports.standby().entry(container).or_default().push(reserved),
                tried => outcome = outcome.and(tried.map(drop)),
            }
        }
        outcome
    }

    /// Withholds ports from a container that is about to be created: its loopback ports that would have no socket, and in a
    /// takeover those that it cannot have. Any other container is refused for such a port.
    pub(super) async fn withhold_taken_ports(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let (container, network) = (deploy.container, &deploy.options.network);
        let (is_takeover, is_dnat) =
            (self.takeovers().contains_key(&container), self.kind.publishes_by_dnat(&deploy.options));
        let has_dns = deploy.ports.iter().any(|port| port.overlaps_resolver(network));
        if deploy.ports.is_empty() || !is_takeover && !has_dns && (!is_dnat || network.port_addresses.is_empty()) {
            return Ok(());
        }
        let (all, mut ports, mut taken) = (self.list_found().await?, Vec::new(), Vec::new());
        for port in deploy.local_ports() {
            let is_loopback = port.addresses(network).iter().flatten().any(IpAddr::is_loopback);
            let supported = if is_dnat { port.check_dnat(network).map_err(ErrorKind::from) } else { Ok(()) };
            match supported.and_then(|()| self.bind_port(container, port, network, &all)) {
                Ok(_) => ports.extend((is_dnat && is_loopback || port.overlaps_resolver(network)).then_some(port)),
                Err(cause) if is_takeover => {
                    tracing::warn!(%container, %cause, "the container comes up without a port");
                    taken.push(port);
                }
                Err(cause) => return Err(cause),
            }
        }
        ports.extend(&taken);
        if ports.is_empty() {
            return Ok(());
        }
        let directory = self.config.state.join(WITHHELD);
        fs::create_dir_all(&directory).map_err(ErrorKind::io("create", &directory))?;
        write_json_synced(&self.config.withheld_file(container), &WithheldPorts { ports, taken })
    }

    /// Publishes the withheld ports that have become free. After a restart it reserves the published ones again.
    pub(super) async fn publish_withheld(&self) -> Result<(), ErrorKind> {
        let mut late = self.ports.late.lock().await;
        for (container, withheld) in all_withheld(&self.config.state) {
            let held = late.get(&container).into_iter().flatten().map(|one| one.port).collect::<Vec<_>>();
            let missing: Vec<Port> = withheld.ports.iter().copied().filter(|port| !held.contains(port)).collect();
            let is_taken = |port: &Port| self.bind_port(container, *port, &NetworkOptions::default(), &[]).is_err();
            if missing == withheld.taken && missing.iter().all(is_taken) {
                continue;
            }
            let _alone = self.ports.creating.write().await;
            let all = self.list_found().await?;
            let Some(own) = all.iter().find(|found| found.spec.deploy.container == container) else { continue };
            let Deploy { address, options: RunOptions { network, .. }, .. } = &own.spec.deploy;
            let supported = missing.iter().filter(|port| port.check_dnat(network).is_ok());
            let freed: Vec<_> =
                supported.filter_map(|port| self.bind_port(container, *port, network, &all).ok()).collect();
            let published: Vec<Port> = held.into_iter().chain(freed.iter().map(|one| one.port)).collect();
            let taken: Vec<Port> = missing.into_iter().filter(|port| !published.contains(port)).collect();
            if freed.is_empty() && taken == withheld.taken {
                continue;
            }
            publish(&table(container), *address, &published, network, self.config.range.gateway()).await?;
            late.entry(container).or_default().extend(freed);
            write_json_synced(&self.config.withheld_file(container), &WithheldPorts { taken, ..withheld })?;
        }
        Ok(())
    }

    /// Publishes the withheld ports of a container that has just been created. After a failure the daemon's next round does.
    pub(super) async fn publish_withheld_of(&self, container: ContainerId) {
        if self.config.withheld_file(container).exists()
            && let Err(cause) = self.publish_withheld().await
        {
            tracing::warn!(%container, %cause, "cannot publish a port yet");
        }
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
pub(super) mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use godwit_dataplane::nft;

    use super::*;
    use crate::State;
    use crate::config::EngineKind;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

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

            containers.idle_mut().is_gone = true;
            containers.reserve(container, &ports, false).await.unwrap();
            assert!(is_free(), "it was only tried");
            containers.reserve(container, &ports, true).await.unwrap();
            assert!(!is_free());
            containers.reserve(container, &ports, false).await.unwrap();
            drop(containers.ports.hand_over(container).await);
            assert!(is_free());
        };
        apart(test);
    }

    /// The test's container, with its port limited to an address.
    fn limited_to(address: &str, directory: &Path) -> (Containers, Deploy) {
        let (mut site, mut spec) = (containers(directory, State::Running), spec());
        spec.deploy.options.network.port_addresses.insert("8080/tcp".into(), [address.parse().unwrap()].into());
        site.idle_mut().found.spec = Some(spec.to_json().unwrap());
        (site, spec.deploy)
    }

    #[test]
    fn a_loopback_port_and_a_program_of_the_host_exclude_each_other() {
        apart(async {
            let (dir, bind) = (tempfile::tempdir().unwrap(), || TcpListener::bind("127.0.0.1:8080"));
            let (mut site, deploy) = limited_to("127.0.0.1", dir.path());
            let has_rule = async || nft::run(&["list", "ruleset"], "").await.unwrap().contains("dport 8080");
            let (program, _neighbour) = (bind().unwrap(), TcpListener::bind("127.0.0.2:8080").unwrap());
            assert!(matches!(site.withhold_taken_ports(&deploy).await, Err(ErrorKind::PortTaken(8080))));
            drop(program);
            site.withhold_taken_ports(&deploy).await.unwrap();
            site.publish_withheld_of(deploy.container).await;
            assert!(bind().is_err() && has_rule().await && site.config.published_ports(&deploy).is_empty());

            // The daemon restarts, and the program is quicker.
            site.ports = PortReservations::default();
            let _program = bind().unwrap();
            site.publish_withheld().await.unwrap();
            assert!(!has_rule().await);
            assert_eq!(taken_ports(&site.config.state), [(deploy.container, deploy.ports)]);
        });
    }

    #[test]
    fn a_port_that_dnat_cannot_serve_is_refused_and_in_a_takeover_reported() {
        apart(async {
            let dir = tempfile::tempdir().unwrap();
            let (site, deploy) = limited_to("::1", dir.path());
            assert!(matches!(site.withhold_taken_ports(&deploy).await, Err(ErrorKind::Unsupported(_))));
            site.takeovers().insert(deploy.container, dir.path().to_owned());
            site.withhold_taken_ports(&deploy).await.unwrap();
            site.publish_withheld().await.unwrap();
            assert_eq!(taken_ports(&site.config.state), [(deploy.container, deploy.ports)]);
        });
    }

    #[test]
    fn docker_is_not_given_the_port_of_a_shared_network() {
        apart(async {
            let (dir, mut provider) = (tempfile::tempdir().unwrap(), spec());
            let mut site = containers(dir.path(), State::Running);
            let rival = Deploy { container: ContainerId([0xee; 16]), ..spec().deploy };
            site.kind = EngineKind::Docker(dir.path().to_owned());
            site.check_claims(&rival).await.unwrap();
            provider.deploy.options.group = serde_json::from_str(r#"{"name": "a", "provides_network": true}"#).unwrap();
            site.idle_mut().found.spec = Some(provider.to_json().unwrap());
            assert!(matches!(site.check_claims(&rival).await, Err(ErrorKind::PortTaken(8080))));
        });
    }

    /// As root: in a network namespace of its own.
    pub fn apart(test: impl Future<Output = ()> + Send) {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
                godwit_dataplane::testing::ip("link set lo up");
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
            });
        });
    }
}
