//! The checkpoint of one sleeping container. It moves with the container's files, so another site may have written it.
//!
//! ```text
//! processes.json   what its processes need to resume; absent for a member of a group that had exited
//! dump/            the checkpoint directory of its freeze, with CRIU's images
//! pages            its memory
//! shm/             the /dev/shm that its group shares, if it carries that
//! ```
//!
//! All calls block.

use std::path::{Path, PathBuf};
use std::{fs, io};

use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::criu::elapsed::mark_calls;
use godwit_checkpoint::inventory::Terms;
use godwit_checkpoint::page_file::PageFile;
use godwit_protocol::capacity::Platform;
use godwit_protocol::machine::{Machine, ProcessNeeds};
use godwit_protocol::{Bytes, ContainerId, Hash};
use serde::{Deserialize, Serialize};

use crate::containers::checkpoint_dir::{IMAGES, JSON_MAX, read_carried};
use crate::containers::needs::{NeedsBook, check_last_resort};
use crate::disk::{list_dir, read_at_most, tree_size, write_json};
use crate::migration::slept::SleepStart;
use crate::tree_move::copy;
use crate::{Deploy, ErrorKind};

const PROCESSES: &str = "processes.json";
const DUMP: &str = "dump";
const PAGES: &str = "pages";
const SHM: &str = "shm";

/// The bytes of CRIU's images beyond the container's memory limit.
const IMAGES_MAX: u64 = 2 << 30;

/// The directory of a checkpoint.
#[derive(Clone, Debug)]
pub(in crate::containers) struct SleepCheckpoint(pub PathBuf);

/// The content of `processes.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::containers) struct Processes {
    /// Their standard streams, as CRIU names them.
    pub stdio: [String; 3],
    /// The machine and the CRIU that have dumped them.
    pub platform: Platform,
    /// What they need of a machine. An earlier release records only the platform.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<ProcessNeeds>,
    /// The terms that their checkpoint uses.
    pub terms: Terms,
    pub memory: Bytes,
    /// Whether a shutdown has put them to sleep, so that another site too wakes them without a packet.
    pub ends_at_boot: bool,
    /// When they fell asleep. For an earlier release the time of this file stands in.
    #[serde(default)]
    pub since: Option<SleepStart>,
}

impl Processes {
    /// Refuses a machine on which they would resume and then crash, and has their record kept for them.
    pub(super) async fn admit(&self, book: NeedsBook<'_>, id: ContainerId, here: &Platform) -> Result<(), ErrorKind> {
        if self.needs.is_none() {
            let [there, here] = [&self.platform, here].map(|platform| Machine::new(platform, None, None));
            check_last_resort(&there.needs(), &here)?;
        }
        book.admit(id, self.needs.as_ref()).await
    }
}

impl SleepCheckpoint {
    /// Creates it empty.
    pub(super) fn begin(&self) -> Result<(), ErrorKind> {
        let _ = godwit_os::disk::remove_tree(&self.0);
        fs::create_dir(&self.0).map_err(ErrorKind::io("create", &self.0))
    }

    /// Writes frozen processes whose dump is in a directory, and returns their memory.
    pub(super) fn write(&self, pid: u32, dump: &Path, mut processes: Processes) -> Result<Bytes, ErrorKind> {
        let (pages, mut room) = (self.0.join(PAGES), u64::MAX);
        copy_dump(dump, &self.0.join(DUMP), &mut room).map_err(ErrorKind::io("write", &self.0))?;
        let tree = Tree::of(pid)?;
        mark_calls(&self.dump().join(IMAGES), &tree).map_err(ErrorKind::io("write", &self.0))?;
        let bytes = PageFile::write(&pages, &tree, &dump.join(IMAGES)).map_err(ErrorKind::io("write", &pages))?;
        processes.terms = read_carried(dump)?.used_of(processes.terms);
        processes.memory = Bytes(bytes + tree_size(dump));
        write_json(&self.0.join(PROCESSES), &processes).map(|()| processes.memory)
    }

    /// Refuses a checkpoint from another site in which a link or a device stands for a part: root would read through it.
    pub fn check_plain(&self) -> Result<(), ErrorKind> {
        for dir in [self.0.clone(), self.dump(), self.dump().join(IMAGES)].iter().take_while(|dir| dir.exists()) {
            let is_plain = |path: &PathBuf| path.symlink_metadata().is_ok_and(|it| it.is_file() || it.is_dir());
            if !list_dir(dir)?.iter().all(is_plain) {
                return Err(ErrorKind::Unsupported("the checkpoint has a link or a special file".into()));
            }
        }
        Ok(())
    }

    /// None for a member that had exited.
    pub fn processes(&self) -> Result<Option<Processes>, ErrorKind> {
        let path = self.0.join(PROCESSES);
        let written = || SleepStart::of_file(self.written()?);
        let dated = |its: Processes| Some(Processes { since: its.since.or_else(written), ..its });
        match read_at_most(&path, JSON_MAX).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(dated).map_err(ErrorKind::io("read", &path)),
        }
    }

    pub(super) fn written(&self) -> Option<std::time::SystemTime> {
        self.0.join(PROCESSES).metadata().ok()?.modified().ok()
    }

    pub(super) fn expect_processes(&self) -> Result<Processes, ErrorKind> {
        self.processes()?.ok_or_else(|| ErrorKind::Incomplete(self.0.clone()))
    }

    pub fn dump(&self) -> PathBuf {
        self.0.join(DUMP)
    }

    pub fn pages(&self, deploy: &Deploy) -> Result<PageFile, ErrorKind> {
        let path = self.0.join(PAGES);
        // Forked processes share pages, which the file has once for each.
        PageFile::open(&path, deploy.memory_bound().0.saturating_mul(64)).map_err(ErrorKind::io("read", &path))
    }

    /// Copies the dump to the tmpfs on which CRIU works.
    pub fn unpack(&self, deploy: &Deploy, to: &Path) -> Result<(), ErrorKind> {
        let mut room = deploy.memory_bound().0.saturating_add(IMAGES_MAX);
        copy_dump(&self.dump(), to, &mut room).map_err(ErrorKind::io("copy the checkpoint to", to))
    }

    pub fn shm(&self) -> PathBuf {
        self.0.join(SHM)
    }

    /// Gives the shared `/dev/shm` its files again, if this checkpoint has them.
    pub(super) fn restore_shm(&self, mounted: &Path) -> Result<(), ErrorKind> {
        if self.shm().is_dir() { empty(mounted).and_then(|()| copy(&self.shm(), mounted)) } else { Ok(()) }
    }
}

pub(super) fn empty(dir: &Path) -> Result<(), ErrorKind> {
    let remove = |path: &PathBuf| fs::remove_file(path).or_else(|_| godwit_os::disk::remove_tree(path));
    list_dir(dir)?.iter().try_for_each(remove).map_err(ErrorKind::io("empty", dir))
}

/// Copies the regular files of a checkpoint directory and of its images, up to `room` bytes.
fn copy_dump(from: &Path, to: &Path, room: &mut u64) -> io::Result<()> {
    for (from, to) in [(from.to_owned(), to.to_owned()), (from.join(IMAGES), to.join(IMAGES))] {
        fs::create_dir_all(&to)?;
        for entry in fs::read_dir(from)? {
            let (found, entry) = entry.and_then(|entry| Ok((entry.metadata()?, entry)))?;
            if found.is_file() {
                *room = room.checked_sub(found.len()).ok_or(io::ErrorKind::FileTooLarge)?;
                fs::copy(entry.path(), to.join(entry.file_name()))?;
            }
        }
    }
    Ok(())
}

/// A digest of the names, sizes and modification times of the files in some trees. It reveals a write that has bypassed Godwit, as by
/// `docker start` or `docker cp`. Empty files do not count, because an engine creates such mount points.
pub(super) fn fingerprint(trees: &[PathBuf]) -> Result<u64, ErrorKind> {
    let mut sum = 0_u64;
    for tree in trees {
        let add = |name: &[u8], size, (seconds, nanos): (i128, i128)| {
            let digest = Hash::of(&[format!("{size} {seconds} {nanos} ").as_bytes(), name].concat());
            sum = sum.wrapping_add(if size > 0 { u64::from_le_bytes(digest.0.as_chunks().0[0]) } else { 0 });
        };
        godwit_os::disk::each_file(tree, add).map_err(ErrorKind::io("read", tree))?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_in_place_of_any_part_is_refused() {
        for part in [PAGES, SHM, "dump/carried.json", "dump/images/core-1.img"] {
            let dir = tempfile::tempdir().unwrap();
            let checkpoint = SleepCheckpoint(dir.path().to_owned());
            fs::create_dir_all(checkpoint.dump().join(IMAGES)).unwrap();
            checkpoint.check_plain().unwrap();
            std::os::unix::fs::symlink(dir.path(), dir.path().join(part)).unwrap();
            assert!(checkpoint.check_plain().is_err(), "{part}");
        }
    }

    #[test]
    fn a_renamed_file_changes_the_fingerprint_and_a_mount_point_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let (file, print) = (|name| dir.path().join(name), || fingerprint(&[dir.path().to_owned()]).unwrap());
        fs::write(file("data"), "1").unwrap();
        let before = print();
        fs::write(file("hosts"), "").unwrap();
        assert_eq!(print(), before);
        fs::rename(file("data"), file("old")).unwrap();
        assert_ne!(print(), before);
    }
}
