//! Names the kernel objects that two process trees share. CRIU restores each tree by itself, and would give each its own copy.
//!
//! Files that have a name, with their locks and shared mappings, are no obstacle: both trees open the same file again.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use nix::sys::socket::{UnixAddr, getpeername};

use super::descriptors::{self, Descriptor};
use super::{Obstacle, unix_backlog};
use crate::criu::Tree;

/// An object's device and inode, and its description.
type Object = ((u64, u64), String);

/// The objects that several of these named trees use.
#[must_use]
pub fn shared_objects(trees: &[(String, Tree)]) -> Vec<Obstacle> {
    let (mut users, mut found) = (BTreeMap::new(), Vec::new());
    for (name, tree) in trees {
        for (pid, process) in tree.processes() {
            let open = descriptors::open_in(pid, process).flat_map(|one| [opened(&one), connected(&one)]).flatten();
            for (identity, object) in open.chain(mapped(pid)) {
                let (other, known) = users.entry(identity).or_insert_with(|| (name, object.clone()));
                if *other != name {
                    // Only the client's side names a connection.
                    let object = if known.len() > object.len() { &*known } else { &object };
                    let object = format!("of {name} shares {object} with {other}");
                    found.push(Obstacle::of(pid, object, "have them use TCP or files, or stop one").passing());
                }
            }
        }
    }
    found.dedup();
    found
}

fn opened(descriptor: &Descriptor<'_>) -> Option<Object> {
    let file = descriptor.metadata().ok()?;
    let object = match file.file_type() {
        _ if descriptor.is_socket() => "a socket".to_owned(),
        kind if kind.is_fifo() => format!("the pipe {}", descriptor.target),
        kind if kind.is_file() && file.nlink() == 0 && descriptor.target.starts_with('/') => {
            format!("the file {}", descriptor.target)
        }
        _ => return None,
    };
    Some(((file.dev(), file.ino()), object))
}

/// The other end of a connection to a named UNIX socket.
fn connected(descriptor: &Descriptor<'_>) -> Option<Object> {
    let socket = descriptor.is_socket().then(|| descriptor.duplicate())?.ok()?;
    let name = getpeername::<UnixAddr>(socket.as_raw_fd()).ok().filter(|name| !name.is_unnamed())?;
    let identity = (descriptor.metadata().ok()?.dev(), unix_backlog::peer(descriptor)?.into());
    Some((identity, format!("a connection to the UNIX socket {name}")))
}

/// Shared mappings of files without a name. System V segments are numbered within each container, and AIO rings are private.
fn mapped(pid: u32) -> Vec<Object> {
    let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    let object = |line: &str| {
        let mut words = line.strip_suffix(" (deleted)")?.split_whitespace();
        let (range, access, path) = (words.next()?, words.next()?, words.nth(3)?);
        if !access.ends_with('s') || path.starts_with("/SYSV") || path == "/[aio]" {
            return None;
        }
        let file = fs::metadata(format!("/proc/{pid}/map_files/{range}")).ok()?;
        Some(((file.dev(), file.ino()), format!("a mapping of {path}")))
    };
    String::from_utf8_lossy(&maps).lines().filter_map(object).collect()
}
