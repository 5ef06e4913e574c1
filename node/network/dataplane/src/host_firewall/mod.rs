//! Opens the host's own firewall for the mesh's packets. The [keeper](crate::Firewall::keep) repeats that after a reload or a flush.
//!
//! A packet must pass every nftables table. ufw, and firewalld with its iptables backend, share the tables of `iptables`, where
//! the site's rules come first. With its default backend [`firewalld`] has a table of its own.
//!
//! Invariant: no port of the host is opened, except those of DNS and of the notices for containers.

pub mod firewalld;

use super::iptables::{self, DOCKER_CHAIN};
use super::{Firewall, Range, setup};
use crate::Error;

/// The tables and chains that are watched. Listing all would be slow on a Kubernetes node.
const WATCHED: [(&str, [&str; 2]); 5] = [
    ("iptables", ["filter", "INPUT"]),
    ("iptables", ["filter", "FORWARD"]),
    ("iptables", ["filter", DOCKER_CHAIN]),
    ("ip6tables", ["filter", "FORWARD"]),
    ("ip6tables", ["filter", DOCKER_CHAIN]),
];

/// Adds the site's rules to iptables, in place of those of 0.4.0.
pub(crate) async fn open(firewall: &Firewall) -> Result<(), Error> {
    add_rules(firewall).await?;
    iptables::delete_former(firewall.range()).await
}

/// Adds the rules again, unless the watched chains are as in `complete`, when they were last found to have all.
pub(crate) async fn restore(firewall: &Firewall, complete: &mut Option<String>) -> Result<(), Error> {
    let found = watched_rules().await;
    if complete.as_ref() != Some(&found) {
        *complete = None;
        add_rules(firewall).await?;
        // The rules are known to be complete only if nothing was added, and nobody has changed them meanwhile.
        *complete = (watched_rules().await == found).then_some(found);
    }
    Ok(())
}

/// Removes the site's rules from iptables, and its policies from firewalld.
pub async fn close(range: Range) -> Result<(), Error> {
    iptables::close(range).await;
    firewalld::remove().await
}

async fn add_rules(firewall: &Firewall) -> Result<(), Error> {
    if firewall.status(setup::HELD).await.is_err()
        && let Err(error) = iptables::untrack_held_packets().await
    {
        tracing::debug!(%error, "network.untrack_held");
    }
    iptables::open(firewall.range()).await
}

async fn watched_rules() -> String {
    let mut rules = String::new();
    for (program, chain) in WATCHED {
        rules += &iptables::listing(program, chain).await;
    }
    rules
}
