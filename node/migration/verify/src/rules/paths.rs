//! The rules for the paths that CRIU opens, creates, links, watches and binds.

use std::collections::{BTreeMap, BTreeSet};

use super::file_tree::{FileTree, KernelFiles, Node};
use super::{below, is_normalised, is_own_xattr, names};
use crate::checkpoint::Checkpoint;
use crate::refusal::{Refusal, Rule};
use crate::schema::{Regular, UnixSocket, Watch};

/// Flags of open(2) that are the same on x86-64 and arm64.
const ACCESS: u32 = 0b11;
const CREATE: u32 = 0o100;
const TRUNCATE: u32 = 0o1000;
const PATH_ONLY: u32 = 0o1000_0000;

/// `S_IFMT`, and `S_IFREG`, `S_IFDIR` and `S_IFIFO`.
const FILE_TYPE: u32 = 0o170_000;
const DELETED_TYPES: [u32; 3] = [0o100_000, 0o040_000, 0o010_000];

/// The kinds of remap: a further link to the file, a deleted file, and the directory of a process that has exited.
const LINKED: u32 = 0;
const GHOST: u32 = 1;
const EXITED: u32 = 2;

/// The files of `/proc`, and of a process or thread there, that the kernel does not judge by the rights of their opener.
const OF_SYSTEM: [&str; 12] = [
    "cpuinfo",
    "diskstats",
    "filesystems",
    "loadavg",
    "meminfo",
    "partitions",
    "pressure",
    "stat",
    "sys",
    "uptime",
    "version",
    "vmstat",
];
const OF_PROCESS: [&str; 23] = [
    "auxv",
    "cgroup",
    "children",
    "cmdline",
    "comm",
    "environ",
    "fd",
    "fdinfo",
    "io",
    "limits",
    "maps",
    "mountinfo",
    "mounts",
    "mountstats",
    "net",
    "oom_adj",
    "oom_score",
    "oom_score_adj",
    "schedstat",
    "smaps",
    "stat",
    "statm",
    "status",
];

/// The parts of `/sys` that programs keep open.
const OF_SYS: [&[u8]; 5] = [
    b"/sys/devices/system/cpu",
    b"/sys/devices/system/node",
    b"/sys/devices/virtual/net",
    b"/sys/fs/cgroup",
    b"/sys/kernel/mm",
];

pub(super) fn check_open_flags(flags: u32, name: &[u8]) -> Result<(), Refusal> {
    Rule::Paths.require_of(flags & (CREATE | TRUNCATE) == 0, name, "would be created or truncated")
}

pub(super) fn check_deleted_files(checkpoint: &mut Checkpoint) -> Result<(), Refusal> {
    let rule = Rule::DeletedFiles;
    checkpoint.deleted.values_mut().try_for_each(|file| {
        rule.require(DELETED_TYPES.contains(&(file.ghost.mode & FILE_TYPE)), "a deleted file is a link or a device")?;
        file.ghost.xattrs.retain(|xattr| xattr.name != b"security.selinux");
        let has_own = file.ghost.xattrs.iter().all(|xattr| is_own_xattr(&xattr.name));
        rule.require(has_own, "a deleted file has an attribute that a container cannot set")
    })
}

pub(super) fn check(checkpoint: &Checkpoint, tree: &mut FileTree) -> Result<(), Refusal> {
    let regular: BTreeMap<u32, &Regular> =
        checkpoint.files().filter_map(|file| Some((file.id, file.regular.as_deref()?))).collect();
    let mut recreated = BTreeSet::new();
    for remap in checkpoint.remaps.values().flatten() {
        let exists = match remap.kind {
            Some(LINKED) => regular.contains_key(&remap.stand_in),
            Some(GHOST) => checkpoint.deleted.contains_key(&remap.stand_in.into()),
            kind => kind == Some(EXITED),
        };
        Rule::DeletedFiles.require(exists && regular.contains_key(&remap.file), "a deleted file has no content")?;
        // CRIU creates, links and unlinks both names on the mount that the file's entry names.
        let mount = regular[&remap.file].mount;
        recreated.extend((remap.kind != Some(EXITED)).then_some((remap.file, mount)));
        recreated.extend((remap.kind == Some(LINKED)).then_some((remap.stand_in, mount)));
    }
    recreated.into_iter().try_for_each(|(id, mount)| check_recreated(&regular[&id].path, mount, tree))?;
    regular.values().try_for_each(|file| check_regular(file, tree))?;
    for file in checkpoint.files() {
        file.inotify.iter().flat_map(|inotify| &inotify.watches).try_for_each(|watch| check_watch(watch, tree))?;
        file.unix.iter().try_for_each(|socket| check_socket(socket, tree))?;
        file.terminal.iter().try_for_each(|terminal| check_open_flags(terminal.flags, b"a terminal"))?;
    }
    Ok(())
}

/// Checks a name of a file that was deleted.
fn check_recreated(path: &[u8], mount: Option<i32>, tree: &mut FileTree) -> Result<(), Refusal> {
    Rule::Paths.require_of(is_normalised(path), path, "is no normalised path")?;
    Rule::Links.require_of(!matches!(tree.find(path)?, Node::Link(_)), path, "is a symbolic link")?;
    let place = tree.place(path)?;
    let is_its_own = mount.map(i32::cast_unsigned) == Some(place.mount) && place.kernel.is_none();
    Rule::DeletedFiles.require_of(is_its_own, path, "is deleted, and not among the container's files")
}

fn check_regular(file: &Regular, tree: &mut FileTree) -> Result<(), Refusal> {
    let path = &file.path[..];
    Rule::Paths.require_of(is_normalised(path) && !file.is_external(), path, "is no normalised path")?;
    check_open_flags(file.flags, path)?;
    let node = tree.find(path)?;
    let place = tree.place(path)?;
    let is_read_only = file.flags & ACCESS == 0;
    let is_allowed = place.kernel.is_none_or(|files| is_listed(files, path, is_read_only));
    Rule::Paths.require_of(is_allowed, path, "is a file of the kernel that root would open for the container")?;
    Rule::Paths.require_of(node != Node::Device || place.point == b"/dev", path, "is a device outside of /dev")?;
    let opens_the_link = file.flags & PATH_ONLY != 0 && file.flags & no_follow() != 0;
    Rule::Links.require_of(opens_the_link || !matches!(node, Node::Link(_)), path, "is a symbolic link")
}

fn no_follow() -> u32 {
    rustix::fs::OFlags::NOFOLLOW.bits()
}

fn is_listed(files: KernelFiles, path: &[u8], is_read_only: bool) -> bool {
    let is_number = |name: &[u8]| name.iter().all(u8::is_ascii_digit);
    let is_in = |list: &[&str], name: &[u8]| list.iter().any(|listed| listed.as_bytes() == name);
    let parts: Vec<&[u8]> = names(path).skip(1).collect();
    match (files, &parts[..]) {
        (KernelFiles::Proc, [b"proc"]) | (KernelFiles::MessageQueues, [b"dev", b"mqueue"]) => true,
        (KernelFiles::Proc, [b"proc", process, rest @ ..]) if is_number(process) => {
            let rest = match rest {
                [b"task", thread, rest @ ..] if is_number(thread) => rest,
                rest => rest,
            };
            // The entries of `fd` are links that leave the container.
            matches!(rest, [] | [b"task"] | [b"fdinfo" | b"net", ..])
                || matches!(rest, [name] if is_in(&OF_PROCESS, name))
        }
        (KernelFiles::Proc, [b"proc", name, ..]) => is_read_only && is_in(&OF_SYSTEM, name),
        (KernelFiles::Sys, _) => {
            is_read_only && (path == b"/sys" || OF_SYS.iter().any(|part| below(path, part).is_some()))
        }
        (KernelFiles::Terminals, [b"dev", b"pts", name @ ..]) => {
            name.iter().all(|name| is_number(name) || *name == b"ptmx")
        }
        _ => false,
    }
}

/// Without a path CRIU opens the watched file by its handle, which reaches all of a volume's file system.
fn check_watch(watch: &Watch, tree: &mut FileTree) -> Result<(), Refusal> {
    let path = watch.handle.path();
    Rule::Watches.require(is_normalised(path) && watch.handle.words.len() == 16, "a watch has no path")?;
    // CRIU does not follow a link that is the watched file itself.
    tree.find(path)?;
    let is_allowed = tree.place(path)?.kernel.is_none_or(|files| is_listed(files, path, true));
    Rule::Watches.require_of(is_allowed, path, "is a file of the kernel")
}

/// The path in a socket's name; empty for an abstract name.
fn file_name(name: &[u8]) -> &[u8] {
    name.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// A socket's name is the one that its program gave, with any links in it. CRIU unlinks, binds and chowns that name.
fn check_socket(socket: &UnixSocket, tree: &mut FileTree) -> Result<(), Refusal> {
    let (name, directory) = (file_name(&socket.name), file_name(socket.directory()));
    let is_relative = !name.is_empty() && !name.starts_with(b"/");
    tree.follow(directory)?;
    let node = tree.follow(&if is_relative { [directory, b"/", name].concat() } else { name.to_vec() })?;
    // CRIU renames what has taken a deleted socket's name, which would bring links to paths that were checked.
    Rule::Links.require_of(
        name.is_empty() || !socket.deleted() || node != Node::Directory,
        name,
        "is a directory now",
    )?;
    socket.links.iter().try_for_each(|link| tree.follow(file_name(link)).map(drop))
}
