//! Refuses containers that would lose something in a migration, before they are frozen: open SQLite databases, Multipath TCP
//! sockets, processes from `docker exec`, and copy-on-write memory that would exceed the limit after a restore.
//!
//! All calls block.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::Tree;
use godwit_deadline::scaled;
use godwit_oci::IPC;
use godwit_oci::external::ContainerView;
use godwit_protocol::Bytes;
use nix::libc;
use procfs::process::Process;

use super::process::{Init, by_descriptor, descriptors, find};
use crate::runtime::ErrorKind;
use crate::runtime::blocking::in_namespace;

/// A health check has ended by then, or is more than that. So has the start of a program.
const CHECKING: Duration = Duration::from_secs(3);

/// Between two looks at who is in a container.
const LOOK: Duration = Duration::from_millis(10);

/// How a database of SQLite begins.
const SQLITE: &[u8; 16] = b"SQLite format 3\0";

/// Files that a container may write to and that were looked into, by device and inode: none is read twice.
pub type CheckedFiles = BTreeSet<(u64, u64)>;

/// Refuses a container that would lose something in a migration, as far as that shows while it runs. `memory` is its limit.
///
/// # Errors
/// Those of [`await_no_foreign_processes`] and [`check_databases`]; [`ErrorKind::Unsupported`] if it would take more memory than it may, or speaks Multipath
/// TCP.
pub fn check(init: Init, memory: Bytes) -> Result<CheckedFiles, ErrorKind> {
    await_no_foreign_processes(init)?;
    godwit_checkpoint::criu::watched(init.pid)?;
    check_memory(init, memory)?;
    check_no_mptcp(init)?;
    let mut known = CheckedFiles::new();
    check_databases(init, &mut known)?;
    Ok(known)
}

/// Refuses a container that has a database of SQLite open for writing. SQLite knows the file by its inode and writes to
/// no other (`fileHasMoved` in its `os_unix.c`); at the target every file is another.
///
/// # Errors
/// [`ErrorKind::Database`] names the file.
pub fn check_databases(init: Init, known: &mut CheckedFiles) -> Result<(), ErrorKind> {
    for descriptor in descriptors(&Tree::of(init.pid)?) {
        // For most, connections above all, this one system call is enough: the container may stand.
        let is_new = |file: fs::Metadata| file.is_file() && !known.contains(&(file.dev(), file.ino()));
        if !fs::metadata(descriptor.path()).is_ok_and(is_new) {
            continue;
        }
        let Some((found, file)) = writable(&descriptor) else { continue };
        // If it is too short for a database, it may not stay so.
        let Ok(beginning) = beginning(&found) else { continue };
        if beginning == *SQLITE {
            return Err(ErrorKind::Database(fs::read_link(by_descriptor(&found)).unwrap_or_default()));
        }
        known.insert(file);
    }
    Ok(())
}

/// Refuses a container that speaks Multipath TCP, as programs in Go do where they can: CRIU captures none of it. Containers
/// are created without it; this one is from before.
fn check_no_mptcp(init: Init) -> Result<(), ErrorKind> {
    let protocol = |descriptor: DirEntry| xattr::get_deref(descriptor.path(), "system.sockprotoname").ok().flatten();
    if descriptors(&Tree::of(init.pid)?).filter_map(protocol).any(|name| name.starts_with(b"MPTCP")) {
        return Err(ErrorKind::Unsupported(
            "the container uses Multipath TCP, which CRIU cannot dump: deploy it again".into(),
        ));
    }
    Ok(())
}

/// The file behind a descriptor, with its device and inode, if it is a regular one with a name and can be written to
/// through it.
fn writable(descriptor: &DirEntry) -> Option<(File, (u64, u64))> {
    // The mode of the link itself says what the descriptor is good for (proc_pid_fd(5)).
    descriptor.metadata().ok().filter(|link| link.mode() & 0o200 != 0)?;
    let found = find(descriptor)?;
    let file = found.metadata().ok().filter(|file| file.is_file() && file.nlink() > 0)?;
    Some((found, (file.dev(), file.ino())))
}

/// How a file that was found begins.
fn beginning(found: &File) -> io::Result<[u8; SQLITE.len()]> {
    // Opened again: where its program stands in it does not change.
    let open = |flags: i32| File::options().read(true).custom_flags(flags).open(by_descriptor(found));
    let opened = open(libc::O_NONBLOCK | libc::O_NOATIME).or_else(|_| open(libc::O_NONBLOCK))?;
    let mut beginning = [0; SQLITE.len()];
    opened.read_exact_at(&mut beginning, 0)?;
    Ok(beginning)
}

/// Refuses a container whose processes would outgrow its limit if each had its own copy of what they share since a
/// fork: after a move it has. Who starts a program shares all memory with it for a moment (vfork(2)); this waits.
fn check_memory(init: Init, limit: Bytes) -> Result<(), ErrorKind> {
    let until = Instant::now() + scaled(CHECKING);
    loop {
        let needed = unshared_memory(init)?;
        if needed <= limit {
            return Ok(());
        }
        if Instant::now() > until {
            let [needed, limit] = [needed, limit].map(|bytes| bytes.0 >> 20);
            return Err(ErrorKind::Unsupported(format!(
                "a restore gives each process its own copy of the memory shared since a fork, {needed} MiB in \
                 total, but the limit is {limit} MiB: deploy it with more `--memory`, or with fewer processes"
            )));
        }
        std::thread::sleep(LOOK);
    }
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

/// Waits until all that runs in a container descends from its first process: the rest would neither travel nor be ended before the
/// container goes on elsewhere. A health check takes a moment.
///
/// # Errors
/// [`ErrorKind::Unsupported`] names who stays.
pub fn await_no_foreign_processes(init: Init) -> Result<(), ErrorKind> {
    let until = Instant::now() + scaled(CHECKING);
    let its_own = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/pid"));
    loop {
        let inside = ContainerView::by(init.pid.cast_signed()).map_err(|_| ErrorKind::NotRunning)?.inside();
        // Looked at later: who was born meanwhile is in it alone.
        let family: BTreeSet<i32> = Tree::of(init.pid)?.pids().map(u32::cast_signed).collect();
        // What is ours in its cgroups for a moment sees other processes.
        let space = its_own(init.pid.cast_signed()).map_err(|_| ErrorKind::NotRunning)?;
        let stranger = inside.difference(&family).find(|pid| its_own(**pid).is_ok_and(|its| its == space));
        match stranger {
            None => return Ok(()),
            Some(pid) if Instant::now() > until => {
                let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
                let name = name.trim_end();
                return Err(ErrorKind::Unsupported(format!(
                    "`{name}` (process {pid}) was started in the container from outside, as by `docker exec`, and would be lost"
                )));
            }
            Some(_) => std::thread::sleep(LOOK),
        }
    }
}

/// Whether a container has shared memory, semaphores or messages of System V, by any process of it.
pub(super) fn has_sysv_objects(pid: u32) -> Result<bool, ErrorKind> {
    let looked = in_namespace(pid, IPC, || {
        // A line each, below one that names the columns.
        let lists = ["shm", "sem", "msg"].map(|kind| fs::read_to_string(format!("/proc/sysvipc/{kind}")));
        lists.into_iter().try_fold(false, |found, list| Ok::<_, io::Error>(found || list?.lines().nth(1).is_some()))
    });
    looked.map_err(ErrorKind::io("look for System V objects in", Path::new("/proc/sysvipc")))
}

#[cfg(test)]
pub(in crate::runtime) mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Child, Command, Stdio};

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

    #[test]
    fn a_container_that_speaks_multipath_tcp_is_told_so_while_it_runs() {
        for (protocol, is_refused) in [(libc::IPPROTO_TCP, false), (libc::IPPROTO_MPTCP, true)] {
            let script = format!("$| = 1; print socket(my $s, 2, 1, {protocol}) ? 1 : 0, qq(\\n); <STDIN>");
            let mut server = Command::new("perl")
                .args(["-e", &script])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let made = BufReader::new(server.stdout.take().unwrap()).lines().next().unwrap().unwrap();
            let told = check_no_mptcp(Init::of(server.id()).unwrap());
            drop(server.stdin.take());
            server.wait().unwrap();
            assert_eq!(made, "1", "this test needs Multipath TCP (CONFIG_MPTCP, net.mptcp.enabled=1)");
            assert_eq!(told.is_err(), is_refused, "{told:?}");
        }
    }

    /// As root.
    #[test]
    fn a_container_that_may_write_to_a_database_of_sqlite_stays_and_the_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("app.db");
        let looked = |content: &[u8], redirection: &str| {
            fs::write(&file, content).unwrap();
            let (init, _container) = with_open(&file, redirection);
            check_databases(init, &mut CheckedFiles::new())
        };
        let refused = looked(SQLITE, "<>");
        assert!(matches!(&refused, Err(ErrorKind::Database(at)) if at.ends_with("app.db")), "{refused:?}");
        looked(SQLITE, "<").unwrap();
        looked(b"no database, but as long", "<>").unwrap();
        looked(b"", "<>").unwrap();
    }

    /// It may have become a device, such as a watchdog.
    #[test]
    fn what_a_program_puts_in_the_place_of_a_file_is_not_opened() {
        let dir = tempfile::tempdir().unwrap();
        let [file, other] = ["file", "other"].map(|name| dir.path().join(name));
        fs::write(&file, b"no database, but as long").unwrap();
        fs::write(&other, SQLITE).unwrap();
        let mut program = Command::new("sh")
            .args(["-euc", r#"exec 3<>"$0"; echo; read go; exec 3<>"$1"; echo; read end"#])
            .args([&file, &other])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut says = BufReader::new(program.stdout.take().unwrap()).lines();
        says.next().unwrap().unwrap();
        let mut descriptors = fs::read_dir(format!("/proc/{}/fd", program.id())).unwrap().flatten();
        let (found, _) = writable(&descriptors.find(|one| one.file_name() == "3").unwrap()).unwrap();
        program.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        says.next().unwrap().unwrap();
        assert_eq!(beginning(&found).unwrap(), *b"no database, but");
        drop(program.stdin.take());
        program.wait().unwrap();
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
        check_memory(init, limit).unwrap();
        container.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        says.by_ref().take(3).for_each(|line| drop(line.unwrap()));
        let refused = check_memory(init, limit);
        assert!(matches!(&refused, Err(ErrorKind::Unsupported(why)) if why.contains("--memory")), "{refused:?}");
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
