//! Held dumps and restores with the real CRIU, of a container with threads, known memory content and a connection.
//!
//! This program plays every role: outside the lab it starts itself inside, once per test; there it runs the test and
//! starts its other roles.

mod common;

use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use common::container::{
    Container, Report, WATCHED, beats, criu, dump, inherit, network, restore, runs, soon, stands, switch, until,
};
use common::in_lab;
use godwit_checkpoint::criu::holder::{self, Holder, Status};
use godwit_checkpoint::criu::{Criu, Dump, Error, MIN_VERSION, Restore, Tree, watched};
use godwit_checkpoint::pages::{Connection, MemoryStore, Options, Server, Service, guard, guard_at};
use libtest_mimic::{Arguments, Failed, Trial};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{MsgFlags, SockaddrStorage, getpeername, recv, send};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use rustix::process::pidfd_send_signal;

const SOCKET: &str = "/tmp/holder.sock";
const CONTROL: &str = "/tmp/pages.sock";
/// A marker file that makes this program's fake CRIU report an old version.
const OLD: &str = "/tmp/old";

const TESTS: &[(&str, fn())] = &[
    ("the_lab_has_a_criu_that_is_new_enough", the_lab_has_a_criu_that_is_new_enough),
    ("options_of_the_machine_do_not_change_what_criu_does", options_of_the_machine_do_not_change_what_criu_does),
    ("what_criu_finds_out_about_the_kernel_is_kept", what_criu_finds_out_about_the_kernel_is_kept),
    ("an_older_criu_is_refused", an_older_criu_is_refused),
    ("a_program_that_is_no_criu_is_ended", a_program_that_is_no_criu_is_ended),
    ("an_aborted_dump_runs_on_with_memory_and_connection", || an_aborted_dump_runs_on(false)),
    ("an_aborted_lazy_dump_runs_on_with_memory_and_connection", || an_aborted_dump_runs_on(true)),
    ("memory_that_a_dump_leaves_out_is_not_moved", memory_that_a_dump_leaves_out_is_not_moved),
    ("a_dropped_dump_runs_on", a_dropped_dump_runs_on),
    ("a_committed_dump_goes_on_where_it_stood_when_it_is_restored", a_committed_dump_goes_on_where_it_stood),
    ("what_is_sent_while_the_network_is_down_arrives_at_the_copy", what_is_sent_while_the_network_is_down_arrives),
    ("a_copy_is_heard_after_what_its_source_sent_while_it_stood", a_copy_is_heard_after_its_source),
    ("a_source_is_heard_after_what_its_copy_sent_while_it_stood", || a_source_is_heard_after_its_copy(false)),
    ("a_source_whose_holder_was_killed_is_heard_after_its_copy", || a_source_is_heard_after_its_copy(true)),
    ("a_cancelled_restore_leaves_nothing_and_can_be_repeated", a_cancelled_restore_leaves_nothing),
    ("a_restore_at_its_deadline_leaves_nothing", a_restore_at_its_deadline_leaves_nothing),
    ("a_restore_whose_criu_is_killed_ends_at_once", a_restore_whose_criu_is_killed_ends_at_once),
    ("a_restore_that_is_called_off_leaves_nothing", a_restore_that_is_called_off_leaves_nothing),
    ("a_restore_without_images_ends_with_whoever_began_it", a_restore_without_images_ends_with_whoever_began_it),
    ("what_apparmor_has_confined_is_restored_where_there_is_none", what_apparmor_has_confined_is_restored),
    ("a_copy_of_which_images_say_that_it_has_the_hosts_mounts_has_its_own", a_copy_never_has_the_hosts_mounts),
    ("a_copy_has_no_more_rights_than_its_container_here", a_copy_has_no_more_rights),
    ("a_copy_is_in_the_cgroup_namespace_that_criu_is_run_in", a_copy_is_in_criu_s_cgroup_namespace),
    ("a_copy_watches_the_directory_of_its_image_that_its_source_watched", a_copy_watches_what_its_source_watched),
    ("a_copy_that_criu_does_not_let_run_in_time_never_will", a_copy_that_criu_does_not_let_run_never_will),
    ("a_copy_that_is_killed_when_it_is_released_leaves_nothing", a_copy_that_is_killed_leaves_nothing),
    ("a_dump_at_its_deadline_runs_on_with_memory_and_connection", a_dump_at_its_deadline_runs_on),
    ("a_dump_whose_criu_is_killed_runs_on_and_leaves_nothing", a_dump_whose_criu_is_killed_runs_on),
    ("a_refused_dump_says_why_and_runs_on", a_refused_dump_says_why_and_runs_on),
    ("a_criu_that_hangs_is_ended_and_the_source_runs_on", a_criu_that_hangs_is_ended),
    ("a_lazy_restore_runs_while_its_pages_come", a_lazy_restore_runs_while_its_pages_come),
    ("a_restore_whose_holder_is_killed_never_runs", a_restore_whose_holder_is_killed_never_runs),
    ("a_holder_keeps_the_tasks_when_its_user_is_killed", a_holder_keeps_the_tasks_when_its_user_is_killed),
    ("a_holder_commits_once_and_for_all", a_holder_commits_once_and_for_all),
    ("a_holder_keeps_the_tasks_when_criu_is_killed", a_holder_keeps_the_tasks_when_criu_is_killed),
    ("the_tasks_stand_when_the_holder_is_killed", || the_tasks_stand_when_the_holder_is_killed(false)),
    ("the_tasks_stand_when_the_holder_and_criu_are_killed", || the_tasks_stand_when_the_holder_is_killed(true)),
];

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["inside", name] => TESTS.iter().find(|(test, _)| *test == name).unwrap().1(),
        ["workload", megabytes] => common::container::workload(megabytes.parse().unwrap()),
        ["holder", socket] => {
            guard::harden().unwrap();
            holder::run(Path::new(socket)).unwrap();
        }
        ["swrk", socket, "--no-default-config"] => another_criu(socket.parse().unwrap()),
        ["user", pid] => user(pid.parse().unwrap()),
        ["restorer"] => restorer(),
        ["beginner"] => beginner(),
        _ => {
            let trial = |(name, _): &(&'static str, _)| {
                Trial::test(*name, || in_lab(&["inside", name]).map(drop).map_err(Failed::from))
            };
            libtest_mimic::run(&Arguments::from_args(), TESTS.iter().map(trial).collect()).exit();
        }
    }
}

fn the_lab_has_a_criu_that_is_new_enough() {
    assert!(criu().version(soon()).unwrap() >= MIN_VERSION);
}

/// Puts an invalid option into CRIU's default configuration file and into `CRIU_CONFIG_FILE`.
fn options_of_the_machine_do_not_change_what_criu_does() {
    for file in [Path::new("/etc/criu/default.conf"), Path::new(common::CRIU_CONFIG)] {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, "no-such-option\n").unwrap();
    }
    criu().version(soon()).unwrap();
}

fn what_criu_finds_out_about_the_kernel_is_kept() {
    let kept = Path::new("/run/criu.kdat");
    assert!(!kept.exists());
    criu().look_at_kernel(soon()).unwrap();
    assert!(kept.exists());
}

fn an_older_criu_is_refused() {
    std::fs::write(OLD, "").unwrap();
    let error = Criu::at("/program").version(soon()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "CRIU 4.1.1 is too old: 4.2 or newer is needed, because older versions fail on Linux 6.16 and later"
    );
    assert!(matches!(Criu::at("/nowhere/criu").version(soon()), Err(Error::Start { .. })));
}

fn a_program_that_is_no_criu_is_ended() {
    let error = Criu::at("/program").version(Instant::now() + Duration::from_millis(50)).unwrap_err();
    assert!(matches!(error, Error::Late { .. }), "{error}");
    assert!(find("program swrk").is_empty());
}

/// A fake CRIU: reports version 4.1.1 if `OLD` exists, and otherwise never answers.
fn another_criu(socket: i32) {
    let version = b"\x08\x0a\x10\x01\x52\x06\x08\x04\x10\x01\x20\x01";
    if Path::new(OLD).exists() {
        recv(socket, &mut [0; 1024], MsgFlags::empty()).unwrap();
        send(socket, version, MsgFlags::empty()).unwrap();
    } else {
        std::thread::sleep(Duration::from_secs(600));
    }
}

fn an_aborted_dump_runs_on(lazy: bool) {
    let mut container = Container::start(8);
    let held = criu().dumper().unwrap().dump(&container.dump(lazy), soon()).unwrap();
    assert!(stands());
    held.abort(soon()).unwrap();
    assert!(runs());
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// CRIU moves memory through pipes, of at most a megabyte each, and keeps them while the dump is held.
fn memory_that_a_dump_leaves_out_is_not_moved() {
    let mut container = Container::start(64);
    let dumper = criu().dumper().unwrap();
    let dir = format!("/proc/{}/fd", dumper.pid());
    let held = dumper.dump(&container.dump(true), soon()).unwrap();
    let open = std::fs::read_dir(dir).unwrap().flatten().filter_map(|entry| std::fs::read_link(entry.path()).ok());
    let pipes = open.filter(|link| link.to_string_lossy().starts_with("pipe:")).count();
    assert!((1..32).contains(&pipes), "{pipes} ends of pipes");
    held.abort(soon()).unwrap();
    assert!(runs());
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

fn a_dropped_dump_runs_on() {
    let mut container = Container::start(1);
    drop(criu().dumper().unwrap().dump(&container.dump(true), soon()).unwrap());
    assert!(runs());
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

fn a_committed_dump_goes_on_where_it_stood() {
    let mut container = Container::start(8);
    let held = criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap();
    let stood_at = beats();
    held.commit(soon()).unwrap();
    assert!(Tree::of(container.pid).is_err() || stands());
    container.reap();

    let held = criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap();
    assert!(stands());
    assert_eq!(beats(), stood_at);
    let pid = held.release(soon()).unwrap();
    assert!(runs() && beats() > stood_at);
    assert_ne!(pid, container.pid);
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

fn what_is_sent_while_the_network_is_down_arrives() {
    let mut container = Container::start(1);
    network(false);
    let held = criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap();
    container.ask();
    held.commit(soon()).unwrap();
    container.reap();
    let held = criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap();
    held.release(soon()).unwrap();
    network(true);
    assert_eq!(container.answer(), Report { served: 2, wrong: 0 });
}

fn a_cancelled_restore_leaves_nothing() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let stood_at = beats();
    for _ in 0..2 {
        let held = criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap();
        let pid = held.tree().pids().next().unwrap();
        held.cancel(soon()).unwrap();
        assert_eq!(beats(), stood_at);
        assert!(!Path::new(&format!("/proc/{pid}/exe")).exists());
    }
    criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap().release(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// Lets the deadline fall at several points of the restore, with a running and with a hung CRIU.
fn a_restore_at_its_deadline_leaves_nothing() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let stood_at = beats();
    for (milliseconds, hangs) in [(0, false), (1, false), (3, false), (5, false), (2, true), (4, true), (6, true)] {
        let worker = criu().worker(inherit("site")).unwrap();
        let deadline = Duration::from_millis(milliseconds);
        let held = if hangs {
            let stops = stop_after(worker.pid(), deadline);
            let held = worker.restore(&restore(false), Instant::now() + Duration::from_millis(100));
            stops.join().unwrap();
            held
        } else {
            worker.restore(&restore(false), Instant::now() + deadline)
        };
        match held {
            Ok(held) => held.cancel(soon()).unwrap(),
            Err(Error::Late { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        until("all tasks are gone", || find("program workload").is_empty().then_some(()));
        assert_eq!(beats(), stood_at);
    }
    criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap().release(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// Kills CRIU at several points of the restore. Partly restored tasks keep its socket open, which must not delay the error until
/// the deadline.
fn a_restore_whose_criu_is_killed_ends_at_once() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let mut killed = 0;
    for milliseconds in 1..12 {
        let worker = criu().worker(inherit("site")).unwrap();
        let kills = after(Duration::from_millis(milliseconds), worker.pid(), Signal::SIGKILL);
        let held = worker.restore(&restore(false), soon());
        kills.join().unwrap();
        match held {
            Ok(held) => held.cancel(soon()).unwrap(),
            Err(Error::Gone { .. }) => killed += 1,
            Err(error) => panic!("{error}"),
        }
        // This process is the lab's init, so the orphaned tasks are its children.
        for left in Tree::of(std::process::id()).unwrap().pids().skip(1) {
            let _ = kill(pid(left), Signal::SIGKILL);
        }
        while waitpid(None, None).is_ok() {}
    }
    assert!(killed > 0);
}

fn a_restore_without_images_ends_with_whoever_began_it() {
    let _container = Container::start(1);
    let mut begins = start_role(&["beginner"]);
    assert!(!find("criu swrk").is_empty());
    begins.kill().unwrap();
    begins.wait().unwrap();
    until("CRIU is gone", || find("criu swrk").is_empty().then_some(()));
}

/// The lab has no AppArmor, so a restore that asks for it fails, but leaves images like those of an AppArmor host.
fn what_apparmor_has_confined_is_restored() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let (free, confined) = (restore(false), Path::new("/tmp/confined"));
    let confinement = Some("apparmor:docker-default".into());
    let wants = Restore { images: confined.into(), confinement, ..free.clone() };
    let awaiting = criu().worker(inherit("site")).unwrap().await_images(&wants).unwrap();
    awaiting.restore(&free.images, None, soon()).unwrap_err();
    let mut inventory = std::fs::read(free.images.join("inventory.img")).unwrap();
    // Append field 6, the LSM type: protobuf uses a field's last value. Then fix the record's length prefix.
    inventory.extend([6 << 3, 2]);
    let length = u32::try_from(inventory.len() - 8).unwrap();
    inventory[4..8].copy_from_slice(&length.to_le_bytes());
    std::fs::remove_file(confined.join("inventory.img")).unwrap();
    std::fs::write(confined.join("inventory.img"), inventory).unwrap();

    let as_they_are = Restore { images: confined.into(), ..free.clone() };
    let refused = criu().worker(inherit("site")).unwrap().restore(&as_they_are, soon()).unwrap_err();
    assert!(refused.to_string().contains("mismatched lsm types"), "{refused}");
    switch();
    let begun = Restore { images: "/tmp/begun".into(), ..free };
    let awaiting = criu().worker(inherit("other")).unwrap().await_images(&begun).unwrap();
    awaiting.restore(confined, None, soon()).unwrap().release(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// Forges images as a hostile source could: CRIU restores a task that has the inventory's mount namespace id among the host's
/// mounts.
fn a_copy_never_has_the_hosts_mounts() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let received = restore(false);
    let image = |name: &str| received.images.join(name);
    // The ids are small, so each protobuf field takes two bytes. Field 9 is the mount namespace's id.
    let mounts = |ids: &[u8]| ids.chunks(2).find(|field| field[0] == 9 << 3).unwrap()[1];
    let hosts = mounts(&std::fs::read(image("inventory.img")).unwrap()[14..]);
    let own = mounts(&std::fs::read(image("ids-1.img")).unwrap()[12..]);
    assert_ne!(hosts, own);
    for entry in std::fs::read_dir(&received.images).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_string_lossy().starts_with("ids-") {
            let mut ids = std::fs::read(&path).unwrap();
            // Append field 9: protobuf uses a field's last value. Then fix the record's length prefix.
            ids.extend([9 << 3, hosts]);
            let length = u32::try_from(ids.len() - 12).unwrap();
            ids[8..12].copy_from_slice(&length.to_le_bytes());
            std::fs::write(path, ids).unwrap();
        }
    }
    let named = |number: u8| image(&format!("mountpoints-{number}.img"));
    std::fs::rename(named(own), named(hosts)).unwrap();

    let begun = Restore { images: "/tmp/begun".into(), ..received.clone() };
    let awaiting = criu().worker(inherit("site")).unwrap().await_images(&begun).unwrap();
    let copy = awaiting.restore(&received.images, None, soon()).unwrap();
    assert_ne!(namespace(copy.tree().pids().next().unwrap(), "mnt"), namespace(std::process::id(), "mnt"));
    copy.release(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

fn namespace(process: u32, name: &str) -> PathBuf {
    std::fs::read_link(format!("/proc/{process}/ns/{name}")).unwrap()
}

fn a_copy_has_no_more_rights() {
    let mut container = Container::start(1);
    let mut holders = ["--bounding-set=-mknod", "--no-new-privs"].map(|option| {
        let holder = Command::new("setpriv").args([option, "sleep", "60"]).spawn().unwrap();
        let name = format!("/proc/{}/comm", holder.id());
        until("it has its rights", || std::fs::read_to_string(&name).unwrap().starts_with("sleep").then_some(()));
        holder
    });
    let received = restore(false);
    let [alike, fewer, none_new] = [container.pid, holders[0].id(), holders[1].id()].map(|holder| {
        let begun = Restore { images: format!("/tmp/begun-{holder}").into(), ..received.clone() };
        criu().worker(inherit("site")).unwrap().await_images(&begun).unwrap().within(holder).unwrap()
    });
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    alike.restore(&received.images, None, soon()).unwrap().cancel(soon()).unwrap();
    let refused = fewer.restore(&received.images, None, soon()).unwrap_err();
    assert!(matches!(refused, Error::Exceeds { more: "capabilities" }), "{refused}");
    let copy = none_new.restore(&received.images, None, soon()).unwrap().release(soon()).unwrap();
    let status = std::fs::read_to_string(format!("/proc/{copy}/status")).unwrap();
    assert!(status.contains("NoNewPrivs:\t1"), "{status}");
    for holder in &mut holders {
        holder.kill().and_then(|()| holder.wait()).unwrap();
    }
    // The refused restore must have left the connection intact.
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

fn a_copy_is_in_criu_s_cgroup_namespace() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let mut holder = Command::new("unshare").args(["--cgroup", "sleep", "60"]).spawn().unwrap();
    let its_own = until("it has a namespace of its own", || {
        Some(namespace(holder.id(), "cgroup")).filter(|its| *its != namespace(std::process::id(), "cgroup"))
    });
    let criu = criu().in_namespaces([format!("/proc/{}/ns/cgroup", holder.id())]);
    let copy = criu.worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap();
    assert_eq!(namespace(copy.tree().pids().next().unwrap(), "cgroup"), its_own);
    copy.release(soon()).unwrap();
    holder.kill().and_then(|()| holder.wait()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// CRIU cannot open a watched directory by its handle on overlayfs, and does not search this path by default.
fn a_copy_watches_what_its_source_watched() {
    std::fs::create_dir_all(WATCHED).unwrap();
    let mut container = Container::start(1);
    assert_eq!(watched(container.pid).unwrap(), [Path::new(WATCHED)]);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let held = criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap();
    let copy = held.release(soon()).unwrap();
    let mark = format!("ino:{:x} ", std::fs::metadata(WATCHED).unwrap().ino());
    let open = std::fs::read_dir(format!("/proc/{copy}/fdinfo")).unwrap().flatten();
    assert!(open.filter_map(|it| std::fs::read_to_string(it.path()).ok()).any(|info| info.contains(&mark)));
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// Cancels a restore that is blocked on pages, because no page service runs.
fn a_restore_that_is_called_off_leaves_nothing() {
    let container = Container::start(16);
    let held = criu().dumper().unwrap().dump(&container.dump(true), soon()).unwrap();
    let restore = restore(true);
    let guard = guard(&restore);
    switch();
    let (ours, theirs) = UnixStream::pair().unwrap();
    let begun = Restore { images: "/tmp/begun".into(), ..restore.clone() };
    let awaiting = criu().worker(inherit("other")).unwrap().await_images(&begun).unwrap();
    let hangs_up = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(100));
        drop(theirs);
    });
    let called_off = awaiting.restore(&restore.images, Some(ours.as_fd()), soon());
    assert!(matches!(called_off, Err(Error::CalledOff { .. })), "{called_off:?}");
    hangs_up.join().unwrap();
    until("CRIU is gone", || find("criu swrk").is_empty().then_some(()));
    godwit_checkpoint::pages::dismiss(Path::new(CONTROL));
    guard.join().unwrap();
    held.abort(soon()).unwrap();
}

/// The frozen source's kernel retransmits with current TCP timestamps, and the peer drops segments with older ones (PAWS). So the
/// copy's TCP clock must not be behind the source's.
fn a_copy_is_heard_after_its_source() {
    let mut container = Container::start(1);
    let held = criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap();
    std::thread::sleep(Duration::from_millis(300));
    let source = clock_of_connection(container.pid);
    held.commit(soon()).unwrap();
    container.reap();
    switch();
    let copy = criu().worker(inherit("other")).unwrap().restore(&restore(false), soon()).unwrap();
    let clock = clock_of_connection(copy.tree().pids().next().unwrap());
    // The TCP clock keeps running, and wraps around.
    assert!(clock.wrapping_sub(source) < 1 << 31, "{clock} is before {source}");
    copy.release(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// A restored copy's kernel retransmits even if the copy never resumes, with a TCP clock that is ahead. So the resumed source's
/// clock must not be behind the copy's.
fn a_source_is_heard_after_its_copy(holder_dies: bool) {
    let mut container = Container::start(1);
    let mut holder = start_holder();
    hold(&mut holder, &container.dump(false));
    let copy = criu().worker(inherit("other")).unwrap().restore(&restore(false), soon()).unwrap();
    let said = clock_of_connection(copy.tree().pids().next().unwrap());
    copy.cancel(soon()).unwrap();
    if holder_dies {
        kill_the("program holder");
        until("CRIU is gone", || find("criu").is_empty().then_some(()));
        assert!(stands());
        Tree::of(container.pid).unwrap().recover().unwrap();
    } else {
        holder.abort(soon()).unwrap();
    }
    let clock = clock_of_connection(container.pid);
    assert!(clock.wrapping_sub(said) < 1 << 31, "{clock} is before {said}");
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// The TCP timestamp clock (`TCP_TIMESTAMP`) of a process's only connection, in milliseconds.
fn clock_of_connection(process: u32) -> u32 {
    const TCP_TIMESTAMP: i32 = 24;
    let process = rustix::process::Pid::from_raw(i32::try_from(process).unwrap()).unwrap();
    let process = rustix::process::pidfd_open(process, rustix::process::PidfdFlags::empty()).unwrap();
    let clock = |descriptor| {
        let flags = rustix::process::PidfdGetfdFlags::empty();
        let socket = rustix::process::pidfd_getfd(&process, descriptor, flags).ok()?;
        let (mut clock, mut length) = (0_u32, 4);
        // SAFETY: `clock` and `length` outlive the call, and `length` is the size of `clock`.
        let asked = unsafe {
            let (to, length) = ((&raw mut clock).cast(), &raw mut length);
            libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_TIMESTAMP, to, length)
        };
        let connected = getpeername::<SockaddrStorage>(socket.as_raw_fd()).is_ok();
        (asked == 0 && connected).then_some(clock)
    };
    (3..64).find_map(clock).expect("a connection")
}

/// After a release times out, the caller assumes that no copy exists, so the copy must never run.
fn a_copy_that_criu_does_not_let_run_never_will() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let stood_at = beats();
    // Disconnect the network, so that killing the copy does not close the client's connection.
    network(false);
    let worker = criu().worker(inherit("site")).unwrap();
    let process = pid(worker.pid());
    let held = worker.restore(&restore(false), soon()).unwrap();
    kill(process, Signal::SIGSTOP).unwrap();
    let late = held.release(Instant::now() + Duration::from_millis(50)).unwrap_err();
    assert!(matches!(late, Error::Late { .. }), "{late}");
    assert!(kill(process, Signal::SIGCONT).is_err(), "CRIU is gone");
    until("all tasks are gone", || find("program workload").is_empty().then_some(()));
    assert_eq!(beats(), stood_at);
    switch();
    criu().worker(inherit("other")).unwrap().restore(&restore(false), soon()).unwrap().release(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// Kills the copy as a failing page service does. CRIU then crashes, or waits forever for the copy's threads.
fn a_copy_that_is_killed_leaves_nothing() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    // Kill before the release, and at several offsets into it, in microseconds.
    for late in [None, Some(0), Some(300), Some(600), Some(900), Some(1200), Some(1500), Some(1800), Some(2100)] {
        // The kernel frees a dead copy's connection a moment after its processes are gone.
        let held = until("it is restored", || {
            let restored = criu().worker(inherit("site")).unwrap().restore(&restore(false), soon());
            restored.inspect_err(|error| eprintln!("{error}")).ok()
        });
        let root = held.tree().root().unwrap();
        let kill = move || pidfd_send_signal(root, rustix::process::Signal::KILL).unwrap();
        let release = || held.release(Instant::now() + Duration::from_millis(500));
        match late.map(Duration::from_micros) {
            None => {
                kill();
                release().unwrap_err();
            }
            Some(late) => {
                let kills = std::thread::spawn(move || {
                    std::thread::sleep(late);
                    kill();
                });
                let _ = release();
                kills.join().unwrap();
            }
        }
        until("CRIU is gone", || find("criu").is_empty().then_some(()));
        // This process is the lab's init, so it must reap the orphaned tasks.
        while waitpid(None, None).is_ok() {}
    }
}

/// Simulates a hang by sending SIGSTOP to a process after `wait`.
fn stop_after(process: u32, wait: Duration) -> JoinHandle<()> {
    after(wait, process, Signal::SIGSTOP)
}

fn after(wait: Duration, process: u32, signal: Signal) -> JoinHandle<()> {
    std::thread::spawn(move || {
        std::thread::sleep(wait);
        kill(pid(process), signal).unwrap();
    })
}

/// Lets the deadline fall at several points of the dump.
fn a_dump_at_its_deadline_runs_on() {
    let mut container = Container::start(64);
    let mut late = 0;
    for milliseconds in [0, 1, 2, 4, 8, 12, 16, 20, 25, 30, 40, 60] {
        let dumper = criu().dumper().unwrap();
        let deadline = Instant::now() + Duration::from_millis(milliseconds);
        match dumper.dump(&container.dump(false), deadline) {
            Ok(held) => held.abort(soon()).unwrap(),
            Err(Error::Late { .. }) => late += 1,
            Err(error) => panic!("{error}"),
        }
        assert!(runs());
        assert_eq!(container.report().wrong, 0);
    }
    assert!(late > 0);
}

/// A dump that hangs when CRIU opens this image, because it is a FIFO.
fn hanging_at(container: &Container, image: &str) -> Dump {
    let dump = container.dump(true);
    nix::unistd::mkfifo(&dump.images.join(image), nix::sys::stat::Mode::S_IRWXU).unwrap();
    dump
}

fn await_hang(criu: u32) {
    let channel = || std::fs::read_to_string(format!("/proc/{criu}/wchan")).unwrap();
    until("CRIU opens the FIFO", || ["wait_for_partner", "fifo_open"].contains(&channel().as_str()).then_some(()));
}

/// Kills CRIU at every point before its first image, and once with its parasite in place. A kill during an injected system call,
/// or with connections in repair mode, can be fatal (docs/limits.md). Also checks for leftovers: a probe process that CRIU has
/// forked may be stopped, and would outlive it.
fn a_dump_whose_criu_is_killed_runs_on() {
    let mut container = Container::start(32);
    let (mut killed, mut moment, mut sweeps) = (0, 0, 0);
    // A busy machine may oversleep the whole dump, which ends a sweep early.
    while sweeps == 0 || killed < 10 {
        assert!(sweeps < 100, "CRIU was killed only {killed} times");
        moment += 1;
        let dumper = criu().dumper().unwrap();
        let (dump, process) = (container.dump(true), pid(dumper.pid()));
        let kills = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_micros(500 * moment));
            // Stop CRIU first, so that it cannot go on between the check and the kill.
            kill(process, Signal::SIGSTOP).unwrap();
            let stat = || std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
            until("CRIU is stopped", || stat().contains(") T ").then_some(()));
            let late = std::fs::read_dir("/tmp/images").unwrap().next().is_some();
            kill(process, if late { Signal::SIGCONT } else { Signal::SIGKILL }).unwrap();
            late
        });
        let held = dumper.dump(&dump, soon());
        let late = kills.join().unwrap();
        match held {
            Ok(held) => held.abort(soon()).unwrap(),
            Err(Error::Gone { .. }) => killed += 1,
            Err(error) => panic!("{error}"),
        }
        assert!(runs());
        until("nothing is left of CRIU", || find("criu").is_empty().then_some(()));
        assert_eq!(container.report().wrong, 0);
        if late {
            (moment, sweeps) = (0, sweeps + 1);
        }
    }
    let dumper = criu().dumper().unwrap();
    let process = dumper.pid();
    let kills = std::thread::spawn(move || {
        await_hang(process);
        kill(pid(process), Signal::SIGKILL).unwrap();
    });
    assert!(matches!(dumper.dump(&hanging_at(&container, "ids-1.img"), soon()), Err(Error::Gone { .. })));
    kills.join().unwrap();
    assert_eq!(container.report().wrong, 0);
}

fn a_refused_dump_says_why_and_runs_on() {
    let mut container = Container::start(1);
    let mut dump = container.dump(false);
    dump.pid = std::process::id();
    let error = criu().dumper().unwrap().dump(&dump, soon()).unwrap_err();
    assert!(matches!(&error, Error::Refused { reason, .. } if !reason.is_empty()), "{error}");
    assert!(runs());
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

/// CRIU hangs at several points of the dump: before any change, with parasites injected, and with connections in repair mode.
fn a_criu_that_hangs_is_ended() {
    let mut container = Container::start(32);
    for image in ["seccomp.img", "ids-1.img", "pagemap-1.img"] {
        let ready = criu().dumper().unwrap().ready(hanging_at(&container, image), soon()).unwrap();
        let late = ready.hold(Instant::now() + Duration::from_millis(500)).unwrap_err();
        assert!(matches!(late, Error::Late { .. }), "{late}");
        assert!(runs());
        assert_eq!(container.report().wrong, 0);
    }
}

/// The source stays frozen and serves pages while the copy runs, and is killed only after the last page.
fn a_lazy_restore_runs_while_its_pages_come() {
    let mut container = Container::start(16);
    let held = criu().dumper().unwrap().dump(&container.dump(true), soon()).unwrap();
    let stood_at = beats();
    let restore = restore(true);
    let guard = guard(&restore);
    let service = service(&restore, held.tree());
    switch();
    let copy = criu().worker(inherit("other")).unwrap().restore(&restore, soon()).unwrap();
    assert!(stands() && beats() == stood_at);
    service.protect(copy.tree().root().unwrap()).unwrap();
    copy.release(soon()).unwrap();
    assert!(runs());
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
    until("all pages come", || service.ended().then_some(()));
    assert!(service.wait().unwrap().lazy >= 16 * 256);
    guard.join().unwrap();
    held.commit(soon()).unwrap();
    container.reap();
    assert_eq!(container.report(), Report { served: 3, wrong: 0 });
}

fn a_restore_whose_holder_is_killed_never_runs() {
    let mut container = Container::start(1);
    criu().dumper().unwrap().dump(&container.dump(false), soon()).unwrap().commit(soon()).unwrap();
    container.reap();
    let stood_at = beats();
    let mut restorer = start_role(&["restorer"]);
    restorer.kill().unwrap();
    restorer.wait().unwrap();
    assert!(stands() && beats() == stood_at);
    // CRIU has rolled back the restore, so the same images can be restored again.
    until("CRIU is gone", || find("criu").is_empty().then_some(()));
    criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap().release(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

fn a_holder_keeps_the_tasks_when_its_user_is_killed() {
    let mut container = Container::start(8);
    let mut user = start_role(&["user", &container.pid.to_string()]);
    user.kill().unwrap();
    user.wait().unwrap();
    assert!(stands());

    let mut holder = Holder::connect(Path::new(SOCKET)).unwrap();
    let Status::Held { pids, criu_lives: true } = holder.status(soon()).unwrap() else { panic!() };
    assert_eq!((pids.len(), pids[0]), (3, container.pid));
    holder.abort(soon()).unwrap();
    assert!(runs());
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
    assert_eq!(holder.status(soon()).unwrap(), Status::Aborted);
    holder.quit(soon()).unwrap();
    until("the holder's socket is gone", || (!Path::new(SOCKET).exists()).then_some(()));
}

fn a_holder_commits_once_and_for_all() {
    let mut container = Container::start(1);
    let mut holder = start_holder();
    assert_eq!(holder.status(soon()).unwrap(), Status::Idle);
    let second = Holder::start(Command::new("/program"), Path::new(SOCKET), &criu(), soon());
    assert!(matches!(second, Err(Error::Listen { .. })));
    assert!(matches!(holder.commit(soon()), Err(Error::Holder { .. })));
    hold(&mut holder, &container.dump(false));
    holder.commit(soon()).unwrap();
    container.reap();
    holder.commit(soon()).unwrap();
    assert!(matches!(holder.abort(soon()), Err(Error::Holder { .. })));
    assert_eq!(holder.status(soon()).unwrap(), Status::Committed);
    holder.quit(soon()).unwrap();

    criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap().release(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

fn a_holder_keeps_the_tasks_when_criu_is_killed() {
    let mut container = Container::start(8);
    let mut holder = start_holder();
    hold(&mut holder, &container.dump(false));
    let stood_at = beats();
    kill_the("criu");
    until("CRIU is gone", || match holder.status(soon()).unwrap() {
        Status::Held { criu_lives: false, .. } => Some(()),
        _ => None,
    });
    assert!(stands() && beats() == stood_at);
    // The abort reports CRIU's death, but still repairs and resumes the tasks.
    assert!(matches!(holder.abort(soon()), Err(Error::Holder { .. })));
    assert!(runs());
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });
}

fn the_tasks_stand_when_the_holder_is_killed(criu_too: bool) {
    let mut container = Container::start(8);
    let started = Tree::of(container.pid).unwrap().started().unwrap();
    let mut holder = start_holder();
    hold(&mut holder, &container.dump(true));
    let stood_at = beats();
    if criu_too {
        // Otherwise CRIU could exit by itself once the holder is dead.
        find("criu").into_iter().for_each(|criu| kill(criu, Signal::SIGSTOP).unwrap());
    }
    kill_the("program holder");
    if criu_too {
        kill_the("criu");
    }
    until("CRIU is gone", || find("criu").is_empty().then_some(()));
    assert!(stands() && beats() == stood_at);
    assert!(matches!(holder.status(soon()), Err(Error::HolderSilent { .. })));
    assert!(matches!(Holder::connect(Path::new(SOCKET)), Err(Error::HolderSilent { .. })));
    Tree::again(container.pid, started).unwrap().recover().unwrap();
    assert!(runs());
    assert_eq!(container.report(), Report { served: 2, wrong: 0 });

    // Another holder takes the dead one's place.
    let mut holder = start_holder();
    hold(&mut holder, &container.dump(true));
    holder.abort(soon()).unwrap();
    assert_eq!(container.report(), Report { served: 3, wrong: 0 });
}

fn hold(holder: &mut Holder, dump: &Dump) {
    holder.ready(dump, soon()).unwrap();
    holder.hold(soon()).unwrap();
}

fn start_holder() -> Holder {
    let mut command = Command::new("/program");
    command.args(["holder", SOCKET]);
    Holder::start(command, Path::new(SOCKET), &criu(), soon()).unwrap()
}

/// Starts this program in another role, and waits until it prints "ready".
fn start_role(role: &[&str]) -> Child {
    let mut child = Command::new("/program").args(role).stdout(Stdio::piped()).spawn().unwrap();
    let mut said = [0; 6];
    child.stdout.as_mut().unwrap().read_exact(&mut said).unwrap();
    child
}

/// Role: has a holder dump the container, then sleeps.
fn user(pid: u32) {
    hold(&mut start_holder(), &dump(pid, false));
    say_ready();
}

/// Role: begins a restore, and never supplies the images.
fn beginner() {
    let begun = Restore { images: "/tmp/begun".into(), ..restore(false) };
    let _awaiting = criu().worker(inherit("site")).unwrap().await_images(&begun).unwrap();
    say_ready();
}

/// Role: restores the container, and never releases it.
fn restorer() {
    let _held = criu().worker(inherit("site")).unwrap().restore(&restore(false), soon()).unwrap();
    say_ready();
}

fn say_ready() {
    println!("ready");
    std::thread::sleep(Duration::from_secs(600));
}

/// Starts the guard that receives CRIU's userfaultfds. These tests can run it in a thread instead of a process.
fn guard(restore: &Restore) -> JoinHandle<guard::Ending> {
    let config = guard::Config {
        criu: Some(restore.work.join("lazy-pages.socket")),
        control: CONTROL.into(),
        restore: Duration::from_secs(20),
        patience: Duration::from_secs(20),
        lost: restore.work.join("lost"),
    };
    let guards = std::thread::spawn(move || guard::run(&config).unwrap());
    until("the guard listens", || guard_at(Path::new(CONTROL)));
    guards
}

/// Starts a page service that fetches from the frozen source tasks.
fn service(restore: &Restore, tree: &Tree) -> Service {
    let tasks: Vec<_> =
        tree.image_pids().unwrap().iter().map(|(image, here)| (pid(*image).as_raw(), pid(*here))).collect();
    let connect = move || {
        let (ours, theirs) = UnixStream::pair()?;
        let (server, connection) = (Server::new(tasks.clone()), Connection::unix(theirs)?);
        std::thread::spawn(move || server.serve(connection));
        Connection::unix(ours)
    };
    let options = Options {
        images: restore.images.clone(),
        guard: CONTROL.into(),
        // The guard never dies here, so it needs no replacement.
        regard: Box::new(|| Err(io::ErrorKind::Unsupported.into())),
        lost: restore.work.join("lost"),
        store: Box::new(MemoryStore::default()),
        connect: Box::new(connect),
        stale: Duration::from_secs(5),
        silence: Duration::from_secs(5),
    };
    Service::start(options).unwrap()
}

/// Kills the lab's processes whose command line, without the program's directory, begins with `command`. Panics if there are
/// none.
fn kill_the(command: &str) {
    let found = find(command);
    assert!(!found.is_empty(), "no {command}");
    for found in found {
        let _ = kill(found, Signal::SIGKILL);
    }
}

fn find(command: &str) -> Vec<Pid> {
    let begins = |pid: &u32| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default().replace('\0', " ");
        let (program, arguments) = line.split_once(' ').unwrap_or((&line, ""));
        let name = program.rsplit('/').next().unwrap_or_default();
        format!("{name} {arguments}").starts_with(command)
    };
    let pids =
        std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(begins).map(pid).collect()
}

fn pid(number: u32) -> Pid {
    Pid::from_raw(i32::try_from(number).unwrap())
}
