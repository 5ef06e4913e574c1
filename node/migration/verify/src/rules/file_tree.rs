//! The files of the container that is to be restored, as far as its symbolic links and devices.
//!
//! CRIU follows links as root, at times with its own descriptors in reach through `/proc/self/fd`, and the source has written the
//! container's files. So the links are looked up here first, while no process of the container runs.

use std::collections::{BTreeMap, HashMap};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, open, readlinkat, statat};
use rustix::io::Errno;

use super::{below, names};
use crate::refusal::{Refusal, Rule};

/// The most links that the kernel follows in one path.
const LINKS_MAX: usize = 40;

/// What is at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Directory,
    Link(Vec<u8>),
    Device,
    /// Any other file, or none.
    Other,
}

/// The origin of a mount's files.
pub(super) enum Content {
    /// A directory or file of the target, which is opened at the first lookup. Without a path it counts as empty.
    Files(Option<PathBuf>, Option<OwnedFd>),
    /// An archive's files, by their paths in it.
    Archive(BTreeMap<Vec<u8>, Node>),
    /// A file system whose files the kernel makes.
    Kernel(KernelFiles),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KernelFiles {
    Proc,
    /// sysfs, and the hierarchies of cgroups.
    Sys,
    Terminals,
    MessageQueues,
}

impl Content {
    pub fn of(file_system: &str, files: Option<PathBuf>) -> Self {
        match file_system {
            "proc" => Self::Kernel(KernelFiles::Proc),
            "sysfs" | "cgroup" | "cgroup2" => Self::Kernel(KernelFiles::Sys),
            "devpts" => Self::Kernel(KernelFiles::Terminals),
            "mqueue" => Self::Kernel(KernelFiles::MessageQueues),
            _ => Self::Files(files, None),
        }
    }

    /// Looks up a relative path that has no link before its last name.
    fn node(&mut self, path: &[u8]) -> rustix::io::Result<Node> {
        let directory = match self {
            Self::Files(_, Some(directory)) if !path.is_empty() => directory,
            Self::Files(Some(place), opened) if !path.is_empty() => {
                opened.insert(open(&*place, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
            }
            Self::Archive(nodes) => return Ok(nodes.get(path).cloned().unwrap_or(Node::Other)),
            _ => return Ok(Node::Other),
        };
        match statat(&*directory, path, AtFlags::SYMLINK_NOFOLLOW).map(|file| FileType::from_raw_mode(file.st_mode)) {
            Ok(FileType::Symlink) => Ok(Node::Link(readlinkat(&*directory, path, Vec::new())?.into_bytes())),
            Ok(FileType::CharacterDevice | FileType::BlockDevice) => Ok(Node::Device),
            Ok(FileType::Directory) => Ok(Node::Directory),
            Ok(_) | Err(Errno::NOENT | Errno::NOTDIR) => Ok(Node::Other),
            Err(error) => Err(error),
        }
    }
}

struct Mounted {
    id: u32,
    point: Vec<u8>,
    content: Content,
}

/// The place of a path among the mounts.
pub(super) struct Place<'a> {
    pub mount: u32,
    pub point: &'a [u8],
    /// None for a mount of ordinary files.
    pub kernel: Option<KernelFiles>,
}

/// The mounts of a checkpoint. All paths are normalised, unless a method says otherwise.
#[derive(Default)]
pub(super) struct FileTree {
    /// The longest mount points come first.
    mounts: Vec<Mounted>,
    known: HashMap<Vec<u8>, Node>,
}

impl FileTree {
    /// Adds a mount. Returns false if its mount point has one.
    pub fn mount(&mut self, id: u32, point: &[u8], content: Content) -> bool {
        let is_new = self.mounts.iter().all(|other| other.point != point);
        let index = self.mounts.partition_point(|other| other.point.len() > point.len());
        self.mounts.insert(index, Mounted { id, point: point.to_vec(), content });
        is_new
    }

    pub fn place(&self, path: &[u8]) -> Result<Place<'_>, Refusal> {
        let mounted = self.mounts.iter().find(|mounted| below(path, &mounted.point).is_some());
        let Mounted { id, point, content } = mounted.ok_or_else(|| Rule::Paths.broken("is on no mount").of(path))?;
        Ok(Place { mount: *id, point, kernel: if let Content::Kernel(files) = content { Some(*files) } else { None } })
    }

    /// What is at a path, after a check that no link leads to it.
    pub fn find(&mut self, path: &[u8]) -> Result<Node, Refusal> {
        for end in (1..path.len()).filter(|end| path[*end] == b'/') {
            let is_link = matches!(self.node(&path[..end])?, Node::Link(_));
            Rule::Links.require_of(!is_link, path, "leads through a symbolic link")?;
        }
        self.node(path)
    }

    /// Checks that a mount point is no link in the mount that it covers.
    pub fn check_mount_point(&mut self, point: &[u8]) -> Result<(), Refusal> {
        self.find(point)?;
        let covered = self.look_up(point, |mounted| mounted.point != point)?;
        Rule::Links.require_of(!matches!(covered, Node::Link(_)), point, "is a symbolic link")
    }

    /// Follows the links in a path that a program has chosen, and checks that all of the way is on mounts of ordinary files.
    /// Returns what is at its end.
    pub fn follow(&mut self, path: &[u8]) -> Result<Node, Refusal> {
        let (mut here, mut links) = (Vec::new(), 0);
        let mut ahead: Vec<Vec<u8>> = names(path).rev().map(<[u8]>::to_vec).collect();
        while let Some(name) = ahead.pop() {
            let parent = here.len();
            match &name[..] {
                b"" | b"." => continue,
                b".." => here.truncate(here.iter().rposition(|byte| *byte == b'/').unwrap_or(0)),
                name => here.extend([b"/", name].concat()),
            }
            if here.len() <= parent {
                continue;
            }
            Rule::Links.require_of(self.place(&here)?.kernel.is_none(), path, "leads into /proc or /sys")?;
            if let Node::Link(target) = self.node(&here)? {
                links += 1;
                Rule::Links.require_of(links <= LINKS_MAX, path, "leads through too many symbolic links")?;
                here.truncate(if target.starts_with(b"/") { 0 } else { parent });
                ahead.extend(names(&target).rev().map(<[u8]>::to_vec));
            }
        }
        // A mount point counts as a directory.
        let is_mounted = here.is_empty() || self.place(&here)?.point == here;
        if is_mounted { Ok(Node::Directory) } else { self.node(&here) }
    }

    fn node(&mut self, path: &[u8]) -> Result<Node, Refusal> {
        if let Some(node) = self.known.get(path) {
            return Ok(node.clone());
        }
        let node = self.look_up(path, |_| true)?;
        self.known.insert(path.to_vec(), node.clone());
        Ok(node)
    }

    fn look_up(&mut self, path: &[u8], counts: impl Fn(&Mounted) -> bool) -> Result<Node, Refusal> {
        let mut mounts = self.mounts.iter_mut().filter(|mounted| counts(mounted));
        let found = mounts.find_map(|mounted| Some(mounted.content.node(below(path, &mounted.point)?)));
        found
            .unwrap_or(Ok(Node::Other))
            .map_err(|error| Rule::Links.broken(format!("cannot be looked up: {error}")).of(path))
    }
}
