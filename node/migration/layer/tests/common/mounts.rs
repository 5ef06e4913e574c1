//! File systems of a test's own.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

/// A file system of its own, gone when dropped.
pub struct Mount(pub PathBuf);

impl Mount {
    pub fn new(kind: &str, at: &Path, options: &str) -> Self {
        mount(Some("godwit-test"), at, Some(kind), MsFlags::empty(), Some(options)).unwrap();
        Self(at.to_owned())
    }

    pub fn overlay(lower: &Path, upper: &Path, work: &Path, at: &Path) -> Self {
        fs::create_dir(work).unwrap();
        let (lower, upper, work) = (lower.display(), upper.display(), work.display());
        Self::new("overlay", at, &format!("lowerdir={lower},upperdir={upper},workdir={work}"))
    }

    pub fn grow(&self, options: &str) {
        mount(None::<&str>, &self.0, None::<&str>, MsFlags::MS_REMOUNT, Some(options)).unwrap();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        umount2(&self.0, MntFlags::MNT_DETACH).unwrap();
    }
}

/// A file system on a loop device.
pub struct Disk {
    dir: TempDir,
}

impl Disk {
    pub fn new(kind: &str) -> Self {
        // A mount namespace that another test makes would copy this mount, and keep it alive after its power is lost.
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        let disk = Self { dir: tempfile::tempdir().unwrap() };
        File::create(disk.image()).unwrap().set_len(400 << 20).unwrap();
        run(&format!("mkfs.{kind}"), &["-q".as_ref(), &disk.image()]);
        fs::create_dir(disk.place()).unwrap();
        disk.mount();
        disk
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    pub fn place(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    fn mount(&self) {
        run("mount", &["-o".as_ref(), "loop".as_ref(), &self.image(), &self.place()]);
    }

    /// Nothing more is written, neither files nor the journal, and the file system is mounted anew.
    pub fn lose_power(&self) {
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
