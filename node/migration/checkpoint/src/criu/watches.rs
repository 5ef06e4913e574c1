//! Resolves a container's inotify(7) watches to paths for CRIU. ASP.NET Core and `uvicorn --reload` use such watches.
//!
//! The kernel reports a watch by inode, and CRIU needs a path to restore it. CRIU tries to open the inode, which
//! overlayfs refuses, and then searches `/etc` and a few other directories (4.2, `criu/irmap.c`) while the tasks are
//! frozen. So the paths are found before the freeze and written to CRIU's irmap cache.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use prost::Message;
use rustix::fs::{major, minor};

use super::{Error, Tree};

/// The file name of the irmap cache in CRIU's work directory.
const KNOWN: &str = "irmap-cache";

/// `IMG_SERVICE_MAGIC` and `IRMAP_CACHE_MAGIC` of CRIU's `criu/include/magic.h`.
const MAGIC: [u32; 2] = [0x5510_5940, 0x5700_4059];

/// Timeout of the search for watched inodes. Walking a large image takes about 100 ms, or seconds on a slow disk; most programs
/// watch their working directory, which is searched first.
const SEARCH: Duration = Duration::from_secs(5);

/// `irmap_cache_entry` of CRIU's `images/fh.proto`.
#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(uint32, required, tag = "1")]
    device: u32,
    #[prost(uint64, required, tag = "2")]
    inode: u64,
    #[prost(bytes = "vec", required, tag = "3")]
    path: Vec<u8>,
}

/// The paths that the process tree of `first` watches in its root file system. CRIU can open inodes on other file systems itself.
///
/// # Errors
/// [`Error::Watch`] if a watched inode is not found. The container cannot be dumped then.
pub fn watched(first: u32) -> Result<Vec<PathBuf>, Error> {
    let root = root_of(first);
    let device = fs::metadata(&root).map_err(Error::system("stat the container's root file system"))?.dev();
    let mut watchers = BTreeMap::new();
    for pid in Tree::of(first)?.pids() {
        let here = marks(pid).into_iter().filter(|(on, _)| *on == as_in_kernel(device));
        watchers.extend(here.map(|(_, inode)| (inode, pid)));
    }
    let own = fs::read_link(format!("/proc/{first}/cwd")).unwrap_or_else(|_| "/".into());
    let until = Instant::now() + scaled(SEARCH);
    let places = [own, "/".into()].into_iter();
    let found = places.flat_map(|dir| search(&root, device, dir, &mut watchers, until)).collect();
    match watchers.into_values().next() {
        Some(pid) => Err(Error::Watch { pid }),
        None => Ok(found),
    }
}

/// Writes the watched paths to the irmap cache in CRIU's work directory.
pub(super) fn tell(first: u32, work: &Path) -> Result<(), Error> {
    let (root, watched) = (root_of(first), watched(first)?);
    if watched.is_empty() {
        return Ok(());
    }
    let mut known = MAGIC.map(u32::to_le_bytes).concat();
    for path in watched {
        // Skip a file that was deleted meanwhile: CRIU will report that it cannot dump the watch.
        let Ok(file) = fs::symlink_metadata(inside(&root, &path)) else { continue };
        let (device, path) = (as_in_kernel(file.dev()), path.into_os_string().into_vec());
        let entry = Entry { device, inode: file.ino(), path }.encode_to_vec();
        // The entry's length fits in a `u32`, because a path has at most 4096 bytes.
        known.extend(u32::try_from(entry.len()).unwrap_or(u32::MAX).to_le_bytes());
        known.extend(entry);
    }
    fs::write(work.join(KNOWN), known).map_err(Error::system("write CRIU's cache of watched paths"))
}

fn root_of(pid: u32) -> PathBuf {
    format!("/proc/{pid}/root").into()
}

/// Translates a path in the container to a path below `root` on the host.
fn inside(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// Converts a device number from the encoding of stat(2) to the kernel's internal one, which `fdinfo` shows.
fn as_in_kernel(device: u64) -> u32 {
    major(device) << 20 | minor(device)
}

/// The device and inode of each inotify watch of a process. Skips descriptors that are closed meanwhile.
fn marks(pid: u32) -> Vec<(u32, u64)> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let watches = |path: PathBuf| fs::read_link(path).is_ok_and(|kind| kind == Path::new("anon_inode:inotify"));
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let infos = descriptors
        .filter(|descriptor| watches(descriptor.path()))
        .filter_map(|descriptor| fs::read_to_string(process.join("fdinfo").join(descriptor.file_name())).ok());
    infos.flat_map(|info| info.lines().filter_map(mark).collect::<Vec<_>>()).collect()
}

/// Parses the device and inode in an `fdinfo` line such as `inotify wd:1 ino:201 sdev:37 mask:3c6 ignored_mask:0`.
fn mark(line: &str) -> Option<(u32, u64)> {
    let fields = line.strip_prefix("inotify ")?;
    let number = |name: &str| {
        let field = fields.split(' ').find_map(|field| field.strip_prefix(name))?;
        u64::from_str_radix(field, 16).ok()
    };
    Some((u32::try_from(number("sdev:")?).ok()?, number("ino:")?))
}

/// Searches below `dir`, on one file system, for the inodes in `wanted`. Removes those that it finds, and returns their paths.
fn search(root: &Path, device: u64, dir: PathBuf, wanted: &mut BTreeMap<u64, u32>, until: Instant) -> Vec<PathBuf> {
    let inode = |path: &Path| {
        let file = fs::symlink_metadata(inside(root, path)).ok().filter(|file| file.dev() == device);
        file.map(|file| file.ino())
    };
    // Search breadth first: programs rarely watch only a deep directory.
    let (mut found, mut directories) = (Vec::new(), VecDeque::from([dir]));
    while let Some(dir) = directories.pop_front()
        && !wanted.is_empty()
        && Instant::now() < until
    {
        // Skip a directory on which another file system is mounted.
        let Some(number) = inode(&dir) else { continue };
        if wanted.remove(&number).is_some() {
            // CRIU strips the leading slash and needs a non-empty rest, so the root is written as `/.`.
            found.push(if dir == Path::new("/") { "/.".into() } else { dir.clone() });
        }
        for entry in fs::read_dir(inside(root, &dir)).into_iter().flatten().flatten() {
            let path = dir.join(entry.file_name());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push_back(path);
            } else if wanted.contains_key(&entry.ino()) && inode(&path) == Some(entry.ino()) {
                wanted.remove(&entry.ino());
                found.push(path);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    #[allow(unsafe_code)] // The test calls inotify through libc.
    fn what_a_process_watches_is_known_by_device_and_inode() {
        let dir = tempfile::tempdir().unwrap();
        let path = std::ffi::CString::new(dir.path().as_os_str().as_bytes()).unwrap();
        // SAFETY: `path` is NUL-terminated and outlives the call.
        let inotify = unsafe {
            let inotify = libc::inotify_init1(libc::IN_CLOEXEC);
            assert!(libc::inotify_add_watch(inotify, path.as_ptr(), libc::IN_CREATE) > 0);
            inotify
        };
        let known = fs::metadata(dir.path()).unwrap();
        let watched = (as_in_kernel(known.dev()), known.ino());
        assert!(marks(std::process::id()).contains(&watched), "{watched:x?}");
        // SAFETY: this test owns the descriptor, and does not use it again.
        unsafe { libc::close(inotify) };
        assert!(!marks(std::process::id()).contains(&watched));
    }

    #[test]
    fn files_and_directories_are_found_by_their_inodes_and_what_is_deleted_is_not() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let inode = |path: &str| fs::metadata(at(path)).unwrap().ino();
        fs::create_dir_all(at("app/pages/old")).unwrap();
        fs::write(at("app/settings.json"), "").unwrap();
        let mut wanted: BTreeMap<u64, u32> =
            ["", "app/pages", "app/settings.json"].into_iter().map(|path| (inode(path), 7)).collect();
        let deleted = inode("app/pages/old");
        wanted.insert(deleted, 8);
        fs::remove_dir(at("app/pages/old")).unwrap();

        let device = fs::metadata(root.path()).unwrap().dev();
        let found = search(root.path(), device, "/".into(), &mut wanted, Instant::now() + SEARCH);
        // Compare strings, because `/.` and `/` are equal as `Path`s.
        let mut found: Vec<_> = found.into_iter().map(PathBuf::into_os_string).collect();
        found.sort();
        assert_eq!(found, ["/.", "/app/pages", "/app/settings.json"]);
        assert_eq!(wanted, [(deleted, 8)].into());
    }
}
