//! A mount namespace for CRIU in which the host's files are hidden, so that a wrong path in the images leads nowhere.
//!
//! It does not hold code that runs in CRIU, which keeps `CAP_SYS_ADMIN` and sees the host's processes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::Criu;
use godwit_os::deadline::scaled;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chdir, pivot_root};

/// The libraries of CRIU and `tar`, and what they need to start.
const SYSTEM: [&str; 8] = [
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
    "/usr/local/lib",
    "/etc/ld.so.cache",
    "/etc/selinux/config",
    KERNEL_FEATURES,
];

/// What CRIU opens for writing. It finds SELinux by that file system.
const WRITABLE: [&str; 4] = ["/dev/null", "/dev/zero", "/dev/urandom", "/sys/fs/selinux"];

/// The programs that CRIU runs for the content of a tmpfs.
const HELPERS: [&str; 2] = ["tar", "gzip"];

/// CRIU's cache of the kernel's features, some of which it could not probe from inside.
const KERNEL_FEATURES: &str = "/run/criu.kdat";
const PROBING: Duration = Duration::from_secs(30);

/// `SYS_MODULE`, `SYS_RAWIO`, `SYS_BOOT`, `MAC_OVERRIDE`, `MAC_ADMIN`, `SYSLOG`, `PERFMON` and `BPF`.
const NEEDLESS_CAPABILITIES: u64 = 1 << 16 | 1 << 17 | 1 << 22 | 1 << 32 | 1 << 33 | 1 << 34 | 1 << 38 | 1 << 39;

const NONE: Option<&str> = None;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    ReadOnly,
    AsOnTheHost,
    /// CRIU restores volumes as slaves of this mount.
    Shared,
}

/// The namespace. It lasts as long as this value or CRIU.
pub(crate) struct Jail {
    namespace: File,
    program: PathBuf,
}

impl Jail {
    /// Makes a namespace with CRIU, the `given` paths and the directory of the `volumes`, each at its path on the host. `at` is a
    /// directory that it may use as a mount point.
    pub fn build(at: &Path, criu: &Criu, given: Vec<PathBuf>, volumes: Option<PathBuf>) -> io::Result<Self> {
        if !Path::new(KERNEL_FEATURES).exists() {
            criu.look_at_kernel(Instant::now() + scaled(PROBING)).map_err(io::Error::other)?;
        }
        let program = on_path(criu.program()).ok_or_else(|| io::Error::other("CRIU is not installed"))?;
        let programs = HELPERS.iter().filter_map(|name| on_path(name.as_ref())).chain([program.clone()]);
        let read_only = SYSTEM.iter().map(PathBuf::from).chain(programs).chain(criu.own_plugins());
        let mut paths: BTreeMap<_, _> = read_only.map(|path| (path, Access::ReadOnly)).collect();
        paths.extend(WRITABLE.iter().map(PathBuf::from).chain(given).map(|path| (path, Access::AsOnTheHost)));
        paths.retain(|path, _| path.exists() && volumes.as_ref().is_none_or(|all| !path.starts_with(all)));
        paths.extend(volumes.map(|all| (all, Access::Shared)));
        fs::create_dir_all(at)?;
        let built = std::thread::scope(|scope| scope.spawn(|| enter_new(at, &paths)).join());
        let _ = fs::remove_dir(at);
        Ok(Self { namespace: built.unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))?, program })
    }

    /// CRIU's absolute path, which is the same inside.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Puts CRIU into the namespace, and takes away the capabilities that neither it nor the container needs.
    pub fn confine(&self, criu: Criu, container_capabilities: u64) -> Criu {
        let mut namespaces = criu.namespaces().to_vec();
        namespaces.push(format!("/proc/self/fd/{}", self.namespace.as_raw_fd()).into());
        criu.in_namespaces(namespaces).without_capabilities(NEEDLESS_CAPABILITIES & !container_capabilities)
    }
}

/// Moves the calling thread into a new namespace with only these paths, parents first.
fn enter_new(root: &Path, paths: &BTreeMap<PathBuf, Access>) -> io::Result<File> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_SLAVE | MsFlags::MS_REC, NONE)?;
    mount(Some("jail"), root, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some("mode=700,size=16m"))?;
    for (path, access) in paths {
        let bound = bind(path, &root.join(path.strip_prefix("/").unwrap_or(path)), *access);
        bound.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
    }
    chdir(root)?;
    ["proc", "tmp"].into_iter().try_for_each(fs::create_dir_all)?;
    mount(Some("proc"), "proc", Some("proc"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC, NONE)?;
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    File::open("/proc/thread-self/ns/mnt")
}

fn bind(from: &Path, to: &Path, access: Access) -> io::Result<()> {
    if !to.exists() {
        fs::create_dir_all(to.parent().filter(|_| !from.is_dir()).unwrap_or(to))?;
        if !from.is_dir() {
            File::create(to)?;
        }
    }
    let with_submounts = if access == Access::ReadOnly { MsFlags::empty() } else { MsFlags::MS_REC };
    mount(Some(from), to, NONE, MsFlags::MS_BIND | with_submounts, NONE)?;
    Ok(match access {
        Access::ReadOnly => mount(NONE, to, NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, NONE),
        Access::Shared => mount(NONE, to, NONE, MsFlags::MS_SHARED, NONE),
        Access::AsOnTheHost => Ok(()),
    }?)
}

/// The file that execvp(3) would run.
fn on_path(program: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    std::env::split_paths(&path)
        .map(|directory| directory.join(program))
        .find(|file| file.is_absolute() && file.is_file())
}
