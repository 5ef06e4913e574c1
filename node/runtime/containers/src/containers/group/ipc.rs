//! An IPC namespace with a `/dev/shm` that members share. Two mounts keep them until the last of those members is removed.
//!
//! The tmpfs travels as a volume. System V objects do not travel, and the preflight refuses them.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use godwit_oci::member::{IPC_NAMESPACE, IPC_SHM, SHM};
use godwit_protocol::ContainerId;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statfs::{NSFS_MAGIC, statfs};
use parking_lot::{Mutex, MutexGuard};

use super::members::MemberRecord;
use crate::containers::Containers;
use crate::disk::{arrival_tmpfs_options, list_dir};
use crate::migration::preflight::SHARED_SHM;
use crate::{Deploy, ErrorKind};

/// The parent of all [`SharedIpc`]s, in the run directory.
const DIRECTORY: &str = "ipc";

/// Docker's default size.
const SIZE_BYTES: u64 = 64 << 20;

/// Held from reading the records of a namespace's users until the mounts and the records agree.
static CHANGING: Mutex<()> = Mutex::new(());

/// The directory of the two mounts.
pub(crate) struct SharedIpc(pub PathBuf);

impl SharedIpc {
    pub fn all(run: &Path) -> impl Iterator<Item = Self> {
        list_dir(&run.join(DIRECTORY)).into_iter().flatten().map(Self)
    }

    pub(super) fn as_volume(&self) -> (String, PathBuf) {
        (SHM.to_owned(), self.0.join(IPC_SHM))
    }

    /// Makes the mounts unless they exist.
    fn open(&self, size_bytes: u64) -> io::Result<()> {
        let namespace = self.0.join(IPC_NAMESPACE);
        if statfs(&namespace).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC) {
            return Ok(());
        }
        self.remove();
        DirBuilder::new().recursive(true).mode(0o700).create(self.0.join(IPC_SHM))?;
        self.mount_shm(MsFlags::empty(), &format!("mode=1777,{}", arrival_tmpfs_options(size_bytes)))?;
        File::create(&namespace)?;
        let keep = move || {
            unshare(CloneFlags::CLONE_NEWIPC)?;
            mount(Some("/proc/thread-self/ns/ipc"), &namespace, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        };
        Ok(std::thread::spawn(keep).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
    }

    fn mount_shm(&self, flags: MsFlags, options: &str) -> io::Result<()> {
        let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        Ok(mount(Some(SHARED_SHM), &self.0.join(IPC_SHM), Some("tmpfs"), flags, Some(options))?)
    }

    pub fn remove(&self) {
        // Each step fails if its object is absent.
        for path in [IPC_NAMESPACE, IPC_SHM].map(|name| self.0.join(name)) {
            let _ = umount2(&path, MntFlags::MNT_DETACH);
            let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir(&path));
        }
        self.0.ancestors().take(2).for_each(|directory| drop(fs::remove_dir(directory)));
    }
}

type Users = BTreeMap<ContainerId, MemberRecord>;

fn size_bytes(users: &Users) -> u64 {
    users.values().filter_map(|user| user.shm_size_bytes).max().unwrap_or(SIZE_BYTES)
}

impl Containers {
    fn ipc_of(&self, member: &MemberRecord) -> Option<(SharedIpc, Users)> {
        let (name, mut users) = (member.ipc.as_ref()?, self.members_of(&member.group));
        users.retain(|_, other| other.ipc == member.ipc);
        Some((SharedIpc(self.config.run.join(DIRECTORY).join(format!("{}-{name}", member.group))), users))
    }

    /// The namespace that a container shares, mounted, and the member that carries its files.
    pub(super) fn open_ipc(&self, container: ContainerId) -> Result<Option<(SharedIpc, ContainerId)>, ErrorKind> {
        let _turn = CHANGING.lock();
        let Some((ipc, users)) = self.record_of(container)?.and_then(|own| self.ipc_of(&own)) else { return Ok(None) };
        ipc.open(size_bytes(&users)).map_err(ErrorKind::io("make a shared IPC namespace at", &ipc.0))?;
        Ok(Some(ipc).zip(users.into_keys().next()))
    }

    /// Gives a shared `/dev/shm` the largest size that one of its users has asked for.
    pub(super) fn limit_shm(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let Some((ipc, users)) = self.record_of(container)?.and_then(|own| self.ipc_of(&own)) else { return Ok(()) };
        ipc.mount_shm(MsFlags::MS_REMOUNT, &format!("size={}", size_bytes(&users)))
            .map_err(ErrorKind::io("resize", &ipc.0))
    }

    /// Removes a member's namespace if no other uses it. Its record must be removed before the result is dropped.
    pub(super) fn close_ipc(&self, container: ContainerId, member: &MemberRecord) -> MutexGuard<'static, ()> {
        let turn = CHANGING.lock();
        if let Some((ipc, _)) = self.ipc_of(member).filter(|(_, users)| users.keys().all(|user| *user == container)) {
            ipc.remove();
        }
        turn
    }

    /// Refuses a new member that would be alone in the namespace that it joins.
    pub(in crate::containers) fn check_ipc_provider(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let joined = deploy.options.group.as_ref().and_then(|group| group.ipc.as_ref());
        match deploy.group_key().zip(joined) {
            Some((group, name)) if self.members_of(&group).values().all(|other| other.ipc.as_ref() != joined) => {
                Err(ErrorKind::Unsupported(format!(
                    "its group has no member `{name}` with `--ipc shareable`: deploy that one first"
                )))
            }
            _ => Ok(()),
        }
    }
}
