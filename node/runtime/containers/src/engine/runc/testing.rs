//! Helpers for this engine's tests: a private mount namespace, and a simulated power loss. They need root.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// Runs this where it can mount what it likes: that ends with it.
pub fn apart(run: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNS).expect("root may make a mount namespace");
        let nothing = None::<&str>;
        mount(nothing, "/", nothing, MsFlags::MS_REC | MsFlags::MS_PRIVATE, nothing).expect("root may mount");
        run();
    })
    .join()
    .expect("as promised");
}

/// Writes to a disk of its own, and looks at what is there after a loss of power right after that. It takes a kernel with
/// loop devices.
pub fn lose_power(write: fn(&Path), look: fn(&Path)) {
    assert!(Path::new("/dev/loop-control").exists(), "this test needs loop devices (modprobe loop), and root");
    let dir = tempfile::tempdir().unwrap();
    let [disk, left, place] = ["disk", "left", "place"].map(|name| dir.path().join(name));
    apart(move || {
        let put_in = |disk: &Path| run("mount", &["-o".as_ref(), "loop".as_ref(), disk, &place]);
        File::create(&disk).unwrap().set_len(16 << 20).unwrap();
        run("mkfs.ext4", &["-q".as_ref(), &disk]);
        fs::create_dir(&place).unwrap();
        put_in(&disk);
        write(&place);
        // What has not reached the disk by now never will.
        fs::copy(&disk, &left).unwrap();
        put_in(&left);
        look(&place);
    });
}

fn run(program: &str, arguments: &[&Path]) {
    let done = Command::new(program).args(arguments).output().unwrap();
    assert!(done.status.success(), "{program}: {}", String::from_utf8_lossy(&done.stderr));
}
