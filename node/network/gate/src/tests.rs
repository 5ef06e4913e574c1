//! As root, each on a thread with its own network and mounts. Datagrams leave through a veth pair, which counts them.

use std::fs::File;
use std::net::UdpSocket;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::process::Command;

use nix::mount::{MsFlags, mount};

use super::*;

const GATE: Key = Key(7);

struct Scene {
    counts: Counts,
    socket: UdpSocket,
    /// On the disk of the build, which unlike `/tmp` is no tmpfs.
    files: tempfile::TempDir,
}

impl Scene {
    fn run(is_counted: bool, test: fn(&Self)) {
        let run = move || {
            unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
            mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
            let setup = "echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6; ip link add out type veth peer name in; \
                ip link set in up; ip link set out up arp off; ip address add 192.0.2.1/24 dev out";
            assert!(Command::new("sh").args(["-ec", setup]).status().unwrap().success());
            let files = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
            let counts = Counts::create(&files.path().join("counts")).unwrap();
            counts.watch(files.path()).and_then(|()| counts.add_gate(GATE)).unwrap();
            let directory = is_counted.then(|| counts.directory().to_owned());
            Marker { gate: GATE, member: GATE, counts: directory, is_checked: true }.install().unwrap();
            let scene = Self { counts, socket: UdpSocket::bind("192.0.2.1:0").unwrap(), files };
            test(&scene);
            Counts::clear(scene.counts.directory());
        };
        thread::spawn(run).join().unwrap();
    }

    fn left(&self) -> u64 {
        let devices = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
        let out = devices.lines().find_map(|line| line.trim().strip_prefix("out:")).unwrap();
        out.split_whitespace().nth(9).unwrap().parse().unwrap()
    }

    /// Sends a datagram, and returns whether it has left at once.
    fn passes(&self) -> bool {
        let before = self.left();
        drop(self.socket.send_to(b"1", "192.0.2.2:9"));
        self.left() > before
    }

    fn cover(&self) {
        self.counts.cover(GATE, self.counts.read(GATE).unwrap().unwrap().count.unwrap(), false).unwrap();
    }

    fn file(&self, flags: i32) -> File {
        File::options().write(true).create(true).custom_flags(flags).open(self.files.path().join("file")).unwrap()
    }
}

#[test]
fn each_kind_of_sync_shuts_the_gate_although_no_daemon_runs() {
    Scene::run(true, |scene| {
        assert!(!scene.passes(), "the container may have synced before it got its gate");
        let buffer = vec![1; 8192];
        let block = &buffer[buffer.as_ptr().align_offset(4096)..][..4096];
        let syncs: [(&str, &dyn Fn() -> io::Result<()>); _] = [
            ("fsync", &|| scene.file(0).sync_all()),
            ("a directory's fsync", &|| File::open(scene.files.path())?.sync_all()),
            ("O_DSYNC", &|| scene.file(libc::O_DSYNC).write_all_at(block, 0)),
            ("O_DIRECT", &|| scene.file(libc::O_DIRECT).write_all_at(block, 0)),
            ("syncfs", &|| Ok(rustix::fs::syncfs(scene.file(0))?)),
        ];
        for (name, sync) in syncs {
            scene.cover();
            sync().unwrap();
            assert!(!scene.passes(), "after {name}");
        }
        scene.counts.cover(GATE, 0, true).unwrap();
        assert!(scene.passes(), "an open gate");
    });
}

#[test]
fn a_proof_leaves_nothing_and_opens_no_gate() {
    Scene::run(true, |scene| {
        let pins = || fs::read_dir(scene.counts.directory()).unwrap().count();
        let before = pins();
        prove(Some(&scene.counts)).and_then(|()| prove(None)).unwrap();
        assert_eq!((pins(), scene.passes()), (before, false));
    });
}

#[test]
fn a_write_without_a_sync_and_the_sync_of_another_namespace_hold_nothing() {
    Scene::run(true, |scene| {
        let file = scene.file(0);
        scene.cover();
        file.write_all_at(b"1", 0).unwrap();
        let elsewhere = move || unshare(CloneFlags::CLONE_NEWNET).map(|()| file.sync_all());
        thread::spawn(elsewhere).join().unwrap().unwrap().unwrap();
        assert!(scene.passes());
        scene.counts.give_up(GATE).unwrap();
        assert!(!scene.passes());
    });
}

#[test]
fn a_reader_releases_only_the_packets_that_it_has_noticed() {
    Scene::run(false, |scene| {
        let mut queue = Queue::bind().unwrap().unwrap();
        assert!(Queue::bind().unwrap().is_none());
        assert!(!scene.passes() && !scene.passes());
        queue.notice().unwrap();
        assert!(queue.is_waiting() && !scene.passes());
        queue.release().unwrap();
        assert_eq!((scene.left(), queue.is_waiting()), (2, false));
        remove().unwrap();
        assert!(scene.passes());
    });
}
