//! Names what a move drops from a tmpfs: the attributes that an unpatched CRIU's tar omits, and files in `/dev`.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use procfs::process::{MountInfo, Process};

use super::NEEDS_PATCHES;
use crate::criu::Tree;
use crate::inventory::{Obstacle, Terms, namespace};

pub(super) fn losses(tree: &Tree, terms: Terms) -> Vec<Obstacle> {
    let Some(pid) = tree.pids().next().filter(|pid| namespace(*pid, *pid, "mnt") != "host") else { return Vec::new() };
    let Ok(mounts) = Process::new(pid.cast_signed()).and_then(|process| process.mountinfo()) else { return Vec::new() };
    let loss = |mount: &MountInfo| {
        if mount.mount_point == Path::new("/dev") {
            let file = find(pid, &mount.mount_point, |_, file| file.is_file() && file.len() > 0)?;
            let object = format!("has the file {}, and /dev does not move", file.display());
            return Some(Obstacle::of_container(object, "keep it in /dev/shm, or use `migrate --force`"));
        }
        // A mount that shares its mount point is not synced, and moves by tar.
        let is_stacked = mounts.0.iter().filter(|other| other.mount_point == mount.mount_point).count() > 1;
        if !is_stacked || terms.has_patches() {
            return None;
        }
        let file = find(pid, &mount.mount_point, |path, _| has_xattrs(path))?;
        Some(Obstacle::of_container(format!("would lose the xattrs or ACL of {}", file.display()), NEEDS_PATCHES))
    };
    mounts.0.iter().filter(|mount| is_own(mount)).filter_map(loss).collect()
}

/// Whether a mount is a writable tmpfs, and no part of one that is bound from elsewhere.
pub(in crate::inventory) fn is_own(mount: &MountInfo) -> bool {
    mount.fs_type == "tmpfs" && mount.root == "/" && mount.mount_options.contains_key("rw")
}

/// The path in the container of the first entry that matches. Stays on the file system at `mount_point`.
fn find(pid: u32, mount_point: &Path, mut matches: impl FnMut(&Path, &Metadata) -> bool) -> Option<PathBuf> {
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let mut paths = vec![root.join(mount_point.strip_prefix("/").ok()?)];
    let device = fs::symlink_metadata(&paths[0]).ok()?.dev();
    while let Some(path) = paths.pop() {
        let Some(file) = fs::symlink_metadata(&path).ok().filter(|file| file.dev() == device) else { continue };
        if matches(&path, &file) {
            return Some(Path::new("/").join(path.strip_prefix(&root).ok()?));
        }
        if file.is_dir() {
            paths.extend(fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
    None
}

/// Ignores the SELinux label, which the target's engine gives.
fn has_xattrs(path: &Path) -> bool {
    let mut names = [0; 32];
    match rustix::fs::llistxattr(path, &mut names) {
        Ok(length) => !matches!(&names[..length], b"" | b"security.selinux\0"),
        Err(errno) => errno == rustix::io::Errno::RANGE,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    /// As root.
    #[test]
    fn an_attribute_is_named_only_on_a_stacked_mount_for_an_unpatched_criu_and_a_file_in_dev_always() {
        let script = "mount -t tmpfs t /mnt; mount -t tmpfs t /mnt; mount -t tmpfs t /dev; : >/mnt/kept; echo >/dev/kept; echo; read end";
        let mut container = Command::new("unshare")
            .args(["--mount", "sh", "-euc", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        BufReader::new(container.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let (tree, file) = (Tree::of(container.id()).unwrap(), format!("/proc/{}/root/mnt/kept", container.id()));
        let is_named = |terms, path| losses(&tree, terms).iter().any(|loss| loss.object.contains(path));
        assert!(is_named(Terms::NEWEST, "/dev/kept") && !is_named(Terms::UNPATCHED, "/mnt/kept"));
        rustix::fs::setxattr(file, "trusted.tag", b"1", rustix::fs::XattrFlags::empty()).unwrap();
        assert!(is_named(Terms::UNPATCHED, "/mnt/kept") && !is_named(Terms::NEWEST, "/mnt/kept"));
        container.wait().unwrap();
    }
}
