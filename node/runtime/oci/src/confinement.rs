//! Checks in the kernel that restored tasks reach no further than those of a fresh container: security label, namespaces, and
//! every descriptor, mapping and directory that they hold.
//!
//! CRIU opens whatever the images name, as root and before the engine's masks apply, and the images come from another site.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;

use oci_spec::runtime::{Capability, Spec};
use parking_lot::Mutex;
use procfs::process::MountInfo;
use rustix::fs::{AtFlags, CWD, MemfdFlags, Statx, StatxFlags, memfd_create, statfs, statx};

use crate::foreign::{all_mounts, is_granted, may_mount};
use crate::masked;

/// The magic numbers of the kernel's own file systems: pipes, sockets, anonymous inodes, pidfds and AIO rings.
const INTERNAL: [u64; 5] = [0x5049_5045, 0x534f_434b, 0x0904_1934, 0x5049_4446, 0xa10a_10a1];

/// The magic number of hugetlbfs, shared by the kernel's internal mount for anonymous huge pages and the host's mounts.
const HUGETLBFS: u64 = 0x9584_58f6;

/// The maximum number of threads that inspect tasks in parallel.
const CHECKING_THREADS: usize = 4;

/// A file's device, by its major and minor number, and its inode number.
type Inode = (u32, u32, u64);

/// The inode that `maps` shows for anonymous memory.
const NO_FILE: Inode = (0, 0, 0);

/// The confinement of a freshly created container, against which restored tasks are checked.
pub(crate) struct Fresh<'a> {
    spec: &'a Spec,
    /// The mount that holds memfds and shared anonymous memory.
    shared_memory: u64,
    /// The engine's standard streams, by device and inode.
    streams: Vec<Inode>,
    /// Namespace rules: the kind, a namespace's identity, and whether a task must be in it (`true`) or outside it.
    namespaces: Vec<(&'static str, PathBuf, bool)>,
}

impl<'a> Fresh<'a> {
    /// Reads the confinement of the container's holder process. `host` is a process outside of all containers.
    pub fn of(spec: &'a Spec, holder: i32, host: i32) -> io::Result<Self> {
        let memory = memfd_create("godwit", MemfdFlags::CLOEXEC)?;
        let shared_memory = statx(memory.as_fd(), "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?.stx_mnt_id;
        let streams = (0..3).filter_map(|fd| look(CWD, Path::new(&format!("/proc/{holder}/fd/{fd}"))).ok());
        let mut namespaces = Vec::new();
        for kind in ["ipc", "mnt", "net", "pid", "user", "uts"] {
            let [given, hosts] = [holder, host].map(|pid| fs::read_link(format!("/proc/{pid}/ns/{kind}")));
            let (Ok(given), Ok(hosts)) = (given, hosts) else { continue };
            // In a user namespace of its own a task has every capability.
            if kind == "user" && !may_mount(spec) {
                namespaces.push((kind, given, true));
            } else if given != hosts {
                namespaces.push((kind, hosts, false));
            }
        }
        Ok(Self { spec, shared_memory, streams: streams.map(|file| identity(&file)).collect(), namespaces })
    }

    /// Checks stopped tasks. The error names the first namespace, label or open file that exceeds the confinement.
    pub fn check(&self, tasks: impl Iterator<Item = u32>) -> Result<(), String> {
        let (mut views, mut viewers) = (BTreeMap::new(), Vec::new());
        for pid in tasks {
            // A zombie has no namespaces or open files.
            let Ok(namespace) = fs::read_link(format!("/proc/{pid}/ns/mnt")) else { continue };
            if let Entry::Vacant(new) = views.entry(namespace.clone()) {
                new.insert(View::of(&all_mounts(pid).map_err(|error| uninspectable(pid, &error))?, self.spec));
            }
            viewers.push((pid, namespace));
        }
        let check = |(pid, namespace): &(u32, PathBuf)| match self.excess(*pid, &views[namespace]) {
            Ok(None) => Ok(()),
            Ok(Some(excess)) => Err(format!("process {pid} has {excess}")),
            Err(error) => Err(uninspectable(*pid, &error)),
        };
        // Check in parallel: each process with many libraries adds 1-2 ms of downtime.
        let mut shares = viewers.chunks(viewers.len().div_ceil(CHECKING_THREADS).max(1));
        thread::scope(|scope| {
            let own = shares.next().unwrap_or_default();
            let others: Vec<_> = shares.map(|share| scope.spawn(move || share.iter().try_for_each(check))).collect();
            own.iter().try_for_each(check)?;
            others.into_iter().try_for_each(|other| other.join().unwrap_or_else(|_| Err("a thread panicked".into())))
        })
    }

    fn excess(&self, pid: u32, view: &View) -> io::Result<Option<String>> {
        let process = PathBuf::from(format!("/proc/{pid}"));
        for (kind, namespace, is_required) in &self.namespaces {
            if (fs::read_link(process.join("ns").join(kind))? == *namespace) != *is_required {
                return Ok(Some(format!("another {kind} namespace")));
            }
        }
        let names =
            |directory: &Path| fs::read_dir(directory)?.map(|it| Ok(it?.file_name())).collect::<io::Result<Vec<_>>>();
        if let Some(link) = self.foreign_mapping(&process, view)? {
            return outside(&link);
        }
        let mut links = vec![(names(&process.join("fd"))?, process.join("fd")), (vec!["exe".into()], process.clone())];
        for thread in names(&process.join("task"))?.into_iter().map(|id| process.join("task").join(id)) {
            if let Some(label) = self.wrong_label(&thread) {
                return Ok(Some(format!("the security label `{label}`")));
            }
            links.push((vec!["cwd".into(), "root".into()], thread));
        }
        for (names, directory) in links {
            let open = fs::File::open(&directory)?;
            for name in names {
                let link = directory.join(&name);
                let file = look(&open, name.as_ref())?;
                if !self.may_hold(&link, &file, view)? && !is_own_namespace(&process, &file) {
                    return outside(&link);
                }
            }
        }
        Ok(None)
    }

    /// The link in `map_files` of the first mapping whose file a process may not hold.
    ///
    /// A private mapping only reads its file. So it needs no second look if that very inode was accepted in this view: forked
    /// processes map the same libraries thousands of times.
    fn foreign_mapping(&self, process: &Path, view: &View) -> io::Result<Option<PathBuf>> {
        let (maps, directory) = (fs::read(process.join("maps"))?, process.join("map_files"));
        let accepted = || view.mapped.lock();
        for line in maps.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let Mapping { name, is_private, inode } = Mapping::parse(line).ok_or(io::ErrorKind::InvalidData)?;
            if inode == NO_FILE || is_private && !self.may_reopen_mappings() && accepted().contains(&inode) {
                continue;
            }
            let link = directory.join(name);
            let file = look(CWD, &link)?;
            if !self.may_hold(&link, &file, view)? {
                return Ok(Some(link));
            }
            // The numbers in `maps` are ambiguous on btrfs and on some overlays. `statx` then shows others.
            if identity(&file) == inode {
                accepted().insert(inode);
            }
        }
        Ok(None)
    }

    /// Whether tasks may open their `map_files`, which leads to each mapping's own mount.
    fn may_reopen_mappings(&self) -> bool {
        may_mount(self.spec) || is_granted(self.spec, Capability::CheckpointRestore)
    }

    fn may_hold(&self, link: &Path, file: &Statx, view: &View) -> io::Result<bool> {
        if file.stx_mnt_id == self.shared_memory || self.streams.contains(&identity(file)) {
            return Ok(true);
        }
        if !view.mounts.contains(&file.stx_mnt_id) {
            let kind = u64::try_from(statfs(link)?.f_type).unwrap_or(0);
            return Ok(INTERNAL.contains(&kind) || (kind == HUGETLBFS && file.stx_nlink == 0));
        }
        // Masked paths lie only on virtual file systems, whose major device number is 0.
        if file.stx_dev_major != 0 || !view.masked.contains(&file.stx_mnt_id) {
            return Ok(true);
        }
        let path = fs::read_link(link)?;
        let is_below = |paths: &[String]| paths.iter().any(|hidden| path.starts_with(hidden));
        // The link's own mode says whether the descriptor can write.
        let writes = || fs::symlink_metadata(link).is_ok_and(|link| link.mode() & 0o222 == 0o200);
        let is_barred = is_below(masked::paths(self.spec)) || (is_below(masked::read_only(self.spec)) && writes());
        Ok(!is_barred)
    }

    /// A thread's AppArmor profile or SELinux label, if it differs from the one that the engine assigns.
    fn wrong_label(&self, thread: &Path) -> Option<String> {
        let (module, wanted) =
            crate::restore::confinement(self.spec)?.split_once(':').map(|(a, b)| (a.to_owned(), b.to_owned()))?;
        if wanted.is_empty() {
            return None;
        }
        let own = fs::read_to_string(thread.join("attr").join(module).join("current"));
        let label = own.or_else(|_| fs::read_to_string(thread.join("attr/current"))).unwrap_or_default();
        // AppArmor appends the profile's mode.
        (label.split([' ', '\n', '\0']).next() != Some(&wanted)).then(|| label.trim_end().to_owned())
    }
}

/// The mounts of a mount namespace, by id.
struct View {
    mounts: BTreeSet<u64>,
    /// The mounts that may hold a file at or below a masked or read-only path.
    masked: BTreeSet<u64>,
    /// The files whose mappings were accepted.
    mapped: Mutex<BTreeSet<Inode>>,
}

impl View {
    /// The root file system counts as masked only if a masked path lies on it, and not in `/proc` or another mount.
    fn of(mounts: &[MountInfo], spec: &Spec) -> Self {
        let paths = || masked::paths(spec).iter().chain(masked::read_only(spec)).map(Path::new);
        let is_root = |mount: &MountInfo| mount.mount_point == Path::new("/");
        let is_on_root = |path: &Path| {
            let is_above = |mount: &&MountInfo| mount.mount_point != path && path.starts_with(&mount.mount_point);
            mounts.iter().filter(is_above).all(is_root)
        };
        let root_is_masked = paths().any(is_on_root);
        let id = |mount: &MountInfo| u64::from(mount.mnt_id.unsigned_abs());
        let masked = mounts.iter().filter(|mount| root_is_masked || !is_root(mount));
        Self { mounts: mounts.iter().map(id).collect(), masked: masked.map(id).collect(), mapped: Mutex::default() }
    }
}

/// A line of `/proc/PID/maps`.
#[derive(Debug, PartialEq, Eq)]
struct Mapping {
    /// Its name in `map_files`.
    name: String,
    is_private: bool,
    inode: Inode,
}

impl Mapping {
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ').map(|field| str::from_utf8(field).ok());
        let (range, permissions) = (fields.next()??.split_once('-')?, fields.next()??);
        let (device, number) = (fields.nth(1)??.split_once(':')?, fields.next()??.parse().ok()?);
        let (start, end) = (u64::from_str_radix(range.0, 16).ok()?, u64::from_str_radix(range.1, 16).ok()?);
        let inode = (u32::from_str_radix(device.0, 16).ok()?, u32::from_str_radix(device.1, 16).ok()?, number);
        Some(Self { name: format!("{start:x}-{end:x}"), is_private: permissions.ends_with('p'), inode })
    }
}

fn outside(link: &Path) -> io::Result<Option<String>> {
    Ok(Some(format!("{} open, outside of its root and volumes", fs::read_link(link)?.display())))
}

/// Whether a file is one of the process's namespaces, which it can open in `/proc/self/ns` at any time.
fn is_own_namespace(process: &Path, file: &Statx) -> bool {
    let mut namespaces = fs::read_dir(process.join("ns")).into_iter().flatten().flatten();
    namespaces.any(|own| look(CWD, &own.path()).is_ok_and(|own| identity(&own) == identity(file)))
}

fn uninspectable(pid: u32, error: &io::Error) -> String {
    format!("process {pid} cannot be inspected: {error}")
}

fn look(directory: impl AsFd, link: &Path) -> io::Result<Statx> {
    Ok(statx(directory, link, AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID | StatxFlags::INO | StatxFlags::NLINK)?)
}

const fn identity(file: &Statx) -> Inode {
    (file.stx_dev_major, file.stx_dev_minor, file.stx_ino)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::masked::tests::apart;

    /// Needs root. A task in its own mount namespace stands in for a container.
    #[test]
    fn a_task_with_a_descriptor_or_namespace_beyond_its_container_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path().display();
        let linux =
            json!({ "maskedPaths": ["/proc/version"], "readonlyPaths": ["/proc/self/../sys", format!("{at}/ro")] });
        let spec = serde_json::from_value(json!({ "ociVersion": "1.0.2", "linux": linux })).unwrap();
        let (mut holder, me) = (apart(""), std::process::id());
        let fresh = Fresh::of(&spec, holder.id().cast_signed(), me.cast_signed()).unwrap();
        let cases = [
            (format!("mount -t tmpfs t {at}; mkdir {at}/ro; : >{at}/ro/f; exec 3>{at}/own 4<{at}/ro/f"), ""),
            (format!("exec 3</proc/{me}/root/etc/passwd"), "/etc/passwd open"),
            (format!("cd /proc/{me}/root/etc"), "/etc open"),
            (
                format!("cp /proc/{me}/root/lib/*/libm.so.6 {at}; export LD_PRELOAD=/proc/{me}/root{at}/libm.so.6"),
                "libm.so.6 open",
            ),
            ("exec 3</proc/version".to_owned(), "/proc/version open"),
            (format!("mount -t tmpfs t {at}; mkdir {at}/ro; exec 3>{at}/ro/f"), "/ro/f open"),
        ];
        for (script, excess) in cases {
            let mut task = apart(&format!("exec 0</dev/null 2>/dev/null; {script}"));
            while fs::read_to_string(format!("/proc/{}/wchan", task.id())).is_ok_and(|at| !at.contains("sleep")) {
                thread::yield_now();
            }
            let found = fresh.check([task.id()].into_iter()).err().unwrap_or_default();
            task.kill().and_then(|()| task.wait()).unwrap();
            assert!(found.contains(excess) && found.is_empty() == excess.is_empty(), "{script}: {found}");
        }
        assert!(fresh.check([me].into_iter()).unwrap_err().contains("another mnt namespace"));
        holder.kill().and_then(|()| holder.wait()).unwrap();
    }
}
