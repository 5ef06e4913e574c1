//! Names the inotify(7) state that CRIU drops or changes.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use super::NEEDS_PATCHES;
use crate::criu::{Tree, watched};
use crate::inventory::descriptors::{self, Descriptor};
use crate::inventory::{Obstacle, Terms};

/// The queues of a container's inotify instances, each with its process.
///
/// One process can raise an event after its reader is frozen, and the dump raises events itself. So the queues are opened while the
/// container runs, and checked between the freeze and the dump.
#[derive(Debug)]
pub struct InotifyQueues(Vec<(u32, OwnedFd)>);

impl InotifyQueues {
    /// Opens the queues of a running container.
    #[must_use]
    pub fn of(tree: &Tree) -> Self {
        Self::open(&instances(tree))
    }

    fn open(instances: &[Descriptor<'_>]) -> Self {
        Self(instances.iter().filter_map(|inotify| Some((inotify.pid, inotify.duplicate().ok()?))).collect())
    }

    /// Whether the container has no instance.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A loss for each queue that has unread events now.
    #[must_use]
    pub fn losses(&self) -> Vec<Obstacle> {
        let unread = self.0.iter().filter(|(_, queue)| rustix::io::ioctl_fionread(queue).is_ok_and(|bytes| bytes > 0));
        let object = "has unread inotify events, which would be lost";
        unread
            .map(|(pid, _)| Obstacle::of(*pid, object, "have it read them, or use `migrate --force`").passing())
            .collect()
    }
}

pub(super) fn losses(tree: &Tree, terms: Terms) -> Vec<Obstacle> {
    let instances = instances(tree);
    let mut found: Vec<_> =
        instances.iter().filter_map(one_shot).chain(InotifyQueues::open(&instances).losses()).collect();
    if !instances.is_empty() && !terms.has_patches() {
        found.extend(tree.pids().next().and_then(watched_link));
    }
    found
}

fn instances(tree: &Tree) -> Vec<Descriptor<'_>> {
    let open = tree.processes().flat_map(|(pid, process)| descriptors::open_in(pid, process));
    open.filter(|one| one.target == "anon_inode:inotify").collect()
}

fn one_shot(inotify: &Descriptor<'_>) -> Option<Obstacle> {
    let mask = |word: &str| u32::from_str_radix(word.strip_prefix("mask:")?, 16).ok();
    inotify.info().split(' ').filter_map(mask).any(|mask| mask & libc::IN_ONESHOT != 0).then(|| {
        let object = "has an inotify watch with IN_ONESHOT, which would fire more than once";
        Obstacle::of(inotify.pid, object, "have it remove the watch, or use `migrate --force`")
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
