//! Reads and writes the entries of a tree relative to descriptors, with `openat2`.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, FileType, Metadata, Permissions};
use std::io::{self, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use godwit_options::volume::CONTENT;
use godwit_os::write_back::start_write_back;
use nix::sys::statfs::{self, fstatfs};
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, ResolveFlags, Timespec, Timestamps, UTIME_OMIT, mkdirat, mknodat, openat, openat2,
    readlinkat, renameat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::xattrs::Xattrs;

/// The bytes that are read, charged and written at once.
const CHUNK: usize = 64 << 10;

/// The disk starts writing a file after each so many bytes, so that little is left for the sync at the end.
const WRITE_BACK: u64 = 8 << 20;

/// Each level of a walk holds a descriptor.
pub(super) const DEPTH_MAX: usize = 128;

/// As many links as Linux follows.
const LINKS_MAX: usize = 40;

/// The charge for a new entry: one block.
const ENTRY_BYTES: u64 = 4096;

/// `openat2` asks for another attempt if any rename on the host races with a `..`.
const ATTEMPTS_MAX: usize = 64;

/// The kernel's interfaces, at which the daemon has more rights than the container.
const KERNELS: [statfs::FsType; 7] = [
    statfs::PROC_SUPER_MAGIC,
    statfs::SYSFS_MAGIC,
    statfs::CGROUP_SUPER_MAGIC,
    statfs::CGROUP2_SUPER_MAGIC,
    statfs::DEBUGFS_MAGIC,
    statfs::TRACEFS_MAGIC,
    statfs::SECURITYFS_MAGIC,
];

/// Called before so many bytes are written to a file's file system, and with zero during long reads. An error ends the copy.
pub type Budget<'a> = &'a dyn Fn(&File, u64) -> io::Result<()>;

pub const UNLIMITED: Budget<'static> = &|_, _| Ok(());

/// The root directory of a container, a volume or this machine.
#[derive(Debug)]
pub struct FileRoot {
    pub(super) directory: File,
    /// Whether paths begin at the entry [`CONTENT`].
    is_path_volume: bool,
}

/// A file or directory, which need not exist, with all below it. The empty path is that top itself.
pub struct FileTree<'a> {
    parent: File,
    top: OsString,
    /// Whether containers have bound the top, so that it must keep its inode.
    is_bound: bool,
    /// Whether the path of the top ends with a slash.
    pub(super) must_be_directory: bool,
    /// The name of an entry that is being made.
    partial: String,
    budget: Budget<'a>,
}

/// An entry that is opened with `O_PATH`, which has no effect on a device or a FIFO.
pub(super) struct TreeEntry {
    handle: File,
    pub metadata: Metadata,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileAttributes {
    pub mode: u32,
    pub owner: (u32, u32),
    /// In seconds since 1970.
    pub modified: u64,
    /// The fraction of that second. Its name in a manifest is short, because that has a bound.
    #[serde(default, rename = "ns")]
    pub modified_ns: u32,
}

impl FileRoot {
    pub fn open(directory: &Path, is_path_volume: bool) -> io::Result<Self> {
        Ok(Self { directory: File::open(directory)?, is_path_volume })
    }

    /// The tree at a path, or at `name` in it if the path is a directory. Links in the path resolve as if the root were `/`,
    /// and a link at its end is followed only to a directory.
    pub fn tree<'a>(&self, path: &Path, name: Option<&OsStr>, budget: Budget<'a>) -> io::Result<FileTree<'a>> {
        if name.is_some_and(|name| Path::new(name).file_name() != Some(name)) {
            return Err(io::Error::other("the name of the copy is no file name"));
        }
        let mut root = self.directory.try_clone()?;
        if self.is_path_volume {
            root = beneath(&root, Path::new(CONTENT), OFlags::NOFOLLOW)?;
            if !root.metadata()?.is_dir() && path.file_name().is_none() {
                return self.entry(CONTENT, budget);
            }
        }
        let resolve = |path: &Path| {
            let (flags, how) = (
                OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
                ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
            );
            let attempt = |_| openat2(&root, Path::new("/").join(path), flags, Mode::empty(), how).map(File::from);
            (0..ATTEMPTS_MAX).map(attempt).find(|it| !matches!(it, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))
        };
        let has_slash = path.as_os_str().as_encoded_bytes().ends_with(b"/");
        let (parent, top, must_be_directory) = match (resolve(path), path.parent().zip(path.file_name())) {
            (Err(Errno::NOENT | Errno::NOTDIR), Some((above, last))) => (resolve(above), last, has_slash),
            (found, _) => (found, name.unwrap_or(OsStr::new(".")), false),
        };
        Ok(FileTree {
            parent: parent?,
            top: top.to_owned(),
            is_bound: false,
            must_be_directory,
            partial: unique_name(),
            budget,
        })
    }

    /// Like [`Self::tree`], but follows any link at the path's end, so that a copy writes the link's target.
    pub fn destination<'a>(&self, path: &Path, name: Option<&OsStr>, budget: Budget<'a>) -> io::Result<FileTree<'a>> {
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            match self.tree(&path, None, budget)?.find(Path::new(""))? {
                Some(entry) if entry.metadata.is_symlink() => path.set_file_name(entry.link()?),
                _ => return self.tree(&path, name, budget),
            }
        }
        Err(Errno::LOOP.into())
    }

    /// The tree at an entry of the root directory itself.
    pub(super) fn entry<'a>(&self, name: &str, budget: Budget<'a>) -> io::Result<FileTree<'a>> {
        Ok(FileTree {
            parent: self.directory.try_clone()?,
            top: name.into(),
            is_bound: name == CONTENT,
            must_be_directory: false,
            partial: unique_name(),
            budget,
        })
    }
}

fn unique_name() -> String {
    format!(".godwit-{:016x}", rand::random::<u64>())
}

fn beneath(directory: &File, path: &Path, flags: OFlags) -> Result<File, Errno> {
    let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    openat2(directory, path, flags | OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), how).map(File::from)
}

/// The path by which the very inode of a descriptor is opened again.
fn reopened(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn refuse_kernels(file: &File) -> io::Result<()> {
    if KERNELS.contains(&fstatfs(file)?.filesystem_type()) {
        return Err(io::Error::other("files of /proc and /sys are not copied; use `godwit exec`"));
    }
    Ok(())
}

/// Adds the path of an entry below the top to an error.
pub(super) fn naming(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| match path.as_os_str().is_empty() {
        true => error,
        false => io::Error::new(error.kind(), format!("{}: {error}", path.display())),
    }
}

impl TreeEntry {
    /// Opens a regular file.
    pub fn open(&self, writes: bool) -> io::Result<File> {
        refuse_kernels(&self.handle)?;
        if !self.metadata.is_file() {
            return Err(io::Error::other("it is no regular file"));
        }
        File::options().read(!writes).write(writes).open(reopened(&self.handle))
    }

    pub fn link(&self) -> io::Result<PathBuf> {
        Ok(OsString::from_vec(readlinkat(&self.handle, "", Vec::new())?.into_bytes()).into())
    }

    pub fn attributes(&self) -> FileAttributes {
        let its = &self.metadata;
        FileAttributes {
            mode: its.mode() & 0o7777,
            owner: (its.uid(), its.gid()),
            modified: its.mtime().try_into().unwrap_or(0),
            modified_ns: its.mtime_nsec().try_into().unwrap_or(0),
        }
    }

    /// A symbolic link has none that are copied.
    pub fn xattrs(&self) -> io::Result<Xattrs> {
        if self.metadata.is_symlink() { Ok(Xattrs::default()) } else { Xattrs::read(&reopened(&self.handle)) }
    }

    pub fn set_attributes(&self, attributes: FileAttributes, xattrs: Option<&Xattrs>) -> io::Result<()> {
        attributes.set_on(&self.handle, xattrs)
    }
}

impl FileAttributes {
    /// The attributes of an entry of root's that has no time.
    pub const fn roots(mode: u32) -> Self {
        Self { mode, owner: (0, 0), modified: 0, modified_ns: 0 }
    }

    /// Sets the mode, any extended attributes, and as root the owner. The owner comes first, since its change clears capabilities.
    fn set_on(self, file: &File, xattrs: Option<&Xattrs>) -> io::Result<()> {
        if rustix::process::geteuid().is_root() {
            let (user, group) = (Some(self.owner.0.into()), Some(self.owner.1.into()));
            nix::unistd::fchownat(file, "", user, group, nix::fcntl::AtFlags::AT_EMPTY_PATH)?;
        }
        if file.metadata()?.is_symlink() {
            return Ok(());
        }
        xattrs.map_or(Ok(()), |xattrs| xattrs.set_on(&reopened(file)))?;
        fs::set_permissions(reopened(file), Permissions::from_mode(self.mode & 0o7777))
    }

    /// Also sets the time of a symbolic link itself, at which the descriptor's path ends.
    fn set_time(self, file: &File) -> io::Result<()> {
        let last_modification =
            Timespec { tv_sec: self.modified.try_into().unwrap_or(0), tv_nsec: self.modified_ns.into() };
        let times = Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification };
        Ok(utimensat(CWD, reopened(file), &times, AtFlags::empty())?)
    }

    fn finish(self, file: &File, xattrs: Option<&Xattrs>) -> io::Result<()> {
        self.set_time(file).and_then(|()| self.set_on(file, xattrs))
    }
}

impl FileTree<'_> {
    /// The tree at a path of this machine; see [`FileRoot::tree`].
    pub fn local(path: &Path, name: Option<&OsStr>) -> io::Result<Self> {
        FileRoot::open(Path::new("/"), false)?.tree(&std::path::absolute(path)?, name, UNLIMITED)
    }

    /// The tree for the holder of a lock, which removes the partial entry of a killed predecessor when it repeats that write.
    pub(super) fn locked(self) -> Self {
        Self { partial: ".godwit-fill".to_owned(), ..self }
    }

    /// An entry's directory and its name there.
    fn locate<'p>(&'p self, path: &'p Path) -> io::Result<(File, &'p OsStr)> {
        if !path.components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::other("the path leads out of the copy"));
        }
        match path.parent().zip(path.file_name()) {
            Some((above, name)) => {
                Ok((beneath(&self.parent, &Path::new(&self.top).join(above), OFlags::DIRECTORY)?, name))
            }
            None => Ok((self.parent.try_clone()?, &self.top)),
        }
    }

    /// An entry; none if it is absent, or lies behind a link.
    pub(super) fn find(&self, path: &Path) -> io::Result<Option<TreeEntry>> {
        (self.budget)(&self.parent, 0)?;
        match self.locate(path).and_then(|(above, name)| Ok(beneath(&above, Path::new(name), OFlags::NOFOLLOW)?)) {
            Ok(handle) => Ok(Some(TreeEntry { metadata: handle.metadata()?, handle })),
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Visits the entries from a path down, each directory before its content, except those from the `omitted` paths down.
    /// Of the FIFOs, devices and sockets it visits those that it `takes`, and returns the first few others.
    pub(super) fn walk(
        &self,
        from: &Path,
        omitted: &[PathBuf],
        takes: fn(&FileType) -> bool,
        mut visit: impl FnMut(&Path, &TreeEntry) -> io::Result<()>,
    ) -> io::Result<Vec<PathBuf>> {
        let (mut open, mut skipped) = (Vec::<(PathBuf, fs::ReadDir)>::new(), Vec::new());
        let mut enter = |path: &Path| {
            let Some(entry) = self.find(path)?.filter(|_| !omitted.iter().any(|one| one == path)) else {
                return Ok(None);
            };
            let kind = entry.metadata.file_type();
            if !(kind.is_dir() || kind.is_file() || kind.is_symlink() || takes(&kind))
                || refuse_kernels(&entry.handle).is_err()
            {
                skipped.extend((skipped.len() < 100).then(|| path.to_owned()));
                return Ok(None);
            }
            visit(path, &entry)?;
            kind.is_dir().then(|| Ok((path.to_owned(), fs::read_dir(reopened(&entry.handle))?))).transpose()
        };
        open.extend(enter(from).map_err(naming(from))?);
        while let Some((directory, names)) = open.last_mut() {
            match names.next().transpose()?.map(|entry| directory.join(entry.file_name())) {
                Some(_) if open.len() > DEPTH_MAX => {
                    return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
                }
                Some(path) => open.extend(enter(&path).map_err(naming(&path))?),
                None => drop(open.pop()),
            }
        }
        Ok(skipped)
    }

    pub(super) fn hash(&self, entry: &TreeEntry) -> io::Result<blake3::Hash> {
        let (file, mut hasher) = (entry.open(false)?, blake3::Hasher::new());
        loop {
            let before = hasher.count();
            if hasher.update_reader((&file).take(16 << 20))?.count() == before {
                return Ok(hasher.finalize());
            }
            (self.budget)(&file, 0)?;
        }
    }

    /// The owner of an entry, or else of its directory.
    pub(super) fn owner_at(&self, path: &Path) -> io::Result<(u32, u32)> {
        let found = self.find(path)?.map_or_else(|| self.locate(path)?.0.metadata(), |entry| Ok(entry.metadata))?;
        Ok((found.uid(), found.gid()))
    }

    /// Makes a directory, and returns whether it is new. One that exists stays as it is.
    pub(super) fn put_directory(
        &self,
        path: &Path,
        attributes: FileAttributes,
        xattrs: Option<&Xattrs>,
    ) -> io::Result<bool> {
        match self.find(path)? {
            Some(found) if found.metadata.is_dir() => return Ok(false),
            Some(_) => return Err(io::Error::other("a file or a link is in the place of the directory")),
            None => {}
        }
        self.replace(path, |above, name| {
            mkdirat(above, name, Mode::RWXU)?;
            attributes.set_on(&beneath(above, name, OFlags::DIRECTORY)?, xattrs).map(|()| true)
        })
        .map(|()| true)
    }

    pub(super) fn put_link(&self, path: &Path, target: &Path, attributes: FileAttributes) -> io::Result<()> {
        if self.is_mounted(path)? || self.is_bound && path.as_os_str().is_empty() {
            return Err(io::Error::other("a link cannot replace a mounted file"));
        }
        self.replace(path, |above, name| {
            symlinkat(target, above, name)?;
            attributes.finish(&beneath(above, name, OFlags::NOFOLLOW)?, None).map(|()| true)
        })
    }

    pub(super) fn put_fifo(&self, path: &Path, attributes: FileAttributes, xattrs: Option<&Xattrs>) -> io::Result<()> {
        if self.is_mounted(path)? || path.as_os_str().is_empty() {
            return Err(io::Error::other("a FIFO is copied only within a directory"));
        }
        self.replace(path, |above, name| {
            mknodat(above, name, rustix::fs::FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
            attributes.finish(&beneath(above, name, OFlags::NOFOLLOW)?, xattrs).map(|()| true)
        })
    }

    /// Gives a directory its time, which each new entry in it has changed.
    pub(super) fn date_directory(&self, path: &Path, attributes: FileAttributes) -> io::Result<()> {
        let found = self.find(path)?.filter(|found| found.metadata.is_dir());
        found.map_or(Ok(()), |found| attributes.set_time(&found.handle))
    }

    /// Gives a file or a symbolic link of the tree a further name.
    pub(super) fn put_hard_link(&self, path: &Path, existing: &Path) -> io::Result<()> {
        let (from, old) = self.locate(existing)?;
        self.replace(path, |above, name| {
            Ok(rustix::fs::linkat(from, old, above, name, AtFlags::empty()).map(|()| true)?)
        })
    }

    /// Writes a file of this size. Unless it is mounted, it replaces the old one at once, and only if `approve` succeeds after the writing.
    pub(super) fn put_file(
        &self,
        path: &Path,
        (content, size): (&mut dyn Read, u64),
        attributes: FileAttributes,
        xattrs: Option<&Xattrs>,
        approve: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let overwrite = |old: TreeEntry, content: &mut dyn Read| {
            let file = old.open(true)?;
            (self.budget)(&file, size)?;
            file.set_len(0)?;
            self.write(&file, content, size)?;
            attributes.finish(&file, xattrs).and_then(|()| file.sync_all())
        };
        let old = match self.find(path)? {
            // A rename from outside of the container's mount namespace would detach the mount.
            Some(old) if self.is_mounted(path)? => return overwrite(old, content),
            old => old,
        };
        self.replace(path, |above, name| {
            let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut new = File::from(openat(above, name, flags, Mode::RUSR | Mode::WUSR)?);
            self.write(&new, content, size).and_then(|()| approve())?;
            match old.filter(|_| self.is_bound && path.as_os_str().is_empty()) {
                Some(old) => new.rewind().and_then(|()| overwrite(old, &mut new)).map(|()| false),
                None => attributes.finish(&new, xattrs).map(|()| true),
            }
        })
    }

    /// Leaves holes for zeros.
    fn write(&self, file: &File, content: &mut dyn Read, size: u64) -> io::Result<()> {
        let length_at = |offset: u64| usize::try_from(size - offset).map_or(CHUNK, |rest| rest.min(CHUNK));
        let (mut buffer, mut ends_in_hole) = (vec![0; length_at(0)], false);
        for offset in (0..size).step_by(CHUNK) {
            let chunk = &mut buffer[..length_at(offset)];
            content.read_exact(chunk)?;
            ends_in_hole = chunk.iter().all(|byte| *byte == 0);
            if !ends_in_hole {
                (self.budget)(file, chunk.len() as u64)?;
                file.write_all_at(chunk, offset)?;
            }
            if offset > 0 && offset.is_multiple_of(WRITE_BACK) {
                start_write_back(file);
            }
        }
        if ends_in_hole { file.set_len(size) } else { Ok(()) }
    }

    /// Makes an entry under a temporary name, and renames it if `make` returns true.
    fn replace(&self, path: &Path, make: impl FnOnce(&File, &Path) -> io::Result<bool>) -> io::Result<()> {
        let ((above, name), new) = (self.locate(path)?, OsStr::new(&self.partial));
        refuse_kernels(&above)?;
        let _ = unlink(&above, new);
        (self.budget)(&above, ENTRY_BYTES)?;
        let made = make(&above, Path::new(new))
            .and_then(|renames| if renames { Ok(renameat(&above, new, &above, name)?) } else { Ok(()) });
        let _ = unlink(&above, new);
        made
    }

    fn is_mounted(&self, path: &Path) -> io::Result<bool> {
        let ((above, name), flags) = (self.locate(path)?, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC);
        Ok(matches!(openat2(above, name, flags, Mode::empty(), ResolveFlags::NO_XDEV), Err(Errno::XDEV)))
    }

    /// Removes an entry, unless it is a directory with content.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let (above, name) = self.locate(path)?;
        match unlink(&above, name) {
            Err(Errno::NOTEMPTY | Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// Makes the writes to the top's file system durable.
    pub fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(reopened(&self.parent))?)?)
    }
}

fn unlink(directory: &File, name: &OsStr) -> Result<(), Errno> {
    match unlinkat(directory, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => unlinkat(directory, name, AtFlags::REMOVEDIR),
        other => other,
    }
}
