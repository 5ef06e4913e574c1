//! Keeps a sleeper's addresses, which it would give up with its last process, and counts a container's traffic.

use std::collections::BTreeSet;
use std::fs;

use godwit_dataplane::NextHop;
use godwit_dataplane::lan::Occasion;
use godwit_protocol::Address;

use super::book::Sleep;
use crate::containers::Containers;
use crate::{Deploy, ErrorKind};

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

    /// Leads a sleeper's neighbours, on the bridge and on its LAN, to its held address.
    pub(in crate::containers) async fn keep_neighbours(&self, deploy: &Deploy) {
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
