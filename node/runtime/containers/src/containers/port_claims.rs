//! Keeps a published port for its container's tenant or operator, so that nobody else gets its clients.
//!
//! A container claims its ports while the engine has it, running or not, and from when it leaves until it is removed from the
//! mesh. Only a new deployment of the site's own takes a former port from another owner: a guest must not hold it for ever.

use std::fmt::Debug;
use std::sync::Arc;

use godwit_dataplane::zone::Zone;
use godwit_protocol::{Address, ContainerId};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::Containers;
use crate::disk::{read_json, write_json_synced};
use crate::{Deploy, ErrorKind, ListedContainer, Port, Protocol};

/// The file of the [`FormerPort`]s, in the state directory. Unlike the forwards it outlives a reboot.
const FORMER_PORTS: &str = "former-ports.json";

/// The ledger's facts that the claims depend on.
pub trait PortOwners: Debug + Send + Sync {
    fn owner(&self, container: ContainerId) -> PortOwner;

    /// The registered container with this address.
    fn container_at(&self, address: Address) -> Option<ContainerId>;

    /// Whether Godwit needs the port, although it may not have bound it yet.
    fn is_godwits(&self, port: &Port) -> bool;
}

/// The owner of a container.
pub struct PortOwner {
    pub zone: Zone,
    /// Whether this site is its home, and it has no tenant.
    pub is_sites_own: bool,
    /// Whether it is not registered yet.
    pub is_new: bool,
}

/// A port of this site that a container had when it left.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FormerPort {
    container: ContainerId,
    address: Address,
    port: (Protocol, u16),
}

impl FormerPort {
    fn is_live(&self, owners: &dyn PortOwners) -> bool {
        owners.container_at(self.address) == Some(self.container)
    }
}

/// The claims of containers that have left. Without `owners`, as in a command that runs no site, none is enforced.
#[derive(Default)]
pub(super) struct PortClaims {
    owners: Option<Arc<dyn PortOwners>>,
    former: Mutex<Vec<FormerPort>>,
    /// Held from the check of a container's ports until the engine has the container.
    pub creating: tokio::sync::Mutex<()>,
}

fn key(port: &Port) -> (Protocol, u16) {
    (port.protocol, port.site)
}

impl Containers {
    /// Enforces the claims. A forward without a stored claim, as earlier releases leave them, becomes one.
    pub(crate) async fn with_port_owners(mut self, owners: Option<Arc<dyn PortOwners>>) -> Self {
        let Some(owners) = owners else { return self };
        let stored = read_json(&self.config.state.join(FORMER_PORTS)).unwrap_or_else(|cause| {
            tracing::warn!(%cause, "only the ports that are still forwarded are kept for containers that have left");
            None
        });
        let mut former: Vec<FormerPort> = stored.unwrap_or_default();
        for (address, port) in self.routes.forwards().all().await {
            if !former.iter().any(|known| (known.address, known.port) == (address, port)) {
                // The forward of a removed container becomes a claim that has ended, and is closed with that.
                let container = owners.container_at(address).unwrap_or(ContainerId([0; 16]));
                former.push(FormerPort { container, address, port });
            }
        }
        self.ports.claims = PortClaims { owners: Some(owners), former: Mutex::new(former), ..PortClaims::default() };
        self
    }

    /// Refuses a port that another tenant or operator claims, or that Godwit needs. `all` are the engine's containers.
    pub(super) fn check_claim(
        &self,
        container: ContainerId,
        port: &Port,
        all: &[ListedContainer],
    ) -> Result<(), ErrorKind> {
        let Some(owners) = self.ports.claims.owners.as_deref() else { return Ok(()) };
        let taker = owners.owner(container);
        let has_port = |other: &&Deploy| self.served_ports(other).iter().any(|its| key(its) == key(port));
        let mut holders: Vec<_> =
            all.iter().map(|other| &other.spec.deploy).filter(has_port).map(|other| other.container).collect();
        if !(taker.is_sites_own && taker.is_new) {
            let former = self.former_ports();
            holders
                .extend(former.iter().filter(|it| it.port == key(port) && it.is_live(owners)).map(|it| it.container));
        }
        let is_claimed = holders.into_iter().any(|holder| !owners.owner(holder).zone.has_owner_of(taker.zone));
        if is_claimed || (owners.is_godwits(port) && !taker.is_sites_own) {
            return Err(ErrorKind::PortTaken(port.site));
        }
        Ok(())
    }

    /// Checks the ports that the engine is about to be given.
    pub(super) async fn check_claims(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let ports = self.config.published_ports(deploy);
        let all = if ports.is_empty() { Vec::new() } else { self.list_found().await? };
        // Neither an engine nor the kernel sees a conflict with a port that has no socket.
        let is_dnat = |one: &Deploy| self.kind.publishes_by_dnat(&one.options);
        let others = all.iter().map(|other| &other.spec.deploy).filter(|other| other.container != deploy.container);
        let mut unseen = others.filter(|other| is_dnat(other) || is_dnat(deploy)).flat_map(|it| self.served_ports(it));
        if let Some(port) = unseen.find(|its| ports.iter().any(|port| key(port) == key(its))) {
            return Err(ErrorKind::PortTaken(port.site));
        }
        ports.iter().try_for_each(|port| self.check_claim(deploy.container, port, &all))
    }

    /// Claims the ports of a container that runs elsewhere now. Precedes its removal from the engine.
    pub(super) fn keep_ports(&self, deploy: &Deploy) {
        let (container, address) = (deploy.container, deploy.address);
        let ports: Vec<_> = self.served_ports(deploy).iter().map(key).collect();
        self.change_former_ports(|former| {
            former.retain(|known| !ports.contains(&known.port));
            former.extend(ports.iter().map(|port| FormerPort { container, address, port: *port }));
        });
    }

    /// Ends other containers' forwards of, and claims to, the ports of a container that runs here.
    pub(super) async fn take_ports(&self, deploy: &Deploy) {
        let ports = self.served_ports(deploy);
        self.routes.claim_ports(&ports).await;
        if deploy.options.host.sleep_after_ms.is_some() {
            self.publish_for_sleep(deploy).await;
        }
        // Its own claim stays, so that a return writes no file.
        let is_taken = |known: &FormerPort| {
            known.container != deploy.container && ports.iter().any(|port| key(port) == known.port)
        };
        self.change_former_ports(|former| former.retain(|known| !is_taken(known)));
    }

    /// Ends the claims and forwards of removed containers. A site that has caught up by a snapshot has not seen the removal,
    /// and would forward the clients to the next container with that address.
    pub(super) async fn end_stale_claims(&self) {
        let Some(owners) = self.ports.claims.owners.as_deref() else { return };
        let stale: Vec<_> = self.former_ports().iter().filter(|known| !known.is_live(owners)).cloned().collect();
        if stale.is_empty() {
            return;
        }
        let forwards: Vec<_> = stale.iter().map(|known| (known.address, known.port)).collect();
        match self.routes.forwards().close_each(&forwards).await {
            Ok(()) => self.change_former_ports(|former| former.retain(|known| !stale.contains(known))),
            Err(cause) => tracing::warn!(%cause, "cannot remove the port forwards of removed containers"),
        }
    }

    fn former_ports(&self) -> MutexGuard<'_, Vec<FormerPort>> {
        self.ports.claims.former.lock()
    }

    fn change_former_ports(&self, change: impl FnOnce(&mut Vec<FormerPort>)) {
        let mut former = self.former_ports();
        let before = former.clone();
        change(&mut former);
        if *former != before
            && self.ports.claims.owners.is_some()
            && let Err(cause) = write_json_synced(&self.config.state.join(FORMER_PORTS), &*former)
        {
            tracing::warn!(%cause, "after a reboot, another tenant may take the ports of containers that have left");
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Hash;

    use super::*;
    use crate::State;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

    const RIVAL: ContainerId = ContainerId([0xee; 16]);

    /// A ledger in which this container has every address, and each container a tenant of its own.
    #[derive(Debug)]
    struct Only(ContainerId);

    impl PortOwners for Only {
        fn owner(&self, container: ContainerId) -> PortOwner {
            PortOwner { zone: Zone::Tenant(Hash([container.0[0]; 32])), is_sites_own: false, is_new: false }
        }

        fn container_at(&self, _: Address) -> Option<ContainerId> {
            Some(self.0)
        }

        fn is_godwits(&self, _: &Port) -> bool {
            false
        }
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn a_former_port_goes_to_no_standby_to_no_takeover_and_not_to_the_next_owner_of_its_address() {
        let test = async {
            let (dir, left) = (tempfile::tempdir().unwrap(), spec().deploy);
            let mut site =
                containers(dir.path(), State::Absent).with_port_owners(Some(Arc::new(Only(left.container)))).await;
            site.idle_mut().is_gone = true;
            std::fs::create_dir_all(&site.config.state).unwrap();
            site.routes.forwards().open(left.address, &left.ports, site.config.range.gateway()).await.unwrap();
            site.keep_ports(&left);
            assert!(matches!(site.reserve(RIVAL, &left.ports, true).await, Err(ErrorKind::PortTaken(_))));
            site.reserve(left.container, &left.ports, false).await.unwrap();

            let rival = Deploy { container: RIVAL, ..left.clone() };
            site.takeovers().insert(RIVAL, dir.path().to_owned());
            site.withhold_taken_ports(&rival).await.unwrap();
            site.check_claims(&rival).await.unwrap();
            site.take_ports(&rival).await;
            site.end_stale_claims().await;
            assert_eq!(site.routes.forwards().all().await.len(), left.ports.len());

            let site = site.with_port_owners(Some(Arc::new(Only(RIVAL)))).await;
            site.end_stale_claims().await;
            assert_eq!(site.routes.forwards().all().await, []);
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
            });
        });
    }
}
