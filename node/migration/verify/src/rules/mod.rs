//! Applies the rules to a decoded checkpoint. Each refuses what a fresh container could not have got by itself.
//!
//! Values that only the target can know, such as its resource limits, cgroups and security labels, are replaced and not refused.

mod archives;
mod descriptors;
mod file_tree;
mod ipc;
mod memory;
mod mounts;
mod paths;
mod processes;
mod sockets;
mod threads;

use crate::checkpoint::Checkpoint;
use crate::fresh::{Capability, Fresh};
use crate::refusal::{Refusal, Rule};

/// The most bytes of a buffer that CRIU sizes as root, past the limits of the host's sysctls.
const BUFFER_MAX: u32 = 128 << 20;

pub(crate) fn apply(checkpoint: &mut Checkpoint, fresh: &Fresh) -> Result<(), Refusal> {
    let is_privileged = fresh.has(Capability::SysAdmin) || fresh.has(Capability::NetAdmin);
    Rule::Privileges.require(!is_privileged, "the container has SYS_ADMIN or NET_ADMIN")?;
    processes::check_inventory(&mut checkpoint.inventory)?;
    processes::check_tree(checkpoint)?;
    let namespaces = processes::check_namespaces(checkpoint)?;
    threads::check(checkpoint, fresh)?;
    let files = descriptors::check(checkpoint, fresh)?;
    sockets::check(checkpoint, fresh, &namespaces)?;
    memory::check(checkpoint, fresh, &files)?;
    ipc::check(checkpoint)?;
    paths::check_deleted_files(checkpoint)?;
    let mut tree = mounts::check(checkpoint, fresh, &namespaces)?;
    paths::check(checkpoint, &mut tree)
}

/// Whether a path is absolute, and has no empty name, `.`, `..` or NUL.
fn is_normalised(path: &[u8]) -> bool {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
    path == b"/" || path.len() < 4096 && path.strip_prefix(b"/").is_some_and(|rest| names(rest).all(is_name))
}

fn names(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// The rest of a normalised path below a directory, without a leading slash; none if it lies elsewhere.
fn below<'a>(path: &'a [u8], directory: &[u8]) -> Option<&'a [u8]> {
    let rest = path.strip_prefix(directory)?;
    if rest.is_empty() || directory == b"/" { Some(rest) } else { rest.strip_prefix(b"/") }
}

/// Whether a container can set an extended attribute by itself.
fn is_own_xattr(name: &[u8]) -> bool {
    let is_listed = matches!(name, b"system.posix_acl_access" | b"system.posix_acl_default" | b"security.capability");
    is_listed || name.starts_with(b"user.") && !name.contains(&0)
}
