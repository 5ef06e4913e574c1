//! Finds the reasons why a container would lose something in a migration, before it is frozen: kernel objects that cannot be
//! restored, processes from `docker exec`, copy-on-write memory that would exceed the limit, and changes to its own network.
//!
//! All calls block.

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::{self, Tree};
use godwit_checkpoint::inventory::{self, Databases, Obstacle, Terms};
use godwit_dataplane::shared_namespace;
use godwit_oci::IPC;
use godwit_oci::external::ContainerView;
use godwit_options::capability_names;
use godwit_os::deadline::scaled;
use godwit_os::namespace::in_namespace;
use godwit_protocol::Bytes;
use godwit_protocol::machine::SocketKinds;
use nix::net::if_::InterfaceFlags;
use procfs::process::Process;

use super::foreign::ForeignProcesses;
use super::process::{Init, socket_kinds};
use crate::monitor::diag::{BUILD_MODULES, missing_diag};
use crate::{Deploy, ErrorKind};

/// CRIU's ghost limit: deleted files that are still open are included in the images up to this size.
pub(crate) const GHOST_MAX: u32 = 256 << 20;

/// The source of a `/dev/shm` that members share. It marks the containers whose IPC namespace is not their own.
pub(crate) const SHARED_SHM: &str = "godwit-shm";

/// The start of a program has ended by then, and so has a short `docker exec`.
const CHECKING: Duration = Duration::from_secs(3);

/// Between two looks at a container.
const LOOK: Duration = Duration::from_millis(10);

/// The obstacles of a running container, after a wait for those that may pass, and its SQLite databases.
///
/// # Errors
/// If its processes are gone.
pub(crate) fn find_obstacles(
    init: Init,
    deploy: &Deploy,
    foreign: &ForeignProcesses,
) -> Result<(Vec<Obstacle>, Databases), ErrorKind> {
    let mut databases = Databases::default();
    let found = await_transient(|| {
        let mut found = Vec::from_iter(foreign.obstacle(init)?);
        found.extend(own_obstacles(init, deploy.memory_bound(), &mut databases)?);
        found.extend(displaced_mount(init, deploy)?);
        if capability_names(deploy.options.capabilities()).contains(&"NET_ADMIN") {
            found.extend(changed_network(init, deploy.address.0)?);
        }
        Ok(found)
    })?;
    Ok((found, databases))
}

/// Refuses a container that has an obstacle, or that a move under these terms would damage. Returns its SQLite databases.
///
/// # Errors
/// [`ErrorKind::Obstacle`] with the first that is not going to pass.
pub(crate) fn refuse_under(
    init: Init,
    deploy: &Deploy,
    terms: Terms,
    foreign: &ForeignProcesses,
) -> Result<Databases, ErrorKind> {
    let (found, databases) = find_obstacles(init, deploy, foreign)?;
    refuse(found)?;
    refuse_losses(await_losses(init, terms)?, terms).map(|()| databases)
}

/// The obstacles that a forced move ignores, after a wait for those that may pass: predicted failures, and damage.
pub(crate) fn await_losses(init: Init, terms: Terms) -> Result<Vec<Obstacle>, ErrorKind> {
    await_transient(|| {
        let tree = Tree::of(init.pid)?;
        let devices = inventory::device_obstacles(&tree, terms.has_gpu_state);
        Ok([devices, inventory::failures(&tree), inventory::losses(&tree, terms)].concat())
    })
}

/// Refuses a move with losses, or logs them if it is forced.
pub(crate) fn refuse_losses(losses: Vec<Obstacle>, terms: Terms) -> Result<(), ErrorKind> {
    if !terms.is_forced {
        return refuse(losses);
    }
    for Obstacle { process, object, .. } in losses {
        tracing::warn!("the move is forced, although {} {object}", process.as_deref().unwrap_or("the container"));
    }
    Ok(())
}

pub fn refuse(found: Vec<Obstacle>) -> Result<(), ErrorKind> {
    found.into_iter().min_by_key(|obstacle| obstacle.may_pass).map_or(Ok(()), |obstacle| Err(obstacle.into()))
}

/// Looks again for as long as all obstacles may pass, up to `CHECKING`.
pub fn await_transient(mut look: impl FnMut() -> Result<Vec<Obstacle>, ErrorKind>) -> Result<Vec<Obstacle>, ErrorKind> {
    let until = Instant::now() + scaled(CHECKING);
    loop {
        let found = look()?;
        if found.is_empty() || found.iter().any(|obstacle| !obstacle.may_pass) || Instant::now() > until {
            return Ok(found);
        }
        std::thread::sleep(LOOK);
    }
}

/// The obstacles in the container's own process tree. A checkpoint that leaves the container running ignores other processes.
pub fn own_obstacles(init: Init, memory: Bytes, databases: &mut Databases) -> Result<Vec<Obstacle>, ErrorKind> {
    let tree = Tree::of(init.pid)?;
    let mut found = inventory::obstacles(&tree, GHOST_MAX.into());
    found.extend(too_much_memory(init, memory)?.into_iter().chain(databases.find(&tree).err()));
    found.extend(shared_sysv_object(init.pid)?.into_iter().chain(socket_without_diag(&tree)));
    match criu::watched(init.pid) {
        Err(criu::Error::Watch { pid }) => {
            found.push(Obstacle::of(
                pid,
                "watches a file that has no path any more",
                "have it remove the watch, or restart it",
            ));
        }
        other => drop(other?),
    }
    Ok(found)
}

/// CRIU learns the state of a socket from the diag module of its kind. A lookup of a name opens such sockets for a moment.
fn socket_without_diag(tree: &Tree) -> Option<Obstacle> {
    let missing = Some(missing_diag()).filter(|missing| *missing != SocketKinds::default())?;
    let (kind, module) = missing.first_common(socket_kinds(tree))?;
    let object = format!("has a {kind} socket, and the kernel lacks the module {module}");
    Some(Obstacle::of_container(object, BUILD_MODULES).passing())
}

/// A mount on a symbolic link is at the link's target, and stays there if the link is replaced.
fn displaced_mount(init: Init, Deploy { options, .. }: &Deploy) -> Result<Option<Obstacle>, ErrorKind> {
    let view = ContainerView::by(init.pid.cast_signed()).map_err(|_| ErrorKind::NotRunning)?;
    let mut paths =
        options.carried().chain(options.mounted_volumes()).map(|(at, _)| at).chain(&options.host.docker_api);
    Ok(paths.find(|path| options.pod.is_none() && view.is_displaced(path)).map(|path| {
        let object = format!("has replaced a link or directory that led to its mount {path}");
        Obstacle::of_container(object, "put that back, or deploy it without the mount")
    }))
}

/// After a move each process has its own copy of the memory that it has shared since a fork. A process that starts a program
/// shares all memory with it for a moment (vfork(2)).
fn too_much_memory(init: Init, limit: Bytes) -> Result<Option<Obstacle>, ErrorKind> {
    let needed = unshared_memory(init)?;
    let object =
        format!("would need {} MiB of {} without the memory shared since a fork", needed.0 >> 20, limit.0 >> 20);
    Ok((needed > limit)
        .then(|| Obstacle::of_container(object, "deploy it with more `--memory`, or with fewer processes").passing()))
}

/// What the processes of a container take if each has its own copy of what is not shared for good.
fn unshared_memory(init: Init) -> Result<Bytes, ErrorKind> {
    let tree = Tree::of(init.pid)?;
    // Who has ended meanwhile takes nothing.
    let status = |pid: u32| Process::new(pid.cast_signed()).and_then(|process| process.status()).ok();
    let (mut own, mut common) = (0, 0);
    for status in tree.pids().filter_map(status) {
        own += status.rssanon.unwrap_or(0);
        // Each counts what it has touched of that: it is no less than any of them has.
        common = status.rssshmem.unwrap_or(0).max(common);
    }
    Ok(Bytes((own + common) << 10))
}

/// The target's engine makes a new network namespace, so interfaces, addresses, routes and firewall tables of the container's own
/// would be lost.
fn changed_network(init: Init, address: Ipv4Addr) -> Result<Option<Obstacle>, ErrorKind> {
    let lan_address = godwit_dataplane::lan::address_of(address);
    let look = move || {
        let is_own = |one: &nix::ifaddrs::InterfaceAddress| {
            let ip = one.address.as_ref().and_then(|address| address.as_sockaddr_in()).map(|address| address.ip());
            let is_given = ["lo", "eth0"].contains(&one.interface_name.as_str());
            one.flags.contains(InterfaceFlags::IFF_UP)
                && (!is_given || ip.is_some_and(|ip| ip != address && Some(ip) != lan_address && !ip.is_loopback()))
        };
        if let Some(own) = nix::ifaddrs::getifaddrs()?.find(is_own) {
            return Ok(Some(format!("has configured the interface {}", own.interface_name)));
        }
        // A heading, the default route, and the mesh's range.
        if fs::read_to_string("/proc/thread-self/net/route")?.lines().count() != 3 {
            return Ok(Some("has changed its routes".to_owned()));
        }
        let rules =
            String::from_utf8_lossy(&Command::new("nft").args(["list", "ruleset"]).output()?.stdout).into_owned();
        // Docker has rules of its own there, for its DNS server.
        let is_structure =
            |line: &str| ["table ", "chain ", "type ", "}", "#"].iter().any(|start| line.starts_with(start));
        let is_own = |line: &str| {
            line.contains("policy drop") || !(line.is_empty() || is_structure(line) || line.contains("127.0.0.11"))
        };
        let hold = format!("iifgroup {} ", shared_namespace::HELD);
        Ok(rules
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with(&hold))
            .any(is_own)
            .then(|| "has firewall rules of its own".to_owned()))
    };
    let changed =
        in_namespace(init.pid, "net", look).map_err(ErrorKind::io("inspect the network of", Path::new("/proc")))?;
    Ok(changed
        .map(|object| Obstacle::of_container(object, "deploy it with --stateless, so that it sets that up again")))
}

/// Waits until a container has no process that somebody other than this site has started from outside.
///
/// # Errors
/// [`ErrorKind::Obstacle`] names who stays.
pub(crate) fn refuse_foreign(init: Init, foreign: &ForeignProcesses) -> Result<(), ErrorKind> {
    refuse(await_transient(|| Ok(Vec::from_iter(foreign.obstacle(init)?)))?)
}

/// Whether a container has shared memory, semaphores or messages of System V, by any process of it.
pub(crate) fn has_sysv_objects(pid: u32) -> Result<bool, ErrorKind> {
    Ok(first_sysv_object(pid)?.is_some())
}

pub(super) fn shares_ipc(pid: u32) -> Result<bool, ErrorKind> {
    let mounts = fs::read(format!("/proc/{pid}/mountinfo")).map_err(|_| ErrorKind::NotRunning)?;
    Ok(String::from_utf8_lossy(&mounts).contains(&format!(" - tmpfs {SHARED_SHM} ")))
}

/// CRIU would restore a shared IPC namespace that has objects as one namespace for each member.
fn shared_sysv_object(pid: u32) -> Result<Option<Obstacle>, ErrorKind> {
    if !shares_ipc(pid)? {
        return Ok(None);
    }
    let obstacle = |object| {
        Obstacle::of_container(format!("shares the System V {object}"), "remove it with `ipcrm`, or use /dev/shm")
    };
    Ok(first_sysv_object(pid)?.map(|object| obstacle(object).passing()))
}

/// The kind and id of a System V object in a process's namespace.
fn first_sysv_object(pid: u32) -> Result<Option<String>, ErrorKind> {
    let looked = in_namespace(pid, IPC, || {
        for (file, kind) in [("shm", "segment"), ("sem", "semaphore set"), ("msg", "message queue")] {
            // A line each, below one that names the columns.
            if let Some(line) = fs::read_to_string(format!("/proc/sysvipc/{file}"))?.lines().nth(1) {
                return Ok(Some(format!("{kind} {}", line.split_whitespace().nth(1).unwrap_or_default())));
            }
        }
        Ok::<_, io::Error>(None)
    });
    looked.map_err(ErrorKind::io("look for System V objects in", Path::new("/proc/sysvipc")))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Child, Command, Stdio};

    use nix::libc;

    use super::*;

    /// The first process of a container that has opened a file by this redirection. It ends when the other is dropped.
    pub fn with_open(file: &Path, redirection: &str) -> (Init, Child) {
        let script = format!("exec 3{redirection}\"$0\"; echo; read end");
        let mut container = Command::new("unshare")
            .args(["--pid", "--fork", "sh", "-euc", &script])
            .arg(file)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        BufReader::new(container.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let first = fs::read_to_string(format!("/proc/{0}/task/{0}/children", container.id())).unwrap();
        (Init::of(first.trim().parse().unwrap()).unwrap(), container)
    }

    /// As root. The server has a network namespace of its own, as a container does, since a host may have Multipath TCP off.
    #[test]
    fn a_container_that_speaks_multipath_tcp_is_told_so_while_it_runs() {
        for (protocol, is_refused) in [(libc::IPPROTO_TCP, false), (libc::IPPROTO_MPTCP, true)] {
            let script = format!("$| = 1; print socket(my $s, 2, 1, {protocol}) ? 1 : 0, qq(\\n); <STDIN>");
            let mut server = Command::new("unshare")
                .args(["--net", "sh", "-c", r#"echo 1 >/proc/sys/net/mptcp/enabled; exec perl -e "$0""#, &script])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let made = BufReader::new(server.stdout.take().unwrap()).lines().next().unwrap().unwrap();
            let told = refuse(inventory::obstacles(&Tree::of(server.id()).unwrap(), 0));
            drop(server.stdin.take());
            server.wait().unwrap();
            assert_eq!(made, "1", "this test needs Multipath TCP (CONFIG_MPTCP)");
            assert_eq!(told.is_err(), is_refused, "{told:?}");
        }
    }

    /// As root.
    #[test]
    fn a_database_that_is_written_without_sqlite_is_named() {
        const SQLITE: &[u8] = b"SQLite format 3\0";
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("app.db");
        let looked = |content: &[u8], redirection: &str| {
            fs::write(&file, content).unwrap();
            let (init, _container) = with_open(&file, redirection);
            Databases::default().find(&Tree::of(init.pid).unwrap())
        };
        let refused = looked(SQLITE, "<>").unwrap_err().to_string();
        assert!(
            refused.starts_with("`sh` (process 1) writes to the SQLite database") && refused.contains("app.db"),
            "{refused}"
        );
        looked(SQLITE, "<").unwrap();
        looked(b"no database, but as long", "<>").unwrap();
        looked(b"", "<>").unwrap();
    }

    #[test]
    fn a_container_that_would_outgrow_its_limit_without_what_its_processes_share_stays() {
        let script = "exec 3<&0; inherited=$(printf %032000000d 0); echo; read go
            for worker in 1 2 3; do (echo; read end <&3) & done; wait";
        let mut container =
            Command::new("sh").args(["-euc", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut says = BufReader::new(container.stdout.take().unwrap()).lines();
        says.next().unwrap().unwrap();
        let init = Init::of(container.id()).unwrap();
        let limit = Bytes(2 * unshared_memory(init).unwrap().0);
        assert_eq!(too_much_memory(init, limit).unwrap(), None);
        container.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        says.by_ref().take(3).for_each(|line| drop(line.unwrap()));
        assert!(too_much_memory(init, limit).unwrap().unwrap().remedy.contains("--memory"));
        drop(container.stdin.take());
        container.wait().unwrap();
    }

    /// As root.
    #[test]
    fn system_v_objects_of_a_container_are_seen_and_those_of_others_are_not() {
        for make in ["ipcmk --shmem 4096", "ipcmk --semaphore 1", "ipcmk --queue"] {
            let script = format!("echo; read go; {make} >/dev/null; echo; exec sleep 60");
            let mut container = Command::new("unshare")
                .args(["--ipc", "sh", "-euc", &script])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut says = BufReader::new(container.stdout.take().unwrap()).lines();
            says.next().unwrap().unwrap();
            assert!(!has_sysv_objects(container.id()).unwrap(), "before: {make}");
            container.stdin.take().unwrap().write_all(b"\n").unwrap();
            says.next().unwrap().unwrap();
            assert!(has_sysv_objects(container.id()).unwrap(), "{make}");
            container.kill().unwrap();
            container.wait().unwrap();
        }
    }
}
