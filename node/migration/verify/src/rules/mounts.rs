//! The rule for mounts. CRIU would mount any file system with any options, and bind any path.

use std::collections::{BTreeMap, BTreeSet};

use super::file_tree::{Content, FileTree};
use super::{archives, below, is_normalised};
use crate::checkpoint::Checkpoint;
use crate::fresh::{Fresh, FreshMount};
use crate::refusal::{Refusal, Rule};
use crate::schema::{Ids, Mount};

const RULE: Rule = Rule::Mounts;

const READ_ONLY: u32 = 1;

/// `MS_RDONLY`, `_NOSUID`, `_NODEV`, `_NOEXEC`; `_NOATIME`, `_NODIRATIME`; the four of propagation; `_RELATIME`; `_STRICTATIME`.
const FLAGS: u32 = 0xf | 0xc00 | 0xf << 17 | 1 << 21 | 1 << 24;

/// `MS_RDONLY`, `_SYNCHRONOUS`, `_DIRSYNC` and `_LAZYTIME`. CRIU passes these to mount(2), where others would bind or move.
const SUPERBLOCK_FLAGS: u32 = READ_ONLY | 0x10 | 0x80 | 1 << 25;

/// The types in `mnt.proto` for which CRIU does more than to bind an external mount: binfmt_misc and autofs.
const ACTIVE_TYPES: [u32; 2] = [4, 18];

/// The file systems that CRIU may mount: the number in `mnt.proto`, the name, and the options beside those of SELinux.
const MOUNTABLE: [(u32, &str, &[&str]); 5] = [
    (1, "proc", &["hidepid", "gid", "subset"]),
    (2, "sysfs", &[]),
    (5, "tmpfs", &["size", "nr_inodes", "mode", "uid", "gid", "inode32", "inode64", "huge", "noswap"]),
    (6, "devpts", &["uid", "gid", "mode", "ptmxmode", "max", "newinstance"]),
    (14, "mqueue", &[]),
];

/// Returns the files as the restored container will see them.
pub(super) fn check(checkpoint: &mut Checkpoint, fresh: &Fresh, namespaces: &Ids) -> Result<FileTree, Refusal> {
    let is_one_list = checkpoint.mounts.keys().eq([&u64::from(namespaces.mnt_ns())]);
    RULE.require(is_one_list, "it has no list of mounts, or several")?;
    let (mut tree, mut archived) = (FileTree::default(), BTreeSet::new());
    for mount in checkpoint.mounts.values_mut().flatten() {
        let given = fresh.mounts.iter().rfind(|given| given.point == mount.point && is_normalised(&mount.point));
        let given = given.ok_or_else(|| RULE.broken("is no mount of a fresh container").of(&mount.point))?;
        let content = match check_mount(mount, given).map_err(|refusal| refusal.of(&given.point))? {
            Some(content) => content,
            None => {
                let archive = checkpoint.archives.get(&mount.device.into()).filter(|_| archived.insert(mount.device));
                Content::Archive(archives::check(
                    archive.ok_or_else(|| RULE.broken("has no archive").of(&mount.point))?,
                )?)
            }
        };
        RULE.require_of(tree.mount(mount.id, &mount.point, content), &mount.point, "is mounted twice")?;
    }
    RULE.require(archived.len() == checkpoint.archives.len(), "an archive has no tmpfs")?;
    checkpoint.mounts.values().try_for_each(|mounts| check_relations(mounts, &mut tree)).map(|()| tree)
}

/// Whether CRIU binds a mount from a path that the target has chosen.
fn is_provided(mount: &Mount) -> bool {
    mount.key.is_some() || mount.point == b"/"
}

/// Returns the mount's content; none for a tmpfs that comes from an archive.
fn check_mount(mount: &mut Mount, given: &FreshMount) -> Result<Option<Content>, Refusal> {
    RULE.require(!mount.with_plugin() && !mount.deleted(), "needs a plugin, or is of a deleted file")?;
    let has_plain_flags =
        mount.flags & !FLAGS == 0 && mount.superblock_flags.is_some_and(|flags| flags & !SUPERBLOCK_FLAGS == 0);
    RULE.require(has_plain_flags && is_normalised(&mount.root), "has unusual flags, or an unusual root")?;
    RULE.require((mount.flags | mount.superblock_flags()) & READ_ONLY >= given.flags & READ_ONLY, "must be read-only")?;
    mount.flags |= given.flags;
    if is_provided(mount) {
        let has_key = mount.key.as_deref() == given.key.as_ref().map(String::as_bytes);
        RULE.require(has_key && !ACTIVE_TYPES.contains(&mount.file_system), "is not what the engine mounts there")?;
        mount.options.clear();
        return Ok(Some(Content::of(&given.file_system, given.files.clone())));
    }
    let kind = MOUNTABLE.iter().find(|(number, name, _)| (*number, *name) == (mount.file_system, &given.file_system));
    let kind = kind.filter(|_| mount.root == given.root && mount.file_system_name.is_none());
    let (_, name, options) = kind.ok_or_else(|| RULE.broken("is not what the engine mounts there"))?;
    RULE.require(has_only(&mount.options, options), "has unusual options")?;
    // The source of these file systems is only a name. With a major device number CRIU would look for a disk.
    RULE.require(!mount.source.contains(&b'/') && mount.device >> 20 == 0, "has a device")?;
    Ok((*name != "tmpfs").then(|| Content::of(name, None)))
}

fn has_only(options: &[u8], allowed: &[&str]) -> bool {
    let Ok(options) = str::from_utf8(options) else { return false };
    // An SELinux context has commas, and is quoted. CRIU replaces it with the target's.
    let (before, after) = match options.split_once("context=\"").map(|(before, rest)| (before, rest.split_once('"'))) {
        Some((before, Some((_, after)))) => (before, after),
        _ => (options, ""),
    };
    let mut keys = before.split(',').chain(after.split(',')).filter_map(|option| option.split('=').next());
    !options.contains('\0') && keys.all(|key| ["", "seclabel"].contains(&key) || allowed.contains(&key))
}

fn check_relations(mounts: &[Mount], tree: &mut FileTree) -> Result<(), Refusal> {
    let by_id: BTreeMap<u32, &Mount> = mounts.iter().map(|mount| (mount.id, mount)).collect();
    RULE.require(
        mounts.iter().any(|mount| mount.point == b"/") && by_id.len() == mounts.len(),
        "it has no root mount",
    )?;
    for mount in mounts {
        // CRIU binds a part of one mount in place of another that has the same device.
        let origin = |its: &Mount| (!is_provided(its)).then_some(its.file_system);
        let is_consistent = mounts.iter().all(|other| other.device != mount.device || origin(other) == origin(mount));
        RULE.require_of(is_consistent, &mount.point, "claims the file system of another mount")?;
        let above = mounts.iter().filter(|other| other.id != mount.id && below(&mount.point, &other.point).is_some());
        let parent = above.max_by_key(|other| other.point.len()).map(|other| other.id);
        RULE.require_of(parent == by_id.get(&mount.parent).map(|its| its.id), &mount.point, "has a wrong parent")?;
        tree.check_mount_point(&mount.point)?;
    }
    Ok(())
}
