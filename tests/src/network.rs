//! A network for sites without engines: each has its own network namespace, and some are behind NAT routers.
//!
//! ```text
//!  192.0.2.0/24 ──┬── host 192.0.2.1                       accepts inbound connections
//!                 └── router 192.0.2.2 ── host 192.168.1.10     only outbound connections pass
//! ```
//!
//! As in home networks, all subnets behind routers use the same addresses.

use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result};

use crate::artifacts::run;
use crate::wait::{LONG, until};

/// What a router does with the port of what it lets out. Linux keeps it unless it is taken, so that both sides of two routers can
/// know where to send; `random` hides it, as many a provider's router does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    /// It keeps it.
    Kept,
    /// Another one for each connection.
    Shuffled,
}

/// A network with no hosts but those that it gives.
pub struct Network {
    switch: Namespace,
    plugged: u8,
}

/// A machine on the network.
#[derive(Clone)]
pub struct Host {
    namespace: Namespace,
    /// Its own address.
    pub address: Ipv4Addr,
    /// What is between it and the others lives as long as the host.
    _way: Vec<Namespace>,
}

/// A network namespace, for as long as a process in it lives.
#[derive(Clone)]
struct Namespace(Arc<Holder>);

struct Holder(Child);

impl Network {
    /// Without any hosts. For root only.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn new() -> Result<Self> {
        let switch = Namespace::new()?;
        switch.shell("ip link add name mesh type bridge; ip link set mesh up")?;
        Ok(Self { switch, plugged: 0 })
    }

    /// A host that everybody reaches.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn host(&mut self) -> Result<Host> {
        let namespace = Namespace::new()?;
        let address = self.plug(&namespace)?;
        Ok(Host { namespace, address, _way: vec![self.switch.clone()] })
    }

    /// A host behind a router of its own.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn host_behind_a_router(&mut self, ports: Ports) -> Result<Host> {
        let (router, namespace) = (Namespace::new()?, Namespace::new()?);
        self.plug(&router)?;
        let inside = namespace.pid();
        router.shell(&format!(
            "ip link add name inside type veth peer name eth0 netns {inside}
             ip addr add 192.168.1.1/24 dev inside
             ip link set inside up
             echo 1 >/proc/sys/net/ipv4/ip_forward"
        ))?;
        namespace.shell(
            "ip addr add 192.168.1.10/24 dev eth0
             ip link set eth0 up
             ip route add default via 192.168.1.1",
        )?;
        let flag = if ports == Ports::Shuffled { "random" } else { "" };
        // What nobody inside has asked for is dropped, not answered: else the kernel would take the port for a connection of
        // the router's own, and could not keep it for the host any more.
        router.shell(&format!(
            "nft -f - <<'RULES'
table ip translation {{
  chain out {{ type nat hook postrouting priority 100; oifname eth0 masquerade {flag}; }}
}}
table ip guard {{
  chain own {{ type filter hook input priority 0; iifname eth0 ct state new drop; }}
  chain inward {{ type filter hook forward priority 0; iifname eth0 ct state new drop; }}
}}
RULES"
        ))?;
        let way = vec![router, self.switch.clone()];
        Ok(Host { namespace, address: Ipv4Addr::new(192, 168, 1, 10), _way: way })
    }

    fn plug(&mut self, namespace: &Namespace) -> Result<Ipv4Addr> {
        self.plugged += 1;
        let (port, pid, address) = (self.plugged, namespace.pid(), Ipv4Addr::new(192, 0, 2, self.plugged));
        self.switch.shell(&format!(
            "ip link add name port{port} type veth peer name eth0 netns {pid}
             ip link set port{port} master mesh up"
        ))?;
        namespace.shell(&format!("ip addr add {address}/24 dev eth0; ip link set eth0 up"))?;
        Ok(address)
    }
}

impl Host {
    /// A command on the host.
    #[must_use]
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        self.namespace.command(program)
    }
}

impl Namespace {
    fn new() -> Result<Self> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sleep", "infinity"]).stdin(Stdio::null()).stdout(Stdio::null());
        let this = Self(Arc::new(Holder(command.spawn().context("start unshare")?)));
        let ours = std::fs::read_link("/proc/self/ns/net").context("read the own namespace")?;
        let its = format!("/proc/{}/ns/net", this.pid());
        until("a network namespace", LONG, || {
            let its = std::fs::read_link(&its).context("read its namespace")?;
            anyhow::ensure!(its != ours, "it has none yet");
            Ok(())
        })?;
        this.shell("ip link set lo up")?;
        Ok(this)
    }

    fn pid(&self) -> u32 {
        self.0.0.id()
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.pid().to_string(), "--"]).arg(program);
        command
    }

    fn shell(&self, script: &str) -> Result<()> {
        run(self.command("sh").args(["-euc", script])).map(drop)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // An error says that it is gone already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
