//! Checks of the host, whatever its engine: permissions, firewall, network settings, cgroups and disks.

use std::path::Path;

use godwit_dataplane::setup::notrack_rules;
use godwit_dataplane::{BRIDGE, conntrack, outgoing, packet_buffer, tunnel};
use godwit_os::deadline::program::output_of;

use super::{Check, DEADLINE};

/// Below this the next container may not fit.
const MIN_FREE: u64 = 2 << 30;

/// An address's flag (`linux/if_addr.h`).
const IFA_F_PERMANENT: u8 = 0x80;

/// What to do without the memory controller.
pub(super) const MEMORY_CONTROLLER: &str =
    "enable the memory controller: add cgroup_enable=memory to the kernel's command line";

/// A table that only a kernel with masquerading in nftables accepts.
const MASQUERADE: &str =
    "table ip godwit-check { chain nat { type nat hook postrouting priority srcnat; masquerade; }; }";

pub(super) async fn checks() -> Vec<Check> {
    vec![
        permissions(),
        firewall("firewall", "iptables", &["-w", "-S", "FORWARD"]).await,
        firewall("firewall: NAT", "nft", &["--check", MASQUERADE]).await,
        firewall("firewall of bridges", "nft", &["list", "tables", "bridge"]).await,
        notrack().await,
        tracked_connections().await,
        forwarding(),
        reverse_path_filter(Path::new("/proc/sys/net/ipv4/conf")),
        routers(),
        tunnel(),
        cgroup_version(Path::new("/sys/fs/cgroup")),
    ]
}

/// What the kernel says of this process in the line of its `status` that begins so.
pub(super) fn own_status(name: &str) -> Option<String> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    status.lines().find_map(|line| line.strip_prefix(name)).map(|value| value.trim().to_owned())
}

/// Names of the capabilities that moving a container takes, and their bits.
const CAPABILITIES: [(&str, u32); 3] = [("CAP_NET_ADMIN", 12), ("CAP_SYS_ADMIN", 21), ("CAP_MKNOD", 27)];

fn permissions() -> Check {
    let bits = own_status("CapEff:").and_then(|bits| u64::from_str_radix(&bits, 16).ok()).unwrap_or(0);
    let missing: Vec<&str> =
        CAPABILITIES.iter().filter(|(_, bit)| bits >> bit & 1 == 0).map(|(name, _)| *name).collect();
    let root = nix::unistd::geteuid().is_root();
    let found = match (root, missing.is_empty()) {
        (true, true) => "root".to_owned(),
        (_, false) => format!("without {}", missing.join(", ")),
        (false, true) => "not root".to_owned(),
    };
    Check::new("permissions", root && missing.is_empty(), found, "run godwit as root, as its systemd unit does")
}

async fn firewall(name: &str, program: &str, arguments: &[&str]) -> Check {
    let ran = output_of(Path::new(program), arguments, DEADLINE).await;
    let remedy = "install iptables and nftables, and run godwit as root";
    Check::new(name, ran.is_ok(), ran.err().unwrap_or_else(|| "works".to_owned()), remedy)
}

fn forwarding() -> Check {
    let found = std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap_or_default();
    let on = found.trim() == "1";
    Check::new("forwarding", on, if on { "on" } else { "off" }, "sysctl -w net.ipv4.ip_forward=1")
}

/// A machine that forwards hears no IPv6 routers, and has no default route from them, unless it was told to. Godwit tells it before it
/// switches forwarding on; but after a restart the engine is first.
fn routers() -> Check {
    let addresses = std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
    let deaf = given(&addresses).find(|interface| {
        let is_on = |name: &str| {
            let setting = std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{interface}/{name}"));
            setting.is_ok_and(|value| value.trim() == "1")
        };
        is_on("forwarding") && is_on("accept_ra")
    });
    let found = deaf.map_or_else(
        || "advertisements are accepted".to_owned(),
        |interface| format!("advertisements are ignored on {interface}"),
    );
    let remedy = "write net.ipv6.conf.INTERFACE.accept_ra = 2 into a file in /etc/sysctl.d, and restart the machine";
    Check::new("IPv6 routers", deaf.is_none(), found, remedy)
}

/// The interfaces with an IPv6 address that was given for a while, as routers do. Each line has an address, then in hexadecimal its
/// interface's index, its prefix's length, its scope (0 is everywhere) and its flags, and the interface's name.
fn given(addresses: &str) -> impl Iterator<Item = &str> {
    addresses.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, _, _, "00", flags, interface] = fields[..] else { return None };
        let lasts = u8::from_str_radix(flags, 16).ok()? & IFA_F_PERMANENT != 0;
        (!lasts).then_some(interface)
    })
}

/// Where packets wait for containers that stand still, and leave for other sites.
fn tunnel() -> Check {
    let device = Path::new("/dev/net/tun");
    let opened = std::fs::OpenOptions::new().read(true).write(true).open(device);
    let found = opened.as_ref().map_or_else(|error| format!("{}: {error}", device.display()), |_| "works".to_owned());
    let remedy = "modprobe tun; without it packets are dropped for containers that are frozen, or run at other sites";
    Check::new("tunnel device", opened.is_ok(), found, remedy)
}

pub(super) fn disk(name: &str, path: &Path, remedy: &str) -> Check {
    // A directory that is still to be made will be on the disk of the one it is made in.
    let existing = path.ancestors().find(|directory| directory.exists()).unwrap_or(Path::new("/"));
    match nix::sys::statvfs::statvfs(existing) {
        Ok(stat) => {
            let free = stat.blocks_available().saturating_mul(stat.fragment_size());
            let found = format!("{} MB free at {}", free >> 20, path.display());
            Check::new(name, free >= MIN_FREE, found, remedy)
        }
        Err(error) => Check::new(name, false, format!("{}: {error}", path.display()), "check that the path exists"),
    }
}

/// Either firewall can exempt held packets from connection tracking.
async fn notrack() -> Check {
    let works = output_of(Path::new("nft"), &["--check", &notrack_rules()], DEADLINE).await.is_ok()
        || output_of(Path::new("iptables"), &["-w", "-t", "raw", "-S", "PREROUTING"], DEADLINE).await.is_ok();
    let found = if works { "works" } else { "packets that were held during a move pass connection tracking twice" };
    Check::advice("firewall: notrack", works, found, "use a kernel with CONFIG_NFT_CT or CONFIG_IP_NF_RAW")
}

async fn tracked_connections() -> Check {
    let listed = tokio::task::spawn_blocking(conntrack::check_listing).await.unwrap_or_else(|error| Err(error.into()));
    let found =
        listed.as_ref().map_or_else(|error| format!("cannot be listed: {error}"), |()| "can be listed".to_owned());
    let remedy =
        "modprobe nf_conntrack_netlink; without it UDP flows do not survive a move, and do not end with their ports";
    Check::advice("tracked connections", listed.is_ok(), found, remedy)
}

/// The strict filter drops packets that were held during a move or came through the tunnel. The kernel applies the higher of a
/// device's value and that of `all`.
fn reverse_path_filter(settings: &Path) -> Check {
    let mode =
        |device: &str| std::fs::read_to_string(settings.join(device).join("rp_filter")).ok()?.trim().parse::<u8>().ok();
    let is_strict = |device: &&str| mode(device).is_some_and(|own| own.max(mode("all").unwrap_or(0)) == 1);
    let strict: Vec<&str> =
        [BRIDGE, packet_buffer::DEVICE, outgoing::DEVICE, tunnel::DEVICE].into_iter().filter(is_strict).collect();
    let found = if strict.is_empty() { "off or loose".to_owned() } else { format!("strict on {}", strict.join(", ")) };
    let remedy = "set rp_filter to 0 or 2 for `all` and for these devices in /etc/sysctl.d, and run sysctl --system";
    Check::new("reverse path filter", strict.is_empty(), found, remedy)
}

/// A checkpoint names its container's cgroup mounts, and sites do not tell each other which they have.
fn cgroup_version(cgroups: &Path) -> Check {
    let is_unified = cgroups.join("cgroup.controllers").exists();
    let remedy = "stateful containers move only between this site and others with cgroup v1 and the same controllers. Boot all \
        sites with systemd.unified_cgroup_hierarchy=1";
    Check::advice("cgroup version", is_unified, if is_unified { "2" } else { "1" }, remedy)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn addresses_that_routers_give_are_told_from_those_that_last() {
        let addresses = "\
            00000000000000000000000000000001 01 80 10 80       lo\n\
            fd000000000000000000000000000002 04 40 00 82     eth0\n\
            fe8000000000000000fc00fffe000001 05 40 20 80    wlan0\n\
            20010db8000000000000000000000001 05 40 00 00    wlan0\n";
        assert_eq!(given(addresses).collect::<Vec<_>>(), ["wlan0"]);
    }

    #[test]
    fn only_a_strict_reverse_path_filter_fails() {
        let settings = tempfile::tempdir().unwrap();
        for (all, own, passes) in
            [("0", "0", true), ("0", "2", true), ("1", "2", true), ("0", "1", false), ("1", "0", false)]
        {
            for (device, mode) in [("all", all), (tunnel::DEVICE, own)] {
                fs::create_dir_all(settings.path().join(device)).unwrap();
                fs::write(settings.path().join(device).join("rp_filter"), mode).unwrap();
            }
            assert_eq!(reverse_path_filter(settings.path()).ok, passes, "all {all}, own {own}");
        }
    }

    #[test]
    fn a_host_with_cgroup_v1_is_warned_of_moves_to_cgroup_v2() {
        let cgroups = tempfile::tempdir().unwrap();
        let check = cgroup_version(cgroups.path());
        assert!(check.ok && check.remedy.contains("others with cgroup v1"), "{check:?}");
        fs::write(cgroups.path().join("cgroup.controllers"), "").unwrap();
        assert_eq!(cgroup_version(cgroups.path()).remedy, "");
    }
}
