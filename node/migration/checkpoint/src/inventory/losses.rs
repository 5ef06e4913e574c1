//! Names the state that CRIU moves without an error, and damages. Unlike other obstacles, these yield to `migrate --force`.

mod directories;
mod fifos;
mod file_identity;
mod link_local;
mod local_connections;
mod settings;
pub(super) mod tmpfs;
mod unix_sockets;
mod watches;

use super::{Obstacle, ObstacleKind, Remedy, Terms, limits};
use crate::criu::Tree;
pub use directories::open_listing;
pub use watches::InotifyQueues;

/// The remedy for a loss that Godwit's CRIU prevents.
pub(super) const NEEDS_PATCHES: Remedy<'static> =
    Remedy(ObstacleKind::Terms, "both sites need Godwit's CRIU, or use `migrate --force`");

/// The damage that a move under these terms would do to a running container.
#[must_use]
pub fn losses(tree: &Tree, terms: Terms) -> Vec<Obstacle> {
    let mut found = Vec::new();
    found.extend(file_identity::losses(tree));
    found.extend(fleeting_losses(tree));
    found.extend(tmpfs::losses(tree, terms));
    found.extend(unix_sockets::losses(tree, terms));
    found.extend(fifos::losses(tree, terms));
    found.extend(local_connections::losses(tree, terms));
    found.extend(watches::losses(tree, terms));
    found.extend(link_local::losses(tree, terms));
    found.extend(settings::losses(tree, terms));
    found.extend(limits::failures_under(tree, terms));
    found
}

/// The losses whose state comes and goes quickly, so that a frozen container is checked for them again.
#[must_use]
pub fn fleeting_losses(tree: &Tree) -> Vec<Obstacle> {
    file_identity::scanners(tree).chain(open_listing(tree)).collect()
}
