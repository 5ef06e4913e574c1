//! A synced layer survives a power loss. Needs root and a kernel with loop devices, to mount a file.

mod common;

use std::fs;
use std::path::Path;

use common::mounts::Disk;
use common::{arrive, limits, look, round, session};
use godwit_layer::{Form, Receiver, Scanner};

/// `count` files come while the container runs, and as many when it stands.
fn check(count: usize) {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root, to mount a file system");
    assert!(Path::new("/dev/loop-control").exists(), "this test needs loop devices: /dev/loop-control is missing");
    let (disk, source) = (Disk::new("ext4"), tempfile::tempdir().unwrap());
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
