//! Keeps each container's writable layer and volumes in a directory that Docker does not manage. All calls on files block.
//!
//! Docker has a symbolic link in the place of each such tree. It mounts through the link, removes only the link with the
//! container, and refuses to remove a volume that leads out of its own directory. The trees stay on Docker's file system, so one
//! atomic exchange shelters a tree of any size, also while its container runs.
//!
//! | path in `godwit/MESH` of Docker's data directory | content |
//! | --- | --- |
//! | `containers/KEY` | the [`Record`], the last known state, and hard links to the log |
//! | `layers/KEY` | the overlay's upper and work directories. With containerd's store this is below containerd's root |
//! | `volumes/NAME/_data` | the volume with this name in Docker |
//! | `images/ID` | the copy of an image |
//!
//! `KEY` is the id that Docker gave to the container at its first creation.
//!
//! A backup of Docker's `volumes` directory does not follow the links. So each volume has a mirror there, `volumes/NAME/godwit`:
//! a read-only bind mount of its sheltered directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use godwit_protocol::{ContainerId, ImageId, MeshId};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};

use crate::disk::{list_dir, read_json, tree_size, unless_absent, write_json, write_json_synced};
use crate::engine::Container;
use crate::logs::link_log;
use crate::tree_move::{rename_synced, sync_name};
use crate::{ErrorKind, State};

const SHELTER: &str = "godwit";
const IMAGES: &str = "images";
const RECORD: &str = "record.json";
/// The record of a container that is being removed. A rename needs no room on the disk.
const REMOVED: &str = "removed.json";
const RUN: &str = "run.json";
const LOG: &str = "log";

/// The exit code of a container whose exit nobody has seen.
const KILLED: i64 = 137;

/// What it takes to list a container that Docker has removed, and to create it again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub container: ContainerId,
    pub key: String,
    /// Docker's id for the container whose links lead here.
    pub id: String,
    /// The id before that, which a caller may still hold.
    pub former_id: Option<String>,
    pub is_aside: bool,
    /// The whole specification, as JSON.
    pub spec: Option<String>,
    /// The mount point of each volume, and its name in Docker.
    pub volumes: Vec<(String, String)>,
    pub image: Option<ImageId>,
    /// The image's names and repository digests when the container was created.
    pub image_names: Vec<String>,
    pub image_digests: Vec<String>,
    #[serde(skip)]
    pub run: Run,
    #[serde(skip)]
    pub is_removed: bool,
    /// Whether this process has compared the record with Docker's container.
    #[serde(skip)]
    pub is_checked: bool,
}

impl Record {
    pub fn has_id(&self, id: &str) -> bool {
        self.id == id || self.key == id || self.former_id.as_deref() == Some(id)
    }
}

/// A container's last known state. It changes during a handoff's downtime, so its file is not synced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub state: State,
    pub started_at: String,
}

impl Default for Run {
    fn default() -> Self {
        Self { state: State::Ended { code: KILLED }, started_at: String::new() }
    }
}

impl Run {
    pub fn of(found: &Container) -> Self {
        Self { state: found.state, started_at: found.started_at.clone() }
    }

    /// The state after Docker has removed the container.
    pub fn at_rest(&self) -> State {
        if self.state == State::Running { State::Ended { code: KILLED } } else { self.state }
    }
}

/// One mesh's sheltered trees and records.
#[derive(Default)]
pub(super) struct Shelter {
    /// Docker's data directory.
    docker: PathBuf,
    root: PathBuf,
    layers: PathBuf,
    /// By their keys.
    records: Mutex<BTreeMap<String, Record>>,
    /// Held while a volume's mirror is mounted or unmounted.
    mounting: Mutex<()>,
}

impl Shelter {
    /// Reads the records. `store` is the directory on whose file system the engine keeps its layers.
    pub fn open(docker: &Path, store: &Path, mesh: MeshId) -> Self {
        let [root, store] = [docker, store].map(|dir| dir.join(SHELTER).join(mesh.short()));
        let read = |dir: PathBuf| {
            let is_removed = !dir.join(RECORD).exists();
            let record: Record = read_json(&dir.join(if is_removed { REMOVED } else { RECORD }))
                .inspect_err(|cause| tracing::warn!(%cause, "ignoring the damaged record of a container"))
                .ok()??;
            let run = read_json(&dir.join(RUN)).ok().flatten().unwrap_or_default();
            Some((record.key.clone(), Record { run, is_removed, ..record }))
        };
        let records = list_dir(&root.join("containers")).unwrap_or_default().into_iter().filter_map(read).collect();
        let (layers, mounting) = (store.join("layers"), Mutex::default());
        Self { docker: docker.to_owned(), root, layers, records: Mutex::new(records), mounting }
    }

    pub fn get(&self, key: &str) -> Option<Record> {
        self.records.lock().get(key).cloned()
    }

    pub fn find(&self, id: &str) -> Option<Record> {
        self.records.lock().values().find(|record| record.has_id(id)).cloned()
    }

    pub fn select(&self, is_wanted: impl Fn(&Record) -> bool) -> Vec<Record> {
        self.records.lock().values().filter(|record| is_wanted(record)).cloned().collect()
    }

    /// Whether Docker has the directory of the container with this id.
    pub fn is_in_docker(&self, id: &str) -> bool {
        self.docker.join("containers").join(id).exists()
    }

    pub fn images(&self) -> PathBuf {
        self.root.join(IMAGES)
    }

    fn dir(&self, key: &str) -> PathBuf {
        self.root.join("containers").join(key)
    }

    /// The writable layer, if it is sheltered.
    pub fn upper(&self, key: &str) -> Option<PathBuf> {
        Some(self.layers.join(key)).filter(|dir| dir.exists()).map(|dir| dir.join("upper"))
    }

    /// A volume's directory, if it is sheltered.
    pub fn volume(&self, name: &str) -> Option<PathBuf> {
        Some(self.root.join("volumes").join(name)).filter(|dir| dir.exists()).map(|dir| dir.join("_data"))
    }

    /// Docker's path for a volume.
    pub fn dockers_volume(&self, name: &str) -> PathBuf {
        self.docker.join("volumes").join(name).join("_data")
    }

    /// Shelters the layer of a new container, or links a container that was created again to the sheltered layer.
    pub fn link_layer(&self, key: &str, upper: &Path) -> Result<(), ErrorKind> {
        force_naive_diff(upper).map_err(ErrorKind::io("shelter", upper))?;
        // A project quota needs the work directory beside the upper one.
        link(upper, &self.layers.join(key).join("upper"))?;
        link(&upper.with_file_name("work"), &self.layers.join(key).join("work"))
    }

    pub fn link_volume(&self, name: &str, dockers: &Path) -> Result<(), ErrorKind> {
        link(dockers, &self.root.join("volumes").join(name).join("_data"))
    }

    fn mirror(&self, name: &str) -> PathBuf {
        self.docker.join("volumes").join(name).join(SHELTER)
    }

    /// Whether a sheltered volume has no mirror, as after a boot. A copy that a restore has put in its place is none.
    pub fn lacks_mirror(&self, name: &str) -> bool {
        let inode = |dir: PathBuf| fs::metadata(dir).ok().map(|found| (found.dev(), found.ino()));
        let sheltered = inode(self.root.join("volumes").join(name));
        sheltered.is_some() && sheltered != inode(self.mirror(name)) && self.dockers_volume(name).is_symlink()
    }

    /// Mounts a volume's mirror, if it lacks one.
    pub fn mount_mirror(&self, name: &str) -> Result<(), ErrorKind> {
        let (_alone, mirror) = (self.mounting.lock(), self.mirror(name));
        if !self.lacks_mirror(name) {
            return Ok(());
        }
        unmount_all(&mirror);
        let (sheltered, none) = (self.root.join("volumes").join(name), None::<&str>);
        let mounted = || -> io::Result<()> {
            make_dir(&mirror)?;
            mount(Some(sheltered.as_path()), &mirror, none, MsFlags::MS_BIND, none)?;
            let limits = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            Ok(mount(none, &mirror, none, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | limits, none)?)
        };
        mounted().inspect_err(|_| unmount_all(&mirror)).map_err(ErrorKind::io("mount", &mirror))
    }

    /// Call it once the sheltered directory is gone, so that nothing mounts the mirror again.
    fn unmount_mirror(&self, name: &str) {
        let _alone = self.mounting.lock();
        unmount_all(&self.mirror(name));
    }

    /// Stores a record. This process uses it even if the disk is full.
    pub fn write(&self, record: Record) -> Result<(), ErrorKind> {
        let dir = self.dir(&record.key);
        self.records.lock().insert(record.key.clone(), record.clone());
        let file = dir.join(if record.is_removed { REMOVED } else { RECORD });
        if fs::read(&file).is_ok_and(|stored| serde_json::to_vec(&record).is_ok_and(|json| json == stored)) {
            return Ok(());
        }
        make_dir(&dir).map_err(ErrorKind::io("create", &dir))?;
        write_json(&dir.join(RUN), &record.run)?;
        write_json_synced(&file, &record)?;
        dir.ancestors().take(4).try_for_each(sync_name).map_err(ErrorKind::io("sync", &dir))
    }

    /// Notes a container's state, and keeps its log.
    pub fn note_run(&self, key: &str, found: &Container) -> Result<(), ErrorKind> {
        let run = Run::of(found);
        let is_known = self.records.lock().get_mut(key).map(|record| record.run = run.clone()).is_some();
        if !is_known {
            return Ok(());
        }
        write_json(&self.dir(key).join(RUN), &run)?;
        link_log(&found.log, &self.log(key))
    }

    pub fn log(&self, key: &str) -> PathBuf {
        self.dir(key).join(LOG)
    }

    /// Marks a container as one whose files go once Docker lacks it, or undoes that.
    pub fn set_removed(&self, key: &str, is_removed: bool) -> Result<(), ErrorKind> {
        let [from, to] =
            if is_removed { [RECORD, REMOVED] } else { [REMOVED, RECORD] }.map(|it| self.dir(key).join(it));
        unless_absent(rename_synced(&from, &to)).map_err(ErrorKind::io("move", &from))?;
        self.records.lock().entry(key.to_owned()).and_modify(|record| record.is_removed = is_removed);
        Ok(())
    }

    /// Forgets a container whose record and layer are gone, as with all of Docker's data directory. Returns whether they are.
    pub fn forget_if_wiped(&self, key: &str) -> bool {
        let is_wiped = !self.dir(key).exists() && self.upper(key).is_none();
        let Some(record) = is_wiped.then(|| self.records.lock().remove(key)).flatten() else { return false };
        for (_, name) in record.volumes.iter().filter(|(_, name)| self.volume(name).is_none()) {
            self.unmount_mirror(name);
        }
        true
    }

    pub fn delete_volume(&self, name: &str) -> Result<(), ErrorKind> {
        delete(&self.root.join("volumes").join(name)).map(|()| self.unmount_mirror(name))
    }

    /// Deletes a removed container's layer, and then its record.
    pub fn delete(&self, key: &str) -> Result<(), ErrorKind> {
        delete(&self.layers.join(key))?;
        delete(&self.dir(key))?;
        self.records.lock().remove(key);
        Ok(())
    }
}

/// The bytes of the copies of images, if one of an engine's directories is Docker's data directory.
pub fn image_copy_bytes(storage: &[PathBuf]) -> u64 {
    let meshes = BTreeSet::from_iter(storage.iter().flat_map(|dir| list_dir(&dir.join(SHELTER)).unwrap_or_default()));
    meshes.iter().map(|mesh| mesh.join(IMAGES)).filter(|images| images.exists()).map(|images| tree_size(&images)).sum()
}

/// Docker's name for the volume in this directory.
pub(super) fn volume_name(directory: &Path) -> Option<String> {
    let name = directory.parent()?.file_name().and_then(OsStr::to_str)?;
    directory.ends_with("_data").then(|| name.to_owned())
}

pub(super) fn delete(tree: &Path) -> Result<(), ErrorKind> {
    unless_absent(godwit_os::disk::remove_tree(tree)).map_err(ErrorKind::io("remove", tree))
}

pub(super) fn make_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

fn unmount_all(point: &Path) {
    while umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok() {}
}

/// Makes `docker commit` compare a container's mounted root with its image. Does nothing with containerd's store, which always does.
///
/// The `overlay2` driver would archive the upper directory itself, and finds nothing behind a link. It takes that shortcut only
/// if the short link to the container's init layer names that layer's `diff` directly. So the link gets a detour, inside the init
/// layer, with which Docker deletes it.
fn force_naive_diff(upper: &Path) -> io::Result<()> {
    let lower = upper.with_file_name("lower");
    let Some(driver) = upper.ancestors().nth(2).filter(|_| lower.exists()) else { return Ok(()) };
    let short = driver.join(fs::read_to_string(lower)?.split(':').next().unwrap_or_default());
    let target = fs::read_link(&short)?;
    let Some(init) = target.parent().filter(|dir| dir.to_string_lossy().ends_with("-init")) else { return Ok(()) };
    let detour = short.parent().unwrap_or(driver).join(init).join(SHELTER);
    let (hop, staged) = (detour.join("diff"), detour.join("short"));
    make_dir(&detour)?;
    for (link, target) in [(&hop, PathBuf::from("../diff")), (&staged, init.join(SHELTER).join("diff"))] {
        unless_absent(fs::remove_file(link))?;
        symlink(target, link)?;
    }
    sync_name(&hop)?;
    fs::rename(staged, short)
}

/// Makes Docker's path a link to `place`, and moves Docker's tree there unless `place` has one. Repeatable after a crash.
fn link(dockers: &Path, place: &Path) -> Result<(), ErrorKind> {
    let parent = place.parent().unwrap_or(place);
    let linked = || -> io::Result<()> {
        make_dir(parent)?;
        let target = relative(dockers, place)?;
        if dockers.is_symlink() {
            let is_ours = fs::read_link(dockers)? == target;
            return if is_ours { Ok(()) } else { Err(io::Error::other("it is a link to another place")) };
        }
        if place.is_symlink() {
            fs::remove_file(place)?;
        }
        if dockers.exists() && !place.exists() {
            symlink(&target, place)?;
            renameat_with(CWD, dockers, CWD, place, RenameFlags::EXCHANGE)
                .inspect_err(|_| drop(fs::remove_file(place)))?;
        } else {
            // Docker deletes the unused tree together with the link.
            unless_absent(fs::rename(dockers, dockers.with_extension("unused")))?;
            symlink(&target, dockers)?;
        }
        place.ancestors().take(5).chain([dockers]).try_for_each(sync_name)
    };
    // Without its empty parent the tree counts as not sheltered.
    linked().inspect_err(|_| drop(fs::remove_dir(parent))).map_err(ErrorKind::io("shelter", dockers))
}

/// The target of a link at `link` to `place`. It is relative, so that Docker's data directory can be moved.
fn relative(link: &Path, place: &Path) -> io::Result<PathBuf> {
    let real_parent = |path: &Path| path.parent().unwrap_or(path).canonicalize();
    let (from, to) = (real_parent(link)?, real_parent(place)?.join(place.file_name().unwrap_or_default()));
    let common = from.iter().zip(&to).take_while(|(one, other)| one == other).count();
    Ok(from.iter().skip(common).map(|_| OsStr::new("..")).chain(to.iter().skip(common)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_is_sheltered_after_a_crash_and_survives_dockers_directory() {
        let root = tempfile::tempdir().unwrap();
        let (first, second) = (root.path().join("overlay2/a/diff"), root.path().join("overlay2/b/diff"));
        let place = root.path().join("godwit/mesh/layers/a/upper");
        fs::create_dir_all(first.join("written")).unwrap();
        // The link that a crash before the exchange has left.
        make_dir(place.parent().unwrap()).unwrap();
        symlink(relative(&first, &place).unwrap(), &place).unwrap();
        link(&first, &place).and_then(|()| link(&first, &place)).unwrap();
        assert_eq!(fs::read_link(&first).unwrap(), Path::new("../../godwit/mesh/layers/a/upper"));

        delete(first.parent().unwrap()).unwrap();
        fs::create_dir_all(&second).unwrap();
        link(&second, &place).and_then(|()| link(&second, &place)).unwrap();
        assert!(second.join("written").exists());
    }

    #[test]
    fn the_link_to_the_init_layer_gets_one_detour() {
        let root = tempfile::tempdir().unwrap();
        let driver = root.path();
        ["l", "a/diff", "a-init/diff/etc"].iter().for_each(|dir| fs::create_dir_all(driver.join(dir)).unwrap());
        fs::write(driver.join("a/lower"), "l/INIT:l/IMAGE").unwrap();
        symlink("../a-init/diff", driver.join("l/INIT")).unwrap();
        (0..2).for_each(|_| force_naive_diff(&driver.join("a/diff")).unwrap());
        assert_eq!(fs::read_link(driver.join("l/INIT")).unwrap(), Path::new("../a-init/godwit/diff"));
        assert!(driver.join("l/INIT/etc").exists());
    }

    #[test]
    fn a_tree_on_another_file_system_stays_where_it_is() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let (shelter, data) = (Shelter::open(root.path(), root.path(), MeshId([1; 32])), other.path().join("v/_data"));
        fs::create_dir_all(data.join("written")).unwrap();
        assert!(shelter.link_volume("v", &data).is_err());
        assert!(shelter.volume("v").is_none() && data.join("written").exists());
    }
}
