//! The mesh's bridge on a site without Docker, each container's cable to it, and its published ports.
//!
//! A container's network is made when there is a process in it, and goes with its last one: nothing is left to clear away
//! after a restart.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use godwit_protocol::{Address, ContainerId};
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use tokio::process::Command;

use crate::runtime::network::{self, BRIDGE, Range, ipv6, nft, setup};
use crate::runtime::{ErrorKind, Port};

/// Lets packets for containers through where there is no chain for what operators want.
const CHAIN: &str = "FORWARD";

/// The bridge is there, with the mesh's range, and the firewall lets it through; safe to repeat.
pub async fn open(range: Range) -> Result<(), ErrorKind> {
    let gateway = Address(range.gateway());
    if !interface(BRIDGE).exists() {
        // Without an address of its own it takes those of the containers that come and go, and all would have to ask again.
        run("ip", &format!("link add {BRIDGE} address {} type bridge", network::mac(gateway))).await?;
    }
    run("ip", &format!("link set {BRIDGE} up")).await?;
    run("ip", &format!("addr replace {gateway}/{} dev {BRIDGE}", range.prefix)).await?;
    if ipv6::is_enabled() {
        run("ip", &format!("addr replace {}/64 dev {BRIDGE} nodad", range.to_ipv6(gateway.0))).await?;
    }
    setup::configure_host(range, CHAIN).await
}

/// Connects the network that a process is in, unless that is done.
pub async fn plug(
    container: ContainerId,
    address: Address,
    ports: &[Port],
    range: Range,
    pid: u32,
) -> Result<(), ErrorKind> {
    let veth = veth(container);
    if interface(&veth).join("master").exists() {
        return Ok(());
    }
    unplug(container).await?;
    let mac = network::mac(address);
    run("ip", &format!("link add {veth} type veth peer name eth0 address {mac} netns {pid}")).await?;
    let inside = format!("--target {pid} --net ip");
    run("nsenter", &format!("{inside} addr add {address}/{} dev eth0", range.prefix)).await?;
    run("nsenter", &format!("{inside} link set eth0 up")).await?;
    run("nsenter", &format!("{inside} route add default via {}", range.gateway())).await?;
    if ipv6::is_enabled() {
        // Nobody else has it, and a socket that comes with it cannot wait until that is found out.
        run("nsenter", &format!("{inside} addr add {}/64 dev eth0 nodad", range.to_ipv6(address.0))).await?;
        run("nsenter", &format!("{inside} route add default via {}", range.to_ipv6(range.gateway()))).await?;
    }
    if !ports.is_empty() {
        publish(container, address, ports).await?;
    }
    run("ip", &format!("link set {veth} master {BRIDGE} up")).await
}

/// What is left of a container's network, whose processes are gone; a kernel that still ends its connections keeps it for a
/// while.
pub async fn unplug(container: ContainerId) -> Result<(), ErrorKind> {
    let veth = veth(container);
    // A cable that goes with its network loses its name a moment before its folder in /sys.
    let is_there = || if_nametoindex(veth.as_str()) != Err(Errno::ENODEV);
    if is_there()
        && let Err(cause) = run("ip", &format!("link del {veth}")).await
        && is_there()
    {
        return Err(cause);
    }
    nft::apply(&format!("table ip {0}\ndelete table ip {0}\n", table(container))).await
}

/// A table for each container, which is replaced and removed as a whole.
async fn publish(container: ContainerId, address: Address, ports: &[Port]) -> Result<(), ErrorKind> {
    nft::apply(&rules(container, address, ports)).await
}

fn rules(container: ContainerId, address: Address, ports: &[Port]) -> String {
    let mut to = String::new();
    for port in ports {
        let Port { site, container, protocol } = port;
        // Writing to a string does not fail.
        let _ = writeln!(to, "fib daddr type local {protocol} dport {site} dnat to {address}:{container}");
    }
    let own = to.lines().map(|rule| format!("ip daddr != 127.0.0.0/8 {rule}\n")).collect::<String>();
    format!(
        "table ip {0}\ndelete table ip {0}\ntable ip {0} {{\n\
         chain others {{\ntype nat hook prerouting priority dstnat; policy accept;\n{to}}}\n\
         chain own {{\ntype nat hook output priority -100; policy accept;\n{own}}}\n}}\n",
        table(container)
    )
}

/// Names of interfaces have at most 15 letters.
fn veth(container: ContainerId) -> String {
    format!("gw{:.12}", container.to_string())
}

fn table(container: ContainerId) -> String {
    format!("godwit-runc-{:.12}", container.to_string())
}

fn interface(name: &str) -> PathBuf {
    Path::new("/sys/class/net").join(name)
}

async fn run(program: &'static str, line: &str) -> Result<(), ErrorKind> {
    let failed = |said: &str| ErrorKind::Network(format!("{program} {line}: {said}"));
    let mut command = Command::new(program);
    command.args(line.split_whitespace()).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.map_err(|error| failed(&error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(String::from_utf8_lossy(&output.stderr).trim()))
}

#[cfg(test)]
mod tests {
    use godwit_protocol::MeshId;
    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::runtime::Protocol;

    /// Gives this thread a network of its own, and a file system of this kind as `/sys`. It takes root.
    fn apart(sys: &str) {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("root may make namespaces");
        let (nothing, own) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
        mount(nothing, "/", nothing, own, nothing).expect("root may mount");
        mount(nothing, "/sys", Some(sys), MsFlags::empty(), nothing).expect("root may mount");
    }

    #[test]
    fn a_cable_that_the_kernel_is_removing_counts_as_unplugged() {
        std::thread::spawn(|| {
            // That moment, made to last.
            apart("tmpfs");
            let container = ContainerId([0xab; 16]);
            std::fs::create_dir_all(interface(&veth(container))).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(unplug(container)).unwrap();
        })
        .join()
        .expect("as promised");
    }

    #[test]
    fn a_container_is_plugged_in_and_out_with_its_ports() {
        std::thread::spawn(|| {
            // What lies below /sys is of the network in which that was mounted.
            apart("sysfs");
            let mut inside = std::process::Command::new("unshare").args(["--net", "sleep", "100"]).spawn().unwrap();
            let pid = inside.id();
            let range = Range::of(&MeshId([7; 32]), [10, 50, 0, 0].into(), 16);
            let (container, address) = (ContainerId([0xab; 16]), Address([10, 50, 0, 7].into()));
            let ports = [Port { site: 8080, container: 80, protocol: Protocol::Tcp }];
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                run("ip", &format!("link add {BRIDGE} type bridge")).await.unwrap();
                // Until it has left this namespace.
                while std::fs::read_link(format!("/proc/{pid}/ns/net")).unwrap()
                    == std::fs::read_link("/proc/thread-self/ns/net").unwrap()
                {
                    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                }
                for _ in 0..2 {
                    plug(container, address, &ports, range, pid).await.unwrap();
                }
                run("nsenter", &format!("--target {pid} --net ip route get 192.0.2.1 from 10.50.0.7")).await.unwrap();
                run("nft", &format!("list table ip {}", table(container))).await.unwrap();
                for _ in 0..2 {
                    unplug(container).await.unwrap();
                }
                assert!(run("nft", &format!("list table ip {}", table(container))).await.is_err(), "it is gone");
                assert!(run("ip", &format!("link show {}", veth(container))).await.is_err(), "it is gone");
            });
            inside.kill().unwrap();
            inside.wait().unwrap();
        })
        .join()
        .expect("as promised");
    }
}
