//! What must be right on a machine for containers to move to and from it, and what to do where it is not.

use std::path::Path;
use std::time::Duration;

use godwit_deadline::scaled;
use bollard::models::{LocalNodeState, SystemInfo};
use bollard::{API_DEFAULT_VERSION, Docker};
use godwit_checkpoint::dirty::Method;
use godwit_protocol::Bytes;
use godwit_protocol::container::Mode;
use godwit_protocol::site::standstill;
use serde::{Deserialize, Serialize};

use super::docker::{RUNTIME, Store};
use super::late::Choice;
use super::register;
use crate::monitor::gpu;
use crate::monitor::platform::{criu_version, fills_memory, said};

/// One thing that was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// What.
    pub name: String,
    /// Whether it is right.
    pub ok: bool,
    /// What was found.
    pub found: String,
    /// What to do; empty if it is right, unless it could be better.
    pub remedy: String,
}

/// The least version of CRIU with which all of this works: older ones fail on kernels from 6.16 on.
const MIN_CRIU: u32 = 40_200;

/// Below this the next container may not fit.
const MIN_FREE: u64 = 2 << 30;

/// What to do about a full disk. Images that came with containers have no name, and go if they have no container any
/// more. `docker system prune` would remove containers that are stopped, with their files.
const PRUNE: &str = "free space: docker image prune, docker builder prune, or a larger disk";

/// An address's flag (`linux/if_addr.h`).
const IFA_F_PERMANENT: u8 = 0x80;

/// The memory of a container whose standstill is told.
const TYPICAL: Bytes = Bytes(256 << 20);

/// A program or an engine that does not answer within this time does not answer.
const DEADLINE: Duration = Duration::from_secs(15);

impl Check {
    /// A check, with its remedy kept only if it is needed.
    pub fn new(name: &str, ok: bool, found: impl Into<String>, remedy: &str) -> Self {
        let remedy = if ok { "" } else { remedy };
        Self { name: name.into(), ok, found: found.into(), remedy: remedy.into() }
    }
}

/// The engine, CRIU, the kernel, permissions, and the disk that holds `state`.
pub async fn checks(choice: &Choice, criu: &Path, state: &Path) -> Vec<Check> {
    let (mut checks, full) = match choice {
        Choice::Docker(socket) => (docker(socket).await, PRUNE),
        Choice::Runc => (runc().await, "free space, or use a larger disk"),
    };
    checks.extend(criu_checks(criu).await);
    checks.push(unfiltered());
    checks.push(moves(&checks));
    checks.extend([
        permissions(),
        firewall("firewall", "iptables", &["-w", "-S", "FORWARD"]).await,
        firewall("firewall of bridges", "nft", &["list", "tables", "bridge"]).await,
        forwarding(),
        routers(),
        tunnel(),
        disk("disk for godwit", state, full),
    ]);
    checks
}

async fn ask(socket: &Path) -> Result<SystemInfo, bollard::errors::Error> {
    let docker = Docker::connect_with_unix(&socket.to_string_lossy(), scaled(DEADLINE).as_secs(), API_DEFAULT_VERSION)?;
    docker.negotiate_version().await?.info().await
}

async fn docker(socket: &Path) -> Vec<Check> {
    let info = match ask(socket).await {
        Ok(info) => info,
        Err(error) => {
            let remedy =
                "install and start Docker Engine (systemctl start docker), or set its socket in the configuration";
            return vec![Check::new("engine", false, format!("{}: {error}", socket.display()), remedy)];
        }
    };
    let (overlay, whose) = match Store::of(&info) {
        Store::Engine => ("overlay2", ""),
        Store::Containerd => ("overlayfs", "containerd's "),
    };
    let restarts = restarts(&info);
    let driver = info.driver.unwrap_or_default();
    let root = info.docker_root_dir.unwrap_or_default();
    let mut checks = vec![
        Check::new("engine", true, format!("Docker {}", info.server_version.unwrap_or_default()), ""),
        runtime(info.runtimes.unwrap_or_default().get(RUNTIME)),
        restarts,
        Check::new(
            "engine: storage",
            driver == overlay,
            format!("{whose}{driver}"),
            r#"set "storage-driver": "overlay2" and "features": {"containerd-snapshotter": false} in /etc/docker/daemon.json"#,
        ),
        Check::new(
            "engine: data directory",
            Path::new(&root).is_dir(),
            root.clone(),
            "godwit must run where the engine's data directory is, under the same path",
        ),
    ];
    let cgroup = info.cgroup_version.map(|version| format!("version {version:?}")).unwrap_or_default();
    checks.push(Check::new(
        "engine: cgroups",
        info.memory_limit != Some(false),
        cgroup,
        "enable the memory controller",
    ));
    checks.push(disk("disk for the engine", Path::new(&root), PRUNE));
    checks
}

/// What becomes of containers when the engine is restarted or upgraded.
fn restarts(engine: &SystemInfo) -> Check {
    let (found, remedy) = match (engine.live_restore_enabled, is_in_swarm(engine)) {
        (Some(true), _) => ("containers outlive them", ""),
        (_, true) => (
            "they end all containers, and a swarm allows nothing else",
            "empty the site (godwit drain) before Docker is restarted or upgraded",
        ),
        (_, false) => (
            "they end all containers, and their memory is lost",
            r#"set "live-restore": true in /etc/docker/daemon.json; godwit doctor --fix does if nothing is said there"#,
        ),
    };
    Check { name: "engine: restarts".into(), ok: true, found: found.into(), remedy: remedy.into() }
}

/// Whether the engine ends its containers with itself, and could be told not to.
pub async fn lacks_live_restore(socket: &Path) -> bool {
    ask(socket).await.is_ok_and(|engine| engine.live_restore_enabled != Some(true) && !is_in_swarm(&engine))
}

/// An engine in a swarm does not start with `live-restore`.
fn is_in_swarm(engine: &SystemInfo) -> bool {
    let state = engine.swarm.as_ref().and_then(|swarm| swarm.local_node_state);
    !matches!(state, None | Some(LocalNodeState::EMPTY | LocalNodeState::INACTIVE))
}

/// What the engine without a daemon is made of.
async fn runc() -> Vec<Check> {
    let runtime = register::program();
    let found = runtime.as_ref().map_or_else(|| "it is not there".to_owned(), |path| path.display().to_string());
    let remedy = "install target/release/godwit-runtime beside godwit";
    let free = own_status("NoNewPrivs:").as_deref() == Some("0");
    let systems = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
    let overlay = systems.lines().any(|line| line.ends_with("\toverlay"));
    let skopeo = said(Path::new("skopeo"), &["--version"], DEADLINE).await;
    let pulls = skopeo.unwrap_or_else(|_| "from archives alone: skopeo is not installed".to_owned());
    vec![
        program("runc", "install runc 1.1 or newer (apt-get install runc)").await,
        program("conmon", "install conmon 2.1 or newer (apt-get install conmon)").await,
        program("ip", "install iproute2 (apt-get install iproute2)").await,
        Check::new("godwit's runtime", runtime.is_some(), found, remedy),
        Check::new(
            "new privileges",
            free,
            if free { "allowed" } else { "godwit may gain none, and its containers would inherit that" },
            "install deploy/godwit-runc.conf as /etc/systemd/system/godwit.service.d/runc.conf",
        ),
        Check::new("images", true, pulls, ""),
        Check::new("overlayfs", overlay, if overlay { "works" } else { "the kernel has none" }, "modprobe overlay"),
    ]
}

/// Whether a program runs, and which version it says it is.
async fn program(name: &str, remedy: &str) -> Check {
    let version = if name == "ip" { "-V" } else { "--version" };
    let ran = said(Path::new(name), &[version], DEADLINE).await;
    let (Ok(text) | Err(text)) = &ran;
    Check::new(name, ran.is_ok(), text.lines().next().unwrap_or_default(), remedy)
}

/// Whether the engine knows our OCI runtime, and where.
fn runtime(known: Option<&bollard::models::Runtime>) -> Check {
    let path = known.and_then(|runtime| runtime.path.as_deref());
    let (ok, found) = match path {
        Some(path) if Path::new(path).is_file() => (true, path.to_owned()),
        Some(path) => (false, format!("{path}, which is not there")),
        None => (false, "the engine does not know it".to_owned()),
    };
    Check::new(
        "engine: godwit's runtime",
        ok,
        found,
        "godwit doctor --fix; stateful containers cannot come here without it",
    )
}

async fn criu_checks(criu: &Path) -> Vec<Check> {
    let remedy = "install CRIU 4.2 or newer (README.md says how); stateless containers move without it";
    let Some(version) = criu_version(criu).await else {
        return vec![Check::new("CRIU", false, format!("{} does not run", criu.display()), remedy)];
    };
    let found = format!("{}.{}.{}", version / 10_000, version / 100 % 100, version % 100);
    let check = said(criu, &["check"], DEADLINE).await;
    let kernel = match &check {
        Ok(_) => "works on this kernel",
        Err(why) => why.lines().next_back().unwrap_or("fails"),
    };
    let filled = fills_memory(criu).await;
    let memory = match &filled {
        Ok(()) => "can come after its container",
        Err(why) => why.lines().next_back().unwrap_or("fails"),
    };
    let (moves_gpus, gpus) = match gpu::state(criu).await {
        Ok(()) => (true, "their state can move".to_owned()),
        Err(lacking) => (lacking == gpu::Lacking::Gpus, lacking.to_string()),
    };
    vec![
        Check::new("CRIU", version >= MIN_CRIU, found, remedy),
        Check::new("CRIU: kernel", check.is_ok(), kernel, "criu check --all says which kernel feature is missing"),
        Check::new(
            "CRIU: memory",
            filled.is_ok(),
            memory,
            "start a kernel with CONFIG_USERFAULTFD and pages of 4 KiB; only stateless containers come here without it",
        ),
        Check::new(
            "GPUs",
            moves_gpus,
            gpus,
            "stateful containers with GPUs stay where they are without a driver from 570 on, cuda-checkpoint and CRIU's CUDA plugin",
        ),
    ]
}

/// Who has a seccomp filter himself may neither suspend nor read those of others (ptrace(2)), and containers have one.
fn unfiltered() -> Check {
    // A kernel without filters says nothing of them.
    let free = own_status("Seccomp:").is_none_or(|mode| mode == "0");
    let found = if free { "godwit has no filter" } else { "godwit has a filter itself, and can capture no container" };
    let remedy = "take from godwit's systemd unit what installs one: deploy/godwit.service says what does";
    Check::new("CRIU: seccomp", free, found, remedy)
}

/// What the kernel says of this process in the line of its `status` that begins so.
fn own_status(name: &str) -> Option<String> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    status.lines().find_map(|line| line.strip_prefix(name)).map(|value| value.trim().to_owned())
}

/// How containers can move to and from this machine, and for how long one of [`TYPICAL`] stands still then. What keeps some from
/// it has failed as a check of its own.
fn moves(checks: &[Check]) -> Check {
    let needed = |check: &&Check| check.name.starts_with("CRIU") || check.name.ends_with("godwit's runtime");
    let modes: &[Mode] = if checks.iter().filter(needed).all(|check| check.ok) {
        &[Mode::Hybrid, Mode::PostCopy, Mode::PreCopy, Mode::StopAndCopy, Mode::Restart]
    } else {
        &[Mode::Restart]
    };
    let still: Vec<String> = modes.iter().map(|mode| format!("{mode} {}", standstill(*mode, TYPICAL))).collect();
    let mut found = format!("{} of standstill with {} MB", still.join(", "), TYPICAL.0 >> 20);
    let tracking = Method::choose();
    if let (Method::Hashes, Some((_, why))) = (tracking.method, tracking.refused.first()) {
        found.push_str(&format!("; but no memory is copied ahead: {why}"));
    }
    Check::new("ways to move", true, found, "")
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
    let ran = said(Path::new(program), arguments, DEADLINE).await;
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
    let found = deaf.map_or_else(|| "heard".to_owned(), |interface| format!("not heard on {interface}"));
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

/// Where packets wait for containers that stand still, and leave for sites that are no next hops.
fn tunnel() -> Check {
    let device = Path::new("/dev/net/tun");
    let opened = std::fs::OpenOptions::new().read(true).write(true).open(device);
    let found = opened.as_ref().map_or_else(|error| format!("{}: {error}", device.display()), |_| "works".to_owned());
    let remedy =
        "modprobe tun; without it packets are dropped that are for containers that move, or that run on other networks";
    Check::new("tunnel device", opened.is_ok(), found, remedy)
}

fn disk(name: &str, path: &Path, remedy: &str) -> Check {
    // A folder that is still to be made will be on the disk of the one it is made in.
    let existing = path.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("/"));
    match nix::sys::statvfs::statvfs(existing) {
        Ok(stat) => {
            let free = stat.blocks_available().saturating_mul(stat.fragment_size());
            let found = format!("{} MB free at {}", free >> 20, path.display());
            Check::new(name, free >= MIN_FREE, found, remedy)
        }
        Err(error) => Check::new(name, false, format!("{}: {error}", path.display()), "see that the path exists"),
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::SwarmInfo;

    use super::super::Cause;
    use super::*;

    #[tokio::test]
    async fn a_machine_without_engine_and_criu_is_told_what_to_do() {
        let nowhere = Path::new("/nonexistent");
        let checks = checks(&Choice::Docker(nowhere.into()), nowhere, Path::new("/")).await;
        for name in ["engine", "CRIU"] {
            let check = checks.iter().find(|check| check.name == name).unwrap();
            assert!(!check.ok && !check.remedy.is_empty() && check.found.contains("/nonexistent"), "{check:?}");
        }
        let ways = checks.iter().find(|check| check.name == "ways to move").unwrap();
        assert!(ways.found.starts_with("restart "), "{ways:?}");
    }

    #[test]
    fn an_engine_that_ends_its_containers_with_itself_is_told_to_stop_that_unless_a_swarm_forbids_it() {
        let remedy = |live_restore: bool, node: LocalNodeState| {
            let swarm = SwarmInfo { local_node_state: Some(node), ..SwarmInfo::default() };
            let engine =
                SystemInfo { live_restore_enabled: Some(live_restore), swarm: Some(swarm), ..SystemInfo::default() };
            let check = restarts(&engine);
            assert!(check.ok, "the site can do its work");
            check.remedy
        };
        assert_eq!(remedy(true, LocalNodeState::INACTIVE), "");
        assert!(remedy(false, LocalNodeState::INACTIVE).contains("live-restore"));
        assert!(remedy(false, LocalNodeState::ACTIVE).contains("godwit drain"));
    }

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
    fn whoever_frees_space_as_he_is_told_keeps_the_containers_that_are_stopped() {
        let full = Cause::DiskFull { path: "/".into(), needed: 1, free: 0 };
        for told in [PRUNE, full.remedy().unwrap()] {
            assert!(told.contains("docker image prune") && !told.contains("docker system prune"), "{told}");
        }
    }

    #[test]
    fn what_is_right_needs_no_remedy() {
        assert_eq!(Check::new("x", true, "y", "do").remedy, "");
        assert_eq!(Check::new("x", false, "y", "do").remedy, "do");
    }
}
