//! Mounts a container's root file system, an overlay of its writable layer on the image's layers, and fills its volumes.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, umount2};
use nix::sched::{CloneFlags, unshare};

use super::bundle::open_inside;
use crate::ErrorKind;

/// Above each image: what runc mounts on, so that none of it is in a container's own layer. The same as with Docker.
const POINTS: &str = "points";
const POINT_DIRS: [&str; 5] = ["dev/pts", "dev/shm", "etc", "proc", "sys"];
const POINT_FILES: [&str; 5] = [".dockerenv", "dev/console", "etc/hosts", "etc/hostname", "etc/resolv.conf"];

/// Mounts the root file system of the container in this directory, unless it is; `layers` is where those of its image are, and
/// their names, the highest first.
pub fn mount(directory: &Path, (layers, names): &(PathBuf, Vec<String>)) -> Result<(), ErrorKind> {
    let target = directory.join("rootfs");
    let failed = |error: io::Error| ErrorKind::io("mount", &directory.join("rootfs"))(error);
    if is_mounted(&target).map_err(failed)? {
        return Ok(());
    }
    make_points(&layers.join(POINTS)).map_err(ErrorKind::io("create", layers))?;
    let lower = [POINTS.to_owned()].iter().chain(names).cloned().collect::<Vec<_>>().join(":");
    let own = |name| directory.join(name).display().to_string();
    // With either feature the writable layer would refer to the image's files, and could not travel. Kernels differ in
    // their defaults.
    let options =
        format!("metacopy=off,redirect_dir=off,lowerdir={lower},upperdir={},workdir={}", own("upper"), own("work"));
    // The names are short because they are relative: to a directory that is this thread's alone.
    let at = layers.clone();
    let mount = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_FS)?;
        nix::unistd::chdir(&at)?;
        nix::mount::mount(Some("overlay"), &target, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
    });
    mount.join().unwrap_or(Err(Errno::EIO)).map_err(|errno| failed(errno.into()))
}

/// Unmounts it, also when something still uses it.
pub fn unmount(directory: &Path) -> Result<(), ErrorKind> {
    let target = directory.join("rootfs");
    while is_mounted(&target).unwrap_or(false) {
        umount2(&target, MntFlags::MNT_DETACH).map_err(|errno| ErrorKind::io("unmount", &target)(errno.into()))?;
    }
    Ok(())
}

/// Makes a volume, with what the image has in its place.
pub fn fill(directory: &Path, at: &str, volume: &Path) -> Result<(), ErrorKind> {
    fs::create_dir_all(volume).map_err(ErrorKind::io("create", volume))?;
    let inside = open_inside(&directory.join("rootfs"), at.trim_start_matches('/'));
    let Some(from) = inside.ok().filter(|file| file.metadata().is_ok_and(|meta| meta.is_dir())) else { return Ok(()) };
    copy(&from, volume).map_err(ErrorKind::io("fill", volume))
}

/// Removes a directory, if it is there.
pub fn remove(directory: &Path) -> Result<(), ErrorKind> {
    match godwit_os::disk::remove_tree(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => fs::remove_file(directory),
        removed => removed,
    }
    .map_err(ErrorKind::io("remove", directory))
}

fn copy(from: &File, to: &Path) -> io::Result<()> {
    let from = format!("/proc/{}/fd/{}/.", std::process::id(), from.as_raw_fd());
    run(Command::new("cp").args(["--archive", &from]).arg(to))
}

fn run(program: &mut Command) -> io::Result<()> {
    let output = program.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(io::Error::other(stderr.trim().to_owned())) }
}

fn is_mounted(target: &Path) -> io::Result<bool> {
    let above = target.parent().unwrap_or(target);
    match fs::metadata(target) {
        Ok(known) => Ok(known.dev() != fs::metadata(above)?.dev()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn make_points(layer: &Path) -> io::Result<()> {
    if layer.exists() {
        return Ok(());
    }
    let new = layer.with_extension("new");
    let _ = godwit_os::disk::remove_tree(&new);
    for directory in POINT_DIRS {
        fs::create_dir_all(new.join(directory))?;
    }
    for file in POINT_FILES {
        File::create(new.join(file))?;
    }
    symlink("/proc/mounts", new.join("etc/mtab"))?;
    match fs::rename(&new, layer) {
        // Another was faster.
        Err(_) if layer.exists() => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_removed_however_deep_a_container_has_made_it() {
        // A disk would take a minute.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let directory = dir.path().join("container");
        fs::create_dir(&directory).unwrap();
        let begins = directory.clone();
        let made = std::thread::spawn(move || {
            // Its working directory is this thread's alone.
            unshare(CloneFlags::CLONE_FS).unwrap();
            nix::unistd::chdir(&begins).unwrap();
            for _ in 0..20_000 {
                fs::create_dir("a").unwrap();
                nix::unistd::chdir("a").unwrap();
            }
        });
        made.join().unwrap();
        remove(&directory).unwrap();
        assert!(!directory.exists());
    }

    /// As root: it mounts.
    #[test]
    fn a_root_file_system_has_all_layers_and_keeps_what_is_written_to_itself() {
        // Where temporary files are on an overlay, nothing can be mounted on them.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let (layers, directory) = (dir.path().join("layers"), dir.path().join("container"));
        for (layer, text) in [("low", "old"), ("high", "new")] {
            fs::create_dir_all(layers.join(layer).join("data")).unwrap();
            fs::write(layers.join(layer).join("data/file"), text).unwrap();
            fs::write(layers.join(layer).join(layer), "").unwrap();
        }
        for name in ["upper", "work", "rootfs"] {
            fs::create_dir_all(directory.join(name)).unwrap();
        }
        let image = (layers.clone(), vec!["high".to_owned(), "low".to_owned()]);
        for _ in 0..2 {
            mount(&directory, &image).unwrap();
        }
        let root = directory.join("rootfs");
        assert_eq!(fs::read_to_string(root.join("data/file")).unwrap(), "new");
        assert!(root.join("low").exists() && root.join("etc/hosts").exists());
        let volume = directory.join("volume");
        fill(&directory, "/data", &volume).unwrap();
        fill(&directory, "/absent", &directory.join("empty")).unwrap();
        assert_eq!(fs::read_to_string(volume.join("file")).unwrap(), "new");
        fs::write(root.join("own"), "").unwrap();
        for _ in 0..2 {
            unmount(&directory).unwrap();
        }
        assert!(!root.join("low").exists() && directory.join("upper/own").exists());
    }
}
