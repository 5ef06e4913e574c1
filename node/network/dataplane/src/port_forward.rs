//! Forwards the published ports of containers that have left this site, by DNAT.
//!
//! The engine drops a container's published ports, and all connections through them, but clients know nothing of the migration. This
//! site therefore keeps translating as the engine did, and the container's [route](super) leads to its new site. Existing connections
//! are listed before the engine drops them, so that a reply is translated even if it comes first.
//!
//! All forwards share one nftables table, which outlives this process. Each port has a chain, whose name holds all its state, and a
//! map dispatches to it: the kernel allows only a thousand chains at a hook, and each new connection would traverse them all. The
//! engine's own rules come first, so a container here takes the port once it is allowed to publish it.

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use godwit_protocol::Address;
use tokio::sync::Mutex;

use super::conntrack::{self, Connection};
use super::{dialled, nft};
use crate::Error;
use crate::{Port, Protocol};

/// The nftables table, which is deleted with its last forward.
const TABLE: &str = "godwit-doors";

/// What the names of its chains begin with.
const PREFIX: &str = "godwit-";

/// Of one port; a busy server has some thousands. Those beyond go on when their clients speak next.
const CONNECTIONS_MAX: usize = 16 * 1024;

/// All port forwards. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct PortForwards(Arc<Mutex<BTreeSet<PortForward>>>);

/// A port of this site that leads to a container elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PortForward {
    to: Ipv4Addr,
    protocol: Protocol,
    port: u16,
}

impl PortForwards {
    /// Those of the previous process.
    pub async fn find() -> Result<Self, Error> {
        let chains = nft::run(&["list", "chains", "ip"], "").await?;
        let forwards = chains.split_whitespace().filter_map(PortForward::named).collect();
        Ok(Self(Arc::new(Mutex::new(forwards))))
    }

    /// Keeps a container's ports open, from before its engine forgets them. Repeated, it finds its work done.
    pub async fn open(&self, address: Address, ports: &[Port], gateway: Ipv4Addr) -> Result<(), Error> {
        let mut forwards = self.0.lock().await;
        let new = |port: &&Port| !forwards.contains(&PortForward::of(address, port));
        let ports: Vec<Port> = ports.iter().filter(new).copied().collect();
        if ports.is_empty() {
            return Ok(());
        }
        let connections = tokio::task::spawn_blocking(conntrack::translated).await?.unwrap_or_else(|error| {
            tracing::warn!(%address, %error, "cannot list tracked connections: those through its ports resume when the client sends");
            Vec::new()
        });
        let taken = |forward: &PortForward| ports.iter().any(|port| PortForward::of(address, port).is_at(forward));
        close(&mut forwards, taken).await?;
        let rules = ports.iter().map(|port| rules(address, port, gateway, &through(&connections, address, port)));
        nft::apply(&(table() + &rules.collect::<String>())).await?;
        forwards.extend(ports.iter().map(|port| PortForward::of(address, port)));
        let open: Vec<_> = ports.iter().flat_map(|port| through(&connections, address, port)).collect();
        if let Err(error) = dialled::remember(open.into_iter()).await {
            tracing::warn!(%address, %error, "cannot record its connections: after a return they resume when the client sends");
        }
        Ok(())
    }

    /// From now on whoever listens on one of these ports comes first. Not before the engine has let go of them: it listens, too.
    pub async fn prefer_local_listeners(&self, address: Address, ports: &[Port]) -> Result<(), Error> {
        let rule = |port: &Port| {
            let forward = PortForward::of(address, port);
            format!("insert rule ip {TABLE} {forward} socket wildcard {{ 0, 1 }} accept\n")
        };
        nft::apply(&ports.iter().map(rule).collect::<String>()).await
    }

    /// The container is here again, or has left the mesh.
    pub async fn close(&self, address: Address) -> Result<(), Error> {
        close(&mut *self.0.lock().await, |forward| forward.to == address.0).await
    }

    /// Each forward's container, and its port at this site.
    pub async fn all(&self) -> Vec<(Address, (Protocol, u16))> {
        self.0.lock().await.iter().map(PortForward::ends).collect()
    }

    /// Closes some of [`Self::all`].
    pub async fn close_each(&self, which: &[(Address, (Protocol, u16))]) -> Result<(), Error> {
        close(&mut *self.0.lock().await, |forward| which.contains(&forward.ends())).await
    }

    /// Another container here has these ports.
    pub async fn close_ports(&self, ports: &[Port]) -> Result<(), Error> {
        let taken = |forward: &PortForward| {
            ports.iter().any(|port| (port.protocol, port.site) == (forward.protocol, forward.port))
        };
        close(&mut *self.0.lock().await, taken).await
    }
}

async fn close(forwards: &mut BTreeSet<PortForward>, which: impl Fn(&PortForward) -> bool) -> Result<(), Error> {
    let (closing, open): (BTreeSet<PortForward>, BTreeSet<PortForward>) = forwards.iter().copied().partition(which);
    if closing.is_empty() {
        return Ok(());
    }
    let rules = if open.is_empty() {
        // Naming a table makes it, if it is gone already.
        format!("table ip {TABLE}\ndelete table ip {TABLE}\n")
    } else {
        let mut closed: BTreeSet<Ipv4Addr> = closing.iter().map(|forward| forward.to).collect();
        closed.retain(|container| open.iter().all(|forward| forward.to != *container));
        let ports = closing.iter().map(|forward| forget("come", &forward.key(), &forward.to_string()));
        let containers = closed.iter().map(|container| forget("go", &container.to_string(), &back(*container)));
        table() + &ports.chain(containers).collect::<String>()
    };
    nft::apply(&rules).await?;
    *forwards = open;
    Ok(())
}

impl PortForward {
    fn of(address: Address, port: &Port) -> Self {
        Self { to: address.0, protocol: port.protocol, port: port.site }
    }

    fn ends(&self) -> (Address, (Protocol, u16)) {
        (Address(self.to), (self.protocol, self.port))
    }

    fn is_at(&self, other: &Self) -> bool {
        (self.protocol, self.port) == (other.protocol, other.port)
    }

    /// What whoever comes in has asked for.
    fn key(&self) -> String {
        format!("{} . {}", self.protocol, self.port)
    }

    fn named(chain: &str) -> Option<Self> {
        let mut parts = chain.strip_prefix(PREFIX)?.split('-');
        let to = parts.next()?.parse().ok()?;
        let protocol = parts.next()?;
        let protocol = [Protocol::Tcp, Protocol::Udp].into_iter().find(|one| one.to_string() == protocol)?;
        Some(Self { to, protocol, port: parts.next()?.parse().ok()? })
    }
}

impl fmt::Display for PortForward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}-{}-{}", self.to, self.protocol, self.port)
    }
}

/// The connections that reach a port of a container through a published port of this site.
fn through(connections: &[Connection], address: Address, port: &Port) -> Vec<Connection> {
    let ours = (port.protocol, SocketAddrV4::new(address.0, port.container));
    connections.iter().filter(|it| (it.protocol, it.server) == ours).take(CONNECTIONS_MAX).copied().collect()
}

/// The table is there, with what leads to its chains.
fn table() -> String {
    format!(
        "table ip {TABLE} {{\n\
         map come {{ type inet_proto . inet_service : verdict; }}\n\
         map go {{ type ipv4_addr : verdict; }}\n\
         chain come {{ type nat hook prerouting priority dstnat + 1; }}\n\
         chain go {{ type nat hook postrouting priority srcnat - 1; }}\n}}\n\
         flush chain ip {TABLE} come\n\
         flush chain ip {TABLE} go\n\
         add rule ip {TABLE} come fib daddr type local meta l4proto . th dport vmap @come\n\
         add rule ip {TABLE} go ip saddr vmap @go\n"
    )
}

/// A chain is there, and a map leads to it.
fn lead(map: &str, key: &str, chain: &str) -> String {
    format!("add chain ip {TABLE} {chain}\nadd element ip {TABLE} {map} {{ {key} : goto {chain} }}\n")
}

/// Neither is there any more. What is gone already is made first, or the firewall would refuse.
fn forget(map: &str, key: &str, chain: &str) -> String {
    let gone = format!("delete element ip {TABLE} {map} {{ {key} }}\ndelete chain ip {TABLE} {chain}\n");
    lead(map, key, chain) + &gone
}

/// The chain for what comes back from a container.
fn back(container: Ipv4Addr) -> String {
    format!("{PREFIX}{container}")
}

/// Who comes in by a port is sent on, and what comes back of a connection that there was has its old address again.
fn rules(address: Address, port: &Port, gateway: Ipv4Addr, through: &[Connection]) -> String {
    let (forward, back, protocol) = (PortForward::of(address, port), back(address.0), port.protocol);
    let mut known = String::new();
    for Connection { client, dialled, .. } in through {
        // Into memory.
        let _ = write!(known, "{} . {} : {} . {}, ", client.ip(), client.port(), dialled.ip(), dialled.port());
    }
    let (site, container, only) = (port.site, port.container, port.except_resolver(gateway));
    let mut rules = lead("come", &forward.key(), &forward.to_string()) + &lead("go", &address.to_string(), &back);
    let _ =
        writeln!(rules, "add rule ip {TABLE} {forward} {only}{protocol} dport {site} dnat to {address}:{container}");
    if !known.is_empty() {
        let old = format!("snat ip to ip daddr . {protocol} dport map {{ {known} }}");
        let _ = writeln!(rules, "add rule ip {TABLE} {back} {protocol} sport {container} {old}");
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::RANGE;

    const CONTAINER: Address = Address(Ipv4Addr::new(10, 50, 0, 3));
    const PORT: Port = Port { site: 8080, container: 80, protocol: Protocol::Tcp };

    #[test]
    fn a_chain_is_named_by_its_door_and_no_other_is_taken_for_one() {
        let forward = PortForward::of(CONTAINER, &PORT);
        assert_eq!(forward.to_string(), "godwit-10.50.0.3-tcp-8080");
        assert_eq!(PortForward::named(&forward.to_string()), Some(forward));
        for other in ["godwit0", "godwit-10.50.0.3-icmp-1", "godwit-10.50.0.3", "nat", "godwit-x-tcp-1"] {
            assert_eq!(PortForward::named(other), None, "{other}");
        }
    }

    #[test]
    fn connections_through_the_port_are_told_from_all_others() {
        let connection = |protocol, server: &str| {
            let [client, dialled, server] = ["192.0.2.9:37632", "192.0.2.1:8080", server].map(|it| it.parse().unwrap());
            Connection { protocol, client, dialled, server, lasts: true }
        };
        let ours = connection(Protocol::Tcp, "10.50.0.3:80");
        let all = [
            connection(Protocol::Udp, "10.50.0.3:80"),
            connection(Protocol::Tcp, "10.50.0.4:80"),
            connection(Protocol::Tcp, "10.50.0.3:81"),
            ours,
        ];
        assert_eq!(through(&all, CONTAINER, &PORT), [ours]);
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn more_ports_are_kept_open_than_the_kernel_takes_chains_and_nothing_is_left_of_them() {
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let (forwards, other) = (PortForwards::default(), Address(Ipv4Addr::new(10, 50, 0, 4)));
                let many: Vec<Port> = (1..=1_100).map(|site| Port { site, ..PORT }).collect();
                forwards.open(CONTAINER, &many, RANGE.gateway()).await.expect("opened");
                forwards.open(other, &[PORT], RANGE.gateway()).await.expect("opened");
                let all = nft::run(&["list", "ruleset"], "").await.expect("nftables is there");
                assert!(all.contains("ip daddr != 10.50.0.1 tcp dport 53 "), "containers keep the site's DNS server");
                // As after a restart.
                let forwards = PortForwards::find().await.expect("listed");
                assert_eq!(forwards.0.lock().await.len(), 1_101);
                forwards.close(CONTAINER).await.expect("closed");
                let left = nft::run(&["list", "ruleset"], "").await.expect("nftables is there");
                assert!(left.contains("dnat to 10.50.0.4:80") && !left.contains("10.50.0.3"), "{left}");
                forwards.close(other).await.expect("closed");
                assert_eq!(nft::run(&["list", "ruleset"], "").await.expect("nftables is there"), "");
            });
        })
        .join()
        .expect("as promised");
    }
}
