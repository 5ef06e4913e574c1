//! The resources that CRIU treats as external, because runc creates them: bind mounts, cgroups, and tmpfs mounts that
//! are empty or hold only runc's devices and links. Mounts over [masked] paths are skipped entirely.
//!
//! CRIU spends about 3 ms to dump each tmpfs, and again to restore it. So the source names each by a key, and the
//! target maps each key to a mount that it has prepared. Both sides derive the keys here.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use oci_spec::runtime::{Mount, Spec};
use procfs::process::{MountInfo, Process};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use crate::masked;

/// The maximum number of rounds, 1 ms apart, in which the processes of a cgroup are listed and killed.
const KILLS: usize = 1000;

/// One external mount for CRIU: (mount point, key) at the source, (key, path) at the target.
pub type Pair = (String, String);

/// The key that identifies an external mount in CRIU's images.
#[must_use]
pub fn key(mount_point: &Path) -> String {
    format!("godwit{}", mount_point.display())
}

/// A container's mounts or cgroups cannot be read from `/proc`.
#[derive(Debug, thiserror::Error)]
#[error("inspect process {pid} of the container")]
pub struct Unseen {
    /// The host pid of the inspected process.
    pub pid: i32,
    #[source]
    cause: procfs::ProcError,
}

/// The mounts that the source's dump omits because the target recreates them: [`Dump`]'s `external` and `skipped`.
///
/// [`Dump`]: godwit_checkpoint::criu::Dump
///
/// # Errors
/// [`Unseen`] if the process to dump is gone.
pub fn left_out(pid: u32, spec: &Spec) -> Result<(Vec<String>, Vec<String>), Unseen> {
    let external = ContainerView::by(pid.cast_signed())?.left_out(spec);
    let external = external.into_iter().map(|(path, key)| format!("mnt[{path}]:{key}")).collect();
    // Skip read-only mounts of single files such as `/proc/sysrq-trigger`: not every host has them, and no process keeps them
    // open.
    let is_file = |path: &&String| Path::new(&format!("/proc/{pid}/root{path}")).is_file();
    let files = masked::read_only(spec).iter().filter(is_file);
    Ok((external, masked::paths(spec).iter().chain(files).cloned().collect()))
}

/// A tmpfs mount of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tmpfs {
    /// The mount point inside the container.
    pub mount_point: PathBuf,
    /// Whether the superblock is read-only.
    pub read_only: bool,
    /// The mount options, such as `size=65536k,mode=755`.
    pub data: String,
}

/// The mounts of a container as a process in it sees them.
#[derive(Clone, Debug)]
pub struct ContainerView {
    pub(crate) pid: i32,
    pub(crate) mounts: Vec<MountInfo>,
    /// The cgroup paths by controller; the key is empty for cgroup v2.
    cgroups: BTreeMap<String, String>,
}

impl ContainerView {
    /// Reads the mounts and cgroups of `pid`, which may be any process of the container.
    ///
    /// # Errors
    /// [`Unseen`] if the process has exited.
    pub fn by(pid: i32) -> Result<Self, Unseen> {
        let see = || {
            let process = Process::new(pid)?;
            Ok((process.mountinfo()?.0, process.cgroups()?.0))
        };
        let (mounts, groups) = see().map_err(|cause| Unseen { pid, cause })?;
        let named = |group: procfs::ProcessCGroup| {
            (group.controllers.join(",").trim_start_matches("name=").to_owned(), group.pathname)
        };
        let mut cgroups: BTreeMap<String, String> = groups.into_iter().map(named).collect();
        // On a hybrid host the cgroup v2 hierarchy controls nothing, and runc does not mount it.
        if cgroups.len() > 1 {
            cgroups.remove("");
        }
        Ok(Self { pid, mounts, cgroups })
    }

    /// The container's cgroup directories on the host.
    #[must_use]
    pub fn cgroups(&self) -> Vec<PathBuf> {
        self.cgroups.iter().map(|(controller, path)| on_host(controller, path)).collect()
    }

    /// The container's cgroup directories without root cgroups, which it shares with other processes.
    pub(crate) fn own_cgroups(&self) -> Vec<PathBuf> {
        let own = self.cgroups.iter().filter(|(_, path)| *path != "/");
        own.map(|(controller, path)| on_host(controller, path)).collect()
    }

    /// Moves a process into the container's cgroups.
    ///
    /// # Errors
    /// If a `cgroup.procs` file cannot be written.
    pub fn take_in(&self, pid: u32) -> io::Result<()> {
        self.cgroups().into_iter().try_for_each(|cgroup| fs::write(cgroup.join("cgroup.procs"), pid.to_string()))
    }

    /// The container's processes: those that are in all of its cgroups. Under cgroup v1 the container may share the cgroups of
    /// some controllers with the engine.
    #[must_use]
    pub fn inside(&self) -> BTreeSet<i32> {
        self.own_cgroups().iter().map(|cgroup| inside(cgroup)).reduce(|all, one| &all & &one).unwrap_or_default()
    }

    /// Kills every process in the container's cgroups, including tasks that CRIU has only partly restored.
    pub fn kill(&self) {
        let own = self.own_cgroups();
        // `cgroup.kill` of cgroup v2 kills all processes atomically.
        if own.iter().any(|cgroup| fs::write(cgroup.join("cgroup.kill"), "1").is_ok()) {
            return;
        }
        // A process that is forked during one round is killed in the next.
        for _ in 0..KILLS {
            let inside = self.inside();
            if inside.is_empty() {
                return;
            }
            for pid in inside {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// The container's tmpfs mounts, except masks, mounts of only a part of a tmpfs, and bind mounts from the host such as a
    /// Kubernetes Secret.
    #[must_use]
    pub fn tmpfs(&self, spec: &Spec) -> Vec<Tmpfs> {
        let masked = masked::paths(spec);
        let bound: Vec<PathBuf> = binds(spec).map(|mount| self.resolve(mount.destination()).into()).collect();
        let whole =
            |mount: &&MountInfo| mount.fs_type == "tmpfs" && mount.root == "/" && !bound.contains(&mount.mount_point);
        let hides = |mount: &MountInfo| masked.iter().any(|path| mount.mount_point == Path::new(path));
        self.mounts
            .iter()
            .filter(whole)
            .filter(|mount| !hides(mount))
            .map(|mount| Tmpfs::of(mount, mount_label(spec)))
            .collect()
    }

    /// The external mounts of the source's dump, as (mount point, key).
    fn left_out(&self, spec: &Spec) -> Vec<Pair> {
        let bound = binds(spec).map(|mount| (self.resolve(mount.destination()), key(mount.destination())));
        let mut left_out: Vec<PathBuf> = self.cgroup_mounts(spec).map(|(mount_point, ..)| mount_point).collect();
        let made = [Path::new("/dev"), Path::new("/sys/fs/cgroup")];
        let kept = |tmpfs: &Tmpfs| made.contains(&tmpfs.mount_point.as_path()) || self.is_empty(&tmpfs.mount_point);
        left_out.extend(self.tmpfs(spec).into_iter().filter(kept).map(|tmpfs| tmpfs.mount_point));
        bound.chain(left_out.into_iter().map(|path| (path.display().to_string(), key(&path)))).collect()
    }

    /// The mount point of a destination that may lead through symbolic links, as `/var/run` does.
    pub(crate) fn resolve(&self, destination: &Path) -> String {
        let resolve = || {
            let root = fs::File::open(format!("/proc/{}/root", self.pid)).ok()?;
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            let found = openat2(root, destination, flags, Mode::empty(), ResolveFlags::IN_ROOT).ok()?;
            fs::read_link(format!("/proc/self/fd/{}", found.as_raw_fd())).ok()
        };
        let is_mounted = |path: &Path| self.mounts.iter().any(|mount| mount.mount_point == path);
        let resolved = if is_mounted(destination) { None } else { resolve().filter(|path| is_mounted(path)) };
        resolved.as_deref().unwrap_or(destination).display().to_string()
    }

    /// Whether the destination of a bind no longer leads to a mount, so that the dump cannot name that as external.
    #[must_use]
    pub fn is_displaced(&self, destination: &str) -> bool {
        let is_mounted = |path: &str| self.mounts.iter().any(|mount| mount.mount_point == Path::new(path));
        // The mount table escapes these characters, and omits the mounts outside a chroot.
        let is_listed = !destination.contains([' ', '\t', '\n', '\\']) && is_mounted("/proc");
        is_listed && !is_mounted(&self.resolve(destination.as_ref()))
    }

    /// A mount that the bundle does not ask for, and that no restore would therefore find.
    #[must_use]
    pub fn unlisted_mount(&self, spec: &Spec) -> Option<PathBuf> {
        let listed = of_kind(spec, |_| true).map(|mount| self.resolve(mount.destination()));
        let listed = BTreeSet::from_iter(
            listed.chain(masked::paths(spec).iter().cloned()).chain(["/".to_owned()]).map(PathBuf::from),
        );
        let trees = || masked::read_only(spec).iter().map(String::as_str).chain(["/sys/fs/cgroup"]);
        // The mount table escapes some characters.
        let is_known = |at: &Path| {
            listed.contains(at) || trees().any(|tree| at.starts_with(tree)) || at.to_string_lossy().contains('\\')
        };
        self.mounts.iter().map(|mount| &mount.mount_point).find(|at| !is_known(at)).cloned()
    }

    /// The external mounts of the target's restore, as (key, host path). [`volumes`] and each [`ContainerView::tmpfs`] are
    /// expected under `below`, in the directories that [`folder`] names.
    #[must_use]
    pub fn prepared(&self, spec: &Spec, below: &Path) -> Vec<Pair> {
        let give = |mount_point: &Path, path: PathBuf| (key(mount_point), path.display().to_string());
        let files = sources(spec, |mount| !follows(mount));
        let mut prepared: Vec<Pair> = files.map(|(to, from)| give(to, real(from))).collect();
        if let Some(all) = volumes(spec) {
            let inside = |from: &Path| folder(below, &all).join(from.strip_prefix(&all).unwrap_or(from));
            prepared.extend(sources(spec, follows).map(|(to, from)| give(to, inside(&real(from)))));
        }
        prepared.extend(self.cgroup_mounts(spec).map(|(mount_point, path)| give(&mount_point, path)));
        let tmpfs = self.tmpfs(spec);
        prepared.extend(tmpfs.iter().map(|one| give(&one.mount_point, folder(below, &one.mount_point))));
        prepared
    }

    /// The container's cgroup mounts, as (mount point, host directory).
    fn cgroup_mounts<'a>(&'a self, spec: &'a Spec) -> impl Iterator<Item = (PathBuf, PathBuf)> + 'a {
        let mounts = of_kind(spec, |mount| mount.typ().as_deref() == Some("cgroup"));
        mounts.flat_map(|mount| {
            // cgroup v2 has a single hierarchy, mounted directly at the destination.
            let at = |controller: &str| match controller {
                "" => mount.destination().clone(),
                _ => mount.destination().join(controller),
            };
            self.cgroups.iter().map(move |(controller, path)| (at(controller), on_host(controller, path)))
        })
    }

    fn is_empty(&self, mount_point: &Path) -> bool {
        let inside = mount_point.strip_prefix("/").unwrap_or(mount_point);
        let path = Path::new("/proc").join(self.pid.to_string()).join("root").join(inside);
        fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
    }
}

impl Tmpfs {
    fn of(mount: &MountInfo, label: Option<&str>) -> Self {
        let wanted = ["size", "mode", "nr_inodes", "uid", "gid"];
        let options = mount.super_options.iter().filter(|(name, _)| wanted.contains(&name.as_str()));
        let data = options.filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?)));
        let mut data: Vec<String> = data.collect();
        // The label is quoted because commas separate its categories.
        data.extend(label.map(|label| format!("context=\"{label}\"")));
        data.sort_unstable();
        Self {
            mount_point: mount.mount_point.clone(),
            read_only: mount.super_options.contains_key("ro"),
            data: data.join(","),
        }
    }
}

/// The SELinux context that the engine gives the container's file systems, if it labels containers.
pub(crate) fn mount_label(spec: &Spec) -> Option<&str> {
    spec.linux().as_ref()?.mount_label().as_deref().filter(|label| !label.is_empty())
}

/// The directory under `below` in which the target prepares the mount for `mount_point`.
#[must_use]
pub fn folder(below: &Path, mount_point: &Path) -> PathBuf {
    // Escaping `%` first keeps the names of different mount points distinct.
    below.join(mount_point.display().to_string().replace('%', "%25").replace('/', "%2f"))
}

/// The deepest host directory that contains all of the container's volumes. A volume is a bind mount that is not private, so
/// later mounts inside it propagate into the container.
#[must_use]
pub fn volumes(spec: &Spec) -> Option<PathBuf> {
    let dirs = sources(spec, follows)
        .map(|(_, from)| real(from))
        .map(|from| from.parent().filter(|_| from.is_file()).unwrap_or(&from).to_owned());
    dirs.reduce(|all, one| all.components().zip(one.components()).take_while(|(a, b)| a == b).map(|(a, _)| a).collect())
}

/// A path without links, if it exists. Docker's path for a volume is a link.
fn real(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

/// Whether a bind mount is not private.
fn follows(mount: &Mount) -> bool {
    !mount.options().iter().flatten().any(|option| option.ends_with("private"))
}

fn sources(spec: &Spec, is: impl Fn(&Mount) -> bool) -> impl Iterator<Item = (&PathBuf, &PathBuf)> {
    binds(spec).filter(move |mount| is(mount)).filter_map(|mount| Some((mount.destination(), mount.source().as_ref()?)))
}

fn binds(spec: &Spec) -> impl Iterator<Item = &Mount> {
    of_kind(spec, |mount| {
        let options = mount.options().as_deref().unwrap_or_default();
        mount.typ().as_deref() == Some("bind") || options.iter().any(|option| option == "bind" || option == "rbind")
    })
}

fn of_kind(spec: &Spec, is: impl Fn(&Mount) -> bool) -> impl Iterator<Item = &Mount> {
    spec.mounts().as_deref().unwrap_or_default().iter().filter(move |mount| is(mount))
}

/// The pids in a cgroup, without those outside of this pid namespace, which the kernel lists as 0.
fn inside(cgroup: &Path) -> BTreeSet<i32> {
    let numbers = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    numbers.lines().filter_map(|number| number.parse().ok()).filter(|pid| *pid > 0).collect()
}

fn on_host(controller: &str, path: &str) -> PathBuf {
    Path::new("/sys/fs/cgroup").join(controller).join(path.trim_start_matches('/'))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use super::*;

    const MOUNTS: &str = "\
100 99 0:50 / / rw,relatime - overlay overlay rw,lowerdir=/l
101 100 0:51 / /proc rw,nosuid - proc proc rw
102 100 0:52 / /dev rw,nosuid - tmpfs tmpfs rw,size=65536k,mode=755
103 102 0:53 / /dev/shm rw,nosuid - tmpfs shm rw,size=65536k
104 100 0:54 / /sys/fs/cgroup rw,nosuid - tmpfs tmpfs rw,mode=755
105 104 0:55 /docker/4711 /sys/fs/cgroup/memory ro,nosuid - cgroup cgroup rw,memory
106 101 0:52 /null /proc/kcore rw,nosuid - tmpfs tmpfs rw,size=65536k,mode=755
107 101 0:56 / /proc/acpi ro,relatime - tmpfs tmpfs ro
109 100 0:57 / /run/lock ro,relatime - tmpfs tmpfs ro
108 100 8:1 /volumes/v /data rw,relatime - ext4 /dev/vda rw
";

    fn spec() -> Spec {
        let mounts = r#"{"ociVersion":"1.0.2","root":{"path":"/r"},"linux":{"maskedPaths":["/proc/acpi","/proc/kcore"]},"mounts":[
            {"destination":"/proc","type":"proc","source":"proc"},
            {"destination":"/dev","type":"tmpfs","source":"tmpfs"},
            {"destination":"/sys/fs/cgroup","type":"cgroup","source":"cgroup"},
            {"destination":"/etc/hosts","type":"bind","source":"/h/hosts","options":["rbind","rprivate"]},
            {"destination":"/data","type":"bind","source":"/volumes/v/_data","options":["rbind"]},
            {"destination":"/named","type":"bind","source":"/volumes/w/_data","options":["rbind"]}]}"#;
        serde_json::from_str(mounts).expect("a spec")
    }

    fn seen(cgroups: &[(&str, &str)]) -> ContainerView {
        let mounts = MOUNTS.lines().map(|line| MountInfo::from_line(line).expect("a mount")).collect();
        // No process has this pid, so no tmpfs can be listed and found empty.
        ContainerView {
            pid: -1,
            mounts,
            cgroups: cgroups.iter().map(|(c, p)| ((*c).to_owned(), (*p).to_owned())).collect(),
        }
    }

    #[test]
    fn the_target_gives_what_the_source_leaves_out() {
        let (spec, seen) = (spec(), seen(&[("memory", "/docker/4711"), ("cpu,cpuacct", "/docker/4711")]));
        let left_out = seen.left_out(&spec);
        let paths: Vec<&str> = left_out.iter().map(|(path, _)| path.as_str()).collect();
        assert_eq!(
            paths,
            [
                "/etc/hosts",
                "/data",
                "/named",
                "/sys/fs/cgroup/cpu,cpuacct",
                "/sys/fs/cgroup/memory",
                "/dev",
                "/sys/fs/cgroup"
            ],
            "what is not known to be empty travels"
        );
        let prepared: BTreeMap<String, String> = seen.prepared(&spec, Path::new("/m")).into_iter().collect();
        for (path, key) in &left_out {
            assert!(prepared.contains_key(key), "{path}");
        }
        assert_eq!(prepared["godwit/etc/hosts"], "/h/hosts");
        assert_eq!(prepared["godwit/data"], "/m/%2fvolumes/v/_data");
        assert_eq!(prepared["godwit/named"], "/m/%2fvolumes/w/_data");
        assert_eq!(prepared["godwit/sys/fs/cgroup/memory"], "/sys/fs/cgroup/memory/docker/4711");
        assert_eq!(prepared["godwit/dev/shm"], "/m/%2fdev%2fshm");
    }

    #[test]
    fn of_the_second_version_of_cgroups_there_is_one_mount() {
        let seen = seen(&[("", "/system.slice/docker-4711.scope")]);
        let prepared: BTreeMap<String, String> = seen.prepared(&spec(), Path::new("/m")).into_iter().collect();
        assert_eq!(prepared["godwit/sys/fs/cgroup"], "/m/%2fsys%2ffs%2fcgroup", "a tmpfs, as the mounts above have it");
        assert_eq!(seen.cgroups(), [Path::new("/sys/fs/cgroup/system.slice/docker-4711.scope")]);
    }

    #[test]
    fn of_what_can_only_be_read_files_do_not_travel() {
        let linux = r#"{"maskedPaths":["/proc/kcore"],"readonlyPaths":["/proc/sys","/proc/version"]}"#;
        let spec = serde_json::from_str(&format!(r#"{{"ociVersion":"1.0.2","linux":{linux}}}"#)).expect("a spec");
        let (_, skipped) = left_out(std::process::id(), &spec).expect("it lives");
        assert_eq!(skipped, ["/proc/kcore", "/proc/version"]);
    }

    /// Needs root.
    #[test]
    fn nobody_in_a_containers_cgroups_survives_its_end_but_who_shares_only_some() {
        let ours = ContainerView::by(std::process::id().cast_signed()).expect("it lives");
        let name = format!("godwit-test-{}", std::process::id());
        let cgroups: Vec<PathBuf> = ours.cgroups().into_iter().map(|cgroup| cgroup.join(&name)).collect();
        cgroups.iter().for_each(|cgroup| fs::create_dir(cgroup).expect("root may make a cgroup"));
        let families = "read go; for i in 1 2 3; do (while :; do sleep 0.01; done) & done; wait";
        let mut first = Command::new("sh").args(["-c", families]).stdin(Stdio::piped()).spawn().expect("it starts");
        let pid = first.id().cast_signed();
        for cgroup in &cgroups {
            // Some controllers, such as cpuset, refuse processes until they are configured.
            let _ = fs::write(cgroup.join("cgroup.procs"), pid.to_string());
        }
        let mut neighbour = Command::new("sleep").arg("100").spawn().expect("it starts");
        if let [shared, _, ..] = &cgroups[..] {
            fs::write(shared.join("cgroup.procs"), neighbour.id().to_string()).expect("it moves there");
        }
        drop(first.stdin.take());
        while cgroups.iter().all(|cgroup| inside(cgroup).len() < 4) {
            thread::sleep(Duration::from_millis(1));
        }
        ContainerView::by(pid).expect("it lives").kill();
        assert_eq!(first.wait().expect("it has ended").signal(), Some(Signal::SIGKILL as i32));
        assert_eq!(neighbour.try_wait().expect("it is ours"), None, "the neighbour lives");
        neighbour.kill().and_then(|()| neighbour.wait()).expect("it is ours");
        for cgroup in &cgroups {
            assert!(inside(cgroup).is_empty(), "{}", cgroup.display());
            fs::remove_dir(cgroup).expect("nobody is in it");
        }
    }

    #[test]
    fn file_systems_in_memory_are_prepared_as_they_were_mounted() {
        let tmpfs = seen(&[]).tmpfs(&spec());
        let of = |path: &str| tmpfs.iter().find(|one| one.mount_point == Path::new(path)).expect("it is there");
        assert_eq!((of("/dev").data.as_str(), of("/dev").read_only), ("mode=755,size=65536k", false));
        assert!(of("/run/lock").read_only);
        assert_eq!(tmpfs.len(), 4, "what hides something is mounted by others");
    }

    #[test]
    fn prepared_file_systems_get_the_selinux_context_of_the_container() {
        let labelled = r#"{"ociVersion":"1.0.2","linux":{"mountLabel":"system_u:object_r:container_file_t:s0:c1,c2"}}"#;
        let tmpfs = seen(&[]).tmpfs(&serde_json::from_str(labelled).expect("a spec"));
        assert_eq!(tmpfs[0].data, r#"context="system_u:object_r:container_file_t:s0:c1,c2",mode=755,size=65536k"#);
    }
}
