//! Mounts a tmpfs for checkpoints.
//!
//! A checkpoint holds shared memory and deleted files, and is written while its container is frozen. Distributions limit `/run`
//! to a tenth of the memory: too little on a small machine, and a full `/run` would harm the whole host. So `run_dir` gets a
//! tmpfs of its own there. It covers all of `run_dir`, because a restore hard-links images from one part of it to another.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use godwit_containers::disk::free_bytes;
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use procfs::{Current, Meminfo};

/// Mounts the tmpfs if it is needed.
pub fn mount_if_needed(run_dir: &Path) -> io::Result<()> {
    if own_size(run_dir).is_none() {
        return Ok(());
    }
    fs::create_dir_all(run_dir)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    Ok(mount(Some("godwit"), run_dir, Some("tmpfs"), flags, Some("size=50%,mode=700"))?)
}

/// How many bytes a checkpoint may take, once the site has started.
pub fn available(run_dir: &Path) -> Option<u64> {
    own_size(run_dir).or_else(|| free_bytes(existing(run_dir)).ok())
}

/// The size of the tmpfs to mount: half of the memory, if `run_dir` lies on a much smaller, shared tmpfs. `None` if `run_dir`
/// holds files: a mount would hide them from running containers or open handoffs. The next reboot clears them.
fn own_size(run_dir: &Path) -> Option<u64> {
    let (present, above) = (existing(run_dir), existing(run_dir.parent()?));
    let is_shared = fs::metadata(present).ok()?.dev() == fs::metadata(above).ok()?.dev();
    let system = statfs(present).ok().filter(|system| is_shared && system.filesystem_type() == TMPFS_MAGIC)?;
    let (size, half) = (system.blocks() * system.block_size().unsigned_abs(), Meminfo::current().ok()?.mem_total / 2);
    // A tmpfs without a size limit reports zero blocks.
    ((1..half / 2).contains(&size) && !has_files(run_dir)).then_some(half)
}

fn has_files(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| !entry.file_type().is_ok_and(|kind| kind.is_dir()) || has_files(&entry.path()))
}

fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    /// This test needs root, and runs in its own mount namespace.
    #[test]
    fn checkpoints_get_their_own_tmpfs_on_a_small_run_but_not_on_one_that_an_operator_mounted_for_them() {
        let top = tempfile::tempdir().unwrap();
        let run = top.path().to_owned();
        std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            mount(None::<&str>, "/", None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>).unwrap();
            mount(Some("tmpfs"), &run, Some("tmpfs"), MsFlags::empty(), Some("size=8m")).unwrap();
            let room = |run_dir: &Path| {
                let promised = available(run_dir).unwrap();
                mount_if_needed(run_dir).unwrap();
                let free = free_bytes(run_dir).unwrap();
                assert!(promised.abs_diff(free) < 1 << 20, "{promised} were promised, {free} are free");
                free
            };
            assert!(room(&run.join("godwit")) > 128 << 20);
            assert_eq!(own_size(&run.join("godwit")), None, "a restart mounts no second one");
            assert_eq!(room(&run), 8 << 20);
            fs::create_dir_all(run.join("busy/runc")).unwrap();
            fs::write(run.join("busy/runc/state.json"), "").unwrap();
            assert_eq!(room(&run.join("busy")), 8 << 20, "no file is covered");
        })
        .join()
        .unwrap();
    }
}
