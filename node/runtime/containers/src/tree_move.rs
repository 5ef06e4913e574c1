//! Moves and deletes trees so that a crash or a power cut leaves no partial tree under a valid name.
//!
//! Invariant: a tree gets its name last, by a rename, and loses it before its first file goes. A move between mounts that is
//! interrupted between those two renames leaves two whole trees.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use godwit_copy::scratch;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::ErrorKind;
use super::blocking::on_thread;
use super::disk::{free_bytes, sync, tree_size};

/// Moves a tree to a path that is free or an empty directory. Between mounts it is copied with all attributes.
pub async fn move_tree(from: &Path, to: &Path) -> Result<(), ErrorKind> {
    let (from, to) = (from.to_owned(), to.to_owned());
    on_thread(move || move_blocking(&from, &to)).await
}

/// Deletes a tree, if it exists.
pub async fn delete_tree(path: &Path) -> Result<(), ErrorKind> {
    let path = path.to_owned();
    on_thread(move || delete_blocking(&path)).await
}

pub(super) fn move_blocking(from: &Path, to: &Path) -> Result<(), ErrorKind> {
    match rename_synced(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            to.parent().into_iter().for_each(scratch::sweep);
            // The partial copy of an earlier release.
            drop(godwit_os::disk::remove_tree(format!("{}~", to.display())));
            copy_whole(from, to)?;
            delete_blocking(from)
        }
        renamed => renamed.map_err(ErrorKind::io("move", from)),
    }
}

/// Copies a tree with all attributes to a free path. Blocks.
pub fn copy_whole(from: &Path, to: &Path) -> Result<(), ErrorKind> {
    let partial = scratch::beside(to);
    copy(from, &partial)
        .and_then(|()| sync(std::slice::from_ref(&partial)))
        .and_then(|()| rename_synced(&partial, to).map_err(ErrorKind::io("move", &partial)))
        .inspect_err(|_| drop(godwit_os::disk::remove_tree(&partial)))
}

/// Replaces the tree at `place` with `new` in one step, and leaves the old tree at the free path `aside`. Blocks.
pub(super) fn exchange(new: &Path, place: &Path, aside: &Path) -> Result<(), ErrorKind> {
    let swap = |other: &Path| -> io::Result<()> {
        renameat_with(CWD, other, CWD, place, RenameFlags::EXCHANGE)?;
        sync_name(place).and_then(|()| sync_name(other))
    };
    move_blocking(new, aside)?;
    match swap(aside) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let staged = scratch::beside(place);
            let swapped = move_blocking(aside, &staged)
                .inspect_err(|_| drop(delete_blocking(aside)))
                .and_then(|()| copy_whole(place, aside))
                .and_then(|()| swap(&staged).map_err(ErrorKind::io("replace", place)));
            drop(godwit_os::disk::remove_tree(&staged));
            swapped
        }
        swapped => swapped.map_err(ErrorKind::io("replace", place)),
    }
}

pub(super) fn delete_blocking(path: &Path) -> Result<(), ErrorKind> {
    let nameless = scratch::beside(path);
    match rename_synced(path, &nameless) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => {
            renamed.and_then(|()| godwit_os::disk::remove_tree(&nameless)).map_err(ErrorKind::io("remove", path))
        }
    }
}

/// Renames within one mount, and syncs both directories. Blocks.
pub fn rename_synced(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_name(to).and_then(|()| sync_name(from))
}

/// Makes the presence or absence of a path durable. Blocks.
pub fn sync_name(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

/// Copies a tree with all attributes. Blocks.
pub(super) fn copy(from: &Path, to: &Path) -> Result<(), ErrorKind> {
    let disk = to.parent().unwrap_or(to);
    let (needed, free) = (tree_size(from), free_bytes(disk)?);
    if free < needed {
        return Err(ErrorKind::DiskFull { path: disk.to_owned(), needed, free });
    }
    // With `--verbose`, SIGPIPE ends the copy of a daemon that was killed.
    let mut command = Command::new("cp");
    command.args(["--archive", "--verbose", "-T"]).args([from, to]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        let names = child.stdout.take();
        std::thread::spawn(move || names.map(|mut names| io::copy(&mut names, &mut io::sink())));
        child.wait_with_output()
    });
    let reason = match output {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(ErrorKind::Program { program: "cp", reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exchange_keeps_the_old_tree_within_a_mount_and_between_mounts() {
        for engine in [tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap()] {
            let site = tempfile::tempdir().unwrap();
            let (new, place, aside) = (site.path().join("new"), engine.path().join("own"), site.path().join("aside"));
            fs::create_dir_all(new.join("restored")).unwrap();
            fs::create_dir_all(place.join("replaced")).unwrap();
            exchange(&new, &place, &aside).unwrap();
            assert!(place.join("restored").exists() && aside.join("replaced").exists());
            assert_eq!(
                [site.path(), engine.path(), &place, &aside].map(|it| fs::read_dir(it).unwrap().count()),
                [1; 4]
            );
        }
    }
}
