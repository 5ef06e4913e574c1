//! Keeps a sleeper's address and ports, which its engine gives up with its last process, and counts a container's traffic.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use godwit_dataplane::NextHop;
use godwit_dataplane::lan::Occasion;
use godwit_dataplane::publish::{publish_at, unpublish};
use godwit_dataplane::reservation::PortReservation;
use godwit_protocol::{Address, ContainerId};

use super::book::Sleep;
use crate::containers::Containers;
use crate::{Deploy, ErrorKind, Port};

/// The note that a container has a table of ports.
const PORTS: &str = "ports";

fn table(container: ContainerId) -> String {
    format!("godwit-sleep-{:.12}", container.to_string())
}

fn addresses(sleep: &Sleep) -> BTreeSet<Address> {
    sleep.members.iter().map(|member| member.address).collect()
}

impl Containers {
    /// Holds the members' packets while they sleep, and delivers them otherwise.
    pub(super) async fn route_members(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        for address in addresses(sleep) {
            self.routes.set_by(address, || self.next_hop(address, NextHop::Here)).await?;
        }
        Ok(())
    }

    /// Stops holding packets for former sleepers, unless the ledger has led them elsewhere.
    pub(super) async fn release_held(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        let is_held = addresses(sleep).iter().all(|address| self.held_addresses().contains(address));
        if is_held { self.route_members(sleep).await } else { Ok(()) }
    }

    /// Leads a sleeper's clients to its held address: those of its ports, with their open connections, and its neighbours.
    pub(in crate::containers) async fn keep_clients(&self, deploy: &Deploy) {
        let forwarded = self.forwarded_ports(deploy);
        if !forwarded.is_empty() {
            self.routes.forward_ports(deploy.address, &forwarded).await;
        }
        self.publish_for_sleep(deploy).await;
        self.routes.answer_for(deploy.address);
        if let Err(cause) = self
            .routes
            .add_lan_address(
                &self.config.run,
                (deploy.container, deploy.address),
                &deploy.options.network,
                Occasion::Sleep,
            )
            .await
        {
            tracing::warn!(container = %deploy.container, %cause, "a packet for its LAN address may not wake the container");
        }
    }

    /// Publishes a container's ports by rules that outlast its processes. They also bypass Docker's proxy for `127.0.0.1`, whose
    /// connections would end with those.
    pub(in crate::containers) async fn publish_for_sleep(&self, deploy: &Deploy) {
        let (container, ports) = (deploy.container, self.config.published_ports(deploy));
        if ports.is_empty() {
            return;
        }
        let has_proxy = !self.kind.publishes_by_dnat(&deploy.options);
        let at = |port: &Port| {
            let mut addresses = port.addresses(&deploy.options.network);
            addresses.extend((has_proxy && addresses.contains(&None)).then_some(Some(Ipv4Addr::LOCALHOST.into())));
            addresses
        };
        let published = async {
            let note = self.sleepers.note(container, PORTS);
            self.sleepers.make_directories()?;
            fs::write(&note, "").map_err(ErrorKind::io("write", &note))?;
            publish_at(&table(container), deploy.address, &ports, at, self.config.range.gateway())
                .await
                .map_err(ErrorKind::from)
        };
        if let Err(cause) = published.await {
            tracing::warn!(%container, %cause, "a packet for a published port may not wake the container");
        }
    }

    pub(in crate::containers) async fn unpublish_for_sleep(&self, container: ContainerId) {
        let note = self.sleepers.note(container, PORTS);
        if note.exists() {
            match unpublish(&table(container)).await {
                Ok(()) => drop(fs::remove_file(note)),
                Err(cause) => tracing::warn!(%container, %cause, "cannot remove the rules of a former sleeper's ports"),
            }
        }
    }

    /// Binds a sleeper's ports, so that nothing takes them before it wakes.
    pub(in crate::containers) fn reserve_while_asleep(&self, deploy: &Deploy) {
        let ports = self.config.published_ports(deploy).into_iter();
        let free = ports.filter_map(|port| PortReservation::new(port, &deploy.options.network).ok());
        self.ports.asleep.lock().entry(deploy.container).or_default().extend(free);
    }

    pub(super) fn free_reserved_ports(&self, sleep: &Sleep) {
        self.ports.asleep.lock().retain(|id, _| sleep.members.iter().all(|member| member.container != *id));
    }
}

/// The unicast IP packets that the network namespace of a process has received, other than over loopback. The interface's own count
/// would include the ARP and multicast of the whole bridge.
pub(super) fn received_packets(pid: u32) -> Option<u64> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/net/{file}")).ok();
    let loopback = || {
        let devices = read("dev")?;
        devices.lines().find_map(|line| line.trim().strip_prefix("lo:"))?.split_whitespace().nth(1)?.parse::<u64>().ok()
    };
    let count = || {
        let (own, four, six) = (loopback()?, read("snmp")? + &read("netstat")?, read("snmp6").unwrap_or_default());
        let six = |name: &str| six.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0);
        let others = own + column(&four, "InMcastPkts")? + column(&four, "InBcastPkts")? + six("Ip6InMcastPkts");
        Some(((column(&four, "InReceives")? + six("Ip6InReceives")).wrapping_sub(others), loopback() == Some(own)))
    };
    // A health check may run between the reads.
    let mut counts = std::iter::repeat_with(count).take(8).flatten();
    counts.find(|(_, is_consistent)| *is_consistent).or_else(count).map(|(packets, _)| packets)
}

/// A value of `/proc/net/snmp`, in which each line of names precedes its line of values.
fn column(text: &str, name: &str) -> Option<u64> {
    let mut pairs =
        text.lines().zip(text.lines().skip(1)).flat_map(|(names, values)| names.split(' ').zip(values.split(' ')));
    pairs.find(|(its, _)| *its == name)?.1.parse().ok()
}
