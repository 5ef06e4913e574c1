//! Connects a container's network namespace to the mesh's bridge: a veth pair, addresses, default routes and rules.
//!
//! The site connects the namespaces that it holds before their first process runs. Docker leaves it no such moment, so for a
//! container of Docker it writes the marker `RUN/endpoints/DOCKERS-ID`, which this runtime applies as a hook. That also serves a
//! `docker start` by hand, and one while the site is down.
//!
//! Invariant: a veth is attached to the bridge only once its namespace is complete.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::{fs, io};

use godwit_os::namespace::in_namespace;
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use rtnetlink::packet_route::RouteNetlinkMessage::{DelLink, NewLink, SetLink};
use rtnetlink::packet_route::address::AddressHeaderFlags;
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::packet_route::route::RouteProtocol;
use rtnetlink::{AddressMessageBuilder, LinkBridgePort, LinkUnspec, LinkVeth, RouteMessageBuilder};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::lan::Assignment;
use crate::netlink::{request, set_address, set_route};
use crate::{fence, hook};

/// The directory of the markers, in the site's run directory.
pub const MARKERS: &str = "endpoints";

/// The runtime's first argument when it runs as the hook; the second is the marker.
pub(crate) const HOOK: &str = "godwit-connect";

/// The container's end of its veth pair.
pub(crate) const INTERFACE: &str = "eth0";

/// A container's place on the bridge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub bridge: String,
    /// The host's end of the veth pair.
    pub veth: String,
    pub mac: [u8; 6],
    pub four: Addressing<Ipv4Addr>,
    /// None on a host without IPv6.
    pub six: Option<Addressing<Ipv6Addr>>,
    pub lan: Option<Assignment>,
    /// An nftables script for the namespace. A container runs without it on a kernel that refuses it.
    pub rules: String,
}

/// An interface's address and default route in one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addressing<A> {
    pub address: A,
    pub prefix: u8,
    pub gateway: A,
}

impl Endpoint {
    /// Connects the network namespace of a process, unless it is connected. Replaces the veth of an earlier run, whose namespace
    /// lasts for as long as its sockets are closing. An interface that Docker has made stays as it is. Blocks.
    ///
    /// # Errors
    /// If the process or the bridge is absent, or the kernel refuses a step.
    pub fn connect(&self, pid: u32) -> io::Result<()> {
        if !in_namespace(pid, "net", || Ok(if_nametoindex(INTERFACE).is_ok()))? {
            self.add_veth(pid)?;
        } else if is_attached(&self.veth) {
            return Ok(());
        }
        let (endpoint, is_ours) = (self.clone(), if_nametoindex(self.veth.as_str()).is_ok());
        in_namespace(pid, "net", move || {
            if is_ours {
                endpoint.set_up_interface()?;
            }
            drop(fence::nft(&endpoint.rules));
            endpoint.lan.map_or(Ok(()), Assignment::apply_here)
        })?;
        if is_ours { attach(&self.veth, &self.bridge) } else { Ok(()) }
    }

    fn add_veth(&self, pid: u32) -> io::Result<()> {
        match request(DelLink(LinkUnspec::new_with_name(&self.veth).build()), 0) {
            Err(error) if error.raw_os_error() != Some(nix::libc::ENODEV) => return Err(error),
            _ => {}
        }
        let peer = LinkUnspec::new_with_name(INTERFACE).address(self.mac.to_vec()).setns_by_pid(pid);
        let pair =
            LinkVeth::new(&self.veth, INTERFACE).set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer.build())]));
        request(NewLink(pair.build()), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Runs in the container's namespace.
    fn set_up_interface(&self) -> io::Result<()> {
        let index = if_nametoindex(INTERFACE)?;
        request(SetLink(LinkUnspec::new_with_ifindex(index).up().build()), 0)?;
        let Addressing { address, prefix, gateway } = self.four;
        set_address(AddressMessageBuilder::<Ipv4Addr>::new().ifindex(index).address(address, prefix).build())?;
        // Routes are marked as `ip route add` marks them.
        set_route(
            RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(gateway).protocol(RouteProtocol::Boot).build(),
        )?;

        // The container's own sysctls may have switched IPv6 off.
        let switch = fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{INTERFACE}/disable_ipv6"));
        let has_six = switch.is_ok_and(|off| off.trim() == "0");
        let Some(Addressing { address, prefix, gateway }) = self.six.filter(|_| has_six) else { return Ok(()) };
        let mut own = AddressMessageBuilder::<Ipv6Addr>::new().ifindex(index).address(address, prefix).build();
        // The address is unique in the mesh, and a restored socket cannot wait for duplicate address detection.
        own.header.flags |= AddressHeaderFlags::NoDad;
        set_address(own)?;
        set_route(RouteMessageBuilder::<Ipv6Addr>::new_static().gateway(gateway).protocol(RouteProtocol::Boot).build())
    }
}

/// Whether a veth is a port of a bridge.
#[must_use]
pub fn is_attached(veth: &str) -> bool {
    Path::new("/sys/class/net").join(veth).join("master").exists()
}

/// Makes a veth a port of a bridge, in hairpin mode: with `br_netfilter`, a container's connection to its own published port
/// returns through the port that it came from. Idempotent.
///
/// # Errors
/// If either is absent.
pub fn attach(veth: &str, bridge: &str) -> io::Result<()> {
    let absent = |errno: Errno| io::Error::other(format!("find the bridge {bridge}: {errno}; is godwit running?"));
    let (port, bridge) = (if_nametoindex(veth)?, if_nametoindex(bridge).map_err(absent)?);
    request(SetLink(LinkUnspec::new_with_ifindex(port).controller(bridge).up().build()), 0)?;
    request(NewLink(LinkBridgePort::new(port).hairpin(true).build()), 0)
}

/// Adds the hook to the bundle of a container that has a marker. It runs in the host's namespaces.
pub(crate) fn add_hook(bundle: &Path, handoff: &Path, id: &str) -> io::Result<()> {
    hook::add(bundle, "createRuntime", HOOK, hook::marker(handoff, MARKERS, id), pass_on_defaults)
}

/// Gives the interface the sysctls for `default`. runc sets them after the hook, and so too late for the interface to inherit them.
fn pass_on_defaults(config: &mut Value) {
    let Some(sysctls) = config.pointer_mut("/linux/sysctl").and_then(Value::as_object_mut) else { return };
    for (name, value) in sysctls.clone() {
        sysctls.entry(name.replace(".conf.default.", &format!(".conf.{INTERFACE}."))).or_insert(value);
    }
}

/// Runs as the hook, to which runc passes the container's state on the standard input.
pub(crate) fn apply(marker: &Path) -> io::Result<()> {
    let state: Value = serde_json::from_reader(io::stdin())?;
    let pid = state["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
    let endpoint: Endpoint = serde_json::from_slice(&fs::read(marker)?)?;
    endpoint.connect(pid.ok_or_else(|| io::Error::other("runc has named no process"))?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_marker_adds_the_hook_and_gives_the_interface_the_default_sysctls() {
        let run = tempfile::tempdir().unwrap();
        let (handoff, path) = (run.path().join("containers/id"), run.path().join("config.json"));
        let before = json!({ "linux": { "sysctl": { "net.ipv4.conf.default.rp_filter": "1", "kernel.msgmax": "9" } } });
        fs::write(&path, before.to_string()).unwrap();
        let completed = || {
            add_hook(run.path(), &handoff, "ab").unwrap();
            serde_json::from_slice::<Value>(&fs::read(&path).unwrap()).unwrap()
        };
        assert_eq!(completed(), before);
        let marker = run.path().join(MARKERS).join("ab");
        fs::create_dir(run.path().join(MARKERS)).and_then(|()| fs::write(&marker, "")).unwrap();
        let after = completed();
        assert_eq!(after["hooks"]["createRuntime"][0]["args"], json!(["godwit-runtime", HOOK, marker]));
        assert_eq!(after["linux"]["sysctl"]["net.ipv4.conf.eth0.rp_filter"], "1");
    }
}
