//! Opens and closes this site's [entry ports](godwit_dataplane::entry).
//!
//! Invariant: a port has its rule only after this process has reserved it, so it takes no clients from a program of the host or
//! from another container.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use godwit_dataplane::bridge_ports::enable_hairpin;
use godwit_dataplane::entry::{EntryPort, EntryRules, TABLE, forget_stale_flows};
use godwit_dataplane::reservation::PortReservation;
use godwit_dataplane::upkeep::{Checked, Installed};
use godwit_options::NetworkOptions;
use godwit_protocol::Address;
use parking_lot::{Mutex, MutexGuard};

use super::Containers;
use crate::admission::PortRefusal;
use crate::blocking::{QUICK, within};
use crate::disk::{read_json, write_json_synced};
use crate::{Answer, Deploy, ErrorKind, ListedContainer, Port, Protocol};

/// The file of the open ports, in the state directory. After a restart these come before any rival.
const OPEN_PORTS: &str = "entry-ports.json";

/// The time for which a port stays closed after a program of the host has had it, so that the program can restart.
const HOST_RESTART: Duration = Duration::from_secs(10);

/// The interval between tries of another container's port. Each lists the engine's containers, while none can be created.
const RETRY: Duration = Duration::from_secs(5);

/// The interval at which unchanged rules are checked, because a reload of the host's firewall removes them.
const REINSTALL: Duration = Duration::from_secs(30);

/// The entry ports that are closed.
pub type PortRefusals = HashMap<EntryPort, PortRefusal>;

/// Leads ports of this site to containers at any site.
pub trait EntryOps: Send + Sync {
    /// Opens these entry ports and closes all others. `local` are the addresses of their containers at this site.
    fn set_entry_ports(&self, wanted: EntryRules, local: BTreeSet<Ipv4Addr>) -> Answer<'_, PortRefusals>;

    /// The ordinary ports that this site forwards to containers that have left.
    fn port_forwards(&self) -> Answer<'_, Vec<(Address, (Protocol, u16))>>;
}

/// The state of this site's entry ports.
#[derive(Default)]
pub(super) struct EntryPorts {
    held: Mutex<HashMap<EntryPort, PortReservation>>,
    last: tokio::sync::Mutex<LastRound>,
}

#[derive(Default)]
struct LastRound {
    installed: Option<(EntryRules, Instant)>,
    /// The refusals, each with the time at which its port was last seen taken.
    refused: HashMap<EntryPort, (PortRefusal, Instant)>,
    /// The last check of the installed rules.
    upkeep: (Checked, Installed),
}

impl EntryPorts {
    fn held(&self) -> MutexGuard<'_, HashMap<EntryPort, PortReservation>> {
        self.held.lock()
    }

    /// Frees the entry ports that another revision of their container publishes as ordinary ones.
    pub fn hand_over(&self, deploy: &Deploy) {
        let ports = deploy.local_ports();
        self.held().retain(|it, _| it.container != deploy.container || !ports.iter().any(|port| port.is_at(&it.port)));
    }
}

/// The open ports, and the members that keep their UDP flows. A change of them ends the other flows.
fn flow_targets(rules: &EntryRules) -> Vec<EntryPort> {
    let serving = rules.expanded(|pool| &pool.serving).into_iter().filter(|entry| entry.port.protocol == Protocol::Udp);
    rules.ports.iter().copied().chain(serving).collect()
}

fn reserve(port: Port) -> Result<PortReservation, ErrorKind> {
    Ok(PortReservation::new(port, &NetworkOptions::default())?)
}

impl EntryOps for Containers {
    fn set_entry_ports(&self, wanted: EntryRules, local: BTreeSet<Ipv4Addr>) -> Answer<'_, PortRefusals> {
        Box::pin(within("open the entry ports", None, QUICK, async move {
            if let Err(cause) = enable_hairpin(local.clone()).await {
                tracing::debug!(%cause, "a container may not reach its own entry port");
            }
            self.open_entries(wanted, &local).await
        }))
    }

    fn port_forwards(&self) -> Answer<'_, Vec<(Address, (Protocol, u16))>> {
        Box::pin(async { Ok(self.routes.forwards().all().await) })
    }
}

impl Containers {
    async fn open_entries(&self, mut rules: EntryRules, local: &BTreeSet<Ipv4Addr>) -> Result<PortRefusals, ErrorKind> {
        let (entries, file) = (&self.ports.entries, self.config.state.join(OPEN_PORTS));
        let mut last = entries.last.lock().await;
        let before: Vec<EntryPort> = read_json(&file).ok().flatten().unwrap_or_default();
        entries.held().retain(|entry, _| rules.ports.contains(entry));
        let mut missing: Vec<_> = rules.ports.iter().copied().filter(|it| !entries.held().contains_key(it)).collect();
        missing.sort_by_key(|entry| !before.contains(entry));
        self.reserve_entries(missing, &mut last).await?;
        rules.ports.retain(|entry| !last.refused.contains_key(entry));
        let unrouted = self.unrouted(&rules, &last, local).await?;
        rules.ports.retain(|entry| !unrouted.contains(entry));

        let is_changed = last.installed.as_ref().is_none_or(|(installed, _)| *installed != rules);
        let is_due = is_changed || last.installed.as_ref().is_some_and(|(_, at)| at.elapsed() > REINSTALL);
        if is_due && (!rules.ports.is_empty() || file.exists()) {
            // The file exists for as long as the table may.
            if !rules.ports.is_empty()
                && rules.ports != before
                && let Err(cause) = write_json_synced(&file, &rules.ports)
            {
                if !file.exists() {
                    return Err(cause);
                }
                // A full disk must not keep a removed container's port open.
                tracing::warn!(%cause, "after a restart, a contested entry port may pass to another container");
            }
            let install = rules.install(self.config.range);
            if is_changed || rules.ports.is_empty() {
                last.upkeep = Default::default();
                install.await?;
            } else {
                let (checked, installed) = &mut last.upkeep;
                checked.after_change(installed.restore(&format!("ip {TABLE}"), install)).await?;
            }
            if rules.ports.is_empty() {
                std::fs::remove_file(&file).map_err(ErrorKind::io("remove", &file))?;
            }
            if last.installed.as_ref().is_none_or(|(installed, _)| flow_targets(installed) != flow_targets(&rules)) {
                self.end_former_uses(flow_targets(&rules), before).await?;
            }
            last.installed = Some((rules, Instant::now()));
        }
        let refused = last.refused.iter().map(|(entry, (refusal, _))| (*entry, *refusal));
        Ok(refused.chain(unrouted.into_iter().map(|entry| (entry, PortRefusal::Unrouted))).collect())
    }

    /// The ports that must stay closed because their containers have no route yet, as after a boot until their sites are heard.
    /// Their clients would be sent to the bridge or the default route, and wait in vain.
    async fn unrouted(
        &self,
        EntryRules { ports, pools, .. }: &EntryRules,
        last: &LastRound,
        local: &BTreeSet<Ipv4Addr>,
    ) -> Result<Vec<EntryPort>, ErrorKind> {
        let is_open = |entry: &EntryPort| last.installed.as_ref().is_some_and(|(rules, _)| rules.ports.contains(entry));
        let mut new = Vec::from_iter(ports.iter().copied().filter(|it| !is_open(it) && !local.contains(&it.address.0)));
        new.retain(|entry| !pools.contains_key(entry));
        if !new.is_empty() {
            let routed: BTreeSet<Address> = self.routes.all().await?.into_iter().map(|(address, _)| address).collect();
            new.retain(|entry| !routed.contains(&entry.address));
        }
        Ok(new)
    }

    /// Reserves those of the ports that are free, and notes why the others are not.
    async fn reserve_entries(&self, mut missing: Vec<EntryPort>, last: &mut LastRound) -> Result<(), ErrorKind> {
        last.refused.retain(|entry, _| missing.contains(entry));
        missing.retain(|entry| match last.refused.get_mut(entry) {
            Some((PortRefusal::HostProgram, seen)) if reserve(entry.port).is_err() => {
                *seen = Instant::now();
                false
            }
            Some((PortRefusal::HostProgram, seen)) => seen.elapsed() > HOST_RESTART,
            Some((_, seen)) => seen.elapsed() > RETRY,
            None => true,
        });
        if missing.is_empty() {
            return Ok(());
        }
        let _alone = self.ports.creating.write().await;
        let all = self.list_found().await?;
        for entry in missing {
            match self.reserve_entry(&entry, &all) {
                Ok(reserved) => {
                    last.refused.remove(&entry);
                    self.ports.entries.held().insert(entry, reserved);
                }
                Err(refusal) => drop(last.refused.insert(entry, (refusal, Instant::now()))),
            }
        }
        Ok(())
    }

    fn reserve_entry(&self, entry: &EntryPort, all: &[ListedContainer]) -> Result<PortReservation, PortRefusal> {
        let mut taken: Vec<Port> = all.iter().flat_map(|other| self.served_ports(&other.spec.deploy)).collect();
        taken.extend(self.ports.entries.held().keys().map(|other| other.port));
        taken.extend(self.ports.standby().values().flatten().map(|other| other.port));
        if taken.iter().any(|port| port.is_at(&entry.port))
            || self.check_claim(entry.container, &entry.port, all).is_err()
        {
            return Err(PortRefusal::OtherContainer);
        }
        reserve(entry.port).map_err(|cause| match cause {
            ErrorKind::PortTaken(_) => PortRefusal::HostProgram,
            cause => {
                tracing::warn!(%cause, "cannot open an entry port");
                PortRefusal::Failed
            }
        })
    }

    /// Ends the forwards and flows that would lead the clients of an open or closed port to its former container.
    async fn end_former_uses(&self, open: Vec<EntryPort>, mut closed: Vec<EntryPort>) -> Result<(), ErrorKind> {
        self.routes.claim_ports(&open.iter().map(|entry| entry.port).collect::<Vec<_>>()).await;
        closed.retain(|entry| !open.contains(entry));
        if let Err(error) = tokio::task::spawn_blocking(move || forget_stale_flows(&open, &closed)).await? {
            tracing::warn!(%error, "cannot delete conntrack entries: earlier clients of an entry port keep their route");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use godwit_dataplane::nft;
    use godwit_protocol::ContainerId;

    use super::*;
    use crate::State;
    use crate::containers::ports::tests::apart;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

    fn entry(container: u8, site: u16) -> EntryPort {
        let port = Port { site, container: 80, protocol: Protocol::Tcp };
        EntryPort { container: ContainerId([container; 16]), address: Address([192, 0, 2, container].into()), port }
    }

    fn rules(ports: &[EntryPort]) -> EntryRules {
        EntryRules {
            ports: ports.to_vec(),
            pools: HashMap::new(),
            source: [198, 51, 100, 1].into(),
            hosts: BTreeSet::new(),
        }
    }

    #[test]
    fn an_entry_port_is_taken_from_nobody_and_stays_with_its_holder_over_a_restart() {
        apart(async {
            let dir = tempfile::tempdir().unwrap();
            let mut site = containers(dir.path(), State::Ended { code: 0 });
            std::fs::create_dir_all(&site.config.state).unwrap();
            let (holder, rival, hosts, stopped) = (entry(20, 9000), entry(21, 9000), entry(22, 9001), entry(23, 8080));
            let unrouted = site.open_entries(rules(&[holder]), &BTreeSet::new()).await.unwrap();
            assert_eq!(unrouted, [(holder, PortRefusal::Unrouted)].into());
            let local = [holder, rival, hosts, stopped].map(|entry| entry.address.0).into();
            let program = TcpListener::bind("127.0.0.1:9001").unwrap();
            let refused =
                PortRefusals::from([(hosts, PortRefusal::HostProgram), (stopped, PortRefusal::OtherContainer)]);
            assert_eq!(site.open_entries(rules(&[holder, hosts, stopped]), &local).await.unwrap(), refused);
            assert!(TcpListener::bind("0.0.0.0:9000").is_err());
            drop(program);

            site.ports = Default::default();
            let refused = site.open_entries(rules(&[rival, holder]), &local).await.unwrap();
            assert_eq!(refused, [(rival, PortRefusal::OtherContainer)].into());
            let listed = nft::run(&["list", "ruleset"], "").await.unwrap();
            assert!(listed.contains("9000 : 192.0.2.20 . 80") && !listed.contains("9001"), "{listed}");

            let revised = Deploy { container: holder.container, ports: vec![holder.port], ..spec().deploy };
            site.ports.entries.hand_over(&revised);
            assert!(TcpListener::bind("0.0.0.0:9000").is_ok());
            site.open_entries(rules(&[]), &local).await.unwrap();
            assert!(!nft::run(&["list", "tables"], "").await.unwrap().contains("entries"));
        });
    }
}
