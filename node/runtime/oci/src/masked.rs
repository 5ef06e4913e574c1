//! Applies the OCI specification's `maskedPaths`, such as `/proc/kcore`, to a restored container.
//!
//! The masks differ between engine versions and between hosts, so they are not migrated: the source omits these mounts
//! from its images, and the target applies its own engine's masks.
//!
//! The target also enforces its engine's `readonlyPaths`, whatever the images say.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::thread;

use nix::sched::{CloneFlags, setns, unshare};
use oci_spec::runtime::Spec;
use rustix::fs::{CWD, StatVfsMountFlags, statvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, mount_bind, mount_remount, move_mount, open_tree};

/// The specification's `maskedPaths`, which the engine hides from the container.
#[must_use]
pub fn paths(spec: &Spec) -> &[String] {
    spec.linux().as_ref().and_then(|linux| linux.masked_paths().as_deref()).unwrap_or_default()
}

/// The specification's `readonlyPaths`, which the engine mounts read-only.
#[must_use]
pub fn read_only(spec: &Spec) -> &[String] {
    spec.linux().as_ref().and_then(|linux| linux.readonly_paths().as_deref()).unwrap_or_default()
}

/// Copies the holder's mask mounts into the mount namespaces of the restored, still frozen `tasks`, and enforces `readonlyPaths`
/// there.
///
/// # Errors
/// If entering a namespace or mounting fails. Paths may then be exposed, so the tasks must not resume.
pub fn hide(spec: &Spec, holder: i32, tasks: impl Iterator<Item = u32>) -> io::Result<()> {
    let holder = File::open(format!("/proc/{holder}/ns/mnt"))?;
    let mut views = BTreeMap::new();
    for pid in tasks {
        match File::open(format!("/proc/{pid}/ns/mnt")) {
            Ok(view) => drop(views.entry(view.metadata()?.ino()).or_insert(view)),
            // A zombie has no mount namespace.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let cover = || {
        // `setns` into a mount namespace fails for a thread that shares its root directory with another.
        unshare(CloneFlags::CLONE_FS)?;
        views.values().try_for_each(|view| {
            cover(paths(spec), &holder, view)?;
            read_only(spec).iter().try_for_each(|path| protect(path))
        })
    };
    thread::scope(|scope| scope.spawn(cover).join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked"))))
}

/// Clones the mounts at `paths` from the mount namespace `from` into `to`, and leaves this thread in `to`. Skips paths that
/// either namespace lacks.
fn cover(paths: &[String], from: &File, to: &File) -> io::Result<()> {
    setns(from, CloneFlags::CLONE_NEWNS)?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_SYMLINK_NOFOLLOW;
    let covers = paths.iter().map(|path| Ok((path, if_there(open_tree(CWD, path, flags))?)));
    let covers: Vec<(&String, Option<OwnedFd>)> = covers.collect::<io::Result<_>>()?;
    setns(to, CloneFlags::CLONE_NEWNS)?;
    for (path, cover) in covers {
        if let Some(cover) = cover {
            if_there(move_mount(cover, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH))?;
        }
    }
    Ok(())
}

/// Bind-mounts a path read-only, unless it is missing or already read-only.
fn protect(path: &str) -> io::Result<()> {
    let Some(found) = if_there(statvfs(path))? else { return Ok(()) };
    if found.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Ok(());
    }
    mount_bind(path, path)?;
    let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    Ok(mount_remount(path, flags, "")?)
}

fn if_there<T>(done: rustix::io::Result<T>) -> io::Result<Option<T>> {
    match done {
        Ok(value) => Ok(Some(value)),
        Err(Errno::NOENT) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;
    use std::io::{BufRead, BufReader};
    use std::process::{Child, Command, Stdio};

    use serde_json::json;

    use super::*;

    /// Spawns a process in a new mount namespace, and waits until it has run `script`. The process then sleeps.
    pub fn apart(script: &str) -> Child {
        let script = format!("{script}\necho; exec sleep 60");
        let mut child = Command::new("unshare")
            .args(["--mount", "sh", "-euc", &script])
            .stdout(Stdio::piped())
            .spawn()
            .expect("root may mount");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("a pipe")).read_line(&mut line).expect("it speaks");
        assert_eq!(line, "\n", "it has mounted");
        child
    }

    /// Needs root.
    #[test]
    fn tasks_do_not_see_what_is_hidden_from_the_holder_of_their_place() {
        let dir = tempfile::tempdir().expect("a folder");
        let at = |name: &str| dir.path().join(name).display().to_string();
        for dir in ["folder", "kept"] {
            fs::create_dir(at(dir)).expect("writes");
        }
        for file in ["folder/secret", "file", "open"] {
            fs::write(at(file), "secret").expect("writes");
        }
        let (hidden, file) = (at("folder"), at("file"));
        let mut holder = apart(&format!("mount --bind /dev/null {file}; mount -t tmpfs -o ro tmpfs {hidden}"));
        let mut tasks = [apart(""), apart("")];
        let mut zombie = Command::new("true").spawn().expect("it starts");
        while !fs::read_to_string(format!("/proc/{}/stat", zombie.id())).expect("it is ours").contains(") Z") {
            thread::yield_now();
        }
        let (masked, read_only) = ([at("folder"), at("file"), at("missing")], [at("kept"), at("missing")]);
        let linux = json!({ "maskedPaths": masked, "readonlyPaths": read_only });
        let spec = serde_json::from_value(json!({ "ociVersion": "1.0.2", "linux": linux })).expect("a spec");
        let all = tasks.iter().chain([&zombie]).map(Child::id);
        hide(&spec, holder.id().cast_signed(), all).expect("root may mount");
        zombie.wait().expect("it is ours");
        for task in &tasks {
            let seen = |name: &str| format!("/proc/{}/root{}", task.id(), at(name));
            assert_eq!(fs::read_dir(seen("folder")).expect("it is there").count(), 0);
            assert_eq!(fs::read(seen("file")).expect("it is there"), b"");
            assert_eq!(fs::read(seen("open")).expect("it is there"), b"secret");
            let written = fs::write(seen("kept/new"), "").expect_err("it can only be read");
            assert_eq!(written.kind(), io::ErrorKind::ReadOnlyFilesystem);
        }
        assert_eq!(fs::read(at("file")).expect("it is there"), b"secret", "nobody else lacks it");
        for process in tasks.iter_mut().chain([&mut holder]) {
            process.kill().and_then(|()| process.wait()).expect("it is ours");
        }
    }
}
