//! Detects mounts in a restored container that the target's engine did not create.
//!
//! CRIU mounts whatever the images list, with full privileges, and the images come from another site. A container that
//! may not mount anything itself must have only the equivalents of its holder's mounts.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns, unshare};
use oci_spec::runtime::{Capability, Spec};
use procfs::FromRead;
use procfs::process::{MountInfo, MountInfos, Process};

use crate::external::ContainerView;

/// Returns the first foreign mount point of the restored, still frozen `tasks`. `given` is the holder's view, and `made` is the
/// host directory with the mounts prepared for the restore.
///
/// # Errors
/// If the mounts cannot be read from `/proc`.
pub fn find(
    given: &ContainerView,
    spec: &Spec,
    made: &Path,
    tasks: impl Iterator<Item = u32>,
) -> io::Result<Option<PathBuf>> {
    if may_mount(spec) {
        return Ok(None);
    }
    let made = fs::canonicalize(made).unwrap_or_else(|_| made.to_owned());
    let hosts = hosts(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?), &made);
    let mut views = BTreeSet::new();
    for pid in tasks {
        // A zombie has no mount namespace.
        let Ok(view) = fs::read_link(format!("/proc/{pid}/ns/mnt")) else { continue };
        if !views.insert(view) {
            continue;
        }
        let mut unknown = all_mounts(pid)?;
        unknown.retain(|mount| !is_among(mount, &given.mounts, &hosts));
        if !unknown.is_empty() {
            // Reread the holder's mounts: a new host mount inside a volume propagates into the container.
            let now = mounts(given.pid)?;
            unknown.retain(|mount| !is_among(mount, &now, &hosts));
        }
        if let Some(foreign) = unknown.into_iter().next() {
            return Ok(Some(foreign.mount_point));
        }
    }
    Ok(None)
}

/// Whether the container may mount file systems itself: its bounding set has `CAP_SYS_ADMIN`.
pub(crate) fn may_mount(spec: &Spec) -> bool {
    is_granted(spec, Capability::SysAdmin)
}

/// Whether the container's bounding set has a capability.
pub(crate) fn is_granted(spec: &Spec, capability: Capability) -> bool {
    let capabilities = spec.process().as_ref().and_then(|process| process.capabilities().as_ref());
    let bounding = capabilities.and_then(|capabilities| capabilities.bounding().as_ref());
    bounding.is_some_and(|bounding| bounding.contains(&capability))
}

/// The mounts of a process's namespace. Its own `mountinfo` lacks those outside of a chroot.
pub(crate) fn all_mounts(pid: u32) -> io::Result<Vec<MountInfo>> {
    let (proc, namespace) = (fs::File::open("/proc")?, fs::File::open(format!("/proc/{pid}/ns/mnt"))?);
    let read = || {
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)?;
        let file =
            rustix::fs::openat(proc, "thread-self/mountinfo", rustix::fs::OFlags::CLOEXEC, rustix::fs::Mode::empty())?;
        MountInfos::from_read(fs::File::from(file)).map(|mounts| mounts.0).map_err(io::Error::other)
    };
    std::thread::scope(|scope| scope.spawn(read).join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked"))))
}

fn mounts(pid: i32) -> io::Result<Vec<MountInfo>> {
    let mounts = Process::new(pid).and_then(|process| process.mountinfo());
    mounts.map(|mounts| mounts.0).map_err(io::Error::other)
}

/// The device numbers of the host's own file systems: those in `mountinfo` that have no mount below `made`.
fn hosts(mountinfo: &str, made: &Path) -> BTreeSet<String> {
    let device = |line: &str| line.split(' ').nth(2).map(str::to_owned);
    let is_made = |line: &&str| line.split(' ').nth(4).is_some_and(|at| Path::new(at).starts_with(made));
    let (made, others): (Vec<_>, Vec<_>) = mountinfo.lines().partition(is_made);
    let made: BTreeSet<String> = made.into_iter().filter_map(device).collect();
    others.into_iter().filter_map(device).filter(|device| !made.contains(device)).collect()
}

/// Whether `given` has an equivalent of `mount` at the same mount point. `mount` must be the same file system, or one of the same
/// type that is not the host's, and must be read-only if its equivalent is.
fn is_among(mount: &MountInfo, given: &[MountInfo], hosts: &BTreeSet<String>) -> bool {
    let read_only =
        |mount: &MountInfo| mount.mount_options.contains_key("ro") || mount.super_options.contains_key("ro");
    // An engine may mount the host's whole cgroup v2 hierarchy where a restored container has only its own subtree.
    let is_part = |one: &MountInfo| mount.fs_type == "cgroup2" && Path::new(&mount.root).starts_with(&one.root);
    given.iter().any(|one| {
        (&one.mount_point, &one.fs_type) == (&mount.mount_point, &mount.fs_type)
            && (one.root == mount.root || is_part(one))
            && (one.majmin == mount.majmin || !hosts.contains(&mount.majmin))
            && (read_only(mount) || !read_only(one))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::masked::tests::apart;

    /// The host's `mountinfo`, with the mounts prepared for a container. `GIVEN` is the holder's.
    const HOST: &str = "\
20 1 8:1 / / rw,relatime shared:1 - ext4 /dev/vda rw
21 20 0:20 / /run rw,nosuid shared:2 - tmpfs tmpfs rw,mode=755
22 20 0:21 / /proc rw - proc proc rw
23 21 0:77 / /run/h/mounts/%2fdev rw,nosuid shared:3 - tmpfs tmpfs rw,mode=755
24 21 8:1 /volumes /run/h/mounts/%2fvolumes rw shared:1 - ext4 /dev/vda rw
25 20 0:77 / /var/run/h/mounts/%2fdev rw,nosuid shared:3 - tmpfs tmpfs rw,mode=755
";
    const GIVEN: &str = "\
100 99 0:50 / / rw,relatime - overlay overlay rw,lowerdir=/l
101 100 0:51 / /proc rw,nosuid - proc proc rw
102 101 0:51 /sys /proc/sys ro,nosuid - proc proc rw
103 100 0:52 / /dev rw,nosuid - tmpfs tmpfs rw,mode=755
104 100 0:53 / /sys ro,nosuid - sysfs sysfs ro
105 100 8:1 /volumes/v /data rw,relatime - ext4 /dev/vda rw
106 104 0:31 / /sys/fs/cgroup ro,nosuid - cgroup2 cgroup rw,nsdelegate
";

    fn foreign(line: &str) -> bool {
        let given: Vec<_> = GIVEN.lines().map(|line| MountInfo::from_line(line).expect("a mount")).collect();
        !is_among(&MountInfo::from_line(line).expect("a mount"), &given, &hosts(HOST, Path::new("/run/h/mounts")))
    }

    #[test]
    fn a_container_has_the_mounts_of_whoever_holds_its_place() {
        assert!(!GIVEN.lines().any(foreign));
        assert!(!foreign("1 2 0:60 / /proc rw - proc proc rw"), "CRIU has made it");
        assert!(!foreign("1 2 0:77 / /dev rw,nosuid - tmpfs tmpfs rw,mode=755"), "this host has made it");
        assert!(!foreign("1 2 0:31 /docker/4711 /sys/fs/cgroup ro - cgroup2 cgroup rw"), "it is the container's own");
    }

    #[test]
    fn a_mount_that_opens_this_host_to_a_container_is_foreign() {
        for (line, why) in [
            ("1 2 0:51 /sys /proc/sys rw - proc proc rw", "it could be written to"),
            ("1 2 0:53 / /sys rw - sysfs sysfs rw", "it could be written to"),
            ("1 2 0:31 /docker/4711 /sys/fs/cgroup rw - cgroup2 cgroup rw", "it could be written to"),
            ("1 2 0:53 /firmware /sys ro - sysfs sysfs ro", "the engine hides it"),
            ("1 2 0:60 / /tmp/proc rw - proc proc rw", "the engine mounts nothing there"),
            ("1 2 0:30 / /data rw - cgroup cgroup rw,memory", "the engine mounts something else there"),
            ("1 2 8:1 / /data rw - ext4 /dev/vda rw", "it is more of the same file system"),
            ("1 2 0:20 / /dev rw - tmpfs tmpfs rw", "it is this host's /run"),
            ("1 2 0:21 / /proc rw - proc proc rw", "it is this host's /proc"),
        ] {
            assert!(foreign(line), "{why}: {line}");
        }
    }

    /// Needs root.
    #[test]
    fn tasks_with_other_mounts_than_their_place_are_found_unless_they_may_mount() {
        let given = ContainerView::by(std::process::id().cast_signed()).expect("it lives");
        let found = |script: &str, capability: &str| {
            let user = json!({ "uid": 0, "gid": 0 });
            let process = json!({ "cwd": "/", "user": user, "capabilities": { "bounding": [capability] } });
            let spec = serde_json::from_value(json!({ "ociVersion": "1.0.2", "process": process })).expect("a spec");
            let mut task = apart(script);
            let found = find(&given, &spec, Path::new("/nowhere"), [task.id()].into_iter());
            task.kill().and_then(|()| task.wait()).expect("it is ours");
            found.expect("it could be read")
        };
        assert_eq!(found("", "CAP_CHOWN"), None);
        assert_eq!(found("mount -t tmpfs tmpfs /mnt", "CAP_CHOWN"), Some("/mnt".into()));
        assert_eq!(found("mount -t tmpfs tmpfs /mnt", "CAP_SYS_ADMIN"), None);
    }
}
