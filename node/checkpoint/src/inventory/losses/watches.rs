//! Names the inotify(7) state that CRIU drops or changes.

use std::fs;
use std::path::{Path, PathBuf};

use super::NEEDS_PATCHES;
use crate::criu::{Tree, watched};
use crate::inventory::descriptors::{self, Descriptor};
use crate::inventory::{Obstacle, Terms};

pub(super) fn losses(tree: &Tree, terms: Terms) -> Vec<Obstacle> {
    let open = tree.processes().flat_map(|(pid, process)| descriptors::open_in(pid, process));
    let instances: Vec<_> = open.filter(|one| one.target == "anon_inode:inotify").collect();
    let mut found: Vec<_> = instances.iter().filter_map(in_instance).collect();
    if !instances.is_empty() && !terms.has_patches() {
        found.extend(tree.pids().next().and_then(watched_link));
    }
    found
}

fn in_instance(inotify: &Descriptor<'_>) -> Option<Obstacle> {
    let mask = |word: &str| u32::from_str_radix(word.strip_prefix("mask:")?, 16).ok();
    if inotify.info().split(' ').filter_map(mask).any(|mask| mask & libc::IN_ONESHOT != 0) {
        let object = "has an inotify watch with IN_ONESHOT, which would fire more than once";
        return Some(Obstacle::of(inotify.pid, object, "have it remove the watch, or use `migrate --force`"));
    }
    (rustix::io::ioctl_fionread(inotify.duplicate().ok()?).ok()? > 0).then(|| {
        let object = "has unread inotify events, which would be lost";
        Obstacle::of(inotify.pid, object, "have it read them, or use `migrate --force`").passing()
    })
}

/// An unpatched CRIU would watch the link's target in its place.
fn watched_link(first: u32) -> Option<Obstacle> {
    let root = PathBuf::from(format!("/proc/{first}/root"));
    let file = |path: &Path| fs::symlink_metadata(root.join(path.strip_prefix("/").ok()?)).ok();
    let link = watched(first).ok()?.into_iter().find(|path| file(path).is_some_and(|file| file.is_symlink()))?;
    Some(Obstacle::of_container(format!("watches the symbolic link {}", link.display()), NEEDS_PATCHES))
}

#[cfg(test)]
mod tests {
    use super::super::fifos::tests::counts;

    #[test]
    fn unread_events_and_one_shot_watches_are_named() {
        let watch = |mask| {
            format!("import ctypes; c = ctypes.CDLL(None); i = c.inotify_init(); c.inotify_add_watch(i, b'.', {mask})")
        };
        for (mask, then, wanted) in [
            (libc::IN_CREATE, "mkdir('a'); read(i, 99)", [0, 0]),
            (libc::IN_CREATE, "mkdir('a')", [1, 1]),
            (libc::IN_CREATE | libc::IN_ONESHOT, "pass", [1, 1]),
        ] {
            assert_eq!(counts(&format!("{}; {then}", watch(mask)), super::losses), wanted, "{mask:x}: {then}");
        }
    }
}
