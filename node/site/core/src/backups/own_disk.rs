//! Finds out whether a store's directory is on the machine's own disk, as the mount point of an unmounted share is.
//!
//! Invariant: reads only the mount table, sysfs and the machine's own disks, so a share that hangs does not block it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Problem;
use godwit_containers::traits::ProtectionOps;

use super::location::Location;
use super::{Backups, blocking};
use crate::context::SiteContext;
use crate::keeper::{Next, Outcome, changes};
use crate::states::StoreFinding;

/// The interval at which the mounts of the stores are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// The kernel's bound on the symbolic links in one path.
const LINKS_MAX: u32 = 40;

/// A line of `mountinfo`.
#[derive(Debug)]
struct Mount {
    point: PathBuf,
    /// As `MAJOR:MINOR`. All subvolumes of Btrfs have the same here, unlike in `stat`.
    device: String,
    kind: String,
    source: String,
}

impl Mount {
    fn parse(line: &str) -> Option<Self> {
        let (own, system) = line.split_once(" - ")?;
        let (mut own, mut system) = (own.split(' '), system.split(' '));
        let (device, point) = (own.nth(2)?.to_owned(), own.nth(1)?.replace("\\040", " ").replace("\\134", "\\"));
        Some(Self { point: point.into(), device, kind: system.next()?.to_owned(), source: system.next()?.to_owned() })
    }

    /// The names of the disks that hold the file system. One that is on no block device is a disk of its own.
    fn disks(&self) -> Vec<OsString> {
        let of_source = || {
            let node = fs::canonicalize(Some(&self.source).filter(|source| source.starts_with("/dev/"))?).ok()?;
            fs::canonicalize(Path::new("/sys/class/block").join(node.file_name()?)).ok()
        };
        match fs::canonicalize(Path::new("/sys/dev/block").join(&self.device)).ok().or_else(of_source) {
            Some(block) => disks_below(&block),
            None if self.kind == "zfs" => self.source.split('/').take(1).map(OsString::from).collect(),
            None => vec![self.device.clone().into()],
        }
    }
}

/// The whole disks below a block device's directory in sysfs, through partitions, LVM, encryption and RAID.
fn disks_below(block: &Path) -> Vec<OsString> {
    let whole = block.parent().filter(|_| block.join("partition").exists()).unwrap_or(block);
    let parts = fs::read_dir(whole.join("slaves")).into_iter().flatten().flatten();
    let below: Vec<_> =
        parts.filter_map(|part| fs::canonicalize(part.path()).ok()).flat_map(|part| disks_below(&part)).collect();
    if below.is_empty() { vec![whole.into()] } else { below }
}

/// The machine's mounts, and the disks whose loss takes its containers' data.
struct Machine {
    mounts: Vec<Mount>,
    own: BTreeSet<OsString>,
}

impl Machine {
    fn new(mountinfo: &str, own: &[PathBuf]) -> Self {
        let mut this = Self { mounts: mountinfo.lines().filter_map(Mount::parse).collect(), own: BTreeSet::new() };
        this.own = own.iter().filter_map(|path| this.mount_of(path)).flat_map(Mount::disks).collect();
        this
    }

    /// Of several mounts at one point, the last covers the others.
    fn mount_of(&self, path: &Path) -> Option<&Mount> {
        let above = self.mounts.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }

    /// Whether a path without symbolic links is on an own disk, or in memory.
    fn holds(&self, path: &Path) -> bool {
        self.mount_of(path).is_none_or(|mount| {
            ["tmpfs", "ramfs"].contains(&mount.kind.as_str()) || mount.disks().iter().any(|it| self.own.contains(it))
        })
    }

    /// Follows the symbolic links of an absolute path as far as they are on own disks. The path need not exist.
    fn resolve(&self, path: &Path) -> PathBuf {
        let (mut real, mut links) = (PathBuf::new(), 0);
        let mut rest: Vec<_> = path.iter().rev().map(OsString::from).collect();
        while let Some(part) = rest.pop() {
            if part == ".." {
                real.pop();
                continue;
            }
            real.push(part);
            if links < LINKS_MAX
                && self.holds(&real)
                && let Ok(target) = fs::read_link(&real)
            {
                links += 1;
                real.pop();
                rest.extend(target.iter().rev().filter(|part| *part != ".").map(OsString::from));
            }
        }
        real
    }
}

/// Whether a directory is on the disk of `/`, of the data directory or of the engine, or in memory.
pub(super) async fn is_on_own_disk(context: &SiteContext, directory: &Path) -> Result<bool, ApiProblem> {
    let (mut own, directory) = (context.runtime.storage().await.unwrap_or_default(), directory.to_owned());
    own.extend([PathBuf::from("/"), context.config.data_dir.clone()]);
    blocking(move || {
        let mountinfo = fs::read("/proc/self/mountinfo").map_err(|error| ApiProblem::failed(&error))?;
        let own: Vec<_> = own.iter().filter_map(|path| fs::canonicalize(path).ok()).collect();
        let machine = Machine::new(&String::from_utf8_lossy(&mountinfo), &own);
        Ok(machine.holds(&machine.resolve(&directory)))
    })
    .await
}

/// The problem of a store whose directory should be on another disk, and is not.
pub(super) fn not_mounted(store: &str) -> ApiProblem {
    let error = format!("the store `{store}` is not mounted: its directory is on this machine's own disk");
    ApiProblem::new(Kind::Failed, error).remedy(
        "mount the share or the other disk there. To accept backups that are lost with this disk, run \
         `godwit backup store add` with `--same-disk`",
    )
}

impl Backups {
    pub(super) fn keep_mounts_known(self: Arc<Self>) {
        let keeper = self.context.keepers.define("backup-mounts", "find the disks of the backup stores");
        let keeper = keeper.woken_by(changes(&self.changed.subscribe())).paced(Duration::from_secs(1));
        keeper.spawn(self, |this| Box::pin(this.look_at_mounts()));
    }

    /// Remembers the stores that are mounted here, so that their mount points never take backups, and reports the others.
    async fn look_at_mounts(&self) -> Outcome {
        let (stores, mut findings, mut has_directory) = (self.book.lock().stores.clone(), Vec::new(), false);
        for (name, (added, store)) in stores {
            let Some(Ok(Location::Directory(directory))) = store.as_ref().map(Location::of) else { continue };
            has_directory = true;
            let is_own = is_on_own_disk(&self.context, directory).await?;
            let allowed = self.book.lock().allows_own_disk(&name);
            match (is_own, allowed) {
                (false, None | Some(true)) => self.change(|book| book.set_mounted(&name, added)).await?,
                (true, Some(false)) => {
                    let ApiProblem { error, remedy, .. } = not_mounted(&name);
                    findings.push(StoreFinding { problem: Problem { problem: error, remedy }, is_own: false });
                }
                (true, None) if directory.join("keys").is_dir() => {
                    let problem = format!("the store `{name}` is on this machine's own disk, and is lost with it");
                    let remedy = "move its files to a share or another disk, and mount that at its directory. To accept \
                                  the risk, repeat `godwit backup store add` with `--same-disk`";
                    let problem = Problem { problem, remedy: Some(remedy.to_owned()) };
                    findings.push(StoreFinding { problem, is_own: true });
                }
                (false, Some(false)) | (true, None | Some(true)) => {}
            }
        }
        *self.mount_findings.lock() = findings;
        Ok(Next::poll_if(has_directory, LOOK_EVERY))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const MOUNTS: &str = "\
21 1 0:901 / / rw shared:1 - zfs tank/root rw
22 21 0:902 / /var/lib/godwit rw - btrfs data rw
23 21 0:902 /@backups /srv/subvolume rw - btrfs data rw
24 21 0:903 / /srv/dataset rw - zfs tank/backups rw
25 21 0:904 / /run rw - tmpfs tmpfs rw
26 21 0:905 / /mnt/our\\040nas rw - nfs4 nas:/backups rw
27 21 0:906 / /mnt/covered rw - nfs4 nas:/other rw
28 27 0:901 /spare /mnt/covered rw - zfs tank/root rw";

    #[test]
    fn only_a_mount_of_another_disk_is_not_the_machines_own() {
        let machine = Machine::new(MOUNTS, &["/".into(), "/var/lib/godwit".into()]);
        let is_own = |path: &Path| machine.holds(&machine.resolve(path));
        for path in ["/mnt/absent", "/srv/subvolume/a", "/srv/dataset", "/run/a", "/mnt/our nas/../a", "/mnt/covered"] {
            assert!(is_own(Path::new(path)), "{path}");
        }
        let links = tempfile::tempdir().unwrap();
        symlink("/mnt/our nas", links.path().join("nas")).unwrap();
        symlink("loop", links.path().join("loop")).unwrap();
        assert_eq!(["nas/godwit", "loop"].map(|name| is_own(&links.path().join(name))), [false, true]);
    }

    #[test]
    fn a_partition_and_a_logical_volume_are_on_their_whole_disk() {
        let sys = tempfile::tempdir().unwrap();
        let sys = fs::canonicalize(sys.path()).unwrap();
        for directory in ["sda/sda2", "dm-0/slaves"] {
            fs::create_dir_all(sys.join(directory)).unwrap();
        }
        fs::write(sys.join("sda/sda2/partition"), "2").unwrap();
        symlink("../../sda/sda2", sys.join("dm-0/slaves/sda2")).unwrap();
        assert_eq!(disks_below(&sys.join("dm-0")), [OsString::from(sys.join("sda"))]);
    }
}
