//! Finds TCP connections of link-local addresses, which an unpatched CRIU dumps and cannot restore.

use std::fs;

use super::{NEEDS_PATCHES, Obstacle, Terms, Tree};

/// The start of `fe80::` and the state of a listener, as `/proc/net/tcp6` prints them.
const PREFIX: &str = "000080FE";
const LISTEN: &str = "0A";

pub(super) fn losses(tree: &Tree, terms: Terms) -> Option<Obstacle> {
    let pid = tree.pids().next().filter(|_| !terms.has_patches())?;
    let is_lost = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, peer, state, _, _, _, _, _, inode, ..] => {
            state != LISTEN && inode != "0" && (local.starts_with(PREFIX) || peer.starts_with(PREFIX))
        }
        _ => false,
    };
    let has_any = fs::read_to_string(format!("/proc/{pid}/net/tcp6")).ok()?.lines().any(is_lost);
    has_any.then(|| Obstacle::of_container("has a TCP connection of a link-local address", NEEDS_PATCHES))
}
