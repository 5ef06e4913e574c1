//! Random changes of a tree.

use std::fs::{self, File, OpenOptions, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::{Duration, SystemTime};

use godwit_layer::Form;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use proptest::prelude::*;

/// What containers do to their files.
#[derive(Clone, Debug)]
pub enum Op {
    Write { at: usize, kilobytes: usize, seed: u8 },
    Append { at: usize, seed: u8 },
    Poke { at: usize, seed: u8 },
    RewriteSecretly { at: usize, seed: u8 },
    Truncate { at: usize, kilobytes: usize },
    Sparse { at: usize, seed: u8 },
    Punch { at: usize },
    Directory { at: usize },
    Remove { at: usize },
    Rename { at: usize, to: usize },
    Link { at: usize, to: usize },
    Copy { at: usize, to: usize },
    Symlink { at: usize, seed: u8 },
    Fifo { at: usize },
    Device { at: usize },
    Whiteout { at: usize },
    Opaque { at: usize, on: bool },
    Xattr { at: usize, seed: u8 },
    Unxattr { at: usize },
    Mode { at: usize, mode: u32 },
    Owner { at: usize, uid: u32 },
    Date { at: usize, seconds: u64 },
}

pub fn ops() -> impl Strategy<Value = Op> {
    let at = 0..PATHS.len();
    prop_oneof![
        6 => (at.clone(), 0usize..700, any::<u8>()).prop_map(|(at, kilobytes, seed)| Op::Write { at, kilobytes, seed }),
        2 => (at.clone(), any::<u8>()).prop_map(|(at, seed)| Op::Append { at, seed }),
        2 => (at.clone(), any::<u8>()).prop_map(|(at, seed)| Op::Poke { at, seed }),
        2 => (at.clone(), any::<u8>()).prop_map(|(at, seed)| Op::RewriteSecretly { at, seed }),
        2 => (at.clone(), 0usize..900).prop_map(|(at, kilobytes)| Op::Truncate { at, kilobytes }),
        2 => (at.clone(), any::<u8>()).prop_map(|(at, seed)| Op::Sparse { at, seed }),
        1 => at.clone().prop_map(|at| Op::Punch { at }),
        5 => at.clone().prop_map(|at| Op::Directory { at }),
        3 => at.clone().prop_map(|at| Op::Remove { at }),
        4 => (at.clone(), at.clone()).prop_map(|(at, to)| Op::Rename { at, to }),
        4 => (at.clone(), at.clone()).prop_map(|(at, to)| Op::Link { at, to }),
        1 => (at.clone(), at.clone()).prop_map(|(at, to)| Op::Copy { at, to }),
        1 => (at.clone(), any::<u8>()).prop_map(|(at, seed)| Op::Symlink { at, seed }),
        1 => at.clone().prop_map(|at| Op::Fifo { at }),
        1 => at.clone().prop_map(|at| Op::Device { at }),
        2 => at.clone().prop_map(|at| Op::Whiteout { at }),
        2 => (at.clone(), any::<bool>()).prop_map(|(at, on)| Op::Opaque { at, on }),
        2 => (at.clone(), any::<u8>()).prop_map(|(at, seed)| Op::Xattr { at, seed }),
        1 => at.clone().prop_map(|at| Op::Unxattr { at }),
        1 => (at.clone(), 0u32..0o10000).prop_map(|(at, mode)| Op::Mode { at, mode }),
        1 => (at.clone(), any::<u16>()).prop_map(|(at, uid)| Op::Owner { at, uid: uid.into() }),
        1 => (at, 0u64..2_000_000_000).prop_map(|(at, seconds)| Op::Date { at, seconds }),
    ]
}

/// Few names, so that what happens meets what happened.
pub const PATHS: [&str; 14] =
    ["f0", "f1", "f2", "d0", "d0/f", "d0/g", "d0/d", "d0/d/f", "d0.x", "d1", "d1/f", "d1/d", "d1/d/g", "z"];

pub fn bytes(length: usize, seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes
}

/// Does it, if it can be done: most of what fails is a name that is not there.
pub fn act(root: &Path, op: &Op, form: Form) {
    let path = |at: usize| root.join(PATHS[at]);
    let open =
        |at| OpenOptions::new().write(true).open(path(at)).ok().filter(|file| file.metadata().unwrap().is_file());
    let is_plain = |at| fs::symlink_metadata(path(at)).is_ok_and(|meta| meta.is_file());
    let is_link = |at| fs::symlink_metadata(path(at)).is_ok_and(|meta| meta.is_symlink());
    let node = |at, kind, number| {
        let _ = mknod(&path(at), kind, Mode::from_bits_truncate(0o640), number);
    };
    match *op {
        // Never through a link, nor into a device.
        Op::Write { at, kilobytes, seed } if !path(at).exists() && !is_link(at) || is_plain(at) => {
            drop(fs::write(path(at), bytes(kilobytes * 1000, seed)));
        }
        Op::Append { at, seed } if is_plain(at) => {
            let file = open(at).unwrap();
            let end = file.metadata().unwrap().len();
            file.write_all_at(&bytes(5000, seed), end).unwrap();
        }
        Op::Poke { at, seed } if is_plain(at) => {
            let file = open(at).unwrap();
            let end = file.metadata().unwrap().len();
            file.write_all_at(&bytes(100, seed), end / 2).unwrap();
        }
        // As long as before, and said to be as old as before.
        Op::RewriteSecretly { at, seed } if is_plain(at) => {
            let file = open(at).unwrap();
            let meta = file.metadata().unwrap();
            file.write_all_at(&bytes(usize::try_from(meta.len()).unwrap().min(700_000), seed), 0).unwrap();
            file.set_modified(meta.modified().unwrap()).unwrap();
        }
        Op::Truncate { at, kilobytes } if is_plain(at) => open(at).unwrap().set_len(kilobytes as u64 * 1000).unwrap(),
        Op::Sparse { at, seed } if !path(at).exists() && !is_link(at) => {
            let Ok(file) = File::create_new(path(at)) else { return };
            file.set_len(5 << 20).unwrap();
            file.write_all_at(&bytes(9000, seed), 1 << 20).unwrap();
            file.write_all_at(&bytes(9000, seed), (3 << 20) + 77_777).unwrap();
            file.write_all_at(&[0; 8192], 4 << 20).unwrap();
        }
        Op::Punch { at } if is_plain(at) => {
            let mode = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(open(at).unwrap(), mode, 4096 * 3, 4096 * 70).unwrap();
        }
        Op::Directory { at } => drop(fs::create_dir(path(at))),
        Op::Remove { at } => drop(fs::remove_file(path(at)).or_else(|_| godwit_os::disk::remove_tree(path(at)))),
        Op::Rename { at, to } => drop(fs::rename(path(at), path(to))),
        Op::Link { at, to } => drop(fs::hard_link(path(at), path(to))),
        Op::Copy { at, to } if is_plain(at) && !path(to).exists() && !is_link(to) => drop(fs::copy(path(at), path(to))),
        Op::Symlink { at, seed } => drop(symlink(format!("../{seed}"), path(at))),
        Op::Fifo { at } => node(at, SFlag::S_IFIFO, 0),
        Op::Device { at } => node(at, SFlag::S_IFCHR, makedev(1, 3)),
        Op::Whiteout { at } => node(at, SFlag::S_IFCHR, 0),
        Op::Opaque { at, on } if form == Form::Overlay && path(at).is_dir() && !is_link(at) => {
            let mark = "trusted.overlay.opaque";
            drop(if on { xattr::set(path(at), mark, b"y") } else { xattr::remove(path(at), mark) });
        }
        Op::Xattr { at, seed } => {
            let name = ["user.a", "trusted.b", "user.b\n=c"][usize::from(seed) % 3];
            drop(xattr::set(path(at), name, &bytes(usize::from(seed), seed)));
            if seed > 200 && is_plain(at) {
                let capability = [1, 0, 0, 2, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
                xattr::set(path(at), "security.capability", &capability).unwrap();
            }
        }
        Op::Unxattr { at } => {
            for name in xattr::list(path(at)).into_iter().flatten() {
                drop(xattr::remove(path(at), name));
            }
        }
        Op::Mode { at, mode } if !is_link(at) => drop(fs::set_permissions(path(at), Permissions::from_mode(mode))),
        Op::Owner { at, uid } => drop(std::os::unix::fs::lchown(path(at), Some(uid), Some(uid / 2))),
        Op::Date { at, seconds } if is_plain(at) || path(at).is_dir() => {
            let date = SystemTime::UNIX_EPOCH + Duration::new(seconds, 123_456_789);
            File::open(path(at)).unwrap().set_modified(date).unwrap();
        }
        _ => {}
    }
}
