//! A synced layer survives a power loss. Needs root and a kernel with loop devices, to mount a file.

mod common;

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use common::{arrive, limits, look, round, session};
use godwit_layer::{Form, Receiver, Scanner};
use nix::mount::{MntFlags, umount2};
use tempfile::TempDir;

/// An ext4 file system of its own.
struct Disk {
    dir: TempDir,
}

impl Disk {
    fn new() -> Self {
        let disk = Self { dir: tempfile::tempdir().unwrap() };
        File::create(disk.image()).unwrap().set_len(64 << 20).unwrap();
        run("mkfs.ext4", &["-q".as_ref(), &disk.image()]);
        fs::create_dir(disk.place()).unwrap();
        disk.mount();
        disk
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    fn place(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    fn mount(&self) {
        run("mount", &["-o".as_ref(), "loop".as_ref(), &self.image(), &self.place()]);
    }

    /// Nothing more is written, neither files nor the journal, and the file system is mounted anew.
    fn lose_power(&self) {
        let root = File::open(self.place()).unwrap();
        shut_down(&root);
        drop(root);
        umount2(&self.place(), MntFlags::empty()).unwrap();
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(&self.place(), MntFlags::MNT_DETACH);
    }
}

/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` (`fs/ext4/ext4.h` in Linux).
#[allow(unsafe_code)] // no crate wraps the call
fn shut_down(file_system: &File) {
    nix::ioctl_read!(shutdown, b'X', 125, u32);
    // SAFETY: the descriptor is open, and the ioctl only reads the `u32` of flags, which outlives the call.
    unsafe { shutdown(file_system.as_raw_fd(), &mut 2) }.unwrap();
}

fn run(program: &str, arguments: &[&Path]) {
    let done = Command::new(program).args(arguments).output().unwrap();
    assert!(done.status.success(), "{program}: {}", String::from_utf8_lossy(&done.stderr));
}

/// `count` files come while the container runs, and as many when it stands.
fn check(count: usize) {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root, to mount a file system");
    assert!(Path::new("/dev/loop-control").exists(), "this test needs loop devices: /dev/loop-control is missing");
    let (disk, source) = (Disk::new(), tempfile::tempdir().unwrap());
    let write = |dir: &str| {
        fs::create_dir(source.path().join(dir)).unwrap();
        for index in 0..count {
            fs::write(source.path().join(dir).join(index.to_string()), vec![1; 5000 + index]).unwrap();
        }
    };
    let target = disk.place().join("diff");
    fs::create_dir(&target).unwrap();
    let mut receiver = Receiver::open(&target, Form::Plain, limits()).unwrap();
    let mut scanner = Scanner::open(source.path(), Form::Plain, limits()).unwrap();
    write("early");
    let (_, base, _) = session(&mut receiver, &[], |sender| round(sender, &mut scanner).unwrap());
    receiver.sync().unwrap();
    write("late");
    fs::rename(source.path().join("early/0"), source.path().join("early/moved")).unwrap();
    fs::write(source.path().join("early/1"), "shorter").unwrap();
    arrive(&mut receiver, &mut scanner, base.as_ref()).unwrap();
    receiver.sync().unwrap();
    drop(receiver);
    disk.lose_power();
    assert_eq!(look(&target), look(source.path()));
}

#[test]
fn a_few_synced_files_survive_a_loss_of_power() {
    check(3);
}

#[test]
fn many_synced_files_survive_a_loss_of_power() {
    check(300);
}
